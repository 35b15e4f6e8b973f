//! Decides whether a sample yields a dictionary that is better than the newest one.

use super::content::{self, Addition};
use super::dictionary::Compressor;
use super::sample::SplitSample;

/// New content must reduce the size of the test values to this fraction.
const EXTENDED_RATIO_MAX: f64 = 0.95;
/// A longer addition than this must achieve that reduction once for each portion of this size, because all content takes
/// memory and slows compression down.
const PORTION_BYTES: usize = 96 << 10;
/// New entropy tables for the same content must reduce it to this fraction.
const RETUNED_RATIO_MAX: f64 = 0.9;
/// Either must also save this fraction of their uncompressed size, to be worth converting all keys.
const SAVED_SHARE_MIN: f64 = 0.005;

pub(super) struct Candidate {
    pub(super) compressor: Compressor,
    /// The share of their bytes that the test values keep with it.
    pub(super) ratio: f64,
    pub(super) has_new_content: bool,
}

impl Candidate {
    fn new(sample: &SplitSample, content: Vec<u8>, has_new_content: bool) -> Option<Self> {
        let compressor = sample.train_tables(content)?;
        Some(Self { ratio: sample.ratio_with(&compressor), compressor, has_new_content })
    }

    /// Returns a dictionary that compresses `sample` clearly better than the newest dictionary, whose text is `content`
    /// and whose ratio is `current_ratio`. Blocking.
    pub(super) fn find(sample: &SplitSample, content: Option<Vec<u8>>, current_ratio: f64) -> Option<Self> {
        let Some(content) = content else {
            // Writers may be waiting for the first dictionary, so only one is tried.
            return Self::extend(sample, &[], Addition::FrequentText, current_ratio)
                .map(|(candidate, _)| candidate);
        };
        // Only the gain from new text counts, and not that from its entropy tables, or useless text would displace useful text.
        let retuned = Self::new(sample, content.clone(), false);
        let ratio_to_beat =
            retuned.as_ref().map_or(current_ratio, |retuned| retuned.ratio.min(current_ratio));
        let retuned = retuned.filter(|retuned| retuned.ratio <= current_ratio * RETUNED_RATIO_MAX);
        let extended = [Addition::FrequentText, Addition::NewValues]
            .into_iter()
            .filter_map(|addition| Self::extend(sample, &content, addition, ratio_to_beat))
            .min_by(|(_, one), (_, other)| one.total_cmp(other));
        extended
            .map(|(candidate, _)| candidate)
            .or(retuned)
            .filter(|it| it.ratio + SAVED_SHARE_MIN <= current_ratio)
    }

    /// Returns a dictionary with `content` and an `addition`, and its ratio with a penalty for the added bytes, if that is
    /// at most `ratio_to_beat`.
    fn extend(
        sample: &SplitSample,
        content: &[u8],
        addition: Addition,
        ratio_to_beat: f64,
    ) -> Option<(Self, f64)> {
        let added = sample.text_to_add(content, addition)?;
        let candidate = Self::new(sample, content::extended(content, &added), true)?;
        let portions = (added.len() as f64 / PORTION_BYTES as f64).max(1.0);
        let penalised_ratio = candidate.ratio / EXTENDED_RATIO_MAX.powf(portions);
        (penalised_ratio <= ratio_to_beat).then_some((candidate, penalised_ratio))
    }
}
