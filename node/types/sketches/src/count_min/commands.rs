//! The `CMS.*` commands.

use super::counters::{CellSize, Layout};
use super::{Change, CountMin};
use crate::grid::{RUN_BYTES_MAX, too_large_text};
use crate::rows::{KEY, KEY_AND_INCREMENTS, KEY_AND_ITEMS, STORE, bare_error, write_fields, wrong_arity};
use capstan_node_datatype::Level;
use capstan_node_datatype::command::{
    Arg, ArgKind, Args, Command, Context, Edit, Flags, IfMissing, KeySpec, KeyUse, Keys, Outcome, work,
};
use capstan_node_datatype::resp::Error;

const BASE: Command = Command { since: "2.0.0", ..Command::DEFAULT };
const CREATE: Command = Command { arity: -4, flags: STORE.union(Flags::FAST), keys: Keys::CREATES, ..BASE };
const CELL_SIZE: Arg = Arg::integer("bytes").with_token("CELL_SIZE").optional();
/// The release of Redis whose CMS.INFO first has `cell_size`.
const CELL_SIZE_RELEASE: (u32, u32) = (8, 12);

pub(super) const ROWS: &[Command] = &[
    Command {
        name: "cms.incrby",
        arity: -4,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: "O(n*d), n = items, d = depth",
        summary: "Increases or decreases the counts of items in a count-min sketch",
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
        args: &[KEY, Arg::integer("width"), Arg::integer("depth"), CELL_SIZE],
        examples: &["CMS.INITBYDIM <key>:new 100 4"],
        work: Some(|args, _| work_of_creation(args, parse_dimensions(args))),
        run: |ctx, args| create(ctx, args, parse_dimensions(args)),
        ..CREATE
    },
    Command {
        name: "cms.initbyprob",
        summary: "Creates a count-min sketch for a given error and probability",
        args: &[KEY, Arg::new("error", ArgKind::Double), Arg::new("probability", ArgKind::Double), CELL_SIZE],
        examples: &["CMS.INITBYPROB <key>:new 0.01 0.01"],
        work: Some(|args, _| work_of_creation(args, dimensions_for_error(args))),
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
    sketch.map_or(0, |sketch| sketch.counters.layout().shape.work(args.len(), args.extent()))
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

fn parse_cell_size(args: Args<'_>) -> Result<CellSize, &'static str> {
    if args.len() < 6 {
        return Ok(CellSize::DEFAULT);
    }
    if !args.is(4, "CELL_SIZE") {
        return Err("CMS: unknown argument");
    }
    let size = args.int(5).ok().and_then(|bytes| CellSize::new(bytes.cast_unsigned()));
    size.ok_or("CMS: CELL_SIZE must be 1, 2, 4 or 8")
}

fn parse_layout(args: Args<'_>, requested: Requested) -> Result<Layout, Error> {
    let (width, depth) = requested.map_err(bare_error)?;
    let size = parse_cell_size(args).map_err(bare_error)?;
    Layout::new(width, depth, size).ok_or_else(|| bare_error(&too_large_text("CMS")))
}

/// Estimates the work of zeroing the counters.
fn work_of_creation(args: Args<'_>, requested: Requested) -> usize {
    parse_layout(args, requested).map_or(0, |layout| layout.bytes() / work::BYTES_PER_ELEMENT)
}

fn create(ctx: &mut Context<'_>, args: Args<'_>, requested: Requested) -> Outcome {
    if !matches!(args.len(), 4 | 6) {
        return Err(wrong_arity(&String::from_utf8_lossy(args.at(0)).to_lowercase()));
    }
    if !matches!(ctx.data.peek::<CountMin>(args.key(0)), Ok(None)) {
        return Err(bare_error("CMS: key already exists"));
    }
    let layout = parse_layout(args, requested)?;
    if layout.size != CellSize::DEFAULT {
        ctx.node.require_level(Level::SKETCH_CELL_SIZES, "cell sizes other than 4")?;
    }
    ctx.node.check_memory(layout.bytes())?;
    ctx.data
        .edit::<CountMin, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(Change::Create(layout))))?;
    ctx.out.ok();
    Ok(())
}

fn increment(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("cms.incrby"));
    }
    let increment_at = |at| match args.int(at) {
        Ok(i64::MIN) => Err(bare_error("CMS: invalid increment")),
        Ok(number) => Ok(number),
        Err(_) => Err(bare_error("CMS: Cannot parse number")),
    };
    let items = (2..args.len()).step_by(2);
    ctx.data.edit::<CountMin, _>(args.key(0), IfMissing::Ignore, |edit| {
        existing(edit.view())?;
        items.clone().try_for_each(|at| increment_at(at + 1).map(drop))?;
        ctx.out.array(items.len());
        let mut buffer = Vec::new();
        for at in items {
            let step = increment_at(at + 1)?;
            let count = if step < 0 { subtract } else { add };
            match count(edit, args.at(at), step.unsigned_abs(), &mut buffer) {
                Ok(estimate) => ctx.out.int(estimate.cast_signed()),
                Err(error) => ctx.out.error(&error),
            }
        }
        Ok(())
    })
}

/// Adds `amount` to the count of `item`, and returns its new estimate.
fn add(edit: &mut Edit<'_, CountMin>, item: &[u8], amount: u64, buffer: &mut Vec<u8>) -> Result<u64, Error> {
    let (sketch, overflow) = (existing(edit.view())?, || bare_error("CMS: INCRBY overflow"));
    let (change, estimate) = sketch.plan_increment(item, amount, buffer).ok_or_else(overflow)?;
    let is_saturated = sketch.has_default_cells() && estimate == CellSize::DEFAULT.count_max();
    if amount > 0 {
        edit.apply(change);
    }
    if is_saturated { Err(overflow()) } else { Ok(estimate) }
}

/// Subtracts `amount` from the count of `item`, and returns its new estimate.
///
/// It logs a run for each counter, which every release and every follower can apply.
fn subtract(
    edit: &mut Edit<'_, CountMin>,
    item: &[u8],
    amount: u64,
    buffer: &mut Vec<u8>,
) -> Result<u64, Error> {
    let sketch = existing(edit.view())?;
    let (size, counts) = (sketch.counters.size(), Vec::from_iter(sketch.counters.counts_of(item)));
    let lowest = counts.iter().map(|(_, count)| *count).min().unwrap_or(0);
    let (Some(estimate), Some(total)) = (lowest.checked_sub(amount), sketch.total.checked_sub(amount)) else {
        return Err(bare_error("CMS: INCRBY underflow"));
    };
    // A full counter of the default size has lost its excess, so lowering it would undercount other items.
    let full_count = sketch.has_default_cells().then(|| size.count_max());
    let estimate = if Some(lowest) == full_count { lowest } else { estimate };
    for (index, count) in counts {
        buffer.clear();
        size.push(buffer, if Some(count) == full_count { count } else { count - amount });
        edit.apply(Change::Run { size, start: index.into(), total, run: buffer });
    }
    Ok(estimate)
}

fn query(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<CountMin>(args.key(0))?)?;
    ctx.out.array(args.len() - 2);
    args.from(2).for_each(|item| ctx.out.int(sketch.estimate(item).cast_signed()));
    Ok(())
}

fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<CountMin>(args.key(0))?)?;
    let Layout { shape, size } = sketch.counters.layout();
    let fields = [
        ("width", shape.width()),
        ("depth", shape.depth()),
        ("count", sketch.total),
        ("cell_size", size as u64),
    ];
    // Clients that were written for an older Redis, such as go-redis, fail at a field that they do not know.
    let (major, minor) = CELL_SIZE_RELEASE;
    let shows_size = size != CellSize::DEFAULT || ctx.node.announces_redis(major, minor);
    let fields = if shows_size { &fields[..] } else { &fields[..3] };
    ctx.out.map(fields.len());
    write_fields(ctx.out, fields);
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
    let Layout { shape, size } = existing(ctx.data.peek::<CountMin>(args.key(0))?)?.counters.layout();
    let mut sources = Vec::new();
    for (number, key) in args.keys().skip(1).enumerate() {
        let weight = first_weight.map_or(Ok(1), |first| args.int(first + number));
        sources.push((key, weight.map_err(|_| bare_error("CMS: invalid weight value"))?));
        let source = existing(ctx.data.read::<CountMin>(key)?)?.counters.layout();
        if source.shape != shape {
            return Err(bare_error("CMS: width/depth is not equal"));
        }
        if source.size != size {
            return Err(bare_error("CMS: cell size is not equal"));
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
        for (sum, count) in sums.iter_mut().zip(size.counts(source.counters.as_bytes())) {
            *sum = add(*sum, count.cast_signed()).ok_or_else(overflow)?;
        }
    }
    let total = u64::try_from(total).map_err(|_| overflow())?;
    if sums.iter().any(|sum| sum.cast_unsigned() > size.count_max()) {
        return Err(overflow());
    }
    ctx.data.edit::<CountMin, _>(args.key(0), IfMissing::Ignore, |edit| {
        let (mut start, mut run) = (0, Vec::new());
        for sums in sums.chunks(RUN_BYTES_MAX / size.bytes()) {
            run.clear();
            sums.iter().for_each(|sum| size.push(&mut run, sum.cast_unsigned()));
            edit.apply(Change::Run { size, start, total, run: &run });
            start += sums.len() as u64;
        }
        Ok(())
    })?;
    ctx.out.ok();
    Ok(())
}
