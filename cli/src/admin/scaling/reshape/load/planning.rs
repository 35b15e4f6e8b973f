//! Turns the estimated load of the slots into a plan, and explains what limits the plan. It does no I/O.
//!
//! Most slots get only a few samples, so the ones that look busiest among them were merely lucky, and moving
//! those would move less load than planned. A slot is therefore a bundle of its own only if it has many
//! samples. The other slots move in runs of neighbours, in which the noise averages out.

use super::super::plan::{Loads, Plan, members};
use super::super::step::Step;
use super::super::{balance, rebalance};
use super::estimate::{ShardEstimate, SlotEstimate};
use super::placement::{Allowance, Placement, SlotBundle};
use crate::admin::view::View;
use crate::args::scaling::Measure;
use crate::output::counted;
use capstan_meta::planner::memory::with_migration_margin;
use capstan_proto::balance::Quantity;
use capstan_proto::ids::ShardId;
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::ShardRow;
use std::collections::{BTreeMap, BTreeSet};

/// About how many commands a node samples in a second.
const SAMPLES_PER_SECOND: f64 = 4000.0;
/// A slot is a bundle of its own if its load exceeds that of this many average samples, or this fraction of
/// its shard's load.
const OWN_BUNDLE_SAMPLES: f64 = 50.0;
const OWN_BUNDLE_FRACTION: f64 = 0.05;
/// The other slots of a shard form at most this many bundles.
const RUNS_PER_SHARD: usize = 64;
/// The load can be judged if one shard has run this many commands, which leaves about 3% of noise, or if slow
/// commands give it this load: a tenth of a core.
const MEASURABLE_COMMANDS: f64 = 1000.0;
const MEASURABLE_LOAD: f64 = 1e8;
/// Commands without keys get a note from this load on: a hundredth of a core.
const NOTED_LOAD_MIN: f64 = 1e7;
/// The load underestimates the CPU time of commands by up to this factor.
const UNEXPLAINED_CPU_FACTOR: f64 = 5.0;
/// A slot with this many times the mean number of keys probably holds keys that share a hash tag.
const HASH_TAG_FACTOR: u64 = 10;
/// Memory counts as the limit if the busiest shard's ratio would be this much lower without it.
const MEMORY_LIMIT_RATIO_MIN: f64 = 0.02;

/// A finished measurement.
pub(super) struct Measured {
    pub(super) slots: BTreeMap<Slot, SlotEstimate>,
    pub(super) shards: BTreeMap<ShardId, ShardEstimate>,
    pub(super) seconds: f64,
    /// Whether the targets may evict keys, so that their free memory is no limit.
    pub(super) may_evict: bool,
}

impl Measured {
    fn of(&self, slot: Slot) -> SlotEstimate {
        self.slots.get(&slot).copied().unwrap_or_default()
    }

    /// Returns the load of `slots`, and the number of their commands during the measurement.
    fn sums(&self, slots: &[Slot]) -> (f64, f64) {
        let estimates = || slots.iter().map(|slot| self.of(*slot));
        let commands_per_second: f64 = estimates().map(|it| it.commands_per_second).sum();
        (estimates().map(|it| it.load).sum(), commands_per_second * self.seconds)
    }

    fn keyless_load(&self, shard: ShardId) -> f64 {
        self.shards.get(&shard).map_or(0.0, |it| it.keyless_load)
    }

    /// Returns the notes about work of `shard` that moving its `slots` does not take away.
    fn immovable_work_notes(&self, shard: &ShardRow, slots: &[Slot]) -> Vec<String> {
        let ShardEstimate { keyless_load, cpu } = self.shards.get(&shard.id).copied().unwrap_or_default();
        let (number, load) = (shard.number, self.sums(slots).0 + keyless_load);
        let keyless = (keyless_load > NOTED_LOAD_MIN && keyless_load > load / 10.0).then(|| {
            format!(
                "shard {number} also has {:.1} ms/s of commands without keys, which count in the plan but cannot move. \
                 `capstan keys --hot` names them",
                keyless_load / 1e6
            )
        });
        let background = (cpu > MEASURABLE_LOAD + UNEXPLAINED_CPU_FACTOR * load).then(|| {
            format!(
                "shard {number} uses {:.0} ms/s of CPU, far more than its commands explain: it may be building an index, \
                 syncing a replica or writing a checkpoint",
                cpu / 1e6
            )
        });
        keyless.into_iter().chain(background).collect()
    }

    fn needed_bytes(&self, slots: &[Slot]) -> u64 {
        let bytes = slots.iter().map(|slot| self.of(*slot).memory_bytes).fold(0, u64::saturating_add);
        with_migration_margin(bytes)
    }

    /// Cuts `slots`, which are those of the shard at index `home`, into bundles.
    fn bundles(&self, home: usize, slots: &[Slot]) -> Vec<SlotBundle> {
        let (load, commands) = self.sums(slots);
        let samples = commands.min(SAMPLES_PER_SECOND * self.seconds).max(1.0);
        let own_bundle_load = load * (OWN_BUNDLE_SAMPLES / samples).min(OWN_BUNDLE_FRACTION);
        let (busy, quiet): (Vec<Slot>, Vec<Slot>) =
            slots.iter().copied().partition(|slot| self.of(*slot).load > own_bundle_load);
        let bundle = |slots: &[Slot]| SlotBundle {
            slots: slots.to_vec(),
            load: self.sums(slots).0,
            bytes: self.needed_bytes(slots),
            home,
        };
        busy.chunks(1).chain(quiet.chunks(quiet.len().div_ceil(RUNS_PER_SHARD).max(1))).map(bundle).collect()
    }
}

/// Returns the plan that evens out the load, and the text that explains a plan without steps.
pub(super) fn plan<'v>(
    view: &'v View,
    given: &[(String, u32)],
    measured: &Measured,
    percent: f64,
) -> Result<(Plan<'v>, String), String> {
    let (weights, threshold) = (rebalance::weights(view, given)?, percent / 100.0);
    let mut plan = rebalance::begin(view)?;
    let reported = measured.slots.iter().map(|(slot, it)| (*slot, it.load.round() as u64)).collect();
    plan.loads = Loads { by: Measure::Load, reported };
    let slots_of =
        |shard: ShardId| Vec::from_iter(Slot::all().filter(|slot| plan.owner(*slot) == Some(shard)));
    let owned = Vec::from_iter(weights.iter().map(|(shard, _)| slots_of(*shard)));
    let rows = weights
        .iter()
        .zip(&owned)
        .filter_map(|((id, _), slots)| Some((view.topology.shards.get(id)?, slots)));
    plan.notes.extend(rows.flat_map(|(shard, slots)| measured.immovable_work_notes(shard, slots)));
    let mut sums = owned.iter().map(|slots| measured.sums(slots));
    let is_measurable =
        sums.any(|(load, commands)| commands >= MEASURABLE_COMMANDS || load >= MEASURABLE_LOAD);
    let mut bundles =
        Vec::from_iter(owned.iter().enumerate().flat_map(|(at, slots)| measured.bundles(at, slots)));
    let mut idle = format!("no shard is more than {percent} % above its share of the load");
    if !is_measurable {
        plan.notes.push(too_little_load_note(view, given, &weights, measured.seconds)?);
        "the load is too low to judge".clone_into(&mut idle);
        if weights.iter().all(|(_, weight)| *weight > 0) {
            return Ok((plan, idle));
        }
        // Only the slots of shards of weight 0 move, by their number, so an earlier balance by load stays.
        bundles.retain(|bundle| weights[bundle.home].1 == 0);
        bundles.iter_mut().for_each(|bundle| bundle.load = bundle.slots.len() as f64);
    }
    let allowances = Vec::from_iter(weights.iter().zip(&owned).map(|(&(shard, weight), slots)| {
        let arriving =
            Vec::from_iter(slots.iter().copied().filter(|it| view.topology.owner(*it) != Some(shard)));
        Allowance {
            weight,
            fixed_load: if is_measurable && weight > 0 { measured.keyless_load(shard) } else { 0.0 },
            room_bytes: match measured.may_evict {
                true => u64::MAX,
                false => room_bytes(view, shard).saturating_sub(measured.needed_bytes(&arriving)),
            },
        }
    }));
    let number = |at: usize| view.topology.shards.get(&weights[at].0).map_or(0, |shard| shard.number);
    let placement = Placement::balanced(&bundles, &allowances, threshold).map_err(|at| {
        format!(
            "shard {} cannot be emptied, because its keys do not fit into the other shards: raise their \
             maxmemory, or add a shard",
            number(at)
        )
    })?;
    for ((from, to), slots) in moves(&bundles, &placement) {
        plan.push(Step::Move { from: Some(weights[from].0), to: weights[to].0, slots });
    }
    let (busiest, ratio) = placement.busiest();
    if is_measurable && ratio > 1.0 + threshold {
        let slot_limit = hot_slot_note(measured, &bundles, &placement);
        let limits = Vec::from_iter(slot_limit.into_iter().chain(memory_note(
            &bundles,
            &allowances,
            threshold,
            ratio,
        )));
        let cause = if limits.is_empty() { ", which moving whole slots would hardly lower" } else { "" };
        plan.notes.push(format!(
            "shard {} is left with {ratio:.2} times its share of the load{cause}",
            number(busiest)
        ));
        plan.notes.extend(limits);
        "no move would clearly relieve the busiest shard".clone_into(&mut idle);
    }
    balance::record_balance(&mut plan, Measure::Load, &weights);
    Ok((plan, idle))
}

/// Returns the note for a load that is too low to judge. Fails if `given` has a weight above 0, which needs a
/// measurement, unless an earlier balance by load has already applied the same weights.
fn too_little_load_note(
    view: &View,
    given: &[(String, u32)],
    weights: &[(ShardId, u32)],
    seconds: f64,
) -> Result<String, String> {
    let why = format!(
        "there is too little load to measure: no shard ran {MEASURABLE_COMMANDS} commands in {seconds} s. Run this \
         while clients are busy, raise --duration, or use `--by bytes`"
    );
    let recorded = &view.topology.autopilot.balance;
    let is_applied = recorded.by == Quantity::Load
        && weights.iter().all(|(shard, weight)| *weight == 0 || *weight == recorded.weight(*shard));
    if !is_applied && given.iter().any(|(_, weight)| *weight > 0) {
        return Err(format!("nothing was changed, because weights above 0 cannot be applied while {why}"));
    }
    Ok(match weights.iter().any(|(_, weight)| *weight == 0) {
        true => format!("only shards of weight 0 give up slots, because {why}"),
        false => why,
    })
}

/// Returns the free memory of the fullest node of `shard`, as far as its nodes report a capacity.
fn room_bytes(view: &View, shard: ShardId) -> u64 {
    let nodes = view.topology.shards.get(&shard).into_iter().flat_map(members);
    let healths = nodes.filter_map(|node| view.reports.get(&node)).map(|report| &report.health);
    let rooms = healths.filter_map(|health| Some(health.capacity_bytes?.saturating_sub(health.memory_bytes)));
    rooms.min().unwrap_or(u64::MAX)
}

/// Returns the slots to move, by the indexes of their source and target.
fn moves(bundles: &[SlotBundle], placement: &Placement<'_>) -> BTreeMap<(usize, usize), BTreeSet<Slot>> {
    let mut moves: BTreeMap<_, BTreeSet<Slot>> = BTreeMap::new();
    for (to, held) in placement.held.iter().enumerate() {
        for bundle in held.iter().map(|bundle| &bundles[*bundle]).filter(|bundle| bundle.home != to) {
            moves.entry((bundle.home, to)).or_default().extend(bundle.slots.iter().copied());
        }
    }
    moves
}

/// Returns a note if one slot of the busiest shard has more load than that shard's whole share.
fn hot_slot_note(measured: &Measured, bundles: &[SlotBundle], placement: &Placement<'_>) -> Option<String> {
    let (busiest, _) = placement.busiest();
    let slots = placement.held[busiest].iter().flat_map(|bundle| &bundles[*bundle].slots);
    let (slot, hot) =
        slots.map(|slot| (*slot, measured.of(*slot))).max_by(|a, b| a.1.load.total_cmp(&b.1.load))?;
    if hot.load <= placement.shares[busiest] {
        return None;
    }
    let all_keys = measured.slots.values().map(|it| it.keys).fold(0, u64::saturating_add);
    let mean_keys = (all_keys / u64::from(SLOTS)).max(1);
    let keys = counted(hot.keys, "key");
    let cause = match hot.keys {
        0 => "It has no keys, so its clients ask for missing or short-lived ones".to_owned(),
        1 => "It has one key: spread that key's work over several keys, or read it from replicas".to_owned(),
        count if count / HASH_TAG_FACTOR >= mean_keys => {
            format!("It has {keys}, far more than other slots, so they share a hash tag: use several tags")
        }
        _ => format!("It has {keys}, of which probably one is hot"),
    };
    let percent = 100.0 * hot.load / placement.shares.iter().sum::<f64>();
    Some(format!(
        "slot {slot} prevents an even load: it has {percent:.0} % of the cluster's load, and a slot cannot be split. {cause}. \
         `capstan keys --hot` names the busiest keys"
    ))
}

/// Returns a note if the busiest shard would end below `ratio` with unlimited memory.
fn memory_note(
    bundles: &[SlotBundle],
    allowances: &[Allowance],
    threshold: f64,
    ratio: f64,
) -> Option<String> {
    let unlimited = Vec::from_iter(allowances.iter().map(|it| Allowance { room_bytes: u64::MAX, ..*it }));
    let (_, possible) = Placement::balanced(bundles, &unlimited, threshold).ok()?.busiest();
    (possible < ratio - MEMORY_LIMIT_RATIO_MIN).then(|| {
        format!(
            "memory is the limit: with more room on the other shards, the busiest would have {possible:.2} times \
             its share. Raise maxmemory on all nodes of those shards, or add a shard"
        )
    })
}
