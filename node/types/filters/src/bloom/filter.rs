//! A Bloom filter: its lookups, the decision where an item goes, and the application of changes.

use super::change::Change;
use super::header::{self, Header};
use super::shape::{Hash, Settings, Shape};
use crate::layers::{Layer, Layers, TooLarge};
use capstan_node_datatype::Done;

/// A Bloom filter. Only a blank one has no layers.
#[derive(Debug, Clone)]
pub(crate) struct Bloom {
    pub(super) settings: Settings,
    pub(super) layers: Layers<Shape>,
}

/// What adding an item takes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Addition {
    /// The filter already reports the item as present.
    Present,
    /// The item goes into `layer`, which then has `items`.
    Fits { layer: u16, items: u64 },
    /// The item goes into a new layer.
    Grows { layer: u16, shape: Shape },
    /// The filter has reached its capacity, and does not scale.
    Full,
}

fn is_in_any(layers: &[Layer<Shape>], hash: Hash) -> bool {
    layers.iter().rev().any(|layer| layer.info.bits_of(hash).all(|(at, mask)| layer.bytes[at] & mask != 0))
}

impl Bloom {
    pub(super) const BLANK: Self = Self { settings: Settings::scaling(0), layers: Layers::new() };

    fn from_header(header: &[u8]) -> Option<Self> {
        let (Header { settings, shapes, .. }, mut layers) = (Header::decode(header).ok()?, Layers::new());
        shapes.into_iter().try_for_each(|shape| layers.push_zeros(shape, shape.bytes())).ok()?;
        Some(Self { settings, layers })
    }

    pub(super) fn header(&self) -> Vec<u8> {
        header::encode(self.settings, self.shapes())
    }

    pub(super) fn shapes(&self) -> impl ExactSizeIterator<Item = &Shape> + Clone {
        self.layers.all().iter().map(|layer| &layer.info)
    }

    pub(super) fn items(&self) -> u64 {
        header::total_items(self.shapes())
    }

    pub(super) fn contains(&self, item: &[u8]) -> bool {
        is_in_any(self.layers.all(), self.settings.hash(item))
    }

    pub(super) fn plan_addition(&self, item: &[u8]) -> Result<Addition, TooLarge> {
        let Some((Layer { info: last, bytes }, older)) = self.layers.all().split_last() else {
            return Ok(Addition::Full);
        };
        let (hash, layer) = (self.settings.hash(item), older.len() as u16);
        // An addition needs all these bytes. Without an early exit, the processor fetches them in parallel.
        let missing_bits = last.bits_of(hash).fold(0, |missing, (at, mask)| missing | mask & !bytes[at]);
        if is_in_any(older, hash) || missing_bits == 0 {
            Ok(Addition::Present)
        } else if last.items < last.capacity {
            Ok(Addition::Fits { layer, items: last.items + 1 })
        } else if self.settings.is_scaling() {
            let shape = self.settings.layer_after(last)?;
            self.layers.size().with_layer(shape.bytes())?;
            Ok(Addition::Grows { layer: layer + 1, shape })
        } else {
            Ok(Addition::Full)
        }
    }

    pub(super) fn apply(&mut self, change: Change<'_>) -> Done {
        let done = match change {
            Change::Create { header } => Self::from_header(header).map(|filter| {
                *self = filter;
                Done::Added
            }),
            Change::Chunk { position, bytes } => self.layers.write(position, bytes).then_some(Done::Changed),
            Change::Grow { layer, shape } => {
                let is_next = layer > 0 && usize::from(layer) == self.layers.count();
                (is_next && self.layers.push_zeros(shape, shape.bytes()).is_ok()).then_some(Done::Changed)
            }
            Change::Add { layer, items, item } => self.layers.get_mut(layer.into()).map(|(shape, bitmap)| {
                shape.bits_of(self.settings.hash(item)).for_each(|(at, mask)| bitmap[at] |= mask);
                shape.items = items;
                Done::Added
            }),
        };
        done.unwrap_or(Done::Nothing)
    }
}
