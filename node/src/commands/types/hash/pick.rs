//! HRANDFIELD and HSCAN, which return a subset of a hash's fields.

use crate::commands::types::{iterate, sample};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::{Error, Resp};
use capstan_node_store::object::Places;
use capstan_node_store::object::hash::Live;
use std::iter::empty;

/// Presents a hash as numbered storage positions (see `Places`), for sampling and scanning. The position of
/// an expired field appears empty.
#[derive(Clone, Copy)]
struct Pool<'a> {
    hash: Live<'a>,
    count: usize,
    /// The storage positions of the unexpired fields. `None` unless most fields have expired.
    listed: Option<&'a [usize]>,
}

impl<'a> Pool<'a> {
    /// Builds a pool for random sampling. If most fields have expired, collects the storage positions of the
    /// others in `list`, so that a random probe need not be retried many times.
    fn dense(hash: Live<'a>, list: &'a mut Vec<usize>) -> Self {
        let count = hash.count();
        if 2 * count >= hash.stored.len() {
            return Self { hash, count, listed: None };
        }
        list.extend((0..hash.stored.places()).filter(|place| hash.at_place(*place).is_some()));
        Self { hash, count, listed: Some(list) }
    }
}

impl<'a> Places for Pool<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn count(self) -> usize {
        self.count
    }

    fn places(self) -> usize {
        self.listed.map_or_else(|| self.hash.stored.places(), <[usize]>::len)
    }

    fn at_place(self, place: usize) -> Option<Self::Item> {
        self.hash.at_place(self.listed.map_or(Some(place), |listed| listed.get(place).copied())?)
    }

    fn each(self, mut show: impl FnMut(Self::Item)) {
        self.hash.each(|field, value| show((field, value)));
    }

    fn layout_tag(self) -> Option<u16> {
        self.hash.stored.layout_tag()
    }
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(super) fn hrandfield(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (random, mut list) = (&mut ctx.random(), Vec::new());
    if args.len() == 2 {
        let Some(hash) = ctx.data.read_hash(args.key(0), empty())? else {
            ctx.out.null();
            return Ok(());
        };
        let hash = Pool::dense(hash, &mut list);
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
    let hash = Pool::dense(hash, &mut list);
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
        Pool { hash, count: hash.stored.len(), listed: None },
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
