//! Deleting entries by ID: XDEL, XDELEX, XACKDEL.

use super::{Edit, ids, with_group};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::stream::{Change, Counters, Id, RawId};
use capstan_node_store::object::{Done, Stream};
use std::ops::Range;

/// The reply code of XDELEX and XACKDEL for an ID that was not found. The following constants are their other
/// per-ID codes.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// How a deletion treats the consumer groups that refer to the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: the entry stays pending.
    Keep,
    /// DELREF: the entry is removed from every pending list.
    Delete,
    /// ACKED: the entry is deleted only if every group has read and acknowledged it.
    Acknowledged,
}

impl References {
    pub(super) fn read(args: Args<'_>, at: usize) -> Option<Self> {
        let all = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acknowledged)];
        all.into_iter().find_map(|(word, it)| args.is(at, word).then_some(it))
    }
}

/// Returns whether any group has yet to read or acknowledge the entry `id`.
pub(super) fn is_referenced(stream: &Stream, id: Id) -> bool {
    stream.groups().any(|(_, group)| group.progress.last < id || group.pending().contains_key(&id))
}

/// Removes entries from the pending lists of all groups.
pub(super) fn remove_pending(edit: &mut Edit<'_, '_>, ids: &[RawId]) {
    let Some(stream) = edit.view() else { return };
    let referring = stream.groups().filter_map(|(name, group)| {
        let pending = ids.iter().copied().filter(|id| group.pending().contains_key(&Id::of_raw(*id)));
        Some(pending.collect::<Vec<_>>()).filter(|ids| !ids.is_empty()).map(|ids| (name.to_vec(), ids))
    });
    for (group, ids) in &referring.collect::<Vec<_>>() {
        edit.apply(Change::Acknowledge { group, ids });
    }
}

/// Deletes one entry, and returns its XDELEX reply code.
fn delete(edit: &mut Edit<'_, '_>, id: Id, references: References) -> i64 {
    match references {
        References::Keep => {}
        References::Delete => remove_pending(edit, &[id.raw()]),
        References::Acknowledged => {
            if edit.view().is_some_and(|stream| is_referenced(stream, id)) {
                return STILL_REFERENCED;
            }
        }
    }
    if edit.apply(Change::Delete(id)) == Done::Nothing {
        return NOT_FOUND;
    }
    if let Some(counters) = edit.view().map(|stream| stream.counters).filter(|it| it.max_deleted < id) {
        edit.apply(Change::Counters(Counters { max_deleted: id, ..counters }));
    }
    DELETED
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let ids = if edit.view().is_some() { ids::all(args, 2..args.len())? } else { Vec::new() };
    let count =
        ids.into_iter().filter(|id| delete(&mut edit, Id::of_raw(*id), References::Keep) == DELETED).count();
    drop(edit);
    if count > 0 {
        ctx.data.notify(Class::STREAM, "xdel", args.key(0));
    }
    ctx.out.count(count);
    Ok(())
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id ...`. Returns the mode and the range of the ID arguments.
fn options(args: Args<'_>, mut at: usize) -> Result<(References, Range<usize>), Error> {
    let (mut references, mut places) = (None, None);
    while at < args.len() {
        if let Some(read) = References::read(args, at).filter(|_| references.is_none()) {
            (references, at) = (Some(read), at + 1);
        } else if args.is(at, "IDS") && at + 1 < args.len() {
            let count = args.int_from(at + 1, 1, "Number of IDs must be a positive integer")? as usize;
            if count > args.len() - at - 2 {
                return Err(Error::err("The `numids` parameter must match the number of arguments"));
            }
            (places, at) = (Some(at + 2..at + 2 + count), at + 2 + count);
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((references.unwrap_or(References::Keep), places.ok_or_else(|| Error::err("IDS option is required"))?))
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub(super) fn xdelex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    delete_each(ctx, args, None)
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub(super) fn xackdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    delete_each(ctx, args, Some(args.at(2)))
}

/// Deletes the given entries. With a `group`, acknowledges each entry first, and skips entries that are not
/// pending in that group.
fn delete_each(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, group: Option<&[u8]>) -> Outcome {
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let (references, places) = options(args, 2 + usize::from(group.is_some()))?;
    let exists = group.map_or(edit.view().is_some(), |group| with_group(edit.view(), group).is_some());
    if !exists {
        ctx.out.array(places.len());
        places.for_each(|_| ctx.out.int(NOT_FOUND));
        return Ok(());
    }
    let (ids, mut has_deleted) = (ids::all(args, places)?, false);
    ctx.out.array(ids.len());
    for id in ids {
        if group.is_some_and(|group| edit.apply(Change::Acknowledge { group, ids: &[id] }) == Done::Nothing) {
            ctx.out.int(NOT_FOUND);
            continue;
        }
        let outcome = delete(&mut edit, Id::of_raw(id), references);
        has_deleted |= outcome == DELETED;
        ctx.out.int(if group.is_some() && outcome == NOT_FOUND { DELETED } else { outcome });
    }
    drop(edit);
    if has_deleted {
        ctx.data.notify(Class::STREAM, "xdel", args.key(0));
    }
    Ok(())
}
