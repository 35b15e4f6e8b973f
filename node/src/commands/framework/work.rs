//! How much a command has to do where that depends on what its keys hold, told from what it asks for. Pure.
//!
//! A row names one of these functions. `dispatch` asks it while the key's lane is held, before the command runs: what would
//! take more than about a millisecond runs off the I/O workers. What is missing, of another type or asked for
//! in words that nobody understands is little work.

use super::{Args, Flags, Spec};
use crate::key::Key;
use crate::numbers::text::parse_int;
use crate::store::{Entry, Lane};
use capstan_proto::slot::Slot;

/// Says how much a command has to do with one of its keys, in elements of usual size.
pub(crate) type Work = fn(Args<'_>, &Value<'_>) -> usize;

/// So many elements are gone through in about a millisecond.
pub(crate) const LARGE: usize = 8192;

/// A longer element counts for several: so many bytes are copied or looked through as fast as an element is found.
const BYTES_AN_ELEMENT: usize = 128;

/// What a key holds at this moment.
#[allow(missing_debug_implementations)]
pub struct Value<'a> {
    /// The lane that is held.
    pub lane: &'a Lane,
    /// The key's database.
    pub db: u8,
    /// The key.
    pub key: Key<'a>,
}

impl Value<'_> {
    /// The key's entry.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        self.lane.find(self.db, self.key)
    }

    /// The work of going through as many of its elements as `part` says, which is told how many there are.
    pub fn part(&self, part: impl FnOnce(usize) -> usize) -> usize {
        let Some(entry) = self.entry() else { return 0 };
        let len = entry.object().map_or(1, |object| object.len());
        let weight = entry.allocated() / len.max(1) / BYTES_AN_ELEMENT;
        part(len).saturating_mul(weight.max(1))
    }
}

/// Whether a command is worth a look at what its keys hold.
#[inline]
#[must_use]
pub(crate) const fn may_be_long(spec: &Spec, args: Args<'_>) -> bool {
    spec.work.is_some() || spec.flags.contains(Flags::LONG) || args.len() > LARGE
}

/// How much a command has to do, whose lanes are held; more than [`LARGE`] is long.
#[must_use]
pub(crate) fn of<'l>(spec: &Spec, args: Args<'_>, db: u8, lane: impl Fn(Slot) -> Option<&'l Lane>) -> usize {
    if spec.flags.contains(Flags::LONG) || reads_files(spec, args) {
        return usize::MAX;
    }
    let Some(work) = spec.work else { return args.len() };
    let values = args.keys().filter_map(|key| Some(Value { lane: lane(key.slot)?, db, key }));
    values.fold(args.len(), |sum, value| sum.saturating_add(work(args, &value)))
}

/// Goes through all of it.
pub(crate) fn all(_: Args<'_>, value: &Value<'_>) -> usize {
    value.part(|len| len)
}

/// `key [count]`: so many elements, one if nothing is said. A negative number may ask for more than there are.
pub(crate) fn counted(args: Args<'_>, value: &Value<'_>) -> usize {
    if args.len() < 3 {
        return 0;
    }
    let count = args.int(2).unwrap_or(0);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    value.part(|len| if count < 0 { wanted } else { wanted.min(len) })
}

/// `... COUNT count` at the end: so many elements.
pub(crate) fn counted_last(args: Args<'_>, value: &Value<'_>) -> usize {
    let last = args.len() - 1;
    if !args.is(last - 1, "COUNT") {
        return 0;
    }
    value.part(|len| args.count(last).unwrap_or(0).min(len))
}

/// Writes into a string up to this byte: if it grows, what lies before is copied or cleared.
fn up_to(end: usize, value: &Value<'_>) -> usize {
    let there = value.entry().map_or(0, Entry::allocated);
    if end > there { end / BYTES_AN_ELEMENT } else { 0 }
}

/// An argument as an offset; what cannot be one is refused soon after.
fn offset(text: &[u8]) -> usize {
    parse_int(text).and_then(|offset| usize::try_from(offset).ok()).unwrap_or(0)
}

/// `key value`: the string grows by the value.
pub(crate) fn appended(args: Args<'_>, value: &Value<'_>) -> usize {
    let there = value.entry().and_then(Entry::text).map_or(0, <[u8]>::len);
    up_to(there + args.at(2).len(), value)
}

/// `key offset value`: writes from a byte on.
pub(crate) fn from_byte(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)).saturating_add(args.at(3).len()), value)
}

/// `key offset ...`: writes a bit.
pub(crate) fn at_bit(args: Args<'_>, value: &Value<'_>) -> usize {
    up_to(offset(args.at(2)) / 8, value)
}

/// `key [SET type offset value | INCRBY type offset increment | ...]`: writes up to the last of these bits. An offset
/// behind a `#` counts integers, of at most 64 bits.
pub(crate) fn at_bits(args: Args<'_>, value: &Value<'_>) -> usize {
    let writes = (2..args.len()).filter(|&i| args.is(i, "SET") || args.is(i, "INCRBY"));
    let ends = writes.map(|i| match args.at(i + 2) {
        [b'#', number @ ..] => offset(number).saturating_mul(8),
        bit => offset(bit) / 8,
    });
    up_to(ends.max().unwrap_or(0), value)
}

/// Whether this is a CONFIG SET that reads certificates, and so must not run on an I/O worker.
fn reads_files(spec: &Spec, args: Args<'_>) -> bool {
    let is_of_tls = |name: &[u8]| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"tls-"));
    spec.flags.contains(Flags::ADMIN) && spec.container == "config" && args.from(2).step_by(2).any(is_of_tls)
}
