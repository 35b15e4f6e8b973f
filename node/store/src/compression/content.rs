//! The content of a dictionary, which is the text to which compressed values refer.
//!
//! A new dictionary keeps the content of the previous one, and adds what that lacks. So the newest dictionary suits all
//! kinds of values that the node has seen, and another node arrives at a similar one in whichever order it gets them.

use super::sample::Values;
use crate::raw::{dictionary_header, system_heap};
use foldhash::fast::FixedState;
use std::hash::BuildHasher;

/// The oldest content is dropped beyond this size. Zstandard's tables would find little of it.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 20;
/// The frequent text of a sample is at most this fraction of it.
const SAMPLE_TO_CONTENT_RATIO: usize = 14;
/// It is also at most this fraction of the text in the sample that the content lacks.
const LACKING_TO_CONTENT_RATIO: usize = 4;
/// A value is new if the content lacks at least this fraction of it.
const NEW_VALUE_DIVISOR: usize = 4;
/// Text is known if the content has this many of its bytes in a row.
const MATCH_BYTES: usize = 16;
/// One position in this many is indexed, so a match may seem a few bytes shorter than it is.
const INDEX_STRIDE: usize = 4;

/// Which text of a sample is added to a dictionary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Addition {
    /// The pieces that Zstandard finds most often.
    FrequentText,
    /// Each value that resembles no earlier one. This suits many templates, of which each is rare in a sample.
    NewValues,
}

/// The hashes of pieces of text.
#[derive(Default)]
struct KnownText(hashbrown::HashSet<u32, FixedState>);

impl KnownText {
    fn hash(piece: &[u8; MATCH_BYTES]) -> u32 {
        FixedState::default().hash_one(u128::from_ne_bytes(*piece)) as u32
    }

    fn add(&mut self, text: &[u8]) {
        self.0.extend(text.array_windows().step_by(INDEX_STRIDE).map(Self::hash));
    }

    /// Returns `value` without the known text.
    fn lacking_in(&self, value: &[u8]) -> Vec<u8> {
        let (mut lacking, mut known_until) = (Vec::new(), 0);
        for (position, byte) in value.iter().enumerate() {
            if value[position..].first_chunk().is_some_and(|piece| self.0.contains(&Self::hash(piece))) {
                known_until = position + MATCH_BYTES;
            } else if position >= known_until {
                lacking.push(*byte);
            }
        }
        lacking
    }
}

/// Returns the text of `values` that `addition` selects for `content`, or `None` if there is none. Blocking.
pub(super) fn text_to_add(content: &[u8], values: &Values, addition: Addition) -> Option<Vec<u8>> {
    let mut known = KnownText::default();
    known.add(content);
    match addition {
        Addition::FrequentText if content.is_empty() => frequent_text(values, values.bytes.len()),
        Addition::FrequentText => frequent_text(&lacking_text(known, values), values.bytes.len()),
        Addition::NewValues => Some(new_values(known, values)).filter(|text| !text.is_empty()),
    }
}

/// Returns `content` followed by `added`, without its oldest text if that is too long.
pub(super) fn extended(content: &[u8], added: &[u8]) -> Vec<u8> {
    let mut extended = [content, added].concat();
    extended.drain(..extended.len().saturating_sub(CONTENT_BYTES_MAX));
    extended
}

fn lacking_text(known: KnownText, values: &Values) -> Values {
    let mut lacking = Values::default();
    lacking.bytes.reserve(values.bytes.len());
    let texts = values.iter().map(move |value| known.lacking_in(value));
    texts.filter(|text| text.len() >= MATCH_BYTES).for_each(|text| lacking.push(&text));
    lacking
}

fn frequent_text(lacking: &Values, sample_bytes: usize) -> Option<Vec<u8>> {
    let bytes_max =
        (sample_bytes / SAMPLE_TO_CONTENT_RATIO).min(lacking.bytes.len() / LACKING_TO_CONTENT_RATIO);
    let mut trained = Vec::with_capacity(bytes_max);
    system_heap::return_large_blocks();
    match zstd_safe::train_from_buffer(&mut trained, &lacking.bytes, &lacking.lengths) {
        Ok(_) => dictionary_header::content_of(&trained).map(Vec::from),
        // The values are too few or too uniform for training.
        Err(_) => lacking.iter().next().map(Vec::from),
    }
}

fn new_values(mut known: KnownText, values: &Values) -> Vec<u8> {
    let mut text = Vec::new();
    for value in values.iter() {
        if known.lacking_in(value).len() >= value.len() / NEW_VALUE_DIVISOR {
            known.add(value);
            // With its known pieces too, so that a similar value needs few references.
            text.extend_from_slice(value);
        }
    }
    text
}
