//! The Lua source code that a node stores: its function libraries and its script cache. Nothing here runs
//! Lua.

mod cache;
mod libraries;

pub use cache::{CacheFull, CacheStats, Cursor, Origin, Reach, Script, ScriptCache, Sha, Update};
pub use libraries::LibraryStore;
