//! The `TOPK.*` commands.

use super::change::Change;
use super::sketch::{INCREMENT_MAX, K_MAX, Settings, TopK, fingerprint_of, is_valid_decay};
use crate::grid::{Shape, too_large_text};
use crate::rows::{KEY, KEY_AND_INCREMENTS, KEY_AND_ITEMS, STORE, bare_error, write_fields, wrong_arity};
use capstan_node_datatype::command::{
    Arg, ArgKind, Args, Command, Context, Flags, IfMissing, Keys, Outcome, work,
};
use capstan_node_datatype::resp::Error;
use std::cmp::Reverse;

/// The width, the depth and the decay of a sketch for which only k is given.
const DEFAULTS: (u64, u64, f64) = (8, 7, 0.9);

const BASE: Command = Command { since: "2.0.0", ..Command::DEFAULT };
/// Defaults for a command that takes items.
const ON_ITEMS: Command = Command {
    arity: -3,
    complexity: "O(n*(k+d)), n = items, k = size of the list, d = depth",
    args: KEY_AND_ITEMS,
    work: Some(work_on_items),
    ..BASE
};

pub(super) const ROWS: &[Command] = &[
    Command {
        name: "topk.add",
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        summary: "Counts items in a top-k sketch, and returns the items that they expel",
        examples: &["TOPK.ADD <key> a item-<n>"],
        run: |ctx, args| count_items(ctx, args, 1, |_| Ok(1)),
        ..ON_ITEMS
    },
    Command {
        name: "topk.count",
        summary: "Returns the estimated counts of items in a top-k sketch",
        examples: &["TOPK.COUNT <key> a b"],
        run: count,
        ..ON_ITEMS
    },
    Command {
        name: "topk.incrby",
        arity: -4,
        flags: STORE,
        keys: Keys::READS_AND_CHANGES,
        complexity: "O(n*(k+d*i)), n = items, k = size of the list, d = depth, i = increment",
        summary: "Increases counts in a top-k sketch, and returns the expelled items",
        args: KEY_AND_INCREMENTS,
        examples: &["TOPK.INCRBY <key> a 5 item-<n> <n>"],
        work: Some(work_on_increments),
        run: increment,
        ..BASE
    },
    Command {
        name: "topk.info",
        flags: Flags::READONLY.union(Flags::FAST),
        summary: "Returns the parameters of a top-k sketch",
        args: &[KEY],
        examples: &["TOPK.INFO <key>"],
        run: info,
        ..BASE
    },
    Command {
        name: "topk.list",
        arity: -2,
        complexity: "O(k*log(k)), k = items in the list",
        summary: "Returns the most frequent items of a top-k sketch",
        args: &[KEY, Arg::word("withcount", "WITHCOUNT").optional()],
        examples: &["TOPK.LIST <key>", "TOPK.LIST <key> WITHCOUNT"],
        work: Some(work_on_heap),
        run: list,
        ..BASE
    },
    Command {
        name: "topk.query",
        summary: "Returns whether items are among the most frequent of a top-k sketch",
        examples: &["TOPK.QUERY <key> a z"],
        run: query,
        ..ON_ITEMS
    },
    Command {
        name: "topk.reserve",
        arity: -3,
        flags: STORE.union(Flags::FAST),
        keys: Keys::CREATES,
        summary: "Creates a top-k sketch",
        args: &[
            KEY,
            Arg::integer("topk"),
            Arg::block(
                "params",
                &[Arg::integer("width"), Arg::integer("depth"), Arg::new("decay", ArgKind::Double)],
            )
            .optional(),
        ],
        examples: &["TOPK.RESERVE <key>:new 5", "TOPK.RESERVE <key>:new 5 50 4 0.925"],
        work: Some(work_of_creation),
        run: reserve,
        ..BASE
    },
];

fn work_on_items(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let Some(Settings { k, shape, .. }) = value.view::<TopK>().flatten().map(TopK::settings) else {
        return 0;
    };
    shape.work(args.len(), args.extent()).saturating_add(args.len().saturating_mul(k) / 64)
}

/// Adds the cost of decay, which is at worst one draw in each row for each occurrence.
fn work_on_increments(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let Some(sketch) = value.view::<TopK>().flatten() else { return 0 };
    // Above this count, a bucket decays with a probability of less than e^-20.
    let draws_max = (20.0 / (1.0 - sketch.decay)).min(INCREMENT_MAX.into()) as usize;
    let draws = (3..args.len()).step_by(2).map(|at| args.count(at).unwrap_or(0).min(draws_max)).sum();
    work_on_items(args, value).saturating_add(sketch.buckets.shape().work(draws, 0))
}

/// Estimates the work of zeroing the buckets and the heap.
fn work_of_creation(args: Args<'_>, _: &work::Value<'_>) -> usize {
    parse_settings(args).map_or(0, |settings| settings.bytes() / work::BYTES_PER_ELEMENT)
}

fn work_on_heap(_: Args<'_>, value: &work::Value<'_>) -> usize {
    let heap = value.view::<TopK>().flatten().map(|sketch| &sketch.heap);
    heap.map_or(0, |heap| heap.entries().len() + heap.memory() / work::BYTES_PER_ELEMENT)
}

fn existing(found: Option<Option<&TopK>>) -> Result<&TopK, Error> {
    found.flatten().ok_or_else(|| bare_error("TopK: key does not exist"))
}

fn parse_settings(args: Args<'_>) -> Result<Settings, Error> {
    let positive = |at, name: &str| {
        let number = args.int(at).ok().filter(|number| *number > 0);
        number.map(i64::cast_unsigned).ok_or_else(|| bare_error(&format!("TopK: invalid {name}")))
    };
    let k = positive(2, "k")?;
    let (width, depth, decay) = match args.len() {
        3 => DEFAULTS,
        _ => (positive(3, "width")?, positive(4, "depth")?, args.float(5).unwrap_or(0.0)),
    };
    if !is_valid_decay(decay) {
        return Err(bare_error("TopK: invalid decay value. must be '<= 1' & '> 0'"));
    }
    let shape = Shape::new(width, depth).ok_or_else(|| bare_error(&too_large_text("TopK")))?;
    Settings::new(k, shape, decay).ok_or_else(|| bare_error(&format!("TopK: k must be at most {K_MAX}")))
}

fn reserve(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !matches!(args.len(), 3 | 6) {
        return Err(wrong_arity("topk.reserve"));
    }
    if !matches!(ctx.data.peek::<TopK>(args.key(0)), Ok(None)) {
        return Err(bare_error("TopK: key already exists"));
    }
    let settings = parse_settings(args)?;
    ctx.node.check_memory(settings.bytes())?;
    ctx.data
        .edit::<TopK, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(Change::Create(settings))))?;
    ctx.out.ok();
    Ok(())
}

fn increment(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("topk.incrby"));
    }
    count_items(ctx, args, 2, |item_at| match args.int(item_at + 1).map(u32::try_from) {
        Ok(Ok(increment @ ..=INCREMENT_MAX)) => Ok(increment),
        _ => Err(bare_error(
            "TopK: increment must be an integer greater or equal to 0 and smaller or equal to 100,000",
        )),
    })
}

/// Counts every `step`-th argument after the key. `increment_of` gets the position of an item.
fn count_items(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    step: usize,
    increment_of: impl Fn(usize) -> Result<u32, Error>,
) -> Outcome {
    let items = (2..args.len()).step_by(step);
    ctx.data.edit::<TopK, _>(args.key(0), IfMissing::Ignore, |edit| {
        existing(edit.view())?;
        items.clone().try_for_each(|at| increment_of(at).map(drop))?;
        ctx.out.array(items.len());
        let mut writes = Vec::new();
        for at in items {
            let (sketch, increment) = (existing(edit.view())?, increment_of(at)?);
            let (count, expelled) =
                sketch.plan_count(args.at(at), increment, &mut writes, &mut || ctx.node.random());
            ctx.out.bulk_or_null(expelled);
            edit.apply(Change::Count(count));
        }
        Ok(())
    })
}

fn count(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<TopK>(args.key(0))?)?;
    ctx.out.array(args.len() - 2);
    args.from(2).for_each(|item| ctx.out.int(sketch.estimate(item).into()));
    Ok(())
}

fn query(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let sketch = existing(ctx.data.read::<TopK>(args.key(0))?)?;
    ctx.out.array(args.len() - 2);
    args.from(2).for_each(|item| ctx.out.boolean(sketch.heap.find(fingerprint_of(item), item).is_some()));
    Ok(())
}

fn list(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(wrong_arity("topk.list"));
    }
    // Redis accepts any prefix of the keyword.
    let (has_counts, word) = (args.len() == 3, args.at(2));
    if !b"WITHCOUNT".get(..word.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(word)) {
        return Err(bare_error("WITHCOUNT keyword expected"));
    }
    let sketch = existing(ctx.data.read::<TopK>(args.key(0))?)?;
    let mut entries: Vec<_> = sketch.heap.entries().iter().filter(|entry| entry.count > 0).collect();
    entries.sort_by_key(|entry| Reverse(entry.count));
    ctx.out.array(entries.len() * (1 + usize::from(has_counts)));
    for entry in entries {
        ctx.out.bulk(&entry.item);
        if has_counts {
            ctx.out.int(entry.count.into());
        }
    }
    Ok(())
}

fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Settings { k, shape, decay } = existing(ctx.data.read::<TopK>(args.key(0))?)?.settings();
    ctx.out.map(4);
    write_fields(ctx.out, &[("k", k as u64), ("width", shape.width()), ("depth", shape.depth())]);
    ctx.out.simple("decay");
    ctx.out.double(decay);
    Ok(())
}
