//! `capstan apply`: plans and runs the steps that make the cluster match a file.
//!
//! Shards have no names in the file, so each is matched to the existing shard with the most nodes in common.
//! The order of the steps protects the data, whatever the file says: nodes that are in no shard join and sync
//! before any replica is removed, and a shard is removed only after its slots have moved. Moving a node to
//! another shard may leave its old shard without a replica; the plan warns of that.

use super::declared::{self, Declared, Safety, Shard};
use super::plan::{Plan, members};
use super::step::Next;
use super::step::{Step, is_running};
use super::tuning::want_step;
use super::{balance, dragonfly, execute, node_settings, recheck, remove};
use crate::admin::client::Client;
use crate::admin::client::connect;
use crate::admin::client_port::NodeCredentials;
use crate::admin::view::View;
use crate::admin::{admission, change, stale};
use crate::args::scaling::{ApplyArgs, Format, Measure, WEIGHT_ONE};
use crate::output::{self, Ended};
use capstan_proto::autopilot::Mode;
use capstan_proto::copy_state::CopyState;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::layout::json;
use capstan_proto::level::Level;
use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::Distance;
use capstan_proto::wanted::Values;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) async fn run(args: ApplyArgs) -> Result<Ended, Ended> {
    let Some(file) = args.file else {
        let view = stale::view(&mut stale::connect(&args.reshape.options)?).await?;
        output::verbatim(match args.format.unwrap_or(Format::Toml) {
            Format::Toml => declared::write(&view),
            Format::Dragonfly => json::write(&view.topology),
        });
        return Ok(Ended::Success);
    };
    let mut client = connect(&args.reshape.options)?;
    let mut view = View::fetch(&mut client).await?;
    let (file, text) = if file.as_os_str() == "-" {
        let read = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin()));
        ("standard input".to_owned(), read.await.unwrap_or_else(|why| Err(why.into())))
    } else {
        (file.display().to_string(), tokio::fs::read_to_string(&file).await)
    };
    let invalid = |why: String| Ended::usage(format!("{file}: {why}"));
    let text = text.map_err(|why| invalid(why.to_string()))?;
    let read = |view: &View| match dragonfly::is_json(&text) {
        true => dragonfly::read(&text, view).map_err(invalid),
        false => declared::read(&text, view).map_err(invalid),
    };
    let mut declared = read(&view)?;
    if declared.balance_by.is_some() || declared.node_settings.is_some() {
        view = wait_for_level(&mut client, view, Level::WANTED_SETTINGS).await?;
        // Some defaults depend on the level.
        declared = read(&view)?;
    }
    let free =
        admission::unassigned(&view, declared.shards.iter().flat_map(|shard| shard.nodes.iter().copied()));
    let view = admission::wait_for_key_counts(&mut client, view, &free, &args.reshape.options).await?;
    admission::must_be_empty(&view, &free).map_err(Ended::refused)?;
    let mut plan = plan(&view, &declared, change::new_shard_id).map_err(Ended::refused)?;
    let warnings = node_settings::validate(&mut client, &plan).await?;
    let may_evict = |warning: &&String| warning.contains("to evict");
    if let Some(warning) = warnings.iter().find(may_evict).filter(|_| !args.reshape.allow_eviction) {
        let advice = match plan.steps.iter().any(|step| matches!(step, Step::CreateShard { .. })) {
            true => "The settings change before any slot moves: apply the new shards first",
            false => "Give maxmemory a higher value",
        };
        return Err(Ended::refused(format!(
            "nothing was done, because of this {warning}. {advice}, or pass --allow-eviction"
        )));
    }
    let unmet = node_settings::unmet_notes(&view, &declared);
    let idle = match unmet.is_empty() {
        true => format!("the cluster is as {file} says"),
        false => {
            format!("the cluster state has the values of {file}, but the nodes named above differ from them")
        }
    };
    plan.notes.extend(warnings.into_iter().chain(unmet));
    plan.awaited_wals = node_settings::awaited_wals(&plan, &declared);
    plan.rechecks =
        [recheck::settings(&plan, &declared), recheck::pin_changing_defaults(&view, &declared)].concat();
    execute::run(&mut client, &NodeCredentials::default(), &plan, &args.reshape, &idle).await
}

/// Returns a view at `level`, or the latest one after a few seconds. A new cluster raises its level a moment after its start.
async fn wait_for_level(client: &mut Client, mut view: View, level: Level) -> Result<View, Ended> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    const POLLS_MAX: u32 = 50;
    for _ in 0..POLLS_MAX {
        if view.topology.level >= level {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        view = View::fetch(client).await?;
    }
    Ok(view)
}

pub(super) fn plan<'v>(
    view: &'v View,
    declared: &Declared,
    fresh: impl FnMut() -> ShardId,
) -> Result<Plan<'v>, String> {
    let mut plan = plan_settings_and_layout(view, declared, fresh)?;
    let Some(mut goal) = declared.autopilot else { return Ok(plan) };
    let is_setting = |step: &Step| matches!(step, Step::Set { .. } | Step::Want(_) | Step::Safety { .. });
    let changes_layout = !plan.steps.iter().all(is_setting);
    let is_at_work = view.topology.autopilot.mode == Mode::On && !changes_layout;
    if goal.mode == Mode::On && !is_at_work && !declared.shards.is_empty() && !goal.agrees_with(declared) {
        plan.notes.push("autopilot would change the listed shards, and so will not act: give [autopilot] the numbers of the [[shard]] tables".to_owned());
        goal.mode = Mode::Paused;
    }
    // Autopilot stops before the other steps, and starts after them. Those can pause it even if it is on now.
    if goal.mode == Mode::On && (changes_layout || goal.next(&view.topology) != Next::Done) {
        plan.steps.push(Step::Autopilot(goal));
    } else if goal.next(&view.topology) != Next::Done {
        plan.steps.insert(0, Step::Autopilot(goal));
    }
    Ok(plan)
}

fn plan_settings_and_layout<'v>(
    view: &'v View,
    declared: &Declared,
    mut fresh: impl FnMut() -> ShardId,
) -> Result<Plan<'v>, String> {
    let mut plan = Plan::new(view);
    plan.notes.clone_from(&declared.notes);
    plan.notes.extend(declared.shards.iter().filter_map(|shard| colocation_note(view, shard)));
    for (name, value) in &declared.settings {
        if view.topology.setting(name) != Some(value) {
            plan.push(Step::Set { name, value: value.clone() });
        }
    }
    let ids = match_shards(view, &declared.shards).into_iter().map(|id| id.unwrap_or_else(&mut fresh));
    let shards: Vec<(ShardId, &Shard)> = ids.zip(&declared.shards).collect();
    // With `[node-settings]`, a shard that lists no values of its own has none.
    let no_values = declared.node_settings.as_ref().map(|_| Values::new());
    let own_values = shards
        .iter()
        .filter_map(|(id, it)| Some((Some(*id), it.node_settings.as_ref().or(no_values.as_ref())?)));
    let (existing, new): (Vec<_>, Vec<_>) =
        own_values.partition(|(id, _)| id.is_some_and(|id| view.topology.shards.contains_key(&id)));
    plan.steps
        .extend(want_step(view, declared.node_settings.iter().map(|values| (None, values)).chain(existing)));
    if declared.shards.is_empty() {
        return Ok(plan);
    }
    let places = view.topology.nodes.values().filter_map(|row| Some((row.id, row.shard?))).collect();
    let mut planner = LayoutPlanner { plan, shards: &shards, shard_of: places, primaries: BTreeSet::new() };
    let stays = |shard: ShardId| shards.iter().any(|(id, _)| *id == shard);
    planner.add_replicas(|from, to| from.is_none() && view.topology.shards.contains_key(&to))?;
    planner.hand_over()?;
    planner.create_shards()?;
    planner.plan.steps.extend(want_step(view, new.into_iter()));
    planner.add_replicas(|from, _| from.is_none_or(stays))?;
    planner.set_safety();
    planner.assign_slots()?;
    match declared.balance_by {
        Some(by) => {
            let weights = shards.iter().map(|(id, shard)| (*id, shard.balance_weight.unwrap_or(WEIGHT_ONE)));
            balance::record_balance(&mut planner.plan, by, &Vec::from_iter(weights));
        }
        None => planner.keep_balance(),
    }
    for shard in view.shards().into_iter().filter(|shard| !stays(shard.id)) {
        if !view.topology.runs_of(shard.id).is_empty() {
            remove::require_primary(view, shard)?;
        }
        planner.plan.push(Step::Dissolve { shard: shard.id });
    }
    planner.add_replicas(|_, _| true)?;
    planner.finish(stays);
    Ok(planner.plan)
}

/// Returns a note if all nodes of `shard` are on one host or in one zone, although the cluster has others.
fn colocation_note(view: &View, shard: &Shard) -> Option<String> {
    let nodes = &view.topology.nodes;
    let home = nodes.get(shard.nodes.get(1)?)?.domain();
    let is_within = |distance: Distance| {
        let mut elsewhere = nodes.values().filter(|row| row.domain().distance(home) > distance).peekable();
        elsewhere.peek().is_some() && !elsewhere.any(|row| shard.nodes.contains(&row.id))
    };
    let places = [(Distance::SameHost, "on one host"), (Distance::SameZone, "in one zone")];
    let (_, place) = places.into_iter().find(|(distance, _)| is_within(*distance))?;
    let all: Vec<String> = shard.nodes.iter().map(|node| view.address(*node)).collect();
    Some(format!("{} are {place}: losing it loses every copy of their shard", all.join(" and ")))
}

/// Matches each declared shard to the existing shard with the most nodes in common, or to `None` if it is
/// new. In a tie, a match that includes the existing primary wins.
fn match_shards(view: &View, declared: &[Shard]) -> Vec<Option<ShardId>> {
    let mut pairs = BTreeSet::new();
    for (at, shard) in declared.iter().enumerate() {
        let of = |node: &NodeId| view.topology.shards.get(&view.topology.nodes.get(node)?.shard?);
        for row in shard.nodes.iter().filter_map(of) {
            let common = members(row).filter(|node| shard.nodes.contains(node)).count();
            pairs.insert((Reverse((common, shard.nodes.contains(&row.primary))), row.number, at, row.id));
        }
    }
    let mut ids = vec![None; declared.len()];
    for (_, _, at, id) in pairs {
        if ids[at].is_none() && !ids.contains(&Some(id)) {
            ids[at] = Some(id);
        }
    }
    ids
}

/// Builds the plan that leads to the declared layout.
struct LayoutPlanner<'v, 'd> {
    plan: Plan<'v>,
    shards: &'d [(ShardId, &'d Shard)],
    /// The shard of each node that has one, updated as steps assign nodes to other shards.
    shard_of: BTreeMap<NodeId, ShardId>,
    /// The primaries of the declared shards after the steps so far.
    primaries: BTreeSet<NodeId>,
}

impl LayoutPlanner<'_, '_> {
    fn place(&mut self, node: NodeId, shard: ShardId) -> Result<Option<ShardId>, String> {
        let (view, address) = (self.plan.view, self.plan.view.address(node));
        if !is_running(view, node) {
            return Err(format!("{address} is unreachable: start it first"));
        }
        let from = self.shard_of.insert(node, shard);
        let left = from.filter(|from| *from != shard && self.shards.iter().any(|(id, _)| id == from));
        if let Some(row) = left.and_then(|id| view.topology.shards.get(&id))
            && self.shard_of.iter().filter(|(id, at)| **at == row.id && is_running(view, **id)).count() < 2
        {
            let risk = "until it has another, its data is lost if its node fails";
            self.plan.notes.push(format!("shard {} has no replica once {address} left: {risk}", row.number));
        }
        Ok(from)
    }

    /// Adds steps that make nodes replicas of their declared shards. Only nodes for which
    /// `can_move(current_shard, declared_shard)` holds are moved in this call.
    fn add_replicas(&mut self, can_move: impl Fn(Option<ShardId>, ShardId) -> bool) -> Result<(), String> {
        let view = self.plan.view;
        for &(shard, declared) in self.shards {
            for &node in &declared.nodes {
                let (from, step) = (self.shard_of.get(&node).copied(), Step::Replicate { node, shard });
                // An interrupted plan may have started this full sync. Wait for it before another copy is
                // removed.
                let begun = from == Some(shard)
                    && is_running(view, node)
                    && view.topology.nodes.get(&node).is_some_and(|row| {
                        row.shard == from
                            && (!row.whole || view.copy_state(row) == CopyState::BuildingIndexes)
                    });
                if from != Some(shard) && can_move(from, shard) || begun && !self.plan.steps.contains(&step) {
                    admission::must_have_copy(view, shard)?;
                    self.place(node, shard)?;
                    self.plan.push(step);
                }
            }
        }
        Ok(())
    }

    /// Adds a failover for each primary that does not stay in its shard.
    fn hand_over(&mut self) -> Result<(), String> {
        let view = self.plan.view;
        for (shard, declared) in self.shards {
            let Some(row) = view.topology.shards.get(shard) else { continue };
            if members(row).any(|node| !declared.nodes.contains(&node)) {
                remove::require_primary(view, row)?;
            }
            let named = declared.primary.iter().chain(&declared.nodes).copied();
            let candidates: Vec<NodeId> =
                named.filter(|node| self.shard_of.get(node) == Some(shard)).collect();
            let stays = candidates.contains(&row.primary);
            self.primaries.insert(if stays { row.primary } else { self.plan.hand_over(row, &candidates)? });
        }
        Ok(())
    }

    /// Adds steps that create the new shards. None of their nodes is a primary by now. A primary that leaves
    /// a remaining shard has been failed over, and a declared shard with a node of a shard that would be
    /// removed is matched to that shard, and so is not new.
    fn create_shards(&mut self) -> Result<(), String> {
        let known = &self.plan.view.topology.shards;
        for &(shard, declared) in self.shards.iter().filter(|(id, _)| !known.contains_key(id)) {
            let Some(node) = declared.primary.or(declared.nodes.first().copied()) else { continue };
            if self.place(node, shard)?.is_some() {
                self.plan.push(Step::Leave { node });
            }
            self.plan.push(Step::CreateShard { node, shard });
            self.primaries.insert(node);
        }
        Ok(())
    }

    /// Adds steps that set `write-safety` overrides. They precede slot moves, so that slots of a strict shard
    /// are never temporarily in an asynchronous one.
    fn set_safety(&mut self) {
        for &(shard, declared) in self.shards {
            let now = self.plan.view.topology.shards.get(&shard).and_then(|row| row.safety.own);
            if let Safety::Own(own) = declared.safety
                && own != now
            {
                self.plan.push(Step::Safety { shard, own });
            }
        }
    }

    fn assign_slots(&mut self) -> Result<(), String> {
        let (plan, mut rest) = (&mut self.plan, Slot::all().collect::<BTreeSet<_>>());
        // Refuse if unassigned slots may have keys. Their former owner still has those keys, and would free
        // them once this plan gave the slots to another shard.
        let keys = plan.view.leader_is_new || plan.view.reports.values().any(|it| it.health.keys > 0);
        if keys && !plan.view.topology.shards.is_empty() && plan.view.unassigned_slots() > 0 {
            return Err(
                "some slots belong to no shard, and may have keys: run `capstan repair` first".to_owned()
            );
        }
        plan.include_migrations()?;
        for (shard, declared) in self.shards {
            let named: Vec<Slot> = declared.slots.iter().filter_map(|slot| rest.take(slot)).collect();
            plan.distribute(&named, &[(*shard, 1)], 0.0);
        }
        let weights: Vec<_> = self.shards.iter().map(|(shard, declared)| (*shard, declared.weight)).collect();
        plan.distribute(&Vec::from_iter(rest), &weights, 0.0);
        Ok(())
    }

    /// Makes autopilot keep the declared division of the slots. If the file lists slots, a shard's weight
    /// follows from its number of slots. Such a file leaves the recorded balance alone unless it moves a
    /// slot, because an export lists the slots of any uneven cluster.
    fn keep_balance(&mut self) {
        let lists_slots = self.shards.iter().any(|(_, declared)| !declared.slots.is_empty());
        if lists_slots && !self.plan.steps.iter().any(|step| matches!(step, Step::Move { .. })) {
            return;
        }
        let weight = |shard: ShardId, declared: &Shard| match lists_slots {
            true => {
                let slots = self.plan.slot_count(shard) * self.shards.len();
                (slots as f64 / f64::from(SLOTS) * f64::from(WEIGHT_ONE)).ceil() as u32
            }
            false => declared.weight,
        };
        let weights =
            Vec::from_iter(self.shards.iter().map(|&(shard, declared)| (shard, weight(shard, declared))));
        balance::record_balance(&mut self.plan, Measure::Slots, &weights);
    }

    /// Adds steps that promote the declared primaries and remove the nodes that the file does not list.
    fn finish(&mut self, stays: impl Fn(ShardId) -> bool) {
        for &(shard, declared) in self.shards {
            if let Some(node) = declared.primary.filter(|node| !self.primaries.contains(node)) {
                self.plan.push(Step::Promote { node, shard });
            }
            self.shard_of.retain(|node, _| !declared.nodes.contains(node));
        }
        for (&node, _) in self.shard_of.iter().filter(|(_, shard)| stays(**shard)) {
            self.plan.push(Step::Leave { node });
        }
        self.plan.forget(self.shard_of.keys().copied());
    }
}
