//! A model of serving on promises: one primary, two possible witnesses, and the meta leader that replaces the
//! primary (docs/internals/leases.md). The property is I4: once a committed command has replaced the
//! primary, it has no lease.
//!
//! The product's code makes the decisions. `NodeLease` decides when the primary serves and what it may
//! propose, `WitnessState` when a witness promises and what it reports, the planner and the lease table when
//! a fence is confirmed and the primary replaced, and `apply` what is committed. The model adds stale copies
//! of the cluster state, stale reports, commands that commit late, changes of leader, witnesses that exit or
//! are copied, and clocks that differ by 20%.
//!
//! Safety must not depend on policy. So the primary proposes any list, and the leader fences and lifts at any
//! time. A request and its answer are one step, because a delay only shortens a lease; the model of leases
//! covers that.

mod committed;
mod runs;
mod schedules;
mod step;
mod world;
