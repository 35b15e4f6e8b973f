//! Shows the name of a key, or an argument, as text from which its bytes can be recovered.

use serde::Serialize;

/// Returns `bytes` as text. Visible UTF-8 and the space stay as they are, a backslash is doubled, and every
/// other byte becomes `\xNN`.
pub(in crate::admin) fn escaped(bytes: &[u8]) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                _ if is_invisible(c) => text.push_str(&hex(c.encode_utf8(&mut [0; 4]).as_bytes())),
                _ => text.push(c),
            }
        }
        text.push_str(&hex(chunk.invalid()));
    }
    text
}

/// Returns whether `c` controls the terminal or the direction of text, has no width, or passes for a space.
fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}')
}

/// Returns [`escaped`] text as one word for the prompt of redis-cli, in double quotes if it needs them.
pub(in crate::admin) fn quoted(escaped: &str) -> String {
    match escaped.is_empty() || escaped.contains([' ', '"', '\'', '\\']) {
        true => format!("\"{}\"", escaped.replace('"', "\\\"")),
        false => escaped.to_owned(),
    }
}

/// Identifies a key in a result.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(in crate::admin) struct KeyName {
    /// The [`escaped`] name, or its start if it is `shortened`.
    pub(in crate::admin) key: String,
    /// The length of the whole name in bytes.
    pub(in crate::admin) key_length: u64,
    pub(in crate::admin) shortened: bool,
    pub(in crate::admin) database: u32,
    pub(in crate::admin) slot: u32,
}

impl KeyName {
    pub(super) fn new(name: &[u8], key_length: u64, database: u32, slot: u32) -> Self {
        Self { key: escaped(name), key_length, shortened: (name.len() as u64) < key_length, database, slot }
    }
}

impl std::fmt::Display for KeyName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&quoted(&self.key))?;
        if self.shortened {
            write!(f, " ... ({} bytes)", self.key_length)?;
        }
        if self.database != 0 {
            write!(f, " (database {})", self.database)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_text_stays_as_it_is() {
        assert_eq!(escaped("ключ 日本:1".as_bytes()), "ключ 日本:1");
        assert_eq!(escaped(b"a\n\x1b[2J\xff\xc3"), r"a\x0a\x1b[2J\xff\xc3");
        assert_eq!(escaped("\u{202e}\u{9b}".as_bytes()), r"\xe2\x80\xae\xc2\x9b");
        assert_ne!(escaped(br"\xff"), escaped(b"\xff"));
    }

    #[test]
    fn name_is_one_word_that_its_notes_cannot_be_mistaken_for() {
        assert_eq!(
            ["a:1", "", "a b", "a\"", r"\xff"].map(quoted),
            ["a:1", r#""""#, r#""a b""#, r#""a\"""#, r#""\xff""#]
        );
        assert_eq!(KeyName::new(b"abc", 300, 2, 0).to_string(), "abc ... (300 bytes) (database 2)");
    }
}
