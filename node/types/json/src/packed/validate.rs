//! Checks that untrusted bytes are packed values in their one permitted encoding.

use super::{Form, Header, body, boolean, number, shape, size, values};
use crate::number::Number;
use crate::value::{Shape, Text};

/// Returns the number of values in `bytes`, if all are valid and none nests more than `depth_max` containers.
pub(crate) fn count_values(mut bytes: &[u8], depth_max: usize) -> Option<usize> {
    let mut count = 0;
    while !bytes.is_empty() {
        let value = bytes.split_off(..size(bytes))?;
        is_valid(value, depth_max).then_some(())?;
        count += 1;
    }
    Some(count)
}

fn is_valid(value: &[u8], depth_max: usize) -> bool {
    let Some((header, header_bytes)) = Header::read(value) else { return is_valid_scalar(value) };
    let content = &value[header_bytes..];
    let has_valid_items = || depth_max > 0 && count_values(content, depth_max - 1) == Some(header.items);
    *header.encode() == value[..header_bytes]
        && match header.form {
            Form::Plain | Form::Escaped => {
                str::from_utf8(content).is_ok() && Text::new(content).is_plain == (header.form == Form::Plain)
            }
            Form::Array => has_valid_items(),
            Form::Object => header.items % 2 == 0 && has_valid_items() && has_distinct_names(value),
        }
}

fn is_valid_scalar(value: &[u8]) -> bool {
    match shape(value) {
        Shape::Null => value == [super::NULL],
        Shape::Bool(decoded) => *boolean(decoded) == *value,
        Shape::Number(Number::Float(float)) => float.is_finite(),
        Shape::Number(Number::Unsigned(integer)) => i64::try_from(integer).is_err(),
        Shape::Number(integer) => *number(integer) == *value,
        Shape::String(_) | Shape::Array(_) | Shape::Object(_) => false,
    }
}

fn has_distinct_names(object: &[u8]) -> bool {
    let mut names: Vec<&[u8]> = values(body(object)).step_by(2).collect();
    names.sort_unstable();
    names.iter().all(|name| matches!(shape(name), Shape::String(_)))
        && names.windows(2).all(|pair| pair[0] != pair[1])
}
