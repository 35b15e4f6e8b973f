//! The fields of which changes and labels are made. Numbers have the length encoding of the RDB format.

use crate::samples::TIME_MAX;
use capstan_node_datatype::rdb::input::Input;
pub(crate) use capstan_node_datatype::rdb::output::number as write_number;

pub(crate) fn write_double(out: &mut Vec<u8>, value: f64) {
    out.extend_from_slice(&value.to_le_bytes());
}

pub(crate) fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads a timestamp, a duration or a count, none of which exceeds [`TIME_MAX`].
pub(crate) fn read_number(input: &mut Input<'_>) -> Option<u64> {
    input.number().ok().filter(|number| *number <= TIME_MAX)
}

pub(crate) fn read_double(input: &mut Input<'_>) -> Option<f64> {
    input.array().ok().map(f64::from_le_bytes)
}

pub(crate) fn read_bytes<'a>(input: &mut Input<'a>) -> Option<&'a [u8]> {
    let len = input.count().ok()?;
    input.take(len).ok()
}

/// Reads a byte that says whether an optional field follows.
pub(crate) fn read_flag(input: &mut Input<'_>) -> Option<bool> {
    input.byte().ok().filter(|byte| *byte <= 1).map(|byte| byte == 1)
}
