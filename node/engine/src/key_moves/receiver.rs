//! The receiver's side of a key-by-key move: it records the keys that arrive, and answers the sender's requests.

use super::KeyMoves;
use super::link::{DoubtfulKey, Request, Step};
use super::ticket::{MoveId, Ticket};
use super::verdict::{self, Comparison, Exposure, Facts, Memory, Verdict};
use crate::engine::lane_lock::with_lane;
use crate::engine::offload::Offload;
use crate::view::lease::PrimaryRole;
use capstan_node_resp::key::Key;
use capstan_node_store::{Access, Data, digest};
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;
use std::sync::Arc;

impl KeyMoves {
    /// Returns whether a key with `ticket` may be stored. The key's lane must stay locked until it is stored and
    /// passed to [`Self::record_arrival`].
    #[must_use]
    pub fn admits(&self, ticket: &Ticket) -> bool {
        self.is_newest_sender(ticket)
            && self.with_state(ticket.receiver_role(), |state| state.arrivals.admits_keys(ticket))
                == Some(true)
    }

    pub fn record_arrival(&self, ticket: &Ticket, key: Key<'_>) {
        self.with_state(ticket.receiver_role(), |state| state.arrivals.record(ticket, key.slot, key.hash));
    }

    /// Returns whether the cluster state has no later primary of the sender than the one in `ticket`.
    fn is_newest_sender(&self, ticket: &Ticket) -> bool {
        self.engine.topology().shards.get(&ticket.sender).is_some_and(|shard| shard.epoch <= ticket.id.epoch)
    }
}

/// Carries out `request`. Returns `None` if this node cannot, at least at present.
pub(super) async fn answer(moves: &Arc<KeyMoves>, request: Request) -> Option<Vec<Verdict>> {
    let Request { ticket, slot, receiver_epoch, step } = request;
    let role = PrimaryRole { shard: ticket.receiver, epoch: receiver_epoch };
    let is_admitted = moves.is_newest_sender(&ticket)
        && moves.with_state(role, |state| state.arrivals.admit_sender(&ticket))?;
    is_admitted.then_some(())?;
    let hand_over = |ids, position| {
        moves
            .with_state(role, |state| state.arrivals.hand_over(ticket.sender, slot, ids, position))
            .map(|()| Vec::new())
    };
    match step {
        Step::Store => moves.until_durable(role, moves.newest_batch()).await.map(|()| Vec::new()),
        Step::HandOver(position) => hand_over(ticket.id..=ticket.id, position),
        Step::HandOverEarlierMoves(position) => {
            hand_over(MoveId::default()..=MoveId { number: 0, ..ticket.id }, position)
        }
        Step::Reconcile(keys) => {
            if keys.iter().any(|key| !key.is_unsent) {
                moves.with_state(role, |state| state.arrivals.withdraw(&ticket))?;
            }
            decide(moves, role, ticket, slot, keys).await
        }
        Step::ConfirmEmpty => {
            is_emptied(moves, role, slot).await.then_some(())?;
            // A failover must not bring the last keys back.
            moves.until_durable(role, moves.newest_batch()).await.map(|()| Vec::new())
        }
    }
}

/// Returns whether the owner of `slot` can stop waiting for the keys of this node's shard.
async fn is_emptied(moves: &KeyMoves, role: PrimaryRole, slot: Slot) -> bool {
    let (engine, topology) = (&moves.engine, moves.engine.topology_snapshot());
    let mark = topology.open.get(&(slot, role.shard));
    // This node has yet to learn of its mark, or to take over its role. Until then, it can get more keys.
    let is_outdated = topology.owner(slot) == Some(role.shard)
        || topology.shards.get(&role.shard).is_none_or(|shard| shard.epoch != role.epoch)
        || matches!(mark, Some(Mark::Importing { .. } | Mark::Migrating { .. }));
    // A shard keeps its mark for as long as it has keys of the move.
    let is_closed = mark.is_none();
    !is_outdated
        && (is_closed
            || with_lane(&engine.lanes, engine.lanes.of(slot), |lane| lane.slot(slot).is_empty()).await)
}

/// Judges `keys`, and waits until a failover can no longer make a verdict false.
async fn decide(
    moves: &Arc<KeyMoves>,
    role: PrimaryRole,
    ticket: Ticket,
    slot: Slot,
    keys: Vec<DoubtfulKey>,
) -> Option<Vec<Verdict>> {
    let shared = Arc::clone(moves);
    let judge_all = move || {
        // This node may be about to delete its own copies, if it is the new primary of another move's sender.
        shared.unreconciled(slot).is_none().then_some(())?;
        shared.with_slot(role, slot, |data| {
            let judge =
                |key: &DoubtfulKey| judge(&shared, role, &ticket, data, shared.key(slot, &key.name), key);
            let verdicts: Option<Vec<Verdict>> = keys.iter().map(judge).collect();
            let _ = data.settle();
            // A repeated request finds nothing left to withdraw, but must wait for the first request's deletions.
            let batch = shared.with_state(role, |state| {
                if verdicts.as_ref().is_none_or(|all| all.iter().any(|verdict| *verdict != Verdict::NotMoved))
                {
                    state.verdict_batch = shared.newest_batch();
                }
                state.verdict_batch
            });
            verdicts.zip(batch)
        })?
    };
    let (verdicts, batch) = Offload::of(&moves.engine.env).run(judge_all).await??;
    if batch > 0 {
        moves.until_durable(role, batch).await?;
    }
    Some(verdicts)
}

/// Judges one key, and deletes it if it is withdrawn.
fn judge(
    moves: &KeyMoves,
    role: PrimaryRole,
    ticket: &Ticket,
    data: &mut Data<'_>,
    key: Key<'_>,
    doubtful: &DoubtfulKey,
) -> Option<Verdict> {
    let (arrival, was_open) = moves.with_state(role, |state| {
        (state.arrivals.find(ticket, key.slot, key.hash), state.inherited_imports.contains(&key.slot))
    })?;
    // No sender waits for the reply to an outdated request.
    let Some(arrival) = arrival else { return Some(Verdict::NotMoved) };
    let lane = data.lane(key.slot);
    let is_sending = lane.moving.transfer_of(key.hash, moves.engine.now()).is_some();
    // Only a sender that does not own the slot asks before it sends, so `is_unsent` overrides an outdated `is_from_owner`.
    let is_from_owner = ticket.is_from_owner && !doubtful.is_unsent;
    let exposure = match lane.slot(key.slot).access() {
        Access::Importing if is_from_owner => Exposure::BehindSender,
        Access::Elsewhere | Access::Unassigned if is_from_owner => Exposure::Closed,
        Access::Mine | Access::Migrating | Access::Importing | Access::Elsewhere | Access::Unassigned => {
            Exposure::Writable
        }
        Access::Paused | Access::Following | Access::Replica | Access::Staged => return None,
    };
    let memory = match (role == ticket.receiver_role(), was_open) {
        (false, _) => Memory::LostDuringMove,
        (true, true) => Memory::LostBeforeMove,
        (true, false) => Memory::Complete,
    };
    let comparison = match data.peek_value(key) {
        None => Comparison::Missing,
        Some(entry) if doubtful.digest.is_some_and(|theirs| theirs == digest::of_entry(entry)) => {
            Comparison::Equal
        }
        Some(_) => Comparison::Different,
    };
    let is_unsent = doubtful.is_unsent;
    let verdict = verdict::judge(Facts { arrival, comparison, exposure, memory, is_sending, is_unsent })?;
    if verdict == Verdict::Withdrawn {
        moves.delete(data, key);
    }
    Some(verdict)
}
