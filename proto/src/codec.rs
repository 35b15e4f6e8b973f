//! Versioned binary encoding: one version byte, then bincode (little endian, varint), with a size limit on
//! decoding.
//!
//! This is the only module that uses bincode. Bincode cannot detect a change of format, so a changed format
//! gets a new version byte and keeps the decoder for the old one.

use bincode::config;
use serde::{Serialize, de::DeserializeOwned};

/// The maximum number of bytes that bincode may allocate or read while it decodes one value.
pub const DECODE_LIMIT: usize = 256 << 20;

/// Why a value could not be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is empty.
    #[error("no bytes where a version byte was expected")]
    Empty,
    /// The input has another format version.
    #[error("format version {found}, but this version reads {known}")]
    Version {
        /// The version byte of the input.
        found: u8,
        /// The expected version.
        known: u8,
    },
    /// The input is not a valid encoding of the type.
    #[error("corrupt or unrecognised data: {0}")]
    Malformed(String),
    /// The input has this many extra bytes after the value.
    #[error("{0} bytes left after the value")]
    Trailing(usize),
}

/// Encodes `version`, followed by `value`.
pub fn encode<T: Serialize>(version: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![version];
    bincode::serde::encode_into_std_write(value, &mut bytes, config::standard())
        .map_err(|e| CodecError::Malformed(e.to_string()))?;
    Ok(bytes)
}

/// Decodes a value that [`encode`] wrote with `version`. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, CodecError> {
    let (&found, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if found != version {
        return Err(CodecError::Version { found, known: version });
    }
    let limits = config::standard().with_limit::<DECODE_LIMIT>();
    let (value, used) =
        bincode::serde::decode_from_slice(body, limits).map_err(|e| CodecError::Malformed(e.to_string()))?;
    if used < body.len() {
        return Err(CodecError::Trailing(body.len() - used));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_and_an_unknown_version_is_reported() {
        let bytes = encode(3, &("slot", 7u16)).expect("plain data");
        assert_eq!(decode::<(String, u16)>(3, &bytes), Ok(("slot".to_owned(), 7)));
        assert_eq!(decode::<(String, u16)>(4, &bytes), Err(CodecError::Version { found: 3, known: 4 }));
    }

    #[test]
    fn trailing_bytes_and_oversized_lengths_are_errors() {
        let mut bytes = encode(1, &7u8).expect("plain data");
        bytes.push(0);
        assert_eq!(decode::<u8>(1, &bytes), Err(CodecError::Trailing(1)));
        assert!(decode::<Vec<u8>>(1, &[1, 253, 255, 255, 255, 255, 255, 255, 255, 127]).is_err());
    }
}
