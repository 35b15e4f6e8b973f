//! An incremental decoder of replies, with limits on their size and nesting.

use crate::Value;
use bytes::{Buf, Bytes, BytesMut};

/// Limits on the size of one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a string.
    pub bulk_bytes_max: usize,
    /// Maximum length of a line: a header, status, error or number.
    pub line_bytes_max: usize,
    /// Maximum total number of values in one reply.
    pub values_max: usize,
    /// Maximum nesting depth.
    pub depth_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bulk_bytes_max: 512 << 20, line_bytes_max: 64 << 10, values_max: 16 << 20, depth_max: 64 }
    }
}

/// The reason why the input is not a valid reply. The connection cannot be used afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// No RESP type begins with this byte.
    #[error("a reply begins with byte {0:#04x}")]
    UnknownType(u8),
    /// An invalid length or number.
    #[error("bad number in a line of type '{kind}': \"{text}\"", kind = .0, text = .1.escape_debug())]
    BadNumber(char, String),
    /// A string is not followed by CR LF, or a line contains a lone CR.
    #[error("CR LF missing")]
    MissingCrLf,
    /// A header announces a string that is longer than [`Limits::bulk_bytes_max`].
    #[error("a string of {len} bytes exceeds the limit of {bytes_max}")]
    StringTooLong { len: usize, bytes_max: usize },
    /// Another limit of the decoder was exceeded.
    #[error("reply exceeds the limit of {1} {0}")]
    LimitExceeded(&'static str, usize),
    /// A verbatim string without its format, or a boolean that is neither t nor f.
    #[error("malformed {0}")]
    Malformed(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListKind {
    Array,
    Set,
    Push,
    Map,
    /// An attribute, which annotates the next value. It is parsed and discarded.
    Attribute,
}

struct Frame {
    kind: ListKind,
    missing: usize,
    items: Vec<Value>,
}

#[derive(Clone, Copy)]
enum Expect {
    Line,
    Body { kind: u8, len: usize },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// RESP2 and RESP3.
    Any,
    /// RESP2, with bare line feeds between lines.
    Replica,
}

/// An incremental decoder from bytes to values.
pub struct Decoder {
    dialect: Dialect,
    limits: Limits,
    buffer: BytesMut,
    /// Length of the buffer's prefix that is known to contain no line ending.
    scanned: usize,
    expect: Expect,
    stack: Vec<Frame>,
    values: usize,
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}

impl Decoder {
    /// Creates an empty decoder.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            dialect: Dialect::Any,
            limits,
            buffer: BytesMut::new(),
            scanned: 0,
            expect: Expect::Line,
            stack: Vec::new(),
            values: 0,
        }
    }

    /// Creates a decoder for a connection that may become a replication link. It refuses the types of RESP3,
    /// and skips the bare line feeds that a primary sends as keepalives while it prepares a snapshot.
    #[must_use]
    pub fn for_replica(limits: Limits) -> Self {
        Self { dialect: Dialect::Replica, ..Self::new(limits) }
    }

    /// Changes the maximum length of the strings whose headers have not been decoded yet.
    pub fn set_bulk_bytes_max(&mut self, bytes_max: usize) {
        self.limits.bulk_bytes_max = bytes_max;
    }

    /// Returns the number of bytes that have arrived and are not yet consumed.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes up to `limit` buffered bytes without decoding them, as for a snapshot. Call it only between
    /// replies.
    pub fn take_raw(&mut self, limit: usize) -> Bytes {
        self.scanned = 0;
        self.buffer.split_to(limit.min(self.buffer.len())).freeze()
    }

    /// Returns the input buffer, so that the caller can read from a socket directly into it.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Appends received bytes to the input buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns whether a reply has been received only in part.
    #[must_use]
    pub fn is_inside_a_reply(&self) -> bool {
        !self.buffer.is_empty() || !self.stack.is_empty() || self.missing_string_bytes().is_some()
    }

    /// If decoding has stopped in a string, returns how many bytes of it and of its CR LF have yet to arrive.
    #[must_use]
    pub fn missing_string_bytes(&self) -> Option<usize> {
        let Expect::Body { len, .. } = self.expect else { return None };
        Some(len.saturating_add(2).saturating_sub(self.buffer.len()))
    }

    /// Returns whether decoding has stopped in a line whose end has not arrived.
    #[must_use]
    pub fn is_inside_a_line(&self) -> bool {
        self.scanned > 0
    }

    /// Returns the next complete value, or `None` if more bytes are needed.
    pub fn decode(&mut self) -> Result<Option<Value>, DecodeError> {
        loop {
            let finished = match self.expect {
                Expect::Line => match self.take_line()? {
                    None => return Ok(None),
                    Some(line) => self.on_line(&line)?,
                },
                Expect::Body { kind, len } => match self.take_body(len)? {
                    None => return Ok(None),
                    Some(body) => Some(string(kind, body)?),
                },
            };
            if let Some(value) = finished
                && let Some(whole) = self.place(value)
            {
                self.values = 0;
                return Ok(Some(whole));
            }
        }
    }

    /// Takes the next line without its CR LF and without decoding it. Returns `None` until the line is
    /// complete. Call it only between replies.
    pub fn take_line(&mut self) -> Result<Option<Bytes>, DecodeError> {
        while self.dialect == Dialect::Replica && self.buffer.first() == Some(&b'\n') {
            self.buffer.advance(1);
        }
        let found = self.buffer[self.scanned..].iter().position(|&b| b == b'\n');
        let Some(end) = found.map(|at| at + self.scanned) else {
            self.scanned = self.buffer.len();
            if self.scanned > self.limits.line_bytes_max {
                return Err(DecodeError::LimitExceeded("bytes a line", self.limits.line_bytes_max));
            }
            return Ok(None);
        };
        self.scanned = 0;
        if end > self.limits.line_bytes_max {
            return Err(DecodeError::LimitExceeded("bytes a line", self.limits.line_bytes_max));
        }
        let mut line = self.buffer.split_to(end + 1).freeze();
        line.truncate(end);
        if line.last() != Some(&b'\r') {
            return Err(DecodeError::MissingCrLf);
        }
        line.truncate(end - 1);
        Ok(Some(line))
    }

    fn take_body(&mut self, len: usize) -> Result<Option<Bytes>, DecodeError> {
        if self.buffer.len() < len + 2 {
            return Ok(None);
        }
        let body = self.buffer.split_to(len).freeze();
        if &self.buffer[..2] != b"\r\n" {
            return Err(DecodeError::MissingCrLf);
        }
        self.buffer.advance(2);
        self.expect = Expect::Line;
        Ok(Some(body))
    }

    /// Returns the value if `line` is a complete one. If `line` is a header, records what must follow it.
    fn on_line(&mut self, line: &Bytes) -> Result<Option<Value>, DecodeError> {
        let Some(&kind) = line.first() else { return Err(DecodeError::Malformed("empty line")) };
        if self.dialect == Dialect::Replica && !matches!(kind, b'+' | b'-' | b':' | b'$' | b'*') {
            return Err(DecodeError::UnknownType(kind));
        }
        let rest = line.slice(1..);
        Ok(Some(match kind {
            b'+' => Value::Simple(rest),
            b'-' => Value::Error(rest),
            b':' => Value::Integer(number(kind, &rest)?),
            b'_' => Value::Null,
            b'#' => match rest.as_ref() {
                b"t" => Value::Boolean(true),
                b"f" => Value::Boolean(false),
                _neither => return Err(DecodeError::Malformed("boolean")),
            },
            b',' => Value::Double(number(kind, &rest)?),
            b'(' => Value::BigNumber(rest),
            b'$' | b'!' | b'=' => match length(kind, &rest)? {
                None => Value::Null,
                Some(len) if len > self.limits.bulk_bytes_max => {
                    return Err(DecodeError::StringTooLong { len, bytes_max: self.limits.bulk_bytes_max });
                }
                Some(len) => {
                    self.expect = Expect::Body { kind, len };
                    return Ok(None);
                }
            },
            b'*' => return self.open(ListKind::Array, kind, &rest),
            b'~' => return self.open(ListKind::Set, kind, &rest),
            b'>' => return self.open(ListKind::Push, kind, &rest),
            b'%' => return self.open(ListKind::Map, kind, &rest),
            b'|' => return self.open(ListKind::Attribute, kind, &rest),
            other => return Err(DecodeError::UnknownType(other)),
        }))
    }

    fn open(&mut self, list: ListKind, kind: u8, text: &[u8]) -> Result<Option<Value>, DecodeError> {
        let Some(len) = length(kind, text)? else {
            return Ok(Some(Value::Null));
        };
        let missing =
            if matches!(list, ListKind::Map | ListKind::Attribute) { len.saturating_mul(2) } else { len };
        self.values = self.values.saturating_add(missing);
        if self.values > self.limits.values_max {
            return Err(DecodeError::LimitExceeded("values a reply", self.limits.values_max));
        }
        if missing > 0 && self.stack.len() >= self.limits.depth_max {
            return Err(DecodeError::LimitExceeded("levels of nesting", self.limits.depth_max));
        }
        // Limit the preallocation, because the length in a header is not trusted.
        let frame = Frame { kind: list, missing, items: Vec::with_capacity(missing.min(16)) };
        if missing == 0 {
            return Ok(close(frame));
        }
        self.stack.push(frame);
        Ok(None)
    }

    /// Adds a complete value to the aggregate that contains it. Returns the reply if it is now complete.
    fn place(&mut self, value: Value) -> Option<Value> {
        let mut value = Some(value);
        loop {
            let Some(frame) = self.stack.last_mut() else { return value };
            if let Some(value) = value {
                frame.items.push(value);
                frame.missing -= 1;
            }
            if frame.missing > 0 {
                return None;
            }
            value = self.stack.pop().and_then(close);
            value.as_ref()?;
        }
    }
}

fn close(frame: Frame) -> Option<Value> {
    Some(match frame.kind {
        ListKind::Array => Value::Array(frame.items),
        ListKind::Set => Value::Set(frame.items),
        ListKind::Push => Value::Push(frame.items),
        ListKind::Attribute => return None,
        ListKind::Map => {
            let mut pairs = Vec::with_capacity(frame.items.len() / 2);
            let mut items = frame.items.into_iter();
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                pairs.push((key, value));
            }
            Value::Map(pairs)
        }
    })
}

fn string(kind: u8, body: Bytes) -> Result<Value, DecodeError> {
    match kind {
        b'!' => Ok(Value::BulkError(body)),
        b'=' => match body.as_ref() {
            [a, b, c, b':', ..] => Ok(Value::Verbatim([*a, *b, *c], body.slice(4..))),
            _no_format => Err(DecodeError::Malformed("verbatim string")),
        },
        _bulk => Ok(Value::Bulk(body)),
    }
}

/// Parses the length in a header. Returns `None` for a null.
fn length(kind: u8, text: &[u8]) -> Result<Option<usize>, DecodeError> {
    let len: i64 = number(kind, text)?;
    match usize::try_from(len) {
        Ok(len) => Ok(Some(len)),
        Err(_negative) if len == -1 && matches!(kind, b'$' | b'*') => Ok(None),
        Err(_negative) => {
            Err(DecodeError::BadNumber(kind as char, String::from_utf8_lossy(text).into_owned()))
        }
    }
}

fn number<T: std::str::FromStr>(kind: u8, text: &[u8]) -> Result<T, DecodeError> {
    let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| DecodeError::BadNumber(kind as char, String::from_utf8_lossy(text).into_owned()))
}
