//! Replays commands and options for strings and sorted sets that are newer than Redis 7.2.

use super::Filling;
use crate::commands::{Args, Outcome};
use crate::resp::Error;
use crate::store::object::{Score, Value, Zset, zset};
use crate::store::{Change, Entry};
use capstan_proto::env::UnixMs;
use std::collections::BTreeMap;

/// Conditions that are followed by a value or a digest.
const COMPARISONS: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];
/// Options that say nothing about what was written.
const SETTLED: [&str; 5] = ["NX", "XX", "FNX", "FXX", "GET"];

/// What a write does to the expiry of a key or a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Keep,
    Set(Option<UnixMs>),
}

impl Filling<'_> {
    /// Reads the options of SET, MSETEX or HSETEX among these arguments.
    pub(super) fn expiry(
        &self,
        args: Args<'_>,
        mut places: impl Iterator<Item = usize>,
    ) -> Result<Expiry, Error> {
        let mut expiry = Expiry::Set(None);
        while let Some(at) = places.next() {
            if args.is(at, "KEEPTTL") {
                expiry = Expiry::Keep;
            } else if COMPARISONS.iter().any(|word| args.is(at, word)) {
                places.next().ok_or(Error::Syntax)?;
            } else if !SETTLED.iter().any(|word| args.is(at, word)) {
                let now = self.ctx.core.env.clock.wall().0;
                let units = [("EX", 1000, now), ("PX", 1, now), ("EXAT", 1000, 0), ("PXAT", 1, 0)];
                let (_, unit_ms, from) =
                    units.into_iter().find(|unit| args.is(at, unit.0)).ok_or(Error::Syntax)?;
                let time = args.count(places.next().ok_or(Error::Syntax)?)? as u64;
                let ms = time.saturating_mul(unit_ms).saturating_add(from);
                expiry = Expiry::Set(Some(UnixMs(ms.min(i64::MAX.unsigned_abs()))));
            }
        }
        Ok(expiry)
    }

    /// Sets a string.
    pub(super) fn set_text(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        self.drop_if_emptied(key);
        let key = self.key(key);
        let expires = match expiry {
            Expiry::Keep => self.ctx.data.peek(key).and_then(Entry::expires),
            Expiry::Set(at) => at,
        };
        self.ctx.data.apply(key, Change::set(value, expires));
    }

    /// Reads a string.
    pub(super) fn text(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        self.source(key)?.map(|entry| entry.text().ok_or(Error::WrongType)).transpose()
    }

    /// Replaces a key by a sorted set, or deletes it if there are no members.
    pub(super) fn set_sorted(&mut self, key: &[u8], members: &[(Vec<u8>, Score)]) {
        let changes = members.iter().map(|(member, score)| zset::Change::Set { member, score: *score });
        self.ctx.data.build::<Zset>(self.key(key), changes);
    }

    fn delete(&mut self, key: &[u8]) {
        let key = self.key(key);
        if self.ctx.data.peek(key).is_some() {
            self.ctx.data.apply(key, Change::DELETE);
        }
    }
}

/// Whether a SET compares the old value.
pub(super) fn has_comparison(args: Args<'_>) -> bool {
    (3..args.len()).any(|at| COMPARISONS.iter().any(|word| args.is(at, word)))
}

/// `SET key value IFEQ | IFNE | IFDEQ | IFDNE operand [options]`
pub(super) fn set(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let expiry = filling.expiry(args, 3..args.len())?;
    filling.set_text(args.at(1), args.at(2), expiry);
    Ok(())
}

/// `MSETEX numkeys key value [key value ...] [options]`
pub(super) fn msetex(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let end = args.count(1)?.saturating_add(1).saturating_mul(2);
    if end > args.len() {
        return Err(Error::Syntax);
    }
    let expiry = filling.expiry(args, end..args.len())?;
    (2..end).step_by(2).for_each(|at| filling.set_text(args.at(at), args.at(at + 1), expiry));
    Ok(())
}

/// `DELEX key [condition]` and `DELIFEQ key value`
pub(super) fn delete(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    filling.delete(args.at(1));
    Ok(())
}

/// A byte of the result from the first source's byte, the bits that any other source has, and those that several have.
type BitOperation = fn(u8, u8, u8) -> u8;

/// The operation of a BITOP, if it is one of Redis 8.2.
pub(super) fn bit_operation(args: Args<'_>) -> Option<BitOperation> {
    let all: [(&str, BitOperation); 4] = [
        ("DIFF", |first, any, _| first & !any),
        ("DIFF1", |first, any, _| !first & any),
        ("ANDOR", |first, any, _| first & any),
        ("ONE", |first, any, several| (first ^ any) & !several),
    ];
    all.into_iter().find_map(|(name, operation)| args.is(1, name).then_some(operation))
}

/// `BITOP DIFF | DIFF1 | ANDOR | ONE destination key [key ...]`
pub(super) fn bitop(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let (operation, first) = bit_operation(args).zip(args.get(3)).ok_or(Error::Syntax)?;
    let mut result = filling.text(first)?.unwrap_or_default().to_vec();
    let mut others = vec![(0, 0); result.len()];
    for key in args.from(4) {
        let bytes = filling.text(key)?.unwrap_or_default();
        others.resize(others.len().max(bytes.len()), (0, 0));
        for ((any, several), byte) in others.iter_mut().zip(bytes) {
            *several |= *any & *byte;
            *any |= *byte;
        }
    }
    result.resize(others.len(), 0);
    for (byte, (any, several)) in result.iter_mut().zip(others) {
        *byte = operation(*byte, any, several);
    }
    match result.is_empty() {
        true => filling.delete(args.at(2)),
        false => filling.set_text(args.at(2), &result, Expiry::Set(None)),
    }
    Ok(())
}

/// Where the options of a ZUNIONSTORE or ZINTERSTORE begin.
fn options_at(args: Args<'_>) -> usize {
    args.count(2).map_or(args.len(), |keys| keys.saturating_add(3).min(args.len()))
}

/// Whether the last AGGREGATE of such a command is COUNT.
pub(super) fn counts_members(args: Args<'_>) -> bool {
    (options_at(args)..args.len())
        .rfind(|at| args.is(*at, "AGGREGATE"))
        .is_some_and(|at| args.is(at + 1, "COUNT"))
}

/// `ZUNIONSTORE | ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] AGGREGATE COUNT`: a member's score
/// is the sum of the weights of the sets that have it.
pub(super) fn store_counts(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let keys = 3..options_at(args);
    let weights = (keys.end..args.len()).rfind(|at| args.is(*at, "WEIGHTS"));
    let mut sums: BTreeMap<Vec<u8>, (usize, Score)> = BTreeMap::new();
    for (number, at) in keys.clone().enumerate() {
        let weight = Score::ONE.times(weights.map_or(Ok(1.0), |weights| args.float(weights + 1 + number))?);
        let mut count = |member: &[u8]| {
            let add = |(sets, sum): &mut (usize, Score)| (*sets, *sum) = (*sets + 1, sum.plus(weight));
            sums.entry(member.to_vec()).and_modify(add).or_insert((1, weight));
        };
        match filling.source(args.at(at))?.map(Value::of) {
            Some(Value::Zset(zset)) => zset.iter().for_each(|(member, _)| count(member)),
            Some(Value::Set(set)) => set.iter().for_each(|member| count(&member)),
            Some(Value::Text(_) | Value::Hash(_) | Value::List(_) | Value::Stream(_)) => {
                return Err(Error::WrongType);
            }
            None => {}
        }
    }
    let sets_min = if args.is(0, "ZINTERSTORE") { keys.len() } else { 1 };
    let kept =
        sums.into_iter().filter_map(|(member, (sets, sum))| (sets >= sets_min).then_some((member, sum)));
    filling.set_sorted(args.at(1), &kept.collect::<Vec<_>>());
    Ok(())
}
