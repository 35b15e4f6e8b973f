//! Glob patterns over bytes, as Redis matches them: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal.
//!
//! Redis backtracks over every star. This implementation backtracks only to the last star, which finds the
//! same matches because every other token consumes exactly one byte. It takes at most `pattern * text` steps,
//! so no pattern can hold a lane for long (I12).

/// Whether matching is case-sensitive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Compares bytes exactly.
    Exact,
    /// Ignores the case of ASCII letters.
    Ignored,
}

/// Returns whether `text` matches `pattern`.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    let (mut p, mut t) = (0, 0);
    // The pattern position after the last star, and the text position up to which that star has matched.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            star = Some((p, t));
            continue;
        }
        match match_token(&pattern[p..], text[t], case) {
            Some(len) => {
                p += len;
                t += 1;
            }
            None => {
                let Some((after, from)) = star else { return false };
                p = after;
                t = from + 1;
                star = Some((after, t));
            }
        }
    }
    pattern[p..].iter().all(|&b| b == b'*')
}

/// Returns the length of the first token of `pattern` if it matches `byte`. The token must not be a star.
fn match_token(pattern: &[u8], byte: u8, case: Case) -> Option<usize> {
    let fold = |b: u8| if case == Case::Ignored { b.to_ascii_lowercase() } else { b };
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', set @ ..] => match_class(set, byte, case).map(|len| len + 1),
        [b'\\', literal, ..] => (fold(*literal) == fold(byte)).then_some(2),
        [literal, ..] => (fold(*literal) == fold(byte)).then_some(1),
    }
}

/// Returns the length of a character class (the bytes after its `[`, including its `]`) if it matches `byte`.
/// An unterminated class extends to the end of the pattern. Ranges compare signed bytes, as Redis does where
/// C's `char` is signed.
fn match_class(set: &[u8], byte: u8, case: Case) -> Option<usize> {
    let fold = |b: u8| if case == Case::Ignored { b.to_ascii_lowercase() } else { b };
    let (negated, mut at) = if set.first() == Some(&b'^') { (true, 1) } else { (false, 0) };
    let mut found = false;
    loop {
        match &set[at..] {
            [] => break,
            [b'\\', literal, ..] => {
                found |= *literal == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [a, b'-', b, ..] => {
                let (a, b, c) = (fold(*a) as i8, fold(*b) as i8, fold(byte) as i8);
                found |= (a.min(b)..=a.max(b)).contains(&c);
                at += 3;
            }
            [literal, ..] => {
                found |= fold(*literal) == fold(byte);
                at += 1;
            }
        }
    }
    (found != negated).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), Case::Exact)
    }

    #[test]
    fn patterns_match_as_the_redis_manual_says() {
        for (pattern, yes, no) in [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "heeeello", "hell"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[a-b]llo", "hbllo", "hcllo"),
            ("h[b-a]llo", "hallo", "hcllo"),
            ("h\\?llo", "h?llo", "hallo"),
            ("[\\]]", "]", "a"),
            ("a**b", "ab", "a"),
            ("[abc", "b", "d"),
            ("maxmemory*", "maxmemory", "maxmemor"),
        ] {
            assert!(is(pattern, yes), "{pattern} takes {yes}");
            assert!(!is(pattern, no), "{pattern} refuses {no}");
        }
        assert!(is("*", "anything") && is("", "") && !is("", "a") && !is("a", ""));
        assert!(matches(b"MaxMem*", b"maxmemory", Case::Ignored));
        assert!(matches(b"[A-Z]", b"q", Case::Ignored) && !matches(b"[A-Z]", b"q", Case::Exact));
    }

    #[test]
    fn pattern_with_many_stars_is_matched_quickly() {
        let pattern = "a*".repeat(5_000) + "b";
        assert!(!is(&pattern, &"a".repeat(20_000)));
    }

    /// The reference implementation: recursive, exponential and obviously correct.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|i| model(rest, &text[i..])),
            (_, []) => false,
            (_, [byte, rest @ ..]) => {
                match_token(pattern, *byte, Case::Exact).is_some_and(|len| model(&pattern[len..], rest))
            }
        }
    }

    proptest! {
        #[test]
        fn matcher_agrees_with_a_reference_model(pattern in "[ab*?\\[\\]^\\\\-]{0,9}", text in "[ab\\]-]{0,9}") {
            prop_assert_eq!(is(&pattern, &text), model(pattern.as_bytes(), text.as_bytes()));
        }

        #[test]
        fn arbitrary_patterns_cause_no_panic(pattern: Vec<u8>, text: Vec<u8>) {
            let _ = matches(&pattern, &text, Case::Exact);
            let _ = matches(&pattern, &text, Case::Ignored);
        }
    }
}
