//! Tests of planned and forced failovers.

use super::super::Decision;
use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
use super::*;

/// A scene in which a handover to `REPLICA` is in progress and every node has sent a heartbeat.
fn under_way(phase: ShardPhase) -> Scene {
    let mut scene = Scene::new(&[REPLICA, OTHER]);
    scene.shard().phase = phase;
    scene.attempts.insert(SHARD, (AttemptId(7), scene.now));
    for node in [PRIMARY, REPLICA, OTHER] {
        scene.heartbeat(node);
    }
    scene
}

fn planned() -> Scene {
    under_way(ShardPhase::Planned { attempt: AttemptId(7), candidate: REPLICA })
}

fn forced() -> Scene {
    under_way(ShardPhase::Forced { attempt: AttemptId(7), candidate: REPLICA, who: "ada".into() })
}

#[test]
fn a_primary_that_is_drained_or_about_to_stop_hands_over_to_the_best_replica() {
    let mut scene = Scene::new(&[REPLICA, OTHER]);
    scene.heartbeat(PRIMARY).wants_handover = true;
    assert_eq!(scene.plan(), [], "no replica was heard of");
    scene.heartbeat(REPLICA).position = Some(at(4, 3));
    scene.heartbeat(OTHER).position = Some(at(4, 7));
    let began = |scene: &Scene| match scene.attempt() {
        Operation::BeginPlanned { candidate, expected_epoch, last_attempt, .. } => {
            assert_eq!((expected_epoch.0, last_attempt), (4, AttemptId(7)));
            candidate
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(began(&scene), OTHER);
    scene.topology.drained.insert(OTHER);
    assert_eq!(began(&scene), REPLICA);
    scene.heartbeat(PRIMARY).wants_handover = false;
    assert_eq!(scene.plan(), []);
    scene.topology.drained.insert(PRIMARY);
    assert_eq!(began(&scene), REPLICA);
    // A replica without a recent heartbeat is not chosen.
    scene.advance(2000);
    assert_eq!(scene.plan(), []);
}

#[test]
fn replica_that_repeats_a_full_sync_is_not_a_handover_candidate() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.heartbeat(PRIMARY).wants_handover = true;
    scene.heartbeat(REPLICA).synced_with = None;
    assert_eq!(scene.plan(), []);
    scene.heartbeat(REPLICA);
    assert!(matches!(scene.attempt(), Operation::BeginPlanned { candidate: REPLICA, .. }));
}

#[test]
fn no_handover_begins_during_a_long_command() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.heartbeat(REPLICA);
    for (busy_ms, begins) in [(501, false), (500, true)] {
        let heartbeat = scene.heartbeat(PRIMARY);
        (heartbeat.wants_handover, heartbeat.busy) = (true, Duration::from_millis(busy_ms));
        assert_eq!(!scene.plan().is_empty(), begins, "{busy_ms} ms of a hold limit of 2000");
    }
}

#[test]
fn only_the_primarys_report_for_this_attempt_is_a_fence() {
    let mut scene = planned();
    assert_eq!(scene.plan(), []);
    scene.heartbeat(PRIMARY).handed_over = Some((AttemptId(6), at(4, 50)));
    assert_eq!(scene.plan(), [], "of an earlier attempt");
    scene.heartbeat(PRIMARY).handed_over = Some((AttemptId(7), at(4, 50)));
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.fence), (REPLICA, Fence::HandedOver));
    assert_eq!((promotion.attempt, promotion.position), (Some(AttemptId(7)), at(4, 50)));
    assert_eq!(promotion.consent, Consent::None);
}

#[test]
fn attempt_is_aborted_at_the_hold_limit_or_when_its_candidate_fails() {
    let ended = |scene: &Scene| match scene.attempt() {
        Operation::EndAttempt { attempt, why, .. } => {
            assert_eq!(attempt, AttemptId(7));
            why
        }
        other => panic!("{other:?}"),
    };
    let mut scene = planned();
    scene.advance(2499);
    assert_eq!(scene.plan(), []);
    scene.advance(1);
    assert!(ended(&scene).contains("2500 ms"), "{}", ended(&scene));
    let mut scene = planned();
    scene.node(REPLICA).dead = true;
    assert!(ended(&scene).contains("has exited"));
    let mut scene = planned();
    scene.node(REPLICA).incarnation = nth_incarnation(2);
    scene.node(REPLICA).whole = false;
    assert!(ended(&scene).contains("no longer in sync"));
    scene.heartbeat(PRIMARY).handed_over = Some((AttemptId(7), at(4, 50)));
    assert!(ended(&scene).contains("no longer in sync"), "handed over to a copy that is gone by now");
    let mut scene = planned();
    scene.heartbeat(REPLICA).synced_with = None;
    assert!(ended(&scene).contains("no longer in sync"), "it fell out of the log, and is copied anew");
    scene.heartbeats.remove(&REPLICA);
    assert_eq!(scene.plan(), [], "a new leader has not heard of it yet");
}

#[test]
fn primary_exit_during_an_attempt_starts_an_automatic_failover() {
    let mut scene = planned();
    scene.node(PRIMARY).dead = true;
    assert_eq!(scene.ask(), [REPLICA, OTHER]);
}

#[test]
fn forced_failover_stops_granting_and_waits_for_expiry_or_handover() {
    let mut scene = forced();
    assert!(matches!(scene.plan()[..], [Decision::StopGranting(old)] if old.node == PRIMARY));
    scene.advance(4000);
    scene.heartbeat(PRIMARY);
    scene.lease_expired.insert(SHARD);
    let promotion = scene.promotion();
    assert_eq!((promotion.fence, promotion.candidate), (Fence::LeaseOver, REPLICA));
    assert_eq!(promotion.consent, Consent::Operator { who: "ada".into() });
    assert!(promotion.evidence.contains("waited 4000 ms"), "{}", promotion.evidence);
    scene.heartbeat(PRIMARY).handed_over = Some((AttemptId(7), at(4, 9)));
    assert_eq!(scene.promotion().fence, Fence::HandedOver);
}

#[test]
fn forced_failover_accepts_an_unsynced_candidate_but_not_a_dead_one() {
    let mut scene = forced();
    scene.node(REPLICA).whole = false;
    scene.heartbeat(REPLICA);
    scene.node(PRIMARY).dead = true;
    let promotion = scene.promotion();
    assert_eq!((promotion.fence, promotion.candidate), (Fence::ProvenDead, REPLICA));
    scene.node(REPLICA).dead = true;
    assert!(matches!(scene.attempt(), Operation::EndAttempt { .. }));
}

#[test]
fn every_wait_of_the_planner_sets_a_deadline() {
    let scene = planned();
    let due = super::super::next_deadline(&scene.view()).expect("the hold limit");
    assert_eq!(due, scene.now.after(Duration::from_millis(2500)));
    assert_eq!(super::super::next_deadline(&Scene::new(&[REPLICA]).view()), None);
}

#[test]
fn stopping_primary_waits_for_a_replica_to_get_ready_until_its_time_is_up() {
    let hindrances: [fn(&mut LastHeartbeat); 2] =
        [|last| last.is_far_behind = true, |last| last.is_building_indexes = true];
    for hinder in hindrances {
        let mut scene = Scene::new(&[REPLICA]);
        hinder(scene.heartbeat(REPLICA));
        scene.topology.drained.insert(PRIMARY);
        let primary = scene.heartbeat(PRIMARY);
        (primary.wants_handover, primary.handover_can_wait) = (true, true);
        assert_eq!((scene.plan(), awaiting_successor(&scene.view())), (vec![], vec![PRIMARY]));
        scene.topology.drained.insert(REPLICA);
        assert_eq!(awaiting_successor(&scene.view()), [], "that replica will not be chosen");
        scene.topology.drained.clear();
        scene.heartbeat(PRIMARY).wants_handover = true;
        assert!(matches!(scene.attempt(), Operation::BeginPlanned { candidate: REPLICA, .. }));
    }
}

#[test]
fn indexes_decide_only_between_equal_copies_after_a_crash() {
    let mut scene = Scene::new(&[REPLICA, OTHER]);
    scene.heartbeat(OTHER);
    scene.heartbeat(REPLICA).is_building_indexes = true;
    let chosen = |batch| {
        let positions = [(REPLICA, at(4, batch)), (OTHER, at(4, 7))]
            .map(|(node, position)| candidates::CandidatePosition { node, position });
        candidates::highest_preferred(&scene.view(), &scene.topology.shards[&SHARD], &positions)
            .map(|best| best.node)
    };
    assert_eq!([chosen(7), chosen(8)], [Some(OTHER), Some(REPLICA)]);
}

#[test]
fn replica_whose_index_has_no_room_is_the_last_choice() {
    let mut scene = Scene::new(&[REPLICA, OTHER]);
    let best = |scene: &Scene| candidates::best(&scene.view(), &scene.topology.shards[&SHARD]);
    scene.heartbeat(REPLICA).has_paused_index = true;
    assert_eq!(best(&scene), Some(REPLICA));
    scene.heartbeat(OTHER);
    assert_eq!(best(&scene), Some(OTHER));
}
