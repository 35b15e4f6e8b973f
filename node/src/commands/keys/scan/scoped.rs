//! The commands on a whole database, restricted to some slots: to the home of a pinned database, or to the slots for
//! which a gateway asks this node (rule `slot-counts-once`).
//!
//! A reply covers only those slots of the scope for which this node has the wanted role while their lanes are
//! locked. The link's marker names them, and the gateway asks again for the others.

use super::{Filter, Walk, is_visible};
use crate::commands::types::cursor::{Cursor, RESTARTS_MAX};
use crate::commands::{Ctx, Outcome};
use crate::gateway::wire::{Scope, ScopeRole};
use crate::gathering::check_migrating;
use capstan_node_resp::Reply;
use capstan_node_resp::glob::{self, Case};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, Change, Effect, Lane, NodeWide};
use capstan_proto::slot::Slot;

/// Returns whether the command is restricted to some slots.
pub(in crate::commands::keys) fn applies(ctx: &Ctx<'_>) -> bool {
    ctx.session.has_scope() || home(ctx).is_some()
}

fn home(ctx: &Ctx<'_>) -> Option<Slot> {
    ctx.core.lanes().home(ctx.data.db())
}

fn scope(ctx: &Ctx<'_>) -> Option<Scope> {
    let scope = ctx.session.link_request()?.scope.clone()?;
    let has_other_target = match scope.role {
        ScopeRole::Source { target } => {
            check_migrating(&ctx.core.engine.view(), &scope.slots, target).is_err()
        }
        ScopeRole::Owner | ScopeRole::Target => false,
    };
    Some(if has_other_target { Scope { slots: SlotSet::default(), ..scope } } else { scope })
}

const fn has_role(access: Access, role: ScopeRole) -> bool {
    match role {
        ScopeRole::Owner => matches!(access, Access::Mine | Access::Following),
        ScopeRole::Source { .. } => matches!(access, Access::Migrating),
        ScopeRole::Target => matches!(access, Access::Importing),
    }
}

fn record_covered(ctx: &mut Ctx<'_>, covered: SlotSet) {
    if let Some(request) = ctx.session.link_request_mut() {
        request.covered = Some(covered);
    }
}

/// Returns the slots that the reply covers. Their lanes must be locked.
fn cover(ctx: &mut Ctx<'_>) -> Vec<Slot> {
    let Some(scope) = scope(ctx) else { return Vec::from_iter(home(ctx)) };
    let covered =
        scope.slots.slots().filter(|slot| has_role(ctx.data.lane(*slot).slot(*slot).access(), scope.role));
    let covered = Vec::from_iter(covered);
    record_covered(ctx, covered.iter().copied().collect());
    covered
}

/// `DBSIZE`. For open slots it replies with their keys, because a key may be in both shards for a moment.
pub(in crate::commands::keys) fn dbsize(ctx: &mut Ctx<'_>) -> Outcome {
    if scope(ctx).is_some_and(|scope| scope.role != ScopeRole::Owner) {
        return keys(ctx, b"*");
    }
    let (db, mut count) = (ctx.data.db(), 0);
    for slot in cover(ctx) {
        let lane = ctx.data.lane(slot);
        // A pinned database has no keys outside its home, so its count for the lane is its count for the slot.
        let pinned = slot.pinned_database().and_then(|pinned| lane.databases().get(usize::from(pinned)));
        let pinned_keys = pinned.map_or(0, |pinned| pinned.keys as usize);
        count += if db == 0 { lane.slot(slot).len().saturating_sub(pinned_keys) } else { pinned_keys };
    }
    ctx.out.count(count);
    Ok(())
}

/// `KEYS pattern`
pub(super) fn keys(ctx: &mut Ctx<'_>, pattern: &[u8]) -> Outcome {
    let (db, now) = (ctx.data.db(), ctx.now);
    let (mut found, mut bulks) = (0, Reply::over(Vec::new(), ctx.out.resp()));
    for slot in cover(ctx) {
        for entry in ctx.data.lane(slot).slot(slot).entries().filter(|entry| is_visible(entry, db, now)) {
            if pattern == b"*" || glob::matches(pattern, entry.key(), Case::Exact) {
                bulks.bulk(entry.key());
                found += 1;
            }
        }
    }
    ctx.out.array(found);
    ctx.out.raw(bulks.bytes());
    Ok(())
}

/// `RANDOMKEY`. Searches from a random bucket of a random slot that has entries.
pub(super) fn randomkey(ctx: &mut Ctx<'_>) -> Outcome {
    let (db, now, random) = (ctx.data.db(), ctx.now, ctx.core.engine.env.random.u64());
    let mut slots = cover(ctx);
    slots.retain(|slot| !ctx.data.lane(*slot).slot(*slot).is_empty());
    let first = random as u32 as usize % slots.len().max(1);
    slots.rotate_left(first);
    for slot in slots {
        let table = ctx.data.lane(slot).slot(slot).table();
        let buckets = table.occupied_buckets();
        let start = buckets.start + (random >> 32) as usize % buckets.len().max(1);
        let mut entries =
            (start..buckets.end).chain(buckets.start..start).filter_map(|at| table.get_bucket(at));
        if let Some(entry) = entries.find(|entry| is_visible(entry, db, now)) {
            ctx.out.bulk(entry.key());
            return Ok(());
        }
    }
    ctx.out.null();
    Ok(())
}

/// `SCAN cursor ...`. The cursor's place is the number of its slot, so that a call can go on through the
/// consecutive slots of one shard. An open slot is read in one call, because its keys change their node.
pub(super) fn scan(ctx: &mut Ctx<'_>, mut cursor: Cursor, filter: Filter<'_>) -> Outcome {
    let bulks = Reply::over(Vec::new(), ctx.out.resp());
    let mut walk = Walk { filter, db: ctx.data.db(), now: ctx.now, seen: 0, probes: 0, found: 0, bulks };
    if let Some(home) = home(ctx) {
        let start = if cursor.place == home.number() { cursor } else { Cursor::at(home.number()) };
        cursor = walk.visit(ctx.data.lane(home), home, start);
        cursor = if cursor.place == home.number() { cursor } else { Cursor::default() };
    } else if let Some(scope) = scope(ctx) {
        let first = Slot::new(cursor.place).filter(|slot| scope.slots.has(*slot));
        let mut covered = SlotSet::default();
        while let Some(slot) = Slot::new(cursor.place).filter(|_| first.is_some() && !walk.is_over()) {
            let lane = ctx.data.visit(ctx.core.lanes().of(slot));
            let Some(lane) = lane.filter(|lane| has_role(lane.slot(slot).access(), scope.role)) else {
                break;
            };
            covered.add(first.unwrap_or(slot));
            if scope.role != ScopeRole::Owner {
                cursor =
                    walk.visit(lane, slot, Cursor { restarts: RESTARTS_MAX, ..Cursor::at(cursor.place) });
                break;
            }
            cursor = walk.visit(lane, slot, cursor);
        }
        if !covered.is_empty() {
            ctx.data.ignore_busy_lane();
        }
        record_covered(ctx, covered);
    }
    walk.write_reply(ctx.out, cursor);
    Ok(())
}

/// Applies `flush` to the covered slots and returns `true`. If they are all the slots that this node serves, does
/// nothing and returns `false`, so that the caller can use the faster node-wide flush.
pub(in crate::commands::keys) fn flush(ctx: &mut Ctx<'_>, flush: NodeWide) -> bool {
    if let Some(slot) = home(ctx) {
        let (db, change) = (ctx.data.db(), Change::Key(KeyChange::ClearDatabase));
        ctx.data.lane(slot).apply(&Effect { slot, db, key: b"", change });
        return true;
    }
    let covered = cover(ctx);
    let served = Slot::all().filter(|slot| ctx.data.lane(*slot).slot(*slot).access().is_served()).count();
    if covered.len() == served {
        return false;
    }
    let layout = ctx.core.lanes().layout();
    for slot in covered {
        let lane = ctx.data.lane(slot);
        if lane.slot(slot).access() != Access::Mine {
            delete_keys(lane, slot, flush);
        } else if let Some(effect) = flush.on_slot(slot, layout).filter(|_| !lane.slot(slot).is_empty()) {
            lane.apply(&effect);
        }
    }
    true
}

/// Flushes an open slot key by key, because MIGRATE keeps track of single keys.
fn delete_keys(lane: &mut Lane, slot: Slot, flush: NodeWide) {
    let entries = lane.slot(slot).entries().filter(|entry| flush == NodeWide::FlushAll || entry.db() == 0);
    let keys: Vec<(u8, Box<[u8]>)> = entries.map(|entry| (entry.db(), entry.key().into())).collect();
    for (db, key) in &keys {
        lane.apply(&Effect { slot, db: *db, key, change: Change::DELETE });
    }
}
