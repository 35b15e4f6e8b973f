//! Tells from the cluster state whether a replica may lack acknowledged writes, so that waiting for the
//! primary is better than a failover (rules `dropped-replica-is-outdated`, `record-lag-first`).

use super::{View, disks};
use capstan_proto::rules::Rule;
use capstan_proto::topology::{NodeRow, ShardRow};

/// Returns whether the primary of `shard` has reported that its replicas lag. A strict shard ignores the
/// record, because its in-sync set shows which replicas have every write.
pub(super) fn is_recorded(view: &View<'_>, shard: &ShardRow) -> bool {
    let primary = view.topology.nodes.get(&shard.primary);
    primary.is_some_and(|row| row.holding.lag_counter.is_lagging()) && !view.topology.is_strict(shard)
}

fn is_dropped(view: &View<'_>, shard: &ShardRow, replica: &NodeRow) -> bool {
    shard.has_dropped(replica) && view.rules.on(Rule::DroppedReplicaIsOutdated)
}

/// Returns whether nothing suggests that `replica` lacks more than the writes in flight.
pub(super) fn keeps_up(view: &View<'_>, shard: &ShardRow, replica: &NodeRow) -> bool {
    replica.is_recorded_in_sync() && !is_dropped(view, shard, replica) && !is_recorded(view, shard)
}

/// Returns whether nothing limits the writes that `best`, the candidate with the highest position, lacks.
/// That is so if the primary has dropped it as a witness, and no replica that is still a witness has answered
/// the query for positions.
pub(super) fn has_unbounded_loss(view: &View<'_>, shard: &ShardRow, best: &NodeRow) -> bool {
    let has_answered = |row: &NodeRow| {
        let query = view.asked.get(&shard.id);
        view.current_heartbeat(row.id).zip(query).is_some_and(|(last, query)| last.number > query.after)
    };
    let vouches = |row: &NodeRow| row.is_recorded_in_sync() && !shard.has_dropped(row) && has_answered(row);
    is_dropped(view, shard, best) && !disks::members(view, shard).into_iter().any(vouches)
}

#[cfg(test)]
mod tests {
    use super::super::disks::Disk;
    use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
    use super::super::{Decision, witnesses::Fences};
    use super::*;
    use crate::state::{NodeUpdate, Operation};
    use capstan_proto::holding::{DiskLog, LagCounter};
    use capstan_proto::ids::{NodeId, ShardEpoch};
    use capstan_proto::level::Level;
    use capstan_proto::rules::Rules;
    use capstan_proto::timing::FAILURE_TIMEOUT_DEFAULT_MS as FAILURE_TIMEOUT;
    use capstan_proto::witness::{FenceStage, Witness, WitnessReport, WitnessSet, WitnessStatus};

    const BORROWED: NodeId = NodeId([0x77; 20]);

    /// Returns a shard whose primary's grant has expired, and whose only witness is `witness`.
    fn silent_primary(replicas: &[NodeId], witness: NodeId, stage: FenceStage, log: DiskLog) -> Scene {
        let mut scene = Scene::new(replicas);
        scene.topology.level = Level::EIGHTH;
        replicas.iter().chain(&[PRIMARY]).for_each(|node| scene.node(*node).holding.log = log);
        let witness =
            Witness { node: witness, incarnation: nth_incarnation(1), status: WitnessStatus::Running };
        scene.shard().witness_set = WitnessSet { revision: 1, witnesses: Some(vec![witness]), stage };
        scene.lease_expired.insert(SHARD);
        scene
    }

    fn answer(scene: &mut Scene, replica: NodeId) {
        let has_wal = scene.node(replica).holding.log == DiskLog::Kept;
        let heartbeat = scene.heartbeat(replica);
        heartbeat.position = Some(at(4, 10));
        heartbeat.disk = has_wal.then_some(Disk { of: Some(SHARD), ..Disk::default() });
    }

    #[test]
    fn silent_primary_gets_the_failure_timeout_if_its_replicas_lag() {
        let mut scene = silent_primary(&[REPLICA], REPLICA, FenceStage::Confirmed, DiskLog::Kept);
        scene.ask();
        answer(&mut scene, REPLICA);
        assert_eq!(scene.promotion().why, "the primary's lease is over");

        scene.node(PRIMARY).holding.lag_counter = LagCounter(1);
        scene.advance(FAILURE_TIMEOUT - 1);
        assert_eq!(scene.plan(), []);
        scene.advance(1);
        assert!(scene.promotion().why.ends_with("its replicas lag"));
    }

    #[test]
    fn exited_primary_is_replaced_at_once_although_its_replicas_lag() {
        let mut scene = silent_primary(&[REPLICA], REPLICA, FenceStage::Open, DiskLog::Kept);
        scene.node(PRIMARY).holding.lag_counter = LagCounter(1);
        scene.node(PRIMARY).dead = true;
        scene.ask();
        answer(&mut scene, REPLICA);
        assert_eq!(scene.promotion().candidate, REPLICA);
    }

    #[test]
    fn dropped_replica_waits_for_the_disk_of_the_primary() {
        let mut scene = silent_primary(&[REPLICA], BORROWED, FenceStage::Confirmed, DiskLog::Kept);
        scene.ask();
        scene.advance(3_600_000);
        answer(&mut scene, REPLICA);
        assert_eq!(scene.plan(), []);
        scene.rules = Rules::ALL.without(Rule::DroppedReplicaIsOutdated);
        assert_eq!(scene.promotion().candidate, REPLICA);
    }

    #[test]
    fn dropped_replica_takes_over_after_the_failure_timeout_if_no_member_has_a_wal() {
        let mut scene = silent_primary(&[REPLICA], BORROWED, FenceStage::Confirmed, DiskLog::Absent);
        scene.ask();
        answer(&mut scene, REPLICA);
        assert_eq!(scene.plan(), []);
        scene.advance(FAILURE_TIMEOUT);
        assert!(scene.promotion().why.contains("possible loss"));
    }

    #[test]
    fn dropped_replica_takes_over_if_it_has_as_much_as_a_witness() {
        for (witness, dropped) in [(REPLICA, OTHER), (OTHER, REPLICA)] {
            let mut scene = silent_primary(&[REPLICA, OTHER], witness, FenceStage::Confirmed, DiskLog::Kept);
            scene.ask();
            answer(&mut scene, dropped);
            scene.advance(FAILURE_TIMEOUT);
            assert_eq!(scene.plan(), []);
            answer(&mut scene, witness);
            assert_eq!(scene.promotion().why, "the primary's lease is over");
        }
    }

    #[test]
    fn primary_on_promises_is_fenced_only_for_a_replica_that_keeps_up() {
        for (counter, witness, is_fenced) in [(2, REPLICA, true), (3, REPLICA, false), (2, OTHER, false)] {
            let mut scene = silent_primary(&[REPLICA, OTHER], witness, FenceStage::Open, DiskLog::Kept);
            scene.shard().replicas = vec![REPLICA];
            scene.node(PRIMARY).holding.lag_counter = LagCounter(counter);
            let report = WitnessReport {
                shard: SHARD,
                epoch: ShardEpoch(4),
                revision: 1,
                silent: false,
                stopped: false,
            };
            let mut fences = Fences::default();
            let has_fenced = (0..FAILURE_TIMEOUT / 50).any(|_| {
                scene.advance(100);
                scene.heartbeat(REPLICA);
                scene.heartbeat(witness).witnessed = vec![report];
                !fences.plan(&scene.view()).is_empty()
            });
            assert_eq!(has_fenced, is_fenced, "counter {counter}, witness {witness}");
        }
    }

    #[test]
    fn lag_is_proposed_only_if_it_is_newer_than_the_record_and_from_level_8() {
        for (level, recorded, reported, is_proposed) in [
            (Level::EIGHTH, 0, 1, true),
            (Level::EIGHTH, 1, 2, true),
            (Level::EIGHTH, 1, 3, true),
            (Level::EIGHTH, 0, 2, false),
            (Level::EIGHTH, 3, 2, false),
            (Level::SEVENTH, 0, 1, false),
        ] {
            let mut scene = Scene::new(&[REPLICA]);
            scene.topology.level = level;
            scene.node(PRIMARY).holding.log = DiskLog::Absent;
            scene.node(PRIMARY).holding.lag_counter = LagCounter(recorded);
            scene.heartbeat(PRIMARY).lag_counter = LagCounter(reported);
            let what =
                NodeUpdate::ReplicaLag { shard: SHARD, epoch: ShardEpoch(4), counter: LagCounter(reported) };
            let operation = Operation::Update { node: PRIMARY, incarnation: nth_incarnation(1), what };
            let expected =
                Vec::from_iter(is_proposed.then_some(Decision::UpdateNode { node: PRIMARY, operation }));
            assert_eq!(scene.plan(), expected, "level {level}: {recorded} to {reported}");
        }
    }
}
