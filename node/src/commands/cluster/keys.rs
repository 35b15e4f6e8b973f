//! The CLUSTER subcommands for the keys of a slot on this node: COUNTKEYSINSLOT, GETKEYSINSLOT, FLUSHSLOT and
//! SLOT-STATS.
//!
//! COUNTKEYSINSLOT and GETKEYSINSLOT leave out expired keys, because a tool that moves a slot key by key
//! repeats them until the slot is empty.

use super::super::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;
use capstan_node_store::{Change, Effect, Entry, Lane, SlotTable};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use std::cmp::Reverse;

fn slot_argument(text: &[u8]) -> Result<Option<Slot>, Error> {
    let number = parse_int(text).ok_or(Error::NotInteger)?;
    Ok(u16::try_from(number).ok().and_then(Slot::new))
}

fn live_entries(table: &SlotTable, db: u8, now: UnixMs) -> impl Iterator<Item = &Entry> {
    table.entries().filter(move |entry| entry.db() == db && !Lane::has_expired(entry, now))
}

/// `CLUSTER COUNTKEYSINSLOT slot`
pub(super) fn count(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let slot = slot_argument(args.at(2))?.ok_or_else(|| Error::err("Invalid slot"))?;
    let (db, now) = (ctx.session.db, ctx.now);
    let Some(lane) = ctx.data.visit(ctx.core.lanes().of(slot)) else { return Ok(()) };
    let others = lane.databases().iter().enumerate().any(|(n, count)| n != usize::from(db) && count.keys > 0);
    let table = lane.slot(slot);
    // Scan the entries only if some may have expired, or may belong to another database of a standalone node.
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
    let keys: Vec<&[u8]> = live_entries(lane.slot(slot), db, now).take(most).map(Entry::key).collect();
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
}

/// A sort key for ORDERBY.
type Metric = fn(&Stats) -> u64;

/// The slots that SLOT-STATS reports on.
enum SlotSelection {
    /// The slots of an inclusive range, in slot order.
    Range(Slot, Slot),
    /// The first `limit` slots when sorted by `metric`.
    Top { metric: Metric, limit: usize, least_first: bool },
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
        let metrics: [(&str, Metric); 2] =
            [("KEY-COUNT", |stats| stats.keys), ("MEMORY-BYTES", |stats| stats.bytes)];
        let Some((_, of)) = metrics.into_iter().find(|(name, _)| args.is(3, name)) else {
            return Err(Error::err("Unrecognized sort metric for ORDERBY."));
        };
        let (mut most, mut least_first, mut at) = (usize::MAX, false, 4);
        while at < args.len() {
            if args.is(at, "ASC") || args.is(at, "DESC") {
                least_first = args.is(at, "ASC");
            } else if args.is(at, "LIMIT") && at + 1 < args.len() {
                at += 1;
                let slots = i64::from(capstan_proto::slot::SLOTS);
                let text = format!("Limit has to lie in between 1 and {slots} (maximum number of slots).");
                most = usize::try_from(args.int_from(at, 1, &text)?).unwrap_or(usize::MAX);
                if args.int(at)? > slots {
                    return Err(Error::err(text));
                }
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(Self::Top { metric: of, limit: most, least_first })
    }
}

/// `CLUSTER SLOT-STATS SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]`. Reports
/// only the slots that this node's shard owns.
pub(super) fn stats(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let wanted = SlotSelection::read(args)?;
    let view = ctx.core.engine.view_now();
    let own = view.shard().map(|shard| shard.id);
    let mut all = Vec::new();
    for number in 0..ctx.core.lanes().count() {
        let Some(lane) = ctx.data.visit(number) else { return Ok(()) };
        let mine = lane.slots().filter(|(slot, _)| own.is_some() && view.topology().owner(*slot) == own);
        all.extend(mine.map(|(slot, table)| Stats {
            slot,
            keys: table.len() as u64,
            bytes: table.bytes() as u64,
        }));
    }
    all.sort_unstable_by_key(|stats| stats.slot);
    match wanted {
        SlotSelection::Range(first, last) => all.retain(|stats| first <= stats.slot && stats.slot <= last),
        SlotSelection::Top { metric: of, limit: most, least_first } => {
            // The sort is stable, so ties stay in slot order.
            match least_first {
                true => all.sort_by_key(of),
                false => all.sort_by_key(|stats| Reverse(of(stats))),
            }
            all.truncate(most);
        }
    }
    ctx.out.array(all.len());
    for Stats { slot, keys, bytes } in all {
        ctx.out.array(2);
        ctx.out.int(slot.number().into());
        ctx.out.map(2);
        for (name, value) in [("key-count", keys), ("memory-bytes", bytes)] {
            ctx.out.bulk(name.as_bytes());
            ctx.out.int(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
    Ok(())
}
