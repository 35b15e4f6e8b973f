//! Replays PFCOUNT, which Capstan treats as a read, and options newer than Redis 7.2 that are not available
//! to clients.

use super::Importer;
use crate::commands::types::hyperloglog;
use crate::commands::{Args, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::object::{Score, Value, Zset, zset};
use capstan_proto::env::UnixMs;
use std::collections::BTreeMap;

/// Conditions that can be ignored, because a logged command has already met them.
const IGNORED_CONDITIONS: [&str; 4] = ["NX", "XX", "FNX", "FXX"];

/// What a write does to the expiry of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Keep,
    Set(Option<UnixMs>),
}

impl Importer<'_> {
    /// Parses the options of HSETEX at the argument positions `places`.
    pub(super) fn expiry(
        &self,
        args: Args<'_>,
        mut places: impl Iterator<Item = usize>,
    ) -> Result<Expiry, Error> {
        let mut expiry = Expiry::Set(None);
        while let Some(at) = places.next() {
            if args.is(at, "KEEPTTL") {
                expiry = Expiry::Keep;
            } else if !IGNORED_CONDITIONS.iter().any(|word| args.is(at, word)) {
                let now = self.ctx.core.engine.wall_time().0;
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

    /// Replaces `key` with a sorted set of `members`, or deletes it if `members` is empty.
    fn set_sorted(&mut self, key: &[u8], members: &[(Vec<u8>, Score)]) {
        let changes = members.iter().map(|(member, score)| zset::Change::Set { member, score: *score });
        self.ctx.data.build::<Zset>(self.key(key), changes);
    }
}

/// Replays `PFCOUNT key`, which Redis logs when it has cached the count in the string.
pub(super) fn pfcount(importer: &mut Importer<'_>, args: Args<'_>) -> Outcome {
    let key = importer.key(args.at(1));
    hyperloglog::cache_count(&mut importer.ctx.data, key)
}

/// Returns the position of the first option of a ZUNIONSTORE or ZINTERSTORE.
fn options_at(args: Args<'_>) -> usize {
    args.count(2).map_or(args.len(), |keys| keys.saturating_add(3).min(args.len()))
}

/// Returns whether the last AGGREGATE option of a ZUNIONSTORE or ZINTERSTORE is COUNT.
pub(super) fn counts_members(args: Args<'_>) -> bool {
    (options_at(args)..args.len())
        .rfind(|at| args.is(*at, "AGGREGATE"))
        .is_some_and(|at| args.is(at + 1, "COUNT"))
}

/// Replays `ZUNIONSTORE | ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] AGGREGATE
/// COUNT`. A member's score is the sum of the weights of the sets that contain it.
pub(super) fn store_counts(importer: &mut Importer<'_>, args: Args<'_>) -> Outcome {
    let keys = 3..options_at(args);
    let weights = (keys.end..args.len()).rfind(|at| args.is(*at, "WEIGHTS"));
    let mut sums: BTreeMap<Vec<u8>, (usize, Score)> = BTreeMap::new();
    for (number, at) in keys.clone().enumerate() {
        let weight = Score::ONE.times(weights.map_or(Ok(1.0), |weights| args.float(weights + 1 + number))?);
        let mut count = |member: &[u8]| {
            let add = |(sets, sum): &mut (usize, Score)| (*sets, *sum) = (*sets + 1, sum.plus(weight));
            sums.entry(member.to_vec()).and_modify(add).or_insert((1, weight));
        };
        match importer.source(args.at(at))?.map(Value::of) {
            Some(Value::Zset(zset)) => zset.iter().for_each(|(member, _)| count(&member)),
            Some(Value::Set(set)) => set.iter().for_each(|member| count(&member)),
            Some(
                Value::Text(_) | Value::Hash(_) | Value::List(_) | Value::Stream(_) | Value::Registered(_),
            ) => {
                return Err(Error::WrongType);
            }
            None => {}
        }
    }
    let sets_min = if args.is(0, "ZINTERSTORE") { keys.len() } else { 1 };
    let kept =
        sums.into_iter().filter_map(|(member, (sets, sum))| (sets >= sets_min).then_some((member, sum)));
    importer.set_sorted(args.at(1), &kept.collect::<Vec<_>>());
    Ok(())
}
