//! TS.GET, TS.RANGE and TS.REVRANGE.

use crate::errors::{tsdb, wrong_arity};
use crate::range::{self, Options, Parser};
use crate::samples::Direction;
use crate::series::Series;
use crate::{linked, reply};
use capstan_node_datatype::command::work::Value;
use capstan_node_datatype::command::{Args, Context, Outcome};
use capstan_node_datatype::resp::Error;

pub(super) fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let last = linked::read(&mut ctx.data, args.key(0))?.samples.last();
    let latest = match args.get(2) {
        Some(_) if args.is(2, "LATEST") => linked::latest(&mut ctx.data, args.key(0))?,
        Some(_) => return Err(tsdb("wrong 3rd argument")),
        None => None,
    };
    reply::sample(ctx.out, latest.or(last));
    Ok(())
}

/// Skips unknown words, as Redis does.
fn parse(args: Args<'_>, direction: Direction) -> Result<Options, Error> {
    let (mut parser, mut at) = (Parser::new(args, 2, direction)?, 4);
    while at < args.len() {
        at = parser.option(at)?.unwrap_or(at + 1);
    }
    parser.finish()
}

pub(super) fn range(ctx: &mut Context<'_>, args: Args<'_>, direction: Direction) -> Outcome {
    let key = args.key(0);
    let mut series = linked::read(&mut ctx.data, key)?;
    let (options, mut latest) = (parse(args, direction)?, None);
    if options.wants_latest {
        latest = linked::latest(&mut ctx.data, key)?;
        series = linked::peek(&mut ctx.data, key)?;
    }
    reply::rows(ctx.out, &range::rows(series, latest, &options)?);
    Ok(())
}

pub(super) fn range_work(args: Args<'_>, value: &Value<'_>) -> usize {
    let query = value.view::<Series>().flatten().zip(parse(args, Direction::Forward).ok());
    query.map_or(0, |(series, options)| range::work(series, &options))
}
