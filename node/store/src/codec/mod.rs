//! The binary encoding of effects, used in a lane's pending buffer, batches, replication and the WAL.
//!
//! The layout of one entry, little-endian:
//!
//! ```text
//! op u8 | flags u8 | slot u16 | key length u32 | value length u32
//! db u8         if flags has DB (otherwise database 0)
//! expiry u64    if flags has EXPIRES
//! number u32    if op is Write (an offset), HashSet or HashSetExpiring (the field's length),
//!               ListPop (a count), ListSet or ListInsert (an index), Put or Room (the type)
//! score f64     if op is ZsetSet
//! key | value
//! ```
//!
//! The types are 1 hash, 2 list, 3 set and 4 sorted set. Room also takes 0 string and, from feature level 6
//! on, 5 stream and the numbers of the registered types (`registered/registry.rs`).
//!
//! These ops have a special value, or are written only from a certain [`capstan_base::level::Level`] on:
//!
//! | Op | Value | From level |
//! | --- | --- | --- |
//! | HashSet | the field followed by its value | |
//! | ListRemove | indices of four bytes each | |
//! | Put | see `object/encoded.rs` | 2 |
//! | Rename | the new key | 2 |
//! | Clear | none, and no key | 3 |
//! | Room | the size to preallocate, in four bytes | 4 |
//! | Version | two numbers of four bytes each; there is no key | 6 |
//! | HashSetExpiring | as for HashSet; the expiry is the field's deadline | 6 |
//! | HashExpire | the field | 6 |
//! | stream ops | see `object/stream/change.rs` | 6 |
//! | ops of a registered type | see the type's crate in `node/types/` | the type's |
//! | ClearDatabase | none, and no key | 8 |
//! | SwapDatabases | the other database, in one byte; there is no key | 8 |
//! | Cover | the id of a bookmark, in eight bytes; there is no key | 10 |
//! | Bookmark | the id, followed by the bookmark's value; there is no key | 10 |
//! | SetExpire | the member; the expiry is its deadline | 11 |
//! | Protect | 1 or 0, in one byte | 11 |
//!
//! An unknown op or flag, such as one from a newer version, is an error and is never skipped. Lengths are
//! checked against the available input before anything is allocated (I12).

use super::effect::{Change, Effect, Indices, KeyChange, TextChange};
use super::object::{
    EncodedCollection, End, Kind, Preallocation, Score, ValueType, hash, list, set, stream, zset,
};
use super::registered;
use crate::bookmarks::{BookmarkChange, BookmarkId};
use capstan_base::slot::Slot;
use capstan_base::slot_version::SlotVersion;
use capstan_base::time::UnixMs;
use capstan_node_datatype::erased::AnyChange;

const OP_SET: u8 = 1;
const OP_WRITE: u8 = 2;
const OP_EXPIRE: u8 = 3;
const OP_DELETE: u8 = 4;
const OP_PUT: u8 = 5;
const OP_RENAME: u8 = 6;
const OP_CLEAR: u8 = 7;
const OP_ROOM: u8 = 8;
const OP_VERSION: u8 = 9;
const OP_CLEAR_DATABASE: u8 = 10;
const OP_SWAP_DATABASES: u8 = 11;
const OP_COVER: u8 = 12;
const OP_BOOKMARK: u8 = 13;
const OP_PROTECT: u8 = 14;
/// The op code of a marker. It is set apart from the ops that change data, which are numbered from 1.
const OP_MARKER: u8 = 64;
const OP_HASH_SET: u8 = 16;
const OP_HASH_DELETE: u8 = 17;
const OP_LIST_PUSH_LEFT: u8 = 18;
const OP_LIST_PUSH_RIGHT: u8 = 19;
const OP_LIST_POP_LEFT: u8 = 20;
const OP_LIST_POP_RIGHT: u8 = 21;
const OP_LIST_SET: u8 = 22;
const OP_LIST_INSERT: u8 = 23;
const OP_LIST_REMOVE: u8 = 24;
const OP_SET_ADD: u8 = 25;
const OP_SET_REMOVE: u8 = 26;
const OP_ZSET_SET: u8 = 27;
const OP_ZSET_REMOVE: u8 = 28;
const OP_HASH_SET_EXPIRING: u8 = 29;
const OP_HASH_EXPIRE: u8 = 30;
const OP_SET_EXPIRE: u8 = 31;

/// Returns whether `op` is reserved for a change that belongs to no registered type.
pub(crate) const fn is_built_in(op: u8) -> bool {
    op <= *stream::OPS.end() || op == OP_MARKER
}

bitflags::bitflags! {
    /// Flags for the optional fields that follow the fixed header of an encoded effect.
    #[derive(Clone, Copy)]
    struct Flags: u8 {
        const DB = 1;
        const EXPIRES = 1 << 1;
    }
}

const HEAD: usize = 12;
/// The length in bytes of a marker's value: the id of its slot stream and the number of the piece.
const MARKER: usize = 16;
/// The most bytes between the fixed header of an encoded effect and its key: database, expiry, and number or
/// score.
const OPTIONAL_FIELDS_BYTES_MAX: usize = 1 + 8 + 8;

/// Why an effect could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends in the middle of an effect.
    #[error("the entry is cut off")]
    Short,
    /// The op is unknown.
    #[error("unknown operation {0}")]
    Op(u8),
    /// A flag is unknown, or is not valid for the op.
    #[error("flags {1:#x} are not valid for operation {0}")]
    Flags(u8, u8),
    #[error("slot {0} does not exist")]
    Slot(u16),
    /// The value is not valid for the op, for example a deletion that has a value.
    #[error("operation {0} has an invalid value")]
    Value(u8),
}

/// The fields of an encoded effect that depend on the kind of change.
struct Parts<'a> {
    op: u8,
    expires: Option<UnixMs>,
    number: Option<u32>,
    score: Option<Score>,
    /// The value is the concatenation of these two slices.
    value: [&'a [u8]; 2],
}

impl<'a> Parts<'a> {
    const fn new(op: u8, value: &'a [u8]) -> Self {
        Self { op, expires: None, number: None, score: None, value: [value, b""] }
    }

    const fn with_number(self, number: u32) -> Self {
        Self { number: Some(number), ..self }
    }

    #[inline]
    fn of(change: Change<'a>, place: &'a mut [u8; MARKER]) -> Self {
        match change {
            Change::Key(change) => Self::of_key(change, place),
            Change::Text(TextChange::Set { value, expires }) => Self { expires, ..Self::new(OP_SET, value) },
            Change::Text(TextChange::Write { offset, bytes }) => {
                Self::new(OP_WRITE, bytes).with_number(offset)
            }
            Change::Hash(hash::Change::Set { field, value }) => {
                let parts = Self { value: [field, value], ..Self::new(OP_HASH_SET, b"") };
                parts.with_number(field.len() as u32)
            }
            Change::Hash(hash::Change::SetExpiring { field, value, at }) => {
                let parts =
                    Self { value: [field, value], expires: Some(at), ..Self::new(OP_HASH_SET_EXPIRING, b"") };
                parts.with_number(field.len() as u32)
            }
            Change::Hash(hash::Change::Expire { field, at }) => {
                Self { expires: at, ..Self::new(OP_HASH_EXPIRE, field) }
            }
            Change::Hash(hash::Change::Delete { field }) => Self::new(OP_HASH_DELETE, field),
            Change::List(change) => Self::of_list(change),
            Change::Set(set::Change::Add { member }) => Self::new(OP_SET_ADD, member),
            Change::Set(set::Change::Remove { member }) => Self::new(OP_SET_REMOVE, member),
            Change::Set(set::Change::Expire { member, at }) => {
                Self { expires: at, ..Self::new(OP_SET_EXPIRE, member) }
            }
            Change::Zset(zset::Change::Set { member, score }) => {
                Self { score: Some(score), ..Self::new(OP_ZSET_SET, member) }
            }
            Change::Zset(zset::Change::Remove { member }) => Self::new(OP_ZSET_REMOVE, member),
            // `encode` fills in op and value.
            Change::Stream(_) => Self::new(0, b""),
            Change::Registered(AnyChange { op, bytes, .. }) => Self::new(op, bytes),
        }
    }

    fn of_key(change: KeyChange<'a>, place: &'a mut [u8; MARKER]) -> Self {
        match change {
            KeyChange::Put { value, expires } => {
                Self { expires, ..Self::new(OP_PUT, value.bytes()) }.with_number(value.kind() as u32)
            }
            KeyChange::Preallocate(Preallocation { value_type, size, expires }) => {
                place[..4].copy_from_slice(&size.to_le_bytes());
                Self { expires, ..Self::new(OP_ROOM, &place[..4]) }.with_number(value_type.number())
            }
            KeyChange::Rename { to } => Self::new(OP_RENAME, to),
            KeyChange::Expire { at } => Self { expires: at, ..Self::new(OP_EXPIRE, b"") },
            KeyChange::Protect { is_protected } => {
                Self::new(OP_PROTECT, if is_protected { &[1] } else { &[0] })
            }
            KeyChange::Delete => Self::new(OP_DELETE, b""),
            KeyChange::Clear => Self::new(OP_CLEAR, b""),
            KeyChange::ClearDatabase => Self::new(OP_CLEAR_DATABASE, b""),
            KeyChange::SwapDatabases { other } => {
                place[0] = other;
                Self::new(OP_SWAP_DATABASES, &place[..1])
            }
            KeyChange::Version(SlotVersion { released, acquired }) => {
                place[..4].copy_from_slice(&released.to_le_bytes());
                place[4..8].copy_from_slice(&acquired.to_le_bytes());
                Self::new(OP_VERSION, &place[..8])
            }
            KeyChange::Bookmark(BookmarkChange::Cover(id)) => {
                place[..8].copy_from_slice(&id.0.to_le_bytes());
                Self::new(OP_COVER, &place[..8])
            }
            KeyChange::Bookmark(BookmarkChange::Set { id, value }) => {
                place[..8].copy_from_slice(&id.0.to_le_bytes());
                Self { value: [&place[..8], value], ..Self::new(OP_BOOKMARK, b"") }
            }
            KeyChange::Marker { copy, piece } => {
                place[..8].copy_from_slice(&copy.to_le_bytes());
                place[8..].copy_from_slice(&piece.to_le_bytes());
                Self::new(OP_MARKER, place)
            }
        }
    }

    const fn of_list(change: list::Change<'a>) -> Self {
        match change {
            list::Change::Push { end: End::Left, value } => Self::new(OP_LIST_PUSH_LEFT, value),
            list::Change::Push { end: End::Right, value } => Self::new(OP_LIST_PUSH_RIGHT, value),
            list::Change::Pop { end: End::Left, count } => {
                Self::new(OP_LIST_POP_LEFT, b"").with_number(count)
            }
            list::Change::Pop { end: End::Right, count } => {
                Self::new(OP_LIST_POP_RIGHT, b"").with_number(count)
            }
            list::Change::Set { index, value } => Self::new(OP_LIST_SET, value).with_number(index),
            list::Change::Insert { index, value } => Self::new(OP_LIST_INSERT, value).with_number(index),
            list::Change::Remove { indices } => Self::new(OP_LIST_REMOVE, indices.bytes()),
        }
    }
}

/// Returns whether an encoded effect with this op has a `u32` field, such as an offset or a count, before its
/// key.
const fn has_number(op: u8) -> bool {
    matches!(
        op,
        OP_WRITE
            | OP_PUT
            | OP_ROOM
            | OP_HASH_SET
            | OP_HASH_SET_EXPIRING
            | OP_LIST_POP_LEFT
            | OP_LIST_POP_RIGHT
            | OP_LIST_SET
            | OP_LIST_INSERT
    )
}

/// Appends the encoding of `effect` to `out`.
pub fn encode(effect: &Effect<'_>, out: &mut Vec<u8>) {
    let mut place = [0; MARKER];
    let Parts { op, expires, number, score, value: [first, second] } = Parts::of(effect.change, &mut place);
    let value_len = first.len() + second.len();
    let mut flags = Flags::empty();
    flags.set(Flags::DB, effect.db != 0);
    flags.set(Flags::EXPIRES, expires.is_some());
    let mut head = [0; HEAD];
    head[0] = op;
    head[1] = flags.bits();
    head[2..4].copy_from_slice(&effect.slot.number().to_le_bytes());
    head[4..8].copy_from_slice(&(effect.key.len() as u32).to_le_bytes());
    head[8..12].copy_from_slice(&(value_len as u32).to_le_bytes());
    out.reserve(HEAD + OPTIONAL_FIELDS_BYTES_MAX + effect.key.len() + value_len);
    let start = out.len();
    out.extend_from_slice(&head);
    if flags.contains(Flags::DB) {
        out.push(effect.db);
    }
    if let Some(expires) = expires {
        out.extend_from_slice(&expires.0.to_le_bytes());
    }
    if let Some(number) = number {
        out.extend_from_slice(&number.to_le_bytes());
    }
    if let Some(score) = score {
        out.extend_from_slice(&score.value().to_le_bytes());
    }
    out.extend_from_slice(effect.key);
    out.extend_from_slice(first);
    out.extend_from_slice(second);
    if let Change::Stream(change) = &effect.change {
        finish(start, out, |out| change.encode(out));
    }
}

/// Appends the value of a stream change, using `encode`. Then fills in the op and the value's length
/// in the effect's header, which begins at `start`.
#[inline(never)]
fn finish(start: usize, out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>) -> u8) {
    let value_at = out.len();
    let op = encode(out);
    let value_len = (out.len() - value_at) as u32;
    out[start] = op;
    out[start + 8..start + HEAD].copy_from_slice(&value_len.to_le_bytes());
}

/// Decodes the effect at the start of `bytes`, and returns it with the remaining bytes.
pub fn decode(bytes: &[u8]) -> Result<(Effect<'_>, &[u8]), DecodeError> {
    let (head, rest) = bytes.split_first_chunk::<HEAD>().ok_or(DecodeError::Short)?;
    let (op, flags) = (head[0], head[1]);
    let number = u16::from_le_bytes([head[2], head[3]]);
    let slot = Slot::new(number).ok_or(DecodeError::Slot(number))?;
    let key_len = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
    let value_len = u32::from_le_bytes([head[8], head[9], head[10], head[11]]) as usize;
    let may_expire = matches!(
        op,
        OP_SET | OP_EXPIRE | OP_PUT | OP_ROOM | OP_HASH_SET_EXPIRING | OP_HASH_EXPIRE | OP_SET_EXPIRE
    );
    let flags = Flags::from_bits(flags)
        .filter(|flags| may_expire || !flags.contains(Flags::EXPIRES))
        .ok_or(DecodeError::Flags(op, flags))?;
    let ([db], rest) = if flags.contains(Flags::DB) { take::<1>(rest)? } else { ([0], rest) };
    let (expires, rest) = if flags.contains(Flags::EXPIRES) {
        let (at, rest) = take::<8>(rest)?;
        (Some(UnixMs(u64::from_le_bytes(at))), rest)
    } else {
        (None, rest)
    };
    let (number, rest) = if has_number(op) { take::<4>(rest)? } else { ([0; 4], rest) };
    let (score, rest) = if op == OP_ZSET_SET { take::<8>(rest)? } else { ([0; 8], rest) };
    let (key, rest) = rest.split_at_checked(key_len).ok_or(DecodeError::Short)?;
    let (value, rest) = rest.split_at_checked(value_len).ok_or(DecodeError::Short)?;
    let between =
        OptionalFields { expires, number: u32::from_le_bytes(number), score: f64::from_le_bytes(score) };
    let change = change(op, &between, value)?;
    Ok((Effect { slot, db, key, change }, rest))
}

/// The optional fields of an encoded effect, between its fixed header and its key.
struct OptionalFields {
    expires: Option<UnixMs>,
    number: u32,
    score: f64,
}

const fn takes_value(op: u8) -> bool {
    !matches!(op, OP_EXPIRE | OP_DELETE | OP_CLEAR | OP_CLEAR_DATABASE | OP_LIST_POP_LEFT | OP_LIST_POP_RIGHT)
}

fn change<'a>(op: u8, between: &OptionalFields, value: &'a [u8]) -> Result<Change<'a>, DecodeError> {
    let &OptionalFields { expires, number, score } = between;
    let refused = DecodeError::Value(op);
    if !takes_value(op) && !value.is_empty() {
        return Err(refused);
    }
    Ok(match op {
        OP_SET => Change::set(value, expires),
        OP_WRITE => Change::write(number, value),
        OP_EXPIRE => Change::expire(expires),
        OP_PROTECT if let [flag @ (0 | 1)] = value => Change::protect(*flag == 1),
        OP_PROTECT => return Err(refused),
        OP_DELETE => Change::DELETE,
        OP_PUT => {
            let kind = Kind::ALL.into_iter().find(|kind| *kind as u32 == number).ok_or(refused)?;
            Change::Key(KeyChange::Put {
                value: EncodedCollection::new(kind, value).ok_or(refused)?,
                expires,
            })
        }
        OP_ROOM => {
            let room = Preallocation {
                value_type: ValueType::from_number(number).ok_or(refused)?,
                size: u32::from_le_bytes(value.try_into().map_err(|_| refused)?),
                expires,
            };
            Change::Key(KeyChange::Preallocate(room.is_bounded().then_some(room).ok_or(refused)?))
        }
        OP_RENAME => Change::Key(KeyChange::Rename { to: value }),
        OP_CLEAR => Change::Key(KeyChange::Clear),
        OP_CLEAR_DATABASE => Change::Key(KeyChange::ClearDatabase),
        OP_SWAP_DATABASES => Change::Key(KeyChange::SwapDatabases {
            other: u8::from_le_bytes(value.try_into().map_err(|_| refused)?),
        }),
        OP_VERSION => {
            let ([released, acquired], []) = value.as_chunks() else { return Err(refused) };
            let (released, acquired) = (u32::from_le_bytes(*released), u32::from_le_bytes(*acquired));
            Change::Key(KeyChange::Version(SlotVersion { released, acquired }))
        }
        OP_COVER | OP_BOOKMARK => Change::Key(KeyChange::Bookmark(bookmark(op, value).ok_or(refused)?)),
        OP_MARKER => Change::Key(marker(value)?),
        OP_HASH_SET => {
            let (field, value) = value.split_at_checked(number as usize).ok_or(refused)?;
            Change::Hash(hash::Change::Set { field, value })
        }
        OP_HASH_SET_EXPIRING => {
            let (field, value) = value.split_at_checked(number as usize).ok_or(refused)?;
            Change::Hash(hash::Change::SetExpiring { field, value, at: expires.ok_or(refused)? })
        }
        OP_HASH_EXPIRE => Change::Hash(hash::Change::Expire { field: value, at: expires }),
        OP_HASH_DELETE => Change::Hash(hash::Change::Delete { field: value }),
        OP_LIST_PUSH_LEFT => Change::List(list::Change::Push { end: End::Left, value }),
        OP_LIST_PUSH_RIGHT => Change::List(list::Change::Push { end: End::Right, value }),
        OP_LIST_POP_LEFT => Change::List(list::Change::Pop { end: End::Left, count: number }),
        OP_LIST_POP_RIGHT => Change::List(list::Change::Pop { end: End::Right, count: number }),
        OP_LIST_SET => Change::List(list::Change::Set { index: number, value }),
        OP_LIST_INSERT => Change::List(list::Change::Insert { index: number, value }),
        OP_LIST_REMOVE => Change::List(list::Change::Remove { indices: Indices::new(value).ok_or(refused)? }),
        OP_SET_ADD => Change::Set(set::Change::Add { member: value }),
        OP_SET_REMOVE => Change::Set(set::Change::Remove { member: value }),
        OP_SET_EXPIRE => Change::Set(set::Change::Expire { member: value, at: expires }),
        OP_ZSET_SET => {
            let score = Score::new(score).ok_or(refused)?;
            Change::Zset(zset::Change::Set { member: value, score })
        }
        OP_ZSET_REMOVE => Change::Zset(zset::Change::Remove { member: value }),
        _ if stream::OPS.contains(&op) => Change::Stream(stream::Change::decode(op, value).ok_or(refused)?),
        _ => Change::Registered(registered_change(op, value)?),
    })
}

fn registered_change(op: u8, bytes: &[u8]) -> Result<AnyChange<'_>, DecodeError> {
    let change = AnyChange { data_type: registered::by_op(op).ok_or(DecodeError::Op(op))?, op, bytes };
    change.is_valid().then_some(change).ok_or(DecodeError::Value(op))
}

fn bookmark(op: u8, value: &[u8]) -> Option<BookmarkChange<'_>> {
    let (id, value) = value.split_first_chunk()?;
    let id = BookmarkId(u64::from_le_bytes(*id));
    match op {
        OP_COVER => value.is_empty().then_some(BookmarkChange::Cover(id)),
        _ => Some(BookmarkChange::Set { id, value }),
    }
}

fn marker(value: &[u8]) -> Result<KeyChange<'static>, DecodeError> {
    let (copy, piece) = take::<8>(value).map_err(|_| DecodeError::Value(OP_MARKER))?;
    let piece = piece.try_into().map_err(|_| DecodeError::Value(OP_MARKER))?;
    Ok(KeyChange::Marker { copy: u64::from_le_bytes(copy), piece: u64::from_le_bytes(piece) })
}

fn take<const N: usize>(bytes: &[u8]) -> Result<([u8; N], &[u8]), DecodeError> {
    bytes.split_first_chunk::<N>().map(|(taken, rest)| (*taken, rest)).ok_or(DecodeError::Short)
}

#[cfg(test)]
mod tests;
