//! DFLYCLUSTER's commands about the slots of this node: GETSLOTINFO, FLUSHSLOTS and SLOT-MIGRATION-STATUS.

use super::require_admin_port;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;
use capstan_node_store::{Change, Effect};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::layout::{LayoutPlan, PlannedMove, Progress};
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::Topology;

fn slot(text: &[u8]) -> Result<Slot, Error> {
    let number = parse_int(text).ok_or(Error::NotInteger)?;
    u16::try_from(number).ok().and_then(Slot::new).ok_or_else(|| Error::err("Invalid slot id"))
}

fn range(first: &[u8], last: &[u8]) -> Result<SlotRange, Error> {
    let range = SlotRange { first: slot(first)?, last: slot(last)? };
    if range.first > range.last {
        return Err(Error::err(format!("Invalid slot range: {range} starts after its end")));
    }
    Ok(range)
}

/// Returns the key count and the memory in bytes of every slot, indexed by slot number. Returns `None` if a
/// long command holds a lane; the calling command then runs again later.
fn sizes(ctx: &mut Ctx<'_>) -> Option<Vec<(usize, usize)>> {
    let mut sizes = vec![(0, 0); SLOTS.into()];
    for number in 0..ctx.core.lanes().count() {
        for (slot, table) in ctx.data.visit(number)?.slots().filter(|(_, table)| !table.is_empty()) {
            sizes[slot.index()] = (table.len(), table.bytes());
        }
    }
    Some(sizes)
}

/// `DFLYCLUSTER GETSLOTINFO SLOTS slot|first-last [...]`. Reads and writes are not counted per slot, but
/// their fields are sent as zeros because clients parse the reply by position.
pub(super) fn info(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    require_admin_port(ctx)?;
    if !args.is(2, "SLOTS") {
        return Err(Error::Syntax);
    }
    let mut slots = Vec::new();
    for word in args.from(3) {
        let (first, last) = match word.iter().rposition(|byte| *byte == b'-') {
            Some(dash @ 1..) => (&word[..dash], &word[dash + 1..]),
            Some(0) | None => (word, word),
        };
        slots.extend(range(first, last)?.slots());
        if slots.len() > SLOTS.into() {
            return Err(Error::err(format!("GETSLOTINFO takes at most {SLOTS} slots")));
        }
    }
    let Some(sizes) = sizes(ctx) else { return Ok(()) };
    ctx.out.array(slots.len());
    for slot in slots {
        let (keys, bytes) = sizes[slot.index()];
        ctx.out.array(9);
        ctx.out.int(slot.number().into());
        for (name, value) in
            [("key_count", keys), ("total_reads", 0), ("total_writes", 0), ("memory_bytes", bytes)]
        {
            ctx.out.bulk(name.as_bytes());
            ctx.out.count(value);
        }
    }
    Ok(())
}

/// Returns the slots that `shard` is migrating away or is about to. FLUSHSLOTS refuses them, because a script
/// written for Dragonfly would mistake their keys for leftovers and flush them.
fn leaving(topology: &Topology, shard: ShardId) -> Vec<SlotRange> {
    let plan =
        topology.layout.iter().filter(|plan| plan.is_active()).flat_map(|plan| plan.misplaced(topology));
    let planned = plan.filter(|((from, _), _)| *from == Some(shard)).flat_map(|(_, runs)| runs);
    let migrations = topology.migrations.values().filter(|migration| migration.id.source == shard);
    let migrating = migrations.flat_map(|migration| migration.slots.iter().copied());
    let open = topology.open.keys().map(|(slot, _)| SlotRange { first: *slot, last: *slot });
    planned.chain(migrating).chain(open).filter(|run| topology.owner(run.first) == Some(shard)).collect()
}

/// `DFLYCLUSTER FLUSHSLOTS start end [...]`. Deletes key by key, so that replicas, WATCH and subscribers see
/// each deletion. Slots that this node does not serve are skipped, because their keys may be migrating to
/// this node.
pub(super) fn flush(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    require_admin_port(ctx)?;
    if !args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let ranges = (2..args.len()).step_by(2).map(|at| range(args.at(at), args.at(at + 1)));
    let mut ranges = ranges.collect::<Result<Vec<_>, _>>()?;
    ranges.sort_unstable();
    let view = ctx.core.engine.view_now();
    let leaving = view.shard().map(|shard| leaving(view.topology(), shard.id)).unwrap_or_default();
    if let Some(run) =
        leaving.iter().find(|run| ranges.iter().any(|it| it.first <= run.last && run.first <= it.last))
    {
        return Err(Error::err(format!(
            "Nothing was deleted: this shard is still moving {run} to another one, which would lose the keys too. They are freed \
             here when the move has finished"
        )));
    }
    // The ranges may overlap; `next` ensures that each slot is visited once.
    let mut next = 0;
    for range in ranges {
        for slot in (range.first.number().max(next)..=range.last.number()).filter_map(Slot::new) {
            let lane = ctx.data.lane(slot);
            let table = lane.slot(slot);
            if !table.access().is_served() {
                continue;
            }
            let keys: Vec<(u8, Box<[u8]>)> =
                table.entries().map(|entry| (entry.db(), entry.key().into())).collect();
            for (db, key) in &keys {
                lane.apply(&Effect { slot, db: *db, key, change: Change::DELETE });
                lane.notify(*db, Class::GENERIC, "del", key);
            }
        }
        next = next.max(range.last.number() + 1);
    }
    ctx.out.ok();
    Ok(())
}

/// `DFLYCLUSTER SLOT-MIGRATION-STATUS [node-id]`. Lists this shard's migrations from the last DFLYCLUSTER
/// CONFIG, including finished ones: scripts wait for FINISHED, and rely on the next configuration to clear
/// the list.
pub(super) fn migrations(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    require_admin_port(ctx)?;
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    let Some(sizes) = sizes(ctx) else { return Ok(()) };
    let view = ctx.core.engine.view_now();
    let (topology, own) = (view.topology(), view.shard().map(|shard| shard.id));
    let Some(plan) = topology.layout.as_deref() else {
        ctx.out.array(0);
        return Ok(());
    };
    let is_wanted = |peer: NodeId| args.len() == 2 || args.is(2, &peer.to_string());
    let mut shown = Vec::new();
    for planned in &plan.moves {
        for (side, direction) in [(0, "out"), (1, "in")] {
            // Match by shard. If this node is in no shard, as after the migration's source shard was removed,
            // match by node id instead.
            let is_own =
                Some(planned.shards[side]) == own || own.is_none() && planned.primaries[side] == view.me();
            if is_own && is_wanted(planned.primaries[1 - side]) {
                shown.push((direction, planned.primaries[1 - side], planned));
            }
        }
    }
    ctx.out.array(shown.len());
    for (direction, peer, planned) in shown {
        let (state, error) = state(topology, plan, planned);
        ctx.out.array(6);
        for text in [direction, &peer.to_string(), state] {
            ctx.out.bulk(text.as_bytes());
        }
        ctx.out
            .count(planned.slots.iter().flat_map(SlotRange::slots).map(|slot| sizes[slot.index()].0).sum());
        ctx.out.bulk(error.as_bytes());
        let ranges: Vec<String> =
            planned.slots.iter().map(|run| format!("[{}, {}]", run.first, run.last)).collect();
        ctx.out.bulk(ranges.join(", ").as_bytes());
    }
    Ok(())
}

/// Returns a migration's state as Dragonfly names it, and its error text, which is `0` if there is no error.
fn state<'p>(topology: &Topology, plan: &'p LayoutPlan, planned: &PlannedMove) -> (&'static str, &'p str) {
    let mut slots = planned.slots.iter().flat_map(SlotRange::slots);
    let has_arrived = slots.all(|slot| topology.owner(slot) == Some(planned.shards[1]));
    let migration =
        topology.migrations.values().find(|it| [Some(it.id.source), it.target] == planned.shards.map(Some));
    let is_named = |why: &str| {
        migration.is_some_and(|it| {
            why.starts_with(&format!("migration {} is stalled", topology.migration_name(it.id)))
        })
    };
    let mut primaries =
        planned.shards.iter().filter_map(|id| topology.nodes.get(&topology.shards.get(id)?.primary));
    let runs = migration.is_some() && !primaries.any(|row| row.is_failed());
    match &plan.progress {
        _ if has_arrived => ("FINISHED", "0"),
        Progress::Done => ("FINISHED", "0"),
        Progress::Stopped => ("FATAL", "an operator has stopped this configuration: send it again to resume"),
        Progress::Stalled(why) if is_named(why) => ("ERROR", why),
        Progress::Running | Progress::Stalled(_) if runs => ("SYNC", "0"),
        Progress::Running => ("CONNECTING", "0"),
        Progress::Stalled(why) => ("ERROR", why),
    }
}
