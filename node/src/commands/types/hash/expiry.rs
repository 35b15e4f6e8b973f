//! The commands for hash field expiry: the HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL.
//!
//! Effects store deadlines as absolute times. Setting a deadline that has already passed deletes the field.

use super::field_args::{self, Expiry, Options, Unit, within};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::object::Done;
use capstan_node_store::object::hash::Change;
use capstan_proto::level::Level;

/// The reply code for a field that does not exist. The following constants are the other per-field reply
/// codes.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// Returns `parsed`, but replaces its error with WRONGTYPE if the key is not a hash. Redis checks the type
/// before the arguments.
fn type_first<T>(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, parsed: Result<T, Error>) -> Result<T, Error> {
    if parsed.is_err() {
        typed::hash(ctx.data.peek_value(args.key(0)))?;
    }
    parsed
}

/// Returns whether `expiry` deletes the field immediately. Fails if a deadline would be stored but the
/// feature level does not allow it yet.
fn deletes(ctx: &DataCtx<'_, '_>, expiry: Expiry) -> Result<bool, Error> {
    match expiry {
        Expiry::At(at) if at <= ctx.now => Ok(true),
        Expiry::At(_) => ctx.require_level(Level::HASH_FIELD_EXPIRY, "expiring hash fields").map(|()| false),
        Expiry::Keep | Expiry::Clear => Ok(false),
    }
}

/// Raises the keyspace event that corresponds to `expiry`, for the changed `fields`.
fn notify<'f>(
    ctx: &mut DataCtx<'_, '_>,
    args: Args<'_>,
    expiry: Expiry,
    fields: impl Iterator<Item = &'f [u8]>,
) {
    match expiry {
        Expiry::At(at) if at <= ctx.now => ctx.data.notify_fields_deleted(args.key(0), fields),
        Expiry::At(_) => ctx.data.notify_fields("hexpire", args.key(0), fields),
        Expiry::Clear => ctx.data.notify_fields("hpersist", args.key(0), fields),
        Expiry::Keep => {}
    }
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS numfields field [field ...]`. `unit` selects HEXPIRE,
/// HPEXPIRE, HEXPIREAT or HPEXPIREAT.
pub(super) fn expire(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, unit: Unit) -> Outcome {
    let parsed = unit.deadline(ctx, args, 2).and_then(|at| Ok((at, field_args::conditional(args)?)));
    let (at, (condition, fields)) = type_first(ctx, args, parsed)?;
    let deletes = deletes(ctx, Expiry::At(at))?;
    let mut changed = ctx.data.changed_fields();
    let mut hash = ctx.data.edit_hash(args.key(0), within(args, &fields))?;
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        let reply = match hash.view().and_then(|hash| hash.field(field)).map(|found| found.deadline) {
            None => NO_FIELD,
            Some(old) if condition.is_some_and(|condition| !condition.holds(old, at)) => NOT_MET,
            Some(_) if deletes => {
                hash.apply(Change::Delete { field });
                DELETED
            }
            Some(_) => {
                hash.apply(Change::Expire { field, at: Some(at) });
                hash.touch();
                CHANGED
            }
        };
        if reply >= CHANGED {
            changed.add(field);
        }
        ctx.out.int(reply);
    }
    drop(hash);
    if changed.count() > 0 {
        notify(ctx, args, Expiry::At(at), changed.into_names());
    }
    Ok(())
}

/// `HTTL key FIELDS numfields field [field ...]`. `unit` selects HTTL, HPTTL, HEXPIRETIME or HPEXPIRETIME.
/// Seconds are rounded up.
pub(super) fn ttl(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, unit: Unit) -> Outcome {
    let fields = type_first(ctx, args, field_args::only_fields(args))?;
    let hash = ctx.data.read_hash(args.key(0), within(args, &fields))?;
    let from = if unit.is_relative { ctx.now.0 } else { 0 };
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        ctx.out.int(match hash.and_then(|hash| hash.field(field)).map(|found| found.deadline) {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(at)) => at.0.saturating_sub(from).div_ceil(unit.ms) as i64,
        });
    }
    Ok(())
}

/// `HPERSIST key FIELDS numfields field [field ...]`
pub(super) fn hpersist(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let fields = type_first(ctx, args, field_args::only_fields(args))?;
    let mut changed = ctx.data.changed_fields();
    let mut hash = ctx.data.edit_hash(args.key(0), within(args, &fields))?;
    ctx.out.array(fields.len());
    for field in within(args, &fields) {
        if hash.apply(Change::Expire { field, at: None }) == Done::Changed {
            changed.add(field);
            ctx.out.int(CHANGED);
        } else {
            let exists = hash.view().is_some_and(|hash| hash.get(field).is_some());
            ctx.out.int(if exists { NO_DEADLINE } else { NO_FIELD });
        }
    }
    drop(hash);
    if changed.count() > 0 {
        notify(ctx, args, Expiry::Clear, changed.into_names());
    }
    Ok(())
}

/// `HGETDEL key FIELDS numfields field [field ...]`
pub(super) fn hgetdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let fields = type_first(ctx, args, field_args::only_fields(args))?;
    get(ctx, args, &Options { expiry: Expiry::At(ctx.now), key_must_exist: None, must_exist: None, fields })
}

/// `HGETEX key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS numfields field [field ...]`
pub(super) fn hgetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let parsed = Options::read(ctx, args, false);
    let options = type_first(ctx, args, parsed)?;
    get(ctx, args, &options)
}

fn get(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, options: &Options) -> Outcome {
    let (deletes, fields) = (deletes(ctx, options.expiry)?, &options.fields);
    let mut changed = ctx.data.changed_fields();
    let mut hash = ctx.data.edit_hash(args.key(0), within(args, fields))?;
    ctx.out.array(fields.len());
    for field in within(args, fields) {
        let value = hash.view().and_then(|hash| hash.get(field));
        ctx.out.bulk_or_null(value);
        if value.is_none() {
            continue;
        }
        let is_changed = match options.expiry {
            Expiry::Keep => false,
            Expiry::Clear => hash.apply(Change::Expire { field, at: None }) == Done::Changed,
            Expiry::At(at) => {
                hash.apply(if deletes {
                    Change::Delete { field }
                } else {
                    Change::Expire { field, at: Some(at) }
                });
                hash.touch();
                true
            }
        };
        if is_changed {
            changed.add(field);
        }
    }
    drop(hash);
    if changed.count() > 0 {
        notify(ctx, args, options.expiry, changed.into_names());
    }
    Ok(())
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS numfields field value [field
/// value ...]`
pub(super) fn hsetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let Options { expiry, key_must_exist, must_exist, fields } = Options::read(ctx, args, true)?;
    let now = ctx.now;
    let (deletes, names) = (deletes(ctx, expiry)?, || within(args, &fields).step_by(2));
    let mut hash = ctx.data.edit_hash(args.key(0), names())?;
    hash.ensure_room(fields.len() / 2)?;
    // A hash whose fields have all expired counts as missing, whether or not they have been removed yet.
    if let Some(wanted) = key_must_exist
        && hash.view().is_some_and(|hash| hash.fields().any(|field| !field.has_expired(now))) != wanted
    {
        ctx.out.int(0);
        return Ok(());
    }
    if let Some(wanted) = must_exist
        && names().any(|name| hash.view().and_then(|hash| hash.get(name)).is_some() != wanted)
    {
        ctx.out.int(0);
        return Ok(());
    }
    for at in fields.clone().step_by(2) {
        let field = args.at(at);
        let deadline = match expiry {
            Expiry::Keep => hash.view().and_then(|hash| hash.field(field)?.deadline),
            Expiry::At(at) if !deletes => Some(at),
            Expiry::At(_) | Expiry::Clear => None,
        };
        hash.apply(Change::set(field, args.at(at + 1), deadline));
        if deletes {
            hash.apply(Change::Delete { field });
        }
    }
    drop(hash);
    ctx.data.notify_fields("hset", args.key(0), names());
    if expiry != Expiry::Clear {
        notify(ctx, args, expiry, names());
    }
    ctx.out.int(1);
    Ok(())
}
