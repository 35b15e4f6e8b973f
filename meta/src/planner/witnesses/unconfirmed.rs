//! Explains to an operator why no witness confirms a fence, and which command ends the wait with the least
//! loss. The meta leader's replies and the CLI share these texts. No fence relies on them.

use capstan_proto::ids::NodeId;
use capstan_proto::in_sync::Member;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::shell;
use capstan_proto::topology::{Addresses, ShardRow, Topology};
use capstan_proto::witness::{Witness, WitnessStatus};

/// How a node has restarted, if that does not prove the end of its previous process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Restart {
    Copied = 0,
    Rebooted = 1,
    Moved = 2,
}

impl Restart {
    /// Returns the kind of restart after which the replaced process has `status`.
    #[must_use]
    pub const fn of(status: WitnessStatus) -> Self {
        match status {
            WitnessStatus::Running => Self::Copied,
            WitnessStatus::Moved => Self::Moved,
            WitnessStatus::Rebooted | WitnessStatus::Exited => Self::Rebooted,
        }
    }

    /// Describes the restart, as the predicate of a sentence about the node.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Copied => "has restarted from a copy of its directory or on another machine",
            Self::Rebooted => "has restarted from its directory",
            Self::Moved => "has restarted on another machine",
        }
    }
}

/// A process that cannot register yet, because the registered incarnation of its node may still be serving.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WaitingProcess {
    pub node: NodeId,
    pub addresses: Addresses,
    pub restart: Restart,
}

impl From<&WaitingProcess> for v1::WaitingProcess {
    fn from(WaitingProcess { node, addresses, restart }: &WaitingProcess) -> Self {
        Self { node: node.0.to_vec().into(), addresses: Some(addresses.into()), restart: *restart as u32 }
    }
}

impl TryFrom<v1::WaitingProcess> for WaitingProcess {
    type Error = BadMessage;

    fn try_from(wire: v1::WaitingProcess) -> Result<Self, BadMessage> {
        let restart = match wire.restart {
            1 => Restart::Rebooted,
            2 => Restart::Moved,
            _ => Restart::Copied,
        };
        let addresses = wire.addresses.unwrap_or_default().try_into()?;
        Ok(Self { node: NodeId::from_slice(&wire.node)?, addresses, restart })
    }
}

/// Returns the incarnations that the row of `shard` lists: its primary, and then its witnesses.
pub fn listed(shard: &ShardRow) -> impl Iterator<Item = Member> {
    [super::primary(shard)].into_iter().chain(shard.witness_set.listed().iter().map(Witness::member))
}

/// Returns an operator's statement that the [`listed`] incarnations of `shard` are gone.
#[must_use]
pub fn statement(shard: &ShardRow) -> v1::StoppedVerb {
    let to_wire = |Member { node, incarnation }| v1::InSyncMember {
        node: node.0.to_vec().into(),
        incarnation: Some((&incarnation).into()),
    };
    v1::StoppedVerb { shard: shard.id.0.to_vec().into(), incarnations: listed(shard).map(to_wire).collect() }
}

/// Why a shard's fence is not confirmed, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// What has become of the primary and of each witness.
    pub cause: String,
    /// The remedies, the one that risks and loses least first.
    pub advice: String,
}

/// Explains the unconfirmed fence of `shard`. `waiting` returns how the process that waits to replace an
/// incarnation has started, and `name` returns a node's name for the operator.
pub fn explain(
    topology: &Topology,
    shard: &ShardRow,
    waiting: impl Fn(Member) -> Option<Restart>,
    name: impl Fn(NodeId) -> String,
) -> Explanation {
    let of_witness = |witness: &Witness| {
        let is_replaced =
            topology.nodes.get(&witness.node).is_some_and(|row| row.incarnation != witness.incarnation);
        let restart = if is_replaced { Some(Restart::of(witness.status)) } else { waiting(witness.member()) };
        ("witness", name(witness.node), restart)
    };
    let (primary, primary_restart) = (name(shard.primary), waiting(super::primary(shard)));
    let mut nodes = vec![("the primary", primary.clone(), primary_restart)];
    nodes.extend(shard.witness_set.listed().iter().map(of_witness));
    let fates = nodes.iter().map(|(role, name, restart)| {
        format!("{role} {name} {}", restart.map_or("is unreachable", Restart::describe))
    });
    let cause = Vec::from_iter(fates).join(", ");

    let missing = Vec::from_iter(nodes.iter().filter(|node| node.2.is_none()).map(|node| node.1.as_str()));
    let can_pass_as_reboot =
        nodes.iter().all(|node| node.2.is_none_or(|restart| restart == Restart::Rebooted));
    let mut advice = match (can_pass_as_reboot, missing.is_empty()) {
        (true, true) => return Explanation { cause, advice: "wait for the failure timeout".to_owned() },
        (true, false) => {
            format!("start {}, or restore the link to the meta group; otherwise, ", missing.join(", "))
        }
        (false, _) => "such a restart does not prove that the old process has stopped; ".to_owned(),
    };
    advice += &format!(
        "if you are sure that the old processes of these nodes are gone, run `capstan confirm-stopped {}`, which \
         gives up no disk",
        shard.number
    );
    if primary_restart.is_none() {
        advice += &format!(
            "; if the primary's host is off and its disk is gone for good, run `capstan lost --powered-off {quoted}`",
            quoted = shell::word(&primary)
        );
    }
    Explanation { cause, advice }
}

impl Explanation {
    /// Returns the whole explanation for `shard`, as the reason for a wait or a refusal.
    #[must_use]
    pub fn message(&self, shard: &ShardRow) -> String {
        let why = match shard.witness_set.listed() {
            [] => "it was the only node of the cluster, and needs no witness",
            _ => "none of its witnesses confirms that it has stopped",
        };
        let (number, Self { cause, advice }) = (shard.number, self);
        format!("the primary of shard {number} may still be serving: {why} ({cause}). What to do: {advice}")
    }
}

/// Explains the unconfirmed fence of `shard` from the cluster state alone.
#[must_use]
pub fn describe_unconfirmed(topology: &Topology, shard: &ShardRow) -> String {
    explain(topology, shard, |_| None, |node| topology.node_name(node)).message(shard)
}
