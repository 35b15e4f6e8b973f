//! A model of a strict shard of two or three nodes, its in-sync set, and the replies to its clients (I7, I8).
//!
//! The product's code makes the decisions. The tracker decides which replicas a primary waits for and
//! proposes, the planner which node takes over, and `apply` what is committed. The model adds logs,
//! acknowledgements, proposals and promotions that commit late or never, nodes that see the cluster state
//! late or skip versions, stalls, crashes, disks, hand-overs, a replica that leaves, and mode changes.
//!
//! Every reply is sent as early as the gate allows, which is the worst case. The outbox makes a read wait for
//! the newest batch (rule `primary-expires-keys`), and the model reimplements that. Leases are covered by
//! another model: here a primary serves reads only until its successor is committed. It keeps acknowledging
//! writes after that, unless the shard has ever been asynchronous.

mod committed;
mod runs;
mod step;
mod world;
