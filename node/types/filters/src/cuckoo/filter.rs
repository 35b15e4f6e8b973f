//! A cuckoo filter: its lookups, and the application of changes.

use super::change::{Cause, Change, Slot, Write};
use super::header::{Counts, Header, Settings};
use crate::layers::Layers;
use capstan_node_datatype::Done;

/// The content of a free slot.
pub(super) const FREE: u8 = 0;
/// Spreads a fingerprint over the bits of a bucket's number.
const FINGERPRINT_MULTIPLIER: u64 = 0x5bd1_e995;

/// A fingerprint, and one of its two buckets.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) fingerprint: u8,
    /// The bucket's number, of which each layer uses as many low bits as it needs.
    pub(super) bucket: u64,
}

impl Entry {
    pub(super) fn of(item: &[u8]) -> Self {
        let hash = murmur2::murmur64a(item, 0);
        Self { fingerprint: (hash % 255 + 1) as u8, bucket: hash }
    }

    pub(super) const fn other_bucket(self) -> u64 {
        self.bucket ^ (self.fingerprint as u64 * FINGERPRINT_MULTIPLIER)
    }
}

/// What a layer records besides its slots.
#[derive(Debug, Clone, Copy)]
pub(super) struct Buckets {
    /// The number of buckets, which is a power of two.
    pub(super) count: u64,
}

/// A cuckoo filter. Only a blank one has no layers.
#[derive(Debug, Clone)]
pub(crate) struct Cuckoo {
    pub(super) settings: Settings,
    items: u64,
    deletions: u64,
    pub(super) layers: Layers<Buckets>,
}

impl Cuckoo {
    pub(super) const BLANK: Self = Self::without_layers(Header {
        settings: Settings { buckets: 1, bucket_size: 1, iterations_max: 1, expansion: 0 },
        counts: Counts { layers: 0, items: 0, deletions: 0 },
    });

    /// Returns a filter to which the caller adds the layers that `header` announces.
    pub(super) const fn without_layers(Header { settings, counts }: Header) -> Self {
        Self { settings, items: counts.items, deletions: counts.deletions, layers: Layers::new() }
    }

    pub(super) const fn counts(&self) -> Counts {
        Counts { layers: self.layers.count() as u16, items: self.items, deletions: self.deletions }
    }

    pub(super) const fn header(&self) -> Header {
        Header { settings: self.settings, counts: self.counts() }
    }

    /// Returns the offset and the slots of a bucket.
    pub(super) fn bucket(&self, layer: u16, bucket: u64) -> (usize, &[u8]) {
        let (layer, size) = (&self.layers.all()[usize::from(layer)], usize::from(self.settings.bucket_size));
        let offset = (bucket & (layer.info.count - 1)) as usize * size;
        (offset, &layer.bytes[offset..offset + size])
    }

    /// Returns the slots of a bucket that hold `content`.
    pub(super) fn slots_with(&self, content: u8, layer: u16, bucket: u64) -> impl Iterator<Item = Slot> {
        let (first, slots) = self.bucket(layer, bucket);
        let found = slots.iter().zip(first as u32..).filter(move |(held, _)| **held == content);
        found.map(move |(_, offset)| Slot { layer, offset })
    }

    /// Returns the slots that hold `content` in both buckets of `entry`, for each of `layers` in turn.
    pub(super) fn search(
        &self,
        content: u8,
        entry: Entry,
        layers: impl Iterator<Item = u16>,
    ) -> impl Iterator<Item = Slot> {
        let buckets = layers.flat_map(move |layer| [(layer, entry.bucket), (layer, entry.other_bucket())]);
        buckets.flat_map(move |(layer, bucket)| self.slots_with(content, layer, bucket))
    }

    /// Returns the slots with the fingerprint of `entry`, newest layer first. As in Redis, a slot appears
    /// twice if the two buckets are the same.
    pub(super) fn matches(&self, entry: Entry) -> impl Iterator<Item = Slot> {
        self.search(entry.fingerprint, entry, (0..self.counts().layers).rev())
    }

    pub(super) fn contains(&self, entry: Entry) -> bool {
        self.matches(entry).any(|_| true)
    }

    pub(super) fn apply(&mut self, change: Change<'_>) -> Done {
        let done = match change {
            Change::Create { header } => self.create(header).map(|()| Done::Added),
            Change::Chunk { position, bytes } => self.layers.write(position, bytes).then_some(Done::Changed),
            Change::Update { cause, counts, writes, .. } => {
                self.update(counts, writes).map(|()| match cause {
                    Cause::Add => Done::Added,
                    Cause::Delete => Done::Removed,
                    Cause::Compact | Cause::CompactionStep => Done::Changed,
                })
            }
        };
        done.unwrap_or(Done::Nothing)
    }

    fn create(&mut self, header: &[u8]) -> Option<()> {
        let header = Header::decode(header).ok()?;
        *self = Self::without_layers(header);
        (0..header.counts.layers).try_for_each(|_| self.grow())
    }

    fn grow(&mut self) -> Option<()> {
        let bytes = Some(self.settings.layer_bytes(self.counts().layers)).filter(|bytes| *bytes > 0)?;
        self.layers.push_zeros(Buckets { count: bytes / u64::from(self.settings.bucket_size) }, bytes).ok()
    }

    fn update(&mut self, counts: Counts, writes: &[Write]) -> Option<()> {
        let layers = self.counts().layers;
        if layers == 0 || counts.layers == 0 || counts.layers.abs_diff(layers) > 1 {
            return None;
        }
        if counts.layers > layers {
            self.grow()?;
        } else if counts.layers < layers {
            self.layers.pop();
        }
        (self.items, self.deletions) = (counts.items, counts.deletions);
        for (slot, fingerprint) in writes.iter().copied().map(Slot::decode) {
            let slots = self.layers.get_mut(slot.layer.into()).map(|(_, slots)| slots);
            if let Some(held) = slots.and_then(|slots| slots.get_mut(slot.offset as usize)) {
                *held = fingerprint;
            }
        }
        Some(())
    }
}
