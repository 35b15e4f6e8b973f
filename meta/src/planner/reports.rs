//! Proposes the parts of nodes' heartbeats that the cluster state does not have yet: addresses, WALs,
//! completed syncs, and notes for the history.
//!
//! Level-triggered: heartbeats repeat a report until the state shows it, or until the caller knows that it
//! was rejected. A completed sync counts only for the node's current shard, incarnation and epoch (rule
//! `validate-promotion`).

use super::{Decision, LastHeartbeat, View};
use crate::state::{NodeEvent, NodeUpdate, Operation, replicas};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::reach::Reach;
use capstan_proto::topology::{Location, NodeRow};

/// Returns the updates to propose from the nodes' last heartbeats.
pub(super) fn plan(view: &View<'_>) -> Vec<Decision> {
    let mut updates = Vec::new();
    for (node, heartbeat) in view.heartbeats {
        let Some(row) = view.topology.nodes.get(node) else { continue };
        if row.incarnation != heartbeat.incarnation || row.dead {
            continue;
        }
        let operations = [
            address_update(view, row, heartbeat),
            birth_update(view, row, heartbeat),
            wal_update(view, row, heartbeat),
            sync_update(view, row, heartbeat),
            lag_update(view, row, heartbeat),
            super::in_sync::proposal(view, row, heartbeat),
            super::witnesses::proposal(view, row, heartbeat),
            first_served_note(view, row, heartbeat),
            pause_note(view, *node, heartbeat),
        ];
        let operations = operations.into_iter().flatten().chain(missed_writes(view, row, heartbeat));
        updates.extend(operations.map(|operation| Decision::UpdateNode { node: *node, operation }));
    }
    updates
}

fn update(row: &NodeRow, what: NodeUpdate) -> Operation {
    Operation::Update { node: row.id, incarnation: row.incarnation, what }
}

fn address_update(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    if row.addresses == heartbeat.addresses {
        return None;
    }
    let mut addresses = heartbeat.addresses.clone();
    if view.topology.level < Level::ZONES {
        addresses.location = Location::default();
    }
    (row.addresses != addresses).then(|| update(row, NodeUpdate::Addresses(addresses)))
}

/// Returns the update that adds the birth time of the data directory to a row that was stored without it.
fn birth_update(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let is_missing = row.place.birth_ns.is_none() && view.topology.level >= Level::RESTART_EVIDENCE;
    Some(update(row, NodeUpdate::DirBirth { birth_ns: heartbeat.dir_birth_ns.filter(|_| is_missing)? }))
}

/// Returns the update that records whether a member keeps a WAL, if that has changed. It is proposed before
/// [`sync_update`], so that the cluster state lists a node as a holder before it records the node's copy as
/// complete (rule `wait-for-holders`).
fn wal_update(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let (shard, kept) =
        (row.shard.filter(|_| view.topology.level >= Level::HOLDERS)?, heartbeat.disk.is_some());
    (row.holding.log.after(kept) != row.holding.log).then(|| update(row, NodeUpdate::KeptLog { shard, kept }))
}

/// Returns the updates that record which in-sync replicas have missed writes, as reported by their primary
/// `row`. Restarted replicas are skipped: a failover to one of them waits in any case for the old primary to
/// report what is on its disk.
fn missed_writes(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Vec<Operation> {
    let led = view.topology.led_by(row.id).filter(|shard| heartbeat.claim == Some((shard.id, shard.epoch)));
    let Some(shard) = led.filter(|_| view.topology.level >= Level::MISSED_WRITES) else { return Vec::new() };
    let updates = |replica: &NodeRow| {
        let missed = heartbeat.disconnected.contains(&replica.id);
        let what = NodeUpdate::MissedWrites { shard: shard.id, epoch: shard.epoch, missed };
        (replica.whole && !replica.dead && replica.holding.missed_writes != missed)
            .then(|| update(replica, what))
    };
    replicas::replicas_of(view.topology, shard).filter_map(updates).collect()
}

/// Returns the update that records whether the replicas of the primary `row` lag (rule `record-lag-first`). A
/// lag that has both begun and ended since the last record is skipped.
fn lag_update(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let (counter, recorded) = (heartbeat.lag_counter, row.holding.lag_counter);
    let is_news = counter > recorded && (counter.is_lagging() || recorded.is_lagging());
    if !is_news || view.topology.level < Level::REPLICA_LAG {
        return None;
    }
    let shard =
        view.topology.led_by(row.id).filter(|shard| heartbeat.claim == Some((shard.id, shard.epoch)))?;
    Some(update(row, NodeUpdate::ReplicaLag { shard: shard.id, epoch: shard.epoch, counter }))
}

fn sync_update(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let (id, epoch) = heartbeat.synced_with?;
    let shard = view.topology.shards.get(&id)?;
    let fits = row.shard == Some(id) && shard.epoch == epoch && shard.primary != row.id;
    let what = match (row.whole, row.reach) {
        (false, _) => NodeUpdate::Whole { shard: id, epoch },
        // A replaced primary that is back within the failure timeout has no other occasion to lose its mark.
        (true, Reach { deposed: true, unreachable: false }) => NodeUpdate::Reachable(true),
        (true, _) => return None,
    };
    fits.then(|| update(row, what))
}

fn first_served_note(view: &View<'_>, row: &NodeRow, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let (epoch, ago) = heartbeat.first_served?;
    let shard = view.topology.led_by(row.id).filter(|shard| shard.epoch == epoch)?;
    let delay_ms = (view.now.since(heartbeat.received) + ago).as_millis() as u64;
    let (what, evidence) = (NodeEvent::FirstServed { epoch }, format!("{delay_ms} ms before"));
    Some(Operation::Note { shard: shard.id, node: row.id, what, evidence, delay_ms: Some(delay_ms) })
}

fn pause_note(view: &View<'_>, node: NodeId, heartbeat: &LastHeartbeat) -> Option<Operation> {
    let (shard, attempt, hold_us) = heartbeat.client_pause?;
    view.topology.shards.get(&shard)?;
    let what = NodeEvent::Held { attempt, hold_us };
    Some(Operation::Note { shard, node, what, evidence: String::new(), delay_ms: None })
}

#[cfg(test)]
mod tests {
    use super::super::scene::{PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use super::*;
    use capstan_proto::ids::ShardEpoch;
    use capstan_proto::topology::Addresses;

    #[test]
    fn address_change_is_proposed_only_for_the_current_incarnation() {
        let addresses = Addresses { ip: "10.0.0.9".into(), ..Addresses::default() };
        let mut scene = Scene::new(&[]);
        scene.heartbeat(PRIMARY).addresses = addresses.clone();
        let what = NodeUpdate::Addresses(addresses);
        let operation = Operation::Update { node: PRIMARY, incarnation: nth_incarnation(1), what };
        assert_eq!(scene.plan(), [Decision::UpdateNode { node: PRIMARY, operation }]);
        scene.heartbeat(PRIMARY).incarnation = nth_incarnation(2);
        assert_eq!(scene.plan(), []);
    }

    #[test]
    fn replaced_primary_loses_its_mark_when_it_has_synced_with_its_successor() {
        let mut scene = Scene::new(&[REPLICA]);
        let epoch = scene.topology.shards[&SHARD].epoch;
        (scene.node(REPLICA).whole, scene.node(REPLICA).reach.deposed) = (true, true);
        let proposal = Decision::UpdateNode {
            node: REPLICA,
            operation: update(scene.node(REPLICA), NodeUpdate::Reachable(true)),
        };
        scene.heartbeat(REPLICA).synced_with = None;
        assert!(!scene.plan().contains(&proposal));
        scene.heartbeat(REPLICA).synced_with = Some((SHARD, epoch));
        assert!(scene.plan().contains(&proposal));
        scene.node(REPLICA).reach.deposed = false;
        assert!(!scene.plan().contains(&proposal));
    }

    #[test]
    fn birth_time_is_added_to_a_row_once_and_only_from_level_8() {
        let mut scene = Scene::new(&[]);
        scene.heartbeat(PRIMARY).dir_birth_ns = Some(9);
        let operation = update(scene.node(PRIMARY), NodeUpdate::DirBirth { birth_ns: 9 });
        let proposal = Decision::UpdateNode { node: PRIMARY, operation };
        scene.topology.level = Level::SEVENTH;
        assert!(!scene.plan().contains(&proposal));
        scene.topology.level = Level::EIGHTH;
        assert!(scene.plan().contains(&proposal));
        scene.node(PRIMARY).place.birth_ns = Some(9);
        assert!(!scene.plan().contains(&proposal));
    }

    #[test]
    fn sync_counts_only_for_the_current_shard_epoch_and_incarnation() {
        let mut scene = Scene::new(&[REPLICA]);
        scene.node(REPLICA).whole = false;
        let with = |scene: &mut Scene, of, epoch| {
            scene.heartbeat(REPLICA).synced_with = Some((of, ShardEpoch(epoch)));
            scene.plan().len()
        };
        assert_eq!(with(&mut scene, SHARD, 4), 1);
        assert_eq!(with(&mut scene, SHARD, 3), 0);
        assert_eq!(with(&mut scene, capstan_proto::ids::ShardId([1; 20]), 4), 0);
        scene.heartbeat(REPLICA).synced_with = Some((SHARD, ShardEpoch(4)));
        scene.node(REPLICA).incarnation = nth_incarnation(2);
        assert_eq!(scene.plan(), []);
    }

    #[test]
    fn the_first_command_of_the_present_epoch_is_noted() {
        let mut scene = Scene::new(&[]);
        scene.heartbeat(PRIMARY).first_served = Some((ShardEpoch(4), std::time::Duration::from_millis(3)));
        let decisions = scene.plan();
        let [Decision::UpdateNode { operation: Operation::Note { what, evidence, delay_ms, .. }, .. }] =
            &decisions[..]
        else {
            panic!("{decisions:?}")
        };
        assert_eq!(*what, NodeEvent::FirstServed { epoch: ShardEpoch(4) });
        assert_eq!((evidence.as_str(), *delay_ms), ("3 ms before", Some(3)));
        scene.heartbeat(PRIMARY).first_served = Some((ShardEpoch(3), std::time::Duration::ZERO));
        assert_eq!(scene.plan(), []);
    }
}
