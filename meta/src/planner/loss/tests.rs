//! Tests the loss reported for each kind of promotion.

use super::super::disks::Disk;
use super::super::scene::{PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
use super::*;
use crate::state::Observations;

/// The leader's wall clock.
const NOW: u64 = 1_000_000;
/// When epoch 4 began.
const BEGAN: u64 = 5000;

/// A scene in which the replica has reached batch 80.
fn scene() -> (Scene, Promotion) {
    let mut scene = Scene::new(&[REPLICA]);
    scene.heartbeat(REPLICA).position = Some(at(4, 80));
    let promote = Promotion {
        old: crate::planner::holder(&scene.topology.shards[&SHARD]),
        candidate: REPLICA,
        incarnation: nth_incarnation(1),
        position: at(4, 80),
        fence: Fence::ProvenDead,
        attempt: None,
        consent: Consent::None,
        why: String::new(),
        evidence: String::new(),
        observed: Observations::default(),
        has_all_acknowledged_writes: false,
    };
    (scene, promote)
}

/// Assesses the promotion. Each of `marks` is a batch and its age in milliseconds. The nodes' clocks are
/// `ahead` milliseconds ahead of the leader's.
fn judged(scene: &Scene, promote: &Promotion, marks: &[(u64, u64)], ahead: i64) -> Loss {
    let theirs = NOW.saturating_add_signed(ahead);
    let mark = |&(batch, age): &(u64, u64)| TimeMark {
        position: at(4, batch),
        wall: UnixMs(theirs - age),
        at: BootInstant(scene.now.0 - age * 1_000_000),
    };
    let times = Times {
        now: UnixMs(NOW),
        candidate_now: Some(UnixMs(theirs)),
        marks: &marks.iter().map(mark).collect::<Vec<_>>(),
        began: &|epoch| (epoch == ShardEpoch(4)).then_some(UnixMs(BEGAN)),
    };
    assess(&scene.view(), &scene.topology.shards[&SHARD], promote, &times)
}

fn between(from: Option<u64>, until: u64) -> Loss {
    Loss::Possible { from: from.map(UnixMs), until: UnixMs(until), after: Some(at(4, 80)) }
}

#[test]
fn range_begins_at_the_newest_reached_mark_or_the_epoch_start() {
    let (scene, promote) = scene();
    let marks = [(70, 900), (80, 400), (81, 100)];
    assert_eq!(judged(&scene, &promote, &marks, 0), between(Some(NOW - 401), NOW));
    assert_eq!(judged(&scene, &promote, &marks[2..], 0), between(Some(BEGAN), NOW));
}

#[test]
fn clocks_that_disagree_widen_the_range() {
    let (scene, promote) = scene();
    assert_eq!(judged(&scene, &promote, &[(80, 400)], 9000), between(Some(NOW - 401), NOW + 9000));
    assert_eq!(judged(&scene, &promote, &[(80, 400)], -9000), between(Some(NOW - 9400), NOW));
}

#[test]
fn a_candidate_that_lacks_migrated_slots_or_a_copy_may_lack_writes_of_any_age() {
    let (mut scene, promote) = scene();
    scene.shard().floor = Some(at(4, 81));
    assert_eq!(judged(&scene, &promote, &[(80, 400)], 0), between(None, NOW));
    scene.shard().floor = None;
    scene.node(REPLICA).whole = false;
    let unknown = Loss::Possible { from: None, until: UnixMs(NOW), after: None };
    assert_eq!(judged(&scene, &promote, &[(80, 400)], 0), unknown);
    let empty = Promotion { consent: Consent::NoCopyLeft, position: Position::default(), ..promote };
    assert_eq!(judged(&scene, &empty, &[], 0), Loss::All { until: UnixMs(NOW) });
}

#[test]
fn only_a_handover_in_sync_member_or_intact_disk_rules_out_loss() {
    let (mut scene, promote) = scene();
    let member = Promotion { has_all_acknowledged_writes: true, ..promote.clone() };
    assert_eq!(judged(&scene, &member, &[], 0), Loss::None);
    let planned = Promotion { fence: Fence::HandedOver, position: at(4, 90), ..promote.clone() };
    assert_eq!(judged(&scene, &planned, &[], 0), Loss::None);
    let forced = Promotion { consent: Consent::Operator { who: "ada".into() }, ..planned };
    assert_eq!(judged(&scene, &forced, &[(90, 1)], 0), between(Some(BEGAN), NOW));

    (scene.node(PRIMARY).incarnation, scene.node(PRIMARY).whole) = (nth_incarnation(2), false);
    let restarted = Promotion { candidate: PRIMARY, consent: Consent::Recovered, ..promote };
    for (intact, loss) in [(true, Loss::None), (false, between(Some(BEGAN), NOW))] {
        let heartbeat = scene.heartbeat(PRIMARY);
        heartbeat.position = Some(at(4, 80));
        heartbeat.disk = Some(Disk { of: Some(SHARD), intact, ..Disk::default() });
        assert_eq!(judged(&scene, &restarted, &[], 0), loss);
    }
}
