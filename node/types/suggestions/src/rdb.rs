//! The RDB form of a dictionary: the number of entries, and for each its text, its weight and its payload.
//!
//! A text and a payload have one more byte than their content. It is a NUL after a text, and arbitrary after a payload.

use crate::dictionary::Dictionary;
use crate::text::{Invalid, Text};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{Foreign, FormatError, module};

/// The encoding version that added payloads.
pub(crate) const WITH_PAYLOADS: u16 = 1;
/// The encoding version that added a count of documents after each payload. Only search indexes use it.
pub(crate) const WITH_COUNTS: u16 = 2;

/// Writes the entries in the order of their keys, so that equal dictionaries have equal dumps.
pub(crate) fn write(dictionary: &Dictionary, out: &mut Vec<u8>) {
    let mut buffer = Vec::new();
    let mut write_terminated = |out: &mut Vec<u8>, content: &[u8]| {
        buffer.clear();
        buffer.extend_from_slice(content);
        buffer.push(0);
        module::write_text(out, &buffer);
    };
    module::write_unsigned(out, dictionary.entries().len() as u64);
    dictionary.trie().root().for_each_slot(|slot| {
        let entry = &dictionary.entries()[slot.id];
        write_terminated(out, entry.text().bytes());
        module::write_double(out, entry.weight.into());
        write_terminated(out, entry.payload());
    });
}

pub(crate) fn read(input: &mut Input<'_>, version: u16) -> Result<Dictionary, FormatError> {
    let mut dictionary = Dictionary::default();
    for _ in 0..module::read_unsigned(input)? {
        let (text, weight) = (module::read_text(input)?, module::read_double(input)? as f32);
        let payload = if version >= WITH_PAYLOADS { module::read_text(input)? } else { Default::default() };
        if version >= WITH_COUNTS {
            module::read_unsigned(input)?;
        }
        let text = text.strip_suffix(&[0]).ok_or(FormatError::Corrupt("a suggestion lacks its NUL"))?;
        let unsupported = |what| Err(FormatError::Foreign(Foreign::Unsupported(what)));
        let text = match Text::new(text) {
            Ok(text) => text,
            // Redis drops such an entry too.
            Err(Invalid::Empty) => continue,
            Err(Invalid::TooLong) => {
                return unsupported("a suggestion of more than 255 characters or 512 bytes");
            }
            Err(Invalid::NotUtf8) => return unsupported("a suggestion that is not UTF-8"),
        };
        // Redis stores NaN after an increment of one infinity by the other.
        let weight = if weight.is_nan() { 0.0 } else { weight + 0.0 };
        dictionary.put(text, weight, &payload[..payload.len().saturating_sub(1)]);
    }
    Ok(dictionary)
}
