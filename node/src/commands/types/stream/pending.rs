//! The pending entries of a group: XPENDING, XACK, XNACK.

use super::{DELIVERIES_MAX, ids, no_key_or_group, typed, with_group, write_id};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Delivery, Group, Id, Pending, RawId};

/// `XACK key group id [id ...]`
pub(super) fn xack(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let group = args.at(2);
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let len =
        |edit: &mut super::Edit<'_, '_>| with_group(edit.view(), group).map(|(_, it)| it.pending().len());
    let Some(before) = len(&mut edit) else {
        ctx.out.int(0);
        return Ok(());
    };
    match args.len() {
        4 => edit.apply(Change::Acknowledge { group, ids: &[ids::exact(args.at(3))?.raw()] }),
        end => edit.apply(Change::Acknowledge { group, ids: &ids::all(args, 3..end)? }),
    };
    ctx.out.count(before - len(&mut edit).unwrap_or(0));
    Ok(())
}

/// The arguments of the extended form of XPENDING.
struct Filter<'a> {
    idle_min: u64,
    start: Id,
    end: Id,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn read(args: Args<'a>) -> Result<Option<Self>, Error> {
        match args.len() {
            3 => return Ok(None),
            6..=9 => {}
            _ => return Err(Error::Syntax),
        }
        let (idle_min, at) = if args.is(3, "IDLE") { (args.int(4)?, 5) } else { (0, 3) };
        if args.len() < at + 3 {
            return Err(Error::Syntax);
        }
        Ok(Some(Self {
            idle_min: u64::try_from(idle_min).unwrap_or(0),
            count: usize::try_from(args.int(at + 2)?).unwrap_or(0),
            start: ids::start(args.at(at))?,
            end: ids::end(args.at(at + 1))?,
            consumer: args.get(at + 3),
        }))
    }

    fn select<'g>(&self, group: &'g Group, now: u64) -> Vec<(&'g Id, &'g Pending)> {
        let is_idle = |(_, it): &(&Id, &Pending)| now.saturating_sub(it.delivered()) >= self.idle_min;
        let range = self.start..=self.end;
        match self.consumer.map(|name| group.consumer(name)) {
            _ if range.is_empty() => Vec::new(),
            Some(None) => Vec::new(),
            Some(Some(consumer)) => {
                let owned = consumer.pending.range(range).filter_map(|id| group.pending().get_key_value(id));
                owned.filter(is_idle).take(self.count).collect()
            }
            None => group.pending().range(range).filter(is_idle).take(self.count).collect(),
        }
    }
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub(super) fn xpending(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (filter, now) = (Filter::read(args)?, ctx.now.0);
    let found = with_group(typed(ctx.data.read(args.key(0)))?, args.at(2));
    let (_, group) = found.ok_or_else(|| no_key_or_group(args.at(1), args.at(2), ""))?;
    let Some(filter) = filter else {
        write_summary(ctx.out, group);
        return Ok(());
    };
    let selected = filter.select(group, now);
    ctx.out.array(selected.len());
    for (id, pending) in selected {
        ctx.out.array(4);
        write_id(ctx.out, *id);
        ctx.out.bulk(pending.owner().unwrap_or_default());
        ctx.out.int(pending.owner().map_or(-1, |_| now.saturating_sub(pending.delivered()) as i64));
        ctx.out.int(pending.delivery.count as i64);
    }
    Ok(())
}

fn write_summary(out: &mut Reply, group: &Group) {
    let pending = group.pending();
    out.array(4);
    out.count(pending.len());
    let Some(((first, _), (last, _))) = pending.first_key_value().zip(pending.last_key_value()) else {
        out.null();
        out.null();
        return out.null_array();
    };
    write_id(out, *first);
    write_id(out, *last);
    let owners = group.consumers().filter(|(_, consumer)| !consumer.pending.is_empty());
    out.array(owners.clone().count());
    for (name, consumer) in owners {
        out.array(2);
        out.bulk(name);
        out.bulk(itoa::Buffer::new().format(consumer.pending.len()).as_bytes());
    }
}

/// Estimates the work of XPENDING. With IDLE, it may scan the whole pending list.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let Some((_, group)) = with_group(typed(value.entry()).unwrap_or(None), args.at(2)) else { return 0 };
    match Filter::read(args) {
        Ok(Some(filter)) if filter.idle_min > 0 => group.pending().len(),
        Ok(Some(filter)) => group.pending().len().min(filter.count),
        Ok(None) | Err(_) => group.consumers().len(),
    }
}

/// How XNACK changes a delivery count.
#[derive(Debug, Clone, Copy)]
enum Recount {
    /// SILENT: the last delivery does not count.
    Less,
    /// FAIL: the count stays the same.
    Same,
    /// FATAL or RETRYCOUNT: the count is set to this value.
    To(u64),
}

/// Parses the options of XNACK. Returns the change to the delivery counts, whether FORCE is given, and the
/// IDs.
fn release_options(args: Args<'_>) -> Result<(Recount, bool, Vec<RawId>), Error> {
    let modes = [("SILENT", Recount::Less), ("FAIL", Recount::Same), ("FATAL", Recount::To(DELIVERIES_MAX))];
    let mode = modes.into_iter().find_map(|(word, mode)| args.is(3, word).then_some(mode));
    let mut recount = mode.ok_or_else(|| Error::err("mode must be SILENT, FAIL, or FATAL"))?;
    let (mut force, mut places, mut at) = (false, None, 4);
    while at < args.len() {
        if args.is(at, "FORCE") {
            (force, at) = (true, at + 1);
        } else if args.is(at, "IDS") && at + 1 < args.len() {
            let count = args.int_from(at + 1, 1, "numids must be a positive integer")? as usize;
            if count > args.len() - at - 2 {
                return Err(Error::err("number of IDs doesn't match numids"));
            }
            (places, at) = (Some(at + 2..at + 2 + count), at + 2 + count);
        } else if args.is(at, "RETRYCOUNT") && at + 1 < args.len() {
            let count = u64::try_from(args.int(at + 1)?);
            recount = Recount::To(count.map_err(|_| Error::err("Invalid RETRYCOUNT value, must be >= 0"))?);
            at += 2;
        } else {
            return Err(Error::err(format!(
                "Unrecognized XNACK option '{}'",
                String::from_utf8_lossy(args.at(at))
            )));
        }
    }
    let places = places.ok_or_else(|| Error::err("syntax error, expected IDS keyword"))?;
    Ok((recount, force, ids::all(args, places)?))
}

/// `XNACK key group SILENT | FAIL | FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let name = args.at(2);
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    with_group(edit.view(), name).ok_or_else(|| no_key_or_group(args.at(1), name, ""))?;
    let ((recount, force, ids), mut released) = (release_options(args)?, 0);
    for raw in ids {
        let (id, Some((stream, group))) = (Id::of_raw(raw), with_group(edit.view(), name)) else { break };
        let before = match group.pending().get(&id) {
            Some(pending) => pending.delivery.count,
            None if force && stream.entries.get(id).is_some() => 0,
            None => continue,
        };
        let count = match recount {
            Recount::Less => before.saturating_sub(1),
            Recount::Same => before,
            Recount::To(count) => count,
        };
        let delivery = Delivery { time: group.next_rank(), count };
        edit.apply(Change::Deliver { group: name, owner: None, delivery, ids: &[raw] });
        released += 1;
    }
    ctx.out.count(released);
    Ok(())
}
