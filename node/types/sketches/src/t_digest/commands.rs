//! The functions of the `TDIGEST.*` commands.

use super::change::{Change, Word, encode_centroids};
use super::digest::{COMPRESSION_MAX, Centroid, Digest, Header, Overflow};
use super::estimate::{Distribution, Order};
use crate::rows::{write_fields, wrong_arity};
use capstan_node_datatype::command::{Args, Context, Edit, IfMissing, Outcome};
use capstan_node_datatype::resp::{Error, Reply};

const DEFAULT_COMPRESSION: u64 = 100;
/// The rank of any value in a digest without observations.
const NO_RANK: i64 = -2;

fn error(text: &str) -> Error {
    Error::err(format!("T-Digest: {text}"))
}

fn overflow(_: Overflow) -> Error {
    error("overflow detected")
}

fn existing(found: Option<Option<&Digest>>) -> Result<&Digest, Error> {
    found.flatten().ok_or_else(|| error("key does not exist"))
}

/// Returns the size of a full digest.
fn bytes_max(header: Header) -> usize {
    header.capacity() * size_of::<Centroid>()
}

fn parse_number(args: Args<'_>, at: usize, name: &str) -> Result<f64, Error> {
    args.float(at).map_err(|_| error(&format!("error parsing {name}")))
}

fn parse_compression(args: Args<'_>, at: usize) -> Result<u64, Error> {
    match args.int(at).map_err(|_| error("error parsing compression parameter"))? {
        ..=0 => Err(error("compression parameter needs to be a positive integer")),
        number if number.cast_unsigned() <= COMPRESSION_MAX => Ok(number.cast_unsigned()),
        _ => Err(error(&format!("compression parameter needs to be at most {COMPRESSION_MAX}"))),
    }
}

/// Replaces the value with `digest`.
fn replace(edit: &mut Edit<'_, Digest>, digest: &Digest) {
    edit.apply(Change::Replace { header: digest.header, centroids: &encode_centroids(digest) });
}

pub(super) fn create(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !matches!(args.len(), 2 | 4) {
        return Err(wrong_arity("tdigest.create"));
    }
    if ctx.data.peek::<Digest>(args.key(0))?.is_some() {
        return Err(error("key already exists"));
    }
    let compression = match (2..args.len()).find(|at| args.is(*at, "COMPRESSION")) {
        Some(keyword) => parse_compression(args, keyword + 1)?,
        None if args.len() == 2 => DEFAULT_COMPRESSION,
        None => return Err(error("wrong keyword")),
    };
    ctx.node.check_memory(bytes_max(Header::empty(compression)))?;
    let change = Change::Create { compression };
    ctx.data.edit::<Digest, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(change)))?;
    ctx.out.ok();
    Ok(())
}

pub(super) fn reset(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.data.edit::<Digest, _>(args.key(0), IfMissing::Ignore, |edit| {
        existing(edit.view())?;
        Ok(edit.apply(Change::Reset))
    })?;
    ctx.out.ok();
    Ok(())
}

pub(super) fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let parse = |at| match parse_number(args, at, "val parameter")? {
        value if value.is_finite() => Ok(value.to_le_bytes()),
        _ => Err(error("val parameter needs to be a finite number")),
    };
    ctx.data.edit::<Digest, _>(args.key(0), IfMissing::Ignore, |edit| {
        let digest = existing(edit.view())?;
        // A single value is the common case, and needs no allocation.
        let values: &[Word] = match args.len() {
            3 => &[parse(2)?],
            len => &(2..len).map(parse).collect::<Result<Vec<_>, _>>()?,
        };
        if digest.has_room_for(values.len()) {
            edit.apply(Change::Append(values));
            return Ok(());
        }
        let mut digest = digest.clone();
        for value in values {
            digest.add(Centroid::single(f64::from_le_bytes(*value))).map_err(overflow)?;
        }
        replace(edit, &digest);
        Ok(())
    })?;
    ctx.out.ok();
    Ok(())
}

#[derive(Debug)]
struct MergeOptions {
    compression: Option<u64>,
    /// Whether the destination's own observations are dropped.
    overrides: bool,
}

/// Returns the position after the last source of TDIGEST.MERGE.
fn end_of_sources(args: Args<'_>) -> Result<usize, Error> {
    match args.int(2).map_err(|_| error("error parsing numkeys"))? {
        ..=0 => Err(error("numkeys needs to be a positive integer")),
        sources if sources > args.len() as i64 - 3 => Err(wrong_arity("tdigest.merge")),
        sources => Ok(3 + sources as usize),
    }
}

/// Parses the options from position `start` on. As in Redis, unknown words beside a known one are ignored.
fn parse_merge_options(args: Args<'_>, start: usize) -> Result<MergeOptions, Error> {
    let find = |word| (start..args.len()).find(|at| args.is(*at, word));
    let compression = match find("COMPRESSION") {
        Some(keyword) if keyword + 1 == args.len() => return Err(wrong_arity("tdigest.merge")),
        Some(keyword) => Some(parse_compression(args, keyword + 1)?),
        None => None,
    };
    let overrides = find("OVERRIDE").is_some();
    if start < args.len() && compression.is_none() && !overrides {
        return Err(error("wrong keyword"));
    }
    Ok(MergeOptions { compression, overrides })
}

pub(super) fn merge(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let options_start = end_of_sources(args)?;
    let own_compression = ctx.data.peek::<Digest>(args.key(0))?.flatten().map(|own| own.header.compression);
    let options = parse_merge_options(args, options_start)?;
    let own_compression = own_compression.filter(|_| !options.overrides);
    let mut highest_compression = 0;
    for key in args.keys().skip(1) {
        highest_compression =
            highest_compression.max(existing(ctx.data.read::<Digest>(key)?)?.header.compression);
    }
    let mut merged = Digest::empty(options.compression.or(own_compression).unwrap_or(highest_compression));
    ctx.node.check_memory(bytes_max(merged.header))?;
    // The destination is the first key.
    for key in args.keys().skip(usize::from(own_compression.is_none())) {
        merged.merge(existing(ctx.data.peek::<Digest>(key)?)?).map_err(overflow)?;
    }
    ctx.data.edit::<Digest, _>(args.key(0), IfMissing::Create, |edit| {
        replace(edit, &merged);
        Ok(())
    })?;
    ctx.out.ok();
    Ok(())
}

pub(super) fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Digest { header, centroids, weight, .. } = existing(ctx.data.read::<Digest>(args.key(0))?)?;
    let merged_weight = centroids[..header.merged].iter().map(|centroid| centroid.weight).sum();
    let fields = [
        ("Compression", header.compression),
        ("Capacity", header.capacity() as u64),
        ("Merged nodes", header.merged as u64),
        ("Unmerged nodes", (centroids.len() - header.merged) as u64),
        ("Merged weight", merged_weight),
        ("Unmerged weight", weight - merged_weight),
        ("Observations", *weight),
        ("Total compressions", header.compressions),
        // This is Redis' figure. MEMORY USAGE reports what is allocated.
        ("Memory usage", bytes_max(*header) as u64 + 8),
    ];
    ctx.out.map(fields.len());
    write_fields(ctx.out, &fields);
    Ok(())
}

/// Replies with the minimum or the maximum, which `pick` selects.
pub(super) fn extreme(ctx: &mut Context<'_>, args: Args<'_>, pick: fn(Header) -> f64) -> Outcome {
    let digest = existing(ctx.data.read::<Digest>(args.key(0))?)?;
    ctx.out.double(if digest.weight == 0 { f64::NAN } else { pick(digest.header) });
    Ok(())
}

/// Replies with an array that has one answer for each argument after the key.
fn answer_each(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    parse: impl Fn(usize) -> Result<f64, Error>,
    answer: impl Fn(&mut Reply, Option<&Distribution>, f64),
) -> Outcome {
    let distribution = Distribution::of(existing(ctx.data.read::<Digest>(args.key(0))?)?);
    ctx.out.array(args.len() - 2);
    (2..args.len())
        .try_for_each(|at| parse(at).map(|number| answer(ctx.out, distribution.as_deref(), number)))
}

pub(super) fn quantile(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let parse = |at| match parse_number(args, at, "quantile")? {
        fraction @ 0.0..=1.0 => Ok(fraction),
        _ => Err(error("quantile should be in [0,1]")),
    };
    answer_each(ctx, args, parse, |out, distribution, fraction| {
        out.double(distribution.map_or(f64::NAN, |distribution| distribution.quantile(fraction)));
    })
}

pub(super) fn cdf(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let parse = |at| parse_number(args, at, "cdf");
    answer_each(ctx, args, parse, |out, distribution, value| {
        out.double(distribution.map_or(f64::NAN, |distribution| distribution.cdf(value)));
    })
}

pub(super) fn rank(ctx: &mut Context<'_>, args: Args<'_>, order: Order) -> Outcome {
    let parse = |at| parse_number(args, at, "value");
    answer_each(ctx, args, parse, |out, distribution, value| {
        out.int(distribution.map_or(NO_RANK, |distribution| distribution.rank(value, order)));
    })
}

pub(super) fn by_rank(ctx: &mut Context<'_>, args: Args<'_>, order: Order) -> Outcome {
    let parse = |at| match args.int(at).map_err(|_| error("error parsing rank"))? {
        ..0 => Err(error("rank needs to be non negative")),
        rank => Ok(rank as f64),
    };
    answer_each(ctx, args, parse, |out, distribution, rank| {
        out.double(distribution.map_or(f64::NAN, |distribution| distribution.value_at(rank, order)));
    })
}

pub(super) fn trimmed_mean(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let digest = existing(ctx.data.read::<Digest>(args.key(0))?)?;
    let low = parse_number(args, 2, "low_cut_percentile")?;
    let high = parse_number(args, 3, "high_cut_percentile")?;
    if [low, high].iter().any(|cut| !(0.0..=1.0).contains(cut)) {
        return Err(error("low_cut_percentile and high_cut_percentile should be in [0,1]"));
    }
    if low >= high {
        return Err(error("low_cut_percentile should be lower than high_cut_percentile"));
    }
    ctx.out.double(
        Distribution::of(digest).map_or(f64::NAN, |distribution| distribution.trimmed_mean(low, high)),
    );
    Ok(())
}
