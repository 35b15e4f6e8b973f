//! The content of a dictionary, which is the text to which compressed values refer.
//!
//! A new dictionary keeps the content of the previous one, and adds what that lacks. So the newest dictionary suits all
//! kinds of values that the node has seen, and another node arrives at a similar one in whichever order it gets them.

use super::sample::Values;
use crate::raw::{dictionary_header, system_heap};

/// The oldest content is dropped beyond this size. Zstandard's tables would find little of it.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 20;
/// One training adds at most this fraction of its sample.
const SAMPLE_TO_CONTENT_RATIO: usize = 14;
/// It also adds at most this fraction of the text in the sample that the content lacks.
const LACKING_TO_CONTENT_RATIO: usize = 4;
/// Text is known if the content has this many of its bytes in a row.
const MATCH_BYTES: usize = 16;
/// Only every other position of the content is indexed, which halves the index and shortens a match by a byte at most.
const INDEX_STRIDE: usize = 2;

/// Returns `content` followed by the most frequent text of `values` that it lacks, or `None` if it lacks nothing.
/// Blocking.
pub(super) fn extended(content: &[u8], values: &Values) -> Option<Vec<u8>> {
    let filtered = (!content.is_empty()).then(|| lacking_text(content, values));
    let lacking = filtered.as_ref().unwrap_or(values);
    let added_bytes_max =
        (values.bytes.len() / SAMPLE_TO_CONTENT_RATIO).min(lacking.bytes.len() / LACKING_TO_CONTENT_RATIO);
    let mut trained = Vec::with_capacity(added_bytes_max);
    system_heap::return_large_blocks();
    let added = match zstd_safe::train_from_buffer(&mut trained, &lacking.bytes, &lacking.lengths) {
        Ok(_) => dictionary_header::content_of(&trained)?,
        // The values are too few or too uniform for training.
        Err(_) => lacking.iter().next()?,
    };
    let dropped_len = (content.len() + added.len()).saturating_sub(CONTENT_BYTES_MAX);
    Some([content.get(dropped_len..)?, added].concat())
}

/// Returns `values` without the text that `content` has.
fn lacking_text(content: &[u8], values: &Values) -> Values {
    let known: hashbrown::HashSet<&[u8; MATCH_BYTES], foldhash::fast::FixedState> =
        content.array_windows().step_by(INDEX_STRIDE).collect();
    let (mut lacking, mut text) = (Values::default(), Vec::new());
    lacking.bytes.reserve(values.bytes.len());
    for value in values.iter() {
        let mut known_until = 0;
        text.clear();
        for (position, byte) in value.iter().enumerate() {
            if value[position..].first_chunk::<MATCH_BYTES>().is_some_and(|window| known.contains(&window)) {
                known_until = position + MATCH_BYTES;
            } else if position >= known_until {
                text.push(*byte);
            }
        }
        if text.len() >= MATCH_BYTES {
            lacking.push(&text);
        }
    }
    lacking
}
