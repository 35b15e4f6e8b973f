//! The effects on a Bloom filter. They are a stored format, and all numbers are little-endian.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 96 | `Create` | A header (see [`super::header`]) |
//! | 97 | `Chunk` | The position (u64), then the bytes |
//! | 98 | `Grow` | The layer's index (u16), then its shape as in a header |
//! | 99 | `Add` | The layer's index (u16), its new number of items (u64), then the item |
//!
//! None of them depends on the bitmaps, so they apply to a half-copied filter. `Grow` states the shape, so
//! that a replica need not compute a logarithm, whose last digit could differ between machines.

use super::header;
use super::shape::Shape;
use capstan_node_datatype::rdb::input::Input;

const CREATE: u8 = 96;
const CHUNK: u8 = 97;
const GROW: u8 = 98;
const ADD: u8 = 99;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Change<'a> {
    /// Replaces the value with a filter whose bitmaps are all zero.
    Create { header: &'a [u8] },
    /// Overwrites a part of one bitmap.
    Chunk { position: u64, bytes: &'a [u8] },
    /// Adds a layer, if `layer` is the next index.
    Grow { layer: u16, shape: Shape },
    /// Sets the bits of `item` in a layer, and the layer's number of items.
    Add { layer: u16, items: u64, item: &'a [u8] },
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create { header } => {
                out.extend_from_slice(header);
                CREATE
            }
            Self::Chunk { position, bytes } => {
                out.extend_from_slice(&position.to_le_bytes());
                out.extend_from_slice(bytes);
                CHUNK
            }
            Self::Grow { layer, shape } => {
                out.extend_from_slice(&layer.to_le_bytes());
                header::encode_shape(&shape, out);
                GROW
            }
            Self::Add { layer, items, item } => {
                out.reserve(size_of_val(&layer) + size_of_val(&items) + item.len());
                out.extend_from_slice(&layer.to_le_bytes());
                out.extend_from_slice(&items.to_le_bytes());
                out.extend_from_slice(item);
                ADD
            }
        }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        match op {
            CREATE => Some(Self::Create { header: bytes }),
            CHUNK => {
                Some(Self::Chunk { position: u64::from_le_bytes(input.array().ok()?), bytes: input.rest() })
            }
            GROW => {
                let layer = u16::from_le_bytes(input.array().ok()?);
                let shape = header::decode_shape(&mut input).ok()?;
                input.rest().is_empty().then_some(Self::Grow { layer, shape })
            }
            ADD => Some(Self::Add {
                layer: u16::from_le_bytes(input.array().ok()?),
                items: u64::from_le_bytes(input.array().ok()?),
                item: input.rest(),
            }),
            _ => None,
        }
    }
}
