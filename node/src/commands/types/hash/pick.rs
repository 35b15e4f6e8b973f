//! HRANDFIELD and HSCAN, which return a subset of a hash's fields.

use crate::commands::types::{iterate, sample};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::{Error, Resp};
use capstan_node_store::object::Places;
use std::iter::empty;

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(super) fn hrandfield(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let random = &mut ctx.random();
    if args.len() == 2 {
        let Some(hash) = ctx.data.read_hash(args.key(0), empty())? else {
            ctx.out.null();
            return Ok(());
        };
        let chosen = hash.at_place(sample::place(hash, random));
        ctx.out.bulk_or_null(chosen.map(|(field, _)| field));
        return Ok(());
    }
    let number = args.int_between(2, -i64::MAX, i64::MAX)?;
    let with_values = args.len() == 4;
    if args.len() > 4 || (with_values && !args.is(3, "WITHVALUES")) {
        return Err(Error::Syntax);
    }
    if with_values && !(-i64::MAX / 2..=i64::MAX / 2).contains(&number) {
        return Err(Error::err("value is out of range"));
    }
    let count = sample::Count::of(number)?;
    let Some(hash) = ctx.data.read_hash(args.key(0), empty())? else {
        ctx.out.array(0);
        return Ok(());
    };
    let chosen = sample::elements(hash, count, random);
    let nested = ctx.out.resp() == Resp::Three;
    ctx.out.array(if with_values && !nested { 2 * chosen.len() } else { chosen.len() });
    for (field, value) in chosen.flatten() {
        if with_values && nested {
            ctx.out.array(2);
        }
        ctx.out.bulk(field);
        if with_values {
            ctx.out.bulk(value);
        }
    }
    Ok(())
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count]`
pub(super) fn hscan(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let cursor = iterate::cursor(args)?;
    let Some(hash) = ctx.data.read_hash(args.key(0), empty())? else {
        iterate::write_empty(ctx.out);
        return Ok(());
    };
    let options = iterate::Options::read(args, cursor)?;
    iterate::write_page(
        ctx.out,
        hash,
        &options,
        |pair, name| name(pair.0),
        |(field, value), out| {
            out.bulk(field);
            if options.with_values {
                out.bulk(value);
            }
            1 + usize::from(options.with_values)
        },
    );
    Ok(())
}
