//! The `CMS.*` commands.

use super::{COUNTER_BYTES, Change, CountMin};
use crate::grid::{RUN_BYTES_MAX, Shape, too_large_text};
use crate::rows::{KEY, KEY_AND_INCREMENTS, KEY_AND_ITEMS, STORE, bare_error, write_fields, wrong_arity};
use capstan_node_datatype::command::{
    Arg, ArgKind, Args, Command, Context, Flags, IfMissing, KeySpec, KeyUse, Keys, Outcome, work,
};
use capstan_node_datatype::resp::Error;

const BASE: Command = Command { since: "2.0.0", ..Command::DEFAULT };
const CREATE: Command = Command { arity: 4, flags: STORE.union(Flags::FAST), keys: Keys::CREATES, ..BASE };

pub(super) const ROWS: &[Command] = &[
    Command {
        name: "cms.incrby",
        arity: -4,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: "O(n*d), n = items, d = depth",
        summary: "Increases the counts of items in a count-min sketch",
        args: KEY_AND_INCREMENTS,
        examples: &["CMS.INCRBY <key> a 5 item-<n> <n>"],
        work: Some(work_on_items),
        run: increment,
        ..BASE
    },
    Command {
        name: "cms.info",
        flags: Flags::READONLY.union(Flags::FAST),
        summary: "Returns the width, the depth and the total count of a count-min sketch",
        args: &[KEY],
        examples: &["CMS.INFO <key>"],
        run: info,
        ..BASE
    },
    Command {
        name: "cms.initbydim",
        summary: "Creates a count-min sketch with the given width and depth",
        args: &[KEY, Arg::integer("width"), Arg::integer("depth")],
        examples: &["CMS.INITBYDIM <key>:new 100 4"],
        work: Some(|args, _| work_of_creation(parse_dimensions(args))),
        run: |ctx, args| create(ctx, args, parse_dimensions(args)),
        ..CREATE
    },
    Command {
        name: "cms.initbyprob",
        summary: "Creates a count-min sketch for a given error and probability",
        args: &[KEY, Arg::new("error", ArgKind::Double), Arg::new("probability", ArgKind::Double)],
        examples: &["CMS.INITBYPROB <key>:new 0.01 0.01"],
        work: Some(|args, _| work_of_creation(dimensions_for_error(args))),
        run: |ctx, args| create(ctx, args, dimensions_for_error(args)),
        ..CREATE
    },
    Command {
        name: "cms.merge",
        arity: -4,
        flags: STORE,
        keys: Keys::of(&[KeySpec::at(1, KeyUse::CHANGES), KeySpec::counted(2, KeyUse::READS)]),
        complexity: "O(n*w*d), n = sources, w = width, d = depth",
        summary: "Sets a count-min sketch to the weighted sum of others",
        args: &[
            Arg::key("destination"),
            Arg::integer("numkeys"),
            Arg::key("source").multiple(),
            Arg::integer("weight").with_token("WEIGHTS").multiple().optional(),
        ],
        examples: &["CMS.MERGE <key> 2 <key> <key>:other", "CMS.MERGE <key> 1 <key> WEIGHTS 2"],
        work: Some(work::all),
        run: merge,
        ..BASE
    },
    Command {
        name: "cms.query",
        arity: -3,
        complexity: "O(n*d), n = items, d = depth",
        summary: "Returns the estimated counts of items in a count-min sketch",
        args: KEY_AND_ITEMS,
        examples: &["CMS.QUERY <key> a b"],
        work: Some(work_on_items),
        run: query,
        ..BASE
    },
];

fn work_on_items(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let sketch = value.view::<CountMin>().flatten();
    sketch.map_or(0, |sketch| sketch.counters.shape().work(args.len(), args.extent()))
}

fn existing(found: Option<Option<&CountMin>>) -> Result<&CountMin, Error> {
    found.flatten().ok_or_else(|| bare_error("CMS: key does not exist"))
}

/// The width and the depth that a command asks for, or the text of its error.
type Requested = Result<(u64, u64), &'static str>;

fn parse_dimensions(args: Args<'_>) -> Requested {
    let positive = |at| args.int(at).ok().filter(|number| *number > 0).map(i64::cast_unsigned);
    Ok((positive(2).ok_or("CMS: invalid width")?, positive(3).ok_or("CMS: invalid depth")?))
}

fn dimensions_for_error(args: Args<'_>) -> Requested {
    let fraction = |at| args.float(at).ok().filter(|number| *number > 0.0 && *number < 1.0);
    let error = fraction(2).ok_or("CMS: invalid overestimation value")?;
    let probability = fraction(3).ok_or("CMS: invalid prob value")?;
    // Single precision gives the same depth as in Redis, which a later merge needs.
    let depth = ((probability as f32).log10() / 0.5f32.log10()).ceil();
    Ok(((2.0 / error).ceil() as u64, (depth as u64).max(1)))
}

/// Estimates the work of zeroing the counters.
fn work_of_creation(requested: Requested) -> usize {
    let shape = requested.ok().and_then(|(width, depth)| Shape::<COUNTER_BYTES>::new(width, depth));
    shape.map_or(0, |shape| shape.bytes() / work::BYTES_PER_ELEMENT)
}

fn create(ctx: &mut Context<'_>, args: Args<'_>, requested: Requested) -> Outcome {
    if !matches!(ctx.data.peek::<CountMin>(args.key(0)), Ok(None)) {
        return Err(bare_error("CMS: key already exists"));
    }
    let (width, depth) = requested.map_err(bare_error)?;
    let shape = Shape::new(width, depth).ok_or_else(|| bare_error(&too_large_text("CMS")))?;
    ctx.node.check_memory(shape.bytes())?;
    ctx.data
        .edit::<CountMin, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(Change::Create(shape))))?;
    ctx.out.ok();
    Ok(())
}

fn increment(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("cms.incrby"));
    }
    let increment_at = |at| {
        let number = args.int(at).map_err(|_| bare_error("CMS: Cannot parse number"))?;
        u64::try_from(number).map_err(|_| bare_error("CMS: Number cannot be negative"))
    };
    let items = (2..args.len()).step_by(2);
    ctx.data.edit::<CountMin, _>(args.key(0), IfMissing::Ignore, |edit| {
        existing(edit.view())?;
        items.clone().try_for_each(|at| increment_at(at + 1).map(drop))?;
        ctx.out.array(items.len());
        let mut writes = Vec::new();
        for at in items {
            let (sketch, increment) = (existing(edit.view())?, increment_at(at + 1)?);
            let (change, estimate) = sketch.plan_increment(args.at(at), increment, &mut writes);
            if increment > 0 {
                edit.apply(change);
            }
            match estimate {
                u32::MAX => ctx.out.error(&bare_error("CMS: INCRBY overflow")),
                _ => ctx.out.int(estimate.into()),
            }
        }
        Ok(())
    })
}

fn query(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<CountMin>(args.key(0))?)?;
    ctx.out.array(args.len() - 2);
    args.from(2).for_each(|item| ctx.out.int(sketch.estimate(item).into()));
    Ok(())
}

fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<CountMin>(args.key(0))?)?;
    let shape = sketch.counters.shape();
    ctx.out.map(3);
    write_fields(ctx.out, &[("width", shape.width()), ("depth", shape.depth()), ("count", sketch.total)]);
    Ok(())
}

/// Checks the layout of CMS.MERGE's arguments, and returns the position of the first weight, if any.
fn find_weights(args: Args<'_>) -> Result<Option<usize>, &'static str> {
    let sources = args.int(2).map_err(|_| "CMS: invalid numkeys")?;
    let sources = usize::try_from(sources).ok().filter(|sources| *sources > 0);
    let sources = sources.ok_or("CMS: Number of keys must be positive")?;
    match (args.len() - 3).checked_sub(sources) {
        Some(0) => Ok(None),
        Some(rest) if rest == 1 + sources && args.is(3 + sources, "WEIGHTS") => Ok(Some(4 + sources)),
        _ if (3..args.len()).any(|at| args.is(at, "WEIGHTS")) => Err("CMS: wrong number of keys/weights"),
        _ => Err("CMS: wrong number of keys"),
    }
}

fn merge(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let first_weight = find_weights(args).map_err(bare_error)?;
    let shape = existing(ctx.data.peek::<CountMin>(args.key(0))?)?.counters.shape();
    let mut sources = Vec::new();
    for (number, key) in args.keys().skip(1).enumerate() {
        let weight = first_weight.map_or(Ok(1), |first| args.int(first + number));
        sources.push((key, weight.map_err(|_| bare_error("CMS: invalid weight value"))?));
        if existing(ctx.data.read::<CountMin>(key)?)?.counters.shape() != shape {
            return Err(bare_error("CMS: width/depth is not equal"));
        }
    }
    // Weights may be negative, so a partial sum need not fit a counter.
    ctx.node.check_memory(shape.cells() * size_of::<i64>())?;
    let (mut sums, mut total) = (vec![0i64; shape.cells()], 0i64);
    let overflow = || bare_error("CMS: MERGE overflow");
    for (key, weight) in sources {
        let add = |sum: i64, count: i64| count.checked_mul(weight)?.checked_add(sum);
        let source = existing(ctx.data.peek::<CountMin>(key)?)?;
        total = add(total, source.total.cast_signed()).ok_or_else(overflow)?;
        for (sum, counter) in sums.iter_mut().zip(source.counters.cells()) {
            *sum = add(*sum, u32::from_le_bytes(*counter).into()).ok_or_else(overflow)?;
        }
    }
    let total = u64::try_from(total).map_err(|_| overflow())?;
    if sums.iter().any(|sum| u32::try_from(*sum).is_err()) {
        return Err(overflow());
    }
    ctx.data.edit::<CountMin, _>(args.key(0), IfMissing::Ignore, |edit| {
        let mut start = 0;
        for sums in sums.chunks(RUN_BYTES_MAX / COUNTER_BYTES) {
            let run: Vec<_> = sums.iter().map(|sum| (*sum as u32).to_le_bytes()).collect();
            edit.apply(Change::Run { start, total, run: &run });
            start += run.len() as u64;
        }
        Ok(())
    })?;
    ctx.out.ok();
    Ok(())
}
