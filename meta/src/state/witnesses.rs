//! Validates changes to witness sets, and the commands that rely on a primary having stopped (rule
//! `fence-ends-promises`, docs/internals/leases.md).
//!
//! Every [`WitnessChange`] names the revision that it replaces and raises it. So a late proposal, fence,
//! confirmation or lift is rejected. The leader judges the evidence for a confirmation, in
//! `planner::witnesses`.

use super::change::{Change, EventText};
use super::members::check_incarnation;
use super::outcome::Done;
use super::rejection::Rejection;
use super::{DIR_LOST, State};
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{Incarnation, LeaderId, NodeId, ShardEpoch, ShardId};
use capstan_proto::in_sync::Member;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::{self, witness_change::Step};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::{NodeRow, ProcessPlace, Row, ShardRow, Topology};
use capstan_proto::witness::{FenceStage, Witness, WitnessProposal, WitnessSet, WitnessStatus};

/// A command that replaces one revision of a shard's witness set. It must name the meta leader that decided
/// it (rule `decision-names-leader`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessChange {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
    /// The revision that the change replaces.
    pub revision: u64,
    pub step: WitnessStep,
    /// The reason or evidence, for the history.
    pub why: String,
}

/// What a [`WitnessChange`] does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WitnessStep {
    /// Replaces the witnesses, as the primary has proposed. With `None`, it serves only under grants.
    Replace(Option<Vec<Member>>),
    /// Tells the witnesses to stop giving promises.
    Fence,
    /// Records that one witness has stopped for certain.
    Confirm,
    /// Lets the witnesses give promises again.
    Lift,
}

impl WitnessChange {
    /// Creates a change to the current revision of the witness set of `shard`.
    #[must_use]
    pub fn of(shard: &ShardRow, step: WitnessStep, why: String) -> Self {
        Self { shard: shard.id, epoch: shard.epoch, revision: shard.witness_set.revision, step, why }
    }
}

pub(super) fn judge(
    state: &State,
    change: &WitnessChange,
    leader: Option<LeaderId>,
    rules: Rules,
) -> Result<Change, Rejection> {
    leader.ok_or_else(|| Rejection::LeaderUnnamed { what: "change of witnesses".to_owned() })?;
    let shard = state.shard(change.shard)?;
    if shard.epoch != change.epoch {
        return Err(Rejection::StaleEpoch { shard: shard.id, expected: change.epoch, current: shard.epoch });
    }
    let (before, number) = (&shard.witness_set, shard.number);
    let is_current = change.revision == before.revision
        || change.step == WitnessStep::Confirm && !rules.on(Rule::EvidenceFromWitness);
    // A recorded death or restart of the primary may have relied on the confirmed fence, so no step is
    // accepted afterwards.
    let is_running = state.live_node(shard.primary).is_ok_and(|row| row.incarnation == shard.incarnation);
    let (stage, kind, what) = match (&change.step, before.stage) {
        _ if !is_current || !is_running => return Err(stale(shard)),
        (WitnessStep::Replace(members), FenceStage::Open) => {
            return Ok(replace(&state.topology, shard, members.as_deref()));
        }
        (WitnessStep::Fence, FenceStage::Open) if before.witnesses.is_some() => {
            let what = format!("told the witnesses of shard {number} to stop its primary");
            (FenceStage::Fenced, Kind::FenceBegun, what)
        }
        (WitnessStep::Confirm, FenceStage::Fenced) => {
            (FenceStage::Confirmed, Kind::FenceConfirmed, format!("confirmed the fence of shard {number}"))
        }
        (WitnessStep::Lift, FenceStage::Fenced | FenceStage::Confirmed) => {
            (FenceStage::Open, Kind::FenceLifted, format!("lifted the fence of shard {number}"))
        }
        _ => return Err(stale(shard)),
    };
    let subject = Subject::shard(shard.id, &[shard.primary]);
    let event =
        EventText { facts: kind.into(), what, why: change.why.clone(), evidence: String::new(), subject };
    Ok(Change::with_event(Done::Updated, vec![next_revision(shard, before.witnesses.clone(), stage)], event))
}

fn stale(shard: &ShardRow) -> Rejection {
    let text = format!(
        "the change does not fit revision {} of the witnesses of shard {}",
        shard.witness_set.revision, shard.number
    );
    Rejection::InWords { code: "STALESET".to_owned(), text, redis: None }
}

fn next_revision(shard: &ShardRow, witnesses: Option<Vec<Witness>>, stage: FenceStage) -> Row {
    let witness_set = WitnessSet { revision: shard.witness_set.revision.saturating_add(1), witnesses, stage };
    Row::Shard(ShardRow { witness_set, ..shard.clone() })
}

/// Returns the change for a primary's proposal. The revision rises even if the proposal cannot be followed,
/// because until then the primary needs promises from every node that it has proposed (rule
/// `ask-before-proposing`). Witnesses follow from a shard's members, so the history does not record them.
fn replace(topology: &Topology, shard: &ShardRow, members: Option<&[Member]>) -> Change {
    let before = &shard.witness_set;
    // A node that is added must be running: the exit of an earlier incarnation could never be marked.
    let witness = |&Member { node, incarnation }: &Member| {
        let kept = before.listed().iter().find(|it| it.node == node && it.incarnation == incarnation);
        let is_running =
            topology.nodes.get(&node).is_some_and(|it| it.incarnation == incarnation && !it.dead);
        let added = Witness { node, incarnation, status: WitnessStatus::Running };
        kept.copied().or((is_running && node != shard.primary).then_some(added))
    };
    let witnesses = match members.map(|members| members.iter().map(witness).collect::<Option<Vec<_>>>()) {
        None => None,
        Some(None) => before.witnesses.clone(),
        Some(Some(mut witnesses)) => {
            witnesses.sort_unstable();
            witnesses.dedup();
            Some(witnesses)
        }
    };
    Change { rows: vec![next_revision(shard, witnesses, FenceStage::Open)], ..Change::nothing(Done::Updated) }
}

/// Checks that the primary of `shard` cannot be serving on promises. Every command that relies on the expiry
/// of its grant needs this (rule `fence-ends-promises`).
pub(super) fn check_promises_ended(shard: &ShardRow, rules: Rules) -> Result<(), Rejection> {
    match shard.witness_set.may_serve() && rules.on(Rule::FenceEndsPromises) {
        true => Err(Rejection::NotFenced { primary: shard.primary, shard: shard.id }),
        false => Ok(()),
    }
}

/// Like [`check_promises_ended`], for the shard that `node` serves, if any.
pub(super) fn check_node_stopped(topology: &Topology, node: &NodeRow, rules: Rules) -> Result<(), Rejection> {
    served_by(topology, node).map_or(Ok(()), |shard| check_promises_ended(shard, rules))
}

/// Returns the shard in which the current incarnation of `node` was promoted, or `None` if there is none or
/// the node is recorded as dead.
#[must_use]
pub fn served_by<'a>(topology: &'a Topology, node: &NodeRow) -> Option<&'a ShardRow> {
    topology.led_by(node.id).filter(|shard| shard.incarnation == node.incarnation && !node.dead)
}

/// Adds to `rows` the changes that give `status` to the witnesses for which `is_meant` holds. A status only
/// advances towards `Exited`, and the revision does not change. A shard that
/// already has a row in `rows` is changed there.
pub(super) fn mark(
    topology: &Topology,
    rows: &mut Vec<Row>,
    status: WitnessStatus,
    is_meant: impl Fn(&Witness) -> bool,
) {
    let changes = |witness: &Witness| status.outranks(witness.status) && is_meant(witness);
    for shard in topology.shards.values().filter(|shard| shard.witness_set.listed().iter().any(changes)) {
        let earlier = rows.iter().position(|row| matches!(row, Row::Shard(it) if it.id == shard.id));
        let mut marked = match earlier.map(|index| rows.remove(index)) {
            Some(Row::Shard(changed)) => changed,
            Some(_) | None => shard.clone(),
        };
        for witness in marked.witness_set.witnesses.iter_mut().flatten().filter(|it| changes(it)) {
            witness.status = status;
        }
        rows.push(Row::Shard(marked));
    }
}

/// Returns what a registration from `place` shows about the incarnation that it replaces, which is `old`.
pub(super) fn status_after_restart(old: &NodeRow, place: &ProcessPlace) -> WitnessStatus {
    let has_same_birth = place.has_same_birth(&old.place);
    // The inode of a node that was declared lost is no longer recorded, so only the birth time or the machine
    // id can tell a reboot from a copy.
    let is_same_dir = match old.place.folder {
        DIR_LOST => {
            has_same_birth
                || !place.machine.is_empty()
                    && place.machine == old.place.machine
                    && place.boot != old.place.boot
        }
        _ => place.has_same_dir(&old.place),
    };
    if place.proves_end_of(&old.place) {
        WitnessStatus::Exited
    } else if is_same_dir && !place.is_other_machine(&old.place) {
        WitnessStatus::Rebooted
    } else if is_same_dir && has_same_birth {
        // The inode number alone would not do: a copy on a fresh file system often gets the same one.
        WitnessStatus::Moved
    } else {
        WitnessStatus::Running
    }
}

/// Returns whether the statement that the host of the node in `row` is powered off covers `witness`. It
/// covers an earlier incarnation only if that ran in the same directory, because the current one may be a
/// copy on another host.
#[must_use]
pub fn is_covered_by_power_off(row: &NodeRow, witness: &Witness) -> bool {
    witness.node == row.id
        && (witness.incarnation == row.incarnation || witness.status != WitnessStatus::Running)
}

/// Records an operator's statement that the host of `node` is powered off. Wherever the node is a witness
/// that the statement [covers](is_covered_by_power_off), it then counts as exited.
pub(super) fn powered_off(
    state: &State,
    node: NodeId,
    incarnation: Incarnation,
) -> Result<Change, Rejection> {
    let row = state.node(node)?;
    check_incarnation(row, incarnation)?;
    let mut rows = Vec::new();
    mark(&state.topology, &mut rows, WitnessStatus::Exited, |it| is_covered_by_power_off(row, it));
    let what = format!("stated that the host of node {node} is powered off");
    let event = EventText::plain(Kind::NodePoweredOff, what, Subject { shard: row.shard, nodes: vec![node] });
    Ok(Change::with_event(Done::Updated, rows, event))
}

/// Returns whether any shard lists `node` as a witness that may still be giving promises.
#[must_use]
pub fn is_needed(topology: &Topology, node: NodeId) -> bool {
    let mut witnesses = topology.shards.values().flat_map(|shard| shard.witness_set.listed());
    witnesses.any(|witness| witness.node == node && witness.status != WitnessStatus::Exited)
}

impl From<&WitnessChange> for v1::WitnessChange {
    fn from(WitnessChange { shard, epoch, revision, step, why }: &WitnessChange) -> Self {
        let step = match step {
            WitnessStep::Replace(witnesses) => {
                let proposal =
                    WitnessProposal { epoch: *epoch, revision: *revision, witnesses: witnesses.clone() };
                v1::WitnessProposal::from(&proposal)
                    .witnesses
                    .map_or(Step::Remove(v1::Nothing {}), Step::Replace)
            }
            WitnessStep::Fence => Step::Fence(v1::Nothing {}),
            WitnessStep::Confirm => Step::Confirm(v1::Nothing {}),
            WitnessStep::Lift => Step::Lift(v1::Nothing {}),
        };
        let shard = shard.0.to_vec().into();
        Self { shard, epoch: epoch.0, revision: *revision, why: why.clone(), step: Some(step) }
    }
}

impl TryFrom<v1::WitnessChange> for WitnessChange {
    type Error = BadMessage;

    fn try_from(wire: v1::WitnessChange) -> Result<Self, BadMessage> {
        let v1::WitnessChange { shard, epoch, revision, why, step } = wire;
        let step = match step.ok_or(BadMessage::Missing("a change of witnesses that this version knows"))? {
            Step::Replace(list) => {
                let proposal = v1::WitnessProposal { epoch, revision, witnesses: Some(list) };
                WitnessStep::Replace(WitnessProposal::try_from(proposal)?.witnesses)
            }
            Step::Remove(_) => WitnessStep::Replace(None),
            Step::Fence(_) => WitnessStep::Fence,
            Step::Confirm(_) => WitnessStep::Confirm,
            Step::Lift(_) => WitnessStep::Lift,
        };
        Ok(Self { shard: ShardId::from_slice(&shard)?, epoch: ShardEpoch(epoch), revision, step, why })
    }
}
