//! The payload of FUNCTION DUMP and FUNCTION RESTORE: the source of each library as in a file, then version
//! and checksum.

use super::file::FUNCTIONS;
use super::input::Input;
use super::{Origin, crc64, output, payload};
use std::borrow::Cow;

/// The opcode that release candidates of Redis 7.0 used for functions.
const PRE_RELEASE: u8 = 246;

/// Why a payload is rejected. The messages are Redis'.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadPayload {
    /// The payload was written by a newer server, or is damaged.
    #[error("DUMP payload version or checksum are wrong")]
    Frame,
    /// The payload was written by a release candidate of Redis 7.0.
    #[error("Pre-GA function format not supported")]
    PreRelease,
    /// The payload contains something else, such as a key.
    #[error("given type is not a function")]
    NoFunction,
    /// The source of a library is cut off or malformed.
    #[error("Failed loading library payload")]
    Source,
}

/// Appends one library.
pub(super) fn put(out: &mut Vec<u8>, source: &[u8]) {
    out.push(FUNCTIONS);
    output::text(out, source);
}

/// Returns the payload for the libraries with these `sources`.
#[must_use]
pub fn write<'a>(sources: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    sources.into_iter().for_each(|source| put(&mut out, source));
    payload::seal(&mut out);
    out
}

/// Returns an iterator over the libraries' sources. The caller must stop at the first error.
pub fn read(payload: &[u8]) -> Result<impl Iterator<Item = Result<Cow<'_, [u8]>, BadPayload>>, BadPayload> {
    let (summed, sum) = payload.split_last_chunk().ok_or(BadPayload::Frame)?;
    let (libraries, version) = summed.split_last_chunk().ok_or(BadPayload::Frame)?;
    if Origin::of(u16::from_le_bytes(*version)).is_none() || crc64::update(0, summed).to_le_bytes() != *sum {
        return Err(BadPayload::Frame);
    }
    let mut input = Input::new(libraries);
    Ok(std::iter::from_fn(move || {
        Some(match input.byte().ok()? {
            FUNCTIONS => input.text().map_err(|_| BadPayload::Source),
            PRE_RELEASE => Err(BadPayload::PreRelease),
            _ => Err(BadPayload::NoFunction),
        })
    }))
}
