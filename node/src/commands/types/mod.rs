//! The commands of each data type, and the parsers and iterators that they share.
//!
//! These commands get a [`DataCtx`](super::DataCtx), which gives no access to the node or the session.

pub(crate) mod bitmap;
pub(crate) mod cursor;
pub(crate) mod deadline;
mod decimal;
mod expiring;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
mod iterate;
pub(crate) mod list;
mod sample;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
mod timeout;
pub(crate) mod typed;
pub(crate) mod zset;

/// Returns the room to reserve for the union of collections with the given `lengths`: at most twice what it needs.
fn union_capacity(lengths: impl Iterator<Item = usize>) -> usize {
    let (sum, largest) = lengths.fold((0, 0), |(sum, largest), len| (sum + len, len.max(largest)));
    sum.min(2 * largest)
}
