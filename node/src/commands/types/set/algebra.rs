//! Operations on several sets: SINTER, SUNION, SDIFF, their STORE forms, and SINTERCARD.
//!
//! The resulting members are copied before anything is written, because the destination may be one of the
//! sources.

use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Data;
use capstan_node_store::events::Class;
use capstan_node_store::object::set::{Change, View};
use capstan_node_store::object::{Places, Set, ensure_room};
use std::collections::HashSet;

/// The number of storage positions of a large set that an intersection scans at a time.
const INTER_CHUNK_LEN: usize = 1024;

type Members = Vec<Box<[u8]>>;

#[derive(Clone, Copy)]
enum SetOperation {
    Inter,
    Union,
    Diff,
}

/// `SINTER key [key ...]`
pub(super) fn sinter(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, SetOperation::Inter)
}

/// `SUNION key [key ...]`
pub(super) fn sunion(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, SetOperation::Union)
}

/// `SDIFF key [key ...]`
pub(super) fn sdiff(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, SetOperation::Diff)
}

/// `SINTERSTORE destination key [key ...]`
pub(super) fn sinterstore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    store(ctx, args, SetOperation::Inter)
}

/// `SUNIONSTORE destination key [key ...]`
pub(super) fn sunionstore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    store(ctx, args, SetOperation::Union)
}

/// `SDIFFSTORE destination key [key ...]`
pub(super) fn sdiffstore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    store(ctx, args, SetOperation::Diff)
}

fn answer(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, combine: SetOperation) -> Outcome {
    let members = combined(ctx.data, args.keys(), combine)?;
    ctx.out.set(members.len());
    members.iter().for_each(|member| ctx.out.bulk(member));
    Ok(())
}

fn store(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, combine: SetOperation) -> Outcome {
    let members = combined(ctx.data, args.keys().skip(1), combine)?;
    ensure_room(0, members.len())?;
    let event = match combine {
        SetOperation::Inter => "sinterstore",
        SetOperation::Union => "sunionstore",
        SetOperation::Diff => "sdiffstore",
    };
    let (key, changes) = (args.key(0), members.iter().map(|member| Change::Add { member }));
    ctx.data.notify_store(Class::SET, event, key, |data| data.build::<Set>(key, changes));
    ctx.out.count(members.len());
    Ok(())
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(super) fn sintercard(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let keys = args.int_from(1, 1, "numkeys should be greater than 0")?;
    let after = usize::try_from(keys).ok().and_then(|keys| keys.checked_add(2));
    let Some(after) = after.filter(|after| *after <= args.len()) else {
        return Err(Error::err("Number of keys can't be greater than number of args"));
    };
    let mut limit = 0;
    for i in (after..args.len()).step_by(2) {
        if i + 1 == args.len() || !args.is(i, "LIMIT") {
            return Err(Error::Syntax);
        }
        limit = args.int_from(i + 1, 0, "LIMIT can't be negative")?;
    }
    let most = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let count = inter(ctx.data, args.keys(), most)?.len();
    ctx.out.count(count);
    Ok(())
}

fn combined<'k>(
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    combine: SetOperation,
) -> Result<Members, Error> {
    match combine {
        SetOperation::Inter => inter(data, keys, usize::MAX),
        SetOperation::Union => union(data, keys),
        SetOperation::Diff => diff(data, keys),
    }
}

/// Returns up to `limit` members of the intersection. Each member of the smallest set is looked up in the
/// others.
fn inter<'k>(
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    limit: usize,
) -> Result<Members, Error> {
    let mut sized = Vec::new();
    for key in keys {
        sized.push((typed::set(data.read(key))?.map_or(0, View::len), key));
    }
    sized.sort_by_key(|(len, _)| *len);
    let mut sized = sized.into_iter();
    let Some((1.., smallest)) = sized.next() else { return Ok(Members::new()) };
    let rest: Vec<_> = sized.map(|(_, key)| key).filter(|key| key.bytes != smallest.bytes).collect();
    let (mut members, mut from) = (Members::new(), 0);
    // Work in chunks, so that a small limit ends the scan early.
    while members.len() < limit {
        let Some(set) = typed::set(data.peek(smallest))?.filter(|set| from < set.places()) else { break };
        let mut found = Members::new();
        if set.len() <= INTER_CHUNK_LEN {
            found.extend(set.iter().map(|member| Box::from(&*member)));
            from = usize::MAX;
        } else {
            let places = from..from + INTER_CHUNK_LEN;
            found.extend(places.filter_map(|at| set.at_place(at)).map(|member| Box::from(&*member)));
            from += INTER_CHUNK_LEN;
        }
        for key in &rest {
            let Some(set) = typed::set(data.peek(*key))? else { return Ok(Members::new()) };
            found.retain(|member| set.contains(member));
        }
        members.append(&mut found);
    }
    members.truncate(limit);
    Ok(members)
}

fn union<'k>(data: &mut Data<'_>, keys: impl Iterator<Item = Key<'k>>) -> Result<Members, Error> {
    let (mut seen, mut members) = (HashSet::<Box<[u8]>>::new(), Members::new());
    for key in keys {
        for member in typed::set(data.read(key))?.into_iter().flat_map(View::iter) {
            if !seen.contains(&*member) {
                seen.insert((*member).into());
                members.push((*member).into());
            }
        }
    }
    Ok(members)
}

/// Returns the members of the first set that are in none of the others.
fn diff<'k>(data: &mut Data<'_>, keys: impl Iterator<Item = Key<'k>>) -> Result<Members, Error> {
    let (mut members, mut first) = (Members::new(), true);
    for key in keys {
        let set = typed::set(data.read(key))?;
        if std::mem::take(&mut first) {
            members = set.into_iter().flat_map(View::iter).map(|member| (*member).into()).collect();
        } else if let Some(set) = set {
            members.retain(|member| !set.contains(member));
        }
    }
    Ok(members)
}
