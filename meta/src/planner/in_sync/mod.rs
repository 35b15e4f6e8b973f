//! Who takes over a strict shard (I7), and the changes of its in-sync set that its primary asks for (rule `wait-before-proposing`).
//!
//! Any member that is known to hold what it has acknowledged takes over at once, and nothing is lost. If there is none, as after
//! a power loss without `appendfsync always`, every disk shows its position first, and the highest wins if it is a member's.
//! No timer ends that wait.

use super::candidates::{self, CandidatePosition};
use super::{Said, View, disks};
use crate::state::{Body, NodeUpdate, in_sync};
use capstan_proto::ids::Position;
use capstan_proto::rules::{Break, Rule};
use capstan_proto::topology::{NodeRow, ShardRow};

/// Part of the reason that the history gives for the promotion of such a member.
pub const NOTHING_LOST: &str = "; a member of the in-sync set takes over";

/// Whether promotions in this shard follow the strict rule.
fn applies(view: &View<'_>, shard: &ShardRow) -> bool {
    view.topology.is_strict(shard) && view.rules.on(Rule::OnlyMembersArePromoted)
}

/// The best of the candidates that hold every acknowledged write of a strict shard.
pub(super) fn successor(
    view: &View<'_>,
    shard: &ShardRow,
    answers: &[CandidatePosition],
) -> Option<CandidatePosition> {
    let trusts_any_copy = view.rules.is_broken(Break::StaleReplicaPromoted) && view.topology.is_strict(shard);
    let is_complete = |answer: &CandidatePosition| match trusts_any_copy {
        true => view.topology.nodes.get(&answer.node).is_some_and(|row| row.whole),
        false => applies(view, shard) && holds_all(view, shard, *answer),
    };
    let complete: Vec<CandidatePosition> = answers.iter().copied().filter(is_complete).collect();
    candidates::highest_free(view, shard, &complete)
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
    // Nothing is acknowledged while an ended incarnation is in the set, so a later one that has caught up has it all too.
    // Without a position a replica has dropped its log, after a batch that it could not apply.
    if row.whole {
        return answer.position != Position::default();
    }
    // An intact disk has what the previous incarnation acknowledged, and says nothing of earlier ones.
    let disk = view.present(row.id).and_then(|said| said.disk);
    member.counter.checked_add(1) == Some(row.incarnation.counter)
        && !row.holding.directory_replaced
        && disk.is_some_and(|disk| disk.intact && !disk.stale)
}

/// The candidate that has most. Of equals in a strict shard a member of the set, since another would wait for an operator.
pub(super) fn highest(
    view: &View<'_>,
    shard: &ShardRow,
    answers: &[CandidatePosition],
) -> Option<CandidatePosition> {
    let best = candidates::highest_free(view, shard, answers)?;
    let may_stand_in = |answer: &CandidatePosition| {
        answer.position == best.position
            && in_sync::may_succeed(view.topology, shard, answer.node, view.rules)
    };
    let equals: Vec<CandidatePosition> = answers.iter().copied().filter(may_stand_in).collect();
    candidates::highest_free(view, shard, &equals).or(Some(best))
}

/// Whether a candidate that may lack acknowledged writes has to wait for a member, or for an operator.
pub(super) fn must_wait(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> bool {
    applies(view, shard)
        && !(in_sync::may_succeed(view.topology, shard, best.node, view.rules)
            && disks::missing(view, shard, best).is_empty())
}

/// The set that a primary proposes, while it replaces the present one.
pub(super) fn proposal(view: &View<'_>, row: &NodeRow, said: &Said) -> Option<Body> {
    let shard = view.topology.led_by(row.id)?;
    let (epoch, set) = said.in_sync.clone()?;
    let fits = epoch == shard.epoch && set.revision == shard.safety.in_sync.revision;
    let what = NodeUpdate::InSync { shard: shard.id, epoch, set };
    fits.then_some(Body::Update { node: row.id, incarnation: row.incarnation, what })
}

#[cfg(test)]
mod tests;
