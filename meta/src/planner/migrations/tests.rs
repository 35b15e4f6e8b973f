//! Tests of when a migration ends, and of which reports count.

use super::super::scene::{OTHER, PRIMARY, SHARD, Scene, at, life};
use super::*;
use capstan_proto::ids::{AttemptId, ShardId};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, Row, SlotRun};

const TARGET: ShardId = ShardId([8; 20]);

/// A scene in which slots 5 to 9 are migrating to another shard, whose primary is `OTHER` in epoch 3.
fn scene(way: Way) -> (Scene, MigrationId) {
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
        Row::Migration(Migration { id, target: Some(TARGET), slots, way }),
    ] {
        scene.topology.set(row);
    }
    let course = MigrationTimes { begun: scene.now, let_go: None, not_before: Boot(0) };
    scene.migrations.insert(id, course);
    (scene, id)
}

fn end(scene: &Scene) -> Option<End> {
    match &scene.plan()[..] {
        [] => None,
        [Decision::Migration { end, .. }] => Some(end.clone()),
        other => panic!("{other:?}"),
    }
}

/// Delivers a heartbeat in which `node` claims the shard and epoch that the cluster state assigns to it.
fn hear(scene: &mut Scene, node: capstan_proto::ids::NodeId) -> &mut super::super::Said {
    let claim = scene.topology.led_by(node).map(|shard| (shard.id, shard.epoch));
    let said = scene.hear(node);
    said.claim = claim;
    said
}

#[test]
fn an_emptied_slot_gets_its_next_owner_once_its_primary_has_let_it_go_and_not_while_keys_are_left() {
    let (mut scene, id) = scene(Way::Emptied);
    hear(&mut scene, PRIMARY);
    assert_eq!(end(&scene), None, "its primary serves it");
    hear(&mut scene, PRIMARY).let_go = vec![(id, 3)];
    assert!(matches!(end(&scene), Some(End::Undone { why }) if why.contains("3 keys")));
    hear(&mut scene, PRIMARY).let_go = vec![(id, 0)];
    assert!(matches!(
        end(&scene),
        Some(End::Arrived { source: ShardEpoch(4), target: Some(ShardEpoch(3)), .. })
    ));
}

#[test]
fn slots_are_taken_from_a_shard_that_has_died_out_but_only_by_who_wants_no_keys() {
    for way in [Way::Left, Way::Emptied, Way::Copied] {
        let (mut scene, _) = scene(way);
        assert!(plan(&scene.view()).is_empty(), "silence proves nothing");
        scene.node(PRIMARY).dead = true;
        let arrives =
            matches!(plan(&scene.view())[..], [Decision::Migration { end: End::Arrived { .. }, .. }]);
        assert_eq!(arrives, way == Way::Left);
        scene.shard().replicas.push(OTHER);
        assert!(plan(&scene.view()).is_empty(), "a replica lives");
    }
}

#[test]
fn only_the_word_of_the_present_life_in_the_epoch_in_force_counts() {
    let (mut scene, id) = scene(Way::Emptied);
    let said = hear(&mut scene, PRIMARY);
    said.let_go = vec![(id, 0)];
    said.claim = Some((SHARD, ShardEpoch(3)));
    assert_eq!(end(&scene), None, "of an earlier epoch");
    let said = hear(&mut scene, PRIMARY);
    said.let_go = vec![(id, 0)];
    said.incarnation = life(2);
    assert_eq!(scene.plan().iter().filter(|d| matches!(d, Decision::Migration { .. })).count(), 0);
}

#[test]
fn copied_slots_move_once_the_target_holds_everything_that_the_source_of_this_epoch_had() {
    let (mut scene, id) = scene(Way::Copied);
    hear(&mut scene, PRIMARY).let_go = vec![(id, 7)];
    let taken = |source, whole_at| vec![TakenIn { id, source: ShardEpoch(source), whole_at }];
    hear(&mut scene, OTHER).taken_in = taken(4, None);
    assert_eq!(end(&scene), None);
    hear(&mut scene, OTHER).taken_in = taken(3, Some(at(3, 9)));
    assert_eq!(end(&scene), None, "what an earlier primary had is not all there is");
    hear(&mut scene, OTHER).taken_in = taken(4, Some(at(3, 9)));
    assert!(matches!(end(&scene), Some(End::Arrived { floor: Some(floor), .. }) if floor == at(3, 9)));
}

#[test]
fn clients_wait_for_a_migration_no_longer_than_they_may_and_copying_takes_as_long_as_it_takes() {
    let later = Duration::from_secs(60);
    let (mut scene, _) = scene(Way::Left);
    scene.now = scene.now.after(later);
    assert!(matches!(end(&scene), Some(End::Undone { .. })));
    let (mut scene, id) = self::scene(Way::Copied);
    scene.now = scene.now.after(later);
    assert_eq!(end(&scene), None);
    hear(&mut scene, PRIMARY).let_go = vec![(id, 7)];
    scene.migrations.get_mut(&id).expect("known").let_go = Some(scene.now);
    assert_eq!(end(&scene), None);
    scene.now = scene.now.after(later);
    assert!(matches!(end(&scene), Some(End::Undone { .. })));
}

#[test]
fn nobody_waits_for_a_target_whose_link_broke_before_it_had_everything() {
    let (mut scene, id) = scene(Way::Copied);
    let said = hear(&mut scene, PRIMARY);
    (said.let_go, said.broken) = (vec![(id, 7)], vec![id]);
    assert!(matches!(end(&scene), Some(End::Undone { why }) if why.contains("broke")));
    hear(&mut scene, OTHER).taken_in = vec![TakenIn { id, source: ShardEpoch(4), whole_at: Some(at(3, 9)) }];
    assert!(matches!(end(&scene), Some(End::Arrived { .. })), "it broke afterwards");
}
