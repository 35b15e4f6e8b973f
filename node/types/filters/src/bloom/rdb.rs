//! Reads and writes version 4 of `MBbloom--`: the items, layers, options and expansion, and then each layer's
//! capacity, error rate, hashes, bits per item, bits, `log2_bits`, bitmap and items.

use super::Bloom;
use super::shape::{Settings, Shape};
use crate::layers::{Layer, Layers};
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{
    read_double, read_text, read_unsigned, write_double, write_text, write_unsigned,
};

const INCONSISTENT: FormatError = FormatError::Corrupt("a Bloom filter has invalid dimensions");

fn read_narrow<T: TryFrom<u64>>(input: &mut Input<'_>) -> Result<T, FormatError> {
    T::try_from(read_unsigned(input)?).map_err(|_| INCONSISTENT)
}

pub(super) fn read(input: &mut Input<'_>) -> Result<Bloom, FormatError> {
    let (items, layers) = (read_unsigned(input)?, read_unsigned(input)?);
    let settings = Settings { options: read_narrow(input)?, expansion: read_narrow(input)? };
    let mut filter = Bloom { settings, layers: Layers::new() };
    for _ in 0..layers {
        let mut shape = Shape {
            capacity: read_unsigned(input)?,
            error_rate: read_double(input)?,
            hashes: read_narrow(input)?,
            bits_per_item: read_double(input)?,
            bits: read_unsigned(input)?,
            log2_bits: read_narrow(input)?,
            items: 0,
        };
        filter.layers.size().with_layer(shape.bytes())?;
        let bitmap = read_text(input)?;
        shape.items = read_unsigned(input)?;
        if !shape.is_valid() || shape.bytes() != bitmap.len() as u64 {
            return Err(INCONSISTENT);
        }
        filter.layers.push(shape, bitmap.into_owned())?;
    }
    if settings.is_valid() && filter.items() == items { Ok(filter) } else { Err(INCONSISTENT) }
}

pub(super) fn write(filter: &Bloom, out: &mut Vec<u8>) {
    let Settings { options, expansion } = filter.settings;
    for number in [filter.items(), filter.layers.count() as u64, options.into(), expansion.into()] {
        write_unsigned(out, number);
    }
    for Layer { info: shape, bytes } in filter.layers.all() {
        write_unsigned(out, shape.capacity);
        write_double(out, shape.error_rate);
        write_unsigned(out, shape.hashes.into());
        write_double(out, shape.bits_per_item);
        write_unsigned(out, shape.bits);
        write_unsigned(out, shape.log2_bits.into());
        write_text(out, bytes);
        write_unsigned(out, shape.items);
    }
}
