//! Streams and their consumer groups.

mod add;
mod budget;
mod claim;
mod container_rows;
mod delete;
mod group;
mod group_rows;
mod idempotent;
mod ids;
mod info;
mod pending;
mod range;
mod read;
mod read_group;
mod rows;
#[cfg(test)]
pub(crate) mod tests;
mod trim;

pub(crate) use container_rows::ROWS as CONTAINER_ROWS;
pub(crate) use group_rows::ROWS as GROUP_ROWS;
pub(crate) use rows::ROWS;

use crate::commands::{Args, Group as Family, Spec};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Entry;
use capstan_node_store::edit;
use capstan_node_store::object::stream::{Group, Id, NAME_MAX, Record};
use capstan_node_store::object::{Collection, Stream, Value};

const BASE: Spec = Spec { group: Family::Stream, since: "5.0.0", ..Spec::DEFAULT };

/// The highest delivery count. XNACK FATAL sets it.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// A stream that is being changed.
type Edit<'d, 'l> = edit::Edit<'d, 'l, Stream>;

/// Returns the stream in an entry, or WRONGTYPE if the entry has another type.
fn typed(found: Option<&Entry>) -> Result<Option<&Stream>, Error> {
    found.map(|entry| Stream::of(Value::of(entry)).ok_or(Error::WrongType)).transpose()
}

/// Returns the stream and its group `name`, if both exist.
fn with_group<'s>(stream: Option<&'s Stream>, name: &[u8]) -> Option<(&'s Stream, &'s Group)> {
    stream.and_then(|stream| Some((stream, stream.group(name)?)))
}

/// Returns the NOGROUP error for a missing key or group.
fn no_key_or_group(key: &[u8], group: &[u8], ending: &str) -> Error {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Error::Custom(format!("NOGROUP No such key '{key}' or consumer group '{group}'{ending}").into())
}

/// Returns the NOGROUP error for a missing group in an existing key.
fn no_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Error::Custom(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

/// Returns the error for a subcommand with invalid options.
fn subcommand_syntax(args: Args<'_>, container: &str) -> Error {
    let name = String::from_utf8_lossy(args.at(1));
    Error::err(format!("unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."))
}

/// Parses argument `at` as an integer. On failure, the error text is `otherwise`.
fn int_or(args: Args<'_>, at: usize, otherwise: &str) -> Result<i64, Error> {
    args.int_from(at, i64::MIN, otherwise)
}

/// Returns argument `at` as the name of a group, consumer or producer that the command may create. Fails if
/// it is too long.
fn name_at(args: Args<'_>, at: usize) -> Result<&[u8], Error> {
    let too_long =
        || Error::err(format!("the name of a group, a consumer or a producer has at most {NAME_MAX} bytes"));
    Some(args.at(at)).filter(|name| name.len() <= NAME_MAX).ok_or_else(too_long)
}

/// Converts a COUNT to a limit. Zero and negative values mean no limit.
fn limit(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}

/// Increments a delivery count, up to `DELIVERIES_MAX`.
fn next_delivery_count(count: u64) -> u64 {
    count.saturating_add(1).min(DELIVERIES_MAX)
}

fn write_id(out: &mut Reply, id: Id) {
    out.bulk(id.text(&mut [0; 41]));
}

/// Writes a stream entry as an array of its ID and its fields. The array is declared `extra_items` longer,
/// and the caller must append those items.
fn write_record(out: &mut Reply, record: Record<'_>, extra_items: usize) {
    out.array(2 + extra_items);
    write_id(out, record.id);
    out.array(record.text_count());
    record.texts().for_each(|text| out.bulk(text));
}

/// Writes an array of entries.
fn write_records<'a>(out: &mut Reply, records: impl Iterator<Item = Record<'a>> + Clone) {
    out.array(records.clone().count());
    records.for_each(|record| write_record(out, record, 0));
}
