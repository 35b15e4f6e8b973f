//! How often the leader works, by the number of nodes (docs/internals/scale.md). It does no I/O.
//!
//! A round, a planner pass and a commit each cost time for every node. So a larger cluster gets fewer of them, and
//! each does more.

use crate::state::{NodeUpdate, Operation, WitnessChange, WitnessStep};
use capstan_proto::timing::{GRANT_ROUND_MIN_MS, SMALL_CLUSTER_NODES_MAX};
use std::time::Duration;

const ROUND_INTERVAL_PER_NODE: Duration = Duration::from_micros(25);
/// A pass holds the lock that heartbeats need for up to 3 µs per node.
const PASS_INTERVAL_PER_NODE: Duration = Duration::from_micros(20);
const IDLE_PASS_DELAY_PER_NODE: Duration = Duration::from_micros(200);
const ROUTINE_COMMIT_INTERVAL_PER_NODE: Duration = Duration::from_micros(500);

fn scaled(per_node: Duration, nodes: usize) -> Duration {
    per_node * nodes.saturating_sub(SMALL_CLUSTER_NODES_MAX) as u32
}

/// Returns the shortest time between two rounds that answer heartbeats.
pub(super) fn round_interval(nodes: usize) -> Duration {
    Duration::from_millis(GRANT_ROUND_MIN_MS) + scaled(ROUND_INTERVAL_PER_NODE, nodes)
}

/// Returns the shortest time between two planner passes.
pub(super) fn pass_interval(nodes: usize) -> Duration {
    scaled(PASS_INTERVAL_PER_NODE, nodes)
}

/// Returns how much longer the planner sleeps while it has neither news nor a deadline.
pub(super) fn idle_pass_delay(nodes: usize) -> Duration {
    scaled(IDLE_PASS_DELAY_PER_NODE, nodes)
}

/// Returns how long after a commit the planner collects routine changes for the next one.
pub(super) fn routine_commit_interval(nodes: usize) -> Duration {
    scaled(ROUTINE_COMMIT_INTERVAL_PER_NODE, nodes)
}

/// Returns whether `operation` may wait for other changes, because no write waits for it.
pub(super) const fn is_routine(operation: &Operation) -> bool {
    use NodeUpdate::{Addresses, DirBirth, KeptLog, Reachable, Whole};
    matches!(
        operation,
        Operation::Note { .. }
            | Operation::Witnesses(WitnessChange { step: WitnessStep::Replace(_), .. })
            | Operation::Update {
                what: Addresses(_) | DirBirth { .. } | KeptLog { .. } | Reachable(_) | Whole { .. },
                ..
            }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::NODES_MAX;
    use capstan_proto::timing::HEARTBEAT_MIN_MS;

    #[test]
    fn small_cluster_waits_for_nothing_and_the_largest_gets_several_rounds_per_heartbeat() {
        assert_eq!([pass_interval(6), routine_commit_interval(6)], [Duration::ZERO; 2]);
        assert!(3 * round_interval(NODES_MAX) < Duration::from_millis(HEARTBEAT_MIN_MS));
    }
}
