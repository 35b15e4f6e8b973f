//! The identity of a key, a function library, a search index or an ACL user, in 16 bytes.

use crate::selection::Key;
use xxhash_rust::xxh3::xxh3_128;

/// Identifies a key, function library or ACL user: XXH3-128 of a kind byte, a database byte and the name. It
/// is stored in the import's state directory, so the formula must never change.
///
/// The database must be part of the input and not the seed: XXH3 combines the seed with a short input before
/// any mixing, so similar names would collide across databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Id(pub(crate) [u8; 16]);

impl Id {
    fn of(kind: u8, db: u8, name: &[u8]) -> Self {
        Self(xxh3_128(&[&[kind, db], name].concat()).to_le_bytes())
    }

    pub(crate) fn of_key(key: &Key) -> Self {
        Self::of(b'k', key.db, &key.name)
    }

    pub(crate) fn of_library(name: &[u8]) -> Self {
        Self::of(b'l', 0, name)
    }

    /// Identifies a search index by its encoded FT.CREATE, instead of its name alone.
    pub(crate) fn of_index(command: &[u8]) -> Self {
        Self::of(b'i', 0, command)
    }

    pub(crate) fn of_user(name: &[u8]) -> Self {
        Self::of(b'u', 0, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn similar_names_differ_across_databases_and_kinds() {
        let forms = |n| [format!("{n}"), format!("u:{n:06}"), format!("id:{n}"), format!("{n:016}")];
        let names: Vec<String> = (0..2000).flat_map(forms).collect();
        let ids = names.iter().map(String::as_bytes).flat_map(|name| {
            let keys = [0, 1, 2, 15, 255].map(|db| Id::of_key(&Key::new(db, name)));
            keys.into_iter().chain([Id::of_library(name), Id::of_user(name)])
        });
        assert_eq!(ids.collect::<HashSet<_>>().len(), names.len() * 7);
    }

    #[test]
    fn the_stored_form_is_the_documented_one() {
        assert_eq!(Id::of_key(&Key::new(3, b"a")).0, xxh3_128(b"k\x03a").to_le_bytes());
        assert_eq!(Id::of_library(b"a").0, xxh3_128(b"l\0a").to_le_bytes());
        assert_eq!(Id::of_index(b"a").0, xxh3_128(b"i\0a").to_le_bytes());
        assert_eq!(Id::of_user(b"a").0, xxh3_128(b"u\0a").to_le_bytes());
    }
}
