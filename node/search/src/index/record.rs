//! Everything that an index stores about one key, in one allocation.

use super::table::Named;
use crate::packed;
use crate::query::QueryVector;
use crate::scorer::TextSize;
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_datatype::memory::allocation_size;

/// The expiry of a key that has none.
pub(super) const NEVER: UnixMs = UnixMs(u64::MAX);

#[derive(Debug)]
pub(super) struct Record {
    /// Packed strings: the key, and then the values and the sort text of each field. They are as in a
    /// [`crate::Document`], except that ids stand for words and tags.
    pub(super) bytes: Box<[u8]>,
    pub(super) slot: Slot,
    pub(super) expires: UnixMs,
    /// The parts of a [`TextSize`], which fill the padding here.
    pub(super) text_length: u32,
    pub(super) frequency_max: u16,
}

impl Default for Record {
    fn default() -> Self {
        Self {
            bytes: Box::default(),
            slot: Slot::of_key(b""),
            expires: NEVER,
            text_length: 0,
            frequency_max: 0,
        }
    }
}

impl Named for Record {
    #[inline]
    fn name(&self) -> &[u8] {
        self.string(0)
    }
}

impl Record {
    #[inline]
    fn string(&self, position: usize) -> &[u8] {
        packed::strings(&self.bytes).nth(position).unwrap_or_default()
    }

    pub(super) fn values(&self, field: usize) -> &[u8] {
        self.string(1 + 2 * field)
    }

    /// Returns the values of each field, and then empty values without end.
    pub(super) fn all_values(&self) -> impl Iterator<Item = &[u8]> {
        packed::strings(&self.bytes).skip(1).step_by(2).chain(std::iter::repeat(&[][..]))
    }

    pub(super) const fn text_size(&self) -> TextSize {
        TextSize { length: self.text_length, frequency_max: self.frequency_max }
    }

    pub(super) fn sort_text(&self, field: usize) -> Option<&[u8]> {
        packed::strings(self.string(2 + 2 * field)).next()
    }

    /// Returns the distance of the record's nearest vector, if that is within the radius of `query`.
    pub(super) fn distance(&self, query: &QueryVector) -> Option<f32> {
        let vectors = self.values(query.field).chunks_exact(query.prepared.len());
        let nearest = vectors.map(|vector| query.metric.distance(vector, &query.prepared)).reduce(f32::min);
        nearest.filter(|distance| *distance <= query.radius)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        allocation_size(self.bytes.len())
    }
}
