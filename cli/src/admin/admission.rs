//! Decides whether a node may join a shard: it must be known to be empty, unless the operator passes
//! `--with-keys`.
//!
//! A node outside a shard accepts no writes, so its last heartbeat gives its key count. That heartbeat must
//! be recent, come from the current incarnation, and have been sent after loading finished.

use super::client::Client;
use super::health;
use super::view::{Role, View};
use crate::args::options::{AdminOptions, WithKeys};
use crate::output::{Ended, counted};
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{NodeId, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::shell;
use capstan_proto::topology::NodeRow;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a newly started node to report its keys, and for a new cluster to reach its feature
/// level.
const STARTUP_WAIT: Duration = Duration::from_secs(3);

/// Returns the number of keys on `node` that are its own, and not a copy of a shard's data. An error gives
/// the reason that the number is not known yet.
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
        return unknown("is not running");
    }
    if let Some(silent) = view.unreachable_for(node) {
        return unknown(&format!("has sent no heartbeat {silent}"));
    }
    let Some(report) = view.reports.get(&node).filter(|report| report.incarnation == Some(row.incarnation))
    else {
        return unknown("has sent no heartbeat since its start");
    };
    // A node applies its first cluster state only after loading, so a heartbeat without a version may have an
    // incomplete key count. One with a version is safe, because the node reads the version before it counts.
    if report.version == Version::default() {
        return unknown("is still loading its data");
    }
    // If the node has just left a shard or lost slots, its count may include keys that it is about to free.
    let is_leaving = report.version < topology.version || row.shard.is_none() && report.synced_with.is_some();
    match report.health.keys {
        1.. if is_leaving => unknown("has not caught up with the cluster state"),
        keys => Ok(keys),
    }
}

/// Waits until the key counts of `nodes` are known, for at most `--timeout`. Returns the updated `View` that
/// has them.
pub(super) async fn wait_for_key_counts(
    client: &mut Client,
    mut view: View,
    nodes: &[NodeId],
    options: &AdminOptions,
) -> Result<View, Ended> {
    let began = RealClock.boot();
    loop {
        let waited = RealClock.boot().since(began);
        let has_ended = |node: &NodeId| {
            let incarnation = view.reports.get(node).and_then(|report| report.incarnation);
            let has_failed =
                |row: &NodeRow| view.unreadable(*node).is_some() && incarnation == Some(row.incarnation);
            view.topology.nodes.get(node).is_some_and(|row| row.dead || has_failed(row))
        };
        let awaits_level = || {
            view.topology.level < Level::KEY_COUNTS
                && nodes.iter().any(|node| own_keys(&view, *node) != Ok(0))
        };
        match nodes.iter().find_map(|node| Some((node, own_keys(&view, *node).err()?))) {
            Some((node, why)) if has_ended(node) || waited >= Duration::from_secs(options.timeout) => {
                return Err(Ended::refused(format!(
                    "nothing was done: {why}, so it may hold keys. Try again when it is up, or raise --timeout"
                )));
            }
            None if waited >= STARTUP_WAIT || !awaits_level() => return Ok(view),
            Some(_) | None => tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await,
        }
        view = View::fetch(client).await?;
    }
}

/// Returns a view of the cluster once all running nodes without a shard have reported their key counts, or
/// after `STARTUP_WAIT`.
pub(super) async fn with_spares(client: &mut Client) -> Result<View, Ended> {
    let until = RealClock.boot().after(STARTUP_WAIT);
    loop {
        let view = View::fetch(client).await?;
        if RealClock.boot() >= until || running_free(&view).all(|node| own_keys(&view, node).is_ok()) {
            return Ok(view);
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Returns a message for each running node without a shard that cannot serve as a spare, because it has or
/// may have keys.
pub(super) fn unusable_spares(view: &View) -> impl Iterator<Item = String> {
    running_free(view)
        .filter_map(|node| must_be_empty(view, &[node]).err())
        .map(|why| format!("no spare: {why}"))
}

fn running_free(view: &View) -> impl Iterator<Item = NodeId> {
    let free = view.topology.nodes.values().filter(|row| row.shard.is_none() && !row.dead);
    free.map(|row| row.id).filter(|node| view.unreachable_for(*node).is_none())
}

/// Fails for the first of `nodes` that has no shard and may have keys. For subcommands without `--with-keys`.
pub(super) fn must_be_empty(view: &View, nodes: &[NodeId]) -> Result<(), String> {
    unassigned(view, nodes.iter().copied()).into_iter().try_for_each(|node| match own_keys(view, node)? {
        0 => Ok(()),
        keys => Err(not_empty(view, node, keys)),
    })
}

/// Returns the error message for a node with keys, for subcommands without `--with-keys`.
pub(crate) fn not_empty(view: &View, node: NodeId, keys: u64) -> String {
    let address = view.address(node);
    let way_in = match view.topology.shards.is_empty() {
        true => "`capstan create` forms a cluster that keeps them".to_owned(),
        false => {
            format!("`capstan add-node {quoted} --with-keys` adds it anyway", quoted = shell::word(&address))
        }
    };
    format!("{address} is not empty: it has {}. Start it on an empty --dir; {way_in}", counted(keys, "key"))
}

/// Fails below feature level 6, because servers of earlier releases erase the keys that a joining node
/// brings.
pub(super) fn must_keep_keys(view: &View, node: NodeId) -> Result<(), String> {
    (view.topology.level >= Level::JOINING_WITH_KEYS).then_some(()).ok_or_else(|| {
        format!(
            "{} is not empty, and its keys are safe only from feature level 6 on: upgrade all servers first (`capstan status`)",
            view.address(node)
        )
    })
}

/// Describes what happens to a node's keys if it joins as `role`. Returns `None` if it has no keys, and an
/// error if it may not join.
pub(super) fn check_join(
    view: &View,
    node: NodeId,
    role: Role,
    flag: WithKeys,
) -> Result<Option<String>, String> {
    let keys = match own_keys(view, node)? {
        0 => return Ok(None),
        keys => counted(keys, "key"),
    };
    let (address, fate) = (view.address(node), fate(role));
    if !flag.with_keys {
        return Err(format!(
            "{address} is not empty: it has {keys}. Start it on an empty --dir, or pass --with-keys: {fate}"
        ));
    }
    must_keep_keys(view, node)?;
    Ok(Some(format!("{address} has {keys}: {fate}")))
}

const fn fate(role: Role) -> &'static str {
    match role {
        Role::Replica => {
            "as a replica it sets its keys aside on its disk and stops serving them (`capstan aside` lists, exports or \
             deletes them)"
        }
        Role::Primary | Role::Unassigned => {
            "as a primary it keeps its keys; those in other shards' slots are not served until `capstan repair` moves them there"
        }
    }
}

/// Waits until the key count of `node` is known, and checks that the node may join. The first node of a
/// cluster needs no `--with-keys`, because its keys cannot be in another shard's slots.
pub(super) async fn admit(
    client: &mut Client,
    view: View,
    node: NodeId,
    role: Role,
    flag: WithKeys,
    options: &AdminOptions,
) -> Result<(View, Option<String>), Ended> {
    let view = wait_for_key_counts(client, view, &[node], options).await?;
    let flag = WithKeys { with_keys: flag.with_keys || view.topology.shards.is_empty() };
    let note = check_join(&view, node, role, flag).map_err(Ended::refused)?;
    Ok((view, note))
}

/// Fails if no member of `shard` has a copy of its data, because a new replica could then never sync.
pub(super) fn must_have_copy(view: &View, shard: ShardId) -> Result<(), String> {
    let Some(row) = view.topology.shards.get(&shard).filter(|row| health::has_no_copy(view, row)) else {
        return Ok(());
    };
    Err(format!(
        "shard {} has no copy that a replica could sync from: its nodes are empty or were declared lost. Start a lost \
         node if its disk is back. Otherwise `capstan repair` gives the slots to an unassigned node, empty, and `capstan \
         backup restore` brings the keys back",
        row.number
    ))
}

/// Returns the elements of `nodes` that have no shard.
pub(super) fn unassigned(view: &View, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let is_free = |node: &NodeId| view.topology.nodes.get(node).is_some_and(|row| row.shard.is_none());
    nodes.into_iter().filter(is_free).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD, free, incarnation, node, well};
    use crate::admin::view::Report;
    use capstan_proto::ids::ShardEpoch;
    use capstan_proto::rpc::v1;
    use capstan_proto::topology::Row;

    const NEW: NodeId = NodeId([4; 20]);

    /// Returns the heartbeat of a node in its first incarnation that has loaded `keys` keys.
    pub(crate) fn loaded(keys: u64) -> Report {
        let (version, health) =
            (Version { generation: 1, index: 1 }, v1::Health { keys, ..Default::default() });
        Report { incarnation: Some(incarnation(1)), version, health, ..Report::default() }
    }

    fn with(report: Report) -> View {
        let mut view = well();
        view.topology.set(Row::Node(free(NEW, "h", 4)));
        view.reports.insert(NEW, report);
        view
    }

    #[test]
    fn key_count_needs_a_current_heartbeat_sent_after_loading() {
        assert_eq!(own_keys(&with(loaded(0)), NEW), Ok(0));
        assert_eq!(own_keys(&with(loaded(7)), NEW), Ok(7));
        for (report, why) in [
            (Report { version: Version::default(), ..loaded(0) }, "still loading"),
            (Report { incarnation: Some(incarnation(9)), ..loaded(0) }, "since its start"),
            (Report { heartbeat_age_ms: 4000, ..loaded(0) }, "no heartbeat for"),
            (Report { synced_with: Some((SHARD, ShardEpoch(1))), ..loaded(7) }, "not caught up"),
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
