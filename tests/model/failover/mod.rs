//! A model of a shard's two nodes, their restarts, failovers under changing meta leaders, and planned
//! hand-overs.
//!
//! The product's code makes the decisions:
//!
//! * The planner decides which node to promote and when to end an attempt.
//! * The lease tables decide which node may be serving, and the nodes' leases which one executes commands.
//! * `apply` decides what is committed.
//! * The nodes' roles and `handover/course.rs` decide when a primary pauses its clients, releases its lease,
//!   and resumes them.
//!
//! The model adds time, crashes, elections, and proposals that commit late or are lost.

mod committed;
mod restarts;
mod runs;
mod step;
mod transitions;
mod world;

pub(crate) use transitions::nothing_new;
