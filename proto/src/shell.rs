//! Quotes the arguments of the commands that messages advise, so that they can be pasted.

/// Returns `text` as one word of a command for a POSIX shell.
#[must_use]
pub fn word(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        let words = ["10.0.0.1:7000", "[::1]:7000", "g$xKE", "", "it's"].map(word);
        assert_eq!(words, ["10.0.0.1:7000", "'[::1]:7000'", "'g$xKE'", "''", r"'it'\''s'"]);
    }
}
