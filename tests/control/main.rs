//! Tests of leases between real meta servers and the control path of real nodes, in one process over
//! loopback.
//!
//! Settings are the defaults, except that primaries serve only under grants of three seconds, outside
//! `witnesses.rs`. The tests stop and start complete servers, with their directories and ports. What clients
//! see of a lease is tested through the client port.

mod addresses;
mod asked;
mod disks;
mod failovers;
mod harness;
mod held;
mod herds;
mod incarnations;
mod leases;
mod levels;
mod replies;
mod witnesses;
