//! Refuses a plan whose keys, with their search indexes, do not fit on the shards that are to get them.
//!
//! The target of a migration enforces its limit itself. This check only keeps a plan from starting a migration that would
//! wait forever. It is also the only one for keys that move one by one, which their target stores like any write.

use super::node_settings::planned_capacities;
use super::plan::{Plan, members};
use super::step::Step;
use crate::admin::client::Client;
use crate::admin::plan::PlannedShard;
use crate::admin::view::View;
use crate::output::{self, Ended};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time within which a node reports a change of its memory limit.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The keys of some slots that go from one shard to another.
struct Transfer {
    /// The node that has the keys now.
    source: NodeId,
    from: ShardIndex,
    to: ShardIndex,
    slots: BTreeSet<Slot>,
    /// The target's primary, if the migration has begun, so that this node has a part of the keys already.
    begun_at: Option<NodeId>,
}

/// A shard's place in [`Demand::members`]. A shard that `create` forms has no id yet.
type ShardIndex = usize;

/// What a plan asks of the memory of the nodes.
#[derive(Default)]
struct Demand {
    transfers: Vec<Transfer>,
    /// The nodes that must hold the keys of each shard.
    members: Vec<Vec<NodeId>>,
    /// The capacities in bytes that replace the reported ones, because the plan changes `maxmemory`.
    capacities: BTreeMap<NodeId, u64>,
    /// The nodes that drop their present data before they get keys.
    emptied: BTreeSet<NodeId>,
    /// The nodes that become replicas, each with the primary whose data replaces its own.
    copied_from: BTreeMap<NodeId, NodeId>,
}

/// The memory of one node, in bytes.
struct Room {
    node: NodeId,
    capacity: u64,
    used: u64,
}

/// Fails if a shard would exceed `maxmemory` at some step of `plan`. The limits that the plan sets count, because they
/// change before any slot moves.
pub(super) async fn require(client: &mut Client, plan: &Plan<'_>) -> Result<(), Ended> {
    let (topology, mut demand) = (&plan.view.topology, Demand::default());
    let mut shards = BTreeMap::new();
    for row in topology.shards.values() {
        let staying = members(row).filter(|node| !plan.steps.contains(&Step::Leave { node: *node }));
        shards.insert(row.id, (demand.members.len(), row.primary));
        demand.members.push(staying.collect());
    }
    for step in &plan.steps {
        if let Step::CreateShard { node, shard } = step {
            shards.insert(*shard, (demand.members.len(), *node));
            demand.members.push(vec![*node]);
            demand.emptied.extend(plan.steps.contains(&Step::Leave { node: *node }).then_some(*node));
        }
    }
    for step in &plan.steps {
        if let Step::Replicate { node, shard } = step
            && let Some(&(index, primary)) = shards.get(shard)
            && !demand.members[index].contains(node)
        {
            demand.members[index].push(*node);
            demand.copied_from.insert(*node, primary);
        }
    }
    let transfers = Vec::from_iter(plan.steps.iter().filter_map(|step| transfer(step, &shards, topology)));
    if !transfers.is_empty() {
        demand.capacities = planned_capacities(client, plan).await?;
    }
    // The target of a migration that has begun has admitted it, but only for its present members and limits.
    let is_admitted = |it: &Transfer| {
        let is_changed = |node| demand.capacities.contains_key(node) || demand.copied_from.contains_key(node);
        it.begun_at.is_some() && !demand.members[it.to].iter().any(is_changed)
    };
    demand.transfers = transfers.into_iter().filter(|it| !is_admitted(it)).collect();
    let advice =
        "Raise maxmemory, or pass --allow-eviction if its maxmemory-policy may evict keys to make room";
    demand.require(client, plan.view, advice).await
}

/// Fails if a shard that `create` forms has no room for the keys that it gets from the first of `parts`.
pub(in crate::admin::scaling) async fn require_for_create(
    client: &mut Client,
    view: &View,
    parts: &[PlannedShard],
) -> Result<(), Ended> {
    let Some(&source) = parts.first().and_then(|part| part.nodes.first()) else { return Ok(()) };
    let (topology, mut demand) = (&view.topology, Demand::default());
    let first_shard = topology.nodes.get(&source).and_then(|row| row.shard);
    // An interrupted `create` may have moved some slots, or begun to.
    let is_left = |slot: &Slot| {
        topology.owner(*slot).is_none_or(|owner| Some(owner) == first_shard)
            && topology.migration_of(*slot).is_none()
    };
    demand.members = parts.iter().map(|part| part.nodes.clone()).collect();
    for (to, part) in parts.iter().enumerate().skip(1) {
        let share = SlotRange { first: part.slots.first, last: part.slots.last };
        demand.transfers.push(Transfer {
            source,
            from: 0,
            to,
            slots: share.slots().filter(is_left).collect(),
            begun_at: None,
        });
    }
    demand.require(client, view, "Raise its maxmemory, or name more nodes").await
}

/// Returns the keys that `step` moves. `shards` has the index and the primary of each shard.
fn transfer(
    step: &Step,
    shards: &BTreeMap<ShardId, (ShardIndex, NodeId)>,
    topology: &Topology,
) -> Option<Transfer> {
    let between = |from: &ShardId, to: &ShardId, slots: BTreeSet<Slot>| {
        let (&(from, source), &(to, target)) = (shards.get(from)?, shards.get(to)?);
        let has_begun = slots.first().is_some_and(|slot| topology.migration_of(*slot).is_some());
        Some(Transfer { source, from, to, slots, begun_at: has_begun.then_some(target) })
    };
    if let Step::Move { from: Some(from), to, slots } = step {
        return between(from, to, slots.clone());
    }
    let Step::Gather { slot, from, to, .. } = step else { return None };
    between(from, to, [*slot].into())
}

impl Demand {
    /// Fails with `advice` if a transfer does not fit. Slots of a primary that does not answer count as empty.
    async fn require(&self, client: &mut Client, view: &View, advice: &str) -> Result<(), Ended> {
        if self.require_as_reported(client, view, advice).await.is_ok() {
            return Ok(());
        }
        // The reports may be older than a limit that has just been raised.
        tokio::time::sleep(REPORT_DELAY).await;
        let later = View::fetch(client).await?;
        self.require_as_reported(client, &later, advice).await
    }

    async fn require_as_reported(&self, client: &mut Client, view: &View, advice: &str) -> Result<(), Ended> {
        let mut rooms = BTreeMap::from_iter(
            self.transfers.iter().filter_map(|it| Some((it.to, self.least_room(view, it.to)?))),
        );
        if rooms.is_empty() {
            return Ok(());
        }
        let asked = BTreeSet::from_iter(
            self.transfers.iter().flat_map(|it| it.begun_at.into_iter().chain([it.source])),
        );
        let question = v1::SlotLoadQuestion { duration_ms: 0, lists_foreign_slots: true };
        let answers = client.inspector().await?.ask_each(Vec::from_iter(asked), question).await;
        let answers =
            BTreeMap::from_iter(answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))));
        for transfer in &self.transfers {
            let is_moved = |it: &&v1::SlotLoad| {
                u16::try_from(it.slot)
                    .ok()
                    .and_then(Slot::new)
                    .is_some_and(|slot| transfer.slots.contains(&slot))
            };
            let bytes_on = |node: NodeId| -> u64 {
                let slots = answers.get(&node).into_iter().flat_map(|it| &it.slots);
                slots.filter(is_moved).map(|it| it.memory_bytes + it.index_bytes).sum()
            };
            let freed = bytes_on(transfer.source);
            let needed = freed.saturating_sub(transfer.begun_at.map_or(0, bytes_on));
            if let Some(room) = rooms.get_mut(&transfer.to) {
                if needed > room.free() {
                    return Err(Ended::refused(format!(
                        "nothing was done: {} would get {} of keys and indexes, but its maxmemory leaves room for {}. {advice}",
                        view.address(room.node),
                        output::bytes(needed),
                        output::bytes(room.free())
                    )));
                }
                room.used += needed;
            }
            rooms.entry(transfer.from).and_modify(|room| room.used = room.used.saturating_sub(freed));
        }
        Ok(())
    }

    /// Returns the memory of the member of `shard` with the least room, if any member has a limit.
    fn least_room(&self, view: &View, shard: ShardIndex) -> Option<Room> {
        let rooms = self.members.get(shard)?.iter().filter_map(|&node| {
            let health = &view.reports.get(&node)?.health;
            let reported = health.capacity_bytes.filter(|_| health.has_maxmemory);
            let capacity = self.capacities.get(&node).copied().or(reported)?;
            let original = self.copied_from.get(&node).unwrap_or(&node);
            let report = view.reports.get(original).filter(|_| !self.emptied.contains(original));
            let used = report.map_or(0, |report| report.health.memory_bytes);
            Some(Room { node, capacity, used })
        });
        rooms.min_by_key(Room::free)
    }
}

impl Room {
    fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.used)
    }
}
