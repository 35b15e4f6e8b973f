//! The request parser: finds RESP arrays of bulk strings, and inline commands, in a connection's read buffer.
//!
//! It returns the positions of commands and arguments without copying them. Only inline commands are copied,
//! because they must be unquoted. Parsing of an unfinished command resumes where it stopped, so a large value
//! that arrives in many reads is scanned only once. Limits are checked against the lengths in headers, but no
//! memory is reserved for those lengths (I12).
//!
//! The result does not depend on how the bytes were split into reads; a property test checks this.

pub mod short;

use super::inline;
use crate::key::Span;

/// Maximum length of a header line or an inline command, in bytes.
pub(crate) const LINE_MAX: usize = 64 * 1024;
/// Maximum number of arguments in a command.
pub(crate) const ARGS_MAX: i64 = 1024 * 1024;
/// Maximum number of arguments before authentication.
pub(crate) const ARGS_MAX_UNAUTHENTICATED: i64 = 10;
/// Maximum length of an argument before authentication, in bytes.
pub(crate) const BULK_MAX_UNAUTHENTICATED: i64 = 16384;

/// Why the input is not a valid request. The connection replies with the error's text, unless noted
/// otherwise, and closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The array's count is not an integer, or is too large.
    #[error("Protocol error: invalid multibulk length")]
    ArrayLength,
    /// No line end after the count.
    #[error("Protocol error: too big mbulk count string")]
    ArrayLine,
    /// Too many arguments before AUTH.
    #[error("Protocol error: unauthenticated multibulk length")]
    ArrayUnauthenticated,
    /// An argument begins with this byte instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", shown(*.0))]
    NoBulk(u8),
    /// The length of an argument is missing, negative or above `proto-max-bulk-len`.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    /// No line end after the length.
    #[error("Protocol error: too big bulk count string")]
    BulkLine,
    /// An argument is too long for an unauthenticated client.
    #[error("Protocol error: unauthenticated bulk length")]
    BulkUnauthenticated,
    /// An inline command has no line end within the length limit.
    #[error("Protocol error: too big inline request")]
    InlineTooLong,
    /// An inline command has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// The input is an HTTP request, probably from a browser. Redis sends no reply.
    #[error("closing a client that sent an HTTP request")]
    Http,
    /// A command exceeds `client-query-buffer-limit`. Redis sends no reply.
    #[error("closing a client that exceeds client-query-buffer-limit")]
    RequestTooLong,
}

fn shown(byte: u8) -> char {
    if byte.is_ascii_graphic() || byte == b' ' { char::from(byte) } else { '?' }
}

/// The size limits for one command.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum length of an argument, in bytes.
    pub bulk_max: i64,
    /// Maximum length of a command including its headers, in bytes.
    pub request_max: usize,
    /// Whether the client has authenticated, or does not need to.
    pub authenticated: bool,
}

/// The result of parsing one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// A complete command. The spans of its arguments, relative to its first byte, were appended to `spans`.
    Command {
        /// The number of input bytes consumed.
        len: usize,
    },
    /// A complete inline command. Its unquoted arguments were appended to `inline`, and its spans are
    /// relative to the first appended byte.
    Inline {
        /// The number of input bytes consumed.
        len: usize,
    },
    /// An empty command, which the caller skips.
    Nothing {
        /// The number of input bytes consumed.
        len: usize,
    },
    /// More input is needed.
    Unfinished {
        /// The minimum total length of the command, counted from its first byte.
        needs: usize,
    },
}

/// The state of an unfinished command. All zero between commands.
#[derive(Debug, Default)]
pub struct Parser {
    /// The offset up to which the command has been parsed.
    at: usize,
    /// How many arguments are still to come; 0 before the array's header has been read.
    missing: usize,
    /// The announced length of the argument at `at`, once its header has been read.
    bulk: Option<usize>,
    /// The arguments parsed so far. Unused for a command that arrives in one read.
    spans: Vec<Span>,
}

impl Parser {
    /// Discards the state of an unfinished command. The next call of `next` must start at a command's first
    /// byte.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the bytes allocated for the state of an unfinished command.
    #[must_use]
    pub fn size(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
    }

    /// Parses the command at the start of `bytes`. After [`Parsed::Unfinished`], call this again with the
    /// same bytes plus more. After any other result, call it with the bytes that follow the command.
    #[inline]
    pub fn next(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
        inline: &mut Vec<u8>,
    ) -> Result<Parsed, ProtocolError> {
        if self.at == 0 && limits.authenticated {
            let first = spans.len();
            match short::command(bytes, |span| spans.push(span)) {
                // No argument is longer than its command.
                Some(len) if len <= limits.request_max && len as i64 <= limits.bulk_max => {
                    return Ok(Parsed::Command { len });
                }
                None if bytes.is_empty() => return Ok(Parsed::Unfinished { needs: 1 }),
                Some(_) | None => spans.truncate(first),
            }
        }
        self.resume(bytes, limits, spans, inline)
    }

    /// Like `next`, for any input. Continues where the last call stopped.
    fn resume(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
        inline: &mut Vec<u8>,
    ) -> Result<Parsed, ProtocolError> {
        if self.missing == 0 {
            match bytes.first() {
                None => return Ok(Parsed::Unfinished { needs: 1 }),
                Some(b'*') => {}
                Some(_) => return self.inline(bytes, spans, inline),
            }
            let Some((count, end)) = number(bytes, 1).map_err(|e| e.of_array())? else {
                return Ok(Parsed::Unfinished { needs: bytes.len() + 1 });
            };
            if count <= 0 {
                return Ok(Parsed::Nothing { len: end });
            }
            if count > ARGS_MAX {
                return Err(ProtocolError::ArrayLength);
            }
            if !limits.authenticated && count > ARGS_MAX_UNAUTHENTICATED {
                return Err(ProtocolError::ArrayUnauthenticated);
            }
            (self.missing, self.at) = (count as usize, end);
        }
        self.arguments(bytes, limits, spans)
    }

    fn arguments(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
        out: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        let first = out.len();
        let resumed = !self.spans.is_empty();
        let spans = if resumed { &mut self.spans } else { &mut *out };
        let (mut at, mut missing, mut bulk) = (self.at, self.missing, self.bulk);
        let needs = loop {
            if missing == 0 {
                break None;
            }
            let len = match bulk {
                Some(len) => len,
                None => match header(bytes, at, limits)? {
                    Some((len, end)) => {
                        at = end;
                        len
                    }
                    None => break Some(bytes.len().max(at) + 1),
                },
            };
            if at + len + 2 > limits.request_max {
                return Err(ProtocolError::RequestTooLong);
            }
            if bytes.len() < at + len + 2 {
                bulk = Some(len);
                break Some(at + len + 2);
            }
            bulk = None;
            spans.push(Span { at: at as u32, len: len as u32 });
            at += len + 2;
            missing -= 1;
        };
        match needs {
            Some(needs) => {
                if !resumed {
                    self.spans.extend_from_slice(&out[first..]);
                    out.truncate(first);
                }
                (self.at, self.missing, self.bulk) = (at, missing, bulk);
                Ok(Parsed::Unfinished { needs })
            }
            None => {
                if resumed {
                    out.extend_from_slice(&self.spans);
                }
                self.reset();
                Ok(Parsed::Command { len: at })
            }
        }
    }

    fn inline(
        &mut self,
        bytes: &[u8],
        spans: &mut Vec<Span>,
        out: &mut Vec<u8>,
    ) -> Result<Parsed, ProtocolError> {
        let within = &bytes[..bytes.len().min(LINE_MAX)];
        let from = self.at.min(within.len());
        let Some(end) = memchr::memchr(b'\n', &within[from..]).map(|i| from + i) else {
            if bytes.len() >= LINE_MAX {
                return Err(ProtocolError::InlineTooLong);
            }
            self.at = bytes.len();
            return Ok(Parsed::Unfinished { needs: bytes.len() + 1 });
        };
        self.at = 0;
        let line = &bytes[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if is_http(line) {
            return Err(ProtocolError::Http);
        }
        let before = spans.len();
        inline::split(line, spans, out).map_err(|inline::Unbalanced| ProtocolError::Quotes)?;
        let len = end + 1;
        Ok(if spans.len() == before { Parsed::Nothing { len } } else { Parsed::Inline { len } })
    }
}

/// Returns whether `line` is part of an HTTP request. A web page can make a browser send one to any port,
/// with commands in its body. Such a request begins with `POST` and has a `Host:` header, and no command has
/// either name.
fn is_http(line: &[u8]) -> bool {
    let word = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}

/// Why a header line is invalid.
enum LineError {
    /// No line end within [`LINE_MAX`].
    TooLong,
    /// Not an integer.
    NotANumber,
}

impl LineError {
    const fn of_array(&self) -> ProtocolError {
        match self {
            Self::TooLong => ProtocolError::ArrayLine,
            Self::NotANumber => ProtocolError::ArrayLength,
        }
    }

    const fn of_bulk(&self) -> ProtocolError {
        match self {
            Self::TooLong => ProtocolError::BulkLine,
            Self::NotANumber => ProtocolError::BulkLength,
        }
    }
}

/// Parses the bulk string header at `at`. Returns the string's length and the offset of its first byte, or
/// `None` if the header is incomplete.
#[inline]
fn header(bytes: &[u8], at: usize, limits: &Limits) -> Result<Option<(usize, usize)>, ProtocolError> {
    match bytes.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(&other) => return Err(ProtocolError::NoBulk(other)),
    }
    let Some((len, end)) = number(bytes, at + 1).map_err(|e| e.of_bulk())? else { return Ok(None) };
    if len < 0 || len > limits.bulk_max {
        return Err(ProtocolError::BulkLength);
    }
    if !limits.authenticated && len > BULK_MAX_UNAUTHENTICATED {
        return Err(ProtocolError::BulkUnauthenticated);
    }
    Ok(Some((len as usize, end)))
}

/// Parses the number of a header line. Returns it with the offset of the next line, or `None` if the line is
/// incomplete.
#[inline]
fn number(bytes: &[u8], at: usize) -> Result<Option<(i64, usize)>, LineError> {
    // Nearly all headers have one to six digits.
    let mut value = 0i64;
    for i in at..bytes.len().min(at + 8) {
        match bytes[i] {
            digit @ b'0'..=b'9' => value = value * 10 + i64::from(digit - b'0'),
            b'\r' if i > at && (bytes[at] != b'0' || i == at + 1) => {
                return Ok((bytes.len() > i + 1).then_some((value, i + 2)));
            }
            _ => break,
        }
    }
    slow_number(bytes, at)
}

#[cold]
fn slow_number(bytes: &[u8], at: usize) -> Result<Option<(i64, usize)>, LineError> {
    let within = &bytes[at.min(bytes.len())..bytes.len().min(at + LINE_MAX)];
    let Some(len) = memchr::memchr(b'\r', within) else {
        return if within.len() == LINE_MAX { Err(LineError::TooLong) } else { Ok(None) };
    };
    if bytes.len() < at + len + 2 {
        return Ok(None);
    }
    match crate::numbers::text::parse_int(&within[..len]) {
        Some(value) => Ok(Some((value, at + len + 2))),
        None => Err(LineError::NotANumber),
    }
}

#[cfg(test)]
mod tests;
