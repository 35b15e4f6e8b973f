//! Gives each shard its wanted number of replicas.
//!
//! Only a shard that is served is changed. A new copy is built first, and the one that it replaces leaves the
//! shard only after the wanted number of other replicas is in sync.

use super::cost::{Cost, Placement};
use super::round::Round;
use super::trades::{self, Claim};
use super::{slots, surplus};
use crate::state::replicas;
use capstan_proto::settings::RESTART_WAIT;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// No replica is added while this many are syncing in the whole cluster.
pub(super) const SYNCS_MAX: usize = 4;

pub(super) fn plan(round: &mut Round<'_>) {
    let mut placements = round.placements.clone();
    placements.sort_by_cached_key(|it| ready_replicas(round, it.shard));
    let (mut unfilled, mut fillable) = (Vec::new(), SYNCS_MAX);
    for placement in &placements {
        let (shard, missing) = (placement.shard, placement.missing());
        round.replicas_owed += missing;
        if !require_served(round, shard) {
            continue;
        }
        note_absences(round, placement);
        if missing > 0 && !round.spares.has_one_for(shard) {
            round.unfilled.insert(shard.id);
            unfilled.push((shard, missing));
        } else if missing > 0 && fillable > 0 && may_sync(round, shard) {
            fillable -= 1;
            fill(round, placement);
        }
        match round.members(shard).next().filter(|primary| round.is_retiring(primary)) {
            // A failover would interrupt a restore.
            Some(primary) if missing == 0 && !round.is_restoring() => retire_primary(round, shard, primary),
            Some(_) => {}
            None => surplus::remove(round, placement),
        }
    }
    report_shortage(round, &unfilled);
    for shard in round.ending.clone() {
        // Emptying it may take long or be blocked, so it must not stay with one copy.
        let is_alone = round.replicas(shard).all(|row| round.is_given_up(row));
        let needs_replica = is_alone && round.topology.wanted_replicas(shard) > 0;
        if round.slot_count(shard) > 0
            && require_served(round, shard)
            && needs_replica
            && may_sync(round, shard)
        {
            add_best_spare(round, &Placement::of(round, shard));
        }
    }
}

fn ready_replicas<'a>(round: &Round<'a>, shard: &'a ShardRow) -> usize {
    round.replicas(shard).filter(|row| round.is_ready(row)).count()
}

/// Returns whether the replacements of stuck replicas are stuck too. The cause is then not in those nodes.
fn has_stuck_replacements<'a>(round: &Round<'a>, shard: &'a ShardRow) -> bool {
    let stuck = round.replicas(shard).filter(|row| round.is_stuck(row) && round.gone(row).is_none()).count();
    stuck > round.topology.wanted_replicas(shard).max(1)
}

/// Returns whether `shard` can take another replica now.
pub(super) fn can_add_to<'a>(round: &Round<'a>, shard: &'a ShardRow) -> bool {
    round.is_served(shard) && !round.has_syncing_replica(shard) && !has_stuck_replacements(round, shard)
}

/// Returns whether a sync with `shard` may begin. If not, the plan already lists the reason.
fn may_sync<'a>(round: &Round<'a>, shard: &'a ShardRow) -> bool {
    round.syncs < SYNCS_MAX && can_add_to(round, shard)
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
    let is_outgrown = round.replicas(shard).any(|row| round.exceeds_capacity(row));
    let restart_wait = Duration::from_millis(round.topology.setting_number(RESTART_WAIT));
    match round.facts.node(shard.primary).down_for {
        Some(down_for) if is_outgrown && down_for < restart_wait => round.obstacle(
            format!("shard {number} is not served, and a replica has too little memory to replace {primary}"),
            format!("start that node; after {RESTART_WAIT} the replica may take over, and evict keys"),
        ),
        Some(down_for) if down_for >= patience => round.obstacle(
            format!("shard {number} is not served, and its primary {primary} may have the newest copy"),
            // An empty node may have the same address by now.
            format!(
                "start that node with its data; if it is gone for good, `capstan lost {}` gives its copy up, and \
                 `capstan check` shows what else the shard waits for",
                shard.primary
            ),
        ),
        Some(_) | None if is_stuck => round.obstacle(
            format!("shard {number} is not served, although its primary {primary} runs"),
            "`capstan check` shows what the shard waits for",
        ),
        Some(_) | None => round.wait(format!("shard {number} is not served at the moment")),
    }
    false
}

/// Adds to the plan the replicas of a shard that are stuck or syncing, or are down but may return.
fn note_absences<'a>(round: &mut Round<'a>, placement: &Placement<'a>) {
    let shard = placement.shard;
    let can_replace =
        placement.missing() == 0 || round.spares.has_one_for(shard) && !has_stuck_replacements(round, shard);
    for row in round.replicas(shard) {
        if round.is_stuck(row) && can_replace {
            round.wait(format!("{} does not get in sync, and is being replaced", round.address(row)));
        } else if round.is_stuck(row) {
            round.obstacle(
                format!("{} runs, but does not get in sync with shard {}", round.address(row), shard.number),
                "`capstan check` shows why; repair its link, disk or memory, or stop it to have it replaced",
            );
        } else if round.is_syncing(row) {
            round.wait(format!("{} is syncing with shard {}", round.address(row), shard.number));
        } else if round.is_down(row) && round.gone(row).is_none() {
            let seconds = round.autopilot.replace_after.as_secs();
            round.wait(format!("{} is down, and is replaced after {seconds} s", round.address(row)));
        }
    }
}

/// Gives a shard that lacks a replica a spare, unless another shard can pass on a node that is placed better.
///
/// That takes a second sync. A shard that is short of copies accepts the delay only to avoid a fault, and one
/// that refuses writes never does.
fn fill<'a>(round: &mut Round<'a>, placement: &Placement<'a>) {
    let (shard, ready) = (placement.shard, ready_replicas(round, placement.shard));
    let has_slots = round.slot_count(shard) > 0;
    if !round.can_trade() || has_slots && ready < round.topology.replicas_for_writes(shard) {
        return add_best_spare(round, placement);
    }
    let is_covered = ready >= round.topology.wanted_replicas(shard) && ready == shard.replicas.len();
    let is_urgent = has_slots && !is_covered;
    let is_worth_delay = |change: Cost| (if is_urgent { change.faults() } else { change }) < Cost::ZERO;
    let claim = Claim::new(round, placement.clone());
    let is_better = |row: &'a NodeRow| claim.gain(round, row).is_some_and(is_worth_delay);
    let is_awaited = passed_on_soon(round).any(is_better) || is_covered && freed_soon(round).any(is_better);
    let partners = round.placements.iter().filter(|it| {
        let is_prompt = || round.is_served(it.shard) && !round.has_retiring_primary(it.shard);
        let can_help = match it.missing() {
            0 => !it.has_surplus() && (!is_urgent || is_prompt()),
            _ => !is_urgent && !has_stuck_replacements(round, it.shard),
        };
        can_help && it.is_intact(round) && it.replicas().any(is_better)
    });
    let relay = trades::best_relay(round, &claim, partners).filter(|relay| is_worth_delay(relay.change));
    let relay = relay.map(|relay| {
        let hands_over = relay.via.is_complete() && round.has_retiring_primary(relay.via.shard);
        (relay.spare, relay.via.shard, can_add_to(round, relay.via.shard) && !hands_over)
    });
    match relay {
        Some((spare, via, true)) if !is_awaited => {
            let why = format!("that frees a node which is placed better for shard {}", shard.number);
            round.add_replica(spare, via, why);
        }
        None if !is_awaited => add_best_spare(round, placement),
        Some(_) | None => {
            round.wait(format!("shard {} gets a replica once a better placed node is free", shard.number));
        }
    }
}

/// Returns the replicas of the shards that are about to drop one.
fn passed_on_soon<'a>(round: &Round<'a>) -> impl Iterator<Item = &'a NodeRow> {
    let dropping = round
        .placements
        .iter()
        .filter(|it| it.has_surplus() && it.is_intact(round) && !round.has_retiring_primary(it.shard));
    dropping.flat_map(Placement::replicas).filter(|row| round.can_move(row))
}

/// Returns the nodes that are about to become spares: those of the ending shards, and those that have not
/// reported yet that they are empty.
fn freed_soon<'a>(round: &Round<'a>) -> impl Iterator<Item = &'a NodeRow> {
    let ending = round.ending.iter().flat_map(|shard| round.members(shard));
    let usable = ending.filter(|row| !round.is_retiring(row) && round.can_move(row));
    usable.chain(round.spares.unreported().iter().copied())
}

fn add_best_spare<'a>(round: &mut Round<'a>, placement: &Placement<'a>) {
    let shard = placement.shard;
    let Some(spare) = round.spares.best_for(shard, |row| placement.cost_after(round, None, Some(row))) else {
        return;
    };
    let given_up = round.replicas(shard).find_map(|row| round.why_given_up(row));
    let retiring = round.members(shard).find(|row| round.is_retiring(row));
    let retiring = retiring.map(|row| format!("{} is retiring", round.address(row)));
    let wanted = round.topology.wanted_replicas(shard);
    let why = given_up
        .or(retiring)
        .unwrap_or_else(|| format!("the shard has {} of {wanted} replicas", shard.replicas.len()));
    round.add_replica(spare, shard, why);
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
    let can_empty = !round.is_restoring() && !slots::receivers(round).is_empty();
    let is_freed = |row: &NodeRow| !round.is_retiring(row) && !round.is_down(row);
    if can_empty && round.ending.iter().flat_map(|shard| round.members(shard)).any(is_freed)
        || round.placements.iter().any(Placement::has_surplus)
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
        None if round.replicas(shard).any(|row| round.facts.node(row.id).lacks_wanted_setting) => round
            .obstacle(
                format!("{why}, and a replica of shard {} differs from a wanted setting", shard.number),
                "`capstan check` names the setting",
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
