//! The reply writer. A command writes typed values to a buffer, and this module encodes them as RESP2 or
//! RESP3 (docs/start/compatibility.md). Writing never fails.

use super::Error;
use crate::numbers::double;
use crate::shared::SharedValues;

/// The protocol version that a connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Resp {
    /// The default of every connection.
    #[default]
    Two,
    /// Selected by `HELLO 3`.
    Three,
}

/// A buffer of encoded replies for one connection.
#[derive(Debug, Default)]
pub struct Reply {
    bytes: Vec<u8>,
    resp: Resp,
    /// Whether large values may be left out of `bytes`, and listed in `shared`.
    may_share: bool,
    shared: SharedValues,
}

impl Reply {
    /// Creates an empty writer that reuses the allocation of `bytes`.
    #[must_use]
    pub fn over(mut bytes: Vec<u8>, resp: Resp) -> Self {
        bytes.clear();
        Self { bytes, resp, may_share: false, shared: SharedValues::default() }
    }

    /// Lets [`Self::bulk_or_share`] refer to values instead of copying them.
    #[inline]
    #[must_use]
    pub const fn sharing(mut self) -> Self {
        self.may_share = true;
        self
    }

    /// Returns the current protocol version.
    #[inline]
    #[must_use]
    pub const fn resp(&self) -> Resp {
        self.resp
    }

    /// Changes the version (HELLO, RESET).
    pub const fn set_resp(&mut self, resp: Resp) {
        self.resp = resp;
    }

    /// Returns the bytes written so far, without shared values.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the number of bytes that the client will receive, including shared values.
    #[inline]
    #[must_use]
    pub fn total_len(&self) -> usize {
        self.bytes.len() + self.shared.len()
    }

    /// Returns the length of [`Self::bytes`], which is a position for [`Self::truncate`].
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Discards everything after the first `len` bytes, as for CLIENT REPLY OFF or a command that failed
    /// halfway.
    #[inline]
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        if !self.shared.is_empty() {
            self.shared.truncate(len);
        }
    }

    /// Returns all bytes in one buffer, for sending and reuse.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        if self.shared.is_empty() {
            return self.bytes;
        }
        self.shared.pieces(&self.bytes, 0).collect::<Vec<_>>().concat()
    }

    /// Returns the buffer and the values that it refers to.
    #[inline]
    #[must_use]
    pub fn into_parts(self) -> (Vec<u8>, SharedValues) {
        (self.bytes, self.shared)
    }

    /// Appends bytes that are already encoded as RESP, such as a cached reply.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a simple string, replacing any CR or LF with a space.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// Writes an error reply.
    pub fn error(&mut self, error: &Error) {
        self.bytes.push(b'-');
        let from = self.bytes.len();
        error.text(&mut self.bytes);
        // Trim trailing line breaks, as Redis does.
        while self.bytes.len() > from && matches!(self.bytes.last(), Some(b'\r' | b'\n')) {
            self.bytes.pop();
        }
        for byte in &mut self.bytes[from..] {
            if matches!(*byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, value: &[u8]) {
        self.header(b'$', value.len() as u64);
        self.bytes.extend_from_slice(value);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes `value` as a bulk string. If this writer may share values, and `share` returns a handle to the
    /// same bytes, it keeps that handle instead of a copy.
    #[inline]
    pub fn bulk_or_share<S>(&mut self, value: &[u8], share: impl FnOnce() -> Option<S>)
    where
        S: AsRef<[u8]> + Send + Sync + 'static,
    {
        let Some(handle) = self.may_share.then(share).flatten() else { return self.bulk(value) };
        self.share(handle);
    }

    /// Writes `value` as a bulk string. If this writer may share values, it keeps a large one instead of a copy.
    #[inline]
    pub fn bulk_owned(&mut self, value: Vec<u8>) {
        const SHARED_BYTES_MIN: usize = 64 << 10;
        if self.may_share && value.len() >= SHARED_BYTES_MIN { self.share(value) } else { self.bulk(&value) }
    }

    #[inline]
    fn share(&mut self, value: impl AsRef<[u8]> + Send + Sync + 'static) {
        self.header(b'$', value.as_ref().len() as u64);
        self.shared.push(self.bytes.len(), Box::new(value));
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string, or null for `None`.
    pub fn bulk_or_null(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.bulk(value),
            None => self.null(),
        }
    }

    /// Writes an integer.
    #[inline]
    pub fn int(&mut self, value: i64) {
        match u64::try_from(value) {
            Ok(number) => self.header(b':', number),
            Err(_) => {
                self.bytes.push(b':');
                self.header(b'-', value.unsigned_abs());
            }
        }
    }

    /// Writes a count as an integer.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.int(i64::try_from(value).unwrap_or(i64::MAX));
    }

    /// Writes a null; in RESP2, the null bulk string.
    #[inline]
    pub fn null(&mut self) {
        self.bytes.extend_from_slice(match self.resp {
            Resp::Two => b"$-1\r\n",
            Resp::Three => b"_\r\n",
        });
    }

    /// Writes a null; in RESP2, the null array. Used for an aborted EXEC or a BLPOP that timed out.
    pub fn null_array(&mut self) {
        self.bytes.extend_from_slice(match self.resp {
            Resp::Two => b"*-1\r\n".as_slice(),
            Resp::Three => b"_\r\n",
        });
    }

    /// Writes the header of an array of `len` values, which the caller writes next.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', len as u64);
    }

    /// Writes the header of a map with `pairs` entries; in RESP2, of a flat array.
    pub fn map(&mut self, pairs: usize) {
        match self.resp {
            Resp::Two => self.header(b'*', 2 * pairs as u64),
            Resp::Three => self.header(b'%', pairs as u64),
        }
    }

    /// Writes the header of a set; in RESP2, of an array.
    pub fn set(&mut self, len: usize) {
        self.header(if self.resp == Resp::Two { b'*' } else { b'~' }, len as u64);
    }

    /// Writes the header of a push message; in RESP2, of an array.
    pub fn push(&mut self, len: usize) {
        self.header(if self.resp == Resp::Two { b'*' } else { b'>' }, len as u64);
    }

    /// Writes a boolean; in RESP2, `:1` or `:0`.
    pub fn boolean(&mut self, value: bool) {
        self.bytes.extend_from_slice(match (self.resp, value) {
            (Resp::Two, true) => b":1\r\n",
            (Resp::Two, false) => b":0\r\n",
            (Resp::Three, true) => b"#t\r\n",
            (Resp::Three, false) => b"#f\r\n",
        });
    }

    /// Writes a double; in RESP2, a bulk string with the same digits.
    pub fn double(&mut self, value: f64) {
        double::with_text(value, |text| match self.resp {
            Resp::Two => self.bulk(text),
            Resp::Three => self.line(b',', text),
        });
    }

    /// Writes a verbatim string with a three-letter format (`txt`, `mkd`); in RESP2, a bulk string.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        match self.resp {
            Resp::Two => self.bulk(text),
            Resp::Three => {
                self.header(b'=', text.len() as u64 + 4);
                self.bytes.extend_from_slice(&format);
                self.bytes.push(b':');
                self.bytes.extend_from_slice(text);
                self.bytes.extend_from_slice(b"\r\n");
            }
        }
    }

    #[inline]
    fn header(&mut self, kind: u8, number: u64) {
        let digit = |number: u64| b'0' + number as u8;
        match number {
            0..10 => self.bytes.extend_from_slice(&[kind, digit(number), b'\r', b'\n']),
            10..100 => {
                self.bytes.extend_from_slice(&[kind, digit(number / 10), digit(number % 10), b'\r', b'\n'])
            }
            _ => {
                self.bytes.push(kind);
                self.bytes.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
                self.bytes.extend_from_slice(b"\r\n");
            }
        }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.push(kind);
        self.bytes.extend(text.iter().map(|&b| if matches!(b, b'\r' | b'\n') { b' ' } else { b }));
        self.bytes.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(resp: Resp, write: impl Fn(&mut Reply)) -> String {
        let mut reply = Reply::over(Vec::new(), resp);
        write(&mut reply);
        String::from_utf8_lossy(reply.bytes()).into_owned()
    }

    #[test]
    fn every_type_has_its_resp2_and_its_resp3_form() {
        type Write = fn(&mut Reply);
        let cases: [(Write, &str, &str); 12] = [
            (|r| r.ok(), "+OK\r\n", "+OK\r\n"),
            (|r| r.int(-7), ":-7\r\n", ":-7\r\n"),
            (|r| r.bulk(b"ab"), "$2\r\nab\r\n", "$2\r\nab\r\n"),
            (|r| r.bulk(&[b'x'; 12]), "$12\r\nxxxxxxxxxxxx\r\n", "$12\r\nxxxxxxxxxxxx\r\n"),
            (|r| r.null(), "$-1\r\n", "_\r\n"),
            (|r| r.null_array(), "*-1\r\n", "_\r\n"),
            (|r| r.map(2), "*4\r\n", "%2\r\n"),
            (|r| r.set(3), "*3\r\n", "~3\r\n"),
            (|r| r.push(3), "*3\r\n", ">3\r\n"),
            (|r| r.boolean(true), ":1\r\n", "#t\r\n"),
            (|r| r.double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (|r| r.verbatim(*b"txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        ];
        for (write, two, three) in cases {
            assert_eq!(written(Resp::Two, write), two);
            assert_eq!(written(Resp::Three, write), three);
        }
    }

    #[test]
    fn a_line_break_in_a_simple_string_or_an_error_cannot_break_the_stream() {
        assert_eq!(written(Resp::Two, |r| r.simple("a\r\nb")), "+a  b\r\n");
        let error = Error::Custom("ERR x\r\n+OK".into());
        assert_eq!(written(Resp::Two, |r| r.error(&error)), "-ERR x  +OK\r\n");
    }
}
