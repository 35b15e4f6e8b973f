//! A model of a shard's three nodes and their logs, across several primaries (rule `batch-opens-epoch`, I6).
//!
//! The product's code makes the decisions. `node/engine/src/log/ring.rs` decides what is a prefix, which
//! batch may follow, and which batch opens an epoch. `meta/src/planner/candidates.rs` chooses the new
//! primary. The model adds writes that reach only some replicas, primaries that are cut off with an
//! unreplicated tail, promotions among the reachable nodes, and replicas that return by partial or full sync.
//!
//! It checks two properties:
//!
//! * The highest position always belongs to the latest history, so nothing that a primary has served is
//!   undone while a candidate has all of it.
//! * Logs that have a batch at the same position are identical up to that batch.

mod runs;
mod step;
mod world;
