//! Witnesses: the data nodes whose promises let a primary serve while it gets no grant from the meta leader
//! (docs/internals/leases.md). They exist from feature level 7 on.
//!
//! A primary needs a promise from every one of its witnesses (rule `promises-from-all`). So one witness that
//! has stopped promising is enough to stop the primary.

use crate::ids::{Incarnation, NodeId, ShardEpoch, ShardId};
use crate::in_sync::Member;
use crate::level::Level;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::settings::SERVE_WITHOUT_META;
use crate::topology::Topology;

/// The maximum number of witnesses of a shard. It equals the maximum number of its replicas.
pub const WITNESSES_MAX: usize = 32;

/// What the cluster state records about the process of a witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum WitnessStatus {
    /// The process may be running, and giving promises.
    #[default]
    Running = 0,
    /// The node has registered again from the same data directory, without proof that this process has
    /// exited. That is what a reboot looks like.
    Rebooted = 1,
    /// The exit of the process is proved (rule `death-needs-proof`), or an operator has stated that its host
    /// is powered off.
    Exited = 2,
    /// The node has registered again from the same data directory, but on another machine. Its disk may have
    /// been detached from a host that still runs. Stored from feature level 8 on.
    Moved = 3,
}

impl WitnessStatus {
    /// Returns whether this status says more about the end of the process than `other`. A recorded status is
    /// only ever replaced by such a one.
    #[must_use]
    pub const fn outranks(self, other: Self) -> bool {
        self.rank() > other.rank()
    }

    const fn rank(self) -> u8 {
        match self {
            Self::Running => 0,
            Self::Moved => 1,
            Self::Rebooted => 2,
            Self::Exited => 3,
        }
    }
}

/// One incarnation of a node that is a witness of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Witness {
    pub node: NodeId,
    /// Only promises and reports from this incarnation count.
    pub incarnation: Incarnation,
    pub status: WitnessStatus,
}

impl Witness {
    /// Returns the node and incarnation of this witness.
    #[must_use]
    pub const fn member(&self) -> Member {
        Member { node: self.node, incarnation: self.incarnation }
    }
}

/// How far the meta group has got with ending the promises to a shard's primary. Grants are ended
/// separately, by the leader's lease table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum FenceStage {
    /// The witnesses give promises.
    #[default]
    Open,
    /// A witness that has seen this stage gives no more promises. Other witnesses still may.
    Fenced,
    /// One witness has stopped for certain, so the primary no longer serves on promises.
    Confirmed,
}

/// A shard's witnesses in its current epoch. A promotion resets the set, so the first lease of an epoch is
/// always a grant.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct WitnessSet {
    /// Incremented with every change of `stage` and every proposal of `witnesses`. Each such command names
    /// the revision that it replaces.
    pub revision: u64,
    /// The witnesses, sorted. With `None`, the primary serves only under grants. The list is empty only for
    /// the sole node of a cluster, which needs no promise.
    pub witnesses: Option<Vec<Witness>>,
    /// Always `Open` while `witnesses` is `None`.
    pub stage: FenceStage,
}

impl WitnessSet {
    /// Returns the witnesses, or none if the primary serves only under grants.
    #[must_use]
    pub fn listed(&self) -> &[Witness] {
        self.witnesses.as_deref().unwrap_or_default()
    }

    /// Returns whether this incarnation of `node` is a witness.
    #[must_use]
    pub fn lists(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.listed().iter().any(|witness| witness.node == node && witness.incarnation == incarnation)
    }

    /// Returns whether the primary may still be serving on promises. If so, the expiry of its grant does not
    /// show that it has stopped (rule `fence-ends-promises`).
    #[must_use]
    pub fn may_serve(&self) -> bool {
        self.witnesses.is_some() && self.stage != FenceStage::Confirmed
    }

    /// Converts to the protobuf message. Returns `None` for the default value, so that below feature level 7
    /// a row is encoded exactly as in older releases.
    pub(crate) fn to_wire(&self) -> Option<v1::WitnessSet> {
        (*self != Self::default()).then(|| v1::WitnessSet {
            revision: self.revision,
            witnesses: self.witnesses.as_ref().map(|witnesses| list_to_wire(witnesses.iter().copied())),
            stage: self.stage as u32,
        })
    }

    pub(crate) fn from_wire(wire: Option<v1::WitnessSet>) -> Result<Self, BadMessage> {
        let v1::WitnessSet { revision, witnesses, stage } = wire.unwrap_or_default();
        let stage = match stage {
            0 => FenceStage::Open,
            1 => FenceStage::Fenced,
            2 => FenceStage::Confirmed,
            other => return Err(unknown("fence stage", other)),
        };
        Ok(Self { revision, witnesses: witnesses.map(list_from_wire).transpose()?, stage })
    }
}

/// A primary's proposal to replace its witnesses (rule `ask-before-proposing`). Its heartbeats repeat the
/// proposal until it sees a later revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WitnessProposal {
    /// The epoch in which the sender is the primary.
    pub epoch: ShardEpoch,
    /// The revision of the set that the proposal replaces.
    pub revision: u64,
    /// The new witnesses, or `None` to serve only under grants.
    pub witnesses: Option<Vec<Member>>,
}

impl From<&WitnessProposal> for v1::WitnessProposal {
    fn from(proposal: &WitnessProposal) -> Self {
        let running = |&Member { node, incarnation }: &Member| Witness {
            node,
            incarnation,
            status: WitnessStatus::Running,
        };
        let witnesses = proposal.witnesses.as_ref().map(|members| list_to_wire(members.iter().map(running)));
        Self { epoch: proposal.epoch.0, revision: proposal.revision, witnesses }
    }
}

impl TryFrom<v1::WitnessProposal> for WitnessProposal {
    type Error = BadMessage;

    fn try_from(wire: v1::WitnessProposal) -> Result<Self, BadMessage> {
        let witnesses = wire.witnesses.map(list_from_wire).transpose()?;
        let witnesses = witnesses.map(|witnesses| witnesses.iter().map(Witness::member).collect());
        Ok(Self { epoch: ShardEpoch(wire.epoch), revision: wire.revision, witnesses })
    }
}

/// What a witness reports to the meta leader about one shard whose set lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WitnessReport {
    pub shard: ShardId,
    /// The shard's epoch in the witness's copy of the cluster state.
    pub epoch: ShardEpoch,
    /// The revision of the set in that copy.
    pub revision: u64,
    /// Whether the primary has not asked for a promise for the duration of one promise, while the witness
    /// itself was running. It is only a hint about when to fence.
    pub silent: bool,
    /// Whether the shard is fenced at `revision`, and the witness's last promise has expired (rule
    /// `report-after-promise`).
    pub stopped: bool,
}

impl From<&WitnessReport> for v1::WitnessReport {
    fn from(&WitnessReport { shard, epoch, revision, silent, stopped }: &WitnessReport) -> Self {
        Self { shard: shard.0.to_vec().into(), epoch: epoch.0, revision, silent, stopped }
    }
}

impl TryFrom<&v1::WitnessReport> for WitnessReport {
    type Error = BadMessage;

    fn try_from(wire: &v1::WitnessReport) -> Result<Self, BadMessage> {
        let v1::WitnessReport { epoch, revision, silent, stopped, .. } = *wire;
        let shard = ShardId::from_slice(&wire.shard)?;
        Ok(Self { shard, epoch: ShardEpoch(epoch), revision, silent, stopped })
    }
}

fn list_to_wire(witnesses: impl Iterator<Item = Witness>) -> v1::WitnessList {
    let to_wire = |witness: Witness| v1::Witness {
        node: witness.node.0.to_vec().into(),
        incarnation: Some((&witness.incarnation).into()),
        status: witness.status as u32,
    };
    v1::WitnessList { members: witnesses.map(to_wire).collect() }
}

fn list_from_wire(list: v1::WitnessList) -> Result<Vec<Witness>, BadMessage> {
    if list.members.len() > WITNESSES_MAX {
        let why = format!("there are more than {WITNESSES_MAX}");
        return Err(BadMessage::Field { field: "witnesses", why });
    }
    let from_wire = |wire: v1::Witness| {
        let status = match wire.status {
            0 => WitnessStatus::Running,
            1 => WitnessStatus::Rebooted,
            2 => WitnessStatus::Exited,
            3 => WitnessStatus::Moved,
            other => return Err(unknown("witness status", other)),
        };
        let incarnation = wire.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?;
        Ok(Witness { node: NodeId::from_slice(&wire.node)?, incarnation, status })
    };
    list.members.into_iter().map(from_wire).collect()
}

fn unknown(field: &'static str, number: u32) -> BadMessage {
    BadMessage::Field { field, why: format!("{number} is not a known value") }
}

impl Topology {
    /// Returns whether primaries should have witnesses: the feature level allows it, and
    /// `cluster-serve-without-meta` is on.
    #[must_use]
    pub fn uses_witnesses(&self) -> bool {
        self.level >= Level::WITNESSES && self.setting_on(SERVE_WITHOUT_META)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SpawnToken;

    fn witness(byte: u8, status: WitnessStatus) -> Witness {
        let incarnation = Incarnation { counter: 3, token: SpawnToken([byte; 16]) };
        Witness { node: NodeId([byte; 20]), incarnation, status }
    }

    #[test]
    fn an_absent_an_empty_and_a_full_set_stay_distinct_on_the_wire() {
        assert_eq!(WitnessSet::default().to_wire(), None);
        let full = vec![
            witness(1, WitnessStatus::Rebooted),
            witness(2, WitnessStatus::Exited),
            witness(3, WitnessStatus::Moved),
        ];
        for (witnesses, stage) in [
            (None, FenceStage::Open),
            (Some(Vec::new()), FenceStage::Fenced),
            (Some(full), FenceStage::Confirmed),
        ] {
            let set = WitnessSet { revision: 4, witnesses, stage };
            assert_eq!(WitnessSet::from_wire(set.to_wire()).ok(), Some(set));
        }
    }

    #[test]
    fn an_unknown_stage_and_an_oversized_list_are_errors() {
        assert!(WitnessSet::from_wire(Some(v1::WitnessSet { stage: 3, ..Default::default() })).is_err());
        let many = (0..=WITNESSES_MAX as u8).map(|byte| witness(byte, WitnessStatus::Running));
        assert!(list_from_wire(list_to_wire(many)).is_err());
    }
}
