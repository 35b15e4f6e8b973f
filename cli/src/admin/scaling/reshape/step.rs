//! One step of a plan, and the action that it needs next. It does no I/O.
//!
//! A step declares a goal, which is compared with the current cluster state on every poll. It therefore
//! addresses whichever node is a shard's primary by then. If the step has become unsafe since the plan was
//! shown, it waits or fails the plan.

use crate::admin::migration::MigrationProgress;
use crate::admin::view::View;
use crate::admin::{health, in_sync};
use capstan_meta::planner::disks;
use capstan_proto::copy_state::CopyState;
use capstan_proto::ids::{AttemptId, NodeId, ShardId};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::migration::{Mark, Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::asked::Ask;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, ShardRow};
use capstan_proto::wanted::{self, WantedRow};
use std::collections::BTreeSet;

/// A goal that the plan is to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Set a cluster setting. `value` is in canonical form.
    Set {
        name: &'static str,
        value: String,
    },
    /// Set or remove wanted settings of the data nodes, in one commit.
    Want(Vec<WantedRow>),
    Autopilot(super::tuning::AutopilotGoal),
    /// Set a shard's `write-safety` override, or clear it with `None`.
    Safety {
        shard: ShardId,
        own: Option<WriteSafety>,
    },
    /// Make an unassigned node the primary of a new shard.
    CreateShard {
        node: NodeId,
        shard: ShardId,
    },
    /// Make a node a replica of a shard, and wait until it could take over. If the shard's primary is lost,
    /// the step is done as soon as the node has joined.
    Replicate {
        node: NodeId,
        shard: ShardId,
    },
    /// Make a replica the primary of its shard.
    Promote {
        node: NodeId,
        shard: ShardId,
    },
    /// Make an empty node the primary of a shard that has no copy left.
    PromoteEmpty {
        node: NodeId,
        shard: ShardId,
    },
    /// Remove a replica from its shard.
    Leave {
        node: NodeId,
    },
    /// Remove a dead, unassigned node from the cluster state.
    Forget {
        node: NodeId,
    },
    /// Remove a shard that has no slots. Its nodes become unassigned.
    Dissolve {
        shard: ShardId,
    },
    /// Move slots with their keys to shard `to`. `from` is `None` for slots without an owner.
    Move {
        from: Option<ShardId>,
        to: ShardId,
        slots: BTreeSet<Slot>,
    },
    /// Mark a slot at shard `at` as importing from `from`, or close it there if `from` is `None`.
    Open {
        slot: Slot,
        at: ShardId,
        from: Option<ShardId>,
    },
    /// Migrate the keys that shard `from` has in an open slot to shard `to`.
    Gather {
        slot: Slot,
        from: ShardId,
        to: ShardId,
        keys: u64,
        duplicates: Duplicates,
    },
    /// Assign an open slot to the shard to which all its keys have moved.
    AssignSlot {
        slot: Slot,
        shard: ShardId,
    },
}

/// What to do with a key that exists on both the source and the target shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duplicates {
    /// Overwrite the target's copy, because clients see the source's.
    Replace,
    /// Delete the source's copy. Clients see the target's, and the operator has passed `--drop-duplicates`.
    DropSource,
    /// Keep both copies and fail, so that the operator can decide. Clients see the target's.
    Fail,
}

/// The action that a step needs next.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Next {
    Done,
    /// Send a request to the meta group.
    Propose(Verb),
    /// Send `verb` to the meta group, after checking that node `empty` has no keys in `slot`.
    Close {
        slot: Slot,
        empty: NodeId,
        verb: Verb,
    },
    /// Migrate the keys of `slot` from one node to another.
    Send {
        slot: Slot,
        from: NodeId,
        to: NodeId,
        duplicates: Duplicates,
    },
    /// Wait for the condition described.
    Await(String),
    /// Wait for another migration of the source or target shard to end.
    AwaitTurn,
}

impl Step {
    /// Returns the next action, or an error if the cluster has changed so that the step cannot be done as it
    /// was shown.
    pub(super) fn next(&self, view: &View) -> Result<Next, String> {
        let topology = &view.topology;
        let unless = |done: bool, verb: Verb| if done { Next::Done } else { Next::Propose(verb) };
        let primary = |id: &ShardId| shard_row(view, *id).map(|row| row.primary);
        Ok(match self {
            Self::Set { name, value } => {
                let setting = v1::Setting { name: (*name).to_owned(), value: value.clone() };
                unless(topology.setting(name) == Some(value), Verb::SetSetting(setting))
            }
            Self::Want(rows) => unless(
                rows.iter().all(|row| topology.wanted.get(row.shard, &row.name) == row.value.as_ref()),
                Verb::Want(wanted::write_change(rows)),
            ),
            Self::Autopilot(goal) => goal.next(topology),
            Self::Safety { shard, own } => {
                unless(shard_row(view, *shard)?.safety.own == *own, in_sync::set_override(*shard, *own))
            }
            Self::CreateShard { node, shard } => {
                let join = v1::JoinVerb { node: wire(node.0), shard: None, new_shard: wire(shard.0) };
                unless(topology.shards.contains_key(shard), Verb::Join(join))
            }
            Self::Replicate { node, shard } => follow(view, node_row(view, *node)?, *shard),
            Self::Promote { node, shard } => promote(view, node_row(view, *node)?, shard_row(view, *shard)?),
            Self::PromoteEmpty { node, shard } => {
                promote_empty(view, node_row(view, *node)?, shard_row(view, *shard)?)?
            }
            Self::Leave { node } => leave(view, *node)?,
            Self::Forget { node } => match topology.nodes.get(node).filter(|row| row.dead) {
                Some(row) => {
                    let incarnation = Some((&row.incarnation).into());
                    Next::Propose(Verb::Evict(v1::EvictVerb { node: wire(node.0), incarnation }))
                }
                None => Next::Done,
            },
            Self::Dissolve { shard } => match topology.shards.get(shard) {
                Some(row) if topology.runs_of(*shard).is_empty() => {
                    forget_request(view, row.replicas.first().copied().unwrap_or(row.primary))?
                }
                Some(row) => return Err(format!("shard {} was given slots meanwhile", row.number)),
                None => Next::Done,
            },
            Self::Move { from, to, slots } => move_slots(view, *from, shard_row(view, *to)?, slots)?,
            Self::Open { slot, at, from } => {
                let importing_from = from.as_ref().map(primary).transpose()?.map(|node| wire(node.0));
                let open = v1::OpenedSlot { slot: slot.number().into(), migrating_to: None, importing_from };
                let verb = cluster_command(primary(at)?, Ask::Open(open));
                match *from {
                    Some(from) => {
                        let mark = topology.open.get(&(*slot, *at));
                        let is_emptying = matches!(mark, Some(Mark::Emptying { .. }));
                        unless(is_emptying || mark == Some(&Mark::Importing { from }), verb)
                    }
                    None => close(view, *slot, *at, verb),
                }
            }
            Self::Gather { slot, from, to, duplicates, .. } => {
                gather(view, *slot, [*from, *to], *duplicates)?
            }
            Self::AssignSlot { slot, shard } => {
                let owned = v1::OwnedSlot { slot: slot.number().into(), owner: wire(primary(shard)?.0) };
                unless(
                    topology.owner(*slot) == Some(*shard),
                    cluster_command(primary(shard)?, Ask::Own(owned)),
                )
            }
        })
    }
}

fn wire<Bytes: From<Vec<u8>>>(id: [u8; 20]) -> Bytes {
    id.to_vec().into()
}

fn cluster_command(node: NodeId, ask: Ask) -> Verb {
    Verb::Asked(v1::Asked { node: wire(node.0), ask: Some(ask) })
}

fn node_row(view: &View, node: NodeId) -> Result<&NodeRow, String> {
    view.topology.nodes.get(&node).ok_or_else(|| "the node is gone".to_owned())
}

fn shard_row(view: &View, shard: ShardId) -> Result<&ShardRow, String> {
    view.topology.shards.get(&shard).ok_or_else(|| "the shard was removed meanwhile".to_owned())
}

/// Returns whether the node is neither dead nor unreachable.
pub(super) fn is_running(view: &View, node: NodeId) -> bool {
    view.topology.nodes.get(&node).is_some_and(|row| !row.dead) && view.unreachable_for(node).is_none()
}

/// Returns whether the shard's primary still runs the incarnation that was promoted. A later incarnation may
/// be empty.
pub(super) fn has_running_primary(view: &View, shard: &ShardRow) -> bool {
    let same =
        view.topology.nodes.get(&shard.primary).is_some_and(|row| row.incarnation == shard.incarnation);
    same && is_running(view, shard.primary)
}

pub(super) fn is_lost(view: &View, node: NodeId) -> bool {
    view.topology.nodes.get(&node).is_some_and(|row| view.is_lost(row))
}

/// Returns whether the shard has no copy left.
pub(super) fn has_no_copy(view: &View, shard: &ShardRow) -> bool {
    health::has_no_copy(view, shard)
}

/// Returns whether `primary` has the same incarnation, shard and epoch in both views. If so, it did not
/// restart or lose its role in between, and what it replied meanwhile holds for its shard.
pub(super) fn is_same_primary(before: &View, after: &View, primary: NodeId) -> bool {
    let term = |view: &View| {
        let incarnation = view.topology.nodes.get(&primary).map(|row| (row.incarnation, row.dead));
        (incarnation, view.topology.led_by(primary).map(|shard| (shard.id, shard.epoch)))
    };
    term(before) == term(after)
}

fn until_served(view: &View, shard: &ShardRow) -> Option<Next> {
    let served = has_running_primary(view, shard) && view.holds_lease(shard.primary);
    (!served).then(|| Next::Await(format!("shard {} is not being served", shard.number)))
}

/// Returns what to wait for before `node` may leave its shard and lose its copy, or `None` if it may leave
/// now. The shard must be served, or that copy may be the last one. If `node` is the only replica in sync, or
/// the only one that could take over, it also waits for another replica to get that far.
fn until_removable(view: &View, node: &NodeRow) -> Option<Next> {
    let shard = view
        .topology
        .shards
        .get(&node.shard?)
        .filter(|_| disks::may_hold_copy(&view.topology, node) || !node.dead)?;
    let others = shard.replicas.iter().filter(|id| **id != node.id && is_running(view, **id));
    let others = others.filter_map(|id| view.topology.nodes.get(id));
    let best = others.max_by_key(|row| (view.is_synced(row), view.unready(row).is_none()));
    // If both have missed writes, the other one is no worse a copy.
    let missed_writes = matches!(view.copy_state(node), CopyState::Disconnected | CopyState::CatchingUp);
    let best = best.filter(|row| !(missed_writes && view.copy_state(row) == CopyState::CatchingUp));
    let until_replaced = if view.unready(node).is_none() { until_ready } else { until_in_sync };
    until_served(view, shard)
        .or(best.filter(|_| node.whole && !node.dead).and_then(|row| until_replaced(view, row)))
}

fn until_ready(view: &View, node: &NodeRow) -> Option<Next> {
    let state = view.unready(node)?;
    // A change of this text counts as progress.
    let build = view.reports.get(&node.id).and_then(|report| report.health.index_build.as_ref());
    let done = build
        .filter(|_| view.copy_state(node) == CopyState::BuildingIndexes)
        .map(|build| format!(" ({}% done)", build.done_millionths / 10_000));
    Some(Next::Await(format!("{} is {state}{}", view.address(node.id), done.unwrap_or_default())))
}

fn until_in_sync(view: &View, node: &NodeRow) -> Option<Next> {
    let is_synced = view.is_synced(node) && view.reports.contains_key(&node.id);
    if is_synced { None } else { until_ready(view, node) }
}

fn follow(view: &View, node: &NodeRow, shard: ShardId) -> Next {
    if node.shard == Some(shard) {
        // If the primary is lost, there is no node to sync from while the shard waits for a holder, so do not
        // wait for the sync.
        let has_source = view.topology.shards.get(&shard).is_some_and(|row| !is_lost(view, row.primary));
        return until_ready(view, node).filter(|_| has_source).unwrap_or(Next::Done);
    }
    let replicate = v1::ReplicateVerb { node: wire(node.id.0), shard: wire(shard.0) };
    until_removable(view, node).unwrap_or(Next::Propose(Verb::Replicate(replicate)))
}

fn promote(view: &View, node: &NodeRow, shard: &ShardRow) -> Next {
    if shard.primary == node.id {
        return until_served(view, shard).unwrap_or(Next::Done);
    }
    if shard.phase.planned().is_some() {
        return Next::Await(format!("shard {} is failing over", shard.number));
    }
    let failover = v1::FailoverVerb { shard: wire(shard.id.0), candidate: Some(wire(node.id.0)), kind: 0 };
    let until_eligible =
        until_ready(view, node).filter(|_| view.copy_state(node) != CopyState::NotPromotable);
    until_served(view, shard).or(until_eligible).unwrap_or(Next::Propose(Verb::Failover(failover)))
}

fn promote_empty(view: &View, node: &NodeRow, shard: &ShardRow) -> Result<Next, String> {
    if shard.primary == node.id || shard.phase.planned().is_some() {
        return Ok(promote(view, node, shard));
    }
    let forced = v1::FailoverVerb { shard: wire(shard.id.0), candidate: Some(wire(node.id.0)), kind: 1 };
    match node.shard == Some(shard.id) {
        _ if !has_no_copy(view, shard) => Err(format!("a node of shard {} is back", shard.number)),
        true => Ok(Next::Propose(Verb::Failover(forced))),
        false => Ok(follow(view, node, shard.id)),
    }
}

fn leave(view: &View, node: NodeId) -> Result<Next, String> {
    if let Some(shard) = view.topology.led_by(node) {
        return Err(format!("it has become the primary of shard {} meanwhile", shard.number));
    }
    match view.topology.nodes.get(&node).filter(|row| row.shard.is_some()) {
        Some(row) => until_removable(view, row).map_or_else(|| forget_request(view, node), Ok),
        None => Ok(Next::Done),
    }
}

/// Returns the action that closes `slot` at shard `at`. Once it is closed, clients cannot find keys outside
/// its owner, so there must be none.
fn close(view: &View, slot: Slot, at: ShardId, verb: Verb) -> Next {
    let topology = &view.topology;
    let is_lost = |shard| topology.shards.get(&shard).is_some_and(|row| has_no_copy(view, row));
    let awaits_lost_shard = topology.owner(slot) == Some(at)
        && topology.marks_of(slot).any(|(shard, mark)| mark.is_emptying() && is_lost(shard));
    let away = match topology.open.get(&(slot, at)) {
        None if awaits_lost_shard => return Next::Propose(verb),
        None => return Next::Done,
        Some(Mark::Migrating { to }) if topology.owner(slot) == Some(at) => *to,
        Some(Mark::Migrating { .. } | Mark::Importing { .. } | Mark::Emptying { .. }) => at,
    };
    match topology.shards.get(&away) {
        Some(row) if topology.owner(slot) != Some(away) && !has_no_copy(view, row) => {
            until_served(view, row).unwrap_or(Next::Close { slot, empty: row.primary, verb })
        }
        Some(_) | None => Next::Propose(verb),
    }
}

/// Returns the action that moves the keys of `slot` from shard `from` to shard `to`. Fails unless `to` is the
/// shard that the slot is migrating to, or else its owner. Only the owner's keys may overwrite duplicates.
/// Both shards must be served, because a restarted primary could wrongly report that no keys are left.
fn gather(view: &View, slot: Slot, [from, to]: [ShardId; 2], duplicates: Duplicates) -> Result<Next, String> {
    let owner = view.topology.owner(slot);
    let goal = match owner.and_then(|owner| view.topology.open.get(&(slot, owner))) {
        Some(Mark::Migrating { to }) => Some(*to),
        Some(Mark::Importing { .. } | Mark::Emptying { .. }) | None => owner,
    };
    if goal != Some(to) || (owner == Some(from)) != (duplicates == Duplicates::Replace) {
        return Err(format!("slot {slot} has changed its owner, or was opened or closed, meanwhile"));
    }
    let (from, to) = (shard_row(view, from)?, shard_row(view, to)?);
    let send = Next::Send { slot, from: from.primary, to: to.primary, duplicates };
    Ok(until_served(view, from).or(until_served(view, to)).unwrap_or(send))
}

/// Returns the request that removes `node` from its shard, as CLUSTER FORGET does. The request must name the
/// node that received the command, so an arbitrary node that is not dead is named.
pub(super) fn forget_request(view: &View, node: NodeId) -> Result<Next, String> {
    let living = view.topology.nodes.values().find(|row| !row.dead).ok_or("no data node is running")?;
    Ok(Next::Propose(cluster_command(living.id, Ask::Forget(wire(node.0)))))
}

/// Returns the next action of a slot move. A shard takes part in one migration at a time, to limit the effect
/// on its clients.
fn move_slots(
    view: &View,
    from: Option<ShardId>,
    to: &ShardRow,
    slots: &BTreeSet<Slot>,
) -> Result<Next, String> {
    let topology = &view.topology;
    let left: BTreeSet<Slot> =
        slots.iter().copied().filter(|it| topology.owner(*it) != Some(to.id)).collect();
    let Some(first) = left.first() else { return Ok(Next::Done) };
    if let Some(migration) = topology.migration_of(*first) {
        let progress = MigrationProgress::of(view, migration);
        return Ok(Next::Await(format!("migration {} {}", progress.name, progress.line())));
    }
    let ours = |shard: Option<ShardId>| shard == from || shard == Some(to.id);
    if from.is_some() && topology.migrations.values().any(|it| ours(Some(it.id.source)) || ours(it.target)) {
        return Ok(Next::AwaitTurn);
    }
    if let Some(slot) = left.iter().find(|slot| topology.owner(**slot) != from) {
        return Err(format!("slot {slot} has changed its owner meanwhile"));
    }
    let slots = SlotRange::of(&left);
    let Some(source) = from else {
        let runs = slots.iter().map(Into::into).collect();
        return Ok(Next::Propose(Verb::AddSlots(v1::AddSlotsVerb { shard: wire(to.id.0), runs })));
    };
    let id = MigrationId { source, attempt: AttemptId(0) };
    let wanted =
        Migration { id, target: Some(to.id), slots, way: MigrationKind::Copied, forbids_eviction: true };
    let unserved = until_served(view, shard_row(view, source)?).or(until_served(view, to));
    let refusing =
        in_sync::refusal(topology, to.safety.own, in_sync::running_replicas(view, to)).map(|why| {
            let number = to.number;
            Next::Await(format!(
                "shard {number} needs a replica first (`capstan add-node HOST:PORT --shard {number}`): {why}"
            ))
        });
    Ok(unserved.or(refusing).unwrap_or(Next::Propose(Verb::BeginMigration((&wanted).into()))))
}
