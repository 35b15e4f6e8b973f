//! Tests of the whole state machine: random interleavings, replays, injected bugs, individual rules and
//! golden files.

mod access;
mod acknowledged;
mod announcements;
mod autopilot;
mod backups;
mod builders;
pub(super) mod events;
mod generator;
mod golden;
mod in_sync;
mod incarnations;
mod interleavings;
mod judgements;
mod key_moves;
mod late;
mod layout_runs;
mod layouts;
mod levels;
mod libraries;
mod moving;
mod pairing;
mod past;
mod plain;
mod planned;
mod replicas;
mod restores;
mod returns;
mod wanted;
mod witnesses;
