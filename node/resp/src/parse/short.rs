//! The fast path of the parser, for a command that has arrived whole and whose lengths have at most four
//! digits. It keeps no state and reports no errors: all other input is left to [`Parser`](super::Parser).

use crate::key::Span;

/// Parses the command at the start of `bytes`, calls `found` with each argument, and returns the command's
/// length in bytes. Returns `None` for any other input, possibly after some calls of `found`.
#[inline(always)]
pub fn command(bytes: &[u8], mut found: impl FnMut(Span)) -> Option<usize> {
    let (count, mut rest) = header(bytes, b'*').filter(|(count, _)| *count > 0)?;
    for _ in 0..count {
        let (len, text) = header(rest, b'$')?;
        rest = text.get(len + 2..)?;
        found(Span { at: (bytes.len() - text.len()) as u32, len: len as u32 });
    }
    Some(bytes.len() - rest.len())
}

/// Parses a line that consists of `mark` and a number. Returns the number and the bytes after the line.
#[inline(always)]
fn header(bytes: &[u8], mark: u8) -> Option<(usize, &[u8])> {
    let digit = |byte: u8| Some(usize::from(byte.wrapping_sub(b'0'))).filter(|digit| *digit < 10);
    let leading = |byte: u8| digit(byte).filter(|digit| *digit > 0);
    let (_, line) = bytes.split_first().filter(|(first, _)| **first == mark)?;
    match *line {
        [a, b'\r', _, ref rest @ ..] => Some((digit(a)?, rest)),
        [a, b, b'\r', _, ref rest @ ..] => Some((10 * leading(a)? + digit(b)?, rest)),
        [a, b, c, b'\r', _, ref rest @ ..] => Some((100 * leading(a)? + 10 * digit(b)? + digit(c)?, rest)),
        [a, b, c, d, b'\r', _, ref rest @ ..] => {
            Some((1000 * leading(a)? + 100 * digit(b)? + 10 * digit(c)? + digit(d)?, rest))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Limits, Parsed, Parser};
    use proptest::prelude::*;

    fn encoded(lengths: &[usize]) -> Vec<u8> {
        let args: String = lengths.iter().map(|len| format!("${len}\r\n{}\r\n", "7".repeat(*len))).collect();
        format!("*{}\r\n{args}", lengths.len()).into_bytes()
    }

    #[test]
    fn lengths_of_up_to_four_digits_take_the_fast_path() {
        let lengths = [0, 9, 10, 99, 100, 999, 1000, 9999];
        let (bytes, mut found) = (encoded(&lengths), Vec::new());
        assert_eq!(command(&bytes, |span| found.push(span.len as usize)), Some(bytes.len()));
        assert_eq!(found, lengths);
        assert_eq!(command(&encoded(&[10_000]), |_| ()), None);
    }

    proptest! {
        #[test]
        fn parser_gives_the_same_result_with_and_without_the_fast_path(
            lengths in prop::collection::vec(prop_oneof![0..12usize, 0..1200usize], 0..12),
            damage in prop::option::of((0..40usize, prop::sample::select(b"*$-019:/\r\n".to_vec()))),
            kept in prop_oneof![0..100usize, Just(usize::MAX)],
            limits in (0..3000i64, 0..6000usize, any::<bool>()),
        ) {
            let limits = Limits { bulk_max: limits.0, request_max: limits.1, authenticated: limits.2 };
            let mut bytes = encoded(&lengths);
            if let Some((at, byte)) = damage.filter(|(at, _)| *at < bytes.len()) {
                bytes[at] = byte;
            }
            bytes.truncate(kept);
            let (mut fast, mut general) = (vec![Span::default()], vec![Span::default()]);
            let parsed: Result<Parsed, _> = Parser::default().next(&bytes, &limits, &mut fast, &mut Vec::new());
            prop_assert_eq!(parsed, Parser::default().resume(&bytes, &limits, &mut general, &mut Vec::new()));
            prop_assert_eq!(fast, general);
        }
    }
}
