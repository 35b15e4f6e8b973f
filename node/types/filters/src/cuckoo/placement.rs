//! Decides where a new fingerprint goes. It makes Redis' choices, which use no randomness.

use super::change::{Slot, Write};
use super::filter::{Cuckoo, Entry, FREE};
use crate::layers::TooLarge;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) enum Placement {
    /// One of the item's buckets has a free slot.
    Free(Write),
    /// Other fingerprints move to make room.
    Displacing(Vec<Write>),
    /// The item goes into a new layer of `bytes`.
    Growing { write: Write, bytes: usize },
    /// There is no room, and the filter does not grow.
    Full,
}

pub(super) fn place(filter: &Cuckoo, entry: Entry) -> Result<Placement, TooLarge> {
    let (settings, layers) = (filter.settings, filter.counts().layers);
    if let Some(slot) = filter.search(FREE, entry, (0..layers).rev()).next() {
        return Ok(Placement::Free(slot.write(entry.fingerprint)));
    }
    if let Some(writes) = layers.checked_sub(1).and_then(|newest| displace(filter, newest, entry)) {
        return Ok(Placement::Displacing(writes));
    }
    if settings.expansion == 0 {
        return Ok(Placement::Full);
    }
    let (bytes, bucket_size) = (settings.layer_bytes(layers), u64::from(settings.bucket_size));
    filter.layers.size().with_layer(bytes)?;
    let slot = Slot { layer: layers, offset: (entry.bucket % (bytes / bucket_size) * bucket_size) as u32 };
    Ok(Placement::Growing { write: slot.write(entry.fingerprint), bytes: bytes as usize })
}

/// Puts `entry` into its full bucket, and moves the fingerprint that it replaces to that one's other bucket,
/// and so on. Returns the writes if the chain reaches a free slot in time.
fn displace(filter: &Cuckoo, layer: u16, mut entry: Entry) -> Option<Vec<Write>> {
    // The chain can return to a slot that it has already written.
    let mut written = BTreeMap::new();
    for iteration in 0..usize::from(filter.settings.iterations_max) {
        let (first, slots) = filter.bucket(layer, entry.bucket);
        let victim = iteration % slots.len();
        let slot = Slot { layer, offset: (first + victim) as u32 };
        entry.fingerprint = written.insert(slot, entry.fingerprint).unwrap_or(slots[victim]);
        entry.bucket = entry.other_bucket();
        if let Some(free) = filter.slots_with(FREE, layer, entry.bucket).next() {
            written.insert(free, entry.fingerprint);
            return Some(written.into_iter().map(|(slot, fingerprint)| slot.write(fingerprint)).collect());
        }
    }
    None
}
