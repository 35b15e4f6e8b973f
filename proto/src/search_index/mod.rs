//! The stored definitions of search indexes, and the rules for changing a set of them.
//!
//! The cluster state and a standalone node use the same rules. A definition is the arguments of its commands,
//! which only data nodes parse, so a new option needs no change here. Each index is one row: a change sends
//! only that row to the watchers, and all other versions of the cluster state share one [`Catalog`].

mod message;
#[cfg(test)]
mod tests;

pub use message::{decode, encode};

use crate::level::Level;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum total size of all definitions, as measured by [`IndexRow::bytes`].
pub const CATALOG_BYTES_MAX: usize = 4 << 20;
/// The maximum size of one definition with its aliases and synonyms.
pub const ROW_BYTES_MAX: usize = 256 << 10;
pub const INDEXES_MAX: usize = 10_000;
pub const NAME_BYTES_MAX: usize = 512;
/// The bytes that count for each string and list in addition to its contents: at least its framing in a message.
const FRAMING_BYTES: usize = 4;

/// The arguments of one command.
pub type Arguments = Vec<Vec<u8>>;
/// Groups of words in lower case, by the name of the group.
pub type SynonymGroups = BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>;

/// A search index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexRow {
    pub name: String,
    /// The arguments of FT.CREATE after the name, and then those of each FT.ALTER after `SCHEMA ADD`. They are
    /// kept apart, because the name of an added field may look like an option of the field before it.
    pub parts: Vec<Arguments>,
    pub aliases: BTreeSet<String>,
    pub synonyms: SynonymGroups,
}

impl IndexRow {
    /// Returns the size that counts towards the limits.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let synonyms = self.synonyms.iter().flat_map(|(group, words)| words.iter().chain([group]));
        let strings =
            self.parts.iter().flatten().chain(synonyms).map(Vec::len).chain(self.names().map(str::len));
        let lists = self.parts.len() + self.synonyms.len() + 3;
        strings.map(|len| len + FRAMING_BYTES).sum::<usize>() + lists * FRAMING_BYTES
    }

    /// Iterates over the name and the aliases.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.name).chain(&self.aliases).map(String::as_str)
    }
}

/// Checks the name of an index or an alias. Names appear in logs and in the history.
pub fn parse_name(name: &[u8]) -> Result<&str, Conflict> {
    let is_valid = |name: &&str| name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control);
    str::from_utf8(name).ok().filter(is_valid).ok_or(Conflict::InvalidName)
}

/// An atomic change to a [`Catalog`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexChange {
    /// Adds an index whose name is not in use.
    Create(Arc<IndexRow>),
    /// Adds an index, or replaces the one of that name.
    Replace(Arc<IndexRow>),
    /// Appends the last of the row's parts, if the index has exactly the others. The row's aliases and synonyms are ignored.
    Alter(Arc<IndexRow>),
    /// Removes an index with its aliases, if it has exactly the row's parts.
    Drop(Arc<IndexRow>),
    AddAlias {
        alias: String,
        index: String,
    },
    /// Like `AddAlias`, but takes the alias from the index that has it.
    UpdateAlias {
        alias: String,
        index: String,
    },
    DeleteAlias {
        alias: String,
    },
    /// Adds `words` to a group of synonyms, which it creates if necessary.
    AddSynonyms {
        index: String,
        group: Vec<u8>,
        words: BTreeSet<Vec<u8>>,
    },
}

impl IndexChange {
    /// Returns the feature level from which all meta servers apply the whole change.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::AddSynonyms { .. } => Level::EXTENDED_SEARCH,
            Self::Create(row) | Self::Replace(row) if !row.synonyms.is_empty() => Level::EXTENDED_SEARCH,
            _ => Level::SEARCH_INDEXES,
        }
    }
}

/// Why a change is rejected. Client libraries look for the first four messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("Index already exists")]
    IndexExists,
    #[error("Index not found: {0}")]
    IndexNotFound(String),
    #[error("Alias already exists")]
    AliasExists,
    #[error("Alias does not exist")]
    AliasNotFound,
    #[error("The index has changed meanwhile: try again")]
    Outdated,
    #[error(
        "The name of an index or alias must be at most {NAME_BYTES_MAX} bytes of UTF-8, without control characters"
    )]
    InvalidName,
    #[error(
        "The definition of the index with its aliases and synonyms would exceed {ROW_BYTES_MAX} bytes: shorten it"
    )]
    RowTooLarge,
    #[error(
        "There can be at most {INDEXES_MAX} indexes, with {CATALOG_BYTES_MAX} bytes of definitions: drop an index"
    )]
    Full,
}

/// A set of definitions. Clones share their contents until one is changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    rows: Arc<BTreeMap<Arc<str>, Arc<IndexRow>>>,
    bytes: usize,
}

impl FromIterator<Arc<IndexRow>> for Catalog {
    fn from_iter<I: IntoIterator<Item = Arc<IndexRow>>>(rows: I) -> Self {
        let mut catalog = Self::default();
        rows.into_iter().for_each(|row| _ = catalog.put(row));
        catalog
    }
}

impl Catalog {
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<IndexRow>> {
        self.rows.get(name)
    }

    /// Iterates over the indexes in name order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<IndexRow>> {
        self.rows.values()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the sum of [`IndexRow::bytes`].
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the catalogs are known to be equal without a comparison of their rows.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rows, &other.rows) || self.is_empty() && other.is_empty()
    }

    /// Adds or replaces an index without any check. Returns whether the catalog changed.
    pub fn put(&mut self, row: Arc<IndexRow>) -> bool {
        if self.get(&row.name) == Some(&row) {
            return false;
        }
        self.remove(&row.name);
        self.bytes += row.bytes();
        Arc::make_mut(&mut self.rows).insert(row.name.as_str().into(), row);
        true
    }

    /// Removes an index, and returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(row) = self.get(name) else { return false };
        self.bytes -= row.bytes();
        Arc::make_mut(&mut self.rows).remove(name);
        true
    }

    /// Applies `change`, or changes nothing if it is rejected.
    pub fn apply(&mut self, change: &IndexChange) -> Result<(), Conflict> {
        self.written_rows(change)?.into_iter().for_each(|row| _ = self.put(row));
        if let IndexChange::Drop(row) = change {
            self.remove(&row.name);
        }
        Ok(())
    }

    /// Checks `change`, and returns the rows that it adds or replaces, in order.
    pub fn written_rows(&self, change: &IndexChange) -> Result<Vec<Arc<IndexRow>>, Conflict> {
        let existing = |name: &String| self.get(name).ok_or_else(|| Conflict::IndexNotFound(name.clone()));
        let without_alias =
            |alias: &str| Some(edited(self.aliased(alias)?, |row| _ = row.aliases.remove(alias)));
        let rows = match change {
            IndexChange::Create(row) if self.get(&row.name).is_some() => return Err(Conflict::IndexExists),
            IndexChange::Create(row) | IndexChange::Replace(row) => {
                self.check_names(row)?;
                vec![Arc::clone(row)]
            }
            IndexChange::Alter(new) => {
                let old = existing(&new.name)?;
                if new.parts.split_last().is_none_or(|(_, earlier)| *earlier != old.parts) {
                    return Err(Conflict::Outdated);
                }
                vec![edited(old, |row| row.parts.clone_from(&new.parts))]
            }
            IndexChange::Drop(row) if existing(&row.name)?.parts == row.parts => Vec::new(),
            IndexChange::Drop(_) => return Err(Conflict::Outdated),
            IndexChange::AddAlias { alias, .. } if self.aliased(alias).is_some() => {
                return Err(Conflict::AliasExists);
            }
            IndexChange::AddAlias { alias, index } | IndexChange::UpdateAlias { alias, index } => {
                if self.get(alias).is_some() {
                    return Err(Conflict::IndexExists);
                }
                let target = edited(existing(index)?, |row| _ = row.aliases.insert(alias.clone()));
                without_alias(alias).filter(|row| row.name != *index).into_iter().chain([target]).collect()
            }
            IndexChange::DeleteAlias { alias } => vec![without_alias(alias).ok_or(Conflict::AliasNotFound)?],
            IndexChange::AddSynonyms { index, group, words } => {
                vec![edited(existing(index)?, |row| {
                    row.synonyms.entry(group.clone()).or_default().extend(words.iter().cloned());
                })]
            }
        };
        self.check_limits(&rows).map(|()| rows)
    }

    /// Returns the index that has `alias`. Takes linear time.
    #[must_use]
    pub fn aliased(&self, alias: &str) -> Option<&Arc<IndexRow>> {
        self.iter().find(|row| row.aliases.contains(alias))
    }

    /// Checks that no other index has one of the names of `row`.
    fn check_names(&self, row: &IndexRow) -> Result<(), Conflict> {
        let mut taken = self.iter().filter(|other| other.name != row.name).flat_map(|other| other.names());
        if taken.any(|name| name == row.name || row.aliases.contains(name)) {
            return Err(Conflict::AliasExists);
        }
        Ok(())
    }

    fn check_limits(&self, written: &[Arc<IndexRow>]) -> Result<(), Conflict> {
        let (mut count, mut bytes) = (self.rows.len(), self.bytes);
        for row in written {
            if row.bytes() > ROW_BYTES_MAX {
                return Err(Conflict::RowTooLarge);
            }
            let old = self.get(&row.name);
            count += usize::from(old.is_none());
            bytes = bytes + row.bytes() - old.map_or(0, |old| old.bytes());
        }
        if count > INDEXES_MAX || bytes > CATALOG_BYTES_MAX { Err(Conflict::Full) } else { Ok(()) }
    }
}

fn edited(row: &IndexRow, edit: impl FnOnce(&mut IndexRow)) -> Arc<IndexRow> {
    let mut row = row.clone();
    edit(&mut row);
    Arc::new(row)
}
