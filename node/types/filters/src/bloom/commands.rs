//! The `BF.*` commands.

use super::Bloom;
use super::change::Change;
use super::filter::Addition;
use super::header::{self, Header};
use super::shape::Settings;
use crate::command::{
    Allocations, HEADER_CURSOR, bare_error, chunk_position, existing, find_keyword, header_error, letter,
    next_chunk, not_found, read_ignoring_wrong_type, require_missing, write_chunk, wrong_arity,
};
use crate::layers::Size;
use capstan_node_datatype::command::{Args, Context, Edit, IfMissing, Outcome, work};
use capstan_node_datatype::numbers::text::{parse_float, parse_int};
use capstan_node_datatype::resp::{Error, Resp};

const DEFAULT_EXPANSION: u32 = 2;
/// The bytes that BF.INFO adds to the bitmaps' size for the filter and for each layer, as Redis does.
const FILTER_OVERHEAD_BYTES: usize = 32;
const LAYER_OVERHEAD_BYTES: usize = 64;
const BAD_DATA: &str = "ERR received bad data";

/// What a client asks of a new filter.
#[derive(Debug, Clone, Copy)]
struct Request {
    capacity: u64,
    error_rate: f64,
    settings: Settings,
}

impl Request {
    const DEFAULT: Self =
        Self { capacity: 100, error_rate: 0.01, settings: Settings::scaling(DEFAULT_EXPANSION) };

    fn create(self, edit: &mut Edit<'_, Bloom>, allocations: &mut Allocations<'_>) -> Outcome {
        let shape = self.settings.first_layer(self.capacity, self.error_rate)?;
        allocations.admit(0, Size::default().with_layer(shape.bytes())?.bytes())?;
        edit.apply(Change::Create { header: &header::encode(self.settings, [shape].iter()) });
        Ok(())
    }

    /// Estimates the work of zeroing the bitmap.
    fn work(self) -> usize {
        let shape = self.settings.first_layer(self.capacity, self.error_rate);
        shape.map_or(0, |shape| shape.bytes() as usize / work::BYTES_PER_ELEMENT)
    }
}

fn is_error_rate(rate: f64) -> bool {
    rate > 0.0 && rate < 1.0
}

/// Parses the arguments of BF.RESERVE. Like Redis, ignores unknown options.
fn parse_reserve(args: Args<'_>) -> Result<Request, Error> {
    if args.len() > 7 {
        return Err(wrong_arity(args));
    }
    let error_rate = parse_float(args.at(2)).ok_or_else(|| Error::err("bad error rate"))?;
    if !is_error_rate(error_rate) {
        // Redis' text ends with a space.
        return Err(Error::err("(0 < error rate range < 1) "));
    }
    let capacity = parse_int(args.at(3)).ok_or_else(|| Error::err("bad capacity"))?;
    if capacity <= 0 {
        return Err(Error::err("(capacity should be larger than 0)"));
    }
    let is_scaling = find_keyword(args, 4, "nonscaling").is_none();
    let settings = match find_keyword(args, 4, "expansion").map(|at| args.get(at + 1)) {
        None if is_scaling => Request::DEFAULT.settings,
        None => Request::DEFAULT.settings.non_scaling(),
        Some(None) => return Err(Error::err("no expansion")),
        Some(Some(_)) if !is_scaling => return Err(bare_error("Nonscaling filters cannot expand")),
        Some(Some(text)) => {
            let expansion = parse_int(text).and_then(|number| u32::try_from(number.max(0)).ok());
            match expansion.ok_or_else(|| Error::err("bad expansion"))? {
                0 => return Err(Error::err("expansion should be greater or equal to 1")),
                expansion => Settings::scaling(expansion),
            }
        }
    };
    Ok(Request { capacity: capacity as u64, error_rate, settings })
}

/// Parses the options of BF.INSERT. Returns the filter to create if the key is missing, and the index of the
/// first item.
fn parse_insert(args: Args<'_>) -> Result<(Option<Request>, usize), Error> {
    let (mut request, mut may_create, mut words) = (Request::DEFAULT, true, args.from(2));
    let mut next_word = || words.next().ok_or_else(|| wrong_arity(args));
    loop {
        let option = next_word()?;
        match letter(option, 0) {
            Some(b'i') => break,
            Some(b'c') => {
                let capacity = parse_int(next_word()?).ok_or_else(|| bare_error("Bad capacity"))?;
                request.capacity = capacity.max(0) as u64;
            }
            Some(b'e') if letter(option, 1) == Some(b'r') => {
                request.error_rate = parse_float(next_word()?).ok_or_else(|| bare_error("Bad error rate"))?;
            }
            Some(b'e') => {
                let expansion = parse_int(next_word()?).and_then(|number| u32::try_from(number.max(0)).ok());
                request.settings.expansion = expansion.ok_or_else(|| bare_error("Bad expansion"))?;
            }
            Some(b'n') if letter(option, 2) == Some(b'c') => may_create = false,
            Some(b'n') => request.settings = request.settings.non_scaling(),
            _ => return Err(bare_error("Unknown argument received")),
        }
    }
    if words.len() == 0 {
        return Err(wrong_arity(args));
    }
    if request.capacity == 0 || request.settings.expansion == 0 || !is_error_rate(request.error_rate) {
        return Err(bare_error("Bad argument received"));
    }
    Ok((may_create.then_some(request), args.len() - words.len()))
}

/// Adds `item`, and returns whether it is new. Changes nothing if it fails.
fn add_item(
    edit: &mut Edit<'_, Bloom>,
    allocations: &mut Allocations<'_>,
    item: &[u8],
) -> Result<bool, Error> {
    let filter = edit.view().ok_or_else(not_found)?;
    let (layer, items) = match filter.plan_addition(item)? {
        Addition::Present => return Ok(false),
        Addition::Full => return Err(Error::err("non scaling filter is full")),
        Addition::Fits { layer, items } => (layer, items),
        Addition::Grows { layer, shape } => {
            allocations.admit(filter.layers.memory(), shape.bytes() as usize)?;
            edit.apply(Change::Grow { layer, shape });
            (layer, 1)
        }
    };
    edit.apply(Change::Add { layer, items, item });
    Ok(true)
}

/// Adds the arguments from `first` on. The reply ends with the error of the first item that does not fit.
fn add_items(ctx: &mut Context<'_>, args: Args<'_>, request: Option<Request>, first: usize) -> Outcome {
    let (mut allocations, mut results) = (Allocations::new(ctx.node), Vec::with_capacity(args.len() - first));
    let error = ctx.data.edit::<Bloom, _>(args.key(0), IfMissing::Create, |edit| {
        if edit.view().is_none() {
            request.ok_or_else(not_found)?.create(edit, &mut allocations)?;
        }
        let add = |item| add_item(edit, &mut allocations, item).map(|is_new| results.push(is_new));
        Ok(args.from(first).try_for_each(add).err())
    })?;
    ctx.out.array(results.len() + usize::from(error.is_some()));
    results.into_iter().for_each(|is_new| ctx.out.boolean(is_new));
    error.inspect(|error| ctx.out.error(error));
    Ok(())
}

pub(super) fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let mut allocations = Allocations::new(ctx.node);
    let is_new = ctx.data.edit::<Bloom, _>(args.key(0), IfMissing::Create, |edit| {
        if edit.view().is_none() {
            Request::DEFAULT.create(edit, &mut allocations)?;
        }
        add_item(edit, &mut allocations, args.at(2))
    })?;
    ctx.out.boolean(is_new);
    Ok(())
}

pub(super) fn madd(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    add_items(ctx, args, Some(Request::DEFAULT), 2)
}

pub(super) fn insert(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (request, first) = parse_insert(args)?;
    add_items(ctx, args, request, first)
}

pub(super) fn reserve(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let request = parse_reserve(args)?;
    require_missing::<Bloom>(ctx, args)?;
    let mut allocations = Allocations::new(ctx.node);
    ctx.data.edit(args.key(0), IfMissing::Create, |edit| request.create(edit, &mut allocations))?;
    ctx.out.ok();
    Ok(())
}

pub(super) fn exists(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.out.boolean(
        read_ignoring_wrong_type::<Bloom>(&mut ctx.data, args)
            .is_some_and(|filter| filter.contains(args.at(2))),
    );
    Ok(())
}

pub(super) fn mexists(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = read_ignoring_wrong_type::<Bloom>(&mut ctx.data, args);
    ctx.out.array(args.len() - 2);
    args.from(2).for_each(|item| ctx.out.boolean(filter.is_some_and(|filter| filter.contains(item))));
    Ok(())
}

pub(super) fn card(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    ctx.out.int(ctx.data.read::<Bloom>(args.key(0))?.map_or(0, Bloom::items) as i64);
    Ok(())
}

pub(super) fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let (filter, out) = (existing::<Bloom>(&mut ctx.data, args)?, &mut *ctx.out);
    let (settings, layers) = (filter.settings, filter.layers.count());
    let capacity = filter.shapes().fold(0u64, |sum, shape| sum.saturating_add(shape.capacity));
    let size = FILTER_OVERHEAD_BYTES + layers * LAYER_OVERHEAD_BYTES + filter.layers.size().bytes();
    let all = [
        ("capacity", "Capacity", Some(capacity)),
        ("size", "Size", Some(size as u64)),
        ("filters", "Number of filters", Some(layers as u64)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", settings.is_scaling().then_some(settings.expansion.into())),
    ];
    let fields = if args.len() == 2 {
        &all[..]
    } else {
        let field = all.iter().find(|(option, ..)| args.is(2, option));
        std::slice::from_ref(field.ok_or_else(|| bare_error("Invalid information value"))?)
    };
    let has_labels = args.len() == 2 || out.resp() == Resp::Three;
    if has_labels {
        out.map(fields.len())
    } else {
        out.array(1)
    }
    for (_, label, value) in fields {
        if has_labels {
            out.simple(label);
        }
        match value {
            Some(value) => out.int(*value as i64),
            None => out.null(),
        }
    }
    Ok(())
}

pub(super) fn debug(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = existing::<Bloom>(&mut ctx.data, args)?;
    ctx.out.array(1 + filter.layers.count());
    ctx.out.bulk(format!("size:{}", filter.items()).as_bytes());
    for shape in filter.shapes() {
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{} ratio:{}",
            shape.bytes(),
            shape.bits,
            shape.hashes,
            filter.settings.hash_bits(),
            shape.capacity,
            shape.items,
            format_rate(shape.error_rate),
        );
        ctx.out.bulk(line.as_bytes());
    }
    Ok(())
}

/// Formats a number between 0 and 1 as C's `%g` does.
fn format_rate(rate: f64) -> String {
    let trim = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{rate:.5e}");
    let Some((digits, exponent)) = scientific.split_once("e-") else { return "1".to_owned() };
    match exponent.parse::<usize>() {
        Ok(exponent @ ..=4) => trim(&format!("{rate:.*}", 5 + exponent)),
        _ => format!("{}e-{exponent:0>2}", trim(digits)),
    }
}

pub(super) fn scandump(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = existing::<Bloom>(&mut ctx.data, args)?;
    match parse_int(args.at(2)).ok_or_else(|| bare_error("Second argument must be numeric"))? {
        0 => write_chunk(ctx.out, HEADER_CURSOR, Some(&filter.header())),
        cursor => {
            let (cursor, chunk) = next_chunk(&filter.layers, cursor).unwrap_or_default();
            write_chunk(ctx.out, cursor, Some(chunk));
        }
    }
    Ok(())
}

pub(super) fn loadchunk(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let cursor = parse_int(args.at(2)).ok_or_else(|| Error::err("Second argument must be numeric"))?;
    let bytes = args.at(3);
    let change = match ctx.data.peek::<Bloom>(args.key(0))? {
        Some(filter) => chunk_change(filter, cursor, bytes)?,
        None if cursor == HEADER_CURSOR => {
            let header = Header::decode(bytes).map_err(|cause| header_error(cause, BAD_DATA))?;
            ctx.node.check_memory(header.size.bytes())?;
            Change::Create { header: bytes }
        }
        None => return Err(not_found()),
    };
    if !bytes.is_empty() {
        ctx.data.edit::<Bloom, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(change)))?;
    }
    ctx.out.ok();
    Ok(())
}

fn chunk_change<'a>(filter: &Bloom, cursor: i64, bytes: &'a [u8]) -> Result<Change<'a>, Error> {
    if cursor < bytes.len().max(1) as i64 {
        return Err(bare_error(BAD_DATA));
    }
    let no_layer = || Error::err("invalid offset - no link found");
    let position = chunk_position(cursor, bytes).ok_or_else(no_layer)?;
    if filter.layers.read(position, bytes.len()).ok_or_else(no_layer)?.len() < bytes.len() {
        return Err(Error::err("invalid chunk - Too big for current filter"));
    }
    Ok(Change::Chunk { position, bytes })
}

/// Estimates the work of a command with many items, each of which is looked up in every layer.
pub(super) fn work_of_items(args: Args<'_>, value: &work::Value<'_>) -> usize {
    args.len() * value.view::<Bloom>().map_or(1, |filter| filter.layers.count())
}

pub(super) fn work_of_insert(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let request = value.0.is_none().then(|| parse_insert(args).ok()?.0).flatten();
    work_of_items(args, value) + request.map_or(0, Request::work)
}

pub(super) fn work_of_reserve(args: Args<'_>, _: &work::Value<'_>) -> usize {
    parse_reserve(args).map_or(0, Request::work)
}
