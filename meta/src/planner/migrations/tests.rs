//! Tests of when a migration ends, and of which reports count.

use super::super::scene::{OTHER, PRIMARY, SHARD, Scene, at, nth_incarnation};
use super::*;
use capstan_proto::ids::{AttemptId, ShardId};
use capstan_proto::rules::Rules;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, Row, SlotRun};

const TARGET: ShardId = ShardId([8; 20]);

/// A scene in which slots 5 to 9 are migrating to another shard, whose primary is `OTHER` in epoch 3.
fn scene(way: MigrationKind) -> (Scene, MigrationId) {
    let mut scene = Scene::new(&[]);
    let node = NodeRow { id: OTHER, shard: Some(TARGET), ..scene.node(PRIMARY).clone() };
    let shard =
        ShardRow { id: TARGET, number: 2, primary: OTHER, epoch: ShardEpoch(3), ..scene.shard().clone() };
    let slots = [5, 9].map(|n| Slot::new(n).expect("a slot"));
    let [first, last] = slots;
    let id = MigrationId { source: SHARD, attempt: AttemptId(8) };
    let slots = vec![SlotRange { first, last }];
    for row in [
        Row::Node(node),
        Row::Shard(shard),
        Row::Slots(SlotRun { first, last, owner: Some(SHARD) }),
        Row::Migration(Migration { id, target: Some(TARGET), slots, way, forbids_eviction: false }),
    ] {
        scene.topology.set(row);
    }
    let times = MigrationTimes { begun: scene.now, source_stopped: None, not_before: BootInstant(0) };
    scene.migrations.insert(id, times);
    (scene, id)
}

fn end(scene: &Scene) -> Option<MigrationOutcome> {
    match &scene.plan()[..] {
        [] => None,
        [Decision::Migration { end, .. }] => Some(end.clone()),
        other => panic!("{other:?}"),
    }
}

/// Delivers a heartbeat in which `node` claims the shard and epoch that the cluster state assigns to it.
fn hear(scene: &mut Scene, node: capstan_proto::ids::NodeId) -> &mut super::super::LastHeartbeat {
    let claim = scene.topology.led_by(node).map(|shard| (shard.id, shard.epoch));
    let heartbeat = scene.heartbeat(node);
    heartbeat.claim = claim;
    heartbeat
}

#[test]
fn emptied_slot_moves_once_the_source_stops_and_no_keys_remain() {
    let (mut scene, id) = scene(MigrationKind::Emptied);
    hear(&mut scene, PRIMARY);
    assert_eq!(end(&scene), None, "its primary serves it");
    hear(&mut scene, PRIMARY).stopped_serving = vec![(id, 3)];
    assert!(matches!(end(&scene), Some(MigrationOutcome::Aborted { why }) if why.contains("3 keys")));
    hear(&mut scene, PRIMARY).stopped_serving = vec![(id, 0)];
    assert!(matches!(
        end(&scene),
        Some(MigrationOutcome::Completed { source: ShardEpoch(4), target: Some(ShardEpoch(3)), .. })
    ));
}

#[test]
fn home_does_not_leave_without_its_pinned_keys() {
    let (mut scene, id) = scene(MigrationKind::Left);
    hear(&mut scene, PRIMARY).stopped_serving = vec![(id, 3)];
    assert!(matches!(end(&scene), Some(MigrationOutcome::Completed { .. })));
    let heartbeat = hear(&mut scene, PRIMARY);
    (heartbeat.stopped_serving, heartbeat.with_pinned_keys) = (vec![(id, 3)], vec![id]);
    assert!(
        matches!(end(&scene), Some(MigrationOutcome::Aborted { why }) if why.contains("capstan move-slots"))
    );
}

#[test]
fn slots_leave_a_dead_shard_only_without_their_keys() {
    for way in [MigrationKind::Left, MigrationKind::Emptied, MigrationKind::Copied] {
        let (mut scene, _) = scene(way);
        assert!(plan(&scene.view()).is_empty(), "silence proves nothing");
        scene.node(PRIMARY).dead = true;
        let arrives = matches!(
            plan(&scene.view())[..],
            [Decision::Migration { end: MigrationOutcome::Completed { .. }, .. }]
        );
        assert_eq!(arrives, way == MigrationKind::Left);
        scene.shard().replicas.push(OTHER);
        assert!(plan(&scene.view()).is_empty(), "a replica is running");
    }
}

#[test]
fn only_reports_of_the_current_incarnation_and_epoch_count() {
    let (mut scene, id) = scene(MigrationKind::Emptied);
    let heartbeat = hear(&mut scene, PRIMARY);
    heartbeat.stopped_serving = vec![(id, 0)];
    heartbeat.claim = Some((SHARD, ShardEpoch(3)));
    assert_eq!(end(&scene), None, "of an earlier epoch");
    let heartbeat = hear(&mut scene, PRIMARY);
    heartbeat.stopped_serving = vec![(id, 0)];
    heartbeat.incarnation = nth_incarnation(2);
    assert_eq!(scene.plan().iter().filter(|d| matches!(d, Decision::Migration { .. })).count(), 0);
}

#[test]
fn copied_slots_move_once_the_target_has_all_data_of_this_epoch() {
    let (mut scene, id) = scene(MigrationKind::Copied);
    hear(&mut scene, PRIMARY).stopped_serving = vec![(id, 7)];
    let taken = |source, complete_at| vec![ImportReport { id, source: ShardEpoch(source), complete_at }];
    hear(&mut scene, OTHER).imports = taken(4, None);
    assert_eq!(end(&scene), None);
    hear(&mut scene, OTHER).imports = taken(3, Some(at(3, 9)));
    assert_eq!(end(&scene), None, "what an earlier primary had is not all there is");
    hear(&mut scene, OTHER).imports = taken(4, Some(at(3, 9)));
    assert!(
        matches!(end(&scene), Some(MigrationOutcome::Completed { floor: Some(floor), .. }) if floor == at(3, 9))
    );
}

#[test]
fn defect_migration_committed_early_moves_slots_before_their_keys() {
    let (mut scene, id) = scene(MigrationKind::Copied);
    hear(&mut scene, PRIMARY);
    hear(&mut scene, OTHER).imports = vec![ImportReport { id, source: ShardEpoch(4), complete_at: None }];
    assert_eq!(end(&scene), None);
    scene.rules = Rules::with_break("migration-committed-early").expect("a known defect");
    assert!(matches!(end(&scene), Some(MigrationOutcome::Completed { floor: None, .. })));
}

#[test]
fn client_pause_is_limited_but_copying_is_not() {
    let later = Duration::from_secs(60);
    let (mut scene, _) = scene(MigrationKind::Left);
    scene.now = scene.now.after(later);
    assert!(matches!(end(&scene), Some(MigrationOutcome::Aborted { .. })));
    let (mut scene, id) = self::scene(MigrationKind::Copied);
    scene.now = scene.now.after(later);
    assert_eq!(end(&scene), None);
    hear(&mut scene, PRIMARY).stopped_serving = vec![(id, 7)];
    scene.migrations.get_mut(&id).expect("known").source_stopped = Some(scene.now);
    assert_eq!(end(&scene), None);
    scene.now = scene.now.after(later);
    assert!(matches!(end(&scene), Some(MigrationOutcome::Aborted { .. })));
}

#[test]
fn migration_is_aborted_if_the_link_breaks_before_completion() {
    let (mut scene, id) = scene(MigrationKind::Copied);
    let heartbeat = hear(&mut scene, PRIMARY);
    (heartbeat.stopped_serving, heartbeat.broken_links) = (vec![(id, 7)], vec![id]);
    assert!(matches!(end(&scene), Some(MigrationOutcome::Aborted { why }) if why.contains("broke")));
    hear(&mut scene, OTHER).imports =
        vec![ImportReport { id, source: ShardEpoch(4), complete_at: Some(at(3, 9)) }];
    assert!(matches!(end(&scene), Some(MigrationOutcome::Completed { .. })), "it broke afterwards");
}
