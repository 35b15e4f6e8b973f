//! Operations on several sets: SINTER, SUNION, SDIFF, their STORE forms, and SINTERCARD.
//!
//! The resulting members are borrowed from the sources. The destination may be one of those, so its new value is
//! built before the old one is replaced.

use crate::commands::types::{typed, union_capacity};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Data;
use capstan_node_store::LookedUp;
use capstan_node_store::events::Class;
use capstan_node_store::object::set::{Change, View};
use capstan_node_store::object::{Member, Set, ensure_room};
use capstan_proto::env::UnixMs;
use foldhash::{HashSet, HashSetExt};

/// The sets of a command, in the order of its keys. A missing key is `None`.
type Sets<'d> = Vec<Option<View<'d>>>;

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
    check_types(ctx.data, args.keys())?;
    let entries = ctx.data.looked_up(args.keys());
    let members = combined(sets(&entries, ctx.now)?, combine);
    ctx.out.set(members.len());
    members.iter().for_each(|member| ctx.out.bulk(member));
    Ok(())
}

fn store(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, combine: SetOperation) -> Outcome {
    check_types(ctx.data, args.keys().skip(1))?;
    let entries = ctx.data.looked_up(args.keys().skip(1));
    let members = combined(sets(&entries, ctx.now)?, combine);
    let (key, count) = (args.key(0), members.len());
    ensure_room(0, count)?;
    let event = match combine {
        SetOperation::Inter => "sinterstore",
        SetOperation::Union => "sunionstore",
        SetOperation::Diff => "sdiffstore",
    };
    let entry = ctx.data.build_entry::<Set>(key, members.iter().map(|member| Change::Add { member }));
    ctx.data.notify_store(Class::SET, event, key, |data| data.put_or_delete(key, entry));
    ctx.out.count(count);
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
    check_types(ctx.data, args.keys())?;
    let entries = ctx.data.looked_up(args.keys());
    let sets = by_size(sets(&entries, ctx.now)?);
    ctx.out.count(intersection(&sets).take(most).count());
    Ok(())
}

/// Reads `keys`, and fails unless each is a set or missing.
fn check_types<'k>(data: &mut Data<'_>, mut keys: impl Iterator<Item = Key<'k>>) -> Outcome {
    let now = data.now();
    keys.try_for_each(|key| typed::set(data.read(key), now).map(drop))
}

fn sets<'d>(entries: &'d LookedUp<'_>, now: UnixMs) -> Result<Sets<'d>, Error> {
    entries.iter().map(|entry| typed::set(entry, now)).collect()
}

fn combined(sets: Sets<'_>, combine: SetOperation) -> Vec<Member<'_>> {
    match (combine, sets.split_first()) {
        (SetOperation::Inter, _) => intersection(&by_size(sets)).collect(),
        (SetOperation::Union, _) => union(&sets),
        (SetOperation::Diff, Some((Some(first), others))) => {
            first.difference(&Vec::from_iter(others.iter().copied().flatten())).collect()
        }
        (SetOperation::Diff, _) => Vec::new(),
    }
}

/// Returns the sets of an intersection, the smallest first, or none if a key is missing.
fn by_size(sets: Sets<'_>) -> Vec<View<'_>> {
    let mut sets = sets.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default();
    sets.sort_by_cached_key(|set| set.len());
    sets
}

/// Looks up each member of the first set in the others.
fn intersection<'d>(sets: &[View<'d>]) -> impl Iterator<Item = Member<'d>> {
    sets.split_first().into_iter().flat_map(|(first, others)| first.intersection(others))
}

fn union<'d>(sets: &[Option<View<'d>>]) -> Vec<Member<'d>> {
    let capacity = union_capacity(sets.iter().flatten().map(|set| set.len()));
    let (mut seen, mut members) = (HashSet::with_capacity(capacity), Vec::with_capacity(capacity));
    for set in sets.iter().flatten() {
        set.iter().filter(|member| seen.insert(*member)).for_each(|member| members.push(member));
    }
    members
}
