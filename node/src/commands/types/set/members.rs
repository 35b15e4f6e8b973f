//! Basic set commands: SADD, SREM, SCARD, SISMEMBER, SMISMEMBER, SMEMBERS, SMOVE.

use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_store::events::Class;
use capstan_node_store::object::set::Change;
use capstan_node_store::object::{Done, Set, ensure_room};
use std::iter::once;

/// `SADD key member [member ...]`
pub(super) fn sadd(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut set = ctx.data.edit_named::<Set>(args.key(0), args.from(2))?;
    set.ensure_room(args.len() - 2)?;
    let added = args.from(2).filter(|member| set.apply(Change::Add { member }) == Done::Added).count();
    drop(set);
    if added > 0 {
        ctx.data.notify(Class::SET, "sadd", args.key(0));
    }
    ctx.out.count(added);
    Ok(())
}

/// `SREM key member [member ...]`
pub(super) fn srem(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut set = ctx.data.edit_named::<Set>(args.key(0), args.from(2))?;
    let removed = args.from(2).filter(|member| set.apply(Change::Remove { member }) == Done::Removed).count();
    drop(set);
    if removed > 0 {
        ctx.data.notify_removal(Class::SET, "srem", args.key(0));
    }
    ctx.out.count(removed);
    Ok(())
}

/// `SCARD key`
pub(super) fn scard(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    ctx.out.count(typed::set(ctx.data.read(args.key(0)), ctx.now)?.map_or(0, |set| set.len()));
    Ok(())
}

/// `SISMEMBER key member`
pub(super) fn sismember(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let set = typed::set(ctx.data.read(args.key(0)), ctx.now)?;
    ctx.out.int(i64::from(set.is_some_and(|set| set.contains(args.at(2)))));
    Ok(())
}

/// `SMISMEMBER key member [member ...]`
pub(super) fn smismember(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let set = typed::set(ctx.data.read(args.key(0)), ctx.now)?;
    ctx.out.array(args.len() - 2);
    for member in args.from(2) {
        ctx.out.int(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

/// `SMEMBERS key`
pub(super) fn smembers(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let set = typed::set(ctx.data.read(args.key(0)), ctx.now)?;
    ctx.out.set(set.map_or(0, |set| set.len()));
    set.into_iter().flat_map(|set| set.iter()).for_each(|member| ctx.out.bulk(&member));
    Ok(())
}

/// `SMOVE source destination member`. The member takes its deadline along.
pub(super) fn smove(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (source, target, member) = (args.key(0), args.key(1), args.at(3));
    let deadline = match typed::set(ctx.data.peek_value(source), ctx.now)? {
        Some(set) => set.deadline(member),
        None => {
            ctx.out.int(0);
            return Ok(());
        }
    };
    let target_len = typed::set(ctx.data.peek_value(target), ctx.now)?.map_or(0, |set| set.len());
    if let Some(at) = deadline.filter(|_| source.bytes != target.bytes) {
        ensure_room(target_len, 1)?;
        ctx.data.edit::<Set>(source)?.apply(Change::Remove { member });
        ctx.data.notify_removal(Class::SET, "srem", source);
        let mut set = ctx.data.edit_named::<Set>(target, once(member))?;
        let is_added = set.apply(Change::Add { member }) == Done::Added;
        let has_new_deadline =
            (at.is_some() || !is_added) && set.apply(Change::Expire { member, at }) == Done::Changed;
        drop(set);
        if is_added {
            ctx.data.notify(Class::SET, "sadd", target);
        }
        if has_new_deadline {
            ctx.data.notify(Class::SET, if at.is_some() { "sexpire" } else { "spersist" }, target);
        }
    }
    ctx.out.int(i64::from(deadline.is_some()));
    Ok(())
}
