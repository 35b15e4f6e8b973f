//! TS.READ, which returns the samples from a cursor on, and can wait for them.

#[cfg(test)]
mod tests;

use super::arguments::{KEY, TIMESTAMP};
use crate::errors::{bare_tsdb, wrong_arity};
use crate::range::{self, Options, VALUES_MAX, parse_time};
use crate::reply;
use crate::samples::{Direction, TIME_MAX};
use crate::series::Series;
use capstan_node_datatype::command::blocking::{CannotBlock, Reader, Wait};
use capstan_node_datatype::command::{Arg, Args, Command, Context, Flags, Outcome, work};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::{Error, Reply};
use std::time::Duration;

pub(super) const READ: Command = Command {
    name: "ts.read",
    arity: -3,
    flags: Flags::READONLY.union(Flags::BLOCKING),
    since: "8.10.0",
    complexity: "O(log n + k), n = samples of the series, k = samples returned",
    summary: "Returns the samples from a timestamp on, and can wait until there are enough",
    args: &[
        KEY,
        TIMESTAMP,
        Arg::block("block", &[Arg::integer("milliseconds"), Arg::integer("min_count")])
            .with_token("BLOCK")
            .optional(),
        Arg::integer("max_count").with_token("MAX_COUNT").optional(),
    ],
    examples: &["TS.READ <key> - MAX_COUNT 10", "TS.READ <key> + BLOCK 1 1"],
    work: Some(estimate),
    run: read,
    ..Command::DEFAULT
};

/// The first timestamp to read, as the command states it.
#[derive(Debug, Clone, Copy)]
enum Cursor {
    At(u64),
    /// `+`
    Newest,
    /// `$`
    AfterNewest,
}

#[derive(Debug, Clone, Copy)]
struct Block {
    timeout: Option<Duration>,
    count_min: usize,
}

#[derive(Debug, Clone, Copy)]
struct Request {
    cursor: Cursor,
    block: Option<Block>,
    count_max: usize,
}

impl Request {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let (mut block_at, mut count_max_at, mut at) = (None, None, 3);
        while at < args.len() {
            if block_at.is_none() && args.is(at, "BLOCK") && at + 2 < args.len() {
                (block_at, at) = (Some(at + 1), at + 3);
            } else if count_max_at.is_none() && args.is(at, "MAX_COUNT") && at + 1 < args.len() {
                (count_max_at, at) = (Some(at + 1), at + 2);
            } else {
                return Err(wrong_arity(args));
            }
        }
        let block = block_at.map(|at| parse_block(args, at)).transpose()?;
        let count_max = count_max_at.map_or(Some(usize::MAX), |at| parse_positive(args.at(at)));
        let count_max = count_max.ok_or_else(|| bare_tsdb("MAX_COUNT must be a positive integer"))?;
        if block.is_some_and(|block| block.count_min > count_max) {
            return Err(bare_tsdb("BLOCK min_count must be <= MAX_COUNT"));
        }
        let cursor = match args.at(2) {
            b"-" => Cursor::At(0),
            b"+" => Cursor::Newest,
            b"$" => Cursor::AfterNewest,
            word => Cursor::At(parse_time(word).ok_or_else(|| bare_tsdb("invalid timestamp"))?),
        };
        // A client continues after the last sample that it got, so a shorter reply loses nothing.
        Ok(Self { cursor, block, count_max: count_max.min(VALUES_MAX) })
    }

    /// Resolves the cursor against the series as it is now.
    fn resolve(self, series: Option<&Series>) -> Read {
        let newest = series.and_then(|series| series.samples.last());
        let from = match self.cursor {
            Cursor::At(time) => time,
            Cursor::Newest => newest.map_or(0, |sample| sample.time),
            Cursor::AfterNewest => newest.map_or(0, |sample| sample.time.saturating_add(1)),
        };
        Read { from, count_min: self.block.map_or(0, |block| block.count_min), count_max: self.count_max }
    }
}

fn parse_positive(word: &[u8]) -> Option<usize> {
    usize::try_from(parse_int(word)?).ok().filter(|number| *number > 0)
}

fn parse_block(args: Args<'_>, at: usize) -> Result<Block, Error> {
    let timeout_ms = parse_time(args.at(at)).filter(|_| parse_int(args.at(at + 1)).is_some());
    let timeout_ms =
        timeout_ms.ok_or_else(|| bare_tsdb("BLOCK milliseconds must be a non-negative integer"))?;
    let count_min = parse_positive(args.at(at + 1));
    let count_min = count_min.ok_or_else(|| bare_tsdb("BLOCK min_count must be a positive integer"))?;
    if count_min > VALUES_MAX {
        return Err(bare_tsdb(&format!("BLOCK min_count must be at most {VALUES_MAX}")));
    }
    Ok(Block { timeout: (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms)), count_min })
}

/// A read whose cursor is resolved.
#[derive(Debug, Clone, Copy)]
struct Read {
    from: u64,
    count_min: usize,
    count_max: usize,
}

impl Read {
    /// Tests the cheap bounds first, so that a write decodes a block only when the wait is nearly over.
    fn has_enough(&self, series: &Series) -> bool {
        let (samples, times) = (&series.samples, self.from..=TIME_MAX);
        samples.len() >= self.count_min
            && samples.count_max(times.clone()) >= self.count_min
            && samples.count(times) >= self.count_min
    }

    fn options(&self) -> Options {
        Options { count: self.count_max, ..Options::between(self.from, TIME_MAX, Direction::Forward) }
    }

    fn write(&self, series: Option<&Series>, out: &mut Reply) -> Outcome {
        match series {
            Some(series) => reply::rows(out, &range::rows(series, None, &self.options())?),
            None => out.array(0),
        }
        Ok(())
    }
}

impl Reader for Read {
    fn is_ready(&self, value: AnyValue<'_>) -> bool {
        Series::of(value).is_some_and(|series| self.has_enough(series))
    }

    fn work(&self, value: AnyValue<'_>) -> usize {
        Series::of(value).map_or(0, |series| range::work(series, &self.options()))
    }

    fn reply(&self, value: Option<AnyValue<'_>>, out: &mut Reply) -> Outcome {
        self.write(value.and_then(Series::of), out)
    }
}

/// `TS.READ key timestamp [BLOCK milliseconds min_count] [MAX_COUNT max_count]`
fn read(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let request = Request::parse(args)?;
    let series = ctx.data.read::<Series>(args.key(0))?.flatten();
    let read = request.resolve(series);
    let Some(block) = request.block.filter(|_| !series.is_some_and(|series| read.has_enough(series))) else {
        return read.write(series, ctx.out);
    };
    ctx.node.block(Wait { reader: Box::new(read), timeout: block.timeout }).map_err(|CannotBlock| {
        bare_tsdb(
            "blocking TS.READ (with BLOCK) is not allowed inside MULTI, EVAL, or a deny-blocking context",
        )
    })
}

fn estimate(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let (Ok(request), Some(value)) = (Request::parse(args), value.0) else { return 0 };
    request.resolve(Series::of(value)).work(value)
}
