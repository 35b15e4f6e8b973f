//! The CLUSTER subcommands for the keys of a slot on this node: COUNTKEYSINSLOT, GETKEYSINSLOT, FLUSHSLOT and
//! SLOT-STATS.
//!
//! COUNTKEYSINSLOT and GETKEYSINSLOT leave out expired keys, because a tool that moves a slot key by key
//! repeats them until the slot is empty.

use super::super::{Args, Ctx, Outcome};
use crate::metrics::slot_load::Load;
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;
use capstan_node_store::{Change, Databases, Effect, Lane, SlotTable, StoredEntry};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use std::cmp::Reverse;

fn slot_argument(text: &[u8]) -> Result<Option<Slot>, Error> {
    let number = parse_int(text).ok_or(Error::NotInteger)?;
    Ok(u16::try_from(number).ok().and_then(Slot::new))
}

fn live_entries(table: &SlotTable, db: u8, now: UnixMs) -> impl Iterator<Item = &StoredEntry> {
    table.entries().filter(move |entry| entry.db() == db && !Lane::has_expired(entry, now))
}

/// `CLUSTER COUNTKEYSINSLOT slot`
pub(super) fn count(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let slot = slot_argument(args.at(2))?.ok_or_else(|| Error::err("Invalid slot"))?;
    let (db, now) = (ctx.session.db, ctx.now);
    let Some(lane) = ctx.data.visit(ctx.core.lanes().of(slot)) else { return Ok(()) };
    let others = match ctx.core.lanes().layout() {
        Databases::Pinned => db != 0 || ctx.core.lanes().occupant(slot).is_some(),
        Databases::ByName(_) => {
            lane.databases().iter().enumerate().any(|(n, count)| n != usize::from(db) && count.keys > 0)
        }
    };
    let table = lane.slot(slot);
    // Scan the entries only if some may have expired, or may belong to another database.
    let keys =
        if others || table.expiring() > 0 { live_entries(table, db, now).count() } else { table.len() };
    ctx.out.count(keys);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT slot count`
pub(super) fn get(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let slot = slot_argument(args.at(2))?;
    let most = parse_int(args.at(3)).ok_or(Error::NotInteger)?;
    let (Some(slot), Ok(most)) = (slot, usize::try_from(most)) else {
        return Err(Error::err("Invalid slot or number of keys"));
    };
    let (db, now) = (ctx.session.db, ctx.now);
    let Some(lane) = ctx.data.visit(ctx.core.lanes().of(slot)) else { return Ok(()) };
    let keys: Vec<&[u8]> = live_entries(lane.slot(slot), db, now).take(most).map(StoredEntry::key).collect();
    ctx.out.array(keys.len());
    keys.into_iter().for_each(|key| ctx.out.bulk(key));
    Ok(())
}

/// `CLUSTER FLUSHSLOT slot [ASYNC | SYNC]`. Deletes key by key, so that WATCH, client-side caches and
/// subscribers are notified of each key.
pub(super) fn flush(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let slot =
        slot_argument(args.at(2)).ok().flatten().ok_or_else(|| Error::err("Invalid or out of range slot"))?;
    if args.len() > 4 || (args.len() == 4 && !args.is(3, "ASYNC") && !args.is(3, "SYNC")) {
        return Err(Error::Syntax);
    }
    let lane = ctx.data.lane(slot);
    let table = lane.slot(slot);
    if !table.is_empty() && !table.access().is_served() {
        return Err(Error::err(format!("I'm not the owner of hash slot {slot}")));
    }
    let keys: Vec<(u8, Box<[u8]>)> = table.entries().map(|entry| (entry.db(), entry.key().into())).collect();
    for (db, key) in &keys {
        lane.apply(&Effect { slot, db: *db, key, change: Change::DELETE });
        lane.notify(*db, Class::GENERIC, "del", key);
    }
    ctx.out.ok();
    Ok(())
}

/// The statistics that SLOT-STATS reports for one slot.
struct Stats {
    slot: Slot,
    keys: u64,
    bytes: u64,
    load: Load,
}

/// The name of a figure in the reply, and how to read it.
type Metric = (&'static str, fn(&Stats) -> u64);

/// The metrics of SLOT-STATS. The first `SIZE_METRICS` are in every reply.
const METRICS: [Metric; 5] = [
    ("key-count", |stats| stats.keys),
    ("memory-bytes", |stats| stats.bytes),
    ("cpu-usec", |stats| stats.load.execution_nanos / 1000),
    ("network-bytes-in", |stats| stats.load.request_bytes),
    ("network-bytes-out", |stats| stats.load.reply_bytes),
];
const SIZE_METRICS: usize = 2;

/// The slots that SLOT-STATS reports on.
enum SlotSelection {
    /// The slots of an inclusive range, in slot order.
    Range(Slot, Slot),
    /// The first `limit` slots when sorted by the metric with this index in [`METRICS`].
    Top { metric: usize, limit: usize, least_first: bool },
}

impl SlotSelection {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        if args.is(2, "SLOTSRANGE") && args.len() == 5 {
            let slot = |i: usize| {
                let slot = slot_argument(args.at(i)).ok().flatten();
                slot.ok_or_else(|| Error::err("Invalid or out of range slot"))
            };
            let (first, last) = (slot(3)?, slot(4)?);
            if first > last {
                let text = format!("Start slot number {first} is greater than end slot number {last}");
                return Err(Error::err(text));
            }
            return Ok(Self::Range(first, last));
        }
        if !args.is(2, "ORDERBY") || args.len() < 4 {
            return Err(Error::Syntax);
        }
        let Some(metric) =
            METRICS.iter().position(|(name, _)| args.at(3).eq_ignore_ascii_case(name.as_bytes()))
        else {
            return Err(Error::err("Unrecognized sort metric for ORDERBY."));
        };
        let (mut most, mut least_first, mut at) = (usize::MAX, false, 4);
        let (mut orders, mut limits) = (0, 0);
        while at < args.len() {
            if args.is(at, "ASC") || args.is(at, "DESC") {
                orders += 1;
                least_first = args.is(at, "ASC");
            } else if args.is(at, "LIMIT") && at + 1 < args.len() {
                (at, limits) = (at + 1, limits + 1);
                let slots = i64::from(capstan_proto::slot::SLOTS);
                let text = format!("Limit has to lie in between 1 and {slots} (maximum number of slots).");
                most = usize::try_from(args.int_from(at, 1, &text)?).unwrap_or(usize::MAX);
                if args.int(at)? > slots {
                    return Err(Error::err(text));
                }
            } else {
                return Err(Error::Syntax);
            }
            if orders > 1 || limits > 1 {
                return Err(Error::err("Multiple filters of the same type are disallowed."));
            }
            at += 1;
        }
        Ok(Self::Top { metric, limit: most, least_first })
    }
}

/// `CLUSTER SLOT-STATS SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]`. Reports
/// only the slots that this node's shard owns.
pub(super) fn stats(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let wanted = SlotSelection::read(args)?;
    let is_enabled = ctx.core.config().shows_slot_load();
    let is_by_load = matches!(wanted, SlotSelection::Top { metric: SIZE_METRICS.., .. });
    if is_by_load && !is_enabled && !ctx.core.config().in_cluster() {
        return Err(Error::err(
            "A standalone node measures this metric only with cluster-slot-stats-enabled yes.",
        ));
    }
    let metrics = if is_enabled || is_by_load { &METRICS[..] } else { &METRICS[..SIZE_METRICS] };
    let (core, view) = (ctx.core, ctx.core.engine.view_now());
    let own = view.shard().map(|shard| shard.id);
    let mut all = Vec::new();
    for number in 0..ctx.core.lanes().count() {
        let Some(lane) = ctx.data.visit(number) else { return Ok(()) };
        let mine = lane.slots().filter(|(slot, _)| own.is_some() && view.topology().owner(*slot) == own);
        all.extend(mine.map(|(slot, table)| Stats {
            slot,
            keys: table.len() as u64,
            bytes: table.bytes() as u64,
            load: core.slot_loads.of(slot),
        }));
    }
    all.sort_unstable_by_key(|stats| stats.slot);
    match wanted {
        SlotSelection::Range(first, last) => all.retain(|stats| first <= stats.slot && stats.slot <= last),
        SlotSelection::Top { metric, limit: most, least_first } => {
            let (_, of) = METRICS[metric];
            // The sort is stable, so ties stay in slot order.
            match least_first {
                true => all.sort_by_key(of),
                false => all.sort_by_key(|stats| Reverse(of(stats))),
            }
            all.truncate(most);
        }
    }
    ctx.out.array(all.len());
    for stats in all {
        ctx.out.array(2);
        ctx.out.int(stats.slot.number().into());
        ctx.out.map(metrics.len());
        for (name, of) in metrics {
            ctx.out.bulk(name.as_bytes());
            ctx.out.int(i64::try_from(of(&stats)).unwrap_or(i64::MAX));
        }
    }
    Ok(())
}
