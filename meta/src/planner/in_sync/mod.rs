//! Strict mode: chooses the successor of a failed primary (I7), and passes on the primary's proposals to
//! change the in-sync set (rule `wait-before-proposing`).
//!
//! A member of the set that is known to have everything it acknowledged is promoted at once, and nothing is
//! lost. So is a node whose log continues that member's. There may be no such member, for example after a power failure without `appendfsync always`. Then
//! every holder must first report its position, and the highest wins if it belongs to a member of the set.
//! That wait has no timeout.

use super::candidates::{self, CandidatePosition};
use super::{LastHeartbeat, View, disks};
use crate::state::{NodeUpdate, Operation, in_sync};
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::level::Level;
use capstan_proto::rules::{Break, Rule};
use capstan_proto::topology::{NodeRow, ShardRow};

/// Returns whether promotions in `shard` follow the rules of strict mode.
fn applies(view: &View<'_>, shard: &ShardRow) -> bool {
    view.topology.is_strict(shard) && view.rules.on(Rule::OnlyMembersArePromoted)
}

/// A candidate that has every acknowledged write of a strict shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Successor {
    pub(super) candidate: CandidatePosition,
    /// If the candidate is outside the in-sync set: the member whose log it continues.
    pub(super) continues_log_of: Option<NodeId>,
}

/// Returns the best candidate that has every acknowledged write of a strict shard. Among those, a higher
/// position normally means only unacknowledged writes, so it counts less than keeping all keys.
pub(super) fn successor(
    view: &View<'_>,
    shard: &ShardRow,
    answers: &[CandidatePosition],
) -> Option<Successor> {
    let is_whole =
        |answer: &CandidatePosition| view.topology.nodes.get(&answer.node).is_some_and(|row| row.whole);
    let trusts_any_copy = view.rules.is_broken(Break::StaleReplicaPromoted) && view.topology.is_strict(shard);
    let is_complete = |answer: &CandidatePosition| match trusts_any_copy {
        true => is_whole(answer),
        false => applies(view, shard) && holds_all(view, shard, *answer),
    };
    let known_complete = Vec::from_iter(answers.iter().copied().filter(is_complete));
    // A log that continues a complete one is complete too. Passing it over would lose writes if the shorter log only
    // seems complete, because it comes from a disk snapshot.
    let continued_member = |answer: &CandidatePosition| {
        let is_shorter_in_same_epoch = |member: &&CandidatePosition| {
            member.position.epoch == answer.position.epoch && member.position < answer.position
        };
        known_complete.iter().find(is_shorter_in_same_epoch).map(|member| member.node)
    };
    let is_member =
        |answer: &CandidatePosition| in_sync::members(view.topology, shard).any(|row| row.id == answer.node);
    // A member that has kept running cannot come from a snapshot.
    let admits_non_members =
        view.topology.level >= Level::CONTINUED_LOGS && !known_complete.iter().any(is_whole);
    let complete = Vec::from_iter(answers.iter().copied().filter(|answer| {
        known_complete.contains(answer)
            || continued_member(answer).is_some() && (admits_non_members || is_member(answer))
    }));
    let keeps_keys = |answer: &CandidatePosition| !super::memory::would_evict(view, shard, answer.node);
    let large_enough = Vec::from_iter(complete.iter().copied().filter(keeps_keys));
    let mut eligible = if large_enough.is_empty() { complete } else { large_enough };
    // A non-member wins only with a longer log than every eligible member.
    let longest_of_members = eligible.iter().copied().filter(is_member).map(|member| member.position).max();
    eligible
        .retain(|answer| trusts_any_copy || is_member(answer) || Some(answer.position) > longest_of_members);
    let candidate = candidates::highest_preferred(view, shard, &eligible)?;
    Some(Successor {
        candidate,
        continues_log_of: continued_member(&candidate).filter(|_| !is_member(&candidate)),
    })
}

fn holds_all(view: &View<'_>, shard: &ShardRow, answer: CandidatePosition) -> bool {
    if answer.node == shard.primary {
        return disks::of_primary(view, shard, answer).is_some_and(|disk| disk.intact);
    }
    let (Some(row), Some(member)) =
        (view.topology.nodes.get(&answer.node), shard.safety.in_sync.incarnation_of(answer.node))
    else {
        return false;
    };
    // A restarted member that is in sync again has every acknowledged write too, because no write is
    // acknowledged while its exited incarnation is in the set. The exception is a replica without a position,
    // which has dropped its log after failing to apply a batch.
    if row.whole {
        return answer.position != Position::default();
    }
    // An intact disk has the writes that the node's previous incarnation acknowledged, but proves nothing
    // about earlier incarnations. So the incarnation in the in-sync set must be the previous one.
    let disk = view.current_heartbeat(row.id).and_then(|heartbeat| heartbeat.disk);
    member.counter.checked_add(1) == Some(row.incarnation.counter)
        && !row.holding.directory_replaced
        && disks::has_acknowledged_writes(view, shard, answer.position)
        && disk.is_some_and(|disk| disk.intact && !disk.stale)
}

/// Returns the candidate with the highest position. In a strict shard a member of the in-sync set wins a tie,
/// because any other node would need an operator's consent.
pub(super) fn highest(
    view: &View<'_>,
    shard: &ShardRow,
    answers: &[CandidatePosition],
) -> Option<CandidatePosition> {
    let best = candidates::highest_preferred(view, shard, answers)?;
    let may_stand_in = |answer: &CandidatePosition| {
        answer.position == best.position
            && in_sync::may_succeed(view.topology, shard, answer.node, view.rules)
    };
    let equals: Vec<CandidatePosition> = answers.iter().copied().filter(may_stand_in).collect();
    candidates::highest_preferred(view, shard, &equals).or(Some(best))
}

/// Returns whether strict mode forbids promoting `best` for now, because it may lack acknowledged writes. The
/// failover then waits for another member of the shard or for an operator.
pub(super) fn must_wait(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> bool {
    applies(view, shard)
        && !(in_sync::may_succeed(view.topology, shard, best.node, view.rules)
            && disks::missing(view, shard, best).is_empty())
}

/// Returns the update for the in-sync set that a primary proposes, if the proposal is based on the current
/// epoch and revision.
pub(super) fn proposal(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let shard = view.topology.led_by(row.id)?;
    let (epoch, set) = heartbeat.in_sync.clone()?;
    let fits = epoch == shard.epoch && set.revision == shard.safety.in_sync.revision;
    let what = NodeUpdate::InSync { shard: shard.id, epoch, set };
    fits.then_some(Operation::Update { node: row.id, incarnation: row.incarnation, what })
}

#[cfg(test)]
mod tests;
