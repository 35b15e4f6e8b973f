//! The commands that read a set without a search.

use crate::set::{Element, VectorSet};
use crate::shape::Quantization;
use capstan_node_datatype::command::{Args, Context, Data, Outcome, work};
use capstan_node_datatype::resp::{Error, Reply};
use std::collections::HashMap;
use std::ops::{Bound, RangeBounds};

/// The limits of VRANDMEMBER with a negative count, whose reply the size of the set does not bound.
const REPEATED_NAMES_MAX: usize = 10_000_000;
const REPEATED_BYTES_MAX: usize = 512 << 20;

pub(super) fn read_set<'a>(data: &'a mut Data<'_>, args: Args<'_>) -> Result<Option<&'a VectorSet>, Error> {
    Ok(data.read::<VectorSet>(args.key(0))?.flatten())
}

fn read_element<'a>(
    data: &'a mut Data<'_>,
    args: Args<'_>,
) -> Result<Option<(&'a VectorSet, &'a Element)>, Error> {
    Ok(read_set(data, args)?.and_then(|set| Some((set, set.get(args.at(2))?))))
}

pub(super) fn write_attributes(element: Option<&Element>, out: &mut Reply) {
    out.bulk_or_null(element.map(|element| &*element.attributes).filter(|attributes| !attributes.is_empty()));
}

pub(super) fn vcard(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    read_set(&mut ctx.data, args).map(|set| ctx.out.count(set.map_or(0, |set| set.elements().len())))
}

pub(super) fn vdim(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.out.count(
        read_set(&mut ctx.data, args)?.ok_or_else(|| Error::err("key does not exist"))?.shape.dimensions,
    );
    Ok(())
}

pub(super) fn vismember(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    read_element(&mut ctx.data, args).map(|found| ctx.out.boolean(found.is_some()))
}

pub(super) fn vgetattr(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    read_element(&mut ctx.data, args)
        .map(|found| write_attributes(found.map(|(_, element)| element), ctx.out))
}

pub(super) fn vemb(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !(3..args.len()).all(|position| args.is(position, "RAW")) {
        return Err(Error::err("invalid option"));
    }
    let Some((set, Element { vertex, scale, .. })) = read_element(&mut ctx.data, args)? else {
        ctx.out.null();
        return Ok(());
    };
    let (vector, quantization, is_raw) = (set.graph.vector(*vertex), set.shape.quantization, args.len() > 3);
    let numbers = match (is_raw, quantization) {
        (false, _) => set.shape.decode(&vector, *scale),
        (true, Quantization::Int8) => vec![scale.norm, scale.range],
        (true, Quantization::None | Quantization::Binary) => vec![scale.norm],
    };
    ctx.out.array(numbers.len() + if is_raw { 2 } else { 0 });
    if is_raw {
        ctx.out.simple(quantization.name());
        ctx.out.bulk(&vector);
    }
    numbers.into_iter().for_each(|number| ctx.out.double(number.into()));
    Ok(())
}

pub(super) fn vlinks(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let with_scores = args.len() == 4 && args.is(3, "WITHSCORES");
    if args.len() > 3 && !with_scores {
        return Err(Error::WrongArity("vlinks".into()));
    }
    let Some((set, &Element { vertex, .. })) = read_element(&mut ctx.data, args)? else {
        ctx.out.null();
        return Ok(());
    };
    let (vector, top_layer) = (set.graph.vector(vertex), set.graph.top_layer(vertex));
    ctx.out.array(top_layer + 1);
    for layer in (0..=top_layer).rev() {
        let count = set.graph.neighbours(vertex, layer).count();
        if with_scores {
            ctx.out.map(count)
        } else {
            ctx.out.array(count)
        }
        for neighbour in set.graph.neighbours(vertex, layer) {
            ctx.out.bulk(&set.elements()[set.representative(neighbour)].name);
            if with_scores {
                ctx.out.double(set.shape.score(set.graph.distance(&vector, neighbour) as f32));
            }
        }
    }
    Ok(())
}

pub(super) fn vinfo(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Some(set) = read_set(&mut ctx.data, args)? else {
        ctx.out.null_array();
        return Ok(());
    };
    let counts = [
        ("hnsw-m", set.shape.m),
        ("vector-dim", set.shape.dimensions),
        ("projection-input-dim", set.shape.reduced_from.unwrap_or(0)),
        ("size", set.elements().len()),
        ("max-level", set.graph.entry().map_or(0, |entry| set.graph.top_layer(entry))),
        ("attributes-count", set.attribute_count()),
        // Sets have no ids, but typed clients expect the field.
        ("vset-uid", 0),
        // The highest id in the RDB form.
        ("hnsw-max-node-uid", set.elements().len()),
    ];
    ctx.out.map(1 + counts.len());
    ctx.out.simple("quant-type");
    ctx.out.simple(set.shape.quantization.name());
    for (name, count) in counts {
        ctx.out.simple(name);
        ctx.out.count(count);
    }
    Ok(())
}

/// Returns the optional last argument of `command`, which is at `position`.
fn optional_count(
    args: Args<'_>,
    position: usize,
    command: &str,
    invalid: &str,
) -> Result<Option<i64>, Error> {
    if args.len() > position + 1 {
        return Err(Error::WrongArity(command.into()));
    }
    args.get(position).map(|_| args.int(position).map_err(|_| Error::err(invalid))).transpose()
}

pub(super) fn vrandmember(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let count = optional_count(args, 2, "vrandmember", "COUNT value is not an integer")?;
    let elements = read_set(&mut ctx.data, args)?.map_or(&[][..], VectorSet::elements);
    let mut below = |end: usize| ctx.node.random() as usize % end.max(1);
    match count {
        None => ctx.out.bulk_or_null(elements.get(below(elements.len())).map(|element| &*element.name)),
        Some(count @ ..0) if !elements.is_empty() => {
            let (count, start) = (count.unsigned_abs() as usize, ctx.out.len());
            ctx.out.array(count.min(REPEATED_NAMES_MAX));
            for _ in 0..count {
                if count > REPEATED_NAMES_MAX || ctx.out.len() - start > REPEATED_BYTES_MAX {
                    return Err(Error::err(format!(
                        "the reply would exceed {REPEATED_NAMES_MAX} elements or {} MiB: ask for fewer",
                        REPEATED_BYTES_MAX >> 20
                    )));
                }
                ctx.out.bulk(&elements[below(elements.len())].name);
            }
        }
        Some(count) => {
            // The first steps of a shuffle, which records only the positions that it has overwritten.
            let (count, mut moved) = (elements.len().min(count as usize), HashMap::new());
            ctx.out.array(count);
            for last in (0..elements.len()).rev().take(count) {
                let (drawn, at_last) = (below(last + 1), moved.get(&last).copied().unwrap_or(last));
                ctx.out.bulk(&elements[moved.insert(drawn, at_last).unwrap_or(drawn)].name);
            }
        }
    }
    Ok(())
}

pub(super) fn vrandmember_work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value
        .part(|_| args.get(2).and_then(|_| args.int(2).ok()).map_or(1, |count| count.unsigned_abs() as usize))
}

fn bound<'a>(text: &'a [u8], side: &str) -> Result<Bound<&'a [u8]>, Error> {
    match text {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', name @ ..] => Ok(Bound::Included(name)),
        [b'(', name @ ..] => Ok(Bound::Excluded(name)),
        _ => Err(Error::err(format!("invalid {side} range format"))),
    }
}

fn vrange_count(args: Args<'_>) -> Result<usize, Error> {
    Ok(optional_count(args, 4, "vrange", "invalid COUNT value")?
        .and_then(|count| count.try_into().ok())
        .unwrap_or(usize::MAX))
}

pub(super) fn vrange(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (count, range) = (vrange_count(args)?, (bound(args.at(2), "start")?, bound(args.at(3), "end")?));
    if args.at(2) == b"+" || args.at(3) == b"-" {
        return Err(Error::err("'-' can only be used as first argument, '+' only as second"));
    }
    let from_start = read_set(&mut ctx.data, args)?.into_iter().flat_map(|set| set.names_from(range.0));
    let names = Vec::from_iter(
        from_start.take_while(|name| RangeBounds::<[u8]>::contains(&range, *name)).take(count),
    );
    ctx.out.array(names.len());
    names.into_iter().for_each(|name| ctx.out.bulk(name));
    Ok(())
}

pub(super) fn vrange_work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value.part(|len| len.min(vrange_count(args).unwrap_or(0)))
}
