//! The keys that `--skip-unsupported` has left out, in this run or an earlier one. A resumed run does not meet
//! them again unless they change, so they are kept in the state directory.

use crate::selection::Key;
use std::collections::BTreeSet;

pub(super) const FILE: &str = "skipped";
/// Maximum number of keys that a cutover names.
const NAMED_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Skipped {
    keys: BTreeSet<Key>,
    is_unsaved: bool,
}

impl Skipped {
    /// Parses the file, or returns `None` if it is damaged.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut keys = BTreeSet::new();
        while let Some((db, rest)) = bytes.split_first() {
            let (len, rest) = rest.split_first_chunk()?;
            let (name, rest) = rest.split_at_checked(usize::try_from(u64::from_le_bytes(*len)).ok()?)?;
            keys.insert(Key::new(*db, name));
            bytes = rest;
        }
        Some(Self { keys, is_unsaved: false })
    }

    /// Returns the content of the file, if it has changed since the last call.
    pub(super) fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        let record = |key: &Key| [&[key.db][..], &(key.name.len() as u64).to_le_bytes(), &key.name].concat();
        std::mem::take(&mut self.is_unsaved).then(|| self.keys.iter().flat_map(record).collect())
    }

    pub(super) fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    pub(super) fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    pub(super) fn insert(&mut self, key: &Key) {
        self.is_unsaved |= self.keys.insert(key.clone());
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.is_unsaved |= self.keys.remove(key);
    }

    /// Returns a sentence for each of the first keys, and one for the others.
    pub(super) fn omissions(&self) -> Vec<String> {
        let named =
            self.keys.iter().take(NAMED_MAX).map(|key| format!("the target cannot store the key {key}"));
        let more = self.keys.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
        let advice = "`capstan compare` lists them";
        named.chain(more.map(|more| format!("the target cannot store {more} more keys; {advice}"))).collect()
    }
}

#[test]
fn the_keys_of_an_earlier_run_still_count() {
    let mut first = Skipped::default();
    (0..12).for_each(|db| first.insert(&Key::new(db, b"a\n")));
    let file = first.take_unsaved().unwrap();
    let mut second = Skipped::decode(&file).unwrap();
    second.insert(&Key::new(0, b"a\n"));
    assert_eq!((second.keys().len(), second.take_unsaved()), (12, None));
    second.remove(&Key::new(1, b"a\n"));
    let omissions = second.omissions();
    assert_eq!(omissions[1], r#"the target cannot store the key "a\n" in database 2"#);
    assert!(omissions[10].contains("1 more") && second.take_unsaved().is_some());
    assert!(Skipped::decode(&file[..file.len() - 1]).is_none());
}
