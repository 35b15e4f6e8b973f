//! Reads and writes version 4 of `MBbloomCF`: the layers, buckets, items, deletions, bucket size, maximum
//! iterations and expansion, and then each layer's buckets and slots.

use super::filter::{Buckets, Cuckoo};
use super::header::Header;
use crate::layers::{BadHeader, TooLarge};
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_text, read_unsigned, write_text, write_unsigned};

const INCONSISTENT: FormatError = FormatError::Corrupt("a cuckoo filter has invalid dimensions");

pub(super) fn read(input: &mut Input<'_>) -> Result<Cuckoo, FormatError> {
    let mut next = || read_unsigned(input);
    let (layers, buckets, items, deletions) = (next()?, next()?, next()?, next()?);
    let header = match Header::from_numbers([items, buckets, deletions, layers, next()?, next()?, next()?]) {
        Ok(header) => header,
        Err(BadHeader::Malformed) => return Err(INCONSISTENT),
        Err(BadHeader::TooLarge) => return Err(TooLarge.into()),
    };
    let mut filter = Cuckoo::without_layers(header);
    for index in 0..header.counts.layers {
        let (count, slots) = (read_unsigned(input)?, read_text(input)?);
        let bytes = header.settings.layer_bytes(index);
        if slots.len() as u64 != bytes || count != bytes / u64::from(header.settings.bucket_size) {
            return Err(INCONSISTENT);
        }
        filter.layers.push(Buckets { count }, slots.into_owned())?;
    }
    Ok(filter)
}

pub(super) fn write(filter: &Cuckoo, out: &mut Vec<u8>) {
    let Header { settings, counts } = filter.header();
    for number in [counts.layers.into(), settings.buckets, counts.items, counts.deletions] {
        write_unsigned(out, number);
    }
    for number in [settings.bucket_size.into(), settings.iterations_max, settings.expansion] {
        write_unsigned(out, number.into());
    }
    for layer in filter.layers.all() {
        write_unsigned(out, layer.info.count);
        write_text(out, &layer.bytes);
    }
}
