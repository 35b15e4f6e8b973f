//! Whether a node may join a shard: it must be known to be empty, as `redis-cli --cluster` demands.
//!
//! A node outside a shard takes no writes, so its last heartbeat tells what it holds, provided that the heartbeat is recent, is
//! of its present incarnation, and was sent after loading had finished.

use super::client::Client;
use super::view::View;
use crate::args::Ask;
use crate::output::{Ended, counted};
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{NodeId, Version};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How many keys of its own a node holds: those that are no copy of a shard. An error says why that is not known yet.
pub(crate) fn own_keys(view: &View, node: NodeId) -> Result<u64, String> {
    let topology = &view.topology;
    let Some(row) = topology.nodes.get(&node) else { return Ok(0) };
    let leads_no_slots = topology.led_by(node).is_some_and(|shard| topology.runs_of(shard.id).is_empty());
    if row.shard.is_some() && !leads_no_slots {
        return Ok(0);
    }
    let unknown = |why: &str| Err(format!("{} {why}", view.address(node)));
    if let Some(why) = view.unreadable(node) {
        return unknown(&format!("cannot load its data ({why})"));
    }
    if row.dead {
        return unknown("does not run");
    }
    if let Some(silent) = view.silent_for(node) {
        return unknown(&format!("has sent no heartbeat {silent}"));
    }
    let Some(report) = view.reports.get(&node).filter(|report| report.life == Some(row.incarnation)) else {
        return unknown("has sent no heartbeat since its start");
    };
    // A node installs its first cluster state only after loading, with or without a WAL, and reads the version before it counts.
    if report.version == Version::default() {
        return unknown("is still loading its data");
    }
    let has_shard_log = report.disk.as_ref().is_some_and(|disk| !disk.shard.is_empty());
    let is_leaving = report.whole_of.is_some() || has_shard_log && report.version < topology.version;
    match report.health.keys {
        1.. if row.shard.is_none() && is_leaving => unknown("is still leaving its last shard"),
        keys => Ok(keys),
    }
}

/// Waits until it is known what these nodes hold, for at most `--patience`. Returns the view that tells.
pub(super) async fn known(
    client: &mut Client,
    mut view: View,
    nodes: &[NodeId],
    ask: &Ask,
) -> Result<View, Ended> {
    let until = RealClock.boot().after(Duration::from_secs(ask.patience));
    while let Some((node, why)) = nodes.iter().find_map(|node| Some((node, own_keys(&view, *node).err()?))) {
        if RealClock.boot() >= until || view.topology.nodes.get(node).is_some_and(|row| row.dead) {
            return Err(Ended::refused(format!(
                "nothing was done: {why}, so it may hold keys. Try again when it is up, or wait longer with --patience"
            )));
        }
        tokio::time::sleep(view.pause(LOOK_EVERY)).await;
        view = View::now(client).await?;
    }
    Ok(view)
}

/// Refuses the first of these nodes that has keys and no shard.
pub(crate) fn must_be_empty(view: &View, nodes: &[NodeId]) -> Result<(), String> {
    free(view, nodes.iter().copied()).into_iter().try_for_each(|node| match own_keys(view, node)? {
        0 => Ok(()),
        keys => Err(not_empty(view, node, keys)),
    })
}

/// The refusal of a node with keys.
pub(crate) fn not_empty(view: &View, node: NodeId, keys: u64) -> String {
    format!(
        "{} is not empty: it has {}. Start it on an empty --dir, or send it FLUSHALL",
        view.address(node),
        counted(keys, "key")
    )
}

/// The view in which a node is known to be empty.
pub(super) async fn admit(client: &mut Client, view: View, node: NodeId, ask: &Ask) -> Result<View, Ended> {
    let view = known(client, view, &[node], ask).await?;
    match own_keys(&view, node).map_err(Ended::refused)? {
        0 => Ok(view),
        keys => Err(Ended::refused(not_empty(&view, node, keys))),
    }
}

/// Those of these nodes that have no shard.
pub(super) fn free(view: &View, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let is_free = |node: &NodeId| view.topology.nodes.get(node).is_some_and(|row| row.shard.is_none());
    nodes.into_iter().filter(is_free).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::super::scene::{REPLICA, SHARD, free, life, node, well};
    use super::super::view::Report;
    use super::*;
    use capstan_proto::ids::ShardEpoch;
    use capstan_proto::rpc::v1;
    use capstan_proto::topology::Row;

    const NEW: NodeId = NodeId([4; 20]);

    /// The heartbeat of a node in its first incarnation that has loaded so many keys.
    pub(crate) fn loaded(keys: u64) -> Report {
        let (version, health) =
            (Version { generation: 1, index: 1 }, v1::Health { keys, ..Default::default() });
        Report { life: Some(life(1)), version, health, ..Report::default() }
    }

    fn with(report: Report) -> View {
        let mut view = well();
        view.topology.set(Row::Node(free(NEW, "h", 4)));
        view.reports.insert(NEW, report);
        view
    }

    #[test]
    fn a_node_is_empty_only_by_a_recent_heartbeat_of_this_incarnation_after_loading() {
        assert_eq!(own_keys(&with(loaded(0)), NEW), Ok(0));
        assert_eq!(own_keys(&with(loaded(7)), NEW), Ok(7));
        for (report, why) in [
            (Report { version: Version::default(), ..loaded(0) }, "still loading"),
            (Report { life: Some(life(9)), ..loaded(0) }, "since its start"),
            (Report { heartbeat_age_ms: 4000, ..loaded(0) }, "no heartbeat for"),
            (Report { whole_of: Some((SHARD, ShardEpoch(1))), ..loaded(7) }, "still leaving"),
        ] {
            let said = must_be_empty(&with(report), &[NEW]).expect_err(why);
            assert!(said.contains(why), "{said}");
        }
        let mut view = with(loaded(0));
        node(&mut view, NEW).dead = true;
        assert!(own_keys(&view, NEW).is_err());
        view.reports.insert(REPLICA, loaded(7));
        assert_eq!(own_keys(&view, REPLICA), Ok(0), "what a replica holds is a copy");
    }
}
