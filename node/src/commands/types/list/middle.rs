//! Commands that edit a list by index or by value: LSET, LINSERT, LREM, LTRIM.

use super::ends::{checked_len, remove_from_end};
use super::read::{resolve_index, resolve_range};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::effect::Indices;
use capstan_node_store::events::Class;
use capstan_node_store::object::list::{Change, View};
use capstan_node_store::object::{End, List};

/// `LSET key index element`
pub(super) fn lset(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut list = ctx.data.edit::<List>(args.key(0))?;
    let len = list.view().ok_or(Error::NoSuchKey)?.len();
    let index = resolve_index(len, args.int(2)?).ok_or_else(|| Error::err("index out of range"))?;
    list.apply(Change::Set { index: index as u32, value: args.at(3) });
    drop(list);
    ctx.data.notify(Class::LIST, "lset", args.key(0));
    ctx.out.ok();
    Ok(())
}

/// `LINSERT key BEFORE | AFTER pivot element`
pub(super) fn linsert(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let behind = if args.is(2, "BEFORE") {
        0
    } else if args.is(2, "AFTER") {
        1
    } else {
        return Err(Error::Syntax);
    };
    let (mut list, pivot) = (ctx.data.edit::<List>(args.key(0))?, args.at(3));
    let Some(view) = list.view() else {
        ctx.out.int(0);
        return Ok(());
    };
    let new = checked_len(view.len(), 1)?;
    let found = view.iter_from(0).equal_to(pivot).position(|is_equal| is_equal);
    match found {
        Some(at) => {
            let index = (at + behind) as u32;
            list.apply(Change::Insert { index, value: args.at(4) });
            drop(list);
            ctx.data.notify(Class::LIST, "linsert", args.key(0));
            ctx.out.count(new);
        }
        None => ctx.out.int(-1),
    }
    Ok(())
}

/// `LREM key count element`
pub(super) fn lrem(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (count, element) = (args.int(2)?, args.at(3));
    let mut edit = ctx.data.edit::<List>(args.key(0))?;
    let Some(list) = edit.view() else {
        ctx.out.int(0);
        return Ok(());
    };
    let most =
        if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
    let matching = |(at, is_equal): (usize, bool)| is_equal.then_some(at as u32);
    let found: Vec<u32> = if count < 0 {
        let last = list.len().saturating_sub(1);
        let from_end =
            list.iter_from(0).equal_to(element).rev().enumerate().map(|(i, is_equal)| (last - i, is_equal));
        let mut found: Vec<u32> = from_end.filter_map(matching).take(most).collect();
        found.reverse();
        found
    } else {
        list.iter_from(0).equal_to(element).enumerate().filter_map(matching).take(most).collect()
    };
    if !found.is_empty() {
        let bytes: Vec<u8> = found.iter().flat_map(|at| at.to_le_bytes()).collect();
        let indices = Indices::new(&bytes).ok_or(Error::Syntax)?;
        edit.apply(Change::Remove { indices });
        drop(edit);
        ctx.data.notify_removal(Class::LIST, "lrem", args.key(0));
    }
    ctx.out.count(found.len());
    Ok(())
}

/// `LTRIM key start stop`: pops the elements outside the range from both ends.
pub(super) fn ltrim(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (start, stop) = (args.int(2)?, args.int(3)?);
    let mut list = ctx.data.edit::<List>(args.key(0))?;
    let len = list.view().map_or(0, View::len);
    let (begin, end) = resolve_range(len, start, stop);
    remove_from_end(&mut list, End::Right, len - end);
    remove_from_end(&mut list, End::Left, begin);
    // As in Redis, WATCH sees this as a change even if no element was removed.
    list.touch();
    drop(list);
    if len > 0 {
        ctx.data.notify_removal(Class::LIST, "ltrim", args.key(0));
    }
    ctx.out.ok();
    Ok(())
}
