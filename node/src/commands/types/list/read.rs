//! Reading lists: LLEN, LINDEX, LRANGE.

use crate::commands::framework::work::Value;
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};

/// `LLEN key`
pub(super) fn llen(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    ctx.out.count(typed::list(ctx.data.read(args.key(0)))?.map_or(0, |list| list.len()));
    Ok(())
}

/// `LINDEX key index`
pub(super) fn lindex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let Some(list) = typed::list(ctx.data.read(args.key(0)))? else {
        ctx.out.null();
        return Ok(());
    };
    let index = resolve_index(list.len(), args.int(2)?);
    ctx.out.bulk_or_null(index.and_then(|index| list.get(index)).as_deref());
    Ok(())
}

/// Converts `index`, which counts from the end if negative, to an offset. Returns `None` if it is out of
/// range.
pub(super) fn resolve_index(len: usize, index: i64) -> Option<usize> {
    let index = if index < 0 { index.checked_add(i64::try_from(len).ok()?)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}

/// `LRANGE key start stop`
pub(super) fn lrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (start, stop) = (args.int(2)?, args.int(3)?);
    let list = typed::list(ctx.data.read(args.key(0)))?;
    let (begin, end) = list.map_or((0, 0), |list| resolve_range(list.len(), start, stop));
    ctx.out.array(end - begin);
    let shown = list.into_iter().flat_map(|list| list.iter_between(begin, end));
    shown.for_each(|element| ctx.out.bulk(&element));
    Ok(())
}

/// Converts the inclusive range from `start` to `stop` to half-open offsets `(begin, end)`, clamped to `len`.
/// Negative indices count from the end.
pub(in crate::commands) fn resolve_range(len: usize, start: i64, stop: i64) -> (usize, usize) {
    let total = i64::try_from(len).unwrap_or(i64::MAX);
    let from_end = |i: i64| if i < 0 { i.saturating_add(total) } else { i };
    let (start, stop) = (from_end(start).max(0), from_end(stop).min(total - 1));
    if start > stop { (0, 0) } else { (start as usize, stop as usize + 1) }
}

/// Estimates the work of a command with the arguments `key start stop` that visits the elements in that index
/// range.
pub(crate) fn inside_range(args: Args<'_>, value: &Value<'_>) -> usize {
    let (Ok(start), Ok(stop)) = (args.int(2), args.int(3)) else { return 0 };
    value.part(|len| {
        let (begin, end) = resolve_range(len, start, stop);
        end - begin
    })
}

/// Estimates the work of a command with the arguments `key start stop` that removes the elements outside that
/// index range.
pub(super) fn outside_range(args: Args<'_>, value: &Value<'_>) -> usize {
    let (Ok(start), Ok(stop)) = (args.int(2), args.int(3)) else { return 0 };
    value.part(|len| {
        let (begin, end) = resolve_range(len, start, stop);
        len - (end - begin)
    })
}

#[test]
fn ranges_of_elements_count_from_both_ends() {
    for (start, stop, expected) in
        [(0, -1, (0, 5)), (1, 2, (1, 3)), (-2, 9, (3, 5)), (3, 1, (0, 0)), (9, 12, (0, 0)), (-9, 0, (0, 1))]
    {
        assert_eq!(resolve_range(5, start, stop), expected, "{start} {stop}");
    }
    assert_eq!(resolve_range(0, 0, -1), (0, 0));
}
