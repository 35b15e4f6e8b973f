//! Whole clusters of real processes that lose primaries, supervisors, meta servers and links: who takes over, how soon, and
//! that nobody serves twice (I3, I4, I10).
//!
//! The lease is at its floor where one has to end, and very long where none may be waited for. Everything is waited for by
//! condition; no test is tried again. Times are printed as `worst NAME MS` for `capstan-bench failovers` and `tests/repeat`.
#![allow(clippy::print_stdout, clippy::print_stderr)] // figures, and the logs of a failed run, are said aloud

mod ailing;
mod arrays;
mod aside;
mod client_pause;
mod cluster;
mod copies;
mod cuts;
mod deaths;
mod device;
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
mod pauses;
mod planned;
mod pubsub;
mod redis;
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

use capstan_tests::talk;
