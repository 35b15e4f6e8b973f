//! Reads and writes the array type of Redis 8.8. The encoding is the element count, a flag, the index before
//! the cursor (only if the flag is 1), and then each element's index, kind and value.

use crate::value::{Array, Change, INDEX_MAX, text_of_double};
use capstan_node_datatype::Done;
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, output};

const TEXT: u64 = 0;
const INTEGER: u64 = 1;
/// The tag of a floating-point element. Capstan reads it, but writes such numbers as strings, so that every
/// server keeps their exact digits.
const DOUBLE: u64 = 2;
const SHORT_TEXT: u64 = 3;
const SHORT_TEXT_MAX: usize = 7;
/// The range of Redis' integer elements, which have 62 bits.
const INTEGERS: std::ops::Range<i64> = -(1 << 61)..1 << 61;

fn index(input: &mut Input<'_>) -> Result<u64, FormatError> {
    let index = input.number()?;
    if index > INDEX_MAX { Err(FormatError::Corrupt("array index out of range")) } else { Ok(index) }
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Array, FormatError> {
    let (count, mut array) = (input.count()?, Array::default());
    if count == 0 {
        return Err(FormatError::Corrupt("empty collection"));
    }
    match input.number()? {
        0 => {}
        1 => _ = array.apply(Change::Seek(index(input)? + 1)),
        _ => return Err(FormatError::Corrupt("the cursor of an array has an unknown flag")),
    }
    for _ in 0..count {
        let index = index(input)?;
        let mut set = |value: &[u8]| array.apply(Change::Set { index, value });
        let done = match input.number()? {
            TEXT | SHORT_TEXT => set(&input.text()?),
            INTEGER => set(itoa::Buffer::new().format(i64::from_le_bytes(input.array()?)).as_bytes()),
            DOUBLE => set(&text_of_double(u64::from_le_bytes(input.array()?))),
            _ => return Err(FormatError::Corrupt("an element of an array is of an unknown kind")),
        };
        if done != Done::Added {
            return Err(FormatError::Corrupt("duplicate element"));
        }
    }
    Ok(array)
}

pub(crate) fn write(array: &Array, out: &mut Vec<u8>) {
    output::number(out, array.count() as u64);
    output::number(out, u64::from(array.cursor() > 0));
    if let Some(last) = array.cursor().checked_sub(1) {
        output::number(out, last);
    }
    for (index, value) in array.iter() {
        output::number(out, index);
        if let Some(integer) = parse_int(value).filter(|integer| INTEGERS.contains(integer)) {
            output::number(out, INTEGER);
            out.extend_from_slice(&integer.to_le_bytes());
        } else {
            output::number(out, if value.len() <= SHORT_TEXT_MAX { SHORT_TEXT } else { TEXT });
            output::text(out, value);
        }
    }
}
