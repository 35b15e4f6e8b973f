//! XREAD, and the code that it shares with XREADGROUP: options, keys, reply framing and blocking.

use super::budget::{Budget, reply_bytes};
use super::group::ConsumerRef;
use super::{ids, int_or, limit, name_at, typed, with_group, write_record};
use crate::clients::blocking::ServeFn;
use crate::commands::framework::StreamWait;
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::Data;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::Id;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// A client blocked in XREADGROUP with CLAIM polls for idle entries once per `min-idle-time`. That interval
/// is clamped between this many milliseconds and `CLAIM_POLL_MS_MAX`.
const CLAIM_POLL_MS_MIN: u64 = 10;
const CLAIM_POLL_MS_MAX: u64 = 100;

/// The options that control how entries are read from each stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadOptions {
    pub(super) count: usize,
    pub(super) budget: Budget,
    pub(super) no_ack: bool,
    /// CLAIM: pending entries that have been idle for this many milliseconds are returned first.
    pub(super) idle_min: Option<u64>,
}

/// The options of XREAD and XREADGROUP.
pub(super) struct Options<'a> {
    pub(super) member: Option<ConsumerRef<'a>>,
    pub(super) read_options: ReadOptions,
    /// BLOCK, in milliseconds. Zero means no timeout.
    block: Option<u64>,
    /// The index of the first ID argument.
    pub(super) ids_at: usize,
}

impl<'a> Options<'a> {
    pub(super) fn read(args: Args<'a>, now: u64) -> Result<Self, Error> {
        let read_options =
            ReadOptions { count: usize::MAX, budget: Budget::UNLIMITED, no_ack: false, idle_min: None };
        let (mut it, mut at) = (Self { member: None, read_options, block: None, ids_at: 0 }, 1);
        let for_group = args.is(0, "XREADGROUP");
        loop {
            let has = |word, values: usize| at + values < args.len() && args.is(at, word);
            let group_options = [("GROUP", 2), ("NOACK", 0), ("CLAIM", 1)];
            if !for_group && let Some((word, _)) = group_options.into_iter().find(|it| has(it.0, it.1)) {
                let text =
                    format!("The {word} option is only supported by XREADGROUP. You called XREAD instead.");
                return Err(Error::err(text));
            }
            if has("STREAMS", 1) {
                break;
            } else if has("COUNT", 1) {
                (it.read_options.count, at) = (limit(args.int(at + 1)?), at + 2);
            } else if has("MAXCOUNT", 1) {
                let entries = args.int_from(at + 1, 1, "MAXCOUNT must be a positive integer")?;
                (it.read_options.budget.entries, at) = (limit(entries), at + 2);
            } else if has("MAXSIZE", 1) {
                let bytes = args.int_from(at + 1, 1, "MAXSIZE must be a positive integer")?;
                (it.read_options.budget.bytes, at) = (Some(limit(bytes)), at + 2);
            } else if has("BLOCK", 1) {
                (it.block, at) = (Some(timeout(args, at + 1, now)?), at + 2);
            } else if has("GROUP", 2) {
                (it.member, at) =
                    (Some(ConsumerRef { group: args.at(at + 1), name: name_at(args, at + 2)? }), at + 3);
            } else if has("NOACK", 0) {
                (it.read_options.no_ack, at) = (true, at + 1);
            } else if has("CLAIM", 1) {
                let idle =
                    u64::try_from(int_or(args, at + 1, "min-idle-time is not an integer or out of range")?);
                let idle = idle.map_err(|_| Error::err("min-idle-time must be a positive integer"))?;
                (it.read_options.idle_min, at) = (Some(idle), at + 2);
            } else {
                return Err(Error::Syntax);
            }
        }
        let left = args.len() - at - 1;
        if !left.is_multiple_of(2) {
            let (name, other) = if for_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(Error::err(format!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{other}' must be specified."
            )));
        }
        let ReadOptions { count, budget, .. } = &mut it.read_options;
        if *count != usize::MAX && budget.entries < *count {
            return Err(Error::err("MAXCOUNT must be greater than or equal to COUNT"));
        }
        *count = budget.entries.min(*count);
        Ok(Self { ids_at: at + 1 + left / 2, ..it })
    }

    /// Handles a read that found no entries. Blocks the client if BLOCK is given and blocking is allowed, and
    /// otherwise replies with null.
    pub(super) fn wait(&self, ctx: &mut DataCtx<'_, '_>, args: Args<'_>, attempt: impl FnOnce() -> ServeFn) {
        let Some(block) = self.block.filter(|_| ctx.within.may_wait()) else { return ctx.out.null_array() };
        let interval = |idle: u64| Duration::from_millis(idle.clamp(CLAIM_POLL_MS_MIN, CLAIM_POLL_MS_MAX));
        let wait = StreamWait {
            attempt: attempt(),
            writes: self.member.is_some(),
            poll_interval: self.read_options.idle_min.map(interval),
            timeout: (block > 0).then(|| Duration::from_millis(block)),
        };
        ctx.block_on_streams(args, wait);
    }
}

fn timeout(args: Args<'_>, at: usize, now: u64) -> Result<u64, Error> {
    let ms = int_or(args, at, "timeout is not an integer or out of range")?;
    ms.checked_add_unsigned(now).ok_or_else(|| Error::err("timeout is out of range"))?;
    u64::try_from(ms).map_err(|_| Error::err("timeout is negative"))
}

/// Returns the range of the key arguments of XREAD or XREADGROUP. The range is empty if the options are
/// malformed.
pub(super) fn keys(args: Args<'_>) -> Range<usize> {
    let lengths = [
        ("COUNT", 2),
        ("MAXCOUNT", 2),
        ("MAXSIZE", 2),
        ("BLOCK", 2),
        ("GROUP", 3),
        ("NOACK", 1),
        ("CLAIM", 2),
    ];
    let mut at = 1;
    while at < args.len() && !args.is(at, "STREAMS") {
        at += lengths.iter().find(|(word, _)| args.is(at, word)).map_or(args.len(), |(_, len)| *len);
    }
    let left = args.len().saturating_sub(at + 1);
    if left.is_multiple_of(2) { at + 1..at + 1 + left / 2 } else { 0..0 }
}

/// Begins a reply for `streams` streams: a map in RESP3, an array of pairs in RESP2.
pub(super) fn begin_reply(out: &mut Reply, streams: usize) {
    if out.resp() == Resp::Two { out.array(streams) } else { out.map(streams) }
}

/// Begins one stream's part of an XREAD or XREADGROUP reply. The caller then writes the array of its entries.
pub(super) fn begin_stream(out: &mut Reply, key: Key<'_>) {
    if out.resp() == Resp::Two {
        out.array(2);
    }
    out.bulk(key.bytes);
}

/// Writes the reply of XREAD or XREADGROUP. Calls `write` with the index of each stream, and `write` returns
/// whether it wrote that stream's part. Returns `false`, without a reply, if no stream had a part.
pub(super) fn reply(
    out: &mut Reply,
    streams: usize,
    mut write: impl FnMut(&mut Reply, usize) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let start = out.len();
    begin_reply(out, streams);
    let (body, mut written) = (out.len(), 0);
    for number in 0..streams {
        written += usize::from(write(out, number).inspect_err(|_| out.truncate(start))?);
    }
    if written < streams {
        let parts = out.bytes()[body..].to_vec();
        out.truncate(start);
        if written > 0 {
            begin_reply(out, written);
            out.raw(&parts);
        }
    }
    Ok(written > 0)
}

/// Returns the ID after which XREAD starts reading a stream.
fn position(text: &[u8], stream: Option<&Stream>) -> Result<Id, Error> {
    match text {
        b"$" => Ok(stream.map_or(Id::MIN, |stream| stream.counters.last)),
        b"+" => Ok(stream.and_then(|stream| stream.entries.last()?.id.previous()).unwrap_or(Id::MIN)),
        b">" => Err(Error::err(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => ids::exact(text),
    }
}

/// Writes a stream's part of the reply if it has entries after the ID `after`. Returns whether it has any
/// that fit the budget in `options`, which it reduces.
fn write_after(
    data: &mut Data<'_>,
    out: &mut Reply,
    key: Key<'_>,
    after: Id,
    options: &mut ReadOptions,
) -> bool {
    let (Ok(Some(stream)), Some(from)) = (typed(data.peek_value(key)), after.next()) else { return false };
    let records = stream.entries.from(from);
    let count = options.budget.spend(records.clone().take(options.count), reply_bytes);
    if count > 0 {
        begin_stream(out, key);
        out.array(count);
        records.take(count).for_each(|record| write_record(out, record, 0));
    }
    count > 0
}

/// `XREAD [COUNT count] [MAXCOUNT count] [MAXSIZE bytes] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub(super) fn xread(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let options = Options::read(args, ctx.now.0)?;
    let (mut limits, data) = (options.read_options, &mut *ctx.data);
    let positions =
        args.keys().zip(args.from(options.ids_at)).map(|(key, id)| position(id, typed(data.read(key))?));
    let positions = positions.collect::<Result<Vec<Id>, Error>>()?;
    if reply(ctx.out, positions.len(), |out, n| {
        Ok(write_after(data, out, args.key(n), positions[n], &mut limits))
    })? {
        return Ok(());
    }
    options.wait(ctx, args, || {
        let after: BTreeMap<Box<[u8]>, Id> = args.keys().map(|key| key.bytes.into()).zip(positions).collect();
        Box::new(move |data: &mut Data<'_>, out: &mut Reply, key: Key<'_>| {
            let mut limits = limits;
            begin_reply(out, 1);
            Ok(after.get(key.bytes).is_some_and(|after| write_after(data, out, key, *after, &mut limits)))
        })
    });
    Ok(())
}

/// Estimates the work of XREAD or XREADGROUP for one of its streams.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let (Ok(Some(stream)), Ok(options)) = (typed(value.entry()), Options::read(args, 0)) else { return 0 };
    let Some(number) = args.keys().position(|key| key.hash == value.key.hash) else { return 0 };
    let id = args.at(options.ids_at + number);
    let after = |id| stream.entries.at_most_between(id, Id::MAX);
    let available = match options.member.and_then(|member| with_group(Some(stream), member.group)) {
        Some((_, group)) if id == b">" && options.read_options.idle_min.is_none() => {
            after(group.progress.last)
        }
        Some((_, group)) => after(group.progress.last) + group.pending().len(),
        None => ids::parse(id, 0).map_or(1, after),
    };
    value.part(|_| available.min(options.read_options.count))
}
