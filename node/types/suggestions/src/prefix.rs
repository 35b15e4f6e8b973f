//! Decides which keys match a prefix, and what score they get.
//!
//! A key is read byte by byte, until all keys that begin with those bytes have the same [`Quality`]. A fuzzy prefix allows
//! one edit, so after `n` characters a key can be aligned only with `n - 1`, `n` or `n + 1` characters of the prefix.

use crate::text::{SEPARATOR, fold};
use crate::trie::Rating;

/// The weight that replaces that of a whole match.
const WHOLE_WEIGHT: f32 = 2_147_483_648.0;
/// The factor for a match that needs an edit: e to the power of -2.
const EDIT_FACTOR: f64 = 0.135_335_283_236_612_7;
/// A byte that occurs in no key.
const NO_BYTE: u8 = 0xff;

/// A character in UTF-8, padded with zeros.
type Letter = [u8; 4];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Matching {
    Strict,
    /// One character may be inserted, left out or replaced.
    Fuzzy,
}

#[derive(Debug)]
pub(crate) struct Prefix {
    /// The folded characters.
    letters: Vec<Letter>,
    /// The length in bytes before folding. Redis compares it with an entry's length in characters.
    bytes: usize,
    pub(crate) matching: Matching,
}

/// How well an entry matches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quality {
    is_edited: bool,
    /// Whether Redis takes the entry for the prefix itself: it has as many characters, and its first half is spelled
    /// like that of the folded prefix.
    is_whole: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Verdict {
    Miss,
    Match(Quality),
    Open(Progress),
}

/// What is known after the first bytes of a key.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The number of characters that were read from the current part of the key.
    chars: usize,
    /// The first `partial_len` bytes of the next character.
    partial: Letter,
    partial_len: u8,
    /// Whether the separator was read, so that the key continues with the entry's own spelling.
    is_in_spelling: bool,
    /// Whether the characters equal those of the prefix.
    is_equal: bool,
    /// Whether they are within one edit of one character fewer, as many, and one more of the prefix.
    is_near: [bool; 3],
    /// The quality of the match, once the whole prefix is aligned.
    found: Option<Quality>,
    may_be_whole: bool,
}

impl Prefix {
    pub(crate) fn new(text: &str, matching: Matching) -> Self {
        let encode = |letter| {
            let mut bytes = Letter::default();
            fold(letter).encode_utf8(&mut bytes);
            bytes
        };
        Self { letters: text.chars().map(encode).collect(), bytes: text.len(), matching }
    }

    /// Iterates over the bytes with which the key of a strict match begins.
    pub(crate) fn folded_bytes(&self) -> impl Iterator<Item = u8> {
        self.letters.iter().flatten().copied().filter(|byte| *byte != 0)
    }

    /// Returns the score of a match. It never falls as the weight rises.
    pub(crate) fn score(&self, quality: Quality, rating: Rating) -> f32 {
        // Redis rounds to 32 bits after each step.
        let mut score = if quality.is_whole { WHOLE_WEIGHT } else { rating.weight };
        if quality.is_edited {
            score = (f64::from(score) * EDIT_FACTOR) as f32;
        }
        let gap = self.bytes.abs_diff(rating.chars.into()) as u32;
        // The addition turns a negative zero into zero.
        (f64::from(score) / f64::from(1 + gap).sqrt()) as f32 + 0.0
    }

    /// Returns an upper bound of the scores of matches with these limits.
    pub(crate) fn ceiling(&self, quality: Quality, weight_max: f32, chars_min: u8) -> f32 {
        let chars = chars_min.max(u8::try_from(self.bytes).unwrap_or(u8::MAX));
        self.score(quality, Rating { weight: weight_max.max(0.0), chars })
    }

    /// Returns the progress before the first byte of a key.
    pub(crate) fn start(&self) -> Progress {
        let is_fuzzy = self.matching == Matching::Fuzzy;
        // Redis counts an edit for every match of an empty fuzzy prefix.
        let found = self.letters.is_empty().then_some(Quality { is_edited: is_fuzzy, is_whole: false });
        Progress {
            is_equal: true,
            is_near: [false, false, is_fuzzy],
            found,
            may_be_whole: true,
            ..Progress::default()
        }
    }

    /// Returns, in ascending order, the only bytes with which a match can continue, or `None` if any byte can.
    pub(crate) fn next_bytes(&self, progress: &Progress) -> Option<impl Iterator<Item = u8>> {
        if progress.found.is_some() || progress.is_equal && self.matching == Matching::Fuzzy {
            return None;
        }
        let ([fewer, as_many, more], read) = (progress.is_near, usize::from(progress.partial_len));
        let next_byte = |is_aligned: bool, position: usize| match self.letters.get(position) {
            Some(letter) if is_aligned && letter.iter().take(read).eq(&progress.partial[..read]) => {
                letter[read]
            }
            _ => NO_BYTE,
        };
        let mut bytes = [
            next_byte(fewer, progress.chars.wrapping_sub(1)),
            next_byte(as_many || progress.is_equal, progress.chars),
            next_byte(more, progress.chars + 1),
        ];
        bytes.sort_unstable();
        let is_new = move |index: &usize| {
            bytes[*index] != NO_BYTE && (*index == 0 || bytes[index - 1] != bytes[*index])
        };
        Some((0..bytes.len()).filter(is_new).map(move |index| bytes[index]))
    }

    /// Reads the rest of a key, and returns its quality if it matches.
    pub(crate) fn finish(&self, mut progress: Progress, rest: &[u8]) -> Option<Quality> {
        for byte in rest {
            match self.step(progress, *byte) {
                Verdict::Miss => return None,
                Verdict::Match(quality) => return Some(quality),
                Verdict::Open(next) => progress = next,
            }
        }
        progress.found
    }

    /// Reads the next byte of a key.
    pub(crate) fn step(&self, mut progress: Progress, byte: u8) -> Verdict {
        // A key that goes on after a match as long as the prefix can neither match better nor be whole.
        let is_longer = progress.chars == self.letters.len() && byte != SEPARATOR;
        if let Some(quality) = progress.found.filter(|_| is_longer) {
            return Verdict::Match(quality);
        }
        progress.partial[usize::from(progress.partial_len)] = byte;
        progress.partial_len += 1;
        if u32::from(progress.partial_len) < progress.partial[0].leading_ones() {
            return Verdict::Open(progress);
        }
        let letter = std::mem::take(&mut progress.partial);
        progress.partial_len = 0;
        match progress.found {
            Some(quality) if progress.is_in_spelling => self.step_in_spelling(progress, quality, letter),
            _ if byte != SEPARATOR => self.step_in_folded_text(progress, letter),
            Some(_) if progress.may_be_whole && progress.chars == self.letters.len() => {
                Verdict::Open(Progress { chars: 0, is_in_spelling: true, ..progress })
            }
            Some(quality) => Verdict::Match(quality),
            None => Verdict::Miss,
        }
    }

    fn half(&self) -> usize {
        self.letters.len().div_ceil(2)
    }

    fn step_in_spelling(&self, progress: Progress, quality: Quality, letter: Letter) -> Verdict {
        if self.letters.get(progress.chars) != Some(&letter) {
            Verdict::Match(quality)
        } else if progress.chars + 1 == self.half() {
            Verdict::Match(Quality { is_whole: true, ..quality })
        } else {
            Verdict::Open(Progress { chars: progress.chars + 1, ..progress })
        }
    }

    fn step_in_folded_text(&self, before: Progress, letter: Letter) -> Verdict {
        let (len, position, chars) = (self.letters.len(), before.chars, before.chars + 1);
        let is_at = |position: usize| self.letters.get(position) == Some(&letter);
        let is_equal = before.is_equal && is_at(position);
        let may_edit = before.is_equal && self.matching == Matching::Fuzzy;
        let is_near @ [fewer, as_many, more] = [
            may_edit || before.is_near[0] && is_at(position.wrapping_sub(1)),
            may_edit || before.is_near[1] && is_at(position),
            may_edit && is_equal || before.is_near[2] && is_at(position + 1),
        ];
        let is_aligned = fewer && chars == len + 1 || as_many && chars == len || more && chars + 1 == len;
        let found = if is_equal && chars == len {
            Some(Quality { is_edited: false, is_whole: false })
        } else {
            before.found.or(is_aligned.then_some(Quality { is_edited: true, is_whole: false }))
        };
        let may_be_whole = before.may_be_whole && chars <= len && (is_equal || position >= self.half());
        match found {
            // The key differs from the prefix, or it could still be whole. So no better match can follow.
            Some(quality) if !may_be_whole => Verdict::Match(quality),
            None if !(is_equal || fewer || as_many || more) => Verdict::Miss,
            _ => Verdict::Open(Progress { chars, is_equal, is_near, found, may_be_whole, ..before }),
        }
    }
}
