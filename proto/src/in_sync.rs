//! What the cluster state records for strict mode (`write-safety strict`), from feature level 6 on: each
//! shard's in-sync set.
//!
//! Only the primary knows which replicas have every acknowledged write, but the meta group decides which is
//! promoted. The primary must therefore propose each change, and a proposal can be committed long after it
//! was sent. So the primary proposes a whole set, and names the revision that the set replaces. The primary
//! then needs neither an answer nor a timer, whereas with commands that add or remove a member it would have
//! to learn each outcome. With a quorum of replicas for each write, a failover would need a majority of the
//! shard, and two copies would tolerate no failure.
//!
//! A shard that becomes strict starts with an empty set, so no replica can take over until the primary has
//! heard of the change and named one. A stalled member is removed even if the set falls below `min-in-sync`.
//! Reads then go on, but the shard needs its primary's disk if that fails next.

use crate::ids::{Incarnation, NodeId, ShardId};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::settings::{MIN_IN_SYNC, WRITE_SAFETY};
use crate::topology::{NodeRow, ShardRow, Topology};

/// When a primary replies to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteSafety {
    /// As soon as it has sent the write to its replicas.
    Async,
    /// When the in-sync set has acknowledged everything that the reply depends on (I7, I8).
    Strict,
}

impl WriteSafety {
    /// Returns the value of the `write-safety` setting for this mode.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Strict => "strict",
        }
    }

    /// Parses a value of the `write-safety` setting, which must be in canonical form.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Async, Self::Strict].into_iter().find(|safety| safety.name() == name)
    }

    /// Returns the setting name that overrides `write-safety` for one shard. Setting it to an empty value
    /// removes the override.
    #[must_use]
    pub fn setting_of(shard: ShardId) -> String {
        format!("{WRITE_SAFETY}@{shard}")
    }

    /// Returns the shard named in a per-shard setting name, or `None` for any other name.
    #[must_use]
    pub fn shard_of(setting: &str) -> Option<ShardId> {
        setting.strip_prefix(WRITE_SAFETY)?.strip_prefix('@')?.parse().ok()
    }
}

/// A member of an in-sync set: one incarnation of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub node: NodeId,
    /// The incarnation that acknowledged the writes.
    pub incarnation: Incarnation,
}

/// The replicas that hold every write which a strict shard has acknowledged. The primary holds them too, and
/// is not listed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct InSyncSet {
    /// Incremented with every change. A proposal names the revision that it replaces, so a stale proposal is
    /// rejected (rule `wait-before-proposing`).
    pub revision: u64,
    /// The replicas in the set, sorted. Empty in an asynchronous shard.
    pub members: Vec<Member>,
}

impl InSyncSet {
    /// Returns the next revision of the set, with the given members.
    #[must_use]
    pub fn replaced_by(&self, members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<Member> = members.into_iter().collect();
        members.sort_unstable();
        Self { revision: self.revision.saturating_add(1), members }
    }

    /// Returns the incarnation of `node` that is in the set, or `None` if the node is not a member.
    #[must_use]
    pub fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.members.iter().find(|member| member.node == node).map(|member| member.incarnation)
    }
}

/// A shard's strict-mode state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Safety {
    /// The shard's own `write-safety`. With `None`, the cluster-wide setting applies.
    pub own: Option<WriteSafety>,
    pub in_sync: InSyncSet,
}

impl Safety {
    /// Converts to the protobuf message. Returns `None` for the default value, so that below feature level 6
    /// a row is encoded exactly as in older releases.
    pub(crate) fn to_wire(&self) -> Option<v1::ShardSafety> {
        let strict = self.own.map(|own| own == WriteSafety::Strict);
        (*self != Self::default()).then(|| v1::ShardSafety { strict, in_sync: Some((&self.in_sync).into()) })
    }

    pub(crate) fn from_wire(wire: Option<v1::ShardSafety>) -> Result<Self, BadMessage> {
        let v1::ShardSafety { strict, in_sync } = wire.unwrap_or_default();
        let own = strict.map(|strict| if strict { WriteSafety::Strict } else { WriteSafety::Async });
        Ok(Self { own, in_sync: in_sync.unwrap_or_default().try_into()? })
    }
}

impl From<&InSyncSet> for v1::InSyncSet {
    fn from(set: &InSyncSet) -> Self {
        let member = |member: &Member| v1::InSyncMember {
            node: member.node.0.to_vec().into(),
            incarnation: Some((&member.incarnation).into()),
        };
        Self { revision: set.revision, members: set.members.iter().map(member).collect() }
    }
}

impl TryFrom<v1::InSyncSet> for InSyncSet {
    type Error = BadMessage;

    fn try_from(set: v1::InSyncSet) -> Result<Self, BadMessage> {
        let member = |member: v1::InSyncMember| {
            let incarnation = member.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?;
            Ok::<_, BadMessage>(Member { node: NodeId::from_slice(&member.node)?, incarnation })
        };
        let members = set.members.into_iter().map(member).collect::<Result<_, _>>()?;
        Ok(Self { revision: set.revision, members })
    }
}

impl Topology {
    /// Returns the effective `write-safety` of a shard.
    #[must_use]
    pub fn write_safety(&self, shard: &ShardRow) -> WriteSafety {
        let of_cluster = || self.settings.get(WRITE_SAFETY).and_then(|name| WriteSafety::named(name));
        shard.safety.own.or_else(of_cluster).unwrap_or(WriteSafety::Async)
    }

    /// Returns whether the shard is in strict mode.
    #[must_use]
    pub fn is_strict(&self, shard: &ShardRow) -> bool {
        self.write_safety(shard) == WriteSafety::Strict
    }

    /// Returns whether the primary counts on `replica`, as a witness and in strict mode also as a member of the in-sync
    /// set. No other replica is promoted automatically.
    #[must_use]
    pub fn counts_on(&self, shard: &ShardRow, replica: &NodeRow) -> bool {
        let is_in_set = shard.safety.in_sync.incarnation_of(replica.id) == Some(replica.incarnation);
        !shard.has_dropped(replica) && (is_in_set || !self.is_strict(shard))
    }

    /// Returns how many replicas a shard needs in its in-sync set to accept writes.
    #[must_use]
    pub fn min_in_sync(&self, shard: &ShardRow) -> u64 {
        if self.is_strict(shard) { self.setting_number(MIN_IN_SYNC) } else { 0 }
    }
}
