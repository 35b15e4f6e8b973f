//! The effects of a t-digest, which are a stored format. None of them makes a replica compress.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 128 | `Create` | compression |
//! | 129 | `Reset` | none |
//! | 130 | `Append` | values (f64) |
//! | 131 | `Replace` | header, centroids |
//!
//! The header is the compression, the number of compressions, the number of merged centroids, the minimum
//! (f64) and the maximum (f64). A centroid is a mean (f64) and a weight (u64). These fixed sizes are
//! little-endian, and the other numbers have RDB's length encoding.

use super::digest::{COMPRESSION_MAX, Centroid, Digest, Header};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::output;

const CREATE: u8 = 128;
const RESET: u8 = 129;
const APPEND: u8 = 130;
const REPLACE: u8 = 131;

/// An f64 or a u64, little-endian.
pub(super) type Word = [u8; 8];

#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    /// Replaces the value with an empty digest.
    Create { compression: u64 },
    /// Removes all observations.
    Reset,
    /// Appends observations to the buffer.
    Append(&'a [Word]),
    /// Replaces the value.
    Replace { header: Header, centroids: &'a [[Word; 2]] },
}

pub(super) fn encode_centroids(digest: &Digest) -> Vec<[Word; 2]> {
    digest
        .centroids
        .iter()
        .map(|centroid| [centroid.mean.to_le_bytes(), centroid.weight.to_le_bytes()])
        .collect()
}

pub(super) fn decode_centroids(words: &[[Word; 2]]) -> impl ExactSizeIterator<Item = Centroid> + Clone {
    words.iter().map(|[mean, weight]| Centroid {
        mean: f64::from_le_bytes(*mean),
        weight: u64::from_le_bytes(*weight),
    })
}

/// Splits `items` into arrays, or returns `None` if some are left over.
fn whole_chunks<T, const N: usize>(items: &[T]) -> Option<&[[T; N]]> {
    let (chunks, rest) = items.as_chunks();
    rest.is_empty().then_some(chunks)
}

fn decode_values(bytes: &[u8]) -> Option<&[Word]> {
    whole_chunks(bytes).filter(|values| values.iter().all(|value| f64::from_le_bytes(*value).is_finite()))
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create { compression } => {
                output::number(out, compression);
                CREATE
            }
            Self::Reset => RESET,
            Self::Append(values) => {
                out.extend_from_slice(values.as_flattened());
                APPEND
            }
            Self::Replace { header, centroids } => {
                for number in [header.compression, header.compressions, header.merged as u64] {
                    output::number(out, number);
                }
                out.extend_from_slice([header.min, header.max].map(f64::to_le_bytes).as_flattened());
                out.extend_from_slice(centroids.as_flattened().as_flattened());
                REPLACE
            }
        }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        match op {
            CREATE => {
                let compression =
                    input.number().ok().filter(|number| (1..=COMPRESSION_MAX).contains(number))?;
                input.rest().is_empty().then_some(Self::Create { compression })
            }
            RESET => bytes.is_empty().then_some(Self::Reset),
            APPEND => decode_values(bytes).filter(|values| !values.is_empty()).map(Self::Append),
            REPLACE => {
                let header = Header {
                    compression: input.number().ok()?,
                    compressions: input.number().ok()?,
                    merged: input.count().ok()?,
                    min: f64::from_le_bytes(input.array().ok()?),
                    max: f64::from_le_bytes(input.array().ok()?),
                };
                let centroids = whole_chunks(whole_chunks(input.rest())?)?;
                header
                    .is_valid_with(decode_centroids(centroids))
                    .then_some(Self::Replace { header, centroids })
            }
            _ => None,
        }
    }
}
