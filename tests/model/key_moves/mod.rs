//! A model of one key in an open slot, which MIGRATE moves between two shards (rule `one-copy-counts`).
//!
//! The product's `key_moves::verdict::judge` decides which copy counts. The model adds MIGRATE with REPLACE, timeouts
//! at any step, keys that arrive late or never, lost replies, failovers of both shards, clients that write and delete
//! the key, and a tool that closes the slot at either shard and then gathers the key there.
//!
//! A client's write is durable at once, so that every wrong value is the protocol's fault. The protocol's own writes
//! are lost in a failover unless they were durable. A *lossy* failover of the owner also loses a durable deletion.
//!
//! Two cases are left out, because only the receiver's memory covers them:
//!
//! * A lossy failover of the owner in a run in which the receiver has a failover too.
//! * A tool that gathers the key at a shard which has a failover before the key has one copy again.

mod runs;
mod step;
mod world;
