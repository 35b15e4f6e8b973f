//! A strict shard of two or three nodes, its in-sync set, and what its clients are told (I7, I8).
//!
//! The product's own files decide: the tracker whom a primary waits for and proposes, the planner who takes over, and `apply`
//! what is committed. Modelled are logs, acknowledgements, proposals and promotions that commit late or never, nodes that see the
//! cluster state late and skip versions of it, stalls, deaths, disks, hand-overs, a replica that leaves, and changes of mode.
//!
//! Every reply leaves at the first moment at which the gate allows it, which is the worst case. That a read waits for the newest
//! batch (rule `primary-expires-keys`) is the outbox's decision, which the model repeats. Leases are another model's concern: here a primary reads only
//! until its successor is committed. It goes on acknowledging writes after that, unless the shard has ever been asynchronous.

mod committed;
mod runs;
mod step;
mod world;
