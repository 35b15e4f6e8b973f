//! Table-driven tests of which node is promoted in a strict shard.

use super::super::disks::Disk;
use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
use super::super::{Decision, Promotion};
use crate::state::DIR_LOST;
use NodeCondition::{Crashed, CrashedTwice, Down, Lost, LostPower, Running};
use capstan_proto::holding::DiskLog;
use capstan_proto::ids::NodeId;
use capstan_proto::in_sync::{Member, WriteSafety};
use capstan_proto::level::Level;
use capstan_proto::rules::Rules;

const DAY_MS: u64 = 86_400_000;

/// What happened to a node, and the last batch in its log.
#[derive(Debug, Clone, Copy)]
enum NodeCondition {
    Running(u64),
    Crashed(u64),
    CrashedTwice(u64),
    LostPower(u64),
    Down,
    /// An operator has declared it lost.
    Lost,
}

fn set_condition(scene: &mut Scene, node: NodeId, fate: NodeCondition) {
    let (counter, intact, batch) = match fate {
        Running(batch) => (1, false, batch),
        Crashed(batch) => (2, true, batch),
        CrashedTwice(batch) => (3, true, batch),
        LostPower(batch) => (2, false, batch),
        Down | Lost => {
            scene.node(node).dead = true;
            if matches!(fate, Lost) {
                scene.topology.drained.insert(node);
                scene.node(node).place.folder = DIR_LOST;
            }
            return;
        }
    };
    let row = scene.node(node);
    (row.incarnation, row.whole) = (nth_incarnation(counter), counter == 1);
    let heartbeat = scene.heartbeat(node);
    (heartbeat.disk, heartbeat.position) =
        (Some(Disk { of: Some(SHARD), intact, ..Disk::default() }), Some(at(4, batch)));
}

/// Returns the node that is promoted within a day. The array describes the primary, [`REPLICA`] (in the
/// in-sync set) and [`OTHER`] (outside it).
fn successor(rules: Rules, fates: [NodeCondition; 3]) -> Option<NodeId> {
    promotion(Level::SIXTH, rules, fates).map(|promotion| promotion.candidate)
}

fn promotion(level: Level, rules: Rules, fates: [NodeCondition; 3]) -> Option<Promotion> {
    let mut scene = Scene::new(&[REPLICA, OTHER]);
    scene.rules = rules;
    scene.topology.level = level;
    scene.acknowledged.insert(SHARD, at(4, 3));
    let safety = &mut scene.shard().safety;
    safety.own = Some(WriteSafety::Strict);
    safety.in_sync.members.push(Member { node: REPLICA, incarnation: nth_incarnation(1) });
    let all = |scene: &mut Scene| {
        [PRIMARY, REPLICA, OTHER]
            .into_iter()
            .zip(fates)
            .for_each(|(node, fate)| set_condition(scene, node, fate));
        // Their reports that they keep logs are committed.
        [PRIMARY, REPLICA, OTHER].into_iter().for_each(|node| scene.node(node).holding.log = DiskLog::Kept);
    };
    all(&mut scene);
    scene.ask();
    scene.advance(DAY_MS);
    all(&mut scene);
    let decision = scene.plan().pop()?;
    let Decision::Promote(promotion) = decision else { panic!("{fates:?}: {decision:?}") };
    Some(*promotion)
}

#[test]
fn strict_shard_promotes_a_complete_member_or_waits_for_every_disk() {
    let table = [
        ([Down, Running(7), Running(9)], Some(REPLICA)),
        ([Down, Crashed(7), Down], Some(REPLICA)),
        ([Crashed(9), Down, Down], Some(PRIMARY)),
        ([Crashed(9), Running(7), Running(7)], Some(PRIMARY)),
        ([LostPower(5), Running(7), Down], Some(REPLICA)),
        // The replica's disk only proves what its second incarnation acknowledged.
        ([Down, CrashedTwice(7), Down], None),
        // A disk from a snapshot lacks batch 3, which the primary has acknowledged.
        ([Down, Crashed(2), Down], None),
        ([Crashed(2), Down, Down], None),
        // A snapshot that lacks only later batches passes for intact, but a member with a longer log is preferred.
        ([Crashed(5), LostPower(7), Down], Some(REPLICA)),
        ([Crashed(5), CrashedTwice(7), Down], Some(REPLICA)),
        ([Crashed(7), LostPower(7), Down], Some(PRIMARY)),
        ([Crashed(5), Down, Running(7)], Some(PRIMARY)),
        ([Down, LostPower(7), Running(5)], None),
        ([LostPower(7), Down, Running(5)], None),
        ([LostPower(7), LostPower(8), Down], None),
        ([LostPower(7), LostPower(8), LostPower(5)], Some(REPLICA)),
        ([LostPower(7), LostPower(8), Running(8)], Some(REPLICA)),
        // Promoting a member of the set would erase data that only `OTHER` has.
        ([LostPower(7), LostPower(8), Running(9)], None),
        ([Down, Down, Running(9)], None),
        ([Lost, Down, Running(9)], None),
        ([Lost, Lost, Running(9)], Some(OTHER)),
    ];
    for (fates, promoted) in table {
        assert_eq!(successor(Rules::ALL, fates), promoted, "{fates:?}");
    }
}

#[test]
fn log_that_continues_a_members_disk_wins_also_from_outside_the_set() {
    let table = [
        ([Crashed(5), Down, Running(7)], OTHER, Some(PRIMARY)),
        ([Crashed(5), Down, LostPower(7)], OTHER, Some(PRIMARY)),
        ([Down, Crashed(5), Running(7)], OTHER, Some(REPLICA)),
        ([Crashed(5), LostPower(7), Running(7)], REPLICA, None),
        ([Crashed(7), Down, Running(7)], PRIMARY, None),
        // A member that has kept running cannot come from a disk snapshot.
        ([Crashed(5), Running(6), Running(7)], REPLICA, None),
    ];
    for (fates, promoted, continued) in table {
        let promotion = promotion(Level::CONTINUED_LOGS, Rules::ALL, fates).expect("a promotion");
        assert_eq!(
            (promotion.candidate, promotion.observed.continues_log_of),
            (promoted, continued),
            "{fates:?}"
        );
    }
    assert_eq!(promotion(Level::CONTINUED_LOGS, Rules::ALL, [LostPower(5), Down, Running(7)]), None);
}

#[test]
fn defect_stale_replica_promoted_chooses_a_replica_outside_the_in_sync_set() {
    let fates = [Down, Down, Running(5)];
    assert_eq!(successor(Rules::ALL, fates), None);
    let broken = Rules::with_break("stale-replica-promoted").expect("a known defect");
    assert_eq!(successor(broken, fates), Some(OTHER));
}
