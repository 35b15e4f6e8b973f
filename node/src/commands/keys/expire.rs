//! Key expiry: the EXPIRE and TTL families, and PERSIST. The effect is the deadline in Unix milliseconds, or
//! a deletion if the deadline has already passed.

use crate::commands::types::deadline::{ExpiryFormat, TimeBase, Unit};
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::Change;
use capstan_node_store::events::Class;
use capstan_proto::env::UnixMs;

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(super) fn expire(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    set(ctx, args, ExpiryFormat { unit: Unit::Seconds, from: TimeBase::Now, command: "expire" })
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub(super) fn pexpire(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    set(ctx, args, ExpiryFormat { unit: Unit::Milliseconds, from: TimeBase::Now, command: "pexpire" })
}

/// `EXPIREAT key unix-time-seconds [NX | XX | GT | LT]`
pub(super) fn expireat(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    set(ctx, args, ExpiryFormat { unit: Unit::Seconds, from: TimeBase::Epoch, command: "expireat" })
}

/// `PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]`
pub(super) fn pexpireat(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    set(ctx, args, ExpiryFormat { unit: Unit::Milliseconds, from: TimeBase::Epoch, command: "pexpireat" })
}

fn set(ctx: &mut Ctx<'_>, args: Args<'_>, format: ExpiryFormat) -> Outcome {
    let conditions = Conditions::read(args)?;
    let at = format.deadline_ms(args.int(2)?, ctx.now)?;
    let key = args.key(0);
    let wanted = match ctx.data.peek(key) {
        Some(entry) => conditions.are_met(entry.expires(), at),
        None => false,
    };
    if wanted {
        let (change, event) = match u64::try_from(at) {
            Ok(at) if at > ctx.now.0 => (Change::expire(Some(UnixMs(at))), "expire"),
            // The deadline has already passed, and may even be negative.
            Ok(_) | Err(_) => (Change::DELETE, "del"),
        };
        ctx.data.apply(key, change);
        ctx.data.notify(Class::GENERIC, event, key);
    }
    ctx.out.int(i64::from(wanted));
    Ok(())
}

/// The NX, XX, GT and LT options that follow the time.
#[derive(Debug, Clone, Copy, Default)]
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let mut conditions = Self::default();
        for i in 3..args.len() {
            if args.is(i, "NX") {
                conditions.nx = true;
            } else if args.is(i, "XX") {
                conditions.xx = true;
            } else if args.is(i, "GT") {
                conditions.gt = true;
            } else if args.is(i, "LT") {
                conditions.lt = true;
            } else {
                return Err(Error::UnsupportedOption(args.at(i).into()));
            }
        }
        if conditions.nx && (conditions.xx || conditions.gt || conditions.lt) {
            return Err(Error::err("NX and XX, GT or LT options at the same time are not compatible"));
        }
        if conditions.gt && conditions.lt {
            return Err(Error::err("GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Returns whether the deadline `at` may replace `current`. A key without an expiry counts as expiring
    /// infinitely late.
    fn are_met(self, current: Option<UnixMs>, at: i64) -> bool {
        let current = current.map(|current| i64::try_from(current.0).unwrap_or(i64::MAX));
        !(self.nx && current.is_some()
            || self.xx && current.is_none()
            || self.gt && current.is_none_or(|current| at <= current)
            || self.lt && current.is_some_and(|current| at >= current))
    }
}

/// `PERSIST key`
pub(super) fn persist(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    let expires = ctx.data.peek(key).is_some_and(|entry| entry.expires().is_some());
    if expires {
        ctx.data.apply(key, Change::expire(None));
        ctx.data.notify(Class::GENERIC, "persist", key);
    }
    ctx.out.int(i64::from(expires));
    Ok(())
}

/// `TTL key`
pub(super) fn ttl(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    show(ctx, args, Unit::Seconds, TimeBase::Now)
}

/// `PTTL key`
pub(super) fn pttl(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    show(ctx, args, Unit::Milliseconds, TimeBase::Now)
}

/// `EXPIRETIME key`
pub(super) fn expiretime(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    show(ctx, args, Unit::Seconds, TimeBase::Epoch)
}

/// `PEXPIRETIME key`
pub(super) fn pexpiretime(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    show(ctx, args, Unit::Milliseconds, TimeBase::Epoch)
}

/// Replies with the key's expiry: -2 if the key is missing, -1 if it has no expiry. Seconds are rounded to
/// the nearest.
fn show(ctx: &mut Ctx<'_>, args: Args<'_>, unit: Unit, from: TimeBase) -> Outcome {
    let answer = match ctx.data.inspect(args.key(0)).map(|entry| entry.expires()) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => {
            let milliseconds = match from {
                TimeBase::Now => at.0.saturating_sub(ctx.now.0),
                TimeBase::Epoch => at.0,
            };
            let value = match unit {
                Unit::Seconds => milliseconds.saturating_add(500) / 1000,
                Unit::Milliseconds => milliseconds,
            };
            i64::try_from(value).unwrap_or(i64::MAX)
        }
    };
    ctx.out.int(answer);
    Ok(())
}
