//! Matches the patterns of `w'...'`, in which `*` stands for any characters and `?` for one.
//!
//! A match can take the product of both lengths, so it polls the deadline, which the crates for globs cannot.

use crate::Error;
use crate::deadline::Deadline;

/// The lowercase form of `İ`, the only letter whose lowercase form has two characters.
const LOWERCASE_DOTTED_I: &[u8] = "i\u{307}".as_bytes();

/// What `?` stands for. As in Redis, that is a character in a word, but a byte in a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Character,
    Byte,
}

/// Returns the start of `pattern` that has no wildcard.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr2(b'*', b'?', pattern).unwrap_or(pattern.len())]
}

pub(crate) fn is_match(
    mut pattern: &[u8],
    mut text: &[u8],
    unit: Unit,
    deadline: &mut Deadline<'_>,
) -> Result<bool, Error> {
    let first_len = |text: &[u8]| match unit {
        Unit::Byte => 1,
        Unit::Character if text.starts_with(LOWERCASE_DOTTED_I) => LOWERCASE_DOTTED_I.len(),
        Unit::Character => 1 + text[1..].iter().take_while(|byte| *byte & 0xc0 == 0x80).count(),
    };
    // The pattern after the last `*`, and the text at which it was last tried. An earlier `*` need not take more.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        deadline.count_steps(1)?;
        (pattern, text) = match (pattern, text) {
            ([], []) | ([b'*'], _) => return Ok(true),
            ([b'*', rest @ ..], _) => *retry.insert((rest, text)),
            ([b'?', rest @ ..], [_, ..]) => (rest, &text[first_len(text)..]),
            ([wanted, rest @ ..], [byte, later @ ..]) if wanted == byte => (rest, later),
            _ => match retry {
                Some((rest, tried @ [_, ..])) => *retry.insert((rest, &tried[first_len(tried)..])),
                Some(_) | None => return Ok(false),
            },
        };
    }
}
