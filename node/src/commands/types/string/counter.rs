//! Numeric string commands: INCR, DECR, INCRBY, DECRBY, INCRBYFLOAT. They log the new value and keep the
//! expiry.

use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_resp::numbers::extended::{self, Extended, Read};
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;

/// `INCR key`
pub(super) fn incr(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    add(ctx, args.key(0), 1)
}

/// `DECR key`
pub(super) fn decr(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    add(ctx, args.key(0), -1)
}

/// `INCRBY key increment`
pub(super) fn incrby(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    add(ctx, args.key(0), args.int(2)?)
}

/// `DECRBY key decrement`
pub(super) fn decrby(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    match args.int(2)?.checked_neg() {
        Some(increment) => add(ctx, args.key(0), increment),
        None => Err(Error::err("decrement would overflow")),
    }
}

fn add(ctx: &mut DataCtx<'_, '_>, key: Key<'_>, increment: i64) -> Outcome {
    let mut place = ctx.data.look_up(key);
    let (old, expires) = match place.entry() {
        Some(entry) => {
            let value = entry.text().ok_or(Error::WrongType)?;
            (parse_int(value).ok_or(Error::NotInteger)?, entry.expires())
        }
        None => (0, None),
    };
    let new = old.checked_add(increment).ok_or(Error::Overflow)?;
    let mut digits = itoa::Buffer::new();
    place.set(digits.format(new).as_bytes(), expires);
    ctx.data.notify(Class::STRING, "incrby", key);
    ctx.out.int(new);
    Ok(())
}

/// `INCRBYFLOAT key increment`
pub(super) fn incrbyfloat(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    let mut place = ctx.data.look_up(key);
    let (old, expires) = match place.entry() {
        Some(entry) => (extended::read(entry.text().ok_or(Error::WrongType)?), entry.expires()),
        None => (extended::read(b"0"), None),
    };
    let (old, increment) = (number(old)?, number(extended::read(args.at(2)))?);
    let sum = match (old, increment) {
        (Some(old), Some(increment)) => extended::add(old, increment),
        // As in Redis, an infinite operand parses, and the command then fails because the sum is not finite.
        (None, _) | (_, None) => None,
    };
    let text = sum.ok_or(Error::NanOrInfinity)?.text();
    place.set(&text, expires);
    ctx.data.notify(Class::STRING, "incrbyfloat", key);
    ctx.out.bulk(&text);
    Ok(())
}

/// Returns the parsed number, or `None` for an infinity.
fn number(read: Read) -> Result<Option<Extended>, Error> {
    match read {
        Read::Finite(number) => Ok(Some(number)),
        Read::Infinite => Ok(None),
        Read::Invalid => Err(Error::NotFloat),
    }
}
