//! The checks at the end of a healed run: every shard is served and has its witnesses, its replicas have the
//! same data, no planned failover has lost a write (I10), and no other has lost more than it may.

use crate::contents;
use crate::ledger::{Opened, Told};
use crate::losses::LOST_TOO_MUCH;
use crate::operator::Kind;
use crate::plain;
use crate::stage::{Shared, Stage, at};
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::ShardRow;
use capstan_proto::witness::{FenceStage, Witness, WitnessStatus};

/// Checks a run that has healed; what does not hold is noted. Each shard must have executed a command since
/// `served_since_ms`.
pub(crate) fn check(stage: &Stage, served_since_ms: u64) {
    let mut found = Vec::new();
    if !stage.is_formed() {
        found.push("liveness: the cluster was never formed".to_owned());
    }
    {
        let shared = stage.shared.lock();
        let count = stage.setup.layout.shards();
        found.extend((0..count).filter_map(|place| served(&shared, place, count, served_since_ms)));
        let newest = shared.checks.newest();
        let shards = newest.into_iter().flat_map(|topology| topology.shards.values());
        found.extend(shards.filter_map(|shard| level(&shared, shard).or_else(|| copies(&shared, shard))));
    }
    found.extend(promotions(stage));
    if stage.setup.layout.is_plain() {
        found.extend(plain::connection::wrong_directions(stage));
    }
    found.into_iter().for_each(|what| stage.broken(what));
}

fn served(shared: &Shared, place: usize, shards: usize, since_ms: u64) -> Option<String> {
    let bound = |at: usize| (at * usize::from(SLOTS)).div_ceil(shards) as u16;
    let slots = (bound(place)..bound(place + 1)).filter_map(Slot::new);
    let last = slots.filter_map(|slot| shared.checks.last_served(slot)).map(|served| served.at).max();
    let last_ms = last.map(|at| at / 1_000_000);
    let late = last_ms.is_none_or(|at| at < since_ms);
    late.then(|| format!("liveness: shard {} of a healed run was last served at {last_ms:?} ms", place + 1))
}

/// Why some shard is not served, or its replica is behind.
pub(crate) fn not_level(stage: &Stage) -> Option<String> {
    let shared = stage.shared.lock();
    shared.checks.newest()?.shards.values().find_map(|shard| level(&shared, shard))
}

/// Returns why some shard is not served, or lacks a replica or a witness. Unlike [`not_level`], it allows
/// for writes in flight.
pub(crate) fn not_recovered(stage: &Stage) -> Option<String> {
    let shared = stage.shared.lock();
    let Some(topology) = shared.checks.newest() else { return Some("liveness: no cluster state".to_owned()) };
    topology.shards.values().find_map(|shard| incomplete(&shared, shard))
}

/// Returns whether the operator has read every promotion from the history.
pub(crate) fn is_history_read(stage: &Stage) -> bool {
    let opened = stage.shared.lock().ledger.opened.clone();
    stage.wishes(|wishes| opened.iter().all(|one| wishes.kinds.contains_key(&(one.number, one.epoch.0))))
}

/// The primary and its replica hold the same.
fn copies(shared: &Shared, shard: &ShardRow) -> Option<String> {
    let primary = shared.process_of(shard.primary)?;
    shard.replicas.iter().filter_map(|replica| shared.process_of(*replica)).find_map(|replica| {
        let difference = contents::difference(&primary.core, &replica.core)?;
        Some(format!("I6: {} and {} differ: {difference}", primary.name, replica.name))
    })
}

/// The shard is complete, and its nodes are at the same position.
fn level(shared: &Shared, shard: &ShardRow) -> Option<String> {
    incomplete(shared, shard).or_else(|| {
        let ours = shared.process_of(shard.primary)?.core.engine.log.last();
        shard.replicas.iter().filter_map(|replica| shared.process_of(*replica)).find_map(|process| {
            let theirs = process.core.engine.log.last();
            (ours != theirs)
                .then(|| format!("liveness: {} is at {theirs}, its primary at {ours}", process.name))
        })
    })
}

/// Returns why `shard` is incomplete: its primary does not serve, a replica is not whole or not in the
/// in-sync set, or it is not ready for an outage of the meta group although it should be.
pub(crate) fn incomplete(shared: &Shared, shard: &ShardRow) -> Option<String> {
    let number = shard.number;
    let Some(primary) = shared.process_of(shard.primary).filter(|process| process.leads().is_some()) else {
        return Some(format!("liveness: the primary of shard {number} does not run"));
    };
    if !primary.core.engine.serving.covers(primary.core.engine.env.clock.boot()) {
        return Some(format!("liveness: {} of shard {number} has no lease", primary.name));
    }
    let topology = shared.checks.newest()?;
    for replica in &shard.replicas {
        let row = topology.nodes.get(replica)?;
        if shared.process_of(*replica).is_none() || !row.whole || row.dead {
            let who = at(row.addresses.port).map(|node| node + 1);
            return Some(format!("liveness: replica {who:?} of shard {number} is not whole in a healed run"));
        }
        if topology.is_strict(shard) && shard.safety.in_sync.incarnation_of(*replica) != Some(row.incarnation)
        {
            return Some(format!("liveness: replica {replica} of shard {number} is not in the in-sync set"));
        }
    }
    let set = &shard.witness_set;
    let is_running = |witness: &Witness| {
        let process = shared.process_of(witness.node).and_then(|process| process.incarnation());
        witness.status == WitnessStatus::Running && process == Some((witness.node, witness.incarnation))
    };
    let listed: Vec<_> = set.listed().iter().map(|witness| witness.node).collect();
    let is_chosen = match topology.uses_witnesses() {
        true if shard.replicas.is_empty() => listed.len() == 1,
        true => listed == shard.replicas,
        false => set.witnesses.is_none(),
    };
    let is_ready = is_chosen && set.stage == FenceStage::Open && set.listed().iter().all(is_running);
    (!is_ready).then(|| format!("liveness: shard {number} of a healed run has the witnesses {set:?}"))
}

/// Returns what a promotion has lost beyond docs/start/guarantees.md.
fn excess_loss(stage: &Stage, opened: &Opened, kind: Option<Kind>) -> Option<String> {
    let Opened { number, epoch, by, lost, loss, .. } = opened;
    let is_admitted = stage.wishes(|wishes| wishes.possible_losses.contains(&(*number, epoch.0)));
    let why = if stage.setup.is_lossless && *lost > 0 {
        format!("{lost} keys, although these faults must lose nothing")
    } else {
        let loss = loss.as_ref().filter(|loss| kind == Some(Kind::LeaseOver) && !loss.writes.is_empty())?;
        stage.count(match loss.span_ms() {
            _ if is_admitted => "silent primary: lost writes after a wait",
            ..=400 => "silent primary: lost at most 400 ms",
            _ => "silent primary: lost more than 400 ms",
        });
        loss.objection(is_admitted)?
    };
    Some(format!("{LOST_TOO_MUCH}: {by} opens epoch {epoch} of shard {number} without {why}"))
}

/// Returns what a promotion in a strict shard has lost of what clients were told, unless an operator accepted
/// the loss or no copy was left. That may have happened in an earlier epoch that was never opened.
fn strict_loss(stage: &Stage, opened: &Opened) -> Option<String> {
    let Opened { number, previous, epoch, by, forgotten, .. } = opened;
    let (key, told) = forgotten.as_ref().filter(|_| stage.setup.layout.is_strict())?;
    let kind = |epoch| stage.wishes(|wishes| wishes.kinds.get(&(*number, epoch)).copied());
    if (previous.0 + 1..=epoch.0).filter_map(kind).any(|kind| matches!(kind, Kind::Forced | Kind::NoCopyLeft))
    {
        return None;
    }
    let (invariant, serial, how) = match *told {
        Told::Written(serial) => ("I7", serial, "acknowledged"),
        Told::Read(serial) => ("I8", serial, "read"),
    };
    Some(format!(
        "{invariant}: {by} opens epoch {epoch} of shard {number} without {key} = {serial}, which was {how}"
    ))
}

/// Judges each promotion by what the history calls it.
fn promotions(stage: &Stage) -> Vec<String> {
    let kinds = stage.wishes(|wishes| wishes.kinds.clone());
    kinds.values().for_each(|kind| stage.count(&format!("promotion: {}", kind.name())));
    let mut found = Vec::new();
    let opened = stage.shared.lock().ledger.opened.clone();
    for one in opened {
        let kind = kinds.get(&(one.number, one.epoch.0)).copied();
        let name = kind.map_or("in no history", Kind::name);
        stage.count_more(&format!("acknowledged and lost: {name}"), one.lost);
        found.extend(strict_loss(stage, &one));
        found.extend(excess_loss(stage, &one, kind));
        match kind {
            Some(Kind::Planned) if one.lost > 0 => {
                found.push(format!(
                    "I10: a planned failover has lost {} acknowledged writes: {one:?}",
                    one.lost
                ));
            }
            Some(Kind::Planned | Kind::Dead | Kind::LeaseOver) if !one.had_full_copy => {
                found.push(format!(
                    "validate-promotion: a replica that was never whole was promoted: {one:?}"
                ));
            }
            Some(Kind::Planned | Kind::Forced | Kind::Dead | Kind::LeaseOver | Kind::NoCopyLeft) => {}
            None => found.push(format!("history: a promotion is not in it: {one:?}")),
        }
    }
    found
}
