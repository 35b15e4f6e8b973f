//! Formats a plan as text or JSON: each shard's slots and load before and after, and a line for each step.

use super::plan::{Plan, members};
use super::safety;
use super::step::{Duplicates, Step};
use crate::admin::maintenance::settings::survey::readable;
use crate::args::scaling::Measure;
use crate::output::{self, counted};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::wanted::WantedRow;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The width, in characters, of the bar of the shard with the highest load.
const BAR_WIDTH: u128 = 24;
/// Maximum number of slot ranges listed in the description of a move.
const RUNS_SHOWN: usize = 3;

#[derive(Serialize)]
pub(super) struct PlanReport {
    /// `false` for a dry run.
    pub(super) done: bool,
    by: Measure,
    shards: Vec<Shard>,
    pub(super) steps: Vec<StepEntry>,
    notes: Vec<String>,
    /// The keys that the receiving shards have evicted meanwhile, with `--allow-eviction`.
    pub(super) evicted_keys: u64,
}

#[derive(Serialize, Default)]
struct Shard {
    /// `None` for a shard that this plan creates.
    number: Option<u32>,
    primary: String,
    /// The number of slots before and after the plan.
    slots: [u64; 2],
    /// The shard's load before and after the plan, in slots, keys, bytes or nanoseconds of work per second,
    /// as `PlanReport::by` selects.
    load: [u64; 2],
}

#[derive(Serialize)]
pub(super) struct StepEntry {
    kind: &'static str,
    /// `+`, `-` or `~`: the step adds, removes or changes something.
    #[serde(skip)]
    sign: char,
    pub(super) said: String,
    #[serde(flatten)]
    moved: Option<Moved>,
}

#[derive(Serialize)]
struct Moved {
    from: Option<u32>,
    to: Option<u32>,
    slots: Vec<[u16; 2]>,
}

impl PlanReport {
    pub(super) fn of(plan: &Plan<'_>) -> Self {
        let steps = plan.steps.iter().map(|step| entry(plan, step)).collect();
        let notes = [safety::notes(plan, |shard| shard_name(plan, shard)), plan.notes.clone()].concat();
        Self { done: false, by: plan.loads.by, shards: shards(plan), steps, notes, evicted_keys: 0 }
    }

    pub(super) fn print(&self) {
        if self.by == Measure::Load || self.shards.iter().any(|shard| shard.slots[0] != shard.slots[1]) {
            self.print_shards();
            output::line("");
        }
        if !self.steps.is_empty() {
            let row =
                |(step, at): (&StepEntry, u32)| vec![at.to_string(), format!("{} {}", step.sign, step.said)];
            output::table(&["STEP", "WHAT"], self.steps.iter().zip(1..).map(row));
            output::line("");
        }
        output::lay_out_pairs(self.notes.iter().map(|note| ("note", note.clone())))
            .iter()
            .for_each(output::line);
    }

    fn print_shards(&self) {
        let plain: fn(u64) -> String = |count| count.to_string();
        let (header, unit): (&[&str], _) = match self.by {
            Measure::Slots => (&["SHARD", "PRIMARY", "SLOTS", "SHARE"], None),
            Measure::Keys => (&["SHARD", "PRIMARY", "SLOTS", "KEYS", "SHARE"], Some(plain)),
            Measure::Bytes => (&["SHARD", "PRIMARY", "SLOTS", "BYTES", "SHARE"], Some(output::bytes as _)),
            Measure::Load => (&["SHARD", "PRIMARY", "SLOTS", "LOAD", "SHARE"], Some(work_rate as _)),
        };
        let change = |[before, after]: [u64; 2], unit: fn(u64) -> String| match before == after {
            true => format!("{:>5}", unit(before)),
            false => format!("{:>5} -> {}", unit(before), unit(after)),
        };
        let most = self.shards.iter().flat_map(|shard| shard.load).max().unwrap_or(0);
        let row = |shard: &Shard| {
            let number = shard.number.map_or_else(|| "new".to_owned(), |number| number.to_string());
            let mut cells = vec![number, shard.primary.clone(), change(shard.slots, plain)];
            cells.extend(unit.map(|unit| change(shard.load, unit)));
            cells.push(bar(shard.load, most));
            cells
        };
        output::table(header, self.shards.iter().map(row));
    }
}

fn work_rate(ns_per_second: u64) -> String {
    format!("{:.1} ms/s", ns_per_second as f64 / 1e6)
}

/// Draws a load bar: `#` for the load that stays, then `+` for the load gained or `-` for the load lost.
fn bar(load: [u64; 2], most: u64) -> String {
    let most = u128::from(most.max(1));
    let [before, after] = load.map(|load| ((u128::from(load) * BAR_WIDTH + most / 2) / most) as usize);
    let change = if after > before { "+" } else { "-" };
    "#".repeat(before.min(after)) + &change.repeat(before.abs_diff(after))
}

fn new_shards(plan: &Plan<'_>) -> impl Iterator<Item = (ShardId, NodeId)> {
    let founds =
        |step: &Step| if let Step::CreateShard { node, shard } = step { Some((*shard, *node)) } else { None };
    plan.steps.iter().filter_map(founds)
}

fn number(plan: &Plan<'_>, shard: ShardId) -> Option<u32> {
    plan.view.topology.shards.get(&shard).map(|row| row.number)
}

fn shard_name(plan: &Plan<'_>, shard: &ShardId) -> String {
    match new_shards(plan).find(|(id, _)| id == shard) {
        Some((_, founder)) => format!("the shard of {}", plan.view.address(founder)),
        None => format!("shard {}", number(plan, *shard).unwrap_or_default()),
    }
}

fn shards(plan: &Plan<'_>) -> Vec<Shard> {
    let mut sums: BTreeMap<Option<ShardId>, Shard> = BTreeMap::new();
    for slot in Slot::all() {
        for (when, owner) in [plan.view.topology.owner(slot), plan.owner(slot)].into_iter().enumerate() {
            let sum = sums.entry(owner).or_default();
            sum.slots[when] += 1;
            sum.load[when] = sum.load[when].saturating_add(plan.loads.of(slot));
        }
    }
    let all = plan.view.shards().into_iter().map(|row| (row.id, row.primary)).chain(new_shards(plan));
    let shard = |(id, primary)| Shard {
        number: number(plan, id),
        primary: plan.view.address(primary),
        ..sums.remove(&Some(id)).unwrap_or_default()
    };
    all.map(shard).collect()
}

fn entry(plan: &Plan<'_>, step: &Step) -> StepEntry {
    let (view, mut moved) = (plan.view, None);
    let at = |node: &NodeId| view.address(*node);
    let name = |shard: &ShardId| shard_name(plan, shard);
    let its = |node: &NodeId| view.topology.nodes.get(node).and_then(|row| row.shard).as_ref().map(name);
    let (sign, kind, said) = match step {
        Step::Set { name, value } => {
            ('~', "set", format!("{name}: {} -> {value}", view.topology.setting(name).unwrap_or_default()))
        }
        Step::Want(rows) => {
            let describe = |row: &WantedRow| {
                let nodes = row.shard.as_ref().map_or_else(|| "all data nodes".to_owned(), name);
                match &row.value {
                    Some(value) => format!("{} of {nodes} = {}", row.name, readable(&row.name, value)),
                    None => format!("{} of {nodes} is no longer set", row.name),
                }
            };
            ('~', "set", output::printable(&Vec::from_iter(rows.iter().map(describe)).join(", ")))
        }
        Step::Autopilot(goal) => ('~', "set", goal.describe()),
        Step::Safety { shard, own } => {
            let value = own.map_or("the cluster's value", WriteSafety::name);
            ('~', "set", format!("write-safety of {} = {value}", name(shard)))
        }
        Step::CreateShard { node, .. } => {
            ('+', "found", format!("{} is the primary of a new shard", at(node)))
        }
        Step::Replicate { node, shard } => {
            let other = its(node).filter(|old| *old != name(shard));
            let instead = other.map(|old| format!(" instead of {old}")).unwrap_or_default();
            ('+', "follow", format!("{} becomes a replica of {}{instead}", at(node), name(shard)))
        }
        Step::Promote { node, shard } => {
            ('~', "lead", format!("{} becomes the primary of {}", at(node), name(shard)))
        }
        Step::PromoteEmpty { node, shard } => {
            let lead = format!("{} becomes the primary of {}", at(node), name(shard));
            ('~', "inherit", format!("{lead}, empty: its keys were declared lost"))
        }
        Step::Leave { node } => {
            ('-', "leave", format!("{} leaves {}", at(node), its(node).unwrap_or_default()))
        }
        Step::Forget { node } => ('-', "forget", format!("{} has exited, and is forgotten", at(node))),
        Step::Dissolve { shard } => {
            let nodes = view.topology.shards.get(shard).into_iter().flat_map(members);
            let nodes: Vec<String> = nodes.map(|node| at(&node)).collect();
            let said = format!("{} is removed, and {} become unassigned", name(shard), nodes.join(" "));
            ('-', "dissolve", said)
        }
        Step::Move { from, to, slots } => {
            let ranges =
                SlotRange::of(slots).iter().map(|run| [run.first.number(), run.last.number()]).collect();
            let source = from.and_then(|from| number(plan, from));
            moved = Some(Moved { from: source, to: number(plan, *to), slots: ranges });
            let (count, from) =
                (counted(slots.len() as u64, "slot"), from.as_ref().map_or("no shard".into(), name));
            let under_way = slots.first().and_then(|slot| view.topology.migration_of(*slot));
            let begun =
                if under_way.is_some_and(|it| it.target == Some(*to)) { " (in progress)" } else { "" };
            ('~', "move", format!("{count} from {from} to {}: {}{begun}", name(to), runs(slots)))
        }
        Step::Open { slot, at, from: Some(_) } => {
            ('~', "open", format!("slot {slot} is opened at {}", name(at)))
        }
        Step::Open { slot, at, from: None } => {
            ('~', "close", format!("slot {slot} is closed at {}", name(at)))
        }
        Step::Gather { slot, from, to, keys, duplicates } => {
            let drops = *duplicates == Duplicates::DropSource;
            let but = if drops { "; duplicates are deleted from the source" } else { "" };
            let keys = counted(*keys, "key");
            ('~', "gather", format!("{keys} of slot {slot} from {} to {}{but}", name(from), name(to)))
        }
        Step::AssignSlot { slot, shard } => {
            ('~', "own", format!("slot {slot} is closed, and belongs to {}", name(shard)))
        }
    };
    StepEntry { kind, sign, said, moved }
}

fn runs(slots: &BTreeSet<Slot>) -> String {
    let runs = SlotRange::of(slots);
    let shown = runs.iter().take(RUNS_SHOWN).map(ToString::to_string).collect::<Vec<_>>().join(" ");
    if runs.len() > RUNS_SHOWN { format!("{shown} ...") } else { shown }
}
