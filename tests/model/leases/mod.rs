//! A model of leases: two nodes, two meta leaders, late and repeated heartbeats and replies, and clocks that
//! differ by 20%.
//!
//! It uses `meta/src/lease/mod.rs` and `node/engine/src/view/lease/mod.rs`. The property is I4: two processes
//! never execute commands for the modelled slot at the same instant. There are two scenarios:
//!
//! * In *promote*, the shard moves from node A to node B or to A's next incarnation, after lease expiry or a
//!   proof of death (rules `leader-counts-longer`, `new-leader-waits`, `stop-granting-first`).
//! * In *take*, only the slot moves from A's shard to B's, in two commits (rules `grant-waits-for-version`,
//!   `check-under-lane-lock`, `owner-stops-first`).

mod runs;
mod step;
mod world;
