//! What was found as a value of the type that a command works on, or WRONGTYPE.

use crate::resp::Error;
use crate::store::Entry;
use crate::store::object::{Collection, Hash, List, Set, Value, Zset, hash, list, set, zset};

/// As a string.
#[inline]
pub(crate) fn text(found: Option<&Entry>) -> Result<Option<&[u8]>, Error> {
    match found {
        Some(entry) => entry.text().map(Some).ok_or(Error::WrongType),
        None => Ok(None),
    }
}

/// As a collection of a type.
#[inline]
fn of<T: Collection>(found: Option<&Entry>) -> Result<Option<T::View<'_>>, Error> {
    match found {
        Some(entry) => T::of(Value::of(entry)).map(Some).ok_or(Error::WrongType),
        None => Ok(None),
    }
}

/// As a hash.
#[inline]
pub(crate) fn hash(found: Option<&Entry>) -> Result<Option<hash::View<'_>>, Error> {
    of::<Hash>(found)
}

/// As a list.
#[inline]
pub(crate) fn list(found: Option<&Entry>) -> Result<Option<list::View<'_>>, Error> {
    of::<List>(found)
}

/// As a set.
#[inline]
pub(crate) fn set(found: Option<&Entry>) -> Result<Option<set::View<'_>>, Error> {
    of::<Set>(found)
}

/// As a sorted set.
#[inline]
pub(crate) fn zset(found: Option<&Entry>) -> Result<Option<zset::View<'_>>, Error> {
    of::<Zset>(found)
}
