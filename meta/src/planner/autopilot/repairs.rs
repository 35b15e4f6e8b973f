//! Improves the placement of shards that have all their replicas, one repair at a time.
//!
//! A spare is used first, directly or in a relay, and then an exchange in which a retiring node stands in.
//! Any other exchange waits for a healthy cluster, and may need the operator's consent. Each repair lowers
//! the total [`Cost`], so repairs come to an end.
//!
//! A retiring node stands in only before it has left its shard, because from then on it may stop.

use super::cost::{Cost, Placement};
use super::round::{Held, Round};
use super::trades::{self, Claim, Exchange, Risk};
use super::{Step, Task};
use capstan_proto::settings::AUTOPILOT_EXCHANGE;
use capstan_proto::topology::{NodeRow, ShardRow};

/// The first step of a repair, and the flaw that the repair removes.
struct Repair<'a> {
    start: Start<'a>,
    flaw: String,
}

enum Start<'a> {
    /// `spare` joins `shard`, which then drops a replica or passes it on.
    Add {
        spare: &'a NodeRow,
        shard: &'a ShardRow,
    },
    Exchange(Exchange<'a>),
}

/// Begins the next repair, or reports why there can be none.
pub(super) fn plan(round: &mut Round<'_>) {
    if is_busy(round) {
        return;
    }
    let Some(repair) = find(round) else {
        report_outgrown(round);
        return end_consent(round);
    };
    if let Start::Exchange(exchange) = &repair.start {
        if !round.plan.has_shape {
            return report_outgrown(round);
        }
        if exchange.risk == Risk::NeedsConsent && !round.topology.has_exchange_consent() {
            return ask_for_consent(round, exchange, &repair.flaw);
        }
    }
    if round.require_quiet(&repair.flaw) {
        begin(round, repair);
    }
}

/// Frees the retiring nodes that this round has held back, unless a repair is possible while they are there.
pub(super) fn use_or_release_held(round: &mut Round<'_>) {
    let held = std::mem::take(&mut round.held);
    let Some(first) = held.first() else { return };
    if is_busy(round) {
        let address = round.address(first.node);
        return round.wait(format!("{address} retires once the copies of all shards are placed"));
    }
    match find(round) {
        Some(Repair { start: Start::Exchange(Exchange { from, risk, .. }), flaw })
            if risk != Risk::Covered =>
        {
            // Retiring members decide which shards end, so they stay where they are until those are empty.
            let is_emptying = round.ending.iter().any(|shard| round.slot_count(shard) > 0);
            if let Some(lent) = held.iter().find(|it| !is_emptying && round.can_move_to(it.node, from)) {
                let why = format!("{flaw}, and the retiring node stands in while replicas are exchanged");
                return round.move_replica(lent.node, lent.shard, from, why);
            }
        }
        Some(repair) => return begin(round, repair),
        None => {}
    }
    for Held { node, shard, why } in held {
        round.remove_node(node, shard, why);
    }
}

/// Returns whether other work may still change the placement.
fn is_busy(round: &Round<'_>) -> bool {
    round.plan.steps.iter().any(|step| matches!(step.task, Task::Cluster(_)))
        || round.syncs > 0
        || !round.topology.migrations.is_empty()
        || round.placements.iter().any(|it| it.is_intact(round) && !round.is_served(it.shard))
}

fn find<'a>(round: &Round<'a>) -> Option<Repair<'a>> {
    let settled =
        Vec::from_iter(round.placements.iter().filter(|it| it.is_complete() && it.is_settled(round)));
    let with_spare = replacement(round, &settled);
    if with_spare.is_some() || !round.can_trade() {
        return with_spare;
    }
    // A primary that is about to hand over needs all its replicas.
    let can_give = |it: &&Placement<'a>| {
        !round.has_retiring_primary(it.shard) && !round.topology.drained.contains(&it.shard.primary)
    };
    let (faulty, partners) =
        (trades::repairable(round), Vec::from_iter(settled.into_iter().filter(can_give)));
    let relay = |placement: &&Placement<'a>| {
        let claim = Claim::new(round, (*placement).clone());
        let relay = trades::best_relay(round, &claim, partners.iter().copied())?;
        let start = Start::Add { spare: relay.spare, shard: relay.via.shard };
        (relay.change.faults() < Cost::ZERO).then(|| Repair { start, flaw: placement.describe_flaw() })
    };
    faulty.iter().find_map(relay).or_else(|| {
        let exchanges = faulty.iter().copied().filter(can_give).filter_map(|placement| {
            Some((trades::best_exchange(round, placement, partners.iter().copied())?, placement))
        });
        let (exchange, placement) = exchanges.min_by_key(|(exchange, _)| exchange.risk)?;
        Some(Repair { start: Start::Exchange(exchange), flaw: placement.describe_flaw() })
    })
}

/// Returns the best replacement of a replica by a spare.
fn replacement<'a>(round: &Round<'a>, settled: &[&Placement<'a>]) -> Option<Repair<'a>> {
    let options = settled.iter().filter(|it| it.cost > Cost::ZERO).filter_map(|placement| {
        let claim = Claim::new(round, (*placement).clone());
        let spares = round.spares.samples_for(placement.shard);
        let gains = spares.filter_map(|spare| Some((claim.gain(round, spare)?, spare, placement)));
        gains.min_by_key(|(gain, ..)| *gain)
    });
    let (_, spare, placement) = options.min_by_key(|(gain, ..)| *gain)?;
    Some(Repair { start: Start::Add { spare, shard: placement.shard }, flaw: placement.describe_flaw() })
}

fn begin(round: &mut Round<'_>, Repair { start, flaw }: Repair<'_>) {
    match start {
        Start::Add { spare, shard } => round.add_replica(spare, shard, flaw),
        Start::Exchange(Exchange { replica, from, to, .. }) => {
            let why = format!("{flaw}, so shards {} and {} exchange replicas", from.number, to.number);
            round.move_replica(replica, from, to, why);
        }
    }
}

fn ask_for_consent(round: &mut Round<'_>, Exchange { from, to, .. }: &Exchange<'_>, flaw: &str) {
    let effect = match from.replicas.len() <= round.topology.replicas_for_writes(from) {
        true => "refuse writes",
        false => "have a single copy",
    };
    round.obstacle(
        format!(
            "{flaw}, and shard {} would {effect} while it exchanges a replica with shard {}",
            from.number, to.number
        ),
        format!(
            "start a spare node, or consent with `capstan autopilot exchange`; `capstan settings set \
             {AUTOPILOT_EXCHANGE} yes` consents for good"
        ),
    );
}

/// Reports the first replica that is too small for its shard.
fn report_outgrown(round: &mut Round<'_>) {
    let outgrown = round.placements.iter().find_map(|placement| {
        let replica = placement.replicas().find(|row| round.is_outgrown(row, placement.shard))?;
        Some((round.address(replica), placement.shard.number))
    });
    if let Some((address, number)) = outgrown {
        round.obstacle(
            format!("shard {number} has outgrown its replica {address}, and no spare can replace it"),
            "give that node the memory and the maxmemory of the shard's primary, or start such a node",
        );
    }
}

/// Ends the consent of `capstan autopilot exchange` once no exchange is left, so that it covers no later one.
fn end_consent(round: &mut Round<'_>) {
    if round.plan.has_shape && round.topology.has_passing_exchange_consent() {
        round.plan.steps.push(Step {
            task: Task::EndConsent,
            what: "end the consent to exchanges".to_owned(),
            why: "no exchange of replicas is left".to_owned(),
        });
    }
}
