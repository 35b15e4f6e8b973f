//! RESP2 and RESP3: requests in, replies out. Pure: bytes to values and back, no sockets.
#![forbid(unsafe_code)]

pub mod args;
pub(crate) mod error;
pub mod glob;
pub mod inline;
pub mod key;
pub mod numbers;
pub mod parse;
pub(crate) mod write;

pub use error::Error;
pub use write::{Reply, Resp};
