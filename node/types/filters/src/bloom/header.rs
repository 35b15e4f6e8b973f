//! The header of BF.SCANDUMP, which describes a Bloom filter without its bitmaps. Effects use it too.
//!
//! All numbers are little-endian. The header has the items (u64), the layers (u32), the options (u32) and the
//! expansion (u32). Each layer follows with its bytes, bits and items (u64), error rate and bits per item
//! (f64), hashes (u32), capacity (u64) and `log2_bits` (u8).

use super::shape::{Settings, Shape};
use crate::layers::{BadHeader, Size};
use capstan_node_datatype::rdb::input::Input;

#[derive(Debug)]
pub(super) struct Header {
    pub(super) settings: Settings,
    pub(super) shapes: Vec<Shape>,
    pub(super) size: Size,
}

impl Header {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, BadHeader> {
        let mut input = Input::new(bytes);
        let items = u64::from_le_bytes(input.array()?);
        let mut number = || input.array().map(u32::from_le_bytes);
        let (layers, settings) = (number()?, Settings { options: number()?, expansion: number()? });
        let (mut shapes, mut size) = (Vec::new(), Size::default());
        for _ in 0..layers {
            let shape = decode_shape(&mut input)?;
            size = size.with_layer(shape.bytes())?;
            shapes.push(shape);
        }
        if layers == 0 || !input.rest().is_empty() || !settings.is_valid() || items != total_items(&shapes) {
            return Err(BadHeader::Malformed);
        }
        Ok(Self { settings, shapes, size })
    }
}

pub(super) fn total_items<'a>(shapes: impl IntoIterator<Item = &'a Shape>) -> u64 {
    shapes.into_iter().fold(0, |sum, shape| sum.wrapping_add(shape.items))
}

pub(super) fn encode<'a>(
    settings: Settings,
    shapes: impl ExactSizeIterator<Item = &'a Shape> + Clone,
) -> Vec<u8> {
    let mut out = total_items(shapes.clone()).to_le_bytes().to_vec();
    out.extend(
        [shapes.len() as u32, settings.options, settings.expansion].map(u32::to_le_bytes).as_flattened(),
    );
    shapes.for_each(|shape| encode_shape(shape, &mut out));
    out
}

pub(super) fn encode_shape(shape: &Shape, out: &mut Vec<u8>) {
    out.extend([shape.bytes(), shape.bits, shape.items].map(u64::to_le_bytes).as_flattened());
    out.extend([shape.error_rate, shape.bits_per_item].map(f64::to_le_bytes).as_flattened());
    out.extend(shape.hashes.to_le_bytes());
    out.extend(shape.capacity.to_le_bytes());
    out.push(shape.log2_bits);
}

pub(super) fn decode_shape(input: &mut Input<'_>) -> Result<Shape, BadHeader> {
    let bytes = u64::from_le_bytes(input.array()?);
    let shape = Shape {
        bits: u64::from_le_bytes(input.array()?),
        items: u64::from_le_bytes(input.array()?),
        error_rate: f64::from_le_bytes(input.array()?),
        bits_per_item: f64::from_le_bytes(input.array()?),
        hashes: u32::from_le_bytes(input.array()?),
        capacity: u64::from_le_bytes(input.array()?),
        log2_bits: input.byte()?,
    };
    if shape.is_valid() && shape.bytes() == bytes { Ok(shape) } else { Err(BadHeader::Malformed) }
}
