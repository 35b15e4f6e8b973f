//! Estimates what compression would save, from a sample of the stored keys.

use super::content::Addition;
use super::sample::{Sample, compressible_value};
use crate::lanes::Lanes;
use capstan_base::slot::{SLOTS, Slot};

/// The most entries that are read from one slot, and from all slots.
const SLOT_ENTRIES_MAX: usize = 4096;
const ENTRIES_MAX: usize = 200_000;
/// Odd, and about `SLOTS` divided by the golden ratio, so that the first slots in this order lie in all ranges.
const SLOT_STRIDE: u16 = 10_125;

impl Lanes {
    /// Returns about how many bytes compression would save in the slots that this node serves, after subtracting the
    /// dictionary. Blocking.
    #[must_use]
    pub fn estimate_compression(&self) -> usize {
        let (mut sample, mut entries_left) = (Sample::default(), ENTRIES_MAX);
        let (mut total_bytes, mut read_bytes, mut compressible_bytes) = (0, 0, 0);
        for slot in (0..SLOTS).filter_map(|number| Slot::new(number.wrapping_mul(SLOT_STRIDE) % SLOTS)) {
            let lane = self.lock(self.of(slot));
            let Some(table) = Some(lane.slot(slot)).filter(|table| table.access().is_served()) else {
                continue;
            };
            total_bytes += table.bytes();
            for entry in table.entries().take(entries_left.min(SLOT_ENTRIES_MAX)) {
                if sample.is_full() {
                    break;
                }
                (entries_left, read_bytes) = (entries_left - 1, read_bytes + entry.allocated());
                if let Some(value) = entry.plain().and_then(compressible_value) {
                    compressible_bytes += value.len();
                    sample.add(value);
                }
            }
        }
        if !sample.is_usable() {
            return 0;
        }
        let sample = sample.split();
        let content = sample.text_to_add(&[], Addition::FrequentText);
        let Some(compressor) = content.and_then(|content| sample.train_tables(content)) else {
            return 0;
        };
        let saved_share =
            (1.0 - sample.ratio_with(&compressor)) * compressible_bytes as f64 / read_bytes as f64;
        ((saved_share * total_bytes as f64) as usize)
            .saturating_sub(compressor.bytes() + compressor.dictionary.bytes())
    }
}
