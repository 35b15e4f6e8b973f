//! Tests of which member is promoted after restarts.

use super::super::Decision;
use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
use super::*;
use crate::state::{DIR_LOST, NodeUpdate, Operation};
use capstan_proto::ids::NodeId;
use capstan_proto::rules::Rules;

const TRUNCATED: Disk = Disk {
    loading: false,
    of: Some(SHARD),
    intact: false,
    stale: false,
    needs_checkpoint: false,
    long_disconnected: false,
    failed: false,
    was_outrun: false,
};
const INTACT: Disk = Disk { intact: true, ..TRUNCATED };
const LOADING: Disk = Disk { loading: true, ..TRUNCATED };
const FAILED: Disk = Disk { failed: true, ..TRUNCATED };
const DAY_MS: u64 = 86_400_000;

fn scene(replicas: &[NodeId]) -> Scene {
    let mut scene = Scene::new(replicas);
    scene.topology.level = Level::FIFTH;
    scene
}

/// Delivers a heartbeat with this disk state and position. Batch 0 means that the node has no data.
fn report(scene: &mut Scene, node: NodeId, disk: Disk, batch: u64) {
    let heartbeat = scene.heartbeat(node);
    (heartbeat.disk, heartbeat.position) = (Some(disk), (batch > 0).then_some(at(4, batch)));
}

fn is_back(scene: &mut Scene, node: NodeId, disk: Disk, batch: u64) {
    let row = scene.node(node);
    (row.incarnation, row.whole, row.dead) = (nth_incarnation(2), false, false);
    report(scene, node, disk, batch);
}

/// A scene in which the primary died after reporting batch 100, and its replica has answered with batch
/// `replica`.
fn killed(replica: u64) -> Scene {
    let mut scene = scene(&[REPLICA]);
    let heartbeat = scene.heartbeat(PRIMARY);
    (heartbeat.disk, heartbeat.reached) =
        (Some(TRUNCATED), Some(PrimaryProgress { last: at(4, 100), near: at(4, 80), acknowledged: None }));
    scene.node(PRIMARY).dead = true;
    scene.ask();
    report(&mut scene, REPLICA, TRUNCATED, replica);
    scene
}

/// A scene in which all servers died, including the meta leader, and only `node` has restarted and answered.
fn first_back(node: NodeId, disk: Disk, batch: u64) -> Scene {
    let mut scene = scene(&[REPLICA]);
    [PRIMARY, REPLICA].into_iter().for_each(|node| scene.node(node).dead = true);
    is_back(&mut scene, node, disk, batch);
    scene.ask();
    report(&mut scene, node, disk, batch);
    scene
}

#[test]
fn caught_up_replica_is_promoted_without_waiting_for_disks() {
    let mut scene = killed(80);
    is_back(&mut scene, PRIMARY, LOADING, 0);
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.consent), (REPLICA, Consent::None));
    assert!(promotion.evidence.contains("primary had reached 4:100"), "{}", promotion.evidence);
}

#[test]
fn member_that_has_just_overtaken_a_caught_up_replica_does_not_block_the_failover() {
    let mut scene = scene(&[REPLICA, OTHER]);
    let heartbeat = scene.heartbeat(PRIMARY);
    (heartbeat.disk, heartbeat.reached) =
        (Some(TRUNCATED), Some(PrimaryProgress { last: at(4, 100), near: at(4, 80), acknowledged: None }));
    scene.node(PRIMARY).dead = true;
    scene.ask();
    is_back(&mut scene, OTHER, INTACT, 91);
    report(&mut scene, REPLICA, TRUNCATED, 79);
    assert_eq!(scene.plan(), [], "the replica lags too much to vouch for it");
    report(&mut scene, REPLICA, TRUNCATED, 90);
    assert_eq!(scene.promotion().candidate, OTHER);
}

#[test]
fn lagging_replica_is_promoted_after_a_bounded_wait_with_loss_recorded() {
    let mut scene = killed(79);
    scene.advance(9999);
    assert_eq!(scene.plan(), []);
    scene.advance(1);
    let why = scene.promotion().why;
    assert!(why.contains("possible loss of writes after 4:79"), "{why}");
}

#[test]
fn primary_restarted_in_time_finishes_loading_and_is_promoted() {
    let mut scene = killed(79);
    scene.advance(60_000);
    is_back(&mut scene, PRIMARY, LOADING, 0);
    scene.advance(9000);
    assert_eq!(scene.plan(), []);
    report(&mut scene, PRIMARY, INTACT, 120);
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.consent), (PRIMARY, Consent::Recovered));
    assert!(!promotion.why.contains("loss"), "{}", promotion.why);
    report(&mut scene, PRIMARY, TRUNCATED, 70);
    assert_eq!(scene.promotion().candidate, REPLICA);
}

#[test]
fn restarted_primary_waits_for_dead_holders_only_after_power_loss() {
    assert_eq!(first_back(PRIMARY, INTACT, 9).promotion().candidate, PRIMARY);
    let mut scene = first_back(PRIMARY, TRUNCATED, 9);
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
    scene.heartbeats.remove(&REPLICA);
    scene.node(REPLICA).holding.log = DiskLog::Absent;
    assert!(scene.promotion().why.contains("possible loss"), "a replica without a log holds nothing");
    scene.node(REPLICA).holding.log = DiskLog::Kept;
    for (batch, winner) in [(9, PRIMARY), (10, REPLICA)] {
        is_back(&mut scene, REPLICA, TRUNCATED, batch);
        assert_eq!(scene.promotion().candidate, winner);
    }
}

#[test]
fn wal_is_not_intact_if_replaced_or_shorter_than_last_reported() {
    let mut scene = first_back(PRIMARY, INTACT, 99);
    scene.advance(DAY_MS);
    scene.node(PRIMARY).holding.directory_replaced = true;
    assert_eq!(scene.plan(), []);
    scene.node(PRIMARY).holding.directory_replaced = false;
    scene.heartbeats.get_mut(&PRIMARY).expect("heard").reached =
        Some(PrimaryProgress { last: at(4, 100), near: at(4, 1), acknowledged: None });
    assert_eq!(scene.plan(), []);
}

#[test]
fn wal_is_not_intact_if_shorter_than_an_earlier_leader_has_committed() {
    let mut scene = first_back(PRIMARY, INTACT, 99);
    scene.advance(DAY_MS);
    for (committed, is_intact) in [(at(4, 100), false), (at(4, 99), true), (at(3, 500), true)] {
        scene.acknowledged.insert(SHARD, committed);
        assert_eq!(!scene.plan().is_empty(), is_intact, "{committed}");
    }
}

/// Without rule `wait-for-holders`, the wait for a primary's disk would end as soon as the primary registers
/// again.
#[test]
fn a_restarted_replica_is_not_promoted_by_the_return_of_its_primary() {
    let mut scene = killed(90);
    is_back(&mut scene, REPLICA, INTACT, 90);
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
    let row = scene.node(PRIMARY);
    (row.incarnation, row.whole, row.dead) = (nth_incarnation(2), false, false);
    assert_eq!(scene.plan(), []);
    scene.rules = Rules::ALL.without(Rule::HoldersAreAwaited);
    assert_eq!(scene.promotion().candidate, REPLICA);
}

#[test]
fn replica_that_missed_writes_or_an_epoch_waits_for_the_primary_forever() {
    let mut scene = killed(99);
    scene.node(REPLICA).holding.missed_writes = true;
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
    scene.node(REPLICA).holding.missed_writes = false;
    scene.heartbeats.get_mut(&REPLICA).expect("heard").synced_with = Some((SHARD, at(3, 1).epoch));
    assert_eq!(scene.plan(), []);
}

#[test]
fn holders_and_missed_writes_are_committed_from_level_6() {
    let mut scene = scene(&[REPLICA]);
    scene.heartbeat(REPLICA);
    report(&mut scene, PRIMARY, TRUNCATED, 9);
    scene.heartbeats.get_mut(&PRIMARY).expect("heard").disconnected = vec![REPLICA];
    assert_eq!(scene.plan(), []);
    scene.topology.level = Level::SIXTH;
    let update = |by, node, what| Decision::UpdateNode {
        node: by,
        operation: Operation::Update { node, incarnation: nth_incarnation(1), what },
    };
    let missed = NodeUpdate::MissedWrites { shard: SHARD, epoch: at(4, 9).epoch, missed: true };
    let all = [
        update(PRIMARY, PRIMARY, NodeUpdate::KeptLog { shard: SHARD, kept: true }),
        update(PRIMARY, REPLICA, missed),
        update(REPLICA, REPLICA, NodeUpdate::KeptLog { shard: SHARD, kept: false }),
    ];
    assert_eq!(scene.plan(), all);
    scene.node(REPLICA).holding.log = DiskLog::Kept;
    assert_eq!(scene.plan(), all[..2], "a log that is switched off is still on the disk");
}

#[test]
fn shard_has_no_copy_only_when_every_holder_is_lost_or_empty() {
    let mut scene = first_back(REPLICA, INTACT, 9);
    let has_none = |scene: &Scene, rules, is_empty| {
        has_no_copy(&scene.topology, &scene.topology.shards[&SHARD], rules, |_| is_empty)
    };
    assert!(!has_none(&scene, Rules::ALL, true), "the primary's disk is not given up");
    scene.topology.drained.insert(PRIMARY);
    scene.node(PRIMARY).place.folder = DIR_LOST;
    assert!(has_none(&scene, Rules::ALL, true) && !has_none(&scene, Rules::ALL, false));
    scene.node(REPLICA).dead = true;
    scene.topology.drained.insert(REPLICA);
    assert!(!has_none(&scene, Rules::ALL, true), "it is stopped and drained, and its disk is there");
    assert!(has_none(&scene, Rules::ALL.without(Rule::HoldersAreAwaited), false));
    scene.node(REPLICA).place.folder = DIR_LOST;
    assert!(has_none(&scene, Rules::ALL, false));
}

#[test]
fn a_copy_of_unknown_age_waits_for_its_primary_until_that_is_declared_lost() {
    let mut scene = first_back(REPLICA, INTACT, 9);
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
    scene.topology.drained.insert(PRIMARY);
    assert_eq!(scene.plan(), [], "a drain gives up no disk");
    scene.node(PRIMARY).place.folder = DIR_LOST;
    assert!(scene.promotion().why.contains("possible loss"));
    scene.shard().floor = Some(at(4, 10));
    scene.asked.clear();
    assert_eq!(scene.promotion().candidate, REPLICA, "below the floor it is still all that is left");
}

#[test]
fn a_primary_whose_log_was_switched_off_waits_for_its_replicas_disks() {
    let mut scene = first_back(PRIMARY, Disk { stale: true, ..TRUNCATED }, 9);
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
}

#[test]
fn new_leader_waits_for_the_primary_if_the_replica_was_long_disconnected() {
    let mut scene = killed(9);
    scene.heartbeats.remove(&PRIMARY);
    assert_eq!(scene.promotion().candidate, REPLICA);
    report(&mut scene, REPLICA, Disk { long_disconnected: true, ..TRUNCATED }, 9);
    assert_eq!(scene.plan(), []);
}

#[test]
fn empty_primary_waits_for_every_disk_and_ignores_other_shards_data() {
    let mut scene = scene(&[REPLICA]);
    scene.node(REPLICA).dead = true;
    is_back(&mut scene, PRIMARY, INTACT, 0);
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
    is_back(&mut scene, REPLICA, LOADING, 0);
    assert_eq!(scene.plan(), []);
    report(&mut scene, REPLICA, Disk { of: Some(ShardId([1; 20])), ..TRUNCATED }, 9);
    assert_eq!((scene.promotion().candidate, scene.promotion().consent), (PRIMARY, Consent::NoCopyLeft));
    report(&mut scene, REPLICA, TRUNCATED, 9);
    assert_eq!(scene.ask(), [REPLICA]);
}

#[test]
fn copy_below_the_floor_is_promoted_only_if_no_node_can_have_more() {
    let mut scene = scene(&[REPLICA]);
    scene.shard().floor = Some(at(4, 10));
    scene.node(REPLICA).dead = true;
    is_back(&mut scene, PRIMARY, INTACT, 8);
    assert_eq!(scene.plan(), []);
    is_back(&mut scene, REPLICA, TRUNCATED, 9);
    assert_eq!((scene.promotion().candidate, scene.promotion().consent), (REPLICA, Consent::NoCopyLeft));
}

#[test]
fn promotions_below_level_5_are_valid_for_older_releases() {
    let (mut alone, mut beside) = (first_back(PRIMARY, INTACT, 9), killed(79));
    is_back(&mut beside, PRIMARY, INTACT, 120);
    (alone.topology.level, beside.topology.level) = (Level::FOURTH, Level::FOURTH);
    assert_eq!(alone.promotion().consent, Consent::NoCopyLeft);
    assert_eq!(beside.promotion().candidate, REPLICA);
    assert!(!beside.promotion().why.contains("had all"));
}

#[test]
fn cluster_stopped_at_level_1_waits_for_the_primarys_disk() {
    let mut scene = first_back(REPLICA, INTACT, 9);
    scene.topology.level = Level::FIRST;
    scene.advance(DAY_MS);
    assert_eq!(scene.plan(), []);
}

#[test]
fn primary_with_a_failed_disk_hands_over_to_a_healthy_replica() {
    let mut scene = scene(&[REPLICA, OTHER]);
    [PRIMARY, REPLICA, OTHER].into_iter().for_each(|node| report(&mut scene, node, FAILED, 9));
    assert_eq!(scene.plan(), []);
    report(&mut scene, OTHER, Disk { needs_checkpoint: true, ..TRUNCATED }, 8);
    assert_eq!(scene.plan(), []);
    report(&mut scene, OTHER, TRUNCATED, 8);
    assert!(matches!(scene.attempt(), Operation::BeginPlanned { candidate: OTHER, .. }));
}

#[test]
fn stalled_primary_hands_over_to_a_replica_that_has_not_stalled() {
    let mut scene = scene(&[REPLICA, OTHER]);
    report(&mut scene, REPLICA, TRUNCATED, 9);
    report(&mut scene, OTHER, Disk { was_outrun: true, ..TRUNCATED }, 8);
    let heartbeat = scene.heartbeat(PRIMARY);
    (heartbeat.claim, heartbeat.outrun_by) = (Some((SHARD, at(4, 9).epoch)), vec![OTHER]);
    assert_eq!(scene.plan(), []);
    report(&mut scene, OTHER, TRUNCATED, 8);
    assert!(matches!(scene.attempt(), Operation::BeginPlanned { candidate: OTHER, .. }));
}

#[test]
fn replica_writing_its_first_checkpoint_is_skipped_with_a_reason() {
    let mut scene = scene(&[REPLICA, OTHER]);
    report(&mut scene, REPLICA, Disk { needs_checkpoint: true, ..TRUNCATED }, 9);
    report(&mut scene, OTHER, TRUNCATED, 8);
    let (view, shard) = (scene.view(), &scene.topology.shards[&SHARD]);
    assert_eq!(candidates::best(&view, shard), Some(OTHER));
    assert_eq!(candidates::best_by_force(&view, shard), Some(REPLICA), "it has more");
    assert!(candidates::describe_ineligible(&view, shard).contains("still writing its copy"));
    assert!(candidates::is_preparing(&view, shard, Some(REPLICA)));
}
