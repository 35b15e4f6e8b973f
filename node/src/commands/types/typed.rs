//! Typed views of a looked-up entry. Each function returns `None` for a missing key, and WRONGTYPE for a
//! value of another type.

use capstan_node_resp::Error;
use capstan_node_store::Entry;
use capstan_node_store::object::{Collection, Hash, List, Set, Value, Zset, hash, list, set, zset};
use capstan_proto::env::UnixMs;

/// Returns the entry's value as a string.
#[inline]
pub(crate) fn text(found: Option<&Entry>) -> Result<Option<&[u8]>, Error> {
    match found {
        Some(entry) => entry.text().map(Some).ok_or(Error::WrongType),
        None => Ok(None),
    }
}

/// Returns the entry's value as a collection of type `T`.
#[inline]
fn of<T: Collection>(found: Option<&Entry>) -> Result<Option<T::View<'_>>, Error> {
    match found {
        Some(entry) => T::of(Value::of(entry)).map(Some).ok_or(Error::WrongType),
        None => Ok(None),
    }
}

#[inline]
pub(crate) fn hash(found: Option<&Entry>) -> Result<Option<hash::View<'_>>, Error> {
    of::<Hash>(found)
}

#[inline]
pub(crate) fn list(found: Option<&Entry>) -> Result<Option<list::View<'_>>, Error> {
    of::<List>(found)
}

/// Returns the members that have not expired at `now`.
#[inline]
pub(crate) fn set(found: Option<&Entry>, now: UnixMs) -> Result<Option<set::View<'_>>, Error> {
    Ok(of::<Set>(found)?.map(|set| set.at(now)))
}

#[inline]
pub(crate) fn zset(found: Option<&Entry>) -> Result<Option<zset::View<'_>>, Error> {
    of::<Zset>(found)
}
