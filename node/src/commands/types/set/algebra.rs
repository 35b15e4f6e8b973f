//! Operations on several sets: SINTER, SUNION, SDIFF, and their STORE and CARD forms.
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
    count(ctx, args, SetOperation::Inter)
}

/// `SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit]`. The count is exact, also with APPROX.
pub(super) fn sunioncard(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    count(ctx, args, SetOperation::Union)
}

/// `SDIFFCARD numkeys key [key ...] [LIMIT limit]`
pub(super) fn sdiffcard(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    count(ctx, args, SetOperation::Diff)
}

fn count(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, combine: SetOperation) -> Outcome {
    let most = count_limit(args, combine)?;
    check_types(ctx.data, args.keys())?;
    let entries = ctx.data.looked_up(args.keys());
    let sets = sets(&entries, ctx.now)?;
    ctx.out.count(match (combine, sets.split_first()) {
        (SetOperation::Inter, _) => intersection(&by_size(sets)).take(most).count(),
        (SetOperation::Union, _) => {
            let capacity = union_capacity(sets.iter().flatten().map(|set| set.len()));
            let mut seen = HashSet::with_capacity(capacity.min(most));
            sets.iter().flatten().flat_map(|set| set.iter()).filter(|it| seen.insert(*it)).take(most).count()
        }
        (SetOperation::Diff, Some((Some(first), others))) => {
            first.difference(&Vec::from_iter(others.iter().copied().flatten())).take(most).count()
        }
        (SetOperation::Diff, _) => 0,
    });
    Ok(())
}

/// Checks the arguments of SINTERCARD, SUNIONCARD or SDIFFCARD, and returns the number at which counting stops.
fn count_limit(args: Args<'_>, combine: SetOperation) -> Result<usize, Error> {
    let keys = args.int_from(1, 1, "numkeys should be greater than 0")?;
    let after = usize::try_from(keys).ok().and_then(|keys| keys.checked_add(2));
    let Some(mut at) = after.filter(|after| *after <= args.len()) else {
        return Err(Error::err("Number of keys can't be greater than number of args"));
    };
    let mut limit = 0;
    while at < args.len() {
        if args.is(at, "LIMIT") && at + 1 < args.len() {
            (limit, at) = (args.int_from(at + 1, 0, "LIMIT can't be negative")?, at + 2);
        } else if args.is(at, "APPROX") && matches!(combine, SetOperation::Union) {
            at += 1;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) })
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

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn unions_and_differences_are_counted_up_to_the_limit() {
        TestNode::new().expect(&[
            ("SADD a 1 2 3 x", ":4"),
            ("SADD b 3 4", ":2"),
            ("SUNIONCARD 3 a b missing", ":5"),
            ("SUNIONCARD 2 a b APPROX LIMIT 3", ":3"),
            ("SDIFFCARD 3 a missing b LIMIT 0", ":3"),
            ("SDIFFCARD 2 a b LIMIT 1", ":1"),
            ("SDIFFCARD 2 missing a", ":0"),
            ("SDIFFCARD 2 a b APPROX", "-ERR syntax"),
            ("SUNIONCARD 3 a b", "-ERR Number of keys"),
        ]);
    }
}
