//! What a node stores for Lua, as source text: its libraries of functions and its script cache. Nothing here runs Lua.

mod cache;
mod libraries;

pub use cache::{CacheFull, CacheStats, Cursor, Origin, Reach, Script, ScriptCache, Sha, Update};
pub use libraries::LibraryStore;
