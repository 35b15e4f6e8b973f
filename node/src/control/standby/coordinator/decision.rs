//! Decides what a cluster does next in its pair, from its own pairing and the other cluster's. It does no I/O.
//!
//! Either pairing may be stale. Each change names the generation that it is for, and each step of a switchover
//! its attempt, so a meta group rejects what no longer applies. The conditions on the other cluster only ever
//! become true within a generation, so an old summary delays a step, but causes no wrong one.

use super::peer::{Peer, refreshed_addresses};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::ShardId;
use capstan_proto::lineage::Ancestry;
use capstan_proto::pairing::{Handover, PairGeneration, PairRole, Pairing, SWITCHOVER_TIMEOUT};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::Topology;
use std::time::Duration;

/// How much longer than the coordinator the other primaries wait before they abort a switchover.
pub(super) const ABORT_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    /// Proposes a change to this cluster's meta group.
    Propose(Change),
    /// Sends a request to the other cluster.
    Call(Request),
}

/// Whether a standby's definitions match the digest in the source's newest summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mirror {
    Current,
    Behind,
}

/// What a primary does for its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    Coordinator,
    /// The primary only exchanges summaries, and aborts a switchover if the coordinator fails to.
    Bystander,
}

impl Duty {
    /// Returns the duty of the primary of `shard`.
    pub(super) fn of(topology: &Topology, shard: ShardId) -> Self {
        let lowest = || topology.shards.values().min_by_key(|row| row.number).map(|row| row.id);
        if topology.owner(Slot::FIRST).or_else(lowest) == Some(shard) {
            Self::Coordinator
        } else {
            Self::Bystander
        }
    }
}

/// Returns the switchover that is in progress in the cluster of `own`.
pub(super) fn attempt_in_progress(own: &Pairing) -> Option<(PairGeneration, u64)> {
    (own.role == PairRole::Demoting || own.switchover.is_some()).then_some((own.generation, own.attempt))
}

/// Returns the change that follows from the other cluster being in a later generation.
pub(crate) fn after_later_generation(own: &Pairing, theirs: &Pairing) -> Option<Change> {
    let ahead = theirs.generation.number.saturating_sub(own.generation.number);
    if ahead > 0 && theirs.role.is_source() {
        return Some(Change::Fence(theirs.generation.number));
    }
    // Rule `source-decides`: the decision holds even if this cluster has given the attempt up.
    let is_decided = ahead == 1 && own.role == PairRole::Standby && theirs.role == PairRole::Standby;
    is_decided.then_some(Change::Activate(true))
}

/// Returns whether `theirs` is the source of the standby `own`, and has lost no data that `own` may still have
/// (rule `loss-stops-standby`).
fn is_followed(own: &Pairing, theirs: &Pairing) -> bool {
    is_source_of(own, theirs) && theirs.losses == own.accepted_losses && !own.source.is_rolled_back
}

/// Returns whether `own` may take its definitions from a node with the pairing `theirs`. A node that has not heard
/// of [`last_decidable_attempt`] may have outdated definitions.
pub(super) fn may_mirror(own: &Pairing, theirs: &Pairing) -> bool {
    is_followed(own, theirs) && theirs.attempt >= last_decidable_attempt(own)
}

/// Returns the newest attempt that the source might have completed. An attempt counts once a shard has caught up. It
/// still counts after the standby `own` aborts it, because the source's decision prevails (rule `source-decides`).
fn last_decidable_attempt(own: &Pairing) -> u64 {
    let has_only_begun = own.switchover.as_ref().is_some_and(|ends| ends.standby_ends.is_empty());
    own.attempt.saturating_sub(u64::from(has_only_begun))
}

fn is_source_of(own: &Pairing, theirs: &Pairing) -> bool {
    own.role == PairRole::Standby && theirs.role.is_source() && theirs.generation == own.generation
}

/// Returns the coordinator's next action, given the newest summary of the other cluster.
pub(super) fn next_action(own: &Pairing, peer: &Peer, mirror: Mirror) -> Option<Action> {
    // Even the generation in a summary from another history means nothing.
    let theirs = peer.side_of(own).filter(|_| !own.source.is_contradicted_by(peer.descent.as_ref()))?;
    if let Some(change) = after_later_generation(own, theirs) {
        return Some(Action::Propose(change));
    }
    if is_source_of(own, theirs)
        && let Some(action) = switchover_step(own, theirs, mirror)
    {
        return Some(action);
    }
    if attempt_in_progress(own).is_some() {
        return None;
    }
    let addresses = refreshed_addresses(&own.peer_addresses, &peer.addresses())?;
    Some(Action::Propose(Change::PeerAddresses(v1::PeerAddresses { addresses })))
}

/// Returns the action that records a newer state of the source, so that a rollback of any change is noticed. A
/// switchover does not wait for it.
pub(super) fn advance_source(own: &Pairing, peer: &Peer) -> Option<Action> {
    peer.side_of(own).filter(|_| attempt_in_progress(own).is_none())?;
    report_source(own, peer, Ancestry::Later).map(Action::Propose)
}

/// Returns the change that stops the standby `own` if its source was rolled back. `peer` must have answered just now,
/// because an operator may since have ended the stop that an older summary calls for.
pub(super) fn after_rollback(own: &Pairing, peer: &Peer) -> Option<Change> {
    report_source(own, peer, Ancestry::Forked)
}

/// Returns the change that reports the state of `peer`, if it has `ancestry` and `own` is a standby that follows.
fn report_source(own: &Pairing, peer: &Peer, ancestry: Ancestry) -> Option<Change> {
    let is_following = own.role == PairRole::Standby && !own.source.is_rolled_back;
    let theirs =
        peer.descent.as_ref().filter(|theirs| is_following && own.source.ancestry_of(theirs) == ancestry);
    theirs.map(|theirs| Change::SeeSource(theirs.into()))
}

fn switchover_step(own: &Pairing, source: &Pairing, mirror: Mirror) -> Option<Action> {
    let is_demoting = source.role == PairRole::Demoting;
    let is_given_up =
        source.attempt < own.attempt || (source.attempt == own.attempt && own.switchover.is_none());
    if is_demoting && is_given_up {
        return Some(abort_at_source(source.attempt));
    }
    // Send the source an abort that it has missed. Until then, `may_mirror` rejects its definitions.
    let last_ended = own.attempt.saturating_sub(u64::from(own.switchover.is_some()));
    if mirror == Mirror::Behind && is_followed(own, source) && source.attempt < last_ended {
        return Some(abort_at_source(last_ended));
    }
    let handover = own.switchover.as_ref()?;
    if source.losses > own.accepted_losses {
        return Some(Action::Propose(abort(own, "the source has lost data that the standby may still have")));
    }
    if !is_demoting && source.attempt >= own.attempt {
        return Some(Action::Propose(abort(own, "the source has aborted it: its history says why")));
    }
    // The definitions are mirrored before the source pauses its writes, and are checked again afterwards.
    if mirror == Mirror::Behind || !is_followed(own, source) {
        return None;
    }
    if !is_demoting {
        return Some(Action::Call(Request::Demote(own.attempt)));
    }
    (source.attempt == own.attempt && slots_caught_up(handover) == u32::from(SLOTS)).then(|| {
        let decision = v1::Decision {
            attempt: own.attempt,
            handover: Some(handover.into()),
            losses: own.losses,
            descent: None,
        };
        Action::Call(Request::Decide(decision))
    })
}

fn slots_caught_up(handover: &Handover) -> u32 {
    let ranges = Vec::from_iter(handover.standby_ends.iter().flat_map(|end| end.slots.iter().copied()));
    SlotSet::of(&ranges).count()
}

fn abort_at_source(attempt: u64) -> Action {
    let why = "the standby has given the switchover up".to_owned();
    Action::Call(Request::AbortSwitchover(v1::AbortSwitchover { attempt, why }))
}

fn abort(own: &Pairing, why: &str) -> Change {
    Change::AbortSwitchover(v1::AbortSwitchover { attempt: own.attempt, why: why.to_owned() })
}

/// Returns the change that follows when the node with the pairing `theirs` has refused `request`.
///
/// Only a refused demotion aborts the attempt, and only if the node is active in this generation, because an older
/// state may be outdated. A refused decision aborts nothing, because the decision of another coordinator may have
/// been committed. The next summary shows that.
pub(super) fn after_refusal(own: &Pairing, theirs: &Pairing, request: &Request, why: &str) -> Option<Change> {
    let is_final = *request == Request::Demote(own.attempt)
        && is_source_of(own, theirs)
        && theirs.role == PairRole::Active;
    is_final.then(|| abort(own, &format!("the source has refused: {why}")))
}

/// Returns the abort of a switchover that this node has seen in progress for `seen_for`, if that is too long.
pub(super) fn after_timeout(own: &Pairing, seen_for: Duration, duty: Duty) -> Option<Change> {
    let limit = match duty {
        Duty::Coordinator => SWITCHOVER_TIMEOUT,
        Duty::Bystander => SWITCHOVER_TIMEOUT + ABORT_GRACE,
    };
    attempt_in_progress(own).filter(|_| seen_for >= limit)?;
    let progress = own.switchover.as_ref().map_or_else(
        || "the standby has not reported that it has all data".to_owned(),
        |handover| format!("{} of {SLOTS} slots have caught up with the source", slots_caught_up(handover)),
    );
    Some(abort(own, &format!("it was not decided within {} s: {progress}", SWITCHOVER_TIMEOUT.as_secs())))
}
