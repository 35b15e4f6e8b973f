//! Promises between data nodes, which let a primary serve without the meta group
//! (docs/internals/leases.md).
//!
//! `asking.rs` is the primary's side, and `answering.rs` the witness's. Both run on the control thread, and
//! use connections of their own, so no replication stream, lane or disk delays a promise. The decisions are
//! in `view/lease/promises.rs` and `view/witness/`.

mod answering;
mod asking;
mod wire;

pub(super) use answering::{Witnessing, reports, run as answer};
pub(super) use asking::run as ask;

/// Delivers the newest cluster state that this node has received. Its version never decreases.
type States = tokio::sync::watch::Receiver<std::sync::Arc<capstan_proto::topology::Topology>>;
