//! Estimates a command's work from its arguments and the values of its keys.
//!
//! A command's row names one of these functions. `dispatch` calls it under the key's lane lock before the
//! command runs, and moves the command off the worker threads if it would take more than about a millisecond.
//! A missing key, a wrong type or invalid arguments count as little work.

use super::registered::registered_value;
use super::table::{Group, Handler};
use super::{Args, Flags, Spec};
use capstan_node_datatype::command::Command;
use capstan_node_datatype::command::work::{self as datatype_work, BYTES_PER_ELEMENT};
use capstan_node_resp::key::Key;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::object::{self, Collection, Hash, PACKED_FIELDS_MAX};
use capstan_node_store::{Entry, Expanded, Lane, Lanes, Locked, StoredEntry};
use capstan_proto::slot::Slot;
use std::cell::OnceCell;

pub(crate) use capstan_node_datatype::command::work::LARGE;

/// A function that estimates a command's work on one of its keys, as a number of typical-sized elements.
pub(crate) type Work = fn(Args<'_>, &Value<'_>) -> usize;

/// The number of fields of a packed hash that cost as much to search as finding one element.
const PACKED_FIELDS_PER_ELEMENT: usize = 8;

/// Access to the current value of a key.
#[allow(missing_debug_implementations)]
pub struct Value<'a> {
    /// The row of the command whose work is estimated.
    pub spec: &'a Spec,
    /// The key's lane, which is locked.
    pub lane: &'a Lane,
    pub db: u8,
    pub key: Key<'a>,
    expanded: OnceCell<Option<Expanded<'a>>>,
}

impl<'a> Value<'a> {
    /// Returns the key's entry, if it exists.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        self.expanded.get_or_init(|| self.stored().map(StoredEntry::expanded)).as_deref()
    }

    fn stored(&self) -> Option<&'a StoredEntry> {
        self.lane.find(self.db, self.key)
    }

    /// Estimates the work of processing some of the value's elements, weighted by their average size. `part`
    /// gets the number of elements in the value, and returns how many are processed.
    pub fn part(&self, part: impl FnOnce(usize) -> usize) -> usize {
        let Some(entry) = self.stored() else { return 0 };
        let len = entry.object().map_or(1, |object| object.len());
        let weight = entry.expanded_bytes() / len.max(1) / BYTES_PER_ELEMENT;
        part(len).saturating_mul(weight.max(1))
    }
}

/// Returns whether the command might be too slow for a worker thread, so that its work needs to be estimated.
#[inline]
#[must_use]
pub(crate) const fn may_be_long(spec: &Spec, args: Args<'_>) -> bool {
    spec.work.is_some()
        || spec.flags.contains(Flags::LONG)
        || args.len() > LARGE
        || names_many_fields(spec, args)
}

/// Returns whether a hash command has enough arguments that a search of a packed hash for each might be slow.
#[inline]
const fn names_many_fields(spec: &Spec, args: Args<'_>) -> bool {
    args.len() > LARGE / (PACKED_FIELDS_MAX / PACKED_FIELDS_PER_ELEMENT) && matches!(spec.group, Group::Hash)
}

/// Estimates the work of searching a packed hash once for each argument.
fn field_searches(args: Args<'_>, value: &Value<'_>) -> usize {
    let packed = value.entry().filter(|entry| entry.object().is_none());
    let fields = packed.and_then(|entry| Hash::of(object::Value::of(entry))).map_or(0, |hash| hash.len());
    args.len() * (fields / PACKED_FIELDS_PER_ELEMENT)
}

/// Estimates the total work, in elements, of a command whose lanes are locked. Above [`LARGE`], the command
/// is too slow for a worker thread.
#[must_use]
pub(crate) fn of<'l>(spec: &Spec, args: Args<'_>, db: u8, lane: impl Fn(Slot) -> Option<&'l Lane>) -> usize {
    if spec.flags.contains(Flags::LONG) || reads_files(spec, args) {
        return usize::MAX;
    }
    if let Handler::Registered(_, Command { total_work: Some(total_work), .. }) = spec.run {
        let value_of = |index| {
            let key = args.key(index);
            let entry = lane(key.slot).and_then(|lane| lane.find(db, key)?.plain());
            datatype_work::Value(registered_value(entry).ok().flatten())
        };
        return args.len().saturating_add(total_work(args, &value_of));
    }
    let work = spec.work.or(names_many_fields(spec, args).then_some(field_searches));
    let Some(work) = work else { return args.len() };
    let values = args
        .keys()
        .filter_map(|key| Some(Value { spec, lane: lane(key.slot)?, db, key, expanded: OnceCell::new() }));
    values.fold(args.len(), |sum, value| sum.saturating_add(work(args, &value)))
}

/// Returns whether a command would have to copy a large value for a running dump, before it changes that value.
#[inline]
#[must_use]
pub(crate) fn must_preserve_large(
    lanes: &Lanes,
    locked: &Locked<'_>,
    spec: &Spec,
    args: Args<'_>,
    db: u8,
) -> bool {
    let owes_large =
        |key: Key<'_>| locked.lane(lanes.of(key.slot)).is_some_and(|lane| lane.owes_large(db, key));
    spec.flags.contains(Flags::WRITE) && locked.is_captured() && args.keys().any(owes_large)
}

/// Estimates the work of processing the whole value.
pub(crate) fn all(_: Args<'_>, value: &Value<'_>) -> usize {
    value.part(|len| len)
}

/// Estimates the work of a command with the arguments `key [count]`: `count` elements, or 0 without a count.
/// A negative count allows repeats, so it is not capped at the value's length.
pub(crate) fn counted(args: Args<'_>, value: &Value<'_>) -> usize {
    if args.len() < 3 {
        return 0;
    }
    let count = args.int(2).unwrap_or(0);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    value.part(|len| if count < 0 { wanted } else { wanted.min(len) })
}

/// Estimates the work of a command that ends in `COUNT count`: up to `count` elements.
pub(crate) fn counted_last(args: Args<'_>, value: &Value<'_>) -> usize {
    let last = args.len() - 1;
    if !args.is(last - 1, "COUNT") {
        return 0;
    }
    value.part(|len| args.count(last).unwrap_or(0).min(len))
}

/// Estimates the work of a write to a string that ends at byte `end`. It counts only if the string must grow,
/// or is shared with an unsent reply, because all its bytes are then copied or zeroed.
fn up_to(end: usize, value: &Value<'_>) -> usize {
    let (there, is_shared) =
        value.stored().map_or((0, false), |entry| (entry.expanded_bytes(), entry.is_shared()));
    if end > there || is_shared { end.max(there) / BYTES_PER_ELEMENT } else { 0 }
}

/// Parses an offset. An invalid one counts as 0, because the command will reject it.
fn offset(text: &[u8]) -> usize {
    parse_int(text).and_then(|offset| usize::try_from(offset).ok()).unwrap_or(0)
}

/// Estimates the work of a command with the arguments `key value` that appends to a string.
pub(crate) fn appended(args: Args<'_>, value: &Value<'_>) -> usize {
    let there = value.stored().map_or(0, StoredEntry::inline_len);
    up_to(there + args.at(2).len(), value)
}

/// Estimates the work of a command with the arguments `key offset value` that writes at a byte offset.
pub(crate) fn from_byte(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)).saturating_add(args.at(3).len()), value)
}

/// Estimates the work of a command with the arguments `key offset ...` that writes one bit.
pub(crate) fn at_bit(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)) / 8, value)
}

/// Estimates the work of BITFIELD from the highest offset that a SET or INCRBY writes to. An offset with a
/// `#` prefix is in units of the integer's width, which is taken to be the maximum, 64 bits.
pub(crate) fn at_bits(args: Args<'_>, value: &Value<'_>) -> usize {
    let writes = (2..args.len()).filter(|&i| args.is(i, "SET") || args.is(i, "INCRBY"));
    let ends = writes.map(|i| match args.at(i + 2) {
        [b'#', number @ ..] => offset(number).saturating_mul(8),
        bit => offset(bit) / 8,
    });
    up_to(ends.max().unwrap_or(0), value)
}

/// Returns whether the command is a CONFIG SET that reads certificate files, and so must not run on a worker
/// thread.
fn reads_files(spec: &Spec, args: Args<'_>) -> bool {
    let is_of_tls = |name: &[u8]| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"tls-"));
    spec.flags.contains(Flags::ADMIN) && spec.container == "config" && args.from(2).step_by(2).any(is_of_tls)
}
