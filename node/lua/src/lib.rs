//! The Lua 5.1 interpreter of scripts and functions: its sandbox, its libraries, and the conversions to and from RESP.
//!
//! The crate knows nothing of the node. A script reaches the data through a [`Host`], and its result goes straight into a
//! [`Reply`](capstan_node_resp::Reply). Each thread has an interpreter of its own, made on first use.
#![forbid(unsafe_code)]

mod api;
mod cache;
mod call;
mod errors;
mod from_resp;
mod host;
mod interpreter;
mod library;
mod libs;
mod run;
mod sandbox;
mod script;
#[cfg(test)]
mod tests;
mod threads;
mod to_resp;

pub use errors::Error;
pub use host::{Command, Host, LogLevel, Outcome, Tick};
pub use library::{FunctionInfo, Library};
pub use script::{Flags, Script, Sha};
pub use threads::{compile, eval, fcall, flush, used_memory};

/// The longest source of a script, a library or a `loadstring`, in bytes.
pub const SOURCE_MAX: usize = 16 << 20;
/// The most memory that one interpreter may hold, in bytes. A reply or a string that a library builds has the same limit.
pub const MEMORY_MAX: usize = 1 << 30;
/// How long the body of a library may run when it is first loaded.
pub const LOAD_TIME_MAX: std::time::Duration = std::time::Duration::from_millis(500);

// Lua's lexer counts the `=` of a long bracket in an `int` (CVE-2025-46819).
const _: () = assert!(SOURCE_MAX < i32::MAX as usize / 2);
// The arguments of a command are addressed by 32 bits.
const _: () = assert!(MEMORY_MAX <= u32::MAX as usize);
