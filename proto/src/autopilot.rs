//! Autopilot's row of the cluster state: the wanted shape, and the little that a new meta leader needs to
//! continue the work of the previous one.

use crate::balance::{self, Balance};
use crate::ids::{NodeId, ShardId};
use crate::migration::MigrationId;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::settings::{AUTOPILOT_EXCHANGE, EXCHANGE_CONSENT, MIN_REPLICAS_TO_WRITE};
use crate::slot::SlotRange;
use crate::topology::{ShardRow, Topology};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The valid values of [`Shape::shards`].
pub const SHARDS: RangeInclusive<u32> = 1..=1000;
/// The valid values of [`Shape::replicas`]. A shard must have room for replacements beside them.
pub const REPLICAS: RangeInclusive<u32> = 0..=16;
/// The valid values of [`Shape::meta_servers`].
pub const META_SERVERS: RangeInclusive<u32> = 1..=9;
/// The valid values of [`Autopilot::replace_after`], in seconds: up to 30 days.
pub const REPLACE_AFTER_SECONDS: RangeInclusive<u64> = 5..=2_592_000;
/// Long enough for a host to reboot.
const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(600);
/// The longest value of [`Autopilot::settle_time`].
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);

/// Whether autopilot acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    #[default]
    Off,
    On,
    /// Autopilot plans and reports, but takes no step.
    Paused,
}

impl Mode {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::Paused => "paused",
        }
    }
}

/// The numbers of shards and servers that a cluster should have. All are 0 until an operator sets them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    pub shards: u32,
    /// The number of replicas of each shard.
    pub replicas: u32,
    /// The number of voters in the meta group.
    pub meta_servers: u32,
}

impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let counted = |count: u32, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let each = if self.shards == 1 { "" } else { " each" };
        let (shards, replicas) = (counted(self.shards, "shard"), counted(self.replicas, "replica"));
        write!(f, "{shards} with {replicas}{each}, and {}", counted(self.meta_servers, "meta server"))
    }
}

/// What autopilot aims at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Autopilot {
    /// Grows whenever the mode or the aim changes. A step that was planned for another revision is rejected.
    pub revision: u64,
    pub mode: Mode,
    pub shape: Shape,
    /// How long a server must have been down before it is replaced.
    pub replace_after: Duration,
    /// The nodes that are to be freed. They get no new role, and their copies are rebuilt on other nodes.
    pub retiring: BTreeSet<NodeId>,
    /// Set from a change in the number of shards until each has its share of the slots. At other times
    /// autopilot leaves the slots where they are.
    pub is_rebalancing: bool,
    /// The last migration that autopilot began. Its target evicts no key to make room for it.
    pub migration: Option<MigrationId>,
    /// How an operator has last divided the slots. It is recorded in every mode.
    pub balance: Balance,
    /// The number of slots that each shard had before the first move of the present rebalancing. Empty at
    /// other times, and unless `balance` is chosen.
    pub slots_before: BTreeMap<ShardId, u32>,
}

impl Default for Autopilot {
    fn default() -> Self {
        Self {
            revision: 0,
            mode: Mode::Off,
            shape: Shape::default(),
            replace_after: REPLACE_AFTER_DEFAULT,
            retiring: BTreeSet::new(),
            is_rebalancing: false,
            migration: None,
            balance: Balance::default(),
            slots_before: BTreeMap::new(),
        }
    }
}

impl Autopilot {
    /// Returns how long the cluster must have been quiet before a step that is not urgent.
    #[must_use]
    pub fn settle_time(&self) -> Duration {
        self.replace_after.min(SETTLE_TIME_MAX)
    }

    /// Returns this row once each shard has its share of the slots.
    #[must_use]
    pub fn after_rebalancing(&self) -> Self {
        Self { is_rebalancing: false, slots_before: BTreeMap::new(), ..self.clone() }
    }
}

impl Topology {
    /// Returns the number of slots of each shard that has any.
    #[must_use]
    pub fn slot_counts(&self) -> BTreeMap<ShardId, u32> {
        let mut counts = BTreeMap::new();
        for run in self.owned() {
            if let Some(owner) = run.owner {
                *counts.entry(owner).or_default() += SlotRange { first: run.first, last: run.last }.count();
            }
        }
        counts
    }

    /// Returns autopilot's row for a move of slots that it begins now.
    #[must_use]
    pub fn autopilot_while_rebalancing(&self) -> Autopilot {
        let mut row = Autopilot { is_rebalancing: true, ..(*self.autopilot).clone() };
        if row.balance.is_chosen() && row.slots_before.is_empty() {
            row.slots_before = self.slot_counts();
        }
        row
    }

    /// Returns how many replicas `shard` needs to accept writes.
    #[must_use]
    pub fn replicas_for_writes(&self, shard: &ShardRow) -> usize {
        self.setting_number(MIN_REPLICAS_TO_WRITE).max(self.min_in_sync(shard)) as usize
    }

    /// Returns how many replicas autopilot keeps in `shard`: the wanted number, or more if writes need them.
    #[must_use]
    pub fn wanted_replicas(&self, shard: &ShardRow) -> usize {
        self.replicas_for_writes(shard).max(self.autopilot.shape.replicas as usize)
    }

    /// Returns whether `shard` has a second copy and accepts writes while `replicas` replicas are in sync.
    #[must_use]
    pub fn is_safe_with(&self, shard: &ShardRow, replicas: usize) -> bool {
        replicas >= self.replicas_for_writes(shard).max(1)
    }

    /// Returns whether autopilot may exchange replicas although a shard is not safe meanwhile.
    #[must_use]
    pub fn has_exchange_consent(&self) -> bool {
        self.setting_on(AUTOPILOT_EXCHANGE) || self.has_passing_exchange_consent()
    }

    /// Returns whether `capstan autopilot exchange` has been run since autopilot was last changed or paused.
    #[must_use]
    pub fn has_passing_exchange_consent(&self) -> bool {
        let revision = self.setting_number(EXCHANGE_CONSENT);
        revision != 0 && revision == self.autopilot.revision
    }
}

impl From<&Autopilot> for v1::AutopilotRow {
    fn from(row: &Autopilot) -> Self {
        Self {
            revision: row.revision,
            mode: match row.mode {
                Mode::Off => 0,
                Mode::On => 1,
                Mode::Paused => 2,
            },
            shards: row.shape.shards,
            replicas: row.shape.replicas,
            meta_servers: row.shape.meta_servers,
            replace_after_ms: u64::try_from(row.replace_after.as_millis()).unwrap_or(u64::MAX),
            retiring: row.retiring.iter().map(|node| node.0.to_vec().into()).collect(),
            is_rebalancing: row.is_rebalancing,
            migration: row.migration.as_ref().map(Into::into),
            balance: row.balance.is_chosen().then(|| (&row.balance).into()),
            slots_before: balance::write_amounts(&row.slots_before),
        }
    }
}

impl TryFrom<v1::AutopilotRow> for Autopilot {
    type Error = BadMessage;

    fn try_from(row: v1::AutopilotRow) -> Result<Self, BadMessage> {
        Ok(Self {
            revision: row.revision,
            mode: match row.mode {
                0 => Mode::Off,
                1 => Mode::On,
                // 2, or a mode of a later version, in which this one must not act.
                _ => Mode::Paused,
            },
            shape: Shape { shards: row.shards, replicas: row.replicas, meta_servers: row.meta_servers },
            replace_after: Duration::from_millis(row.replace_after_ms),
            retiring: row.retiring.iter().map(|node| NodeId::from_slice(node)).collect::<Result<_, _>>()?,
            is_rebalancing: row.is_rebalancing,
            migration: row.migration.map(TryInto::try_into).transpose()?,
            balance: row.balance.unwrap_or_default().try_into()?,
            slots_before: balance::read_amounts(&row.slots_before)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::Quantity;
    use crate::ids::AttemptId;
    use crate::topology::Row;
    use std::sync::Arc;

    #[test]
    fn row_round_trips_and_is_omitted_until_it_is_set() {
        let row = Row::Autopilot(Arc::new(Autopilot {
            revision: 4,
            mode: Mode::Paused,
            shape: Shape { shards: 5, replicas: 2, meta_servers: 3 },
            replace_after: Duration::from_secs(7),
            retiring: [NodeId([1; 20])].into(),
            is_rebalancing: true,
            migration: Some(MigrationId { source: ShardId([2; 20]), attempt: AttemptId(6) }),
            balance: Balance { by: Quantity::Load, weights: [(ShardId([2; 20]), 0)].into() },
            slots_before: [(ShardId([3; 20]), 16_384)].into(),
        }));
        assert_eq!(Row::try_from(v1::Row::from(&row)), Ok(row.clone()));
        let mut topology = Topology::default();
        assert_eq!(topology.rows(), []);
        topology.set(row.clone());
        assert_eq!(topology.rows(), [row]);
    }
}
