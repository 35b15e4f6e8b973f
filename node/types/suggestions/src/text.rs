//! The text of a suggestion: its limits, its case folding, and its key in the trie.

/// The limits of a suggestion. They are those of Redis, so that a follower accepts every entry.
pub(crate) const CHARS_MAX: usize = 255;
pub(crate) const BYTES_MAX: usize = 512;

/// Separates the two parts of a key. No text contains it.
pub(crate) const SEPARATOR: u8 = 0;

/// A valid suggestion: UTF-8 within the limits, not empty, and without a NUL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Text<'a> {
    bytes: &'a [u8],
    chars: u8,
}

/// Why bytes are not a [`Text`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Invalid {
    Empty,
    TooLong,
    NotUtf8,
}

impl<'a> Text<'a> {
    /// Checks `bytes`. As in Redis, the text ends at the first NUL.
    pub(crate) fn new(bytes: &'a [u8]) -> Result<Self, Invalid> {
        if bytes.len() > BYTES_MAX {
            return Err(Invalid::TooLong);
        }
        let bytes = before_nul(bytes);
        match str::from_utf8(bytes).map_err(|_| Invalid::NotUtf8)?.chars().count() {
            0 => Err(Invalid::Empty),
            chars @ 1..=CHARS_MAX => Ok(Self { bytes, chars: chars as u8 }),
            _ => Err(Invalid::TooLong),
        }
    }

    /// Reassembles a text from the results of [`Self::bytes`] and [`Self::chars`].
    pub(crate) const fn from_parts(bytes: &'a [u8], chars: u8) -> Self {
        Self { bytes, chars }
    }

    pub(crate) const fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub(crate) const fn chars(self) -> u8 {
        self.chars
    }

    /// Returns the key: the folded text, [`SEPARATOR`], and the text itself. Texts that differ only in case are
    /// therefore neighbours, and no key begins with another.
    pub(crate) fn key(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(2 * self.bytes.len() + 1);
        self.write_key(&mut key);
        key
    }

    /// Replaces the content of `key` with [`Self::key`].
    pub(crate) fn write_key(self, key: &mut Vec<u8>) {
        key.clear();
        if self.bytes.len() == usize::from(self.chars) {
            key.extend(self.bytes.iter().map(u8::to_ascii_lowercase));
        } else {
            for letter in String::from_utf8_lossy(self.bytes).chars() {
                key.extend_from_slice(fold(letter).encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        key.push(SEPARATOR);
        key.extend_from_slice(self.bytes);
    }
}

pub(crate) fn before_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or(bytes)
}

/// Returns the character that stands for all cases of `letter`. As in Redis, a folding of several characters is cut to
/// its first, so `ß` matches `s`.
pub(crate) fn fold(letter: char) -> char {
    match letter {
        _ if letter.is_ascii() => letter.to_ascii_lowercase(),
        // For these two, Unicode's folding is not the lower case of the upper case.
        'ı' => 'ı',
        'ẞ' => 's',
        _ => letter.to_uppercase().next().and_then(|upper| upper.to_lowercase().next()).unwrap_or(letter),
    }
}
