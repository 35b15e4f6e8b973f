//! Estimates a command's work from its arguments and the values of its keys.
//!
//! A row names one of these functions. `dispatch` calls it under the key's lane lock before the command runs,
//! and runs the command off the I/O workers if it would take more than about a millisecond. A missing key, a
//! wrong type or invalid arguments count as little work.

use super::{Args, Flags, Spec};
use crate::key::Key;
use crate::numbers::text::parse_int;
use crate::store::{Entry, Lane};
use capstan_proto::slot::Slot;

/// Estimates a command's work for one of its keys, in elements of typical size.
pub(crate) type Work = fn(Args<'_>, &Value<'_>) -> usize;

/// The number of elements that can be processed in about a millisecond.
pub(crate) const LARGE: usize = 8192;

/// The number of bytes that cost as much to copy or scan as finding one element. A longer element counts as
/// several.
const BYTES_PER_ELEMENT: usize = 128;

/// Access to the current value of a key.
#[allow(missing_debug_implementations)]
pub struct Value<'a> {
    /// The key's lane, which is locked.
    pub lane: &'a Lane,
    pub db: u8,
    pub key: Key<'a>,
}

impl Value<'_> {
    /// Returns the key's entry, if it exists.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        self.lane.find(self.db, self.key)
    }

    /// Returns the work of processing `part(len)` elements, weighted by their average size. `len` is the
    /// number of elements in the value.
    pub fn part(&self, part: impl FnOnce(usize) -> usize) -> usize {
        let Some(entry) = self.entry() else { return 0 };
        let len = entry.object().map_or(1, |object| object.len());
        let weight = entry.allocated() / len.max(1) / BYTES_PER_ELEMENT;
        part(len).saturating_mul(weight.max(1))
    }
}

/// Returns whether the command might be long, so that its work needs to be estimated.
#[inline]
#[must_use]
pub(crate) const fn may_be_long(spec: &Spec, args: Args<'_>) -> bool {
    spec.work.is_some() || spec.flags.contains(Flags::LONG) || args.len() > LARGE
}

/// Estimates the total work of a command whose lanes are held. A command with more than [`LARGE`] is long.
#[must_use]
pub(crate) fn of<'l>(spec: &Spec, args: Args<'_>, db: u8, lane: impl Fn(Slot) -> Option<&'l Lane>) -> usize {
    if spec.flags.contains(Flags::LONG) || reads_files(spec, args) {
        return usize::MAX;
    }
    let Some(work) = spec.work else { return args.len() };
    let values = args.keys().filter_map(|key| Some(Value { lane: lane(key.slot)?, db, key }));
    values.fold(args.len(), |sum, value| sum.saturating_add(work(args, &value)))
}

/// Estimates the work of processing the whole value.
pub(crate) fn all(_: Args<'_>, value: &Value<'_>) -> usize {
    value.part(|len| len)
}

/// Estimates `key [count]`: `count` elements, or no work without a count. A negative count may exceed the
/// number of elements.
pub(crate) fn counted(args: Args<'_>, value: &Value<'_>) -> usize {
    if args.len() < 3 {
        return 0;
    }
    let count = args.int(2).unwrap_or(0);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    value.part(|len| if count < 0 { wanted } else { wanted.min(len) })
}

/// Estimates a command that ends in `COUNT count`: up to `count` elements.
pub(crate) fn counted_last(args: Args<'_>, value: &Value<'_>) -> usize {
    let last = args.len() - 1;
    if !args.is(last - 1, "COUNT") {
        return 0;
    }
    value.part(|len| args.count(last).unwrap_or(0).min(len))
}

/// Estimates a write to a string up to byte `end`. If the string must grow, all bytes before `end` are copied
/// or zeroed.
fn up_to(end: usize, value: &Value<'_>) -> usize {
    let there = value.entry().map_or(0, Entry::allocated);
    if end > there { end / BYTES_PER_ELEMENT } else { 0 }
}

/// Parses an offset. An invalid one counts as 0, because the command will reject it.
fn offset(text: &[u8]) -> usize {
    parse_int(text).and_then(|offset| usize::try_from(offset).ok()).unwrap_or(0)
}

/// Estimates `key value`, which appends `value` to a string.
pub(crate) fn appended(args: Args<'_>, value: &Value<'_>) -> usize {
    let there = value.entry().and_then(Entry::text).map_or(0, <[u8]>::len);
    up_to(there + args.at(2).len(), value)
}

/// Estimates `key offset value`, which writes `value` at a byte offset.
pub(crate) fn from_byte(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)).saturating_add(args.at(3).len()), value)
}

/// Estimates `key offset ...`, which writes one bit.
pub(crate) fn at_bit(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)) / 8, value)
}

/// Estimates `key [SET type offset value | INCRBY type offset increment | ...]`, which writes up to the
/// highest of these offsets. An offset with a `#` prefix counts integers of at most 64 bits.
pub(crate) fn at_bits(args: Args<'_>, value: &Value<'_>) -> usize {
    let writes = (2..args.len()).filter(|&i| args.is(i, "SET") || args.is(i, "INCRBY"));
    let ends = writes.map(|i| match args.at(i + 2) {
        [b'#', number @ ..] => offset(number).saturating_mul(8),
        bit => offset(bit) / 8,
    });
    up_to(ends.max().unwrap_or(0), value)
}

/// Returns whether the command is a CONFIG SET that reads certificate files, and so must not run on an I/O
/// worker.
fn reads_files(spec: &Spec, args: Args<'_>) -> bool {
    let is_of_tls = |name: &[u8]| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"tls-"));
    spec.flags.contains(Flags::ADMIN) && spec.container == "config" && args.from(2).step_by(2).any(is_of_tls)
}
