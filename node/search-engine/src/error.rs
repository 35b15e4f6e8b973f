//! The reasons for which a definition, a document or a search is refused.

use crate::limits::Limit;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An argument or a value is wrong. The text says which one, and what is expected.
    #[error("{0}")]
    Invalid(String),
    /// `offset` counts bytes of the query.
    #[error("Syntax error at offset {offset} near {near}: expected {expected}")]
    Syntax { offset: usize, near: String, expected: &'static str },
    /// Redis has the named feature, and Capstan does not.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error("Too many {}: the limit is {}", .0.counted, .0.max)]
    Exceeded(Limit),
    #[error(
        "Timeout limit was reached: narrow the query, or raise TIMEOUT. For a query by labels, raise search-timeout"
    )]
    Timeout,
}

/// Returns the start of a user's `text` in backticks, with control characters replaced.
pub fn quoted(text: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 64;
    let start = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
    format!("`{}`", start.replace(char::is_control, " "))
}
