//! The `CF.*` commands.

use super::LAYERS_FOR_ADDING_MAX;
use super::change::{Cause, Change, Write};
use super::compaction::{self, Trigger};
use super::filter::{Cuckoo, Entry, FREE};
use super::header::{Counts, Header, Settings};
use super::placement::{Placement, place};
use crate::command::{
    Allocations, HEADER_CURSOR, already_exists, bare_error, chunk_position, existing, find_keyword,
    header_error, letter, next_chunk, not_found, read_ignoring_wrong_type, require_missing, write_chunk,
    wrong_arity,
};
use capstan_node_datatype::command::{Args, Context, Edit, IfMissing, Outcome, work};
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::{Error, Resp};
use std::ops::RangeInclusive;

/// The settings of a filter that CF.ADD creates. Its capacity is 1,024.
const DEFAULT: Settings = Settings { buckets: 512, bucket_size: 2, iterations_max: 20, expansion: 1 };
const EXPANSION_MAX: u16 = 1 << 15;
/// The bytes that CF.INFO adds to the slots' size for the filter and for each layer, as Redis does.
const FILTER_OVERHEAD_BYTES: usize = 40;
const LAYER_OVERHEAD_BYTES: usize = 16;

/// What a command does with an item that the filter reports as present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IfPresent {
    Add,
    Skip,
}

/// The result of adding an item. The value is the reply of CF.INSERTNX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Insertion {
    Added = 1,
    Skipped = 0,
    Full = -1,
}

/// Returns `settings` with the number of buckets that `capacity` needs.
fn with_capacity(settings: Settings, capacity: i64) -> Result<Settings, Error> {
    match capacity / i64::from(settings.bucket_size) {
        buckets @ 2.. => Ok(Settings { buckets: (buckets as u64).next_power_of_two(), ..settings }),
        _ => Err(bare_error("Capacity must be at least (BucketSize * 2)")),
    }
}

fn parse_capacity(text: &[u8]) -> Result<i64, Error> {
    parse_int(text).ok_or_else(|| bare_error("Bad capacity"))
}

/// Returns the value of an option of CF.RESERVE, if it is given.
fn option(args: Args<'_>, name: &str, range: RangeInclusive<u16>) -> Result<Option<u16>, Error> {
    let Some(at) = find_keyword(args, 3, name) else { return Ok(None) };
    let number = args.get(at + 1).and_then(parse_int);
    let number = number.ok_or_else(|| bare_error(&format!("Couldn't parse {name}")))?;
    u16::try_from(number).ok().filter(|number| range.contains(number)).map(Some).ok_or_else(|| {
        let (least, most) = range.into_inner();
        bare_error(&format!("{name}: value must be an integer between {least} and {most}, inclusive."))
    })
}

/// Parses the arguments of CF.RESERVE. Like Redis, ignores unknown options.
fn parse_reserve(args: Args<'_>) -> Result<Settings, Error> {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity(args));
    }
    let capacity = parse_capacity(args.at(2))?;
    let iterations_max = option(args, "MAXITERATIONS", 1..=u16::MAX)?.unwrap_or(DEFAULT.iterations_max);
    let bucket_size =
        option(args, "BUCKETSIZE", 1..=u8::MAX.into())?.map_or(DEFAULT.bucket_size, |size| size as u8);
    let expansion = match option(args, "EXPANSION", 0..=EXPANSION_MAX)?.unwrap_or(DEFAULT.expansion) {
        0 => 0,
        expansion => expansion.next_power_of_two(),
    };
    with_capacity(Settings { bucket_size, iterations_max, expansion, ..DEFAULT }, capacity)
}

/// Parses the options of CF.INSERT. Returns the filter to create if the key is missing, and the index of the
/// first item.
fn parse_insert(args: Args<'_>) -> Result<(Option<Settings>, usize), Error> {
    let (mut settings, mut may_create, mut words) = (DEFAULT, true, args.from(2));
    let mut next_word = || words.next().ok_or_else(|| wrong_arity(args));
    loop {
        match letter(next_word()?, 0) {
            Some(b'i') => break,
            Some(b'c') => settings = with_capacity(DEFAULT, parse_capacity(next_word()?)?)?,
            Some(b'n') => may_create = false,
            _ => return Err(bare_error("Unknown argument received")),
        }
    }
    match words.len() {
        0 => Err(wrong_arity(args)),
        items => Ok((may_create.then_some(settings), args.len() - items)),
    }
}

fn create(edit: &mut Edit<'_, Cuckoo>, allocations: &mut Allocations<'_>, settings: Settings) -> Outcome {
    let header = Header { settings, counts: Counts { layers: 1, items: 0, deletions: 0 } };
    allocations.admit(0, header.size()?.bytes())?;
    edit.apply(Change::Create { header: &header.encode() });
    Ok(())
}

/// Makes sure that there is a filter that accepts items. A missing one is created with `settings`.
fn prepare(
    edit: &mut Edit<'_, Cuckoo>,
    allocations: &mut Allocations<'_>,
    settings: Option<Settings>,
) -> Outcome {
    match edit.view() {
        None => create(edit, allocations, settings.ok_or_else(not_found)?),
        Some(filter) if filter.counts().layers >= LAYERS_FOR_ADDING_MAX => {
            Err(bare_error("Maximum expansions reached"))
        }
        Some(_) => Ok(()),
    }
}

/// Adds `item`. Changes nothing if it fails.
fn add_item(
    edit: &mut Edit<'_, Cuckoo>,
    allocations: &mut Allocations<'_>,
    item: &[u8],
    if_present: IfPresent,
) -> Result<Insertion, Error> {
    let (filter, entry) = (edit.view().ok_or_else(not_found)?, Entry::of(item));
    if if_present == IfPresent::Skip && filter.contains(entry) {
        return Ok(Insertion::Skipped);
    }
    let (placement, mut counts) = (place(filter, entry)?, filter.counts());
    let writes: &[Write] = match &placement {
        Placement::Full => return Ok(Insertion::Full),
        Placement::Free(write) => std::slice::from_ref(write),
        Placement::Displacing(writes) => writes,
        Placement::Growing { write, bytes } => {
            allocations.admit(filter.layers.memory(), *bytes)?;
            counts.layers += 1;
            std::slice::from_ref(write)
        }
    };
    counts.items = counts.items.wrapping_add(1);
    edit.apply(Change::Update { cause: Cause::Add, counts, writes, item });
    Ok(Insertion::Added)
}

fn add_one(ctx: &mut Context<'_>, args: Args<'_>, if_present: IfPresent) -> Outcome {
    let mut allocations = Allocations::new(ctx.node);
    let insertion = ctx.data.edit(args.key(0), IfMissing::Create, |edit| {
        prepare(edit, &mut allocations, Some(DEFAULT))?;
        add_item(edit, &mut allocations, args.at(2), if_present)
    })?;
    if insertion == Insertion::Full {
        return Err(bare_error("Filter is full"));
    }
    ctx.out.boolean(insertion == Insertion::Added);
    Ok(())
}

fn add_many(ctx: &mut Context<'_>, args: Args<'_>, if_present: IfPresent) -> Outcome {
    let (settings, first) = parse_insert(args)?;
    let (mut allocations, out) = (Allocations::new(ctx.node), &mut *ctx.out);
    let replies_booleans = if_present == IfPresent::Add && out.resp() == Resp::Three;
    ctx.data.edit(args.key(0), IfMissing::Create, |edit| {
        prepare(edit, &mut allocations, settings)?;
        out.array(args.len() - first);
        for item in args.from(first) {
            match add_item(edit, &mut allocations, item, if_present) {
                Ok(insertion) if replies_booleans => out.boolean(insertion == Insertion::Added),
                Ok(insertion) => out.int(insertion as i64),
                Err(error) => out.error(&error),
            }
        }
        Ok(())
    })
}

pub(super) fn add(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    add_one(ctx, args, IfPresent::Add)
}

pub(super) fn addnx(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    add_one(ctx, args, IfPresent::Skip)
}

pub(super) fn insert(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    add_many(ctx, args, IfPresent::Add)
}

pub(super) fn insertnx(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    add_many(ctx, args, IfPresent::Skip)
}

pub(super) fn reserve(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let settings = parse_reserve(args)?;
    require_missing::<Cuckoo>(ctx, args)?;
    let mut allocations = Allocations::new(ctx.node);
    ctx.data.edit(args.key(0), IfMissing::Create, |edit| create(edit, &mut allocations, settings))?;
    ctx.out.ok();
    Ok(())
}

/// Runs `body` on an existing filter. As in Redis, a value of another type gives the same error as a missing
/// key, whose text is `missing`.
fn edit_existing<R>(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    missing: &str,
    body: impl FnOnce(&mut Edit<'_, Cuckoo>) -> R,
) -> Result<R, Error> {
    match ctx.data.edit(args.key(0), IfMissing::Ignore, |edit| Ok(edit.view().is_some().then(|| body(edit))))
    {
        Ok(Some(result)) => Ok(result),
        Ok(None) | Err(Error::WrongType) => Err(bare_error(missing)),
        Err(error) => Err(error),
    }
}

pub(super) fn del(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let item = args.at(2);
    let deleted = edit_existing(ctx, args, "Not found", |edit| {
        let filter = edit.view()?;
        let (slot, counts) =
            (filter.matches(Entry::of(item)).next()?, compaction::after_deletion(filter.counts()));
        edit.apply(Change::Update { cause: Cause::Delete, counts, writes: &[slot.write(FREE)], item });
        if compaction::is_due(counts) {
            compaction::compact(edit, Trigger::Deletion);
        }
        Some(())
    })?;
    ctx.out.boolean(deleted.is_some());
    Ok(())
}

pub(super) fn compact(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    edit_existing(ctx, args, "Cuckoo filter was not found", |edit| {
        compaction::compact(edit, Trigger::Command)
    })?;
    ctx.out.ok();
    Ok(())
}

pub(super) fn exists(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = read_ignoring_wrong_type::<Cuckoo>(&mut ctx.data, args);
    ctx.out.boolean(filter.is_some_and(|filter| filter.contains(Entry::of(args.at(2)))));
    Ok(())
}

pub(super) fn mexists(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = read_ignoring_wrong_type::<Cuckoo>(&mut ctx.data, args);
    ctx.out.array(args.len() - 2);
    args.from(2)
        .for_each(|item| ctx.out.boolean(filter.is_some_and(|filter| filter.contains(Entry::of(item)))));
    Ok(())
}

pub(super) fn count(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = read_ignoring_wrong_type::<Cuckoo>(&mut ctx.data, args);
    ctx.out.count(filter.map_or(0, |filter| filter.matches(Entry::of(args.at(2))).count()));
    Ok(())
}

pub(super) fn info(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let filter = existing::<Cuckoo>(&mut ctx.data, args)?;
    let Header { settings, counts } = filter.header();
    let size =
        FILTER_OVERHEAD_BYTES + filter.layers.count() * LAYER_OVERHEAD_BYTES + filter.layers.size().bytes();
    let fields = [
        ("Size", size as u64),
        ("Number of buckets", settings.buckets),
        ("Number of filters", counts.layers.into()),
        ("Number of items inserted", counts.items),
        ("Number of items deleted", counts.deletions),
        ("Bucket size", settings.bucket_size.into()),
        ("Expansion rate", settings.expansion.into()),
        ("Max iterations", settings.iterations_max.into()),
    ];
    ctx.out.map(fields.len());
    for (label, value) in fields {
        ctx.out.simple(label);
        ctx.out.int(value as i64);
    }
    Ok(())
}

pub(super) fn debug(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Header { settings, counts } = existing::<Cuckoo>(&mut ctx.data, args)?.header();
    let (Settings { buckets, bucket_size, iterations_max, expansion }, Counts { layers, items, deletions }) =
        (settings, counts);
    let line = format!(
        "bktsize:{bucket_size} buckets:{buckets} items:{items} deletes:{deletions} filters:{layers} \
         max_iterations:{iterations_max} expansion:{expansion}"
    );
    ctx.out.bulk(line.as_bytes());
    Ok(())
}

fn invalid_cursor() -> Error {
    bare_error("Invalid position")
}

pub(super) fn scandump(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let cursor = parse_int(args.at(2)).filter(|cursor| *cursor >= 0).ok_or_else(invalid_cursor)?;
    let filter = existing::<Cuckoo>(&mut ctx.data, args)?;
    match next_chunk(&filter.layers, cursor) {
        // Like Redis, returns not even the header of a filter without items.
        _ if filter.counts().items == 0 => write_chunk(ctx.out, 0, None),
        _ if cursor == 0 => write_chunk(ctx.out, HEADER_CURSOR, Some(&filter.header().encode())),
        Some((cursor, chunk)) => write_chunk(ctx.out, cursor, Some(chunk)),
        None => write_chunk(ctx.out, 0, None),
    }
    Ok(())
}

pub(super) fn loadchunk(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let cursor = parse_int(args.at(2)).filter(|cursor| *cursor != 0).ok_or_else(invalid_cursor)?;
    let bytes = args.at(3);
    let change = match (ctx.data.peek::<Cuckoo>(args.key(0))?, cursor) {
        (None, HEADER_CURSOR) => {
            let header = Header::decode(bytes).map_err(|cause| header_error(cause, "Invalid header"))?;
            ctx.node.check_memory(header.size()?.bytes())?;
            Change::Create { header: bytes }
        }
        (None, _) => return Err(not_found()),
        (Some(_), HEADER_CURSOR) => return Err(already_exists()),
        (Some(filter), _) => {
            let fits = |position: &u64| {
                filter.layers.read(*position, bytes.len()).map(<[u8]>::len) == Some(bytes.len())
            };
            let position =
                chunk_position(cursor, bytes).filter(|position| !bytes.is_empty() && fits(position));
            Change::Chunk { position: position.ok_or_else(|| bare_error("Couldn't load chunk!"))?, bytes }
        }
    };
    ctx.data.edit::<Cuckoo, _>(args.key(0), IfMissing::Create, |edit| Ok(edit.apply(change)))?;
    ctx.out.ok();
    Ok(())
}

/// Returns the work of reading `buckets` buckets.
fn work_of_buckets(filter: &Cuckoo, buckets: usize) -> usize {
    buckets.saturating_mul(1 + usize::from(filter.settings.bucket_size) / work::BYTES_PER_ELEMENT)
}

/// Estimates the work of looking up each item in every layer.
pub(super) fn work_of_lookups(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value
        .view::<Cuckoo>()
        .map_or(0, |filter| work_of_buckets(filter, (args.len() - 2) * filter.layers.count()))
}

/// Estimates the work of adding the items if each displaces as many fingerprints as it may.
pub(super) fn work_of_additions(args: Args<'_>, value: &work::Value<'_>) -> usize {
    value.view::<Cuckoo>().map_or(args.len(), |filter| {
        let buckets_per_item = filter.layers.count() + usize::from(filter.settings.iterations_max);
        work_of_buckets(filter, (args.len() - 2) * buckets_per_item)
    })
}

fn work_of_creation(settings: Settings) -> usize {
    settings.layer_bytes(0) as usize / work::BYTES_PER_ELEMENT
}

pub(super) fn work_of_insert(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let settings = value.0.is_none().then(|| parse_insert(args).ok()?.0).flatten();
    work_of_additions(args, value).saturating_add(settings.map_or(0, work_of_creation))
}

pub(super) fn work_of_reserve(args: Args<'_>, _: &work::Value<'_>) -> usize {
    parse_reserve(args).map_or(0, work_of_creation)
}

/// Estimates the work of a compaction: any slot above the first layer may hold a fingerprint, for which the
/// older layers are searched.
pub(super) fn work_of_compact(_: Args<'_>, value: &work::Value<'_>) -> usize {
    value.view::<Cuckoo>().map_or(0, |filter| {
        let slots = filter.layers.size().bytes().saturating_sub(filter.settings.layer_bytes(0) as usize);
        work_of_buckets(filter, slots * filter.layers.count().saturating_sub(1))
    })
}

pub(super) fn work_of_del(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let compacts = |filter: &Cuckoo| compaction::is_due(compaction::after_deletion(filter.counts()));
    if value.view::<Cuckoo>().is_some_and(compacts) { work_of_compact(args, value) } else { 0 }
}
