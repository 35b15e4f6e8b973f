//! How a replica classifies a command: as a write, which it refuses, or as a read, which it may refuse while
//! it has no link to its primary (`replica-serve-stale-data no`).

use crate::commands::framework::Flags;
use crate::core::NodeCore;
use capstan_node_engine::config::Key;
use capstan_node_engine::view::role::Role;
use capstan_node_resp::Error;

/// Returns whether this node is in a shard that another node leads.
pub(crate) fn is_replica(core: &NodeCore) -> bool {
    let view = core.engine.view();
    view.shard().is_some_and(|shard| shard.primary != view.me())
}

/// Returns whether this node refuses commands as a replica does. A node of a plain group that only calls itself
/// a replica does so with `replica-serve-stale-data no`.
pub(crate) fn acts_as_one(core: &NodeCore) -> bool {
    is_replica(core) || refuses_stale_reads(core)
}

/// Returns whether this node may run only the commands that have `Flags::STALE`.
#[inline]
pub(crate) fn refuses_stale_reads(core: &NodeCore) -> bool {
    core.config().number(Key::ReplicaServeStaleData) == 0
        && (is_replica(core) || reports_a_primary(core))
        && !core.replication.is_link_up()
}

/// Returns whether this node calls itself the replica of a known primary. Before its plain group is formed it
/// knows none, and must answer the PING of a script that waits to form the group.
fn reports_a_primary(core: &NodeCore) -> bool {
    matches!(core.engine.reported_role(), Role::Replica { port, .. } if port != 0)
}

/// Returns the error for a read of data that may be too stale.
pub(crate) fn master_down() -> Error {
    Error::Custom("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.".into())
}

/// Returns the flags of a call to a script. As in Redis, the flags that the script has `declared` replace those
/// of the command's `row`. A script that declares none counts as a read, and fails at its first write.
pub(crate) fn script_flags(row: Flags, declared: Option<capstan_node_lua::Flags>) -> Flags {
    let Some(declared) = declared else { return row };
    let mut flags = row;
    flags.set(Flags::WRITE, !declared.contains(capstan_node_lua::Flags::NO_WRITES));
    flags.set(Flags::STALE, declared.contains(capstan_node_lua::Flags::ALLOW_STALE));
    flags
}
