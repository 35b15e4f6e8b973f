//! Commands that write whole strings: SET and its variants, GETSET, GETDEL, GETEX, MSET, MSETNX, MSETEX.

use super::options::{Condition, Expiry, Options, OptionsOf};
use crate::commands::types::deadline::{ExpiryFormat, TimeBase, Unit};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::events::Class;
use capstan_node_store::object::ValueType;
use capstan_node_store::{Change, Data};
use capstan_proto::env::UnixMs;

/// `SET key value [NX | XX | IFEQ v | IFNE v | IFDEQ d | IFDNE d] [GET] [EX s | PX ms | EXAT s | PXAT ms |
/// KEEPTTL]`
pub(super) fn set(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    let value = args.at(2);
    if args.len() == 3 {
        overwrite(ctx.data, key, value, None);
        ctx.out.ok();
        return Ok(());
    }
    let options = Options::read(args, 3, OptionsOf::Set)?;
    let deadline = options.deadline(args, "set", ctx.now)?;
    if options.get && ctx.data.raises_events() && ctx.data.peek(key).is_none() {
        ctx.data.notify(Class::MISS, "keymiss", key);
    }
    let mut place = ctx.data.look_up(key);
    let entry = place.stored();
    let (old_kind, old_expiry) = (entry.map(ValueType::of), entry.and_then(|entry| entry.expires()));
    if options.get {
        ctx.out.bulk_or_null(typed::text(place.entry())?);
    }
    let writes = match options.condition {
        Condition::Always => true,
        Condition::Missing => old_kind.is_none(),
        Condition::Present => old_kind.is_some(),
        Condition::Compares(comparison, at) => comparison.holds(typed::text(place.entry())?, args.at(at))?,
    };
    if writes {
        place.set(value, if options.expiry == Expiry::Keep { old_expiry } else { deadline });
        ctx.data.notify_overwritten(key, old_kind);
        notify_set(ctx.data, key, deadline);
    }
    match (options.get, writes) {
        (true, _) => {}
        (false, true) => ctx.out.ok(),
        (false, false) => ctx.out.null(),
    }
    Ok(())
}

/// Sets a key without reading its old value.
#[inline(always)]
fn overwrite(data: &mut Data<'_>, key: Key<'_>, value: &[u8], expires: Option<UnixMs>) {
    let old_kind = data.kind_before_write(key);
    data.apply(key, Change::set(value, expires));
    if data.raises_events() {
        data.notify_overwritten(key, old_kind);
        notify_set(data, key, expires);
    }
}

fn notify_set(data: &Data<'_>, key: Key<'_>, expires: Option<UnixMs>) {
    data.notify(Class::STRING, "set", key);
    if expires.is_some() {
        data.notify(Class::GENERIC, "expire", key);
    }
}

/// `SETNX key value`
pub(super) fn setnx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut place = ctx.data.look_up(args.key(0));
    let missing = place.stored().is_none();
    if missing {
        place.set(args.at(2), None);
        ctx.data.notify(Class::STRING, "set", args.key(0));
    }
    ctx.out.int(i64::from(missing));
    Ok(())
}

/// `SETEX key seconds value`
pub(super) fn setex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    set_expiring(ctx, args, ExpiryFormat { unit: Unit::Seconds, from: TimeBase::Now, command: "setex" })
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    set_expiring(ctx, args, ExpiryFormat { unit: Unit::Milliseconds, from: TimeBase::Now, command: "psetex" })
}

fn set_expiring(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, stated: ExpiryFormat) -> Outcome {
    let expires = stated.positive_deadline(args.int(2)?, ctx.now)?;
    overwrite(ctx.data, args.key(0), args.at(3), Some(expires));
    ctx.out.ok();
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    ctx.out.bulk_or_null(typed::text(ctx.data.read(key))?);
    overwrite(ctx.data, key, args.at(2), None);
    Ok(())
}

/// `GETDEL key`
pub(super) fn getdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    match typed::text(ctx.data.read(key))? {
        Some(value) => ctx.out.bulk(value),
        None => {
            ctx.out.null();
            return Ok(());
        }
    }
    ctx.data.apply(key, Change::DELETE);
    ctx.data.notify(Class::GENERIC, "del", key);
    Ok(())
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(super) fn getex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    let options = Options::read(args, 2, OptionsOf::GetEx)?;
    let Some(entry) = ctx.data.read(key) else {
        ctx.out.null();
        return Ok(());
    };
    let (value, expires) = (typed::text(Some(entry))?.unwrap_or_default(), entry.expires());
    // The expiry argument is validated only if the key exists, but before the reply is written, so that an
    // error leaves no partial reply.
    let deadline = options.deadline(args, "getex", ctx.now)?;
    ctx.out.bulk(value);
    let (change, event) = match (options.expiry, deadline) {
        (Expiry::At(..), Some(at)) if has_passed(at, ctx.now) => (Change::DELETE, "del"),
        (Expiry::At(..), at) => (Change::expire(at), "expire"),
        (Expiry::Persist, _) if expires.is_some() => (Change::expire(None), "persist"),
        (Expiry::Persist | Expiry::Unspecified | Expiry::Keep, _) => return Ok(()),
    };
    ctx.data.apply(key, change);
    ctx.data.notify(Class::GENERIC, event, key);
    Ok(())
}

/// Returns whether the expiry time `at` has been reached. A key is already gone in the millisecond in which
/// it expires.
fn has_passed(at: UnixMs, now: UnixMs) -> bool {
    at <= now
}

/// `MSET key value [key value ...]`
pub(super) fn mset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    set_pairs(ctx, args, "mset")?;
    ctx.out.ok();
    Ok(())
}

/// `MSETNX key value [key value ...]`
pub(super) fn msetnx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    check_pairs(args, "msetnx")?;
    let missing = args.keys().all(|key| ctx.data.peek(key).is_none());
    if missing {
        set_pairs(ctx, args, "msetnx")?;
    }
    ctx.out.int(i64::from(missing));
    Ok(())
}

/// `MSETEX numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(super) fn msetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let pairs = args.int_between(1, 1, i32::MAX.into()).map_err(|_| Error::err("invalid numkeys value"))?;
    if args.key_count() as i64 != pairs {
        return Err(Error::err("wrong number of key-value pairs"));
    }
    let options = Options::read(args, 2 + 2 * args.key_count(), OptionsOf::MsetEx)?;
    let deadline = options.deadline(args, "msetex", ctx.now)?;
    let writes = options.condition == Condition::Always
        || args.keys().all(|key| ctx.data.peek(key).is_some() == (options.condition == Condition::Present));
    for (n, key) in args.keys().enumerate().take_while(|_| writes) {
        let mut place = ctx.data.look_up(key);
        let entry = place.stored();
        let (old_kind, old_expiry) = (entry.map(ValueType::of), entry.and_then(|entry| entry.expires()));
        place.set(args.at(3 + 2 * n), if options.expiry == Expiry::Keep { old_expiry } else { deadline });
        ctx.data.notify_overwritten(key, old_kind);
        // In Redis, MSETEX raises `expire` before `set`, which is the opposite of SET's order.
        if deadline.is_some() {
            ctx.data.notify(Class::GENERIC, "expire", key);
        }
        ctx.data.notify(Class::STRING, "set", key);
    }
    ctx.out.int(i64::from(writes));
    Ok(())
}

fn set_pairs(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, command: &'static str) -> Outcome {
    check_pairs(args, command)?;
    for (n, key) in args.keys().enumerate() {
        overwrite(ctx.data, key, args.at(2 + 2 * n), None);
    }
    Ok(())
}

fn check_pairs(args: Args<'_>, command: &'static str) -> Outcome {
    if args.len().is_multiple_of(2) { Err(Error::WrongArity(command.into())) } else { Ok(()) }
}
