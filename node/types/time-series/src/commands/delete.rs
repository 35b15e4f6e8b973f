//! TS.DEL.

use super::{rules, write_work};
use crate::change::Change;
use crate::compaction::can_remove;
use crate::errors::tsdb;
use crate::linked::{self, Live};
use crate::range::{SAMPLES_PER_ELEMENT, parse_bounds};
use crate::series::Series;
use capstan_node_datatype::command::work::Value;
use capstan_node_datatype::command::{Args, Context, Outcome};

/// The number of samples that can be freed in the time of one element of work. Whole blocks are not decoded.
const FREED_PER_ELEMENT: usize = 256;

pub(super) fn delete(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, (from, to)) = (args.key(0), parse_bounds(args, 2)?.into_inner());
    let live = Live::of(&mut ctx.data, key)?;
    let series = linked::peek(&mut ctx.data, key)?;
    let times = from..=to.min(series.samples.last().map_or(0, |last| last.time));
    if !times.is_empty() && !live.links.rules.iter().all(|rule| can_remove(series, rule, &times)) {
        return Err(tsdb(
            "When a series has compactions, deleting samples or compaction buckets beyond the series retention \
             period is not possible",
        ));
    }
    let count = series.samples.count(times.clone());
    if count > 0 {
        live.drop_dead(&mut ctx.data, key)?;
        linked::apply(&mut ctx.data, key, Change::Remove { from, to: *times.end() })?;
        rules::compact(&mut ctx.data, key, live.links.rules, |compactor, _| compactor.after_removal(&times))?;
    }
    ctx.data.notify("ts.del", key);
    ctx.out.count(count);
    Ok(())
}

pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let (Some(series), Ok(times)) = (value.view::<Series>().flatten(), parse_bounds(args, 2)) else {
        return 0;
    };
    // The bucket of the sample before the range is reopened if the newest samples are removed.
    let before = series.samples.time_before(*times.start()).filter(|_| !series.rules().is_empty());
    let ends = before.into_iter().chain([*times.start(), *times.end()]);
    let read: usize = ends.map(|time| write_work::samples_to_recompute(series, &(time..=time))).sum();
    read / SAMPLES_PER_ELEMENT + series.samples.count_max(times) / FREED_PER_ELEMENT
}
