//! A key pattern, preprocessed so that one 64-bit comparison decides most matches.

use capstan_node_resp::glob::{self, Case};

/// The first eight bytes of a key or a pattern, padded with zeros.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head(u64);

impl Head {
    const LEN: usize = 8;

    #[inline]
    pub(super) fn of(text: &[u8]) -> Self {
        Self(match text.first_chunk() {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => text.iter().rev().fold(0, |head, byte| head << 8 | u64::from(*byte)),
        })
    }
}

/// What remains to be compared once the first eight bytes of a key fit the pattern.
#[derive(Debug, Clone, Copy)]
enum Rest {
    Nothing,
    /// The pattern is this many literal bytes and a `*`.
    Prefix(usize),
    Glob,
}

#[derive(Debug, Clone)]
pub(super) struct KeyPattern {
    text: Vec<u8>,
    /// The pattern's leading literal bytes, at most eight. `mask` selects the bits that they occupy.
    head: Head,
    mask: u64,
    rest: Rest,
}

impl KeyPattern {
    pub(super) fn new(text: &[u8]) -> Self {
        // A NUL ends the literal prefix too, because it would match the padding of a short key.
        let literal = text.iter().take_while(|byte| !b"*?[\\\0".contains(byte)).count();
        let covered = literal.min(Head::LEN);
        let rest = match &text[literal..] {
            b"*" if literal == covered => Rest::Nothing,
            b"*" => Rest::Prefix(literal),
            _ => Rest::Glob,
        };
        let (head, mask) = (Head::of(&text[..covered]), Head::of(&[u8::MAX; Head::LEN][..covered]).0);
        Self { text: text.to_vec(), head, mask, rest }
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns whether every key that starts with `prefix` is known to match. A final `*` matches any rest, unless it
    /// is escaped or in brackets.
    pub(super) fn matches_prefix(&self, prefix: &[u8]) -> bool {
        let takes_any_rest =
            self.text.ends_with(b"*") && !self.text.ends_with(b"\\*") && !self.text.contains(&b'[');
        takes_any_rest && self.matches(prefix, Head::of(prefix))
    }

    /// Returns whether `key` matches. `head` must be `Head::of(key)`.
    #[inline]
    pub(super) fn matches(&self, key: &[u8], head: Head) -> bool {
        head.0 & self.mask == self.head.0
            && match self.rest {
                Rest::Nothing => true,
                Rest::Prefix(len) => key.starts_with(&self.text[..len]),
                Rest::Glob => glob::matches(&self.text, key, Case::Exact),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_pattern_agrees_with_glob_matching() {
        let starts = (0..=10).map(|len| &"abcdefghij"[..len]);
        let ends = ["", "*", "**", "?", "*z", "[a-j]*", "\\*", "\\", "\0", "\0*", "z", "z*"];
        let texts = Vec::from_iter(starts.flat_map(|start| ends.map(|end| format!("{start}{end}"))));
        for pattern in texts.iter().map(String::as_bytes) {
            let prepared = KeyPattern::new(pattern);
            for key in texts.iter().map(String::as_bytes) {
                assert_eq!(
                    prepared.matches(key, Head::of(key)),
                    pattern == b"*" || glob::matches(pattern, key, Case::Exact),
                    "pattern {}, key {}",
                    pattern.escape_ascii(),
                    key.escape_ascii()
                );
            }
        }
    }
}
