//! Finds where the RESP values of a link end, without decoding or copying them. It does no I/O.
//!
//! The gateway passes most replies on byte for byte. `capstan-resp-client` would build a tree of each, and cannot
//! encode it again exactly: RESP2 has two nulls, and a double has several spellings.

use super::wire::SIGIL;
use capstan_node_resp::numbers::text::parse_int;

/// The error for bytes that are not RESP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node has sent something that is not RESP")]
pub(crate) struct Malformed;

/// Measures one value after another. It resumes where it stopped, so a large value is scanned once.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    /// The bytes of the current value that have been scanned.
    scanned: usize,
    /// The number of its nested values that are still missing, or 0 between values.
    missing: usize,
}

impl Splitter {
    /// Returns the length of the value at the start of `bytes`, or `None` if it is incomplete. The next call must
    /// then get the same bytes and more.
    pub(crate) fn next_len(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        self.missing = self.missing.max(1);
        while self.missing > 0 {
            let rest = bytes.get(self.scanned..).ok_or(Malformed)?;
            let Some(line_len) = memchr::memchr(b'\n', rest).map(|at| at + 1) else { return Ok(None) };
            // A negative length is a null of RESP2.
            let length = || number(rest).map(|number| usize::try_from(number).ok()).ok_or(Malformed);
            let (body_len, children) = match rest[0] {
                b'$' | b'=' | b'!' | SIGIL => (length()?.map_or(0, |len| len.saturating_add(2)), 0),
                b'*' | b'~' | b'>' => (0, length()?.unwrap_or(0)),
                b'%' => (0, length()?.unwrap_or(0).saturating_mul(2)),
                b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => (0, 0),
                _ => return Err(Malformed),
            };
            if rest.len() - line_len < body_len {
                return Ok(None);
            }
            self.scanned += line_len + body_len;
            self.missing = (self.missing - 1).saturating_add(children);
        }
        Ok(Some(std::mem::take(&mut self.scanned)))
    }
}

/// Returns the number in the first line of `frame`: an integer's value, or a length.
pub(crate) fn number(frame: &[u8]) -> Option<i64> {
    parse_int(frame.get(1..memchr::memchr(b'\r', frame)?)?)
}

/// Returns what follows the first line of `frame`.
pub(crate) fn body(frame: &[u8]) -> &[u8] {
    memchr::memchr(b'\n', frame).map_or(&[], |at| &frame[at + 1..])
}

/// Returns the content of a bulk or verbatim string, or `None` for any other value.
pub(crate) fn string(frame: &[u8]) -> Option<&[u8]> {
    const FORMAT_BYTES: usize = "txt:".len();
    match frame.first()? {
        &b'$' | &SIGIL => body(frame).strip_suffix(b"\r\n"),
        b'=' => body(frame).strip_suffix(b"\r\n")?.get(FORMAT_BYTES..),
        _ => None,
    }
}

/// Returns the text of an error reply, or `None` for any other value.
pub(crate) fn error_text(frame: &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(frame.strip_prefix(b"-")?.trim_ascii_end()).into_owned())
}

pub(crate) fn is_error(frame: &[u8]) -> bool {
    frame.starts_with(b"-")
}

pub(crate) fn is_null(frame: &[u8]) -> bool {
    matches!(frame, b"_\r\n" | b"$-1\r\n" | b"*-1\r\n")
}

/// Iterates over the values in an array, a set, a map or a push. Any other value has none.
pub(crate) fn elements(frame: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = if matches!(frame.first(), Some(b'*' | b'~' | b'%' | b'>')) { body(frame) } else { &[] };
    std::iter::from_fn(move || rest.split_off(..Splitter::default().next_len(rest).ok()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUES: [&[u8]; 9] = [
        b"+OK\r\n",
        b"-MOVED 1 a:1\r\n",
        b"$-1\r\n",
        b"*-1\r\n",
        b"$0\r\n\r\n",
        b"$6\r\n\r\n@1\r\n\r\n",
        b"*2\r\n*0\r\n%1\r\n:1\r\n~1\r\n_\r\n",
        b"=7\r\ntxt:abc\r\n",
        b">3\r\n,1.5\r\n#t\r\n(12\r\n",
    ];

    #[test]
    fn value_is_complete_at_its_last_byte_however_it_arrives() {
        let mut splitter = Splitter::default();
        for value in VALUES {
            for len in 0..value.len() {
                assert_eq!(splitter.next_len(&value[..len]), Ok(None), "{}", value.escape_ascii());
            }
            assert_eq!(splitter.next_len(&[value, b":1\r\n"].concat()), Ok(Some(value.len())));
        }
    }

    #[test]
    fn elements_are_the_exact_bytes_of_each_value() {
        let array = [&b"*9\r\n"[..], &VALUES.concat()].concat();
        assert_eq!(elements(&array).collect::<Vec<_>>(), VALUES);
        assert_eq!(elements(b"$4\r\n:1\r\n\r\n").count(), 0);
    }

    #[test]
    fn bytes_that_are_not_resp_are_refused() {
        for bytes in ["\n", "x\r\n", "$\r\n", "*1\n", "$99999999999999999999\r\n"] {
            assert_eq!(Splitter::default().next_len(bytes.as_bytes()), Err(Malformed), "{bytes:?}");
        }
    }

    #[test]
    fn only_strings_have_content() {
        assert_eq!(string(b"$3\r\nabc\r\n"), Some(&b"abc"[..]));
        assert_eq!(string(b"=7\r\ntxt:abc\r\n"), Some(&b"abc"[..]));
        assert_eq!([string(b"$-1\r\n"), string(b"*1\r\n:1\r\n")], [None, None]);
    }
}
