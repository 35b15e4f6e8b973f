//! Tests of automatic failover.

use super::super::Decision;
use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
use super::*;

fn dead(replicas: &[NodeId]) -> Scene {
    let mut scene = Scene::new(replicas);
    scene.node(PRIMARY).dead = true;
    scene
}

#[test]
fn failover_starts_only_when_the_lease_has_expired() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.heartbeat(PRIMARY);
    assert_eq!(scene.plan(), []);
    scene.advance(6000);
    scene.lease_expired.insert(SHARD);
    assert_eq!(scene.ask(), [REPLICA]);
    scene.heartbeat(REPLICA).position = Some(at(4, 9));
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.fence), (REPLICA, Fence::LeaseOver));
    assert_eq!((promotion.position, promotion.attempt), (at(4, 9), None));
    assert!(promotion.evidence.contains("last heartbeat 6000 ms before"), "{}", promotion.evidence);
    assert!(promotion.evidence.contains("at 4:9"), "{}", promotion.evidence);
}

#[test]
fn expired_lease_starts_no_failover_while_the_primary_claims_its_shard() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.lease_expired.insert(SHARD);
    scene.heartbeat(PRIMARY);
    assert_eq!(scene.plan(), []);
    // A primary that claims another epoch, or none, will not get a grant.
    scene.heartbeat(PRIMARY).claim = None;
    scene.ask();
    // The primary returns before any candidate has answered, so granting resumes.
    scene.heartbeat(PRIMARY);
    assert!(matches!(scene.plan()[..], [Decision::ResumeGranting(old)] if old.node == PRIMARY));
}

#[test]
fn new_primary_gets_one_lease_duration_to_request_a_lease() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.lease_expired.insert(SHARD);
    scene.newly_promoted.insert(SHARD);
    assert_eq!(scene.plan(), []);
    scene.node(PRIMARY).dead = true;
    assert_eq!(scene.ask(), [REPLICA], "the proof of its death does not wait");
}

#[test]
fn proven_exit_skips_the_lease_wait_and_is_recorded_as_evidence() {
    let mut scene = dead(&[REPLICA]);
    scene.ask();
    scene.heartbeat(REPLICA);
    let promotion = scene.promotion();
    assert_eq!(promotion.fence, Fence::ProvenDead);
    assert!(promotion.evidence.contains("confirmed by: its recorded exit"), "{}", promotion.evidence);
    // The registration of the next incarnation is also proof.
    scene.node(PRIMARY).dead = false;
    scene.node(PRIMARY).incarnation = nth_incarnation(2);
    scene.node(PRIMARY).whole = false;
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.fence), (REPLICA, Fence::ProvenDead));
    assert!(promotion.evidence.contains("the registration of its incarnation 2"), "{}", promotion.evidence);
}

#[test]
fn highest_position_reported_after_the_query_wins() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.heartbeat(REPLICA).position = Some(at(4, 100));
    assert_eq!(scene.ask(), [REPLICA, OTHER]);
    scene.heartbeat(OTHER).position = Some(at(4, 5));
    assert_eq!(scene.plan(), [], "one is still asked");
    scene.heartbeat(REPLICA).position = Some(at(4, 4));
    assert_eq!(scene.promotion().candidate, OTHER);
    scene.heartbeat(REPLICA).position = Some(at(4, 6));
    assert_eq!(scene.promotion().candidate, REPLICA);
    // A higher epoch outranks any batch number.
    scene.heartbeat(OTHER).position = Some(at(5, 1));
    assert_eq!(scene.promotion().candidate, OTHER);
}

#[test]
fn silent_candidate_is_skipped_after_a_timeout_if_another_has_answered() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.ask();
    scene.heartbeat(OTHER);
    scene.advance(299);
    assert_eq!(scene.plan(), []);
    scene.advance(1);
    let promotion = scene.promotion();
    assert_eq!(promotion.candidate, OTHER);
    assert!(promotion.evidence.contains(&format!("{REPLICA} unreachable")), "{}", promotion.evidence);
}

#[test]
fn only_candidate_is_awaited_until_the_query_times_out() {
    let mut scene = dead(&[REPLICA]);
    scene.ask();
    scene.advance(1499);
    assert_eq!(scene.plan(), []);
    scene.advance(1);
    assert!(matches!(scene.plan()[..], [Decision::ResumeGranting(_)]));
}

#[test]
fn dead_or_unsynced_replicas_are_not_candidates() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.node(REPLICA).whole = false;
    assert_eq!(scene.ask(), [OTHER]);
    scene.asked.clear();
    scene.node(OTHER).dead = true;
    assert_eq!(scene.plan(), []);
}

#[test]
fn drained_replica_is_promoted_only_if_it_has_the_most_data() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.topology.drained.insert(REPLICA);
    scene.ask();
    scene.heartbeat(REPLICA).position = Some(at(4, 7));
    scene.heartbeat(OTHER).position = Some(at(4, 7));
    assert_eq!(scene.promotion().candidate, OTHER);
    old_copy(&mut scene);
    assert_eq!(scene.promotion().candidate, REPLICA);
}

/// Makes `OTHER` the primary of an earlier epoch that has returned and not yet caught up.
fn old_copy(scene: &mut Scene) {
    let heartbeat = scene.heartbeat(OTHER);
    (heartbeat.position, heartbeat.synced_with) = (Some(at(3, 900)), None);
}

#[test]
fn outdated_copy_waits_for_a_briefly_unreachable_in_sync_replica() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.heartbeat(REPLICA).position = Some(at(4, 7));
    scene.ask();
    old_copy(&mut scene);
    scene.advance(4999);
    assert_eq!(scene.plan(), [], "it has the time of a lease");
    scene.heartbeat(REPLICA).position = Some(at(4, 8));
    assert_eq!(scene.promotion().candidate, REPLICA);
}

#[test]
fn in_sync_replica_waits_for_one_that_reported_a_higher_position() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.heartbeat(OTHER).position = Some(at(4, 9));
    scene.ask();
    scene.heartbeat(REPLICA).position = Some(at(4, 8));
    scene.advance(4999);
    assert_eq!(scene.plan(), []);
    scene.advance(1);
    let promotion = scene.promotion();
    assert_eq!(promotion.candidate, REPLICA);
    assert!(promotion.why.contains("possible loss"), "{}", promotion.why);
}

#[test]
fn last_outdated_copy_is_promoted_at_once_with_loss_recorded() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.node(REPLICA).dead = true;
    assert_eq!(scene.ask(), [OTHER]);
    old_copy(&mut scene);
    let promotion = scene.promotion();
    assert_eq!((promotion.candidate, promotion.position), (OTHER, at(3, 900)));
    assert!(promotion.why.contains("possible loss"), "{}", promotion.why);
}

#[test]
fn outdated_copy_waits_one_more_lease_for_a_partitioned_primary() {
    let mut scene = Scene::new(&[OTHER]);
    scene.lease_expired.insert(SHARD);
    scene.ask();
    old_copy(&mut scene);
    scene.advance(4999);
    assert_eq!(scene.plan(), []);
    assert_eq!(super::super::next_deadline(&scene.view()), Some(scene.now.after(Duration::from_millis(1))));
    scene.advance(1);
    assert_eq!(scene.promotion().candidate, OTHER);
    scene.heartbeat(PRIMARY);
    assert!(matches!(scene.plan()[..], [Decision::ResumeGranting(old)] if old.node == PRIMARY));
}

#[test]
fn empty_restarted_primary_never_replaces_a_running_in_sync_replica() {
    let mut scene = Scene::new(&[REPLICA]);
    scene.node(PRIMARY).incarnation = nth_incarnation(2);
    scene.node(PRIMARY).whole = false;
    scene.ask();
    assert_eq!(scene.plan(), [], "the copy is waited for");
    scene.node(REPLICA).dead = true;
    scene.asked.clear();
    scene.heartbeat(PRIMARY);
    assert_eq!(scene.promotion().candidate, PRIMARY);
}

#[test]
fn a_candidate_below_the_floor_is_not_chosen() {
    let mut scene = dead(&[REPLICA, OTHER]);
    scene.shard().floor = Some(at(4, 10));
    scene.ask();
    scene.heartbeat(REPLICA).position = Some(at(4, 9));
    scene.heartbeat(OTHER).position = Some(at(4, 10));
    scene.advance(300);
    assert_eq!(scene.promotion().candidate, OTHER);
}
