//! Three small models of a source and its standby (`docs/internals/standby.md`).
//!
//! * `following.rs`: one slot, through failovers on both sides, a move between two shards and a loss of data.
//! * `switchover.rs`: one switchover from two shards, with aborted attempts, late messages and failovers.
//! * `generations.rs`: the two pairing rows, through several switchovers, forced promotions and rejoins.
//!
//! These models check the design, and call none of the product's code. A change to `node/engine/src/standby/`
//! or to the pairing's transitions must be repeated here.

mod following;
mod generations;
mod runs;
mod switchover;

use capstan_proto::rules::Rule;

/// A cluster's role in its pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Role {
    #[default]
    Active,
    Demoting,
    Standby,
    Fenced,
}
