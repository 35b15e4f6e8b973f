//! What the expiry of hash fields and of set members share: the HEXPIRE and HTTL families and HPERSIST, which are also
//! those of SEXPIRE and STTL and SPERSIST.
//!
//! Effects store deadlines as absolute times. Setting a deadline that has already passed deletes the field.

pub(super) mod arguments;

use crate::commands::framework::table::{Arg, ArgKind};
use crate::commands::{Args, DataCtx, Outcome};
use arguments::{Expiry, Unit, Words, within};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::{Done, Expiring};
use capstan_proto::level::Level;

pub(super) const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional();
pub(super) const EX: Arg = Arg::integer("seconds").with_token("EX");
pub(super) const PX: Arg = Arg::integer("milliseconds").with_token("PX");
pub(super) const EXAT: Arg = Arg::new("unix-time-seconds", ArgKind::UnixTime).with_token("EXAT");
pub(super) const PXAT: Arg = Arg::new("unix-time-milliseconds", ArgKind::UnixTime).with_token("PXAT");

/// A type whose elements expire, as its commands see it.
pub(super) trait Family: Expiring {
    const WORDS: &Words;
    /// The feature level that a deadline needs.
    const LEVEL: Level;
    /// The name of that feature in an error.
    const FEATURE: &str;
    const CLASS: Class;
    const EXPIRE_EVENT: &str;
    const PERSIST_EVENT: &str;
    const REMOVE_EVENT: &str;
}

/// The reply code for a field or member that does not exist. The following constants are the other per-field reply
/// codes.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// Returns `parsed`, but replaces its error with WRONGTYPE if the key has another type. Redis checks the type
/// before the arguments.
pub(super) fn type_first<T: Family, P>(
    ctx: &mut DataCtx<'_, '_>,
    args: Args<'_>,
    parsed: Result<P, Error>,
) -> Result<P, Error> {
    if parsed.is_err() && ctx.data.peek(args.key(0)).is_some_and(|entry| entry.kind() != T::KIND) {
        return Err(Error::WrongType);
    }
    parsed
}

/// Returns whether `expiry` deletes the field immediately. Fails if a deadline would be stored but the
/// feature level does not allow it yet.
pub(super) fn deletes<T: Family>(ctx: &DataCtx<'_, '_>, expiry: Expiry) -> Result<bool, Error> {
    match expiry {
        Expiry::At(at) if at <= ctx.now => Ok(true),
        Expiry::At(_) => ctx.require_level(T::LEVEL, T::FEATURE).map(|()| false),
        Expiry::Keep | Expiry::Clear => Ok(false),
    }
}

/// Raises the keyspace event that corresponds to `expiry`, for the changed `fields`.
pub(super) fn notify<'f, T: Family>(
    ctx: &mut DataCtx<'_, '_>,
    args: Args<'_>,
    expiry: Expiry,
    fields: impl Iterator<Item = &'f [u8]>,
) {
    match expiry {
        Expiry::At(at) if at <= ctx.now => {
            ctx.data.notify_elements_removed(T::CLASS, T::REMOVE_EVENT, args.key(0), fields)
        }
        Expiry::At(_) => ctx.data.notify_elements(T::CLASS, T::EXPIRE_EVENT, args.key(0), fields),
        Expiry::Clear => ctx.data.notify_elements(T::CLASS, T::PERSIST_EVENT, args.key(0), fields),
        Expiry::Keep => {}
    }
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS numfields field [field ...]`. `unit` selects HEXPIRE,
/// HPEXPIRE, HEXPIREAT or HPEXPIREAT.
pub(super) fn expire<T: Family>(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, unit: Unit) -> Outcome {
    let parsed = unit.deadline(ctx, args, 2).and_then(|at| Ok((at, arguments::conditional(args, T::WORDS)?)));
    let (at, (condition, fields)) = type_first::<T, _>(ctx, args, parsed)?;
    let deletes = deletes::<T>(ctx, Expiry::At(at))?;
    let mut changed = ctx.data.changed_fields();
    let mut edit = ctx.data.edit_named::<T>(args.key(0), within(args, &fields))?;
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        let reply = match edit.view().and_then(|view| T::deadline(view, field)) {
            None => NO_FIELD,
            Some(old) if condition.is_some_and(|condition| !condition.holds(old, at)) => NOT_MET,
            Some(_) if deletes => {
                edit.apply(T::remove(field));
                DELETED
            }
            Some(_) => {
                edit.apply(T::expire(field, Some(at)));
                edit.touch();
                CHANGED
            }
        };
        if reply >= CHANGED {
            changed.add(field);
        }
        ctx.out.int(reply);
    }
    drop(edit);
    if changed.count() > 0 {
        notify::<T>(ctx, args, Expiry::At(at), changed.into_names());
    }
    Ok(())
}

/// `HTTL key FIELDS numfields field [field ...]`. `unit` selects HTTL, HPTTL, HEXPIRETIME or HPEXPIRETIME.
/// Seconds are rounded up.
pub(super) fn ttl<T: Family>(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, unit: Unit) -> Outcome {
    let fields = type_first::<T, _>(ctx, args, arguments::only_fields(args, T::WORDS))?;
    let view = ctx.data.read_named::<T>(args.key(0), within(args, &fields))?;
    let from = if unit.is_relative { ctx.now.0 } else { 0 };
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        ctx.out.int(match view.and_then(|view| T::deadline(view, field)) {
            None => NO_FIELD,
            Some(Some(at)) if at <= ctx.now => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => at.0.saturating_sub(from).div_ceil(unit.ms) as i64,
        });
    }
    Ok(())
}

/// `HPERSIST key FIELDS numfields field [field ...]`
pub(super) fn persist<T: Family>(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let fields = type_first::<T, _>(ctx, args, arguments::only_fields(args, T::WORDS))?;
    let mut changed = ctx.data.changed_fields();
    let mut edit = ctx.data.edit_named::<T>(args.key(0), within(args, &fields))?;
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        if edit.apply(T::expire(field, None)) == Done::Changed {
            changed.add(field);
            ctx.out.int(CHANGED);
        } else {
            let exists = edit.view().and_then(|view| T::deadline(view, field)).is_some();
            ctx.out.int(if exists { NO_DEADLINE } else { NO_FIELD });
        }
    }
    drop(edit);
    if changed.count() > 0 {
        notify::<T>(ctx, args, Expiry::Clear, changed.into_names());
    }
    Ok(())
}
