//! Operations on several sorted sets: ZUNION, ZINTER, ZDIFF, their STORE forms, and ZINTERCARD. A plain set
//! is treated as a sorted set whose scores are all 1.

use super::{ReplyFormat, begin, element};
use crate::commands::types::union_capacity;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::{parse_float, parse_int};
use capstan_node_store::Entry;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::{self, Change, Element};
use capstan_node_store::object::{Kind, Score, Value, Zset, ensure_room, set};
use capstan_proto::env::UnixMs;
use foldhash::{HashMap, HashMapExt};

/// The set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Combine {
    Inter,
    Union,
    Diff,
}

/// Whether the result is returned, stored or only counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Answered,
    Stored,
    Counted,
}

/// How to combine the scores of a member that is in several sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Adds the weights of the sets, and ignores the scores.
    Count,
}

impl Aggregate {
    /// Returns what a member with `score` contributes from a set with `weight`, or `None` for 0 times infinity.
    fn weighted(self, score: Score, weight: f64) -> Option<Score> {
        Score::new(if self == Self::Count { weight } else { score.value() * weight })
    }

    /// As in Redis, a `next` of `None` makes a sum 0, and changes neither a minimum nor a maximum.
    fn of(self, so_far: Score, next: Option<Score>) -> Score {
        match (self, next) {
            (Self::Sum | Self::Count, Some(next)) => so_far.plus(next),
            (Self::Sum | Self::Count, None) => Score::ZERO,
            (Self::Min, Some(next)) => so_far.min(next),
            (Self::Max, Some(next)) => so_far.max(next),
            (Self::Min | Self::Max, None) => so_far,
        }
    }
}

/// The value of an input key.
#[derive(Debug, Clone, Copy)]
enum Input<'d> {
    Missing,
    Set(set::View<'d>),
    Zset(zset::View<'d>),
}

impl<'d> Input<'d> {
    fn of(entry: Option<&'d Entry>, now: UnixMs) -> Self {
        match entry.map(Value::of) {
            Some(Value::Set(set)) => Self::Set(set.at(now)),
            Some(Value::Zset(zset)) => Self::Zset(zset),
            Some(
                Value::Text(_) | Value::Hash(_) | Value::List(_) | Value::Stream(_) | Value::Registered(_),
            )
            | None => Self::Missing,
        }
    }

    fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Set(set) => set.len(),
            Self::Zset(zset) => zset.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<Score> {
        match self {
            Self::Missing => None,
            Self::Set(set) => set.contains(member).then_some(Score::ONE),
            Self::Zset(zset) => zset.score(member),
        }
    }

    /// Iterates over the members with their unweighted scores.
    fn iter(self) -> impl Iterator<Item = Element<'d>> {
        let (set, zset) = match self {
            Self::Missing => (None, None),
            Self::Set(set) => (Some(set.iter()), None),
            Self::Zset(zset) => (None, Some(zset.iter())),
        };
        zset.into_iter().flatten().chain(set.into_iter().flatten().map(|member| (member, Score::ONE)))
    }
}

/// Describes a command such as ZUNIONSTORE: its set operation, what it does with the result, and its name.
#[derive(Debug, Clone, Copy)]
struct Shape {
    combine: Combine,
    purpose: Purpose,
    name: &'static str,
}

struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    shown: ReplyFormat,
    limit: usize,
}

macro_rules! commands {
    ($($(#[$doc:meta])* $name:ident: $combine:ident $purpose:ident;)*) => {
        $($(#[$doc])*
        pub(super) fn $name(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
            let (combine, purpose) = (Combine::$combine, Purpose::$purpose);
            run(ctx, args, Shape { combine, purpose, name: stringify!($name) })
        })*
    };
}

commands! {
    /// `ZUNION numkeys key [key ...] [WEIGHTS ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
    zunion: Union Answered;
    /// `ZINTER numkeys key [key ...] [WEIGHTS ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
    zinter: Inter Answered;
    /// `ZDIFF numkeys key [key ...] [WITHSCORES]`
    zdiff: Diff Answered;
    /// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
    zunionstore: Union Stored;
    /// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
    zinterstore: Inter Stored;
    /// `ZDIFFSTORE destination numkeys key [key ...]`
    zdiffstore: Diff Stored;
    /// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
    zintercard: Inter Counted;
}

fn run(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, shape: Shape) -> Outcome {
    let stored = usize::from(shape.purpose == Purpose::Stored);
    let count_at = 1 + stored;
    let count = parse_int(args.at(count_at)).ok_or(Error::NotInteger)?;
    if count < 1 {
        return Err(Error::err(format!("at least 1 input key is needed for '{}' command", shape.name)));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > args.len() - (count_at + 1) {
        return Err(Error::Syntax);
    }
    let keys = || args.keys().skip(stored);
    for key in keys() {
        match ctx.data.read(key).map(Entry::kind) {
            None | Some(Kind::Set | Kind::Zset) => {}
            Some(Kind::Text | Kind::Hash | Kind::List | Kind::Stream | Kind::Registered) => {
                return Err(Error::WrongType);
            }
        }
    }
    let options = Options::read(args, count_at + 1 + count, count, shape)?;
    let entries = ctx.data.looked_up(keys());
    let inputs = Vec::from_iter(entries.iter().map(|entry| Input::of(entry, ctx.now)));
    let mut elements: Vec<Element<'_>> = match shape.combine {
        Combine::Union => union(&by_size(&inputs, &options), options.aggregate),
        Combine::Inter => inter(&by_size(&inputs, &options), options.aggregate).take(options.limit).collect(),
        Combine::Diff => diff(&inputs),
    };
    let count = elements.len();
    if shape.purpose == Purpose::Counted {
        ctx.out.count(count);
        return Ok(());
    }
    // A sorted set is built fastest in its own order.
    elements.sort_by(|a, b| a.1.cmp(&b.1).then_with(|| (*a.0).cmp(&b.0)));
    if shape.purpose == Purpose::Answered {
        begin(ctx.out, count, options.shown);
        elements.into_iter().for_each(|scored| element(ctx.out, scored, options.shown));
        return Ok(());
    }
    ensure_room(0, count)?;
    let (key, changes) =
        (args.key(0), elements.iter().map(|(member, score)| Change::Set { member, score: *score }));
    let entry = ctx.data.build_entry::<Zset>(key, changes);
    ctx.data.notify_store(Class::ZSET, shape.name, key, |data| data.put_or_delete(key, entry));
    ctx.out.count(count);
    Ok(())
}

impl Options {
    fn read(args: Args<'_>, from: usize, keys: usize, shape: Shape) -> Result<Self, Error> {
        let mut options = Self {
            weights: vec![1.0; keys],
            aggregate: Aggregate::Sum,
            shown: ReplyFormat::Members,
            limit: usize::MAX,
        };
        let weighs = shape.combine != Combine::Diff && shape.purpose != Purpose::Counted;
        let mut i = from;
        while i < args.len() {
            let left = args.len() - i;
            if weighs && left > keys && args.is(i, "WEIGHTS") {
                for (n, weight) in options.weights.iter_mut().enumerate() {
                    let read = parse_float(args.at(i + 1 + n));
                    *weight = read.ok_or_else(|| Error::err("weight value is not a float"))?;
                }
                i += keys;
            } else if weighs && left >= 2 && args.is(i, "AGGREGATE") {
                i += 1;
                options.aggregate = if args.is(i, "SUM") {
                    Aggregate::Sum
                } else if args.is(i, "MIN") {
                    Aggregate::Min
                } else if args.is(i, "MAX") {
                    Aggregate::Max
                } else if args.is(i, "COUNT") {
                    Aggregate::Count
                } else {
                    return Err(Error::Syntax);
                };
            } else if shape.purpose == Purpose::Answered && args.is(i, "WITHSCORES") {
                options.shown = ReplyFormat::Scores;
            } else if shape.purpose == Purpose::Counted && left >= 2 && args.is(i, "LIMIT") {
                i += 1;
                let limit = args.int_from(i, 0, "LIMIT can't be negative")?;
                options.limit =
                    if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
            } else {
                return Err(Error::Syntax);
            }
            i += 1;
        }
        Ok(options)
    }
}

/// Returns the inputs with their weights, the smallest first. Sums depend on this order, which is that of Redis.
fn by_size<'d>(inputs: &[Input<'d>], options: &Options) -> Vec<(Input<'d>, f64)> {
    let mut weighted = Vec::from_iter(inputs.iter().copied().zip(options.weights.iter().copied()));
    weighted.sort_by_cached_key(|(input, _)| input.len());
    weighted
}

fn union<'d>(inputs: &[(Input<'d>, f64)], aggregate: Aggregate) -> Vec<Element<'d>> {
    let capacity = union_capacity(inputs.iter().map(|(input, _)| input.len()));
    let (mut positions, mut elements) = (HashMap::with_capacity(capacity), Vec::with_capacity(capacity));
    for (input, weight) in inputs {
        input.iter().for_each(|(member, score)| {
            let score = aggregate.weighted(score, *weight).unwrap_or(Score::ZERO);
            let position = *positions.entry(member).or_insert(elements.len());
            match elements.get_mut(position) {
                Some((_, so_far)) => *so_far = aggregate.of(*so_far, Some(score)),
                None => elements.push((member, score)),
            }
        });
    }
    elements
}

/// Looks up each member of the first input in the others.
fn inter<'d>(inputs: &[(Input<'d>, f64)], aggregate: Aggregate) -> impl Iterator<Item = Element<'d>> {
    inputs.split_first().into_iter().flat_map(move |((first, weight), others)| {
        first.iter().filter_map(move |(member, score)| {
            let start = aggregate.weighted(score, *weight).unwrap_or(Score::ZERO);
            let add = |so_far, (other, weight): &(Input<'d>, f64)| {
                Some(aggregate.of(so_far, aggregate.weighted(other.score(&member)?, *weight)))
            };
            Some((member, others.iter().try_fold(start, add)?))
        })
    })
}

/// Returns the elements of the first input that are in none of the others.
fn diff<'d>(inputs: &[Input<'d>]) -> Vec<Element<'d>> {
    let Some((first, others)) = inputs.split_first() else { return Vec::new() };
    first.iter().filter(|(member, _)| others.iter().all(|other| other.score(member).is_none())).collect()
}
