//! The effects on a suggestion dictionary. This is a stored format.
//!
//! `Create` has no bytes. `Put` has the weight as an f32 and the length of the text as a u16, both little-endian, then the
//! text and the payload. `Remove` has the text.

use crate::text::Text;
use std::ops::RangeInclusive;

pub(crate) const OPS: RangeInclusive<u8> = CREATE..=151;
const CREATE: u8 = 144;
const PUT: u8 = 145;
const REMOVE: u8 = 146;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Replaces the value with a dictionary without entries.
    Create,
    /// Adds or updates an entry. An empty payload keeps the previous one, which a copy that lacks the entry gets with a
    /// later part.
    Put {
        text: Text<'a>,
        weight: f32,
        payload: &'a [u8],
    },
    Remove(Text<'a>),
}

impl<'a> Change<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create => CREATE,
            Self::Put { text, weight, payload } => {
                out.extend(weight.to_le_bytes());
                out.extend((text.bytes().len() as u16).to_le_bytes());
                out.extend_from_slice(text.bytes());
                out.extend_from_slice(payload);
                PUT
            }
            Self::Remove(text) => {
                out.extend_from_slice(text.bytes());
                REMOVE
            }
        }
    }

    pub(crate) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        match op {
            CREATE => bytes.is_empty().then_some(Self::Create),
            PUT => {
                let (weight, rest) = bytes.split_first_chunk()?;
                let (text_bytes, rest) = rest.split_first_chunk()?;
                let (text, payload) = rest.split_at_checked(u16::from_le_bytes(*text_bytes).into())?;
                // The addition turns a negative zero into zero.
                let weight = Some(f32::from_le_bytes(*weight) + 0.0).filter(|weight| !weight.is_nan())?;
                Some(Self::Put { text: Text::new(text).ok()?, weight, payload })
            }
            REMOVE => Text::new(bytes).ok().map(Self::Remove),
            _ => None,
        }
    }
}
