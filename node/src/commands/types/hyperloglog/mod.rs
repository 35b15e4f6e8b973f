//! The HyperLogLog commands: PFADD, PFCOUNT, PFMERGE, PFDEBUG and PFSELFTEST. The value is a string in Redis'
//! format, and the effects write only the bytes that change.

mod estimate;
mod rows;
mod sketch;
#[cfg(test)]
mod tests;

pub(crate) use rows::ROWS;

use crate::commands::framework::invoke::call::Within;
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::events::Class;
use capstan_node_store::{Access, Change, Data, Entry, SHORT_MAX};
use estimate::{Histogram, REGISTERS, Register, estimate};
use sketch::{CACHE_AT, Registers, STALE, STALE_AT, Sketch, View};
use std::ops::Range;

/// A PFADD with fewer elements than this updates a dense HyperLogLog in place, with one effect per changed
/// register. A larger one modifies a copy.
const IN_PLACE_MAX: usize = 32;
/// Changed byte ranges that are closer than this are merged into one effect, because an effect has about this
/// much overhead.
const GAP_BYTES: usize = 32;

fn view(found: Option<&Entry>) -> Result<Option<View<'_>>, Error> {
    typed::text(found)?.map(View::new).transpose()
}

/// `PFADD key [element ...]`
fn pfadd(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (key, limit) = (args.key(0), ctx.hll_sparse_bytes_max());
    let mut registers = args.from(2).map(Register::of);
    let old = view(ctx.data.peek_used(key))?;
    // Most elements change no register, so look for one that does before copying the value.
    let mut first = None;
    if let Some(old) = old {
        for register in registers.by_ref() {
            if old.is_below(register)? {
                first = Some(register);
                break;
            }
        }
        if first.is_none() {
            ctx.out.int(0);
            return Ok(());
        }
    }
    match old.filter(|old| old.is_dense() && registers.len() < IN_PLACE_MAX).zip(first) {
        Some((old, first)) => {
            let (flags, patch) = (old.bytes()[STALE_AT], old.dense_patch(first));
            if flags & STALE == 0 {
                ctx.data.apply(key, Change::write(STALE_AT as u32, &[flags | STALE]));
            }
            write_patch(ctx.data, key, patch);
            for register in registers {
                let patch = view(ctx.data.peek_value(key))?.and_then(|now| now.dense_patch(register));
                write_patch(ctx.data, key, patch);
            }
        }
        None => {
            let mut sketch = Sketch::new(old, limit)?;
            first.into_iter().chain(registers).for_each(|register| sketch.raise(register));
            sketch.mark_stale();
            store(ctx.data, key, sketch.view().bytes());
        }
    }
    ctx.data.notify(Class::STRING, "pfadd", key);
    ctx.out.int(1);
    Ok(())
}

fn write_patch(data: &mut Data<'_>, key: Key<'_>, patch: Option<(usize, [u8; 2])>) {
    if let Some((at, bytes)) = patch {
        data.apply(key, Change::write(at as u32, &bytes));
    }
}

/// Sets the value of `key` to `new`, keeping its expiry. Logs only the bytes that differ, unless the value
/// shrinks or more than doubles.
fn store(data: &mut Data<'_>, key: Key<'_>, new: &[u8]) {
    let entry = data.peek_value(key);
    let (old, expires) = (entry.and_then(Entry::text).unwrap_or_default(), entry.and_then(Entry::expires));
    if new.len() < old.len() || new.len() > 2 * old.len() {
        data.apply(key, Change::set(new, expires));
        if new.len() <= SHORT_MAX {
            // Writing zero bytes marks the string as modified in place, so that OBJECT ENCODING reports `raw`
            // even for a short value, as in Redis.
            data.apply(key, Change::write(0, b""));
        }
        return;
    }
    let ranges = differences(old, new);
    if ranges.is_empty() {
        // An empty write changes no bytes, but still marks the key as modified for WATCH.
        data.apply(key, Change::write(0, b""));
    }
    for range in ranges {
        data.apply(key, Change::write(range.start as u32, &new[range]));
    }
}

/// Returns the byte ranges in which `new` differs from `old`. `old` must not be longer than `new`.
fn differences(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut add = |range: Range<usize>| match ranges.last_mut() {
        Some(last) if range.start < last.end + GAP_BYTES => last.end = range.end,
        Some(_) | None => ranges.push(range),
    };
    for (number, (old, new)) in old.chunks(GAP_BYTES).zip(new.chunks(GAP_BYTES)).enumerate() {
        let differs = |at: &usize| old[*at] != new[*at];
        if old != new
            && let (Some(first), Some(last)) = ((0..old.len()).find(differs), (0..old.len()).rfind(differs))
        {
            add(number * GAP_BYTES + first..number * GAP_BYTES + last + 1);
        }
    }
    if new.len() > old.len() {
        add(old.len()..new.len());
    }
    ranges
}

/// Merges the registers of all the command's keys into `highest`. Returns whether any of the keys uses the
/// dense encoding.
fn merge_keys(data: &mut Data<'_>, args: Args<'_>, highest: &mut Registers) -> Result<bool, Error> {
    let mut has_dense = false;
    for key in args.keys() {
        if let Some(source) = view(data.read(key))? {
            has_dense |= source.is_dense();
            source.merge_into(highest)?;
        }
    }
    Ok(has_dense)
}

/// `PFCOUNT key [key ...]`
fn pfcount(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let count = if args.len() == 2 {
        count_one(ctx, args.key(0))?
    } else {
        let mut highest = [0; REGISTERS];
        merge_keys(ctx.data, args, &mut highest)?;
        estimate(&Histogram::of(highest.as_chunks::<4>().0.iter().copied()))
    };
    ctx.out.int(count);
    Ok(())
}

fn count_one(ctx: &mut DataCtx<'_, '_>, key: Key<'_>) -> Result<i64, Error> {
    let Some(value) = view(ctx.data.read(key))? else { return Ok(0) };
    if let Some(count) = value.cached() {
        return Ok(count);
    }
    let count = value.count()?;
    if may_cache(ctx, key) {
        write_cache(ctx.data, key, count);
    }
    Ok(count)
}

/// Returns whether PFCOUNT may cache the count in the value. PFCOUNT has passed only the checks for a read,
/// so this checks that a write would be allowed too. It is never allowed in a script, which may have been
/// declared read-only.
fn may_cache(ctx: &mut DataCtx<'_, '_>, key: Key<'_>) -> bool {
    let lane = ctx.data.lane(key.slot);
    lane.slot(key.slot).access() == Access::Mine
        && lane.moving.is_empty()
        && ctx.within != Within::Script
        && ctx.accepts_writes()
}

fn write_cache(data: &mut Data<'_>, key: Key<'_>, count: i64) {
    data.apply(key, Change::write(CACHE_AT as u32, &count.to_le_bytes()));
    // PFCOUNT is a read, which must not leave the value expanded.
    data.lane(key.slot).compress_edited();
}

/// Computes and caches the count of `key`. Used to replay a PFCOUNT from a Redis append-only file.
pub(crate) fn cache_count(data: &mut Data<'_>, key: Key<'_>) -> Outcome {
    if let Some(count) = view(data.peek_value(key))?.map(View::count).transpose()? {
        write_cache(data, key, count);
    }
    Ok(())
}

/// `PFMERGE destination [source ...]`
fn pfmerge(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (key, limit, mut highest) = (args.key(0), ctx.hll_sparse_bytes_max(), [0; REGISTERS]);
    let has_dense = merge_keys(ctx.data, args, &mut highest)?;
    let mut sketch = Sketch::new(view(ctx.data.peek_value(key))?, limit)?;
    if has_dense {
        sketch.make_dense();
    }
    highest.iter().enumerate().for_each(|(index, &value)| sketch.raise(Register { index, value }));
    sketch.mark_stale();
    store(ctx.data, key, sketch.view().bytes());
    ctx.data.notify(Class::STRING, "pfadd", key);
    ctx.out.ok();
    Ok(())
}

/// `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`
fn pfdebug(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    let value =
        view(ctx.data.peek_value(key))?.ok_or_else(|| Error::err("The specified key does not exist"))?;
    let was_dense = value.is_dense();
    if args.is(1, "ENCODING") {
        ctx.out.simple(if was_dense { "dense" } else { "sparse" });
    } else if args.is(1, "DECODE") {
        if was_dense {
            return Err(Error::err("HLL encoding is not sparse"));
        }
        ctx.out.bulk(value.describe()?.as_bytes());
    } else if args.is(1, "TODENSE") || args.is(1, "GETREG") {
        let mut sketch = Sketch::new(Some(value), 0)?;
        if !was_dense {
            sketch.make_dense();
            store(ctx.data, key, sketch.view().bytes());
        }
        if args.is(1, "TODENSE") {
            ctx.out.int(i64::from(!was_dense));
        } else {
            let mut registers = [0; REGISTERS];
            sketch.view().merge_into(&mut registers)?;
            ctx.out.array(REGISTERS);
            registers.iter().for_each(|value| ctx.out.int(i64::from(*value)));
        }
    } else {
        let name = String::from_utf8_lossy(&args.at(1)[..args.at(1).len().min(128)]);
        return Err(Error::err(format!("Unknown PFDEBUG subcommand '{name}'")));
    }
    Ok(())
}

/// `PFSELFTEST`. Checks that both encodings hold the same registers, and that the estimate is within six
/// standard errors.
fn pfselftest(ctx: &mut DataCtx<'_, '_>, _: Args<'_>) -> Outcome {
    let failed = |why: String| Err(Error::Custom(format!("TESTFAILED {why}").into()));
    let (mut sparse, mut dense) = (Sketch::new(None, 3000)?, Sketch::new(None, 0)?);
    let (mut expected, mut checkpoint) = ([0; REGISTERS], 1);
    for added in 1..=100_000_i64 {
        let register = Register::of(&added.to_le_bytes());
        expected[register.index] = register.value.max(expected[register.index]);
        sparse.raise(register);
        dense.raise(register);
        if added < checkpoint {
            continue;
        }
        checkpoint *= 10;
        for sketch in [&sparse, &dense] {
            let mut registers = [0; REGISTERS];
            sketch.view().merge_into(&mut registers)?;
            if registers != expected {
                return failed(format!("the registers are wrong after {added} elements"));
            }
            let count = sketch.view().count()?;
            if (count - added).abs() as f64 > (added as f64 * 6.0 * 1.04 / (REGISTERS as f64).sqrt()).ceil() {
                return failed(format!("{added} elements are counted as {count}"));
            }
        }
    }
    ctx.out.ok();
    Ok(())
}
