//! Range queries: ZRANGE, its older single-purpose variants, and ZRANGESTORE.

use super::bounds::{ByLex, ByScore};
use super::{ReplyFormat, begin, element, replace};
use crate::commands::framework::work::Value;
use crate::commands::types::list::resolve_range;
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::object::Score;
use capstan_node_store::object::zset::View;

/// The kind of a range's bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Reverse,
}

/// The options that a command's name implies. A `None` field can be set by the arguments.
#[derive(Debug, Clone, Copy)]
pub(super) struct ImpliedOptions {
    by: Option<By>,
    direction: Option<Direction>,
    /// Whether the command stores its result. The source key and the bounds then come one argument later, and
    /// WITHSCORES is not allowed.
    stores: bool,
}

pub(super) const ZRANGE: ImpliedOptions = ImpliedOptions { by: None, direction: None, stores: false };
pub(super) const ZREVRANGE: ImpliedOptions =
    ImpliedOptions { by: Some(By::Rank), direction: Some(Direction::Reverse), stores: false };
pub(super) const ZRANGEBYSCORE: ImpliedOptions =
    ImpliedOptions { by: Some(By::Score), direction: Some(Direction::Forward), stores: false };
pub(super) const ZREVRANGEBYSCORE: ImpliedOptions =
    ImpliedOptions { by: Some(By::Score), direction: Some(Direction::Reverse), stores: false };
pub(super) const ZRANGEBYLEX: ImpliedOptions =
    ImpliedOptions { by: Some(By::Lex), direction: Some(Direction::Forward), stores: false };
pub(super) const ZREVRANGEBYLEX: ImpliedOptions =
    ImpliedOptions { by: Some(By::Lex), direction: Some(Direction::Reverse), stores: false };
pub(super) const ZRANGESTORE: ImpliedOptions = ImpliedOptions { by: None, direction: None, stores: true };

impl ImpliedOptions {
    /// Estimates how much work the command does on `value`, from the number of members in the requested
    /// range.
    pub(super) fn work(self, args: Args<'_>, value: &Value<'_>) -> usize {
        let Ok(asked) = RangeQuery::read(args, self) else { return 0 };
        let Ok(Some(zset)) = typed::zset(value.entry()) else { return 0 };
        let (first, end) = asked.ranks(zset);
        value.part(|_| end - first)
    }
}

/// The parsed arguments of a range command.
#[derive(Debug)]
struct RangeQuery<'a> {
    by: By,
    direction: Direction,
    shown: ReplyFormat,
    offset: i64,
    limit: i64,
    ends: Ends<'a>,
}

#[derive(Debug)]
enum Ends<'a> {
    Ranks(i64, i64),
    Scores(ByScore),
    Members(ByLex<'a>),
}

/// The options of a range command as they were given, before `by` and `direction` get their defaults.
#[derive(Debug)]
struct Options {
    by: Option<By>,
    direction: Option<Direction>,
    shown: ReplyFormat,
    offset: i64,
    limit: i64,
}

impl Options {
    fn read(args: Args<'_>, from: usize, fixed: ImpliedOptions) -> Result<Self, Error> {
        let ImpliedOptions { by, direction, stores } = fixed;
        let mut options = Self { by, direction, shown: ReplyFormat::Members, offset: 0, limit: -1 };
        let mut i = from;
        while i < args.len() {
            if !stores && args.is(i, "WITHSCORES") {
                options.shown = ReplyFormat::Scores;
            } else if args.is(i, "LIMIT") && i + 2 < args.len() {
                (options.offset, options.limit) = (args.int(i + 1)?, args.int(i + 2)?);
                i += 2;
            } else if options.direction.is_none() && args.is(i, "REV") {
                options.direction = Some(Direction::Reverse);
            } else if options.by.is_none() && args.is(i, "BYLEX") {
                options.by = Some(By::Lex);
            } else if options.by.is_none() && args.is(i, "BYSCORE") {
                options.by = Some(By::Score);
            } else {
                return Err(Error::Syntax);
            }
            i += 1;
        }
        Ok(options)
    }
}

impl<'a> RangeQuery<'a> {
    fn read(args: Args<'a>, fixed: ImpliedOptions) -> Result<Self, Error> {
        let first = if fixed.stores { 3 } else { 2 };
        let options = Options::read(args, first + 2, fixed)?;
        let by = options.by.unwrap_or(By::Rank);
        let direction = options.direction.unwrap_or(Direction::Forward);
        if options.limit != -1 && by == By::Rank {
            return Err(Error::err(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if options.shown == ReplyFormat::Scores && by == By::Lex {
            return Err(Error::err("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (low, high) = match (by, direction) {
            (By::Rank, _) | (_, Direction::Forward) => (first, first + 1),
            (By::Score | By::Lex, Direction::Reverse) => (first + 1, first),
        };
        let ends = match by {
            By::Rank => Ends::Ranks(args.int(low)?, args.int(high)?),
            By::Score => Ends::Scores(ByScore::read(args.at(low), args.at(high))?),
            By::Lex => Ends::Members(ByLex::read(args.at(low), args.at(high))?),
        };
        let Options { shown, offset, limit, .. } = options;
        Ok(Self { by, direction, shown, offset, limit, ends })
    }

    /// Returns the selected ranks as half-open `(begin, end)`, counted from the lowest score.
    fn ranks(&self, zset: View<'_>) -> (usize, usize) {
        let (begin, end) = match &self.ends {
            Ends::Ranks(start, stop) => {
                let (begin, end) = resolve_range(zset.len(), *start, *stop);
                return match self.direction {
                    Direction::Forward => (begin, end),
                    Direction::Reverse => (zset.len() - end, zset.len() - begin),
                };
            }
            Ends::Scores(range) => range.ranks(zset),
            Ends::Members(range) => range.ranks(zset),
        };
        // As in Redis, a negative offset skips everything, and a negative limit means no limit.
        let skip = usize::try_from(self.offset).unwrap_or(usize::MAX).min(end - begin);
        let most = usize::try_from(self.limit).unwrap_or(usize::MAX).min(end - begin - skip);
        match self.direction {
            Direction::Forward => (begin + skip, begin + skip + most),
            Direction::Reverse => (end - skip - most, end - skip),
        }
    }
}

fn answer(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, fixed: ImpliedOptions) -> Outcome {
    let asked = RangeQuery::read(args, fixed)?;
    let Some(zset) = typed::zset(ctx.data.read(args.key(0)))? else {
        ctx.out.array(0);
        return Ok(());
    };
    let (first, end) = asked.ranks(zset);
    begin(ctx.out, end - first, asked.shown);
    let range = zset.range(first, end);
    match asked.direction {
        Direction::Forward => range.for_each(|one| element(ctx.out, one, asked.shown)),
        Direction::Reverse => range.rev().for_each(|one| element(ctx.out, one, asked.shown)),
    }
    debug_assert!(asked.by != By::Lex || asked.shown == ReplyFormat::Members);
    Ok(())
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(super) fn zrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZRANGE)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(super) fn zrevrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZREVRANGE)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrangebyscore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZRANGEBYSCORE)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(super) fn zrevrangebyscore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZREVRANGEBYSCORE)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(super) fn zrangebylex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZRANGEBYLEX)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(super) fn zrevrangebylex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    answer(ctx, args, ZREVRANGEBYLEX)
}

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub(super) fn zrangestore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let asked = RangeQuery::read(args, ZRANGESTORE)?;
    let elements: Vec<(Box<[u8]>, Score)> = match typed::zset(ctx.data.read(args.key(1)))? {
        Some(zset) => {
            let (first, end) = asked.ranks(zset);
            zset.range(first, end).map(|(member, score)| (member.into(), score)).collect()
        }
        None => Vec::new(),
    };
    replace(ctx.data, args.key(0), "zrangestore", &elements);
    ctx.out.count(elements.len());
    Ok(())
}
