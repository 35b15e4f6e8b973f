//! The RDB encoding of streams: types 15, 19, 21, 26 and 27, each of which adds to the one before.
//!
//! ```text
//! nodes:      count, each: first ID (a text of 16 bytes), listpack
//! counters:   length, last ID, [19: first ID, highest deleted ID, entries added]
//! groups:     count, each: name, last ID, [19: entries read], pending, consumers, [27: IDs without an owner]
//! pending:    count, each: raw ID, delivery time, delivery count
//! consumers:  count, each: name, seen time, [21: active time], raw IDs
//! [26:        seconds, tokens per producer, producers with their tokens, tokens added, duplicates]
//!
//! listpack:   live entries, deleted entries, number of names, names, 0, entries
//! entry:      flags, ms and seq as differences from the first ID, [own names: their number], texts, number of items
//! ```

pub(super) mod activity;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use read::read;
pub(super) use write::{oldest_form, write};

/// Entry flags: the entry was deleted; the entry uses the field names of its node.
const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;
/// In an encoded stream, stands for a group's unknown count of entries read, and for the active time of a
/// consumer that was never active.
const NONE: u64 = u64::MAX;
