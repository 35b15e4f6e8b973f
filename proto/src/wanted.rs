//! The wanted settings: the values that the cluster state holds for settings of which each data node has its own copy.
//! They exist from feature level 11 on.
//!
//! Only data nodes know which of these settings exist and which values they take. So the meta group limits only their
//! form and size, and a node reports a value that it cannot take.

use crate::ids::{NodeId, ShardId};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::topology::Topology;
use std::collections::BTreeMap;

/// The maximum length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum length of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024;
/// The maximum size of all wanted settings of a cluster, as [`WantedSettings::bytes`] counts it.
pub const TOTAL_BYTES_MAX: usize = 512 << 10;
/// The maximum number of settings that one heartbeat lists as differing from their wanted values.
pub const REPORTED_MAX: usize = 8;
/// The bytes that count for each value in addition to its name and text.
const OVERHEAD_BYTES: usize = 32;

/// Values by the name of their setting.
pub type Values = BTreeMap<String, String>;

/// Sets or removes one wanted value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedRow {
    /// The shard whose nodes get the value, or `None` for all data nodes.
    pub shard: Option<ShardId>,
    pub name: String,
    /// The value in canonical form. `None` removes it.
    pub value: Option<String>,
}

/// All wanted values of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WantedSettings(BTreeMap<Option<ShardId>, Values>);

impl WantedSettings {
    /// Returns the value that is set for exactly `shard`, or with `None` for all data nodes.
    #[must_use]
    pub fn get(&self, shard: Option<ShardId>, name: &str) -> Option<&String> {
        self.0.get(&shard)?.get(name)
    }

    /// Returns the values for a node of `shard`. A value of the shard overrides that of the cluster.
    #[must_use]
    pub fn for_member_of(&self, shard: Option<ShardId>) -> Values {
        [None, shard].iter().filter_map(|scope| self.0.get(scope)).flat_map(Values::clone).collect()
    }

    /// Returns all values, beginning with those for all data nodes.
    pub fn rows(&self) -> impl Iterator<Item = WantedRow> {
        self.0.iter().flat_map(|(shard, values)| {
            values.iter().map(|(name, value)| WantedRow {
                shard: *shard,
                name: name.clone(),
                value: Some(value.clone()),
            })
        })
    }

    /// Returns the size that counts towards [`TOTAL_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.values().flatten().map(|(name, value)| OVERHEAD_BYTES + name.len() + value.len()).sum()
    }

    /// Applies a row, and returns whether anything has changed.
    pub fn change(&mut self, WantedRow { shard, name, value }: WantedRow) -> bool {
        let (is_changed, values) =
            (self.get(shard, &name) != value.as_ref(), self.0.entry(shard).or_default());
        match value {
            Some(value) => values.insert(name, value),
            None => values.remove(&name),
        };
        if values.is_empty() {
            self.0.remove(&shard);
        }
        is_changed
    }

    pub(crate) fn remove_shard(&mut self, shard: ShardId) {
        self.0.remove(&Some(shard));
    }
}

impl Topology {
    /// Returns the wanted values for `node`.
    #[must_use]
    pub fn wanted_for(&self, node: NodeId) -> Values {
        self.wanted.for_member_of(self.nodes.get(&node).and_then(|row| row.shard))
    }
}

impl From<&WantedRow> for v1::WantedSetting {
    fn from(WantedRow { shard, name, value }: &WantedRow) -> Self {
        Self { shard: shard.map(|shard| shard.0.to_vec().into()), name: name.clone(), value: value.clone() }
    }
}

impl TryFrom<v1::WantedSetting> for WantedRow {
    type Error = BadMessage;

    fn try_from(v1::WantedSetting { shard, name, value }: v1::WantedSetting) -> Result<Self, BadMessage> {
        Ok(Self { shard: shard.map(|id| ShardId::from_slice(&id)).transpose()?, name, value })
    }
}

/// Encodes a change that applies all `rows` in one commit.
#[must_use]
pub fn write_change(rows: &[WantedRow]) -> v1::WantedChange {
    v1::WantedChange { settings: rows.iter().map(Into::into).collect() }
}

/// Decodes the result of [`write_change`].
pub fn read_change(change: v1::WantedChange) -> Result<Vec<WantedRow>, BadMessage> {
    change.settings.into_iter().map(TryInto::try_into).collect()
}
