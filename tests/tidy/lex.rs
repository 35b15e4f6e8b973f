//! A minimal Rust lexer for the house rules. It finds which bytes are code, and where the tests begin.
//!
//! It replaces comments and literals with spaces, and keeps the line breaks.

/// One source file.
pub(crate) struct Source {
    /// The path relative to the root of the checkout.
    pub(crate) path: String,
    /// The file's content.
    pub(crate) text: String,
    /// `text` with comments, strings and character literals replaced by spaces.
    pub(crate) code: String,
}

impl Source {
    pub(crate) fn new(path: String, text: String) -> Self {
        let code = code_of(&text);
        Self { path, text, code }
    }

    /// Returns the test code: the whole of a `tests.rs` or of a file below a `tests` directory, and otherwise
    /// the text from the first `#[cfg(test)]` on.
    pub(crate) fn tests(&self) -> &str {
        let path = &self.path;
        if path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs") {
            return &self.text;
        }
        self.text.find("#[cfg(test)]").map_or("", |at| &self.text[at..])
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns whether `code` contains `words` (one or two) as whole, consecutive words.
pub(crate) fn has_words(code: &str, words: &[&str]) -> bool {
    let mut all =
        code.split(|c: char| !(c.is_alphanumeric() || c == '_')).filter(|word| !word.is_empty()).peekable();
    while let Some(word) = all.next() {
        if word == words[0] && (words.len() == 1 || all.peek() == Some(&words[1])) {
            return true;
        }
    }
    false
}

fn code_of(text: &str) -> String {
    let mut out = text.as_bytes().to_vec();
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let (end, keep) = token(bytes, at);
        for byte in &mut out[at + keep..end.max(at + keep)] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
        at = end.max(at + 1);
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// Returns the offset at which the token at `at` ends, and how many of its leading bytes are code.
fn token(bytes: &[u8], at: usize) -> (usize, usize) {
    let rest = &bytes[at..];
    let code = (at + 1, 1);
    if rest.starts_with(b"//") {
        return (at + rest.iter().position(|b| *b == b'\n').unwrap_or(rest.len()), 0);
    }
    if rest.starts_with(b"/*") {
        return (at + comment(rest), 0);
    }
    let after_word = at > 0 && is_word(bytes[at - 1]);
    let raw = rest.strip_prefix(b"b").unwrap_or(rest);
    if !after_word && raw.starts_with(b"r") {
        let hashes = raw[1..].iter().take_while(|b| **b == b'#').count();
        if raw.get(1 + hashes) == Some(&b'"') {
            let close = [&b"\""[..], &vec![b'#'; hashes]].concat();
            let body = rest.len() - raw.len() + hashes + 2;
            let end = rest[body..].windows(close.len()).position(|w| w == close);
            return (at + end.map_or(rest.len(), |end| body + end + close.len()), 0);
        }
    }
    match rest[0] {
        b'"' => (at + quoted(rest, b'"'), 0),
        // A quote starts a character literal if an escape, or one character and a quote, follows it.
        // Otherwise it starts a lifetime.
        b'\'' if rest.get(1) == Some(&b'\\') => (at + quoted(rest, b'\''), 0),
        b'\'' => {
            let width =
                rest.get(1).map_or(1, |b| if *b < 0x80 { 1 } else { (b.leading_ones() as usize).max(1) });
            if rest.get(1 + width) == Some(&b'\'') { (at + width + 2, 0) } else { code }
        }
        _ => code,
    }
}

/// Returns the length in bytes of the literal at the start of `rest`, including both quotes.
fn quoted(rest: &[u8], quote: u8) -> usize {
    let mut i = 1;
    while i < rest.len() {
        match rest[i] {
            b'\\' => i += 2,
            b if b == quote => return i + 1,
            _ => i += 1,
        }
    }
    rest.len()
}

/// Returns the length in bytes of the block comment at the start of `rest`, including nested comments.
fn comment(rest: &[u8]) -> usize {
    let (mut depth, mut i) = (0, 0);
    while i < rest.len() {
        if rest[i..].starts_with(b"/*") {
            (depth, i) = (depth + 1, i + 2);
        } else if rest[i..].starts_with(b"*/") {
            (depth, i) = (depth - 1, i + 2);
            if depth == 0 {
                return i;
            }
        } else {
            i += 1;
        }
    }
    rest.len()
}

#[test]
fn comments_and_literals_are_blanked_and_lifetimes_are_kept() {
    let text = "let a = \"unsafe\\\"\"; // unsafe\nlet b: &'a str = r#\"unsafe\"#; /* unsafe /* */ unsafe */ let c = '\\'';";
    let code = code_of(text);
    assert!(!code.contains("unsafe"), "{code}");
    assert!(code.contains("&'a str") && code.contains("let c"), "{code}");
    assert_eq!(code.lines().count(), text.lines().count());
}
