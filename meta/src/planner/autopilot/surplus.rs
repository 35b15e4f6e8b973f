//! Takes out of a shard the replicas that it does not need, once the wanted number of others is in sync.
//!
//! The choice counts the gain of a shard that could use the node, and the node then moves there directly.
//! That completes each of the `trades`.

use super::copies::{self, SYNCS_MAX};
use super::cost::{Cost, Placement};
use super::round::{Round, natural_order};
use super::trades::{self, Claim};
use capstan_proto::topology::{NodeRow, ShardRow};
use std::cmp::Reverse;

/// No further replica is chosen once the plan has this many steps. Only one is taken in a round, and each
/// choice examines every claim.
const STEPS_MAX: usize = 32;

/// Adds the step that removes one replica which the shard of `placement` does not need.
pub(super) fn remove<'a>(round: &mut Round<'a>, placement: &Placement<'a>) {
    let (shard, wanted) = (placement.shard, round.topology.wanted_replicas(placement.shard));
    if shard.replicas.len() <= wanted {
        return;
    }
    if placement.replicas().filter(|row| is_dependable(round, row)).count() < wanted {
        return round
            .wait(format!("shard {} keeps its old replicas until the new ones are in sync", shard.number));
    }
    if let Some((row, why)) = round.replicas(shard).find_map(|row| Some((row, round.why_given_up(row)?))) {
        return round.remove_node(row, shard, why);
    }
    // The replica that is syncing may be the one that is placed best.
    if placement.replicas().any(|row| round.is_syncing(row)) {
        return;
    }
    let retiring = round.replicas(shard).filter(|row| round.is_retiring(row));
    match retiring.max_by_key(|row| (!is_dependable(round, row), natural_order(row))) {
        // A node that is held for a repair must not keep the shard from dropping another.
        Some(row) if !(placement.has_surplus() && round.would_hold(row, shard)) => {
            round.release(row, shard, "the node is retiring, and may stop now".to_owned());
        }
        Some(_) | None if round.plan.steps.len() < STEPS_MAX => drop_worst(round, placement),
        Some(_) | None => {}
    }
}

pub(super) fn is_dependable(round: &Round<'_>, replica: &NodeRow) -> bool {
    round.is_ready(replica) && !round.facts.node(replica.id).is_unreliable
}

/// Returns the claims of the shards that could take a replica now.
fn claims<'a>(round: &Round<'a>) -> Vec<Claim<'a>> {
    let needy = round.placements.iter().filter(|it| it.missing() > 0 && copies::can_add_to(round, it.shard));
    needy.chain(trades::repairable(round)).map(|it| Claim::new(round, it.clone())).collect()
}

/// Adds the step that drops the replica without which the total cost is lowest.
fn drop_worst<'a>(round: &mut Round<'a>, placement: &Placement<'a>) {
    let (shard, claims) = (placement.shard, claims(round));
    let best_claim = |row: &'a NodeRow| -> Option<(Cost, &'a ShardRow)> {
        let gains = claims.iter().filter_map(|claim| Some((claim.gain(round, row)?, claim.placement.shard)));
        gains.min_by_key(|(gain, _)| *gain).filter(|_| round.can_move(row))
    };
    let options = placement.replicas().map(|row| (row, best_claim(row)));
    let worst = options.min_by_key(|(row, claim)| {
        let own = placement.cost_after(round, Some(*row), None);
        let total = own + claim.map_or(Cost::ZERO, |(gain, _)| gain);
        let is_drained = round.topology.drained.contains(&row.id);
        (is_dependable(round, row), total, own, !is_drained, Reverse(natural_order(row)))
    });
    let Some((row, claim)) = worst else { return };
    let wanted = round.topology.wanted_replicas(shard);
    let why = format!("shard {} has {} replicas, and needs {wanted}", shard.number, shard.replicas.len());
    match claim.filter(|_| round.can_trade() && round.syncs < SYNCS_MAX) {
        Some((_, to)) => round.move_replica(row, shard, to, why),
        None => round.remove_node(row, shard, why),
    }
}
