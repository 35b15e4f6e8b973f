//! A slot on its way from one shard to another, while primaries on both sides die and are replaced (rules `owner-stops-first`, `commit-ends-attempt`, `target-has-all-data`).
//!
//! The product's own files decide: the planner when a migration ends, `apply` what is committed. Modelled are processes that
//! learn the state late, copying, ends that are committed long after they were decided, operators who cancel, and promotions; that only one process of a shard leads at a time is the business of the other models. What is looked for: that
//! one process at most serves the slot, and that it has every write that was acknowledged.

mod committed;
mod runs;
mod step;
mod world;
