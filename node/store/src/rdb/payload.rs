//! The payloads of DUMP and RESTORE: the type byte and the value, then the RDB version and a checksum of all
//! preceding bytes, both little-endian.

use super::decode::TargetKey;
use super::dialect::Dialect;
use super::input::Input;
use super::supplement::Supplement;
use super::{FormatError, Origin, VERSION, crc64, encode, form, output, skip};
use crate::Entry;

/// Why a payload is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The payload was written by a newer server, or is damaged.
    #[error("the version or the checksum is wrong")]
    Frame,
    /// The value is malformed or unsupported.
    #[error(transparent)]
    Value(#[from] FormatError),
}

/// A string of this size or more is sent uncompressed: compressing it takes longer than sending it, and needs
/// memory for another copy.
const UNCOMPRESSED_BYTES_MIN: usize = 1 << 20;
/// Bytes reserved around an uncompressed string for the type byte, length, version and checksum.
const FRAMING_BYTES: usize = 32;

/// Returns the payload for the value of `entry`.
#[must_use]
pub fn write(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::new();
    encode::entry(entry, None, &mut out);
    seal(&mut out);
    out
}

/// Like [`write()`], but without links to other keys. This is the reply to DUMP.
#[must_use]
pub fn write_without_links(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::new();
    encode::entry_without_links(entry, &mut out);
    seal(&mut out);
    out
}

/// Like [`write()`], but a stream loses the tokens of idempotent XADD, which Valkey and older Redis cannot
/// load.
#[must_use]
pub fn write_without_tokens(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::new();
    encode::entry_without_tokens(entry, None, &mut out);
    seal(&mut out);
    out
}

/// Encodes the value of `entry` for another server as quickly as possible, without the version and checksum.
/// The caller must add them with [`seal`], after releasing its locks.
#[must_use]
pub fn write_unsealed(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::new();
    match entry.text().filter(|text| text.len() >= UNCOMPRESSED_BYTES_MIN) {
        Some(text) => {
            out.reserve_exact(text.len() + FRAMING_BYTES);
            out.push(form::TEXT);
            output::plain(&mut out, text);
        }
        None => encode::entry(entry, None, &mut out),
    }
    out
}

/// Appends the version and the checksum.
pub fn seal(out: &mut Vec<u8>) {
    let version = out.first().copied().map_or(VERSION, form::version);
    out.extend_from_slice(&version.to_le_bytes());
    let sum = crc64::update(0, out);
    out.extend_from_slice(&sum.to_le_bytes());
}

/// Decodes `payload` into an entry.
pub fn read(payload: &[u8], place: TargetKey<'_>) -> Result<Entry, PayloadError> {
    let (summed, sum) = payload.split_last_chunk().ok_or(PayloadError::Frame)?;
    let (value, version) = summed.split_last_chunk().ok_or(PayloadError::Frame)?;
    let version = u16::from_le_bytes(*version);
    let origin = Origin::of(version).ok_or(PayloadError::Frame)?;
    // Redis 8 writes a zero checksum when it migrates slots.
    if *sum != [0; 8] && crc64::update(0, summed) != u64::from_le_bytes(*sum) {
        return Err(PayloadError::Frame);
    }
    let mut input = Input::new(value);
    if origin == Origin::Redis && value.first() == Some(&form::KEY_METADATA) {
        input.byte()?;
        skip::key_metadata(&mut input)?;
    }
    let mut decoded = Dialect::new(origin, version).value(input.byte()?, &mut input, place)?;
    let mut behind = input;
    if let Some(supplement) = behind.text().ok().and_then(|name| Supplement::named(&name)) {
        supplement(behind.text()?.into_owned()).restore(&mut decoded)?;
        input = behind;
    }
    if !input.rest().is_empty() {
        return Err(FormatError::Corrupt("trailing bytes after the value").into());
    }
    Ok(decoded)
}
