//! Reading by ID: XLEN, XRANGE, XREVRANGE.

use super::{ids, typed, write_records};
use crate::commands::framework::work::Value;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;

/// `XLEN key`
pub(super) fn xlen(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    ctx.out.count(typed(ctx.data.read(args.key(0)))?.map_or(0, |stream| stream.entries.len()));
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (start, end, count) = (ids::start(args.at(2))?, ids::end(args.at(3))?, count(args)?);
    match typed(ctx.data.read(args.key(0)))? {
        None => ctx.out.array(0),
        Some(_) if count == 0 => ctx.out.null_array(),
        Some(stream) => {
            write_records(ctx.out, stream.entries.from(start).take_while(|it| it.id <= end).take(count));
        }
    }
    Ok(())
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (start, end, count) = (ids::start(args.at(3))?, ids::end(args.at(2))?, count(args)?);
    match typed(ctx.data.read(args.key(0)))? {
        None => ctx.out.array(0),
        Some(_) if count == 0 => ctx.out.null_array(),
        Some(stream) => {
            let records = stream.entries.down_from(end).take_while(|it| it.id >= start).take(count);
            write_records(ctx.out, records.collect::<Vec<_>>().iter().copied());
        }
    }
    Ok(())
}

fn count(args: Args<'_>) -> Result<usize, Error> {
    let mut count = usize::MAX;
    for at in (4..args.len()).step_by(2) {
        if !args.is(at, "COUNT") || at + 1 == args.len() {
            return Err(Error::Syntax);
        }
        count = usize::try_from(args.int(at + 1)?).unwrap_or(0);
    }
    Ok(count)
}

/// Estimates the work of XRANGE and XREVRANGE.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let (start, end) = if args.is(0, "XRANGE") { (2, 3) } else { (3, 2) };
    let asked = (typed(value.entry()), ids::start(args.at(start)), ids::end(args.at(end)), count(args));
    let (Ok(Some(stream)), Ok(start), Ok(end), Ok(count)) = asked else { return 0 };
    value.part(|_| stream.entries.at_most_between(start, end).min(count))
}
