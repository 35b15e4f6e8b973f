//! The commands that rename, copy or move a key: RENAME, RENAMENX, COPY and MOVE.
//!
//! Renaming or moving does not copy the value, but gives its entry a new key. Any existing destination is
//! replaced in the same step.

use crate::commands::framework::invoke::links;
use crate::commands::framework::registered::{check_room_for, follow_rename};
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::events::Class;
use capstan_node_store::object::ValueType;
use capstan_node_store::{Change, StoredEntry};

/// `RENAME key newkey`
pub(super) fn rename(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (from, to) = (args.key(0), args.key(1));
    if ctx.data.peek_used(from).is_none() {
        return Err(Error::NoSuchKey);
    }
    if from.bytes != to.bytes {
        rename_key(ctx, from, to)?;
    }
    ctx.out.ok();
    Ok(())
}

/// `RENAMENX key newkey`
pub(super) fn renamenx(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (from, to) = (args.key(0), args.key(1));
    if ctx.data.peek_used(from).is_none() {
        return Err(Error::NoSuchKey);
    }
    let renames = from.bytes != to.bytes && ctx.data.peek(to).is_none();
    if renames {
        rename_key(ctx, from, to)?;
    }
    ctx.out.int(i64::from(renames));
    Ok(())
}

fn rename_key(ctx: &mut Ctx<'_>, from: Key<'_>, to: Key<'_>) -> Outcome {
    let data = &mut ctx.data;
    let linked_names = links::names(data, from);
    for name in &linked_names {
        links::find(ctx.core, data, from, name)?;
    }
    let old_kind = data.notify_replaced(to);
    data.rename(from, data.db(), to);
    data.notify(Class::GENERIC, "rename_from", from);
    data.notify(Class::GENERIC, "rename_to", to);
    data.notify_overwritten(to, old_kind);
    let linked_type =
        (!linked_names.is_empty()).then(|| data.peek(to).and_then(|it| ValueType::of(it).descriptor()));
    linked_type.flatten().map_or(Ok(()), |data_type| follow_rename(ctx, data_type, from.bytes, to))
}

/// `COPY source destination [DB destination-db] [REPLACE]`
pub(super) fn copy(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (home, mut there, mut replace) = (ctx.data.db(), ctx.data.db(), false);
    let mut i = 3;
    while i < args.len() {
        if args.is(i, "REPLACE") {
            replace = true;
        } else if args.is(i, "DB") && i + 1 < args.len() {
            i += 1;
            there = database(ctx, args, i)?;
        } else {
            return Err(Error::Syntax);
        }
        i += 1;
    }
    if ctx.core.engine.is_sharded && there != home {
        return Err(Error::err("Copying to another database is not allowed in cluster mode"));
    }
    let (from, to) = (args.key(0), args.key(1));
    if home == there && from.bytes == to.bytes {
        return Err(Error::SameObject);
    }
    let has_source = ctx.data.read(from).is_some();
    ctx.data.set_db(there);
    let replaced_bytes = ctx.data.peek(to).map(StoredEntry::allocated);
    let may_write = has_source && (replace || replaced_bytes.is_none());
    ctx.data.set_db(home);
    let source = ctx.data.peek_value(from).filter(|_| may_write);
    if let Some(entry) = source {
        check_room_for(ctx.core, ctx.session, entry, replaced_bytes.unwrap_or(0))?;
    }
    let copied = source.map(|entry| entry.copied(there, to.bytes));
    let writes = copied.is_some();
    if let Some(mut copied) = copied {
        if let Some(data_type) = ValueType::of(&copied).descriptor() {
            data_type.operations.remove_links(&mut copied);
        }
        ctx.data.set_db(there);
        let old_kind = ctx.data.notify_replaced(to);
        ctx.data.set_protected(to, false);
        ctx.data.put(to, copied);
        ctx.data.notify(Class::GENERIC, "copy_to", to);
        ctx.data.notify_overwritten(to, old_kind);
        ctx.data.set_db(home);
    }
    ctx.out.int(i64::from(writes));
    Ok(())
}

/// Returns whether a MOVE has the option REPLACE. Any other surplus argument gets the error of Redis, which lacks it.
pub(crate) fn move_replaces(args: Args<'_>) -> Result<bool, Error> {
    match args.len() {
        3 => Ok(false),
        4 if args.is(3, "REPLACE") => Ok(true),
        _ => Err(Error::WrongArity("move".into())),
    }
}

/// `MOVE key db [REPLACE]`
pub(super) fn move_key(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let replaces = move_replaces(args)?;
    if ctx.core.engine.is_sharded {
        return Err(Error::err("MOVE is not allowed in cluster mode"));
    }
    let (home, there) = (ctx.data.db(), database(ctx, args, 2)?);
    if home == there {
        return Err(Error::SameObject);
    }
    let key = args.key(0);
    let has_source = ctx.data.peek(key).is_some();
    ctx.data.set_db(there);
    let old_kind = if has_source { ctx.data.peek(key).map(ValueType::of) } else { None };
    let moves = has_source && (replaces || old_kind.is_none());
    if moves && old_kind.is_some() {
        // A client of PSYNC gets a MOVE without REPLACE, so the deletion is an effect of its own.
        ctx.data.apply(key, Change::DELETE);
    }
    ctx.data.set_db(home);
    if moves {
        ctx.data.rename(key, there, key);
        ctx.data.notify(Class::GENERIC, "move_from", key);
        ctx.data.set_db(there);
        ctx.data.notify(Class::GENERIC, "move_to", key);
        ctx.data.notify_overwritten(key, old_kind);
        ctx.data.set_db(home);
    }
    ctx.out.int(i64::from(moves));
    Ok(())
}

/// Parses argument `i` as a database index.
fn database(ctx: &Ctx<'_>, args: Args<'_>, i: usize) -> Result<u8, Error> {
    match u8::try_from(args.int_between(i, i32::MIN.into(), i32::MAX.into())?) {
        Ok(index) if usize::from(index) < ctx.core.engine.databases() => Ok(index),
        Ok(_) | Err(_) => Err(Error::DbIndexOutOfRange),
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn move_overwrites_only_with_replace_also_on_a_replica() {
        let (mut node, replica) = (TestNode::new(), TestNode::new());
        node.expect(&[
            ("RPUSH k old", ":1"),
            ("MOVE k 1", ":1"),
            ("MOVE k 1 REPLACE", ":0"),
            ("SET k new EX 100", "+OK"),
            ("MOVE k 1", ":0"),
            ("MOVE k 1 NOW", "-ERR wrong number"),
            ("MOVE k 1 REPLACE", ":1"),
            ("SELECT 1", "+OK"),
            ("GET k", "new"),
            ("TTL k", ":100"),
        ]);
        replica.replay(&node.take_effects());
        assert_eq!(replica.content(), node.content());
    }
}
