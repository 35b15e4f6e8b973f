//! Turns an entry into the changes that recreate it elsewhere. A full sync sends these, and the log records
//! them for a value that is stored as a whole (COPY, SORT STORE and similar commands).
//!
//! The changes come in pieces, so that a large collection can be sent without holding its lane for long, and
//! no effect is larger than a piece or a string. A piece ends after [`PIECE_BYTES`] or at the end of the
//! entry. A caller that releases the lane between two pieces must verify that the entry has not changed, or
//! start again.

use super::effect::{Change, KeyChange};
use super::field_expiry;
use super::object::{
    EncodedCollection, End, Kind, Places, Preallocation, Value, ValueType, encoded, hash, list, set, zset,
};
use super::raw::{Entry, StoredEntry};
use capstan_base::level::Level;

/// `piece` splits a large collection into runs of changes of about this many bytes. It never splits a
/// string or a stream.
pub const PIECE_BYTES: usize = 256 * 1024;

/// The point within a value at which its next piece starts: an index, or the number of places that remain
/// in a table. The default, 0, is the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryCursor(pub(super) usize);

const _: () = assert!(usize::BITS >= u64::BITS, "a cursor must hold a position of a registered type");

/// Calls `each` with the changes that rebuild the next piece of `entry`, starting at `from`. The receiver
/// must not have an old value of the key. Returns the start of the next piece, or `None` after the last.
fn piece(entry: &Entry, from: EntryCursor, mut each: impl FnMut(Change<'_>)) -> Option<EntryCursor> {
    part(entry, from, PIECE_BYTES, &mut each)
}

/// Like `piece`, but the piece ends after about `max_bytes`. Not generic, because compiling the traversal of
/// every type for each caller would generate much code.
pub(super) fn part(
    entry: &Entry,
    from: EntryCursor,
    max_bytes: usize,
    each: &mut dyn FnMut(Change<'_>),
) -> Option<EntryCursor> {
    let next = match Value::of(entry) {
        Value::Text(value) => {
            text(entry, value, each);
            return None;
        }
        Value::Hash(hash) => by_place(hash::WithDeadlines(hash), from, max_bytes, |field| {
            each(Change::Hash(hash::Change::set(field.name, field.value, field.deadline)));
            field.name.len() + field.value.len()
        }),
        Value::List(list) => {
            let (mut index, mut bytes) = (from.0, 0);
            let mut rest = list.iter_from(from.0).peekable();
            while bytes < max_bytes
                && let Some(value) = rest.next()
            {
                each(Change::List(list::Change::Push { end: End::Right, value: &value }));
                (index, bytes) = (index + 1, bytes + value.len() + OVERHEAD);
            }
            rest.peek().map(|_| EntryCursor(index))
        }
        Value::Set(set) if let Some(members) = set.with_deadlines() => by_place(
            hash::WithDeadlines(members),
            from,
            max_bytes,
            |hash::Field { name, deadline, .. }| {
                each(Change::Set(set::Change::Add { member: name }));
                if deadline.is_some() {
                    each(Change::Set(set::Change::Expire { member: name, at: deadline }));
                }
                name.len()
            },
        ),
        Value::Set(set) => by_place(set, from, max_bytes, |member| {
            each(Change::Set(set::Change::Add { member: &member }));
            member.len()
        }),
        Value::Zset(zset) => by_place(zset, from, max_bytes, |(member, score)| {
            each(Change::Zset(zset::Change::Set { member: &member, score }));
            member.len()
        }),
        Value::Registered(value) => value
            .describe(from.0 as u64..u64::MAX, max_bytes, &mut |change| each(Change::Registered(change)))
            .map(|position| EntryCursor(position as usize)),
        // A stream is emitted in a single call, as many small changes, regardless of `max_bytes`. A caller
        // that needs to unlock the lane in between uses the stream's own `Walk`.
        Value::Stream(stream) => {
            stream.describe(|change| each(Change::Stream(change)));
            None
        }
    };
    if next.is_none() && entry.expires().is_some() {
        each(Change::expire(entry.expires()));
    }
    next
}

fn text(entry: &Entry, value: &[u8], mut each: impl FnMut(Change<'_>)) {
    each(Change::set(value, entry.expires()));
    if entry.was_written() {
        // An empty write at the end marks the string as modified in place, without changing it.
        each(Change::write(value.len() as u32, b""));
    }
}

/// Calls `each` with all the changes that rebuild `entry`, for callers that hold the entry's lane throughout.
pub fn all(entry: &Entry, mut each: impl FnMut(Change<'_>)) {
    // Most keys of a full sync are strings, so this path avoids the indirect call.
    if let Value::Text(value) = Value::of(entry) {
        text(entry, value, &mut each);
    } else {
        let mut from = Some(EntryCursor::default());
        while let Some(place) = from {
            from = piece(entry, place, &mut each);
        }
    }
    protection(entry).into_iter().for_each(each);
}

/// Returns the change that must follow the last piece of a protected key.
#[inline]
pub(super) fn protection(entry: &Entry) -> Option<Change<'static>> {
    entry.is_protected().then_some(Change::protect(true))
}

/// Calls `each` with changes that replace any previous value of the key with `entry`, in a format that
/// feature level `level` allows. From level 2 on, the key is not deleted first: the first change replaces the
/// old value, and the others add to it.
pub fn replace(entry: &Entry, level: Level, mut each: impl FnMut(Change<'_>)) {
    match entry.kind() {
        Kind::Text => return all(entry, each),
        // `Put` cannot carry these types, so replace the old value with an empty one and then fill it.
        Kind::Stream | Kind::Registered => {
            each(Change::Key(KeyChange::Preallocate(Preallocation::like(entry))));
            return all(entry, each);
        }
        Kind::Hash | Kind::List | Kind::Set | Kind::Zset => {}
    }
    if level < Level::PUT_AND_RENAME {
        each(Change::DELETE);
        return all(entry, each);
    }
    let mut bytes = Vec::with_capacity(entry.allocated().min(PIECE_BYTES));
    let mut next = piece(entry, EntryCursor::default(), |change| {
        encoded::add(&mut bytes, change);
    });
    if let Some(value) = EncodedCollection::new(entry.kind(), &bytes) {
        each(Change::Key(KeyChange::Put { value, expires: entry.expires() }));
    }
    if field_expiry::earliest(entry).is_some() {
        piece(entry, EntryCursor::default(), |change| {
            if let Change::Hash(hash::Change::SetExpiring { field, at, .. }) = change {
                each(Change::Hash(hash::Change::Expire { field, at: Some(at) }));
            } else if let Change::Set(set::Change::Expire { .. }) = change {
                each(change);
            }
        });
    }
    while let Some(place) = next {
        next = piece(entry, place, &mut each);
    }
    protection(entry).into_iter().for_each(each);
}

/// Returns the lowest feature level that can represent `entry`.
#[must_use]
pub fn level(entry: &StoredEntry) -> Level {
    let of_value = match field_expiry::earliest(entry) {
        Some(_) if entry.kind() == Kind::Set => Level::SET_MEMBER_EXPIRY,
        Some(_) => Level::HASH_FIELD_EXPIRY,
        None if entry.kind() == Kind::Registered
            && let Value::Registered(value) = Value::of(&entry.expanded()) =>
        {
            value.level()
        }
        None => ValueType::of(entry).level(),
    };
    if entry.is_protected() { of_value.max(Level::PROTECTED_KEYS) } else { of_value }
}

/// The bytes that each element counts towards the size of a piece, in addition to its contents.
const OVERHEAD: usize = 32;

/// Visits a table from its highest place downwards, which misses no element if the table changes between two
/// pieces (see [`Places`]).
fn by_place<P: Places>(
    places: P,
    from: EntryCursor,
    most: usize,
    mut each: impl FnMut(P::Item) -> usize,
) -> Option<EntryCursor> {
    if places.layout_tag().is_none() {
        places.each(|item| {
            each(item);
        });
        return None;
    }
    let mut bytes = 0;
    let remaining =
        if from == EntryCursor::default() { places.places() } else { from.0.min(places.places()) };
    for place in (0..remaining).rev() {
        if bytes >= most {
            return Some(EntryCursor(place + 1));
        }
        bytes += 1;
        if let Some(item) = places.at_place(place) {
            bytes += each(item) + OVERHEAD;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Score;
    use crate::{Effect, Lanes, SHORT_MAX};
    use capstan_base::slot::Slot;
    use capstan_base::time::UnixMs;

    const KEY: &[u8] = b"key";

    fn apply(lanes: &Lanes, change: Change<'_>) {
        let slot = Slot::of_key(KEY);
        lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key: KEY, change });
    }

    /// Rebuilds the key in `copy` piece by piece, and returns the number of pieces.
    fn rebuilt(lanes: &Lanes, copy: &Lanes) -> usize {
        let held = lanes.lock(lanes.of(Slot::of_key(KEY)));
        let entry = held.slot(Slot::of_key(KEY)).entries().next().expect("one key");
        let (mut from, mut pieces) = (Some(EntryCursor::default()), 0);
        while let Some(place) = from {
            from = piece(&entry.expanded(), place, |change| apply(copy, change));
            pieces += 1;
        }
        let there = copy.lock(copy.of(Slot::of_key(KEY)));
        let copied = there.slot(Slot::of_key(KEY)).entries().next().expect("one key");
        assert_eq!((copied.kind(), copied.expires()), (entry.kind(), entry.expires()));
        assert_eq!(content(&copied.expanded()), content(&entry.expanded()));
        pieces
    }

    fn content(entry: &Entry) -> Vec<String> {
        let mut all = Vec::new();
        super::all(entry, |change| all.push(format!("{change:?}")));
        if entry.kind() != Kind::List {
            all.sort();
        }
        all
    }

    #[test]
    fn a_collection_of_each_type_is_rebuilt_in_pieces_with_its_expiry() {
        let makes: [fn(&Lanes, &[u8]); 4] = [
            |lanes, text| apply(lanes, Change::Hash(hash::Change::Set { field: text, value: text })),
            |lanes, text| apply(lanes, Change::List(list::Change::Push { end: End::Left, value: text })),
            |lanes, text| apply(lanes, Change::Set(set::Change::Add { member: text })),
            |lanes, text| {
                let score = Score::new(text.len() as f64).expect("a number");
                apply(lanes, Change::Zset(zset::Change::Set { member: text, score }));
            },
        ];
        for make in makes {
            for (count, some_pieces) in [(3, 1..=1), (20_000, 2..=99)] {
                let (lanes, copy) = (Lanes::new(1, 1, 1), Lanes::new(2, 1, 2));
                (0..count).for_each(|i| make(&lanes, format!("text {i}").as_bytes()));
                apply(&lanes, Change::expire(Some(UnixMs(5))));
                let pieces = rebuilt(&lanes, &copy);
                assert!(some_pieces.contains(&pieces), "{pieces} pieces of {count} elements");
            }
        }
    }

    #[test]
    fn replace_overwrites_the_old_value_at_every_feature_level() {
        let source = Lanes::new(1, 1, 1);
        for (count, expires) in [(3, None), (20_000, Some(UnixMs(9)))] {
            apply(&source, Change::DELETE);
            for i in 0..count {
                let field = format!("field {i}").into_bytes();
                apply(&source, Change::Hash(hash::Change::Set { field: &field, value: &field }));
            }
            apply(&source, Change::expire(expires));
            let held = source.lock(0);
            let entry = held.slot(Slot::of_key(KEY)).entries().next().expect("one key");
            for level in [Level::FIRST, Level::SECOND] {
                let copy = Lanes::new(2, 1, 2);
                for old in [b"old", b"new"] {
                    apply(&copy, Change::Hash(hash::Change::Set { field: old, value: old }));
                }
                apply(&copy, Change::expire(Some(UnixMs(3))));
                let (mut deletes, mut longest) = (0, 0);
                replace(&entry.expanded(), level, |change| {
                    deletes += usize::from(change == Change::DELETE);
                    if let Change::Key(KeyChange::Put { value, .. }) = change {
                        longest = value.bytes().len();
                    }
                    apply(&copy, change);
                });
                assert_eq!(deletes, usize::from(level == Level::FIRST));
                assert!(longest < PIECE_BYTES + 100 && (longest == 0) == (level == Level::FIRST));
                let there = copy.lock(copy.of(Slot::of_key(KEY)));
                let copied = there.slot(Slot::of_key(KEY)).entries().next().expect("one key");
                assert_eq!(
                    (content(&copied.expanded()), copied.expires()),
                    (content(&entry.expanded()), expires)
                );
            }
        }
    }

    #[test]
    fn copy_of_a_short_string_keeps_its_modified_flag() {
        for (len, changes) in [(SHORT_MAX, 2), (SHORT_MAX + 1, 1)] {
            let (lanes, copy) = (Lanes::new(1, 1, 1), Lanes::new(2, 1, 2));
            apply(&lanes, Change::write(0, &vec![b'x'; len]));
            assert_eq!(rebuilt(&lanes, &copy), 1);
            let held = copy.lock(copy.of(Slot::of_key(KEY)));
            let copied = held.slot(Slot::of_key(KEY)).entries().next().expect("one key");
            assert_eq!(content(&copied.expanded()).len(), changes, "{len} bytes");
        }
    }

    #[test]
    fn string_is_rebuilt_by_a_single_change() {
        let (lanes, copy) = (Lanes::new(1, 1, 1), Lanes::new(2, 1, 2));
        apply(&lanes, Change::set(b"value", Some(UnixMs(7))));
        assert_eq!(rebuilt(&lanes, &copy), 1);
    }
}
