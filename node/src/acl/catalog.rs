//! The commands and categories that ACL rules can name. They are taken from the command table, so rules cover
//! every command.

use std::collections::BTreeMap;

/// One row of the command table.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The command's name, such as `get`, or `client|kill` for a subcommand.
    pub name: String,
    /// Its categories, each with a leading `@`.
    pub categories: Vec<&'static str>,
    /// The number of the command's subcommands, whose entries directly follow this one in the `Catalog`.
    pub subcommands: usize,
}

/// All rows of the command table, indexed by command id.
#[derive(Debug, Default)]
pub struct Catalog {
    entries: Vec<Entry>,
    by_name: BTreeMap<Vec<u8>, usize>,
    by_category: BTreeMap<&'static [u8], Vec<usize>>,
}

impl Catalog {
    /// Indexes the rows.
    #[must_use]
    pub fn new(entries: Vec<Entry>) -> Self {
        let mut catalog = Self::default();
        for (id, entry) in entries.iter().enumerate() {
            catalog.by_name.insert(entry.name.clone().into_bytes(), id);
            for category in &entry.categories {
                catalog.by_category.entry(category.as_bytes()).or_default().push(id);
            }
        }
        Self { entries, ..catalog }
    }

    /// Returns the number of rows.
    pub(super) const fn size(&self) -> usize {
        self.entries.len()
    }

    /// Returns the id of the command with this lower-case name.
    pub(super) fn command(&self, name: &[u8]) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Returns the command ids of a category. `name` is in lower case and includes the `@`.
    pub(crate) fn category(&self, name: &[u8]) -> Option<&[usize]> {
        self.by_category.get(name).map(Vec::as_slice)
    }

    /// Returns the ids of a command and its subcommands.
    pub(super) fn family(&self, id: usize) -> std::ops::Range<usize> {
        id..id + 1 + self.entries[id].subcommands
    }
}
