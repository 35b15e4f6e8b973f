//! The client side of RESP2 and RESP3: one value type, an encoder, and a decoder that is safe on any input.
//!
//! The decoder resumes where it stopped instead of parsing bytes again, does not trust a header's length for
//! allocation, and rejects replies that exceed its [`Limits`]. It also rejects streamed types (`$?`, `*?`),
//! which no supported server sends. It does no I/O. It deliberately shares no code with the server's codec,
//! so that a test can catch a bug in either.
//!
//! The consistency checker and the test kit use this crate directly, and the product uses it through
//! `capstan-resp-connection`. It is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod decode;
#[cfg(test)]
mod tests;

pub use decode::{DecodeError, Decoder, Limits};

use bytes::Bytes;
use std::fmt;
use std::io::Write;

/// A reply, or an argument.
#[derive(Clone)]
pub enum Value {
    /// `+`: a status line.
    Simple(Bytes),
    /// `-`: an error line.
    Error(Bytes),
    /// `:`: an integer.
    Integer(i64),
    /// `$`: a bulk string.
    Bulk(Bytes),
    /// `_`, `$-1` or `*-1`.
    Null,
    /// `*`: an array.
    Array(Vec<Value>),
    /// `%`: a map, in the order sent.
    Map(Vec<(Value, Value)>),
    /// `~`: a set, in the order sent.
    Set(Vec<Value>),
    /// `>`: an out-of-band push.
    Push(Vec<Value>),
    /// `,`: a double.
    Double(f64),
    /// `#`: a boolean.
    Boolean(bool),
    /// `(`: a big number, as decimal digits.
    BigNumber(Bytes),
    /// `=`: a verbatim string, as a three-letter format and the text.
    Verbatim([u8; 3], Bytes),
    /// `!`: a bulk error.
    BulkError(Bytes),
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        use Value as V;
        match (self, other) {
            (V::Simple(a), V::Simple(b))
            | (V::Error(a), V::Error(b))
            | (V::Bulk(a), V::Bulk(b))
            | (V::BigNumber(a), V::BigNumber(b))
            | (V::BulkError(a), V::BulkError(b)) => a == b,
            (V::Integer(a), V::Integer(b)) => a == b,
            (V::Null, V::Null) => true,
            (V::Array(a), V::Array(b)) | (V::Set(a), V::Set(b)) | (V::Push(a), V::Push(b)) => a == b,
            (V::Map(a), V::Map(b)) => a == b,
            // NaN equals NaN here, because values are compared as they were sent.
            (V::Double(a), V::Double(b)) => a == b || (a.is_nan() && b.is_nan()),
            (V::Boolean(a), V::Boolean(b)) => a == b,
            (V::Verbatim(f, a), V::Verbatim(g, b)) => f == g && a == b,
            (_, _) => false,
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |b: &Bytes| String::from_utf8_lossy(&b[..b.len().min(200)]).into_owned();
        match self {
            Self::Simple(b) => write!(f, "+{}", text(b)),
            Self::Error(b) => write!(f, "-{}", text(b)),
            Self::Integer(n) => write!(f, ":{n}"),
            Self::Bulk(b) => fmt::Debug::fmt(&text(b), f),
            Self::Null => f.write_str("null"),
            Self::Array(items) => f.debug_list().entries(items).finish(),
            Self::Map(pairs) => f.debug_map().entries(pairs.iter().map(|(k, v)| (k, v))).finish(),
            Self::Set(items) => f.debug_set().entries(items).finish(),
            Self::Push(items) => f.debug_tuple("Push").field(items).finish(),
            Self::Double(d) => write!(f, ",{d}"),
            Self::Boolean(b) => write!(f, "#{b}"),
            Self::BigNumber(b) => write!(f, "({}", text(b)),
            Self::Verbatim(format, b) => write!(f, "={}:{}", String::from_utf8_lossy(format), text(b)),
            Self::BulkError(b) => write!(f, "!{}", text(b)),
        }
    }
}

impl Value {
    /// Returns the bytes of any kind of string, including an error, or `None` for other values.
    #[must_use]
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Simple(b) | Self::Error(b) | Self::Bulk(b) | Self::BigNumber(b) | Self::BulkError(b) => {
                Some(b)
            }
            Self::Verbatim(_, b) => Some(b),
            Self::Integer(_)
            | Self::Null
            | Self::Array(_)
            | Self::Map(_)
            | Self::Set(_)
            | Self::Push(_)
            | Self::Double(_)
            | Self::Boolean(_) => None,
        }
    }

    /// Like [`Value::bytes`], but as text. Invalid UTF-8 is replaced.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        self.bytes().map(|b| String::from_utf8_lossy(b).into_owned())
    }

    /// Returns the text of an error reply, or `None` for other values.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        if let Self::Error(_) | Self::BulkError(_) = self { self.text() } else { None }
    }

    /// Returns the value as an integer, parsing it if it is a string.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(n) => Some(*n),
            other => other.text()?.parse().ok(),
        }
    }

    /// Returns the elements of an array, a set or a push.
    #[must_use]
    pub fn items(&self) -> Option<&[Value]> {
        if let Self::Array(items) | Self::Set(items) | Self::Push(items) = self { Some(items) } else { None }
    }

    /// Returns whether this is the status `OK`.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Simple(b) if b.as_ref() == b"OK")
    }
}

/// Returns the value of the line `name:value` in a reply to INFO.
#[must_use]
pub fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// Appends a command as clients send it: an array of bulk strings.
pub fn encode_command<A: AsRef<[u8]>>(args: &[A], out: &mut Vec<u8>) {
    header(b'*', args.len(), out);
    for arg in args {
        bulk(b'$', arg.as_ref(), out);
    }
}

/// Appends a value as RESP3. The types that RESP2 also has are encoded as in RESP2, except that
/// [`Value::Null`] is written as `_`.
pub fn encode(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Simple(b) => line(b'+', b, out),
        Value::Error(b) => line(b'-', b, out),
        Value::Integer(n) => line(b':', n.to_string().as_bytes(), out),
        Value::Bulk(b) => bulk(b'$', b, out),
        Value::Null => out.extend_from_slice(b"_\r\n"),
        Value::Array(items) => list(b'*', items, out),
        Value::Set(items) => list(b'~', items, out),
        Value::Push(items) => list(b'>', items, out),
        Value::Map(pairs) => {
            header(b'%', pairs.len(), out);
            for (key, value) in pairs {
                encode(key, out);
                encode(value, out);
            }
        }
        Value::Double(d) if d.is_nan() => out.extend_from_slice(b",nan\r\n"),
        Value::Double(d) => line(b',', d.to_string().as_bytes(), out),
        Value::Boolean(b) => out.extend_from_slice(if *b { b"#t\r\n" } else { b"#f\r\n" }),
        Value::BigNumber(b) => line(b'(', b, out),
        Value::Verbatim(format, b) => {
            header(b'=', b.len() + 4, out);
            out.extend_from_slice(format);
            out.push(b':');
            out.extend_from_slice(b);
            out.extend_from_slice(b"\r\n");
        }
        Value::BulkError(b) => bulk(b'!', b, out),
    }
}

fn line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn header(kind: u8, len: usize, out: &mut Vec<u8>) {
    out.push(kind);
    // Writing to a vector cannot fail.
    let _ = write!(out, "{len}\r\n");
}

fn bulk(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    header(kind, bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn list(kind: u8, items: &[Value], out: &mut Vec<u8>) {
    header(kind, items.len(), out);
    for item in items {
        encode(item, out);
    }
}
