//! Count-min sketches, top-k sketches and t-digests, as registered data types. They have the hash functions
//! and the stored forms of Redis.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod count_min;
mod grid;
mod rows;
mod t_digest;
#[cfg(test)]
mod tests;
mod top_k;

pub use count_min::COUNT_MIN;
pub use t_digest::T_DIGEST;
pub use top_k::TOP_K;

use capstan_node_datatype::{Module, Provider};

const MODULE: Module = Module { name: "bf", version: 80800 };
const PROVIDER: Provider = Provider::Module { module: MODULE, writes: 0, reads: 0..=0 };
