//! Libraries of functions as values, and the rules by which a set of them changes.
//!
//! The cluster state and a standalone node use the same rules. Nothing here runs Lua: the node that receives a library compiles
//! it, and records its functions beside the code.

mod message;
#[cfg(test)]
mod tests;

pub use message::{decode, encode};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What all libraries of a cluster may take, by [`Library::bytes`].
pub const CLUSTER_BYTES_MAX: usize = 1 << 20;
/// What all libraries of a standalone node may take.
pub const STANDALONE_BYTES_MAX: usize = 64 << 20;
/// Counted for each library, function and flag: no less than its framing in a message.
const OVERHEAD: usize = 16;
/// A function name up to this length is looked up without an allocation.
const SHORT_NAME: usize = 64;

/// A function that a library registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    /// What FCALL names.
    pub name: String,
    /// For FUNCTION LIST.
    pub description: Option<Vec<u8>>,
    /// As Redis spells them, such as `no-writes`.
    pub flags: Vec<String>,
}

/// A library that has compiled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    /// From its first line.
    pub name: String,
    /// The source, with its first line.
    pub code: Vec<u8>,
    /// In order of registration.
    pub functions: Vec<Function>,
}

impl Library {
    /// What it counts against a limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let function = |function: &Function| {
            let flags: usize = function.flags.iter().map(|flag| OVERHEAD + flag.len()).sum();
            OVERHEAD + function.name.len() + function.description.as_ref().map_or(0, Vec::len) + flags
        };
        OVERHEAD + self.name.len() + self.code.len() + self.functions.iter().map(function).sum::<usize>()
    }
}

/// What happens to existing libraries when others are loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// They stay, and a name that is taken refuses the change.
    Append,
    /// Those of the same name are replaced.
    Replace,
    /// All of them are deleted.
    Flush,
}

/// One atomic change of a set of libraries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LibraryChange {
    /// FUNCTION LOAD, RESTORE and FLUSH.
    Load {
        /// What is added.
        libraries: Vec<Arc<Library>>,
        /// What happens to the others.
        policy: Policy,
    },
    /// FUNCTION DELETE.
    Delete {
        /// The library.
        name: String,
    },
}

/// Whose libraries change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those of one node: the rules of Redis.
    Standalone,
    /// Those of a cluster. Clients send a change to every primary, so a change that has been made already succeeds.
    Cluster,
}

/// Why a change is refused. Redis has the same texts for the first three.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The name of a library is taken.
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
        /// What they would take.
        bytes: usize,
        /// The limit.
        most: usize,
    },
}

/// A set of libraries. Copies share their content.
#[derive(Debug, Clone, Default)]
pub struct Libraries(Arc<Content>);

#[derive(Debug, Clone, Default)]
struct Content {
    by_name: BTreeMap<String, Arc<Library>>,
    /// By the function's name in lower case: its library, and its index there.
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
    /// The library of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Library>> {
        self.0.by_name.get(name)
    }

    /// The function of this name, in any case, and its library.
    #[must_use]
    pub fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        let (library, index) = self.position(name)?;
        Some((library, library.functions.get(index)?))
    }

    /// The library that has a function of this name, in any case, and the function's index there.
    #[must_use]
    pub fn position(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let found = match [0; SHORT_NAME].get_mut(..name.len()) {
            Some(lower) => {
                lower.copy_from_slice(name);
                lower.make_ascii_lowercase();
                self.0.functions.get(&*lower)
            }
            None => self.0.functions.get(&name.to_ascii_lowercase()),
        };
        found.map(|(library, index)| (library, *index))
    }

    /// All libraries, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.0.by_name.values()
    }

    /// How many libraries there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.by_name.len()
    }

    /// Whether there is no library.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.by_name.is_empty()
    }

    /// How many functions they have together.
    #[must_use]
    pub fn function_count(&self) -> usize {
        self.0.functions.len()
    }

    /// What they count against their limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// Adds or replaces a library without a check, and says whether anything differs.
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

    /// Removes a library, and says whether it was there.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.get(name).cloned() else { return false };
        let content = Arc::make_mut(&mut self.0);
        content.by_name.remove(name);
        content.bytes -= library.bytes();
        for key in library.functions.iter().map(index_key) {
            // The function may have moved to a library that was put first.
            if content.functions.get(&key).is_some_and(|(owner, _)| owner.name == name) {
                content.functions.remove(&key);
            }
        }
        true
    }

    /// The set after a change. A library that does not change keeps its allocation.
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
