//! Commands that sample or scan a set: SPOP, SRANDMEMBER, SSCAN.

use crate::commands::types::{iterate, sample, typed};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::events::Class;
use capstan_node_store::object::set::Change;
use capstan_node_store::object::{Places, Set};

/// `SPOP key [count]`. The effects name the randomly chosen members, so that replicas remove the same ones.
pub(super) fn spop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    if args.len() == 2 {
        return pop_one(ctx, args.key(0));
    }
    let count = sample::Count::Distinct(args.count(2)?);
    let (random, now) = (&mut ctx.random(), ctx.now);
    let mut set = ctx.data.edit::<Set>(args.key(0))?;
    let chosen: Vec<Vec<u8>> = set.view().map_or_else(Vec::new, |set| {
        sample::elements(set.at(now), count, random).flatten().map(|member| member.to_vec()).collect()
    });
    ctx.out.set(chosen.len());
    chosen.iter().for_each(|member| ctx.out.bulk(member));
    for member in &chosen {
        set.apply(Change::Remove { member });
    }
    drop(set);
    if !chosen.is_empty() {
        ctx.data.notify_removal(Class::SET, "spop", args.key(0));
    }
    Ok(())
}

fn pop_one(ctx: &mut DataCtx<'_, '_>, key: Key<'_>) -> Outcome {
    let (random, now) = (&mut ctx.random(), ctx.now);
    let mut set = ctx.data.edit::<Set>(key)?;
    let chosen = set
        .view()
        .map(|set| set.at(now))
        .and_then(|set| Some(set.at_place(sample::place(set, random))?.to_vec()));
    ctx.out.bulk_or_null(chosen.as_deref());
    let Some(member) = &chosen else { return Ok(()) };
    set.apply(Change::Remove { member });
    drop(set);
    ctx.data.notify_removal(Class::SET, "spop", key);
    Ok(())
}

/// `SRANDMEMBER key [count]`
pub(super) fn srandmember(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let random = &mut ctx.random();
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    if args.len() == 2 {
        let set = typed::set(ctx.data.read(args.key(0)), ctx.now)?;
        let chosen = set.and_then(|set| set.at_place(sample::place(set, random)));
        ctx.out.bulk_or_null(chosen.as_deref());
        return Ok(());
    }
    let count = sample::Count::of(args.int_between(2, -i64::MAX, i64::MAX)?)?;
    let Some(set) = typed::set(ctx.data.read(args.key(0)), ctx.now)? else {
        ctx.out.array(0);
        return Ok(());
    };
    let chosen = sample::elements(set, count, random);
    ctx.out.array(chosen.len());
    chosen.flatten().for_each(|member| ctx.out.bulk(&member));
    Ok(())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub(super) fn sscan(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = iterate::cursor(args)?;
    let Some(set) = typed::set(ctx.data.read(args.key(0)), ctx.now)? else {
        iterate::write_empty(ctx.out);
        return Ok(());
    };
    let options = iterate::Options::read(args, cursor)?;
    iterate::write_page(
        ctx.out,
        set,
        &options,
        |member, name| name(member),
        |member, out| {
            out.bulk(&member);
            1
        },
    );
    Ok(())
}
