//! The commands that change fields: HSET, HMSET, HSETNX, HDEL, HINCRBY and HINCRBYFLOAT. An increment is
//! logged as the new value, together with the field's existing deadline.

use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::extended::{self, Read};
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;
use capstan_node_store::object::Done;
use capstan_node_store::object::hash::Change;
use std::iter::once;

/// `HSET key field value [field value ...]`
pub(super) fn hset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let added = set_pairs(ctx, args, "hset")?;
    ctx.out.count(added);
    Ok(())
}

/// `HMSET key field value [field value ...]`
pub(super) fn hmset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    set_pairs(ctx, args, "hmset")?;
    ctx.out.ok();
    Ok(())
}

/// Sets each field to its value, and returns the number of new fields.
fn set_pairs(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, command: &str) -> Result<usize, Error> {
    if args.len() % 2 == 1 {
        return Err(Error::WrongArity(command.into()));
    }
    let (mut hash, mut added) = (ctx.data.edit_hash(args.key(0), args.from(2).step_by(2))?, 0);
    hash.ensure_room(args.len() / 2 - 1)?;
    for i in (2..args.len()).step_by(2) {
        let done = hash.apply(Change::Set { field: args.at(i), value: args.at(i + 1) });
        added += usize::from(done == Done::Added);
    }
    drop(hash);
    ctx.data.notify_fields("hset", args.key(0), args.from(2).step_by(2));
    Ok(added)
}

/// `HSETNX key field value`
pub(super) fn hsetnx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (mut hash, field) = (ctx.data.edit_hash(args.key(0), once(args.at(2)))?, args.at(2));
    let missing = hash.view().is_none_or(|hash| hash.get(field).is_none());
    if missing {
        hash.ensure_room(1)?;
        hash.apply(Change::Set { field, value: args.at(3) });
        drop(hash);
        ctx.data.notify_fields("hset", args.key(0), once(field));
    }
    ctx.out.int(i64::from(missing));
    Ok(())
}

/// `HDEL key field [field ...]`
pub(super) fn hdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut deleted = ctx.data.changed_fields();
    let mut hash = ctx.data.edit_hash(args.key(0), args.from(2))?;
    for field in args.from(2) {
        if hash.apply(Change::Delete { field }) == Done::Removed {
            deleted.add(field);
        }
    }
    drop(hash);
    ctx.out.count(deleted.count());
    if deleted.count() > 0 {
        ctx.data.notify_elements_removed(Class::HASH, "hdel", args.key(0), deleted.into_names());
    }
    Ok(())
}

/// `HINCRBY key field increment`
pub(super) fn hincrby(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (field, increment) = (args.at(2), args.int(3)?);
    let mut hash = ctx.data.edit_hash(args.key(0), once(field))?;
    hash.ensure_room(1)?;
    let found = hash.view().and_then(|hash| hash.field(field));
    let deadline = found.and_then(|found| found.deadline);
    let old = match found {
        Some(found) => parse_int(found.value).ok_or_else(|| Error::err("hash value is not an integer"))?,
        None => 0,
    };
    let new = old.checked_add(increment).ok_or(Error::Overflow)?;
    let mut digits = itoa::Buffer::new();
    hash.apply(Change::set(field, digits.format(new).as_bytes(), deadline));
    drop(hash);
    ctx.data.notify_fields("hincrby", args.key(0), once(field));
    ctx.out.int(new);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub(super) fn hincrbyfloat(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let field = args.at(2);
    let increment = match extended::read(args.at(3)) {
        Read::Finite(number) => number,
        Read::Infinite => return Err(Error::err("value is NaN or Infinity")),
        Read::Invalid => return Err(Error::NotFloat),
    };
    let mut hash = ctx.data.edit_hash(args.key(0), once(field))?;
    hash.ensure_room(1)?;
    let found = hash.view().and_then(|hash| hash.field(field));
    let (old, deadline) = found.map_or((&b"0"[..], None), |found| (found.value, found.deadline));
    let sum = match extended::read(old) {
        Read::Finite(old) => extended::add(old, increment),
        Read::Infinite => None,
        Read::Invalid => return Err(Error::err("hash value is not a float")),
    };
    let text = sum.ok_or(Error::NanOrInfinity)?.text();
    hash.apply(Change::set(field, &text, deadline));
    drop(hash);
    ctx.data.notify_fields("hincrbyfloat", args.key(0), once(field));
    ctx.out.bulk(&text);
    Ok(())
}
