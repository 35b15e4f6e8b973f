//! Gives each shard its wanted number of replicas.
//!
//! Only a shard that is served is changed. A new copy is built first, and the one that it replaces leaves the
//! shard only after the wanted number of other replicas is in sync.

use super::round::{Round, natural_order};
use super::slots;
use super::spares::Supply;
use crate::planner::placement::Overlap;
use crate::state::{Action, replicas};
use capstan_proto::topology::{FailureDomain, NodeRow, ShardRow};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// No replica is added while this many are syncing in the whole cluster.
const SYNCS_MAX: usize = 4;

pub(super) fn plan(round: &mut Round<'_>) {
    let served = round.topology.shards.values().filter(|shard| round.is_served(shard));
    let replicas = served.flat_map(|shard| round.replicas(shard));
    let mut syncs = replicas.filter(|row| round.is_syncing(row) && !round.is_stuck(row)).count();
    let mut shards = round.staying.clone();
    shards.sort_by_cached_key(|shard| round.replicas(shard).filter(|row| round.is_ready(row)).count());
    let mut unfilled = Vec::new();
    let incomplete = shards.iter().find(|shard| missing_replicas(round, shard) > 0);
    let awaiting_replica = incomplete.map(|shard| domains(kept(round, shard))).unwrap_or_default();
    for shard in shards {
        let missing = missing_replicas(round, shard);
        round.replicas_owed += missing;
        if !require_served(round, shard) {
            continue;
        }
        note_absences(round, shard);
        if missing > 0 && !round.spares.has_one_for(shard) {
            round.unfilled.insert(shard.id);
            unfilled.push((shard, missing));
        } else if missing > 0 {
            add_replica(round, shard, &mut syncs);
        }
        match round.members(shard).next().filter(|primary| round.is_retiring(primary)) {
            Some(primary) if missing == 0 => retire_primary(round, shard, primary),
            Some(_) => {}
            None => remove_surplus(round, shard, &awaiting_replica),
        }
    }
    report_shortage(round, &unfilled);
    for shard in round.ending.clone() {
        // Emptying it may take long or be blocked, so it must not stay with one copy.
        let is_alone = round.replicas(shard).all(|row| round.gone(row).is_some());
        let needs_replica = is_alone && round.topology.wanted_replicas(shard) > 0;
        if round.slot_count(shard) > 0 && require_served(round, shard) && needs_replica {
            add_replica(round, shard, &mut syncs);
        }
    }
}

/// Returns the members of `shard` that are expected to stay, even if they are down at the moment.
fn kept<'a>(round: &Round<'a>, shard: &'a ShardRow) -> Vec<&'a NodeRow> {
    let is_kept =
        |row: &&NodeRow| !round.is_retiring(row) && (row.id == shard.primary || round.gone(row).is_none());
    round.members(shard).filter(is_kept).collect()
}

fn missing_replicas<'a>(round: &Round<'a>, shard: &'a ShardRow) -> usize {
    (1 + round.topology.wanted_replicas(shard)).saturating_sub(kept(round, shard).len())
}

fn domains<'a>(rows: impl IntoIterator<Item = &'a NodeRow>) -> Vec<FailureDomain<'a>> {
    rows.into_iter().map(NodeRow::domain).collect()
}

/// Returns whether `shard` is served. If it is not, adds that to the plan.
pub(super) fn require_served(round: &mut Round<'_>, shard: &ShardRow) -> bool {
    if round.is_served(shard) {
        return true;
    }
    let (number, primary) = (shard.number, round.topology.node_name(shard.primary));
    // A failover may wait for the failure timeout, and then needs a moment itself.
    let patience = 2 * Duration::from_millis(round.topology.failure_timeout_ms());
    let is_stuck = round.members(shard).next().is_some_and(|row| round.is_stuck(row));
    match round.facts.node(shard.primary).down_for {
        Some(down_for) if down_for >= patience => round.obstacle(
            format!("shard {number} is not served, and its primary {primary} may have the newest copy"),
            // An empty node may have the same address by now.
            format!(
                "start that node with its data; if it is gone for good, `capstan lost {}` gives its copy up, and \
                 `capstan check` shows what else the shard waits for",
                shard.primary
            ),
        ),
        None if is_stuck => round.obstacle(
            format!("shard {number} is not served, although its primary {primary} runs"),
            "`capstan check` shows what the shard waits for",
        ),
        Some(_) | None => round.wait(format!("shard {number} is not served at the moment")),
    }
    false
}

/// Adds to the plan the replicas of `shard` that are syncing, or are down but may return.
fn note_absences<'a>(round: &mut Round<'a>, shard: &'a ShardRow) {
    for row in round.replicas(shard) {
        if round.is_stuck(row) {
            round.obstacle(
                format!("{} runs, but does not get in sync with shard {}", round.address(row), shard.number),
                "`capstan check` shows why; repair its link or its disk, or stop it to have it replaced",
            );
        } else if round.is_syncing(row) {
            round.wait(format!("{} is syncing with shard {}", round.address(row), shard.number));
        } else if round.is_down(row) && round.gone(row).is_none() {
            let seconds = round.autopilot.replace_after.as_secs();
            round.wait(format!("{} is down, and is replaced after {seconds} s", round.address(row)));
        }
    }
}

/// Adds the step that gives `shard` another replica, unless too many are syncing or there is no spare.
fn add_replica<'a>(round: &mut Round<'a>, shard: &'a ShardRow, syncs: &mut usize) {
    if *syncs >= SYNCS_MAX || round.replicas(shard).any(|row| round.is_syncing(row)) {
        // No wait is added: the plan already lists those syncs, or the steps that start them.
        return;
    }
    let Some(spare) = round.spares.take_for(shard, &domains(kept(round, shard))) else { return };
    *syncs += 1;
    let gone = round.replicas(shard).find_map(|row| Some(round.describe_gone(row, round.gone(row)?)));
    let retiring = round.members(shard).find(|row| round.is_retiring(row));
    let retiring = retiring.map(|row| format!("{} is retiring", round.address(row)));
    let wanted = round.topology.wanted_replicas(shard);
    let why = gone
        .or(retiring)
        .unwrap_or_else(|| format!("the shard has {} of {wanted} replicas", shard.replicas.len()));
    push_addition(round, spare, shard, why);
}

fn push_addition(round: &mut Round<'_>, spare: &NodeRow, shard: &ShardRow, why: String) {
    let what = format!("add {} to shard {} as a replica", round.address(spare), shard.number);
    round.step(Action::AddReplica { node: spare.id, shard: shard.id }, what, why);
}

/// Reports the shards that have found no spare. `unfilled` has each of them, and how many replicas it lacks.
fn report_shortage<'a>(round: &mut Round<'a>, unfilled: &[(&'a ShardRow, usize)]) {
    let what = match unfilled {
        [] => return,
        [(shard, _)] => format!("shard {} lacks a replica", shard.number),
        [(shard, _), ..] => {
            format!("{} shards lack a replica, including shard {}", unfilled.len(), shard.number)
        }
    };
    let can_empty = !slots::receivers(round).is_empty();
    let is_freed = |row: &NodeRow| !round.is_retiring(row) && !round.is_down(row);
    if can_empty && round.ending.iter().flat_map(|shard| round.members(shard)).any(is_freed)
        || round.staying.iter().any(|shard| has_surplus(round, shard))
    {
        return round.wait(format!("{what}, until another shard frees a node"));
    }
    if let Some(spare) = unfilled.iter().find_map(|(shard, _)| round.spares.offered_to(shard).next()) {
        return round.obstacle(
            format!("{what}, and the spare {} has too little memory or no WAL", round.address(spare)),
            "give it the maxmemory and appendonly settings of the shard's primary",
        );
    }
    let count = unfilled.iter().map(|(_, missing)| missing).sum();
    let remedy = round.spares.remedy(count, !round.ending.is_empty());
    round.obstacle(format!("{what}, and there is no spare node"), remedy);
}

fn retire_primary<'a>(round: &mut Round<'a>, shard: &'a ShardRow, primary: &NodeRow) {
    let why = format!("{} is retiring", round.address(primary));
    let is_stable = replicas::is_stable(round.topology, shard);
    match round.replicas(shard).find(|row| is_stable && round.can_lead(row)) {
        Some(successor) => round.hand_over(shard, successor, why),
        None if round.replicas(shard).any(|row| round.is_ready(row) && !round.matches_primary(row)) => round
            .obstacle(
                format!("{why}, and a replica of shard {} has too little memory or no WAL", shard.number),
                "give it the maxmemory and appendonly settings of the shard's primary",
            ),
        None if round
            .replicas(shard)
            .any(|row| round.is_ready(row) && round.topology.drained.contains(&row.id)) =>
        {
            round.obstacle(
                format!("{why}, and a replica of shard {} is drained", shard.number),
                "end the drain with `capstan drain NODE --end`",
            )
        }
        None => round.wait(format!("{why}, and no replica of shard {} can take over yet", shard.number)),
    }
}

/// Adds the step that removes a replica which `shard` does not need. Among equals it frees the one that is
/// furthest from `awaiting_replica`, the copies of the shard that will take it.
fn remove_surplus<'a>(round: &mut Round<'a>, shard: &'a ShardRow, awaiting_replica: &[FailureDomain<'_>]) {
    let wanted = round.topology.wanted_replicas(shard);
    let is_dependable = |row: &&NodeRow| {
        round.is_ready(row) && !round.is_retiring(row) && !round.facts.node(row.id).is_unreliable
    };
    if shard.replicas.len() <= wanted {
        return;
    }
    if round.replicas(shard).filter(is_dependable).count() < wanted {
        return round
            .wait(format!("shard {} keeps its old replicas until the new ones are in sync", shard.number));
    }
    if let Some((row, gone)) = round.replicas(shard).find_map(|row| Some((row, round.gone(row)?))) {
        return round.remove_node(row, shard, round.describe_gone(row, gone));
    }
    // The replica that is syncing may be the one that is placed best.
    if round.replicas(shard).any(|row| round.is_syncing(row) && !round.is_retiring(row)) {
        return;
    }
    let supply = Supply::of(round.spares.free());
    let rank = |row: &&'a NodeRow| {
        let others = domains(round.members(shard).filter(|other| other.id != row.id));
        let is_drained = round.topology.drained.contains(&row.id);
        (
            round.is_retiring(row),
            !is_dependable(row),
            !round.matches_primary(row),
            Overlap::of(row.domain(), &others),
            is_drained,
            Reverse(Overlap::of(row.domain(), awaiting_replica)),
            // `widen_spares` relies on this.
            Reverse(supply.at(row)),
            natural_order(row),
        )
    };
    let Some(row) = round.replicas(shard).max_by_key(rank) else { return };
    let why = match round.is_retiring(row) {
        true => "the node is retiring, and may stop now".to_owned(),
        false => format!("the shard has {} replicas, and needs {wanted}", shard.replicas.len()),
    };
    round.remove_node(row, shard, why);
}

/// If the spares are too close together for a new shard with `copies` copies, adds one of them to a shard
/// that can then drop a replica in another zone or on another host. Returns whether it has added that step.
/// Each such exchange spreads the spares more evenly, so they come to an end.
pub(super) fn widen_spares(round: &mut Round<'_>, copies: usize) -> bool {
    let free = round.spares.free().to_vec();
    let supply = Supply::of(&free);
    let Some(spare) = free.iter().copied().max_by_key(|row| (supply.at(row), natural_order(row))) else {
        return false;
    };
    let (lacks_zones, lacks_hosts) = supply.is_narrow_for(copies);
    let others = Vec::from_iter(free.iter().copied().filter(|row| row.id != spare.id));
    let left = Supply::of(&others);
    let is_wanted = |replica: &NodeRow| {
        let (in_zone, on_host) = supply.at(replica);
        (lacks_zones && in_zone == 0 || lacks_hosts && on_host == 0) && left.at(replica) < left.at(spare)
    };
    let is_whole = |shard: &&ShardRow| {
        round.is_served(shard)
            && round.replicas(shard).all(|row| round.can_lead(row))
            && round.spares.suits(spare, shard)
    };
    let can_exchange = |shard: &&ShardRow| {
        round.replicas(shard).filter(|replica| is_wanted(replica)).any(|replica| {
            let kept = domains(round.members(shard).filter(|other| other.id != replica.id));
            Overlap::of(spare.domain(), &kept) <= Overlap::of(replica.domain(), &kept)
        })
    };
    let Some(shard) = round.staying.iter().copied().filter(is_whole).find(can_exchange) else { return false };
    let why = "that frees a node elsewhere, so that the copies of the next shard are apart".to_owned();
    push_addition(round, spare, shard, why);
    true
}

/// Returns whether `shard` has more replicas than it needs, so that it is about to free a node.
pub(super) fn has_surplus<'a>(round: &Round<'a>, shard: &'a ShardRow) -> bool {
    kept(round, shard).len() > 1 + round.topology.wanted_replicas(shard)
}

/// Adds a spare to one shard if that can then drop a replica which shares a zone or a host with another copy.
/// Each such exchange lowers the shard's overlap, so they come to an end.
pub(super) fn improve_placement(round: &mut Round<'_>) {
    if round.facts.quiet_for < round.autopilot.settle_time() {
        return;
    }
    let zones = BTreeSet::from_iter(round.spares.free().iter().map(|row| row.domain().zone));
    for shard in round.staying.clone() {
        for replica in round.replicas(shard) {
            let others = domains(round.members(shard).filter(|other| other.id != replica.id));
            let now = Overlap::of(replica.domain(), &others);
            let may_improve =
                now.on_host > 0 || now.in_zone > 0 && zones.iter().any(|zone| *zone != replica.domain().zone);
            let overlap = |row: &NodeRow| Overlap::of(row.domain(), &others);
            if may_improve
                && round.spares.free().iter().any(|row| overlap(row) < now && round.spares.suits(row, shard))
                && let Some(spare) = round.spares.take_best(Some(shard), overlap, |_| 0)
            {
                let shared = if now.on_host > 0 { "host" } else { "zone" };
                let why = format!("{} shares its {shared} with another copy", round.address(replica));
                return push_addition(round, spare, shard, why);
            }
        }
    }
}
