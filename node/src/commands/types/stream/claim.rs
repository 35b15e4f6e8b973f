//! Commands that claim pending entries: XCLAIM, XAUTOCLAIM.

use super::group::ConsumerRef;
use super::{
    Edit, ids, int_or, name_at, next_delivery_count, no_key_or_group, typed, with_group, write_id,
    write_record,
};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::events::Class;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Delivery, Id, Progress};

/// XAUTOCLAIM examines up to COUNT times this many pending entries.
const ATTEMPTS_PER_ENTRY: usize = 10;
const COUNT_DEFAULT: usize = 100;
const COUNT_MAX: i64 = i64::MAX / 16;

/// The consumer, options and results of one XCLAIM or XAUTOCLAIM.
struct Claim<'a> {
    member: ConsumerRef<'a>,
    now: u64,
    idle_min: u64,
    /// The delivery time that a claimed entry gets.
    time: u64,
    /// The delivery count that a claimed entry gets, if RETRYCOUNT is given.
    count: Option<u64>,
    force: bool,
    just_id: bool,
    /// The IDs claimed so far.
    claimed: Vec<Id>,
    /// The IDs that were pending although their entries have been deleted from the stream.
    deleted: Vec<Id>,
}

impl<'a> Claim<'a> {
    fn new(args: Args<'a>, now: u64, not_a_time: &str) -> Result<Self, Error> {
        Ok(Self {
            member: ConsumerRef { group: args.at(2), name: name_at(args, 3)? },
            now,
            idle_min: u64::try_from(int_or(args, 4, not_a_time)?).unwrap_or(0),
            time: now,
            count: None,
            force: false,
            just_id: false,
            claimed: Vec::new(),
            deleted: Vec::new(),
        })
    }

    /// Reads the options of XCLAIM, and returns its LASTID.
    fn read_options(&mut self, args: Args<'_>, mut at: usize) -> Result<Id, Error> {
        let (mut last, now) = (Id::MIN, self.now);
        let not_after_now = |time: i64| u64::try_from(time).map_or(now, |time| time.min(now));
        while at < args.len() {
            let has = |word| args.is(at, word) && at + 1 < args.len();
            let number = |word| int_or(args, at + 1, &format!("Invalid {word} option argument for XCLAIM"));
            let is_flag = args.is(at, "FORCE") || args.is(at, "JUSTID");
            if is_flag {
                self.force |= args.is(at, "FORCE");
                self.just_id |= args.is(at, "JUSTID");
            } else if has("IDLE") {
                self.time = not_after_now((now as i64).saturating_sub(number("IDLE")?));
            } else if has("TIME") {
                self.time = not_after_now(number("TIME")?);
            } else if has("RETRYCOUNT") {
                self.count = u64::try_from(number("RETRYCOUNT")?).ok();
            } else if has("LASTID") {
                last = ids::exact(args.at(at + 1))?;
            } else {
                let option = String::from_utf8_lossy(args.at(at));
                return Err(Error::err(format!("Unrecognized XCLAIM option '{option}'")));
            }
            at += if is_flag { 1 } else { 2 };
        }
        Ok(last)
    }

    /// Transfers the pending entry `id` to the consumer, if it has been idle long enough. If the entry has
    /// been deleted from the stream, removes it from the pending list instead.
    fn take(&mut self, edit: &mut Edit<'_, '_>, id: Id) {
        let ConsumerRef { group, name } = self.member;
        let Some((stream, found)) = with_group(edit.view(), group) else { return };
        let pending = found.pending().get(&id);
        if stream.entries.get(id).is_none() {
            if pending.is_some() {
                edit.apply(Change::Acknowledge { group, ids: &[id.raw()] });
                self.deleted.push(id);
            }
            return;
        }
        let before = match pending {
            Some(it) if it.owner().is_some() && self.now.saturating_sub(it.delivered()) < self.idle_min => {
                return;
            }
            Some(it) => it.delivery.count,
            None if self.force => 1,
            None => return,
        };
        let count = self.count.unwrap_or(if self.just_id { before } else { next_delivery_count(before) });
        let delivery = Delivery { time: self.time, count };
        edit.apply(Change::Deliver { group, owner: Some(name), delivery, ids: &[id.raw()] });
        self.claimed.push(id);
    }

    /// Writes the array of claimed entries, and updates the consumer's activity times.
    fn finish(&self, edit: &mut Edit<'_, '_>, out: &mut Reply) {
        self.member.record_attempt(edit, self.now, !self.claimed.is_empty());
        let stream = edit.view().filter(|_| !self.just_id);
        out.array(self.claimed.len());
        for id in &self.claimed {
            match stream.and_then(|stream| stream.entries.get(*id)) {
                Some(record) => write_record(out, record, 0),
                None => write_id(out, *id),
            }
        }
    }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (group, now) = (args.at(2), ctx.now.0);
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let progress =
        with_group(edit.view(), group).ok_or_else(|| no_key_or_group(args.at(1), group, ""))?.1.progress;
    let mut claim = Claim::new(args, now, "Invalid min-idle-time argument for XCLAIM")?;
    let ids: Vec<Id> = args.from(5).map_while(|text| ids::parse(text, 0)).collect();
    let last = claim.read_options(args, 5 + ids.len())?;
    if last > progress.last {
        edit.apply(Change::Group { group, progress: Progress { last, ..progress } });
    }
    let is_new = claim.member.record_attempt(&mut edit, now, false);
    ids.into_iter().for_each(|id| claim.take(&mut edit, id));
    claim.finish(&mut edit, ctx.out);
    drop(edit);
    if is_new {
        ctx.data.notify(Class::STREAM, "xgroup-createconsumer", args.key(0));
    }
    Ok(())
}

/// Parses the options of XAUTOCLAIM. Returns COUNT, and whether JUSTID is given.
fn auto_options(args: Args<'_>) -> Result<(usize, bool), Error> {
    let (mut count, mut just_id, mut at) = (COUNT_DEFAULT, false, 6);
    while at < args.len() {
        if args.is(at, "COUNT") && at + 1 < args.len() {
            let read = args.int_between(at + 1, 1, COUNT_MAX).map_err(|_| Error::err("COUNT must be > 0"))?;
            (count, at) = (read as usize, at + 2);
        } else if args.is(at, "JUSTID") {
            (just_id, at) = (true, at + 1);
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((count, just_id))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (group, now) = (args.at(2), ctx.now.0);
    let claim = Claim::new(args, now, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let (start, (count, just_id)) = (ids::start(args.at(5))?, auto_options(args)?);
    let mut claim = Claim { just_id, ..claim };
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    with_group(edit.view(), group).ok_or_else(|| no_key_or_group(args.at(1), group, ""))?;
    let is_new = claim.member.record_attempt(&mut edit, now, false);
    let first_from = |edit: &mut Edit<'_, '_>, from: Id| {
        with_group(edit.view(), group)?.1.pending().range(from..).next().map(|(id, _)| *id)
    };
    let mut cursor = first_from(&mut edit, start);
    for _ in 0..count.saturating_mul(ATTEMPTS_PER_ENTRY) {
        let Some(id) = cursor.filter(|_| claim.claimed.len() + claim.deleted.len() < count) else { break };
        claim.take(&mut edit, id);
        cursor = id.next().and_then(|next| first_from(&mut edit, next));
    }
    ctx.out.array(3);
    write_id(ctx.out, cursor.unwrap_or(Id::MIN));
    claim.finish(&mut edit, ctx.out);
    ctx.out.array(claim.deleted.len());
    claim.deleted.iter().for_each(|id| write_id(ctx.out, *id));
    drop(edit);
    if is_new {
        ctx.data.notify(Class::STREAM, "xgroup-createconsumer", args.key(0));
    }
    Ok(())
}

/// Estimates the work of XAUTOCLAIM.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let found = with_group(typed(value.entry()).unwrap_or(None), args.at(2)).zip(auto_options(args).ok());
    let Some(((_, group), (count, _))) = found else { return 0 };
    value.part(|_| group.pending().len().min(count.saturating_mul(ATTEMPTS_PER_ENTRY)))
}
