//! The commands for hash field expiry that sets do not have: HGETEX, HSETEX and HGETDEL.

use crate::commands::types::expiring::arguments::{self, Expiry, Options, Syntax, Words, within};
use crate::commands::types::expiring::{Family, deletes, notify, type_first};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_store::events::Class;
use capstan_node_store::object::hash::Change;
use capstan_node_store::object::{Done, Hash};
use capstan_proto::level::Level;

impl Family for Hash {
    const WORDS: &Words = &Words {
        keyword: "FIELDS",
        noun: "field",
        count: "numFields",
        if_all_exist: "FXX",
        if_none_exists: "FNX",
    };
    const LEVEL: Level = Level::HASH_FIELD_EXPIRY;
    const FEATURE: &str = "expiring hash fields";
    const CLASS: Class = Class::HASH;
    const EXPIRE_EVENT: &str = "hexpire";
    const PERSIST_EVENT: &str = "hpersist";
    const REMOVE_EVENT: &str = "hdel";
}

/// `HGETDEL key FIELDS numfields field [field ...]`
pub(super) fn hgetdel(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let fields = type_first::<Hash, _>(ctx, args, arguments::only_fields(args, Hash::WORDS))?;
    get(ctx, args, &Options { expiry: Expiry::At(ctx.now), key_must_exist: None, must_exist: None, fields })
}

/// `HGETEX key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS numfields field [field ...]`
pub(super) fn hgetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let parsed = Options::read(ctx, args, Syntax::Hgetex, Hash::WORDS);
    let options = type_first::<Hash, _>(ctx, args, parsed)?;
    get(ctx, args, &options)
}

fn get(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, options: &Options) -> Outcome {
    let (deletes, fields) = (deletes::<Hash>(ctx, options.expiry)?, &options.fields);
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
        notify::<Hash>(ctx, args, options.expiry, changed.into_names());
    }
    Ok(())
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS numfields field value [field
/// value ...]`
pub(super) fn hsetex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let Options { expiry, key_must_exist, must_exist, fields } =
        Options::read(ctx, args, Syntax::Hsetex, Hash::WORDS)?;
    let now = ctx.now;
    let (deletes, names) = (deletes::<Hash>(ctx, expiry)?, || within(args, &fields).step_by(2));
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
        notify::<Hash>(ctx, args, expiry, names());
    }
    ctx.out.int(1);
    Ok(())
}
