//! The basic value types of Capstan: ids, slots, time, feature levels and the names of the safety rules.
//!
//! This crate does no I/O and has few dependencies, so the store and the RESP parser can build without
//! waiting for gRPC or TLS.
//!
//! It is internal to Capstan and has no stable API. Other programs use its types through `capstan-proto`.
#![forbid(unsafe_code)]

pub mod ids;
pub mod level;
pub mod rules;
pub mod slot;
pub mod slot_set;
pub mod slot_version;
pub mod time;
pub mod timing;
