//! Tests of when an announcement pauses a slot, and what ends the pause.

use super::*;
use crate::config::Config;
use crate::engine::stats::Stats;
use crate::view::samples::{cluster, seen_by, shard, slot};
use crate::view::slot_pause::PauseAction;
use capstan_node_store::Access;
use capstan_proto::env::Env;
use capstan_proto::ids::{AttemptId, ShardEpoch};
use capstan_proto::migration::MigrationKind;
use capstan_proto::topology::{Row, ShardRow};

/// Returns the engine of node `byte` of the sample cluster.
fn engine(byte: u8) -> Arc<Engine> {
    let core = Engine::new(Env::real(), Config::default(), Stats::new([]));
    core.publish_view(seen_by(byte, cluster()));
    core.update_slot_access();
    core
}

/// Returns a migration of slot `number` from shard 1 to shard 2.
fn migration(attempt: u64, number: u16) -> Migration {
    Migration {
        id: MigrationId { source: shard(1), attempt: AttemptId(attempt) },
        target: Some(shard(2)),
        slots: vec![SlotRange { first: slot(number), last: slot(number) }],
        way: MigrationKind::Emptied,
        forbids_eviction: false,
    }
}

/// Makes node `byte` see a changed row of shard 1, as a state that does not update the lanes.
fn learn(core: &Engine, byte: u8, change: impl FnOnce(&mut ShardRow)) {
    let mut topology = cluster();
    let mut row = topology.shards[&shard(1)].clone();
    change(&mut row);
    topology.set(Row::Shard(row));
    core.publish_view(seen_by(byte, topology));
    resume_ended(core);
}

/// Returns the access to slot `number`, and whether its refused commands wait.
fn slot_state(core: &Engine, number: u16) -> (Access, bool) {
    let access = core.lanes.lock(core.lanes.of(slot(number))).slot(slot(number)).access();
    (access, core.pauses.action_for_slot(core.now(), Some(slot(number))) != PauseAction::NotPaused)
}

fn reports(core: &Engine, number: u8) -> Vec<(Migration, Option<u64>)> {
    core.announcements.reports(Some(PrimaryRole { shard: shard(number), epoch: ShardEpoch(1) }))
}

#[test]
fn source_stops_serving_an_announced_slot_until_its_attempt_number_is_used() {
    let core = engine(1);
    assert!(accept(&core, &migration(1, 200)));
    assert_eq!(reports(&core, 1), [(migration(1, 200), None)]);
    confirm_stopped(&core, &migration(1, 200));
    assert_eq!(reports(&core, 1), [(migration(1, 200), Some(0))]);
    learn(&core, 1, |_| ());
    core.update_slot_access();
    assert_eq!(slot_state(&core, 200), (Access::Paused, true));
    learn(&core, 1, |row| row.last_attempt = AttemptId(1));
    assert_eq!((slot_state(&core, 200), reports(&core, 1)), ((Access::Mine, false), Vec::new()));
}

#[test]
fn announcement_with_a_taken_used_or_future_number_is_ignored() {
    let core = engine(1);
    assert!(accept(&core, &migration(1, 200)));
    for attempt in 0..3 {
        assert!(!accept(&core, &migration(attempt, 201)));
    }
    assert_eq!(
        [200, 201].map(|number| slot_state(&core, number)),
        [(Access::Paused, true), (Access::Mine, false)]
    );
}

#[test]
fn announcement_ends_with_the_epoch_in_which_it_was_accepted() {
    let core = engine(1);
    assert!(accept(&core, &migration(1, 200)));
    learn(&core, 1, |row| row.epoch = ShardEpoch(2));
    assert_eq!((slot_state(&core, 200), reports(&core, 1)), ((Access::Mine, false), Vec::new()));
}

#[test]
fn target_makes_clients_wait_for_an_announced_slot_and_a_replica_ignores_it() {
    let (target, replica) = (engine(2), engine(4));
    assert!(!accept(&target, &migration(1, 200)) && !accept(&replica, &migration(1, 200)));
    assert_eq!(slot_state(&replica, 200), (Access::Replica, false));
    assert_eq!(slot_state(&target, 200), (Access::Elsewhere, true));
    assert_eq!(reports(&target, 2), [(migration(1, 200), None)]);
    learn(&target, 2, |row| row.last_attempt = AttemptId(1));
    assert_eq!(slot_state(&target, 200), (Access::Elsewhere, false));
}
