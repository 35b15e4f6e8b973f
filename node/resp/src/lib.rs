//! RESP2 and RESP3: parses requests and encodes replies. This crate does no I/O.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

pub mod args;
pub(crate) mod error;
pub mod glob;
pub mod inline;
pub mod key;
pub mod numbers;
pub mod parse;
pub mod shared;
pub(crate) mod write;

pub use error::Error;
pub use write::{Reply, Resp};
