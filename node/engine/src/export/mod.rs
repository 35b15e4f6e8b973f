//! What every job shares that sends a shard's data elsewhere: replication, Redis followers, migrations, backups and the
//! standby.
//!
//! * [`LogReader`] returns the frames of the log in order, from the backlog or the WAL.
//! * [`SlotExport`] copies slots while clients write to them. It is fed the frames of a `LogReader`, and produces one
//!   stream of effects that rebuilds the slots and keeps them current. It consists of `pieces.rs`, which takes the keys,
//!   and `relay.rs`, which merges them with the log.
//! * [`Pace`] leaves CPU time for clients.
//!
//! The job itself sends the effects, and decides how fast it goes and when it ends. `backup/export.rs` is the shortest.

mod log_reader;
mod pace;
pub(crate) mod pieces;
pub(crate) mod relay;
mod slot_export;

pub use log_reader::LogReadError;
pub(crate) use log_reader::{LogReader, until_logged};
pub(crate) use pace::{Pace, yield_to_clients};
pub(crate) use slot_export::SlotExport;
