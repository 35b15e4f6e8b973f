//! What a standby records in its data about the source: how far each slot has followed it (`coverage.rs`), and from
//! where the keys of frozen slots have come (`origins.rs`).
//!
//! The links of `standby/` write these records, and a slot migration takes the origins along.

pub(crate) mod coverage;
pub(crate) mod origins;
