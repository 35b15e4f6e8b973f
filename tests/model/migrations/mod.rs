//! A model of one slot migrating between shards, while primaries on both sides die and are replaced (rules
//! `owner-stops-first`, `commit-ends-attempt`, `target-has-all-data`).
//!
//! The product's code makes the decisions: the planner decides when a migration ends, and `apply` what is
//! committed. The model adds processes that learn the state late, copying, completions that commit long after
//! they were decided, cancellations, and promotions. Other models check that a shard has only one primary at
//! a time.
//!
//! It checks that at most one process serves the slot, and that this process has every acknowledged write.
//! `announced.rs` is the same for the end of a key-by-key move.

mod announced;
mod committed;
mod runs;
mod step;
mod world;
