//! Refuses a plan whose keys, with their search indexes, do not fit on the shards that are to get them.
//!
//! The target of a migration enforces its limit itself. This check only keeps a plan from starting a migration that would
//! wait forever. It is also the only one for keys that move one by one, which their target stores like any write.

use super::plan::{Plan, members};
use super::step::Step;
use crate::admin::client::Client;
use crate::admin::view::View;
use crate::output::{self, Ended};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time within which a node reports a change of its memory limit.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The keys of some slots that go from one shard to another.
struct Transfer {
    from: ShardId,
    to: ShardId,
    slots: BTreeSet<Slot>,
}

/// Fails if a shard would exceed `maxmemory` at some step of `plan`. Slots of a primary that does not answer count as empty.
pub(super) async fn require(client: &mut Client, plan: &Plan<'_>) -> Result<(), Ended> {
    if require_as_reported(client, plan, plan.view).await.is_ok() {
        return Ok(());
    }
    // The reports may be older than a limit that has just been raised.
    tokio::time::sleep(REPORT_DELAY).await;
    let later = View::fetch(client).await?;
    require_as_reported(client, plan, &later).await
}

async fn require_as_reported(client: &mut Client, plan: &Plan<'_>, reported: &View) -> Result<(), Ended> {
    // A migration that has begun has been admitted by its target.
    let has_begun =
        |it: &Transfer| it.slots.first().is_some_and(|slot| plan.view.topology.migration_of(*slot).is_some());
    let transfers = Vec::from_iter(plan.steps.iter().filter_map(transfer).filter(|it| !has_begun(it)));
    let mut rooms = BTreeMap::from_iter(
        transfers.iter().filter_map(|it| Some((it.to, room_bytes(plan, reported, it.to)?))),
    );
    if rooms.is_empty() || plan.changes_wanted("maxmemory") {
        return Ok(());
    }
    let primary = |shard| plan.view.topology.shards.get(&shard).map(|row| row.primary);
    let sources = BTreeSet::from_iter(transfers.iter().filter_map(|it| primary(it.from)));
    let question = v1::SlotLoadQuestion { duration_ms: 0, lists_foreign_slots: true };
    let answers = client.inspector().await?.ask_each(Vec::from_iter(sources), question).await;
    let answers =
        BTreeMap::from_iter(answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))));
    let bytes = |transfer: &Transfer| -> u64 {
        let slots =
            primary(transfer.from).and_then(|node| answers.get(&node)).into_iter().flat_map(|it| &it.slots);
        let is_moved = |it: &&v1::SlotLoad| {
            u16::try_from(it.slot).ok().and_then(Slot::new).is_some_and(|slot| transfer.slots.contains(&slot))
        };
        slots.filter(is_moved).map(|it| it.memory_bytes + it.index_bytes).sum()
    };
    for transfer in &transfers {
        let needed = bytes(transfer);
        if let Some((node, room)) = rooms.get_mut(&transfer.to) {
            *room = room.checked_sub(needed).ok_or_else(|| refusal(plan.view, *node, needed, *room))?;
        }
        rooms.entry(transfer.from).and_modify(|(_, room)| *room += needed);
    }
    Ok(())
}

fn transfer(step: &Step) -> Option<Transfer> {
    if let Step::Move { from: Some(from), to, slots } = step {
        return Some(Transfer { from: *from, to: *to, slots: slots.clone() });
    }
    let Step::Gather { slot, from, to, .. } = step else { return None };
    Some(Transfer { from: *from, to: *to, slots: [*slot].into() })
}

/// Returns the member of `shard` with the least room under its `maxmemory`, and that room. Members that the plan
/// removes do not count.
fn room_bytes(plan: &Plan<'_>, reported: &View, shard: ShardId) -> Option<(NodeId, u64)> {
    let view = plan.view;
    let founder = plan.steps.iter().filter_map(|step| {
        let Step::CreateShard { node, shard: created } = step else { return None };
        (*created == shard).then_some(*node)
    });
    let nodes = view.topology.shards.get(&shard).into_iter().flat_map(members).chain(founder);
    let staying = nodes.filter(|node| !plan.steps.contains(&Step::Leave { node: *node }));
    let rooms = staying.filter_map(|node| {
        let health =
            reported.reports.get(&node).map(|report| &report.health).filter(|it| it.has_maxmemory)?;
        Some((node, health.capacity_bytes?.saturating_sub(health.memory_bytes)))
    });
    rooms.min_by_key(|(_, room)| *room)
}

fn refusal(view: &View, node: NodeId, needed: u64, room: u64) -> Ended {
    Ended::refused(format!(
        "nothing was done: {} would get {} of keys and indexes, but its maxmemory leaves room for {}. Raise maxmemory, or \
         pass --allow-eviction if its maxmemory-policy may evict keys to make room",
        view.address(node),
        output::bytes(needed),
        output::bytes(room)
    ))
}
