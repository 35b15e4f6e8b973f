//! RESP2 and RESP3 as a client sees them: one value type, an encoder, and a decoder that can be fed any
//! bytes.
//!
//! The decoder goes on where it stopped (it never reads a byte twice), reserves nothing on the word of a
//! header, and refuses what passes its [`Limits`]. It refuses streamed types (`$?`, `*?`): no supported
//! server sends them. It does no I/O. It shares no code with the server's codec on purpose, so that a test
//! can catch a bug in either.
//!
//! The import, the consistency checker and the test kit use this crate. It is internal to Capstan and has no
//! stable API.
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
            // A NaN equals itself here: values are compared as what was sent.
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
    /// The bytes of a string of any kind, an error's among them.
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

    /// The same as text, with what is not UTF-8 replaced.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        self.bytes().map(|b| String::from_utf8_lossy(b).into_owned())
    }

    /// The text of an error reply.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        if let Self::Error(_) | Self::BulkError(_) = self { self.text() } else { None }
    }

    /// A number, also when it came as text.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(n) => Some(*n),
            other => other.text()?.parse().ok(),
        }
    }

    /// The members of an array, a set or a push.
    #[must_use]
    pub fn items(&self) -> Option<&[Value]> {
        if let Self::Array(items) | Self::Set(items) | Self::Push(items) = self { Some(items) } else { None }
    }

    /// Whether this is the status `OK`.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Simple(b) if b.as_ref() == b"OK")
    }
}

/// The value of the line `name:value` of INFO.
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

/// Appends a value as RESP3. Only the kinds that RESP2 has look the same there; [`Value::Null`] is written
/// `_`.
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
