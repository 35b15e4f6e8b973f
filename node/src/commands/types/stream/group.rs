//! XGROUP.

use super::{Edit, ids, name_at, no_group, subcommand_syntax, typed, with_group};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::stream::{Activity, Change, Counters, Group, Progress};
use capstan_node_store::object::{Done, Stream};
use capstan_proto::level::Level;

fn no_key() -> Error {
    Error::err(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
         option to create an empty stream automatically.",
    )
}

/// Returns the stream and the group that a subcommand names.
fn named<'e>(edit: &'e mut Edit<'_, '_>, args: Args<'_>) -> Result<(&'e Stream, &'e Group), Error> {
    let stream = edit.view().ok_or_else(no_key)?;
    with_group(Some(stream), args.at(3)).ok_or_else(|| no_group(args.at(2), args.at(3)))
}

/// Parses the options of XGROUP CREATE and SETID. Returns whether MKSTREAM is given, and the value of
/// ENTRIESREAD. The callers cap that value at the number of entries ever added.
fn options(args: Args<'_>) -> Result<(bool, Option<u64>), Error> {
    let (mut may_create, mut read, mut at) = (false, None, 5);
    while at < args.len() {
        if args.is(1, "CREATE") && args.is(at, "MKSTREAM") {
            (may_create, at) = (true, at + 1);
        } else if args.is(at, "ENTRIESREAD") && at + 1 < args.len() {
            let count = args.int(at + 1)?;
            if count < -1 {
                return Err(Error::err("value for ENTRIESREAD must be positive or -1"));
            }
            (read, at) = (u64::try_from(count).ok(), at + 2);
        } else {
            return Err(subcommand_syntax(args, "XGROUP"));
        }
    }
    Ok((may_create, read))
}

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD entries-read]`
pub(super) fn create(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (group, (may_create, read)) = (name_at(args, 3)?, options(args)?);
    ctx.require_level(Level::STREAMS, "streams")?;
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let counters = edit.view().map(|stream| stream.counters);
    if counters.is_none() && !may_create {
        return Err(no_key());
    }
    let last = if args.at(4) == b"$" { counters.unwrap_or_default().last } else { ids::exact(args.at(4))? };
    if with_group(edit.view(), group).is_some() {
        return Err(Error::Custom("BUSYGROUP Consumer Group name already exists".into()));
    }
    if counters.is_none() {
        edit.apply(Change::Counters(Counters::default()));
    }
    let read = read.map(|read| read.min(counters.unwrap_or_default().added));
    edit.apply(Change::Group { group, progress: Progress { last, read } });
    drop(edit);
    ctx.data.notify(Class::STREAM, "xgroup-create", args.key(0));
    ctx.out.ok();
    Ok(())
}

/// `XGROUP SETID key group id | $ [ENTRIESREAD entries-read]`
pub(super) fn set_id(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (_, read) = options(args)?;
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let (stream, _) = named(&mut edit, args)?;
    let last = if args.at(4) == b"$" { stream.counters.last } else { ids::bound(args.at(4), 0)? };
    let read = read.map(|read| read.min(stream.counters.added));
    edit.apply(Change::Group { group: args.at(3), progress: Progress { last, read } });
    drop(edit);
    ctx.data.notify(Class::STREAM, "xgroup-setid", args.key(0));
    ctx.out.ok();
    Ok(())
}

/// `XGROUP DESTROY key group`
pub(super) fn destroy(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    edit.view().ok_or_else(no_key)?;
    let was_there = edit.apply(Change::DestroyGroup(args.at(3))) != Done::Nothing;
    drop(edit);
    if was_there {
        ctx.data.notify(Class::STREAM, "xgroup-destroy", args.key(0));
    }
    ctx.out.int(was_there.into());
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(super) fn create_consumer(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (group, name, activity) = (args.at(3), name_at(args, 4)?, Activity { seen: ctx.now.0, active: None });
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let is_new = named(&mut edit, args)?.1.consumer(name).is_none();
    if is_new {
        edit.apply(Change::Consumer { group, name, activity });
        drop(edit);
        ctx.data.notify(Class::STREAM, "xgroup-createconsumer", args.key(0));
    }
    ctx.out.int(is_new.into());
    Ok(())
}

/// `XGROUP DELCONSUMER key group consumer`
pub(super) fn delete_consumer(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (group, name) = (args.at(3), args.at(4));
    let mut edit = ctx.data.edit::<Stream>(args.key(0))?;
    let pending = named(&mut edit, args)?.1.consumer(name).map(|consumer| consumer.pending.len());
    if pending.is_some() {
        edit.apply(Change::DeleteConsumer { group, name });
        drop(edit);
        ctx.data.notify(Class::STREAM, "xgroup-delconsumer", args.key(0));
    }
    ctx.out.count(pending.unwrap_or(0));
    Ok(())
}

/// A consumer, identified by its group's name and its own.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConsumerRef<'a> {
    pub(super) group: &'a [u8],
    pub(super) name: &'a [u8],
}

impl ConsumerRef<'_> {
    /// Updates the consumer's `seen-time` after it has tried to get entries, and its `active-time` if it got
    /// any. Creates the consumer if necessary, and returns `true` if it did.
    pub(super) fn record_attempt(self, edit: &mut Edit<'_, '_>, now: u64, got_any: bool) -> bool {
        let Self { group, name } = self;
        let before = with_group(edit.view(), group).and_then(|(_, it)| Some(it.consumer(name)?.activity));
        let active = if got_any { Some(now) } else { before.and_then(|before| before.active) };
        let activity = Activity { seen: now, active };
        if before != Some(activity) {
            edit.apply(Change::Consumer { group, name, activity });
        }
        before.is_none()
    }
}

/// Returns an upper bound for the work of XGROUP DESTROY and DELCONSUMER.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    with_group(typed(value.entry()).unwrap_or(None), args.at(3)).map_or(0, |(_, group)| group.pending().len())
}
