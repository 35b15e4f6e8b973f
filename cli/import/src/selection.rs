//! Keys, and which of them an import or a comparison covers.

use capstan_node_resp::glob::{self, Case};
use serde::{Deserialize, Serialize};

/// Messages show this many bytes of a key.
const SHOWN_MAX: usize = 200;

/// A key, with its database at the source.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) db: u8,
    pub(crate) name: Box<[u8]>,
}

impl Key {
    pub(crate) fn new(db: u8, name: &[u8]) -> Self {
        Self { db, name: name.into() }
    }

    /// Returns the name for a message: quoted, escaped and cut off if it is long.
    pub(crate) fn shown_name(&self) -> String {
        let more = if self.name.len() > SHOWN_MAX { "..." } else { "" };
        format!("\"{}\"{more}", self.name[..self.name.len().min(SHOWN_MAX)].escape_ascii())
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.shown_name())?;
        if self.db == 0 { Ok(()) } else { write!(f, " in database {}", self.db) }
    }
}

/// The keys that an import or a comparison covers. The default covers all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Glob patterns. If there are any, a key must match one.
    pub patterns: Vec<String>,
    /// If set, only one database is covered: its number at the source, and its number at the target.
    pub database: Option<(u8, u8)>,
}

impl Selection {
    pub(crate) fn has_db(&self, db: u8) -> bool {
        self.database.is_none_or(|(source, _)| source == db)
    }

    pub(crate) fn has(&self, db: u8, name: &[u8]) -> bool {
        let matches = |pattern: &String| glob::matches(pattern.as_bytes(), name, Case::Exact);
        self.has_db(db) && (self.patterns.is_empty() || self.patterns.iter().any(matches))
    }

    pub(crate) fn target_db(&self, db: u8) -> u8 {
        self.database.map_or(db, |(_, target)| target)
    }

    /// Returns the same selection with source and target swapped.
    pub(crate) fn reversed(&self) -> Self {
        Self {
            patterns: self.patterns.clone(),
            database: self.database.map(|(source, target)| (target, source)),
        }
    }
}
