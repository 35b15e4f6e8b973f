//! `capstan remove-node`: removes nodes from the cluster without losing their data.
//!
//! A primary fails over to a replica that stays. A shard that loses all its nodes first migrates its slots to
//! the other shards, and is then removed. No flag makes this subcommand lose data; `capstan lost` exists for
//! that.

use super::plan::{Plan, members};
use super::step::{Step, has_running_primary, is_running};
use super::{execute, recheck};
use crate::admin::client::connect;
use crate::admin::client_port::NodeCredentials;
use crate::admin::names;
use crate::admin::view::View;
use crate::args::scaling::RemoveNodeArgs;
use crate::output::Ended;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::shell;
use capstan_proto::slot::Slot;
use capstan_proto::topology::ShardRow;
use std::collections::BTreeSet;

pub(crate) async fn run(args: RemoveNodeArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.reshape.options)?;
    let view = View::fetch(&mut client).await?;
    let mut nodes = BTreeSet::new();
    for name in &args.nodes {
        // A host name also selects the dead nodes on that host.
        let dead = view.topology.nodes.values().filter(|row| {
            row.dead && [&row.addresses.ip, &row.addresses.hostname].contains(&name) && !name.is_empty()
        });
        let dead: Vec<_> = dead.map(|row| row.id).collect();
        match names::nodes(&view, name) {
            Err(why) if dead.is_empty() => return Err(Ended::refused(why)),
            living => nodes.extend(living.unwrap_or_default().into_iter().chain(dead)),
        }
    }
    let mut plan = plan(&view, &nodes).map_err(Ended::refused)?;
    plan.rechecks = recheck::removals(&view, &nodes);
    let idle = "the named nodes belong to no shard, and can be stopped";
    execute::run(&mut client, &NodeCredentials::default(), &plan, &args.reshape, idle).await
}

pub(super) fn plan<'v>(view: &'v View, nodes: &BTreeSet<NodeId>) -> Result<Plan<'v>, String> {
    let mut plan = Plan::new(view);
    let (ending, staying): (Vec<&ShardRow>, Vec<&ShardRow>) =
        view.shards().into_iter().partition(|shard| members(shard).all(|node| nodes.contains(&node)));
    if !ending.is_empty() {
        dissolve_shards(&mut plan, &ending, &staying)?;
    }
    for shard in staying {
        let (mut go, stay): (Vec<NodeId>, Vec<NodeId>) =
            members(shard).partition(|node| nodes.contains(node));
        if go.is_empty() {
            continue;
        }
        require_primary(view, shard)?;
        if go.contains(&shard.primary) {
            plan.hand_over(shard, &stay)?;
        }
        // Remove replicas without a complete copy first. Otherwise the removal of a complete replica would
        // wait for them to sync.
        go.sort_by_key(|node| view.topology.nodes.get(node).map(|row| view.copy_state(row)));
        go.into_iter().for_each(|node| plan.push(Step::Leave { node }));
        if stay.into_iter().filter(|node| is_running(view, *node)).count() < 2 {
            let note = "has no replica afterwards: its data is lost if its node fails";
            plan.notes.push(format!("shard {} {note}", shard.number));
        }
    }
    if !plan.steps.is_empty() && nodes.iter().any(|node| is_running(view, *node)) {
        plan.notes
            .push("Removed nodes still redirect clients. Keep them running for 1-2 minutes.".to_owned());
        if view.has_autopilot() {
            let note = "Until then autopilot may use them as spares, unlike those of `capstan autopilot set --retire`.";
            plan.notes.push(note.to_owned());
        }
    }
    plan.forget(nodes.iter().copied());
    Ok(plan)
}

fn dissolve_shards(plan: &mut Plan<'_>, ending: &[&ShardRow], staying: &[&ShardRow]) -> Result<(), String> {
    let view = plan.view;
    plan.include_migrations()?;
    let mut slots = Vec::new();
    for shard in ending {
        let own: Vec<Slot> = Slot::all().filter(|slot| plan.owner(*slot) == Some(shard.id)).collect();
        if !own.is_empty() {
            require_primary(view, shard)?;
        }
        slots.extend(own);
    }
    let takers: Vec<ShardId> =
        staying.iter().filter(|it| has_running_primary(view, it)).map(|it| it.id).collect();
    if takers.is_empty() && !slots.is_empty() {
        let advice = "`capstan add-node HOST:PORT` adds another node; run that first";
        return Err(format!("no serving shard would be left for the slots and their keys: {advice}"));
    }
    plan.spread(&slots, &takers);
    ending.iter().for_each(|shard| plan.push(Step::Dissolve { shard: shard.id }));
    Ok(())
}

/// Fails if the shard has no working primary, because it is then unknown which node has its data.
pub(super) fn require_primary(view: &View, shard: &ShardRow) -> Result<(), String> {
    let (number, primary) = (shard.number, view.address(shard.primary));
    match has_running_primary(view, shard) {
        true => Ok(()),
        false => Err(format!(
            "shard {number} is not being served, so a node that leaves it may have the last copy. Wait for {primary} or a \
             successor; if it is gone for good, `capstan lost {quoted}` gives up the data that only it had, and `capstan \
             repair` puts another node in its place",
            quoted = shell::word(&primary)
        )),
    }
}
