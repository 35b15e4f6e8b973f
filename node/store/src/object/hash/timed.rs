//! The packed form of a hash that has had a field with a deadline. It exists in memory only. A set has it too, with
//! empty values.
//!
//! ```text
//! mark | the earliest deadline, 8 bytes | the number of fields, 2 bytes | field, value, deadline | ...
//! ```
//!
//! Fields, values and deadlines are [`Packed`] strings. A deadline is little-endian without its high zero
//! bytes, and empty if the field has none. The earliest one is stored, because every change of a hash and the
//! background expiry need it.

use super::{Field, Pairs};
use crate::object::packed::{self, Head, Packed};
use crate::object::{Done, PACKED_FIELDS_MAX, PACKED_TEXT_MAX, admit_to_packed};
use crate::raw::Entry;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::same;

/// The values of this form's first byte: `SOME` if a field currently has a deadline, otherwise `NONE`.
const SOME: u8 = 0xff;
const NONE: u8 = 0xfe;
/// The offsets of the number of fields, and of the first field.
const COUNT_AT: usize = 1 + size_of::<u64>();
const FIELDS_AT: usize = COUNT_AT + size_of::<u16>();

// A packed hash without deadlines starts with a mark of its own, or with a field's length.
// That byte must never equal `SOME` or `NONE`, which identify a packed hash with deadlines.
const _: () = assert!(PACKED_TEXT_MAX < (NONE & 0x7f) as usize && super::pairs::COUNTED < NONE);

/// Fields with their values and deadlines, in insertion order.
#[derive(Debug, Clone, Copy)]
pub struct Timed<'a>(Packed<'a>);

/// A field, and the offsets of its parts.
struct Found<'a> {
    field: Field<'a>,
    begin: usize,
    value_at: usize,
    deadline_at: usize,
    end: usize,
}

/// A deadline encoded as a packed string, including its length prefix.
struct Deadline([u8; 9]);

impl Deadline {
    fn of(at: Option<UnixMs>) -> Self {
        let mut bytes = [0; 9];
        if let Some(UnixMs(at)) = at {
            bytes[0] = (at | 1).ilog2() as u8 / 8 + 1;
            bytes[1..].copy_from_slice(&at.to_le_bytes());
        }
        Self(bytes)
    }

    fn bytes(&self) -> &[u8] {
        &self.0[..=usize::from(self.0[0])]
    }

    #[inline]
    fn read(text: &[u8]) -> Option<UnixMs> {
        (!text.is_empty()).then(|| UnixMs(text.iter().rfold(0, |at, byte| at << 8 | u64::from(*byte))))
    }
}

impl<'a> Timed<'a> {
    /// Interprets an entry's inline bytes, or returns `None` if they are not in this form.
    #[inline]
    pub(crate) const fn new(bytes: &'a [u8]) -> Option<Self> {
        if matches!(bytes.first(), Some(&(SOME | NONE))) { Some(Self(Packed::new(bytes))) } else { None }
    }

    #[inline]
    pub(crate) fn earliest(self) -> Option<UnixMs> {
        let [SOME, at @ ..] = *self.0.bytes().first_chunk::<COUNT_AT>()? else { return None };
        Some(UnixMs(u64::from_le_bytes(at)))
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        let count = self.0.bytes().get(COUNT_AT..).and_then(<[u8]>::first_chunk);
        count.map_or(0, |count| u16::from_le_bytes(*count).into())
    }

    pub(super) const fn is_empty(self) -> bool {
        self.0.size() <= FIELDS_AT
    }

    #[inline]
    fn walk(self) -> impl Iterator<Item = Found<'a>> {
        let mut begin = FIELDS_AT;
        std::iter::from_fn(move || {
            let (name, value_at) = self.0.read(begin)?;
            let (value, deadline_at) = self.0.read(value_at)?;
            let (deadline, end) = self.0.read(deadline_at)?;
            let field = Field { name, value, deadline: Deadline::read(deadline) };
            Some(Found { field, begin: std::mem::replace(&mut begin, end), value_at, deadline_at, end })
        })
    }

    pub(super) fn fields(self) -> impl Iterator<Item = Field<'a>> {
        self.walk().map(|found| found.field)
    }

    #[inline]
    pub(super) fn field(self, name: &[u8]) -> Option<Field<'a>> {
        self.find(name).map(|found| found.field)
    }

    #[inline]
    fn find(self, name: &[u8]) -> Option<Found<'a>> {
        self.walk().find(|found| same(found.field.name, name))
    }
}

#[inline]
fn of(entry: &Entry) -> Option<Timed<'_>> {
    Timed::new(entry.inline_value()?)
}

/// Converts a packed hash without deadlines to the `Timed` form, which can store them. Does nothing to a hash
/// in another form.
pub(super) fn convert(entry: &mut Entry) {
    let Some(plain) = entry.inline_value().filter(|bytes| Timed::new(bytes).is_none()) else { return };
    let bytes = inline_value(Pairs::new(plain).iter());
    entry.splice(0, plain.len(), &[&bytes]);
}

/// Returns the `Timed` form of `pairs` of a field and a value, without any deadline.
pub(in crate::object) fn inline_value<'v>(
    pairs: impl Iterator<Item = (impl AsRef<[u8]>, &'v [u8])>,
) -> Vec<u8> {
    let (mut bytes, mut count) = ([&head(None)[..], &[0; FIELDS_AT - COUNT_AT]].concat(), 0u16);
    for (field, value) in pairs {
        [field.as_ref(), value, b""].into_iter().for_each(|text| packed::push(&mut bytes, &[text]));
        count += 1;
    }
    bytes[COUNT_AT..FIELDS_AT].copy_from_slice(&count.to_le_bytes());
    bytes
}

/// Sets a field's value and deadline. Returns `None` if the hash is not in the `Timed` form, or would become
/// too large for it.
pub(super) fn set(entry: &mut Entry, field: &[u8], value: &[u8], at: Option<UnixMs>) -> Option<Done> {
    let timed = of(entry)?;
    let size = timed.0.size();
    let Some(Found { field: Field { deadline: old, .. }, value_at, end, .. }) = timed.find(field) else {
        return append(entry, field, value, at);
    };
    if !admit_to_packed(entry, value, size - (end - value_at) + value.len()) {
        return None;
    }
    entry.splice(value_at, end - value_at, &[Head::of(value.len()).bytes(), value, Deadline::of(at).bytes()]);
    renew_earliest(entry, old, at);
    Some(Done::Changed)
}

/// Like [`set`], for a field that the hash does not have.
pub(in crate::object) fn append(
    entry: &mut Entry,
    field: &[u8],
    value: &[u8],
    at: Option<UnixMs>,
) -> Option<Done> {
    let timed =
        of(entry).filter(|timed| timed.len() < PACKED_FIELDS_MAX && field.len() <= PACKED_TEXT_MAX)?;
    let (count, size) = (timed.len(), timed.0.size());
    if !admit_to_packed(entry, value, size + field.len() + value.len()) {
        return None;
    }
    let (heads, deadline) = ([Head::of(field.len()), Head::of(value.len())], Deadline::of(at));
    entry.splice(size, 0, &[heads[0].bytes(), field, heads[1].bytes(), value, deadline.bytes()]);
    set_count(entry, count + 1);
    renew_earliest(entry, None, at);
    Some(Done::Added)
}

/// Sets or removes the deadline of a field, if the field exists.
pub(in crate::object) fn expire(entry: &mut Entry, field: &[u8], at: Option<UnixMs>) -> Done {
    let found = of(entry).and_then(|timed| timed.find(field)).filter(|found| found.field.deadline != at);
    let Some(Found { field: Field { deadline: old, .. }, deadline_at, end, .. }) = found else {
        return Done::Nothing;
    };
    entry.splice(deadline_at, end - deadline_at, &[Deadline::of(at).bytes()]);
    renew_earliest(entry, old, at);
    Done::Changed
}

/// Removes a field; returns whether it existed.
pub(in crate::object) fn delete(entry: &mut Entry, field: &[u8]) -> bool {
    let found = of(entry).and_then(|timed| timed.find(field));
    let Some(Found { field: Field { deadline: old, .. }, begin, end, .. }) = found else { return false };
    entry.splice(begin, end - begin, &[]);
    set_count(entry, of(entry).map_or(0, |timed| timed.len() - 1));
    renew_earliest(entry, old, None);
    true
}

fn set_count(entry: &mut Entry, count: usize) {
    entry.splice(COUNT_AT, FIELDS_AT - COUNT_AT, &[&(count as u16).to_le_bytes()]);
}

/// Updates the stored earliest deadline after one field's deadline changed from `old` to `new`. Scans the
/// fields only if `old` was the earliest.
fn renew_earliest(entry: &mut Entry, old: Option<UnixMs>, new: Option<UnixMs>) {
    let Some(timed) = of(entry).filter(|_| old != new) else { return };
    let before = timed.earliest();
    let earliest = if new.is_some_and(|new| before.is_none_or(|before| new <= before)) {
        new
    } else if old == before {
        // Fields often share a deadline, and none can be earlier than that one.
        let deadlines = || timed.fields().filter_map(|field| field.deadline);
        deadlines().find(|at| Some(*at) == old).or_else(|| deadlines().min())
    } else {
        return;
    };
    entry.splice(0, COUNT_AT, &[&head(earliest)]);
}

fn head(earliest: Option<UnixMs>) -> [u8; COUNT_AT] {
    let mut head = [NONE; COUNT_AT];
    if let Some(UnixMs(at)) = earliest {
        head[0] = SOME;
        head[1..].copy_from_slice(&at.to_le_bytes());
    }
    head
}
