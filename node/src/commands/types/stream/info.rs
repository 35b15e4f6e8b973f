//! XINFO.
//!
//! Fields that Redis added after 7.2 appear only if the stream or group uses the feature that they describe,
//! because older client libraries fail on unknown fields.

use super::{limit, no_group, subcommand_syntax, typed, write_id, write_record, write_records};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Consumer, Group, Id, Producers};

/// The default number of items that XINFO STREAM FULL shows from the stream and from each pending list.
const COUNT_DEFAULT: usize = 10;

fn number(out: &mut Reply, name: &str, value: impl Into<Option<i64>>) {
    out.bulk(name.as_bytes());
    match value.into() {
        Some(value) => out.int(value),
        None => out.null(),
    }
}

fn id(out: &mut Reply, name: &str, id: Id) {
    out.bulk(name.as_bytes());
    write_id(out, id);
}

fn begin_named(out: &mut Reply, fields: usize, name: &[u8]) {
    out.map(fields);
    out.bulk(b"name");
    out.bulk(name);
}

fn begin_list(out: &mut Reply, name: &str, len: usize) {
    out.bulk(name.as_bytes());
    out.array(len);
}

fn progress(out: &mut Reply, stream: &Stream, group: &Group) {
    id(out, "last-delivered-id", group.progress.last);
    number(out, "entries-read", group.progress.read.map(|read| read as i64));
    number(out, "lag", stream.lag(group.progress));
}

/// `XINFO GROUPS key`
pub(super) fn groups(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (stream, out) = (typed(ctx.data.read(args.key(0)))?.ok_or(Error::NoSuchKey)?, &mut *ctx.out);
    out.array(stream.groups().len());
    for (name, group) in stream.groups() {
        begin_named(out, 6, name);
        number(out, "consumers", group.consumers().len() as i64);
        number(out, "pending", group.pending().len() as i64);
        progress(out, stream, group);
    }
    Ok(())
}

/// `XINFO CONSUMERS key group`
pub(super) fn consumers(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (stream, out) = (typed(ctx.data.read(args.key(0)))?.ok_or(Error::NoSuchKey)?, &mut *ctx.out);
    let group = stream.group(args.at(3)).ok_or_else(|| no_group(args.at(2), args.at(3)))?;
    let since = |time: u64| ctx.now.0.saturating_sub(time) as i64;
    out.array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        begin_named(out, 4, name);
        number(out, "pending", consumer.pending.len() as i64);
        number(out, "idle", since(consumer.activity.seen));
        number(out, "inactive", consumer.activity.active.map_or(-1, since));
    }
    Ok(())
}

/// Returns the limit on the length of each list if FULL is given, and `None` otherwise.
fn full(args: Args<'_>) -> Result<Option<usize>, Error> {
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "FULL") => Ok(Some(COUNT_DEFAULT)),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => {
            args.int(5).map(|count| Some(if count < 0 { COUNT_DEFAULT } else { limit(count) }))
        }
        _ => Err(subcommand_syntax(args, "XINFO")),
    }
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(super) fn stream(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (stream, out) = (typed(ctx.data.read(args.key(0)))?.ok_or(Error::NoSuchKey)?, &mut *ctx.out);
    let (full, has_producers) = (full(args)?, !stream.producers().is_unused());
    out.map(9 + usize::from(full.is_none()) + if has_producers { 6 } else { 0 });
    number(out, "length", stream.entries.len() as i64);
    // Capstan has no radix tree. Report the number of chunks in which the entries are stored, and add one
    // node for the index over them.
    number(out, "radix-tree-keys", stream.entries.node_count() as i64);
    number(out, "radix-tree-nodes", stream.entries.node_count() as i64 + 1);
    id(out, "last-generated-id", stream.counters.last);
    id(out, "max-deleted-entry-id", stream.counters.max_deleted);
    number(out, "entries-added", stream.counters.added as i64);
    id(out, "recorded-first-entry-id", stream.first_id());
    if has_producers {
        idempotency(out, stream.producers(), ctx.now.0);
    }
    if let Some(count) = full {
        out.bulk(b"entries");
        write_records(out, stream.entries.from(Id::MIN).take(count));
        begin_list(out, "groups", stream.groups().len());
        stream.groups().for_each(|(name, group)| full_group(out, stream, name, group, count));
        return Ok(());
    }
    number(out, "groups", stream.groups().len() as i64);
    for (name, record) in [("first-entry", stream.entries.first()), ("last-entry", stream.entries.last())] {
        out.bulk(name.as_bytes());
        match record {
            Some(record) => write_record(out, record, 0),
            None => out.null(),
        }
    }
    Ok(())
}

fn idempotency(out: &mut Reply, producers: &Producers, now: u64) {
    let settings = producers.idempotency;
    let live = producers.from(b"").map(|(_, producer)| {
        producer.tokens().len()
            - producer.tokens().take_while(|(_, id)| settings.has_expired(*id, now)).count()
    });
    let (pids, iids) =
        live.fold((0, 0), |(pids, iids), live| (pids + i64::from(live > 0), iids + live as i64));
    number(out, "idmp-duration", settings.seconds as i64);
    number(out, "idmp-maxsize", settings.tokens_max as i64);
    number(out, "pids-tracked", pids);
    number(out, "iids-tracked", iids);
    number(out, "iids-added", settings.added as i64);
    number(out, "iids-duplicates", settings.duplicates as i64);
}

fn full_group(out: &mut Reply, stream: &Stream, name: &[u8], group: &Group, count: usize) {
    let released = group.released().len();
    begin_named(out, 7 + usize::from(released > 0), name);
    progress(out, stream, group);
    number(out, "pel-count", group.pending().len() as i64);
    if released > 0 {
        number(out, "nacked-count", released as i64);
    }
    begin_list(out, "pending", group.pending().len().min(count));
    for (id, pending) in group.pending().iter().take(count) {
        out.array(4);
        write_id(out, *id);
        out.bulk(pending.owner().unwrap_or_default());
        out.int(pending.delivered() as i64);
        out.int(pending.delivery.count as i64);
    }
    begin_list(out, "consumers", group.consumers().len());
    group.consumers().for_each(|(name, consumer)| full_consumer(out, group, name, consumer, count));
}

fn full_consumer(out: &mut Reply, group: &Group, name: &[u8], consumer: &Consumer, count: usize) {
    begin_named(out, 5, name);
    number(out, "seen-time", consumer.activity.seen as i64);
    number(out, "active-time", consumer.activity.active.map_or(-1, |time| time as i64));
    number(out, "pel-count", consumer.pending.len() as i64);
    begin_list(out, "pending", consumer.pending.len().min(count));
    for id in consumer.pending.iter().take(count) {
        let delivery = group.pending().get(id).map(|pending| pending.delivery).unwrap_or_default();
        out.array(3);
        write_id(out, *id);
        out.int(delivery.time as i64);
        out.int(delivery.count as i64);
    }
}

/// Estimates the work of XINFO STREAM.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    full(args).ok().flatten().map_or(0, |count| value.part(|len| len.min(count)))
}
