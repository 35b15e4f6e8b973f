//! Keyspace iteration: SCAN, BLESS SCAN, KEYS and RANDOMKEY.
//!
//! KEYS starts with all lanes locked, so its result is that of one instant. It releases each lane that it has read.
//! SCAN and RANDOMKEY avoid waiting for a lane that a long command holds: SCAN may end the call before that
//! lane, and RANDOMKEY tries another. Expired keys are skipped but not removed; that is left to the commands
//! that access them and to the background sweep.

pub(super) mod scoped;
pub(super) mod slots;

use crate::commands::framework::invoke::call::Within;
use crate::commands::types::cursor::{Cursor, NOSCORES_MISPLACED, RESTARTS_MAX, SLOT_STEPS, step_length};
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::glob::{self, Case};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::object::ValueType;
use capstan_node_store::{Access, Lane, SlotTable, StoredEntry};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::{SLOTS, Slot};

const COUNT_DEFAULT: u64 = 10;
const PROTECTED_COUNT_DEFAULT: u64 = 1024;
/// The cap on COUNT, which keeps one call below a millisecond.
const COUNT_MAX: u64 = 8192;
/// A slot whose hash table has at most this many buckets is scanned completely in one call, regardless of
/// COUNT.
const WHOLE_BUCKETS: usize = 128;
/// The base number of hash table buckets that one SCAN call may examine. Each unit of COUNT allows ten more.
const BASE_PROBES: u64 = 2048;

/// The MATCH, TYPE and COUNT options of a scan.
struct Filter<'a> {
    pattern: Option<&'a [u8]>,
    kind: TypeFilter,
    count: u64,
    /// Whether keys without protection from eviction are left out, and do not count towards `count`.
    is_for_protected: bool,
}

impl<'a> Filter<'a> {
    fn read(args: Args<'a>) -> Result<Self, Error> {
        let mut filter =
            Self { pattern: None, kind: TypeFilter::Any, count: COUNT_DEFAULT, is_for_protected: false };
        for i in (2..args.len()).step_by(2) {
            if args.is(i, "NOSCORES") && args.is(0, "SCAN") {
                return Err(Error::err(NOSCORES_MISPLACED));
            } else if i + 1 == args.len() {
                return Err(Error::Syntax);
            } else if args.is(i, "COUNT") {
                filter.count = read_count(args, i + 1)?;
            } else if args.is(i, "MATCH") {
                filter.pattern = Some(args.at(i + 1)).filter(|pattern| *pattern != b"*");
            } else if args.is(i, "TYPE") {
                let named = ValueType::all().find(|kind| args.is(i + 1, kind.name()));
                filter.kind = named.map_or(TypeFilter::None, TypeFilter::Only);
            } else if !(args.is(i, "SLOT") && args.is(0, "CLUSTERSCAN")) {
                return Err(Error::Syntax);
            }
        }
        Ok(filter)
    }
}

fn read_count(args: Args<'_>, at: usize) -> Result<u64, Error> {
    match args.int(at)? {
        count @ 1.. => Ok((count as u64).min(COUNT_MAX)),
        _ => Err(Error::Syntax),
    }
}

fn read_cursor(text: &[u8]) -> Result<Cursor, Error> {
    Cursor::parse(text).ok_or_else(|| Error::err("invalid cursor"))
}

/// The TYPE option of a scan.
#[derive(Debug, Clone, Copy)]
enum TypeFilter {
    Any,
    Only(ValueType),
    /// The type name is unknown, so no key matches.
    None,
}

impl TypeFilter {
    fn admits(self, entry: &StoredEntry) -> bool {
        match self {
            Self::Any => true,
            Self::Only(wanted) => wanted == ValueType::of(entry),
            Self::None => false,
        }
    }
}

/// The progress and the results of one scan call.
struct Walk<'a> {
    filter: Filter<'a>,
    db: u8,
    now: UnixMs,
    seen: u64,
    probes: u64,
    found: u64,
    bulks: Reply,
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    scan_from(ctx, read_cursor(args.at(1))?, Filter::read(args)?)
}

/// `BLESS SCAN cursor NO-EVICT [COUNT count]`
pub(super) fn scan_protected(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let cursor = read_cursor(args.at(2))?;
    let count = match args.len() {
        4 => PROTECTED_COUNT_DEFAULT,
        6 if args.is(4, "COUNT") => read_count(args, 5)?,
        _ => return Err(Error::Syntax),
    };
    scan_from(ctx, cursor, Filter { pattern: None, kind: TypeFilter::Any, count, is_for_protected: true })
}

fn scan_from(ctx: &mut Ctx<'_>, began: Cursor, filter: Filter<'_>) -> Outcome {
    if scoped::applies(ctx) {
        return scoped::scan(ctx, began, filter);
    }
    let mut cursor = began;
    let slots_per_lane = SLOTS / u16::try_from(ctx.core.lanes().count()).unwrap_or(1);
    let bulks = Reply::over(Vec::new(), ctx.out.resp());
    let (db, now) = (ctx.data.db(), ctx.now);
    let mut walk = Walk { filter, db, now, seen: 0, probes: 0, found: 0, bulks };
    while let Some(slot) = cursor.slot() {
        if walk.is_over() {
            break;
        }
        let number = ctx.core.lanes().of(slot);
        if ctx.core.lanes().keys_of(number, db) == 0 {
            // The lane has no keys in this database, so skip its remaining slots.
            cursor = Cursor::at((cursor.place / slots_per_lane + 1) * slots_per_lane);
            walk.probes += 1;
            continue;
        }
        let Some(lane) = ctx.data.visit(number) else {
            if cursor == began {
                return Ok(());
            }
            // The lane is busy. Reply with the keys found so far; the next call starts at this lane.
            ctx.data.ignore_busy_lane();
            break;
        };
        cursor = walk.visit(lane, slot, cursor);
    }
    walk.write_reply(ctx.out, cursor);
    Ok(())
}

impl Walk<'_> {
    fn write_reply(&self, out: &mut Reply, cursor: Cursor) {
        out.array(2);
        out.bulk(itoa::Buffer::new().format(cursor.encode()).as_bytes());
        out.array(usize::try_from(self.found).unwrap_or(usize::MAX));
        out.raw(self.bulks.bytes());
    }

    fn is_over(&self) -> bool {
        self.seen >= self.filter.count || self.probes >= BASE_PROBES + 10 * self.filter.count
    }

    /// Scans `slot` from `cursor`, and returns the cursor at which to continue.
    fn visit(&mut self, lane: &Lane, slot: Slot, cursor: Cursor) -> Cursor {
        let next = Cursor::at(cursor.place + 1);
        // Skipping a slot does not count toward the call's limits, because skipping all slots takes less than
        // 0.1 ms.
        let lacks_protected = self.filter.is_for_protected && lane.protected_count(slot).keys == 0;
        if lane.slot(slot).is_empty() || lacks_protected || !readable(lane.slot(slot)) {
            return next;
        }
        let (table, tag) = (lane.slot(slot).table(), lane.layout_tag(slot));
        let moved = cursor.step != 0 && cursor.tag != tag;
        let restarts = if moved { (cursor.restarts + 1).min(RESTARTS_MAX) } else { cursor.restarts };
        let first_step = if moved { 0 } else { usize::from(cursor.step) };
        let buckets = table.num_buckets();
        let length = step_length(buckets, SLOT_STEPS);
        let whole = buckets <= WHOLE_BUCKETS || restarts == RESTARTS_MAX;
        for step in first_step..buckets.div_ceil(length) {
            if !whole && self.is_over() {
                return Cursor { place: cursor.place, restarts, tag, step: step as u16 };
            }
            for entry in (step * length..(step + 1) * length).filter_map(|bucket| table.get_bucket(bucket)) {
                self.consider(entry);
            }
            self.probes += length as u64;
        }
        next
    }

    fn consider(&mut self, entry: &StoredEntry) {
        if self.filter.is_for_protected && !entry.is_protected() {
            return;
        }
        self.seen += 1;
        let wanted = self.filter.kind.admits(entry)
            && is_visible(entry, self.db, self.now)
            && self.filter.pattern.is_none_or(|pattern| glob::matches(pattern, entry.key(), Case::Exact));
        if wanted {
            self.bulks.bulk(entry.key());
            self.found += 1;
        }
    }
}

/// `KEYS pattern`
pub(super) fn keys(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let pattern = args.at(1);
    if scoped::applies(ctx) {
        return scoped::keys(ctx, pattern);
    }
    let (db, now) = (ctx.data.db(), ctx.now);
    let (mut found, mut bulks) = (0, Reply::over(Vec::new(), ctx.out.resp()));
    for number in 0..ctx.core.lanes().count() {
        let Some(lane) = ctx.data.visit(number) else { return Ok(()) };
        for entry in entries(lane) {
            if is_visible(entry, db, now)
                && (pattern == b"*" || glob::matches(pattern, entry.key(), Case::Exact))
            {
                bulks.bulk(entry.key());
                found += 1;
            }
        }
        if ctx.within == Within::Connection {
            ctx.data.release_lane(number);
        }
    }
    ctx.out.array(found);
    ctx.out.raw(bulks.bytes());
    Ok(())
}

/// `RANDOMKEY`. Picks a random position among all entries, and returns the next key from there that is in
/// this database.
pub(super) fn randomkey(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if scoped::applies(ctx) {
        return scoped::randomkey(ctx);
    }
    let (db, now) = (ctx.data.db(), ctx.now);
    let keys_by_lane: Vec<u64> = ctx.core.lanes().by_lane(db.into()).map(|database| database.keys).collect();
    let total: u64 = keys_by_lane.iter().sum();
    let mut wanted = if total == 0 { 0 } else { ctx.core.engine.env.random.u64() % total };
    let first = keys_by_lane.iter().position(|&keys| {
        let here = wanted < keys;
        wanted -= if here { 0 } else { keys };
        here
    });
    let start = ctx.core.engine.env.random.u64();
    for number in (0..keys_by_lane.len()).map(|i| (first.unwrap_or(0) + i) % keys_by_lane.len()) {
        if keys_by_lane[number] == 0 {
            continue;
        }
        let Some(lane) = ctx.data.visit(number) else { continue };
        if let Some(key) = random_entry(lane, db, now, start) {
            ctx.out.bulk(key);
            ctx.data.ignore_busy_lane();
            return Ok(());
        }
    }
    // If a lane was busy, this reply is discarded and the command is retried, because that lane may have a
    // key.
    ctx.out.null();
    Ok(())
}

/// Returns the first unexpired key of database `db` in `lane`, searching from a position chosen by `random`.
fn random_entry(lane: &Lane, db: u8, now: UnixMs, random: u64) -> Option<&[u8]> {
    let total: usize = lane.slots().map(|(_, slot)| slot.len()).sum();
    let mut skip = usize::try_from(random % total.max(1) as u64).unwrap_or(0);
    let all: Vec<(Slot, &SlotTable)> = lane.slots().collect();
    let begin = all.iter().position(|(_, slot)| {
        let here = skip < slot.len();
        skip -= if here { 0 } else { slot.len() };
        here
    })?;
    // Start at a random bucket of the first slot, and visit that slot's earlier buckets last.
    let entered = (random >> 32) as usize;
    for i in 0..=all.len() {
        let (_, slot) = all[(begin + i) % all.len()];
        if !readable(slot) {
            continue;
        }
        let buckets = slot.table().occupied_buckets();
        let start = buckets.start + entered % buckets.len().max(1);
        let range = match i {
            0 => start..buckets.end,
            _ if i == all.len() => buckets.start..start,
            _ => buckets,
        };
        let mut entries = range.filter_map(|bucket| slot.table().get_bucket(bucket));
        if let Some(entry) = entries.find(|entry| is_visible(entry, db, now)) {
            return Some(entry.key());
        }
    }
    None
}

/// Iterates over the entries of the readable slots in `lane`.
fn entries(lane: &Lane) -> impl Iterator<Item = &StoredEntry> {
    lane.slots().filter(|(_, slot)| readable(slot)).flat_map(|(_, slot)| slot.entries())
}

/// Returns whether a scan includes the keys of `slot`. Paused slots are included: a pause delays only
/// commands that name a key, so a scan runs during it, and must not mistake those slots for empty ones.
fn readable(slot: &SlotTable) -> bool {
    slot.access().serves_reads() || matches!(slot.access(), Access::Paused | Access::Replica)
}

fn is_visible(entry: &StoredEntry, db: u8, now: UnixMs) -> bool {
    entry.db() == db && !Lane::has_expired(entry, now)
}
