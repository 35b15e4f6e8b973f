//! The header of CF.SCANDUMP, which describes a cuckoo filter without its fingerprints. Effects use it too.
//!
//! All numbers are little-endian: the items, buckets, deletions and layers (u64), and then the bucket size,
//! maximum iterations and expansion (u16).

use crate::layers::{BadHeader, Size, TooLarge};
use capstan_node_datatype::rdb::input::Input;

/// The settings of a filter, which never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    /// The number of buckets in the first layer.
    pub(super) buckets: u64,
    /// The number of slots in a bucket.
    pub(super) bucket_size: u8,
    /// Maximum number of fingerprints that are displaced to make room for an item.
    pub(super) iterations_max: u16,
    /// The ratio of a layer's size to that of the layer before it, or 0 if the filter does not grow.
    pub(super) expansion: u16,
}

impl Settings {
    /// Returns the size of the layer with the given index. It saturates at `u64::MAX`, which the size
    /// check refuses.
    pub(super) fn layer_bytes(self, index: u16) -> u64 {
        let growth = u64::from(self.expansion).saturating_pow(index.into());
        self.buckets.saturating_mul(growth).saturating_mul(self.bucket_size.into())
    }
}

/// The numbers of a filter that change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(super) layers: u16,
    /// The number of items. LOADCHUNK can make it disagree with the fingerprints, so it wraps as in Redis.
    pub(super) items: u64,
    /// The number of deletions since the last compaction.
    pub(super) deletions: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) settings: Settings,
    pub(super) counts: Counts,
}

impl Header {
    /// Checks the numbers of a header, which are in the order of [`Self::encode`].
    pub(super) fn from_numbers(numbers: [u64; 7]) -> Result<Self, BadHeader> {
        let [items, buckets, deletions, layers, bucket_size, iterations_max, expansion] = numbers;
        let (Ok(bucket_size @ 1..), Ok(iterations_max @ 1..), Ok(expansion), Ok(layers @ 1..)) = (
            u8::try_from(bucket_size),
            u16::try_from(iterations_max),
            u16::try_from(expansion),
            u16::try_from(layers),
        ) else {
            return Err(BadHeader::Malformed);
        };
        // A fingerprint's other bucket can be computed only if the number of buckets is a power of two.
        if !buckets.is_power_of_two() || !(expansion.is_power_of_two() || expansion == 0 && layers == 1) {
            return Err(BadHeader::Malformed);
        }
        let settings = Settings { buckets, bucket_size, iterations_max, expansion };
        let header = Self { settings, counts: Counts { layers, items, deletions } };
        header.size()?;
        Ok(header)
    }

    pub(super) fn size(self) -> Result<Size, TooLarge> {
        (0..self.counts.layers)
            .try_fold(Size::default(), |size, index| size.with_layer(self.settings.layer_bytes(index)))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, BadHeader> {
        let (mut input, mut numbers) = (Input::new(bytes), [0; 7]);
        for number in &mut numbers[..4] {
            *number = u64::from_le_bytes(input.array()?);
        }
        for number in &mut numbers[4..] {
            *number = u16::from_le_bytes(input.array()?).into();
        }
        if input.rest().is_empty() { Self::from_numbers(numbers) } else { Err(BadHeader::Malformed) }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let Self { settings, counts } = self;
        let wide =
            [counts.items, settings.buckets, counts.deletions, counts.layers.into()].map(u64::to_le_bytes);
        let narrow =
            [settings.bucket_size.into(), settings.iterations_max, settings.expansion].map(u16::to_le_bytes);
        [wide.as_flattened(), narrow.as_flattened()].concat()
    }
}
