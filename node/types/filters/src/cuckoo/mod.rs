//! Cuckoo filters. An item is a one-byte fingerprint in one of its two buckets of some layer. A zero byte is
//! a free slot. A filter adds a layer when an item finds no slot, and drops layers after enough deletions.

mod change;
mod commands;
mod compaction;
mod data_type;
mod filter;
mod header;
mod placement;
mod rdb;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use filter::Cuckoo;
pub(crate) use rows::ROWS;

/// A filter with this many layers refuses commands that add items. It is Redis' default for
/// `cf-max-expansions`.
const LAYERS_FOR_ADDING_MAX: u16 = 32;
