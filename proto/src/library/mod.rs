//! Function libraries, and the rules for changing a set of them.
//!
//! The cluster state and a standalone node use the same rules. This module does not run Lua: the node that
//! receives a library compiles it, and records its functions along with the code.
//!
//! Redis keeps libraries per shard, so its shards can disagree, and a new one starts without them. Capstan
//! avoids both by keeping libraries in the cluster state. As effects in each shard's log they could differ,
//! and would belong to no slot. Asking the meta group only when FCALL finds no function would miss a replaced
//! library. The price is that libraries must fit into one Raft entry, and cannot change without the meta
//! group or inside a transaction. Past states keep their names but not their code, so point-in-time recovery
//! does not cover them.

mod message;
#[cfg(test)]
mod tests;

pub use message::{decode, encode};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum total size of a cluster's libraries, as measured by [`Library::bytes`].
pub const CLUSTER_BYTES_MAX: usize = 1 << 20;
/// The maximum total size of a standalone node's libraries.
pub const STANDALONE_BYTES_MAX: usize = 64 << 20;
/// The bytes that count towards the size limit for each library, function and flag, in addition to its
/// contents. This is at least its framing overhead in a message.
const OVERHEAD_BYTES: usize = 16;
/// A function name up to this length is looked up without an allocation.
const SHORT_NAME_BYTES_MAX: usize = 64;

/// A function that a library registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    /// The name used in FCALL.
    pub name: String,
    /// The description shown by FUNCTION LIST.
    pub description: Option<Vec<u8>>,
    /// The flags as Redis spells them, such as `no-writes`.
    pub flags: Vec<String>,
}

/// A library that has compiled successfully.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    /// The name given in the first line of the code.
    pub name: String,
    /// The source code, including its first line.
    pub code: Vec<u8>,
    /// In order of registration.
    pub functions: Vec<Function>,
}

impl Library {
    /// Returns the library's size in bytes, as it counts towards the limit on the total size of all
    /// libraries.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let function = |function: &Function| {
            let flags: usize = function.flags.iter().map(|flag| OVERHEAD_BYTES + flag.len()).sum();
            OVERHEAD_BYTES + function.name.len() + function.description.as_ref().map_or(0, Vec::len) + flags
        };
        OVERHEAD_BYTES
            + self.name.len()
            + self.code.len()
            + self.functions.iter().map(function).sum::<usize>()
    }
}

/// What happens to existing libraries when others are loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// They are kept, and a name conflict rejects the change.
    Append,
    /// Those with the same name as a new library are replaced.
    Replace,
    /// All existing libraries are deleted.
    Flush,
}

/// An atomic change to a set of libraries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LibraryChange {
    /// FUNCTION LOAD, RESTORE and FLUSH.
    Load {
        /// The libraries to add.
        libraries: Vec<Arc<Library>>,
        /// What happens to the existing libraries.
        policy: Policy,
    },
    /// FUNCTION DELETE.
    Delete { name: String },
}

/// Whether a change applies to a standalone node or to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A standalone node, which follows the rules of Redis.
    Standalone,
    /// A cluster. Clients send each change to every primary, so a repeated change must succeed instead of
    /// causing a conflict.
    Cluster,
}

/// Why a change is rejected. The first three messages match those of Redis.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("Library '{0}' already exists")]
    LibraryExists(String),
    /// Another library has a function of this name.
    #[error("Function {0} already exists")]
    FunctionExists(String),
    /// There is no such library to delete.
    #[error("Library not found")]
    NotFound,
    /// The libraries would exceed their limit.
    #[error(
        "the function libraries would take {bytes} bytes, but the limit is {most}: delete or shorten a library"
    )]
    TooLarge {
        /// The total size that the libraries would have.
        bytes: usize,
        /// The limit, in bytes.
        most: usize,
    },
}

/// A set of libraries. Clones share their contents until one is changed.
#[derive(Debug, Clone, Default)]
pub struct Libraries(Arc<Content>);

#[derive(Debug, Clone, Default)]
struct Content {
    by_name: BTreeMap<String, Arc<Library>>,
    /// Maps each lowercased function name to its library and its index in that library.
    functions: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    bytes: usize,
}

impl PartialEq for Libraries {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.by_name == other.0.by_name
    }
}

impl Eq for Libraries {}

impl FromIterator<Arc<Library>> for Libraries {
    fn from_iter<I: IntoIterator<Item = Arc<Library>>>(libraries: I) -> Self {
        let mut all = Self::default();
        libraries.into_iter().for_each(|library| _ = all.put(library));
        all
    }
}

fn index_key(function: &Function) -> Vec<u8> {
    function.name.to_ascii_lowercase().into_bytes()
}

impl Libraries {
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Library>> {
        self.0.by_name.get(name)
    }

    /// Looks up a function by case-insensitive name, and returns it with its library.
    #[must_use]
    pub fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        let (library, index) = self.position(name)?;
        Some((library, library.functions.get(index)?))
    }

    /// Looks up a function by case-insensitive name, and returns its library and its index in that library.
    #[must_use]
    pub fn position(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let found = match [0; SHORT_NAME_BYTES_MAX].get_mut(..name.len()) {
            Some(lower) => {
                lower.copy_from_slice(name);
                lower.make_ascii_lowercase();
                self.0.functions.get(&*lower)
            }
            None => self.0.functions.get(&name.to_ascii_lowercase()),
        };
        found.map(|(library, index)| (library, *index))
    }

    /// Iterates over the libraries in name order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.0.by_name.values()
    }

    /// Returns the number of libraries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.by_name.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.by_name.is_empty()
    }

    /// Returns the total number of functions in all libraries.
    #[must_use]
    pub fn function_count(&self) -> usize {
        self.0.functions.len()
    }

    /// Returns the total size of the libraries in bytes, as it counts towards their size limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// Adds or replaces a library without checking for conflicts. Returns whether the set changed.
    pub fn put(&mut self, library: Arc<Library>) -> bool {
        if self.get(&library.name) == Some(&library) {
            return false;
        }
        self.remove(&library.name);
        let content = Arc::make_mut(&mut self.0);
        for (index, function) in library.functions.iter().enumerate().rev() {
            content.functions.insert(index_key(function), (Arc::clone(&library), index));
        }
        content.bytes += library.bytes();
        content.by_name.insert(library.name.clone(), library);
        true
    }

    /// Removes a library. Returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.get(name).cloned() else { return false };
        let content = Arc::make_mut(&mut self.0);
        content.by_name.remove(name);
        content.bytes -= library.bytes();
        for key in library.functions.iter().map(index_key) {
            // Another library may have taken over this function's name in the index, because `put` does not
            // check for conflicts. Keep its entry.
            if content.functions.get(&key).is_some_and(|(owner, _)| owner.name == name) {
                content.functions.remove(&key);
            }
        }
        true
    }

    /// Returns the set that results from applying `change`. Unchanged libraries keep their allocation.
    pub fn after(&self, change: &LibraryChange, scope: Scope) -> Result<Self, Conflict> {
        let mut next = self.clone();
        match change {
            LibraryChange::Delete { name } if next.remove(name) || scope == Scope::Cluster => {}
            LibraryChange::Delete { .. } => return Err(Conflict::NotFound),
            LibraryChange::Load { libraries, policy } => next = self.loaded(libraries, *policy, scope)?,
        }
        let most = match scope {
            Scope::Standalone => STANDALONE_BYTES_MAX,
            Scope::Cluster => CLUSTER_BYTES_MAX,
        };
        if next.bytes() > most { Err(Conflict::TooLarge { bytes: next.bytes(), most }) } else { Ok(next) }
    }

    fn loaded(&self, libraries: &[Arc<Library>], policy: Policy, scope: Scope) -> Result<Self, Conflict> {
        let mut next = if policy == Policy::Flush { Self::default() } else { self.clone() };
        let mut names = BTreeSet::new();
        for library in libraries {
            let is_taken = |old: &Arc<Library>| scope == Scope::Standalone || old != library;
            if !names.insert(&library.name)
                || policy == Policy::Append && self.get(&library.name).is_some_and(is_taken)
            {
                return Err(Conflict::LibraryExists(library.name.clone()));
            }
            next.remove(&library.name);
        }
        for library in libraries {
            let mut names = library.functions.iter().map(|function| &function.name);
            if let Some(taken) = names.find(|name| next.position(name.as_bytes()).is_some()) {
                return Err(Conflict::FunctionExists(taken.clone()));
            }
            next.put(Arc::clone(self.get(&library.name).filter(|old| *old == library).unwrap_or(library)));
        }
        Ok(next)
    }
}
