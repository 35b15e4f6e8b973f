//! TS.NRANGE and TS.NREVRANGE, which run one range query on several series and join the results by timestamp.

#[cfg(test)]
mod tests;

use super::arguments::{COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, KEY, LATEST, TO};
use crate::aggregate::Aggregator;
use crate::errors::{no_such_key, tsdb, wrong_arity};
use crate::range::{self, Options, Parser, Rows, VALUES_MAX, parse_aggregation, parse_aggregators};
use crate::samples::Direction;
use crate::series::Series;
use crate::{linked, reply};
use capstan_node_datatype::command::{
    Arg, Args, Command, Context, Flags, KeySpec, KeyUse, Keys, Outcome, work,
};
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::{Error, Reply};

/// The maximum number of keys in one query.
const KEYS_MAX: usize = 1024;

const ARGS: &[Arg] = &[
    Arg::integer("numkeys"),
    KEY.multiple(),
    FROM,
    TO,
    LATEST,
    FILTER_BY_TS,
    FILTER_BY_VALUE,
    COUNT,
    Arg::block(
        "aggregation",
        &[
            Arg::string("align").with_token("ALIGN").optional(),
            Arg::string("aggregators").with_token("AGGREGATION").multiple(),
            Arg::integer("bucketDuration"),
            Arg::string("bt").with_token("BUCKETTIMESTAMP").optional(),
            Arg::word("empty", "EMPTY").optional(),
        ],
    )
    .optional(),
];

pub(super) const NRANGE: Command = Command {
    name: "ts.nrange",
    arity: -5,
    flags: Flags::READONLY.union(Flags::LINKED),
    keys: Keys::of(&[KeySpec::counted(1, KeyUse::READS)]),
    since: "8.10.0",
    complexity: "O(k*n), k = keys, n = their samples in the range",
    summary: "Returns a range of several series, joined by timestamp",
    args: ARGS,
    examples: &[
        "TS.NRANGE 2 <key> <key>:other - + COUNT 10",
        "TS.NRANGE 2 <key> <key>:other - + AGGREGATION min,max avg 1000",
    ],
    work: Some(|args, value| estimate(args, value, Direction::Forward)),
    run: |ctx, args| run(ctx, args, Direction::Forward),
    ..Command::DEFAULT
};

pub(super) const NREVRANGE: Command = Command {
    name: "ts.nrevrange",
    summary: "Returns a range of several series, joined by timestamp, newest first",
    examples: &["TS.NREVRANGE 2 <key> <key>:other - + LATEST COUNT 10"],
    work: Some(|args, value| estimate(args, value, Direction::Backward)),
    run: |ctx, args| run(ctx, args, Direction::Backward),
    ..NRANGE
};

#[derive(Debug)]
struct Query {
    options: Options,
    /// The aggregators of each key. Empty without AGGREGATION.
    aggregators: Vec<Vec<Aggregator>>,
    /// The number of values in a joined row, which is not zero.
    width: usize,
}

impl Query {
    fn parse(args: Args<'_>, direction: Direction) -> Result<Self, Error> {
        let key_count = parse_key_count(args)?;
        let mut parser = Parser::new(args, 2 + key_count, direction)?;
        let (mut aggregators, mut at) = (Vec::new(), 4 + key_count);
        while at < args.len() {
            if args.is(at, "AGGREGATION") {
                aggregators = parse_aggregator_lists(args, at + 1, key_count)?;
                parser.options.aggregation = Some(parse_aggregation(args, at + key_count)?);
                at += key_count + 2;
            } else {
                // Redis ignores unknown words.
                at = parser.option(at)?.unwrap_or(at + 1);
            }
        }
        let width = aggregators.iter().map(Vec::len).sum::<usize>().max(key_count);
        Ok(Self { options: parser.finish()?, aggregators, width })
    }
}

fn parse_key_count(args: Args<'_>) -> Result<usize, Error> {
    let count =
        parse_int(args.at(1)).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| tsdb("numkeys must be a positive integer"))?;
    if count > args.len().saturating_sub(4) {
        return Err(wrong_arity(args));
    }
    if count > KEYS_MAX {
        return Err(tsdb(format_args!("too many keys: the limit is {KEYS_MAX}")));
    }
    Ok(count)
}

/// Parses the lists at `at`, which end at the duration of a bucket.
fn parse_aggregator_lists(
    args: Args<'_>,
    at: usize,
    key_count: usize,
) -> Result<Vec<Vec<Aggregator>>, Error> {
    let lists = || args.from(at).take_while(|word| parse_int(word).is_none());
    let has_duration = at + lists().count() < args.len();
    if !has_duration {
        return Err(tsdb("Couldn't parse AGGREGATION"));
    }
    if lists().count() != key_count {
        return Err(tsdb("the number of AGGREGATION arguments must be equal to numkeys"));
    }
    lists().map(parse_aggregators).collect()
}

fn run(ctx: &mut Context<'_>, args: Args<'_>, direction: Direction) -> Outcome {
    let Query { mut options, aggregators, width } = Query::parse(args, direction)?;
    // One row beyond the limit is enough to detect a reply that is too large, and bounds the memory for all keys.
    let rows_max = VALUES_MAX / width;
    options.count = options.count.min(rows_max + 1);
    let (mut aggregators, mut results) = (aggregators.into_iter(), Vec::new());
    for key in args.keys() {
        if let Some((aggregation, own)) = options.aggregation.as_mut().zip(aggregators.next()) {
            aggregation.aggregators = own;
        }
        ctx.data.read::<Series>(key)?.ok_or_else(no_such_key)?;
        let latest = if options.wants_latest { linked::latest(&mut ctx.data, key)? } else { None };
        results.push(range::rows(linked::peek(&mut ctx.data, key)?, latest, &options)?);
    }
    let times = joined_times(&results, &options);
    if times.len() > rows_max {
        return Err(range::too_many_values());
    }
    write_rows(ctx.out, &times, &results, width);
    Ok(())
}

/// Returns the timestamps that any of `results` has, in the direction and up to the count of `options`.
fn joined_times(results: &[Rows], options: &Options) -> Vec<u64> {
    let mut columns = Vec::from_iter(results.iter().map(|rows| rows.times.iter().copied().peekable()));
    let next = || {
        let heads = columns.iter_mut().filter_map(|column| column.peek().copied());
        let time = match options.direction {
            Direction::Forward => heads.min(),
            Direction::Backward => heads.max(),
        }?;
        columns.iter_mut().for_each(|column| _ = column.next_if_eq(&time));
        Some(time)
    };
    std::iter::from_fn(next).take(options.count).collect()
}

/// Writes a row for each of `times`, with NaN for the series that have nothing at that time.
fn write_rows(out: &mut Reply, times: &[u64], results: &[Rows], width: usize) {
    let mut columns = Vec::from_iter(results.iter().map(|rows| (rows.width, rows.iter().peekable())));
    out.array(times.len());
    for &time in times {
        out.array(2);
        reply::unsigned(out, time);
        out.array(width);
        for (own_width, column) in &mut columns {
            match column.next_if(|(own_time, _)| *own_time == time) {
                Some((_, values)) => values.iter().for_each(|value| reply::value(out, *value)),
                None => (0..*own_width).for_each(|_| reply::value(out, f64::NAN)),
            }
        }
    }
}

/// Assumes that the series shares no timestamp with the others, so that each of its rows adds a joined row.
fn estimate(args: Args<'_>, value: &work::Value<'_>, direction: Direction) -> usize {
    // This function runs for each key, so parsing a long command that often would itself be too much work.
    if args.key_count().saturating_mul(args.len()) > work::LARGE {
        return work::LARGE;
    }
    let (Ok(mut query), Some(Some(series))) = (Query::parse(args, direction), value.view::<Series>()) else {
        return 0;
    };
    // It is unknown which list of aggregators belongs to this series.
    if let Some(aggregation) = &mut query.options.aggregation {
        aggregation.aggregators = query.aggregators.concat();
    }
    (range::work(series, &query.options) / query.options.width()).saturating_mul(query.width)
}
