//! Tests of clusters of real processes that lose primaries, supervisors, meta servers and links. They check
//! which node takes over, how soon, and that two nodes never serve at once (I3, I4, I10).
//!
//! The lease is short where it must expire, and very long where a test must not wait for it. Elsewhere it is
//! 5 s, so that a stall of the test machine causes no failover. All waits are on conditions, and no test is
//! retried. Timings are printed as `worst NAME MS` for `capstan-bench failovers` and `tests/repeat`.
#![allow(clippy::print_stdout, clippy::print_stderr)] // prints measurements, and the logs of a failed run

mod arrays;
mod aside;
mod client_pause;
mod cluster;
mod copies;
mod cuts;
mod deaths;
mod device;
mod disk_faults;
mod disks;
mod eviction;
mod faults;
mod hash_fields;
mod holders;
mod load;
mod marks;
mod matrix;
mod metas;
mod modern;
mod moves;
mod open;
mod overload;
mod pauses;
mod planned;
mod pubsub;
mod redis;
mod reshard;
mod restarts;
mod returns;
mod scripts;
mod silence;
mod staleness;
mod streams;
mod strict;
mod strict_replies;
mod tracking;
mod under_way;
mod waiting;
mod wired;
mod witnesses;

use capstan_tests::talk;
