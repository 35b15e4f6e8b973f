//! INCREX: adds to a number within bounds, and sets its expiry in the same step. The effect that is logged
//! contains the resulting value, not the increment.
//!
//! BYFLOAT compares the result with its bounds to the 17 decimal places that it stores.

use super::options::{Expiry, Options, expiry_word};
use crate::commands::types::{decimal, typed};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_resp::numbers::extended::{self, Extended, Read};
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::events::Class;
use capstan_node_store::{Change, StoredEntry};
use capstan_proto::env::UnixMs;
use std::cmp::Ordering;

/// The largest finite number of INCREX BYFLOAT, and below it the smallest, as hexadecimal floats.
const FLOAT_MAX: &[u8] = b"0xffffffffffffffffp16320";
const FLOAT_MIN: &[u8] = b"-0xffffffffffffffffp16320";

/// The parsed options of INCREX. Each can be given at most once.
#[derive(Debug, Default)]
struct Request<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Expiry,
    /// ENX: keep the key's expiry if it already has one.
    keeps_expiry: bool,
}

impl<'a> Request<'a> {
    fn read(args: Args<'a>) -> Result<Self, Error> {
        let (mut request, mut at) = (Self::default(), 2);
        while at < args.len() {
            at += request.read_option(args, at).ok_or(Error::Syntax)?;
        }
        if request.keeps_expiry && request.expiry == Expiry::Persist {
            Err(Error::Syntax)
        } else {
            Ok(request)
        }
    }

    /// Returns the requested expiry time, if any. Call this after parsing the increment and the bounds,
    /// because Redis reports their errors first.
    fn deadline(&self, args: Args<'_>, now: UnixMs) -> Result<Option<UnixMs>, Error> {
        if self.keeps_expiry && self.expiry == Expiry::Unspecified {
            return Err(Error::err("ENX flag requires an expiration"));
        }
        Options { expiry: self.expiry, ..Options::default() }.deadline(args, "increx", now)
    }

    /// Parses one option, and returns the number of arguments consumed. Returns `None` if the option is
    /// invalid or repeated.
    fn read_option(&mut self, args: Args<'a>, at: usize) -> Option<usize> {
        let (is_repeated, taken) = if args.is(at, "BYINT") || args.is(at, "BYFLOAT") {
            self.is_float = args.is(at, "BYFLOAT");
            (self.increment.replace(args.get(at + 1)?).is_some(), 2)
        } else if args.is(at, "LBOUND") {
            (self.lower.replace(args.get(at + 1)?).is_some(), 2)
        } else if args.is(at, "UBOUND") {
            (self.upper.replace(args.get(at + 1)?).is_some(), 2)
        } else if args.is(at, "SATURATE") {
            (std::mem::replace(&mut self.saturates, true), 1)
        } else if args.is(at, "ENX") {
            (std::mem::replace(&mut self.keeps_expiry, true), 1)
        } else if args.is(at, "PERSIST") {
            (std::mem::replace(&mut self.expiry, Expiry::Persist) != Expiry::Unspecified, 1)
        } else {
            let (unit, from) = expiry_word(args, at).filter(|_| at + 1 < args.len())?;
            (std::mem::replace(&mut self.expiry, Expiry::At(at + 1, unit, from)) != Expiry::Unspecified, 2)
        };
        (!is_repeated).then_some(taken)
    }
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND l] [UBOUND u] [SATURATE] [EX s | PX ms | EXAT s | PXAT ms |
/// PERSIST] [ENX]`
pub(super) fn increx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let request = Request::read(args)?;
    if request.is_float { add_float(ctx, args, &request) } else { add_integer(ctx, args, &request) }
}

fn crossed_bounds() -> Error {
    Error::err("LBOUND can't be greater than UBOUND")
}

fn add_integer(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, request: &Request<'_>) -> Outcome {
    let integer = |text: Option<&[u8]>, default: i64, name: &str| {
        text.map_or(Some(default), parse_int)
            .ok_or_else(|| Error::err(format!("{name} is not an integer or out of range")))
    };
    let increment = integer(request.increment, 1, "Increment")?;
    let (lower, upper) =
        (integer(request.lower, i64::MIN, "LBOUND")?, integer(request.upper, i64::MAX, "UBOUND")?);
    if lower > upper {
        return Err(crossed_bounds());
    }
    let (key, deadline) = (args.key(0), request.deadline(args, ctx.now)?);
    let old = integer(typed::text(ctx.data.peek_value(key))?, 0, "value")?;
    let clamped = old.saturating_add(increment).clamp(lower, upper);
    let writes = request.saturates || old.checked_add(increment) == Some(clamped);
    let new = if writes { clamped } else { old };
    let applied = new.checked_sub(old).ok_or_else(|| Error::err("applied increment would overflow"))?;
    if writes {
        store(ctx, key, request, deadline, itoa::Buffer::new().format(new).as_bytes());
    }
    ctx.out.array(2);
    ctx.out.int(new);
    ctx.out.int(applied);
    Ok(())
}

/// A finite number together with its negation, which is used for subtraction.
#[derive(Debug, Clone, Copy)]
struct Float {
    value: Extended,
    negated: Extended,
    is_negative: bool,
}

impl Float {
    /// Parses a number. Returns `None` for an infinity.
    fn read(text: &[u8], name: &str) -> Result<Option<Self>, Error> {
        let (is_negative, negated) = match text {
            [b'-', rest @ ..] => (true, extended::read(rest)),
            [b'+', rest @ ..] | rest => (false, extended::read(&[&b"-"[..], rest].concat())),
        };
        match (extended::read(text), negated) {
            (Read::Finite(value), Read::Finite(negated)) => Ok(Some(Self { value, negated, is_negative })),
            (Read::Invalid, _) | (_, Read::Invalid) => {
                Err(Error::err(format!("{name} is not a valid float")))
            }
            (Read::Infinite, _) | (_, Read::Infinite) => Ok(None),
        }
    }

    /// Parses LBOUND (`side` is `Less`) or UBOUND (`Greater`). Returns `None` if there is no limit: the
    /// option is absent, or is `-inf` for LBOUND or `inf` for UBOUND. The opposite infinity is an error,
    /// because no value could satisfy it.
    fn bound(text: Option<&[u8]>, name: &str, side: Ordering) -> Result<Option<Self>, Error> {
        let Some(text) = text else { return Ok(None) };
        match Self::read(text, name)? {
            None if text.starts_with(b"-") != side.is_lt() => Err(crossed_bounds()),
            bound => Ok(bound),
        }
    }

    /// Returns the ordering of `other` relative to `self`, to the 17 decimal places that are stored.
    fn side_of(self, other: Extended) -> Ordering {
        match extended::add(other, self.negated).map(Extended::text).as_deref() {
            Some(b"0") => Ordering::Equal,
            Some([b'-', ..]) => Ordering::Less,
            None if !self.is_negative => Ordering::Less,
            Some(_) | None => Ordering::Greater,
        }
    }
}

fn add_float(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, request: &Request<'_>) -> Outcome {
    let increment = Float::read(request.increment.unwrap_or_default(), "Increment")?
        .ok_or_else(|| Error::err("BYFLOAT increment cannot be Infinity"))?;
    let lower = Float::bound(request.lower, "LBOUND", Ordering::Less)?;
    let upper = Float::bound(request.upper, "UBOUND", Ordering::Greater)?;
    if lower.zip(upper).is_some_and(|(lower, upper)| upper.side_of(lower.value).is_gt()) {
        return Err(crossed_bounds());
    }
    let (key, deadline) = (args.key(0), request.deadline(args, ctx.now)?);
    let old = Float::read(typed::text(ctx.data.peek_value(key))?.unwrap_or(b"0"), "value")?
        .ok_or_else(|| Error::err("value cannot be Infinity"))?;
    let sum = extended::add(old.value, increment.value);
    let crossed = match sum {
        Some(sum) => {
            lower.filter(|it| it.side_of(sum).is_lt()).or(upper.filter(|it| it.side_of(sum).is_gt()))
        }
        None if increment.is_negative => lower.or(Float::read(FLOAT_MIN, "LBOUND")?),
        None => upper.or(Float::read(FLOAT_MAX, "UBOUND")?),
    };
    let new = crossed.map_or(sum, |bound| request.saturates.then_some(bound.value));
    let applied = extended::add(new.unwrap_or(old.value), old.negated)
        .ok_or_else(|| Error::err("applied increment would be Infinity"))?;
    let text = new.unwrap_or(old.value).text();
    if new.is_some() {
        store(ctx, key, request, deadline, &text);
    }
    ctx.out.array(2);
    decimal::write(ctx.out, &text);
    decimal::write(ctx.out, &applied.text());
    Ok(())
}

/// Writes the new value and its expiry. An expiry in the past deletes the key instead.
fn store(
    ctx: &mut DataCtx<'_, '_>,
    key: Key<'_>,
    request: &Request<'_>,
    deadline: Option<UnixMs>,
    value: &[u8],
) {
    let old = ctx.data.peek(key).map(StoredEntry::expires);
    let (expires, event) = match (request.expiry, old.flatten()) {
        (Expiry::At(..), had) if had.is_none() || !request.keeps_expiry => (deadline, Some("expire")),
        (Expiry::Persist, Some(_)) => (None, Some("persist")),
        (Expiry::Unspecified | Expiry::Keep | Expiry::Persist | Expiry::At(..), had) => (had, None),
    };
    if event.is_some() && expires.is_some_and(|at| at <= ctx.now) {
        if old.is_some() {
            ctx.data.apply(key, Change::DELETE);
            ctx.data.notify(Class::GENERIC, "del", key);
        }
        return;
    }
    ctx.data.apply(key, Change::set(value, expires));
    ctx.data.notify(Class::STRING, if request.is_float { "incrbyfloat" } else { "incrby" }, key);
    if let Some(event) = event {
        ctx.data.notify(Class::GENERIC, event, key);
    }
}
