//! Measurements of commands and clients, for INFO, SLOWLOG, LATENCY, heartbeats and consistency checkers.

pub(crate) mod busy;
pub(crate) mod cgroup;
pub(crate) mod compaction;
pub(crate) mod gauges;
pub(crate) mod graph;
pub(crate) mod histogram;
pub(crate) mod hotkeys;
pub(crate) mod process;
pub(crate) mod sampled;
pub(crate) mod slot_load;
pub(crate) mod slow;
pub(crate) mod threads;
pub mod trace;
pub(crate) mod usage;
