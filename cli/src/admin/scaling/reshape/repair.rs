//! `capstan repair`: fixes the problems found by `capstan check` that need neither new machines nor a
//! decision, and lists the rest.
//!
//! * A slot without an owner goes to the shard that has most of its keys.
//! * A manual slot move is completed if it has begun, and otherwise reverted.
//! * Unexplained keys move to the owner of their slot. All keys of a slot thus end up at its owner, and
//!   clients keep seeing the same values.
//! * Keys of a pinned database cannot be moved one by one. Their shard therefore gets their home if that has no
//!   owner, and keeps it if it is open. If they are outside their home's owner, the repair stops with advice.
//! * Nodes that were declared lost are replaced with unassigned nodes.

use super::execute;
use super::plan::{Plan, members};
use super::step::{Duplicates, Step, has_no_copy, has_running_primary, is_lost, is_running, is_same_primary};
use crate::admin::client::connect;
use crate::admin::client_port::{NodeCredentials, NodeError};
use crate::admin::finding::{Kind, Subject};
use crate::admin::unexplained::{self, Unexplained};
use crate::admin::view::View;
use crate::admin::{admission, health};
use crate::args::scaling::RepairArgs;
use crate::output::Ended;
use capstan_meta::planner::placement::Overlap;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::Mark;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::NodeRow;
use std::collections::{BTreeMap, BTreeSet};

/// For each slot that is open, has no owner, or has keys outside its owner: the number of keys in each shard
/// that has any.
pub(super) type KeyCounts = BTreeMap<Slot, BTreeMap<ShardId, u64>>;

/// The homes among the slots of [`KeyCounts`], each with the shards that have keys of its pinned database.
pub(super) type OccupiedHomes = BTreeSet<(Slot, ShardId)>;

/// The kinds of health findings that the repair plan deals with itself. Other findings are listed as "not
/// repaired".
const HANDLED_KINDS: [Kind; 4] =
    [Kind::ClusterDown, Kind::OpenSlots, Kind::OwnerlessSlots, Kind::ReplicasLost];
const START_NODE_ADVICE: &str = "start another node, and run `capstan repair` again";

pub(crate) async fn run(args: RepairArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.reshape.options)?;
    let mut servers = client.members().await?;
    client.confirm_lag(&mut servers).await;
    let view = admission::with_spares(&mut client).await?;
    let view = unexplained::wait_for_counts(&mut client, view).await?;
    if view.topology.shards.is_empty() {
        return Err(Ended::refused("the cluster has no shard yet: `capstan create` forms one"));
    }
    let primaries = NodeCredentials::with_password(&client, args.password.requirepass)
        .with_tickets(client.inspector_of(&servers));
    let unknown = |why| Ended::refused(format!("nothing was done, since not all keys can be found: {why}"));
    let (found, homes) = search(&view, &primaries).await.map_err(unknown)?;
    if !found.is_empty() {
        let after = View::fetch(&mut client).await?;
        if let Some(shard) = view.shards().into_iter().find(|it| !is_same_primary(&view, &after, it.primary))
        {
            let why = "it exited or was replaced while keys were counted; try again".to_owned();
            return Err(unknown(NodeError::Failed { at: view.address(shard.primary), why }));
        }
    }
    let mut plan = plan(
        &view,
        &found,
        &homes,
        if args.drop_duplicates { Duplicates::DropSource } else { Duplicates::Fail },
    );
    let left =
        health::assess(&view, &servers).1.into_iter().filter(|found| !HANDLED_KINDS.contains(&found.kind));
    let given_up = |subject: &Subject| {
        view.shards().iter().any(|it| *subject == Subject::Shard(it.number) && has_no_copy(&view, it))
    };
    let left = left.filter(|found| !given_up(&found.subject));
    plan.notes.extend(left.map(|found| format!("not repaired: {}", found.line())));
    execute::run(&mut client, &primaries, &plan, &args.reshape, "found nothing that `repair` can fix").await
}

async fn search(view: &View, primaries: &NodeCredentials) -> Result<(KeyCounts, OccupiedHomes), NodeError> {
    let topology = &view.topology;
    let ownerless = Slot::all().filter(|slot| topology.owner(*slot).is_none());
    let astray: Vec<SlotRange> = Unexplained::all(view).flat_map(|keys| keys.within).collect();
    let scattered =
        topology.open.keys().map(|(slot, _)| *slot).chain(astray.iter().flat_map(SlotRange::slots));
    let scattered = scattered.filter(|slot| topology.migration_of(*slot).is_none());
    let mut found: KeyCounts = ownerless.chain(scattered).map(|slot| (slot, BTreeMap::new())).collect();
    let slots: Vec<Slot> = found.keys().copied().collect();
    let mut homes = OccupiedHomes::new();
    for shard in view.shards().into_iter().filter(|_| !slots.is_empty()) {
        if is_lost(view, shard.primary) {
            if has_no_copy(view, shard) {
                continue;
            }
            let why = "it is lost, and a replica may have its keys; try again when that replica is promoted"
                .to_owned();
            return Err(NodeError::Failed { at: view.address(shard.primary), why });
        }
        if topology.nodes.get(&shard.primary).is_some_and(|row| row.incarnation != shard.incarnation) {
            let why = "it has restarted, and may be empty; try again when its shard is served".to_owned();
            return Err(NodeError::Failed { at: view.address(shard.primary), why });
        }
        let counts = primaries.count(view, shard.primary, &slots).await?;
        for (holders, keys) in found.values_mut().zip(counts).filter(|(_, keys)| *keys > 0) {
            holders.insert(shard.id, keys);
        }
        let occupied = primaries.occupied_homes(view, shard.primary, &slots).await?;
        homes.extend(occupied.into_iter().map(|home| (home, shard.id)));
    }
    Ok((found, homes))
}

/// Plans the repair. Primaries and slot owners come first, because without them the cluster may be down and
/// no key could be moved.
pub(super) fn plan<'v>(
    view: &'v View,
    found: &KeyCounts,
    homes: &OccupiedHomes,
    strays: Duplicates,
) -> Plan<'v> {
    let mut plan = Plan::new(view);
    let idle = |row: &&NodeRow| {
        row.shard.is_none() && is_running(view, row.id) && !view.topology.drained.contains(&row.id)
    };
    let is_empty = |row: &&NodeRow| admission::own_keys(view, row.id) == Ok(0);
    let mut free = view.topology.nodes.values().filter(idle).filter(is_empty).collect();
    plan.notes.extend(admission::unusable_spares(view));
    revive_shards(&mut plan, &mut free);
    assign_ownerless_slots(&mut plan, found, homes);
    for (slot, holders) in found {
        close(&mut plan, *slot, holders, homes, strays);
    }
    if !view.topology.open.is_empty() {
        plan.notes.push(
            "slots are also open while a tool moves their keys: make sure that none is running".to_owned(),
        );
    }
    replace_lost_nodes(&mut plan, free);
    plan
}

fn assign_ownerless_slots(plan: &mut Plan<'_>, found: &KeyCounts, homes: &OccupiedHomes) {
    let view = plan.view;
    let (mut given, mut empty) = (BTreeMap::<ShardId, BTreeSet<Slot>>::new(), Vec::new());
    for (&slot, holders) in found.iter().filter(|(slot, _)| view.topology.owner(**slot).is_none()) {
        let Some((&owner, _)) =
            holders.iter().max_by_key(|(shard, keys)| (homes.contains(&(slot, **shard)), **keys))
        else {
            empty.push(slot);
            continue;
        };
        given.entry(owner).or_default().insert(slot);
    }
    // An empty slot goes to the same shard as the slot before it, or else the slot after it, so that a
    // contiguous range is reassigned as one. A shard of weight 0 gets only the slots whose keys it has.
    for (order, step) in [(empty.clone(), -1), (empty.iter().rev().copied().collect(), 1)] {
        for slot in order {
            let beside = slot.number().checked_add_signed(step).and_then(Slot::new);
            if !given.values().any(|slots| slots.contains(&slot))
                && let Some((shard, slots)) =
                    given.iter_mut().find(|(_, it)| beside.is_some_and(|at| it.contains(&at)))
                && view.topology.autopilot.balance.weight(*shard) > 0
            {
                slots.insert(slot);
            }
        }
    }
    given.into_iter().for_each(|(to, slots)| plan.push(Step::Move { from: None, to, slots }));
    empty.retain(|slot| plan.owner(*slot).is_none());
    let takers: Vec<ShardId> =
        view.shards().iter().filter(|it| has_running_primary(view, it)).map(|it| it.id).collect();
    plan.spread(&empty, &takers);
}

/// Adds steps that gather the keys of `slot` in one shard and close the slot everywhere.
fn close(
    plan: &mut Plan<'_>,
    slot: Slot,
    holders: &BTreeMap<ShardId, u64>,
    homes: &OccupiedHomes,
    strays: Duplicates,
) {
    let (topology, Some(owner)) = (&plan.view.topology, plan.owner(slot)) else { return };
    let mut open: BTreeSet<ShardId> = topology.marks_of(slot).map(|(shard, _)| shard).collect();
    // A shard without a node can neither take the slot nor close it.
    open.retain(|id| {
        let is_gone = topology.shards.get(id).is_some_and(|shard| has_no_copy(plan.view, shard));
        !is_gone || *id == owner || planned_primary(plan, *id).is_some()
    });
    // Closing the slot at its owner removes the mark of such a shard if it is emptying the slot.
    if topology.marks_of(slot).any(|(shard, mark)| mark.is_emptying() && !open.contains(&shard)) {
        open.insert(owner);
    }
    let to = match topology.open.get(&(slot, owner)) {
        _ if homes.contains(&(slot, owner)) => owner,
        Some(Mark::Migrating { to }) if open.contains(to) || holders.contains_key(to) => *to,
        Some(Mark::Migrating { .. } | Mark::Importing { .. } | Mark::Emptying { .. }) | None => owner,
    };
    // A shard can migrate keys only from a slot that is open there.
    for &at in holders.keys().filter(|at| ![owner, to].contains(at)) {
        if open.insert(at) {
            plan.push(Step::Open { slot, at, from: Some(owner) });
        }
    }
    let gather = |from, duplicates| Step::Gather {
        slot,
        from,
        to,
        keys: *holders.get(&from).unwrap_or(&0),
        duplicates,
    };
    if to != owner {
        if !open.contains(&to) {
            plan.push(Step::Open { slot, at: to, from: Some(owner) });
        }
        plan.push(gather(owner, Duplicates::Replace));
    } else if open.contains(&owner) {
        plan.push(Step::Open { slot, at: owner, from: None });
    }
    for at in open.into_iter().filter(|at| ![owner, to].contains(at)) {
        plan.push(gather(at, strays));
        plan.push(Step::Open { slot, at, from: None });
    }
    if to != owner {
        plan.push(Step::AssignSlot { slot, shard: to });
    }
}

/// Gives each shard that has no copy left an empty primary: a replica that was waiting for its sync, or else
/// an unassigned node.
fn revive_shards(plan: &mut Plan<'_>, free: &mut Vec<&NodeRow>) {
    let view = plan.view;
    for shard in view.shards().into_iter().filter(|shard| has_no_copy(view, shard)) {
        let waiting = shard.replicas.iter().copied().find(|node| is_running(view, *node));
        match waiting.or_else(|| free.pop().map(|row| row.id)) {
            Some(node) => plan.push(Step::PromoteEmpty { node, shard: shard.id }),
            None => plan
                .notes
                .push(format!("not repaired: shard {} has no node; {START_NODE_ADVICE}", shard.number)),
        }
    }
}

/// Gives each shard without a replica an unassigned node, in another zone or on another host if possible, and
/// then removes the shard's lost nodes.
fn replace_lost_nodes(plan: &mut Plan<'_>, mut free: Vec<&NodeRow>) {
    let (view, topology) = (plan.view, &plan.view.topology);
    for shard in view.shards() {
        let Some(primary) =
            planned_primary(plan, shard.id).or(has_running_primary(view, shard).then_some(shard.primary))
        else {
            // The shard has no primary. If that one is lost and only one member remains, add a spare node
            // now, so that it syncs as soon as that member serves again.
            let left = members(shard).filter(|node| !is_lost(view, *node)).count();
            if is_lost(view, shard.primary)
                && left == 1
                && let Some(spare) = free.pop()
            {
                plan.push(Step::Replicate { node: spare.id, shard: shard.id });
            }
            continue;
        };
        let (lost, kept): (Vec<NodeId>, Vec<NodeId>) =
            members(shard).filter(|node| *node != primary).partition(|node| is_lost(view, *node));
        if kept.is_empty() && !topology.runs_of(shard.id).is_empty() {
            let home = Vec::from_iter(topology.nodes.get(&primary).map(NodeRow::domain));
            let Some(at) = (0..free.len()).min_by_key(|at| Overlap::of(free[*at].domain(), &home)) else {
                plan.notes.push(format!(
                    "not repaired: shard {} has no replica; {START_NODE_ADVICE}",
                    shard.number
                ));
                // Lost nodes stay in the shard until they are replaced, so that `status` keeps reporting the
                // problem.
                continue;
            };
            plan.push(Step::Replicate { node: free.remove(at).id, shard: shard.id });
        }
        lost.iter().for_each(|node| plan.push(Step::Leave { node: *node }));
        plan.forget(lost);
    }
}

fn planned_primary(plan: &Plan<'_>, of: ShardId) -> Option<NodeId> {
    plan.steps.iter().find_map(|step| {
        let Step::PromoteEmpty { node, shard } = step else { return None };
        (*shard == of).then_some(*node)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, incarnation, node, well};

    #[test]
    fn reply_of_a_primary_is_void_after_it_restarts() {
        let mut after = well();
        assert!(is_same_primary(&well(), &after, PRIMARY));
        node(&mut after, PRIMARY).incarnation = incarnation(2);
        assert!(!is_same_primary(&well(), &after, PRIMARY));
    }

    #[tokio::test]
    async fn shard_of_a_lost_primary_is_not_empty_while_a_replica_runs() {
        let (mut view, slot) = (well(), Slot::new(5).expect("a slot"));
        view.topology.open.insert((slot, SHARD), Mark::Migrating { to: ShardId([8; 20]) });
        view.topology.drained.insert(PRIMARY);
        node(&mut view, PRIMARY).dead = true;
        search(&view, &NodeCredentials::default()).await.expect_err("its replica has the keys");
        node(&mut view, REPLICA).dead = true;
        search(&view, &NodeCredentials::default()).await.expect("nobody has any");
    }

    #[tokio::test]
    async fn restarted_primary_is_not_asked_for_key_counts() {
        let (mut view, slot) = (well(), Slot::new(5).expect("a slot"));
        view.topology.open.insert((slot, SHARD), Mark::Migrating { to: ShardId([9; 20]) });
        node(&mut view, PRIMARY).incarnation = incarnation(9);
        let why = search(&view, &NodeCredentials::default()).await.expect_err("its replica has the keys");
        assert!(why.to_string().contains("has restarted"), "{why}");
    }

    #[test]
    fn move_of_an_occupied_home_is_reverted() {
        let (mut view, home, target) = (well(), Slot::home_of(1).expect("a home"), ShardId([8; 20]));
        view.topology.open.insert((home, SHARD), Mark::Migrating { to: target });
        let found = KeyCounts::from([(home, BTreeMap::from([(SHARD, 1), (target, 5)]))]);
        let is_completed = |homes: OccupiedHomes| {
            let steps = plan(&view, &found, &homes, Duplicates::Fail).steps;
            steps.iter().any(|step| matches!(step, Step::AssignSlot { .. }))
        };
        assert!(is_completed(OccupiedHomes::new()));
        assert!(!is_completed([(home, SHARD)].into()));
    }
}
