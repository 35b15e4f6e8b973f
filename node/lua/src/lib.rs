//! The Lua 5.1 interpreter for scripts and functions: its sandbox, its libraries, and the conversions to and
//! from RESP.
//!
//! This crate does not depend on the node. A script accesses data through a [`Host`], and its result is
//! written directly to a [`Reply`](capstan_node_resp::Reply). Each thread has its own interpreter, created on
//! first use.
//!
//! This crate is internal to Capstan and has no stable API.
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

/// Maximum length of the source of a script, a library or a `loadstring` call, in bytes.
pub const SOURCE_MAX: usize = 16 << 20;
/// Maximum memory of one interpreter, in bytes. The same limit applies to a reply, and to a string that a
/// native library builds.
pub const MEMORY_MAX: usize = 1 << 30;
/// The time limit for running a library's body when it is first loaded.
pub const LOAD_TIME_MAX: std::time::Duration = std::time::Duration::from_millis(500);

// Lua's lexer counts the `=` of a long bracket in an `int` (CVE-2025-46819).
const _: () = assert!(SOURCE_MAX < i32::MAX as usize / 2);
// A command's arguments are addressed by 32-bit offsets.
const _: () = assert!(MEMORY_MAX <= u32::MAX as usize);
