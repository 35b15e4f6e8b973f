//! The commands that read elements by index, and those that describe an array.

use super::{Span, index, limit, work_between, write_index, wrong_arity};
use crate::value::{Array, INDEX_MAX, SLICE_ELEMENTS_MAX};
use capstan_node_datatype::command::{Args, Context, Outcome, work};
use capstan_node_datatype::resp::{Error, Reply};

/// Maximum number of indexes in one ARGETRANGE, as in Redis.
const RANGE_MAX: u64 = 1_000_000;

/// `ARGET key index`
pub(super) fn arget(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (array, index) = (ctx.data.read::<Array>(args.key(0))?, index(args, 2)?);
    ctx.out.bulk_or_null(array.and_then(|array| array.get(index)));
    Ok(())
}

/// `ARMGET key index [index ...]`
pub(super) fn armget(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let array = ctx.data.read::<Array>(args.key(0))?;
    ctx.out.array(args.len() - 2);
    for at in 2..args.len() {
        let index = index(args, at)?;
        ctx.out.bulk_or_null(array.and_then(|array| array.get(index)));
    }
    Ok(())
}

/// `ARGETRANGE key start end`
pub(super) fn argetrange(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let span = Span::read(args, 2)?;
    let array = ctx.data.read::<Array>(args.key(0))?;
    if span.width() > RANGE_MAX {
        return Err(Error::err(format!("range exceeds maximum of {RANGE_MAX} items")));
    }
    ctx.out.array(span.width() as usize);
    span.write_values(ctx.out, array);
    Ok(())
}

/// Estimates the work of ARGETRANGE, including the nulls that it writes for gaps.
pub(super) fn work_of_range(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let width = Span::read(args, 2).map_or(0, |span| span.width().min(RANGE_MAX) as usize);
    work_between(args, value).max(width / 8)
}

/// `ARSCAN key start end [LIMIT limit]`
pub(super) fn arscan(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let span = Span::read(args, 2)?;
    let limit = match args.len() {
        4 => usize::MAX,
        6 if args.is(4, "LIMIT") => limit(args, 5)?,
        6 => return Err(Error::Syntax),
        _ => return Err(wrong_arity("arscan")),
    };
    let array = ctx.data.read::<Array>(args.key(0))?;
    ctx.out.array(span.elements(array).take(limit).count());
    span.elements(array).take(limit).for_each(|element| write_element(ctx.out, element));
    Ok(())
}

/// Estimates the work of ARSCAN.
pub(super) fn work_of_scan(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let limit = if args.len() == 6 { args.count(5).unwrap_or(0) } else { usize::MAX };
    Span::read(args, 2).map_or(0, |span| value.part(|count| span.at_most(count).min(limit)))
}

/// Writes an element as an `[index, value]` pair.
pub(super) fn write_element(out: &mut Reply, (index, value): (u64, &[u8])) {
    out.array(2);
    write_index(out, index);
    out.bulk(value);
}

/// `ARLASTITEMS key count [REV]`. Returns the values just before the array's cursor (the index of the next
/// insertion), wrapping around from 0 to the end of the array. A gap is returned as a null and counts towards
/// `count`.
pub(super) fn arlastitems(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Ok(wanted @ 1..) = u64::try_from(args.int_from(2, i64::MIN, "invalid COUNT")?) else {
        ctx.out.array(0);
        return Ok(());
    };
    let newest_first = match args.len() {
        3 => false,
        4 if args.is(3, "REV") => true,
        4 => return Err(Error::Syntax),
        _ => return Err(wrong_arity("arlastitems")),
    };
    let array = ctx.data.read::<Array>(args.key(0))?;
    let (count, length, cursor) = array.map_or((0, 0, 0), |it| (it.count() as u64, it.length(), it.cursor()));
    let count = count.min(wanted);
    let newer = count.min(cursor);
    // The reply covers up to two index ranges: the end of the array, and the indexes before the cursor. Each
    // is given as its exclusive end and its length.
    let runs = [(length, count - newer), (cursor, newer)].into_iter().filter(|(_, width)| *width > 0);
    let spans = runs.map(|(behind, width)| Span { start: behind - width, end: behind - 1 });
    ctx.out.array(count as usize);
    if newest_first {
        spans.rev().for_each(|it| Span { start: it.end, end: it.start }.write_values(ctx.out, array));
    } else {
        spans.for_each(|it| it.write_values(ctx.out, array));
    }
    Ok(())
}

/// Estimates the work of ARLASTITEMS.
pub(super) fn work_of_last(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value.part(|count| args.count(2).unwrap_or(0).min(count))
}

/// `ARLEN key`
pub(super) fn arlen(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    write_index(ctx.out, ctx.data.read::<Array>(args.key(0))?.map_or(0, Array::length));
    Ok(())
}

/// `ARCOUNT key`
pub(super) fn arcount(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.out.count(ctx.data.read::<Array>(args.key(0))?.map_or(0, Array::count));
    Ok(())
}

/// `ARNEXT key`. Replies with the index of the next insertion, or with null if that is past the highest valid
/// index.
pub(super) fn arnext(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.read::<Array>(args.key(0))?.map_or(0, Array::cursor) {
        cursor @ ..=INDEX_MAX => write_index(ctx.out, cursor),
        _ => ctx.out.null(),
    }
    Ok(())
}

/// `ARINFO key [FULL]`. Uses Redis' field names, but the values describe Capstan's own array layout.
pub(super) fn arinfo(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let is_full = args.len() == 3 && args.is(2, "FULL");
    if args.len() > 2 && !is_full {
        return Err(Error::Syntax);
    }
    let (array, out) = (ctx.data.read::<Array>(args.key(0))?.ok_or(Error::NoSuchKey)?, &mut *ctx.out);
    let mut numbers = vec![
        ("count", array.count() as u64),
        ("len", array.length()),
        ("next-insert-index", if array.cursor() > INDEX_MAX { 0 } else { array.cursor() }),
        ("slices", array.slice_count() as u64),
        ("directory-size", array.slice_count() as u64),
        ("super-dir-entries", 0),
        ("slice-size", SLICE_ELEMENTS_MAX as u64),
    ];
    let mut averages = Vec::new();
    if is_full {
        let [(dense, dense_size), (sparse, sparse_size)] = [true, false].map(|wanted| {
            let shapes = array.slice_shapes().filter(|(_, is_dense)| *is_dense == wanted);
            let (slices, elements) =
                shapes.fold((0u64, 0), |(slices, sum), (len, _)| (slices + 1, sum + len));
            (slices, elements as f64 / slices.max(1) as f64)
        });
        numbers.extend([("dense-slices", dense), ("sparse-slices", sparse)]);
        let fill = f64::from(dense > 0);
        averages.extend([
            ("avg-dense-size", dense_size),
            ("avg-dense-fill", fill),
            ("avg-sparse-size", sparse_size),
        ]);
    }
    out.map(numbers.len() + averages.len());
    for (name, number) in numbers {
        out.bulk(name.as_bytes());
        write_index(out, number);
    }
    for (name, average) in averages {
        out.bulk(name.as_bytes());
        out.double(average);
    }
    Ok(())
}

/// Estimates the work of ARINFO. With FULL, it visits every `Slice`, the chunks in which an array is stored.
pub(super) fn work_of_info(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value.view::<Array>().filter(|_| args.len() > 2).map_or(0, Array::slice_count)
}
