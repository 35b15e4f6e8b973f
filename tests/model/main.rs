//! Models that explore every schedule within stated bounds. All decisions are made by the product's own pure
//! modules, except in `standby`.
//!
//! Each model prints its bounds and the number of distinct states. Each rule that it covers is switched off
//! once, and the schedule that then violates an invariant is printed.

// The models print their results: bounds, counts and traces.
#![allow(clippy::print_stdout)]

mod epochs;
mod explore;
mod failover;
mod in_sync;
mod key_moves;
mod leases;
mod migrations;
mod standby;
mod witnesses;
