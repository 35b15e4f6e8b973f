//! The RDB form of a top-k sketch: k, width, depth, decay, the buckets, the heap, and k items that each end
//! with a NUL.
//!
//! An entry of the heap is six little-endian u32: the fingerprint, the item's length, two halves of a
//! meaningless address, the count, and padding.

use super::heap::Heap;
use super::sketch::{K_MAX, Settings, TopK};
use crate::grid::{Grid, Shape};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{Foreign, FormatError, module};

const ENTRY_WORDS: usize = 6;

pub(super) fn write(sketch: &TopK, out: &mut Vec<u8>) {
    let entries = sketch.heap.entries();
    module::write_unsigned(out, entries.len() as u64);
    sketch.buckets.shape().write_rdb(out);
    module::write_double(out, sketch.decay);
    sketch.buckets.write_rdb(out);
    let words =
        entries.iter().flat_map(|entry| [entry.fingerprint, entry.item.len() as u32, 0, 0, entry.count, 0]);
    module::write_text(out, &words.flat_map(u32::to_le_bytes).collect::<Vec<u8>>());
    for entry in entries {
        module::write_text(out, &[&entry.item[..], &[0]].concat());
    }
}

pub(super) fn read(input: &mut Input<'_>) -> Result<TopK, FormatError> {
    let k = module::read_unsigned(input)?;
    if k > K_MAX {
        return Err(FormatError::Foreign(Foreign::Unsupported("a top-k sketch of more than 1000000 items")));
    }
    let settings = Settings::new(k, Shape::read_rdb(input)?, module::read_double(input)?);
    let Settings { k, shape, decay } =
        settings.ok_or(FormatError::Corrupt("invalid k or decay of a top-k sketch"))?;
    let buckets = Grid::read_rdb(input, shape)?;
    let entries = module::read_text(input)?;
    if entries.len() != k * ENTRY_WORDS * size_of::<u32>() {
        return Err(FormatError::Corrupt("the heap of a top-k sketch does not have k entries"));
    }
    let mut heap = Heap::vacant(k);
    for (index, words) in entries.as_chunks().0.as_chunks::<ENTRY_WORDS>().0.iter().enumerate() {
        // The length is not checked, because Redis writes an item only up to its first NUL.
        let [fingerprint, _, _, _, count, _] = words.map(u32::from_le_bytes);
        let text = module::read_text(input)?;
        let item =
            text.strip_suffix(&[0]).ok_or(FormatError::Corrupt("an item of a top-k sketch lacks its NUL"))?;
        heap.set(index, fingerprint, count, item);
    }
    Ok(TopK { decay, buckets, heap })
}
