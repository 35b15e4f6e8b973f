//! XADD and XSETID.

use super::idempotent::{self, Token};
use super::trim::Trimming;
use super::{Edit, ids, write_id};
use crate::commands::framework::work::{self, Value};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Counters, Fields, Id};
use capstan_proto::level::Level;
use std::cell::Cell;

/// Maximum capacity, in bytes, of the buffer that a thread keeps between XADDs. A larger buffer is freed.
const BUFFER_KEPT_MAX: usize = 64 * 1024;

thread_local! {
    /// A reusable buffer in which XADD packs its fields.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The ID argument of XADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestedId {
    /// `*`
    Next,
    /// `ms-*`
    Within(u64),
    Exactly(Id),
}

impl RequestedId {
    fn read(text: &[u8]) -> Result<Self, Error> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(Self::Next),
            Some(ms) => ids::number(ms).map(Self::Within).ok_or_else(ids::invalid),
            None => ids::exact(text).map(Self::Exactly),
        }
    }

    fn resolve(self, last: Id, now_ms: u64) -> Result<Id, Error> {
        let exhausted =
            || Error::err("The stream has exhausted the last possible ID, unable to add more items");
        let next = last.next().ok_or_else(exhausted)?;
        let id = match self {
            Self::Next => next.max(Id { ms: now_ms, seq: 0 }),
            Self::Within(ms) if ms == next.ms => next,
            Self::Within(ms) => Id { ms, seq: 0 },
            Self::Exactly(id) => id,
        };
        if id <= last {
            return Err(Error::err(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        Ok(id)
    }
}

struct Options<'a> {
    trimming: Trimming,
    may_create: bool,
    token: Option<Token<'a>>,
    requested_id: RequestedId,
    fields_at: usize,
}

impl<'a> Options<'a> {
    fn read(args: Args<'a>, is_import: bool) -> Result<Self, Error> {
        let (mut trimming, mut may_create, mut token) = (Trimming::default(), true, None);
        let (mut requested_id, mut at) = (RequestedId::Next, 2);
        while at < args.len() && args.at(at) != b"*" {
            if let Some(len) = trimming.read(args, at)? {
                at += len;
            } else if args.is(at, "NOMKSTREAM") {
                (may_create, at) = (false, at + 1);
            } else if let Some(len) = Token::read(args, at, &mut token)? {
                at += len;
            } else {
                requested_id = RequestedId::read(args.at(at))?;
                break;
            }
        }
        // An import is exempt, because an append-only file has the generated ID in place of `*`.
        if token.is_some() && requested_id != RequestedId::Next && !is_import {
            return Err(Error::err("syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
        }
        trimming.check(is_import)?;
        let texts = args.len().saturating_sub(at + 1);
        if texts == 0 || !texts.is_multiple_of(2) {
            return Err(Error::WrongArity("xadd".into()));
        }
        if requested_id == RequestedId::Exactly(Id::MIN) {
            return Err(Error::err("The ID specified in XADD must be greater than 0-0"));
        }
        Ok(Self { trimming, may_create, token, requested_id, fields_at: at + 1 })
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] [trimming] * | id field
/// value ...`
pub(super) fn xadd(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let options = Options::read(args, ctx.is_import())?;
    ctx.require_level(Level::STREAMS, "streams")?;
    let mut buffer = BUFFER.take();
    let outcome = match Fields::pack(args.from(options.fields_at), &mut buffer) {
        Some(fields) => add(ctx, args, &options, fields),
        None => Err(Error::err("Elements are too large to be stored")),
    };
    if buffer.capacity() <= BUFFER_KEPT_MAX {
        BUFFER.set(buffer);
    }
    outcome
}

fn add(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, options: &Options<'_>, fields: Fields<'_>) -> Outcome {
    let (key, now, is_import) = (args.key(0), ctx.now.0, ctx.is_import());
    let mut edit = ctx.data.edit::<Stream>(key)?;
    let counters = edit.view().map(|stream| stream.counters);
    if counters.is_none() && !options.may_create {
        ctx.out.null();
        return Ok(());
    }
    let token = options.token.map(|token| token.resolve(args, options.fields_at));
    if let Some((producer, token)) = &token {
        // An append-only file keeps `*` as the ID only if its server found the entry to be a duplicate, so an
        // import follows that instead of looking up the idempotent ID.
        let known = match is_import {
            true => (options.requested_id == RequestedId::Next).then_some(Id::MIN),
            false => edit.view().and_then(|stream| idempotent::find(stream, producer, token, now)),
        };
        if let Some(id) = known {
            idempotent::count_duplicate(&mut edit);
            write_id(ctx.out, id);
            return Ok(());
        }
    }
    let Counters { last, added, .. } = counters.unwrap_or_default();
    let id = options.requested_id.resolve(last, now)?;
    edit.apply(Change::Add { id, added: added.saturating_add(1), fields });
    idempotent::remove_expired(&mut edit, now);
    if let Some((producer, token)) = &token {
        idempotent::record(&mut edit, producer, token, id);
    }
    let trimmed = options.trimming.apply(&mut edit);
    drop(edit);
    ctx.data.notify(Class::STREAM, "xadd", key);
    if trimmed > 0 {
        ctx.data.notify(Class::STREAM, "xtrim", key);
    }
    write_id(ctx.out, id);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub(super) fn xsetid(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let smaller = |than: &str| Err(Error::err(format!("The ID specified in XSETID is smaller than {than}")));
    let (key, last) = (args.key(0), ids::exact(args.at(2))?);
    let (mut added, mut max_deleted) = (None, Id::MIN);
    for at in (3..args.len()).step_by(2) {
        if at + 1 < args.len() && args.is(at, "ENTRIESADDED") {
            let count = u64::try_from(args.int(at + 1)?);
            added = Some(count.map_err(|_| Error::err("entries_added must be positive"))?);
        } else if at + 1 < args.len() && args.is(at, "MAXDELETEDID") {
            max_deleted = ids::exact(args.at(at + 1))?;
            if last < max_deleted {
                return smaller("the provided max_deleted_entry_id");
            }
        } else {
            return Err(Error::Syntax);
        }
    }
    let mut edit = ctx.data.edit::<Stream>(key)?;
    let stream = edit.view().ok_or(Error::NoSuchKey)?;
    let before = stream.counters;
    if last < before.max_deleted {
        return smaller("current max_deleted_entry_id");
    }
    if stream.entries.last().is_some_and(|top| last < top.id) {
        return smaller("the target stream top item");
    }
    if added.is_some_and(|added| added < stream.entries.len() as u64) {
        return Err(Error::err(
            "The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let max_deleted = if max_deleted == Id::MIN { before.max_deleted } else { max_deleted };
    set_counters(&mut edit, before, Counters { last, max_deleted, added: added.unwrap_or(before.added) });
    drop(edit);
    ctx.data.notify(Class::STREAM, "xsetid", key);
    ctx.out.ok();
    Ok(())
}

/// Replaces the stream's counters by changes that a follower can repeat.
///
/// A trim with ACKED can raise the follower's largest deleted ID while it stays 0-0 here, and XSETID refuses a last
/// ID below it. So that ID is lowered first. No command lowers it to 0-0, which therefore takes the whole value.
fn set_counters(edit: &mut Edit<'_, '_>, before: Counters, after: Counters) {
    if resets_last_id(before, after.last) {
        return edit.apply_and_log_value(Change::Counters(after));
    }
    if after.last < before.last && before.max_deleted == Id::MIN {
        edit.apply(Change::Counters(Counters { max_deleted: Id { ms: 0, seq: 1 }, ..before }));
    }
    edit.apply(Change::Counters(after));
}

fn resets_last_id(before: Counters, last: Id) -> bool {
    last == Id::MIN && before.last != Id::MIN
}

/// Estimates the work of XSETID. To reset the last ID of an empty stream, it logs all the stream's groups.
pub(super) fn xsetid_work(args: Args<'_>, value: &Value<'_>) -> usize {
    match (super::typed(value.entry()), ids::exact(args.at(2))) {
        (Ok(Some(stream)), Ok(last)) if resets_last_id(stream.counters, last) => work::all(args, value),
        _ => 0,
    }
}
