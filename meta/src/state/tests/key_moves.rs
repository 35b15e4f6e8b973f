//! How key-by-key slot moves are recorded in the history.

use super::builders::{Fixture, node, shard};
use crate::state::{ClusterRequest, Done, JoinRole, MigrationOutcome, OpenDirection, Operation, State};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::Slot;

/// The primaries of shards 1, 2 and 3.
const FIRST: u8 = 1;
const SECOND: u8 = 4;
const THIRD: u8 = 5;

/// A cluster of three shards, and the index at which it was complete.
struct Cluster {
    bench: Fixture,
    formed: u64,
}

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("below 16384")
}

impl Cluster {
    fn at(level: Level) -> Self {
        let mut bench = Fixture::cluster();
        bench.done(Operation::Raise { level, evidence: String::new() });
        bench.done(Operation::Join { node: node(THIRD), role: JoinRole::Primary { new_shard: shard(3) } });
        Self { formed: bench.index, bench }
    }

    fn open(&mut self, number: u16, from: u8, to: u8) {
        let importing = (to, OpenDirection::Importing { from: node(from) });
        for (at, side) in [importing, (from, OpenDirection::Migrating { to: node(to) })] {
            let ask = ClusterRequest::Open { slot: slot(number), side: Some(side) };
            self.bench.done(Operation::Asked { node: node(at), ask });
        }
    }

    fn begin(&mut self, number: u16, to: u8) -> MigrationId {
        let ask = ClusterRequest::Own { slot: slot(number), owner: node(to) };
        let Done::MigrationBegun { migration } = self.bench.done(Operation::Asked { node: node(to), ask })
        else {
            panic!("no migration has begun");
        };
        migration
    }

    fn assign(&mut self, number: u16, to: u8) {
        let (migration, epoch) = (self.begin(number, to), self.bench.epoch(1));
        let (source, target, evidence) = (epoch, Some(epoch), String::new());
        let end = MigrationOutcome::Completed { source, target, floor: None, evidence, is_source_dead: None };
        let mut command =
            self.bench.command(Some(super::builders::LEADER), Operation::EndMigration { migration, end });
        command.author = "planner".into();
        self.bench.apply(&command);
    }

    fn reshard(&mut self, numbers: impl IntoIterator<Item = u16>, from: u8, to: u8) {
        for number in numbers {
            self.open(number, from, to);
            self.assign(number, to);
        }
    }

    fn events(&self) -> Vec<&str> {
        self.bench.state.history().after(self.formed).map(|event| event.what.as_str()).collect()
    }
}

#[test]
fn a_reshard_is_one_event_that_followers_see_grow() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.reshard(0..100, FIRST, SECOND);
    let seen = cluster.bench.index;
    assert_eq!(cluster.bench.state.history().after(seen).count(), 0);
    cluster.reshard([200, 100], FIRST, SECOND);
    assert_eq!(cluster.events(), ["ended migration 102 of shard 1: slots 0-100,200 to shard 2"]);
    let run = cluster.bench.state.history().after(seen).next().expect("the run has grown");
    let why = format!("102 slots were moved key by key in 407 ms, from index {} on", cluster.formed + 1);
    assert_eq!((run.version, run.who.as_str(), &run.why), (cluster.bench.state.version(), "test", &why));
}

#[test]
fn facts_of_a_run_list_all_its_slots() {
    for level in [Level::SEVENTH, Level::NINTH] {
        let mut cluster = Cluster::at(level);
        cluster.reshard([0, 1, 5], FIRST, SECOND);
        let run = cluster.bench.state.history().iter().next_back().expect("the run");
        assert_eq!(
            run.facts().slots,
            [(0, 1), (5, 5)].map(|(first, last)| super::builders::range(first, last))
        );
    }
}

#[test]
fn below_level_7_every_commit_keeps_its_event() {
    let mut cluster = Cluster::at(Level::SIXTH);
    cluster.reshard(0..3, FIRST, SECOND);
    assert_eq!(cluster.events().len(), 12);
    assert!(cluster.bench.state.history().iter().all(|event| event.key_move.is_none()));
    assert_eq!(cluster.bench.state.key_move_times().count(), 0);
}

#[test]
fn unfinished_and_aborted_moves_keep_their_events() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.open(9, FIRST, SECOND);
    cluster.reshard(0..2, FIRST, SECOND);
    let migration = cluster.begin(9, SECOND);
    let end = MigrationOutcome::Aborted { why: "keys are left".into() };
    cluster.bench.done(Operation::EndMigration { migration, end });
    cluster.reshard(2..4, FIRST, SECOND);
    assert_eq!(
        cluster.events(),
        [
            "slot 9 is open at shard 2: its keys come",
            "slot 9 is open at shard 1: its keys leave",
            "ended migration 2 of shard 1: slots 0-1 to shard 2",
            "began migration 3 of shard 1: slots 9 to shard 2",
            "undid migration 3 of shard 1: slots 9 to shard 2",
            "ended migration 5 of shard 1: slots 2-3 to shard 2",
        ]
    );
}

#[test]
fn concurrent_reshards_are_one_event_each() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    for number in 0..50 {
        cluster.open(number, FIRST, SECOND);
        cluster.open(1000 + number, FIRST, THIRD);
        cluster.assign(number, SECOND);
        cluster.assign(1000 + number, THIRD);
    }
    assert_eq!(
        cluster.events(),
        [
            "ended migration 99 of shard 1: slots 0-49 to shard 2",
            "ended migration 100 of shard 1: slots 1000-1049 to shard 3",
        ]
    );
}

#[test]
fn a_run_is_not_listed_after_a_later_move_of_one_of_its_slots() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.reshard(0..2, FIRST, SECOND);
    cluster.reshard([1], SECOND, THIRD);
    cluster.reshard([2], FIRST, SECOND);
    assert_eq!(
        cluster.events(),
        [
            "ended migration 2 of shard 1: slots 0-1 to shard 2",
            "ended migration 1 of shard 2: slots 1 to shard 3",
            "ended migration 3 of shard 1: slots 2 to shard 2",
        ]
    );
}

#[test]
fn a_pause_or_too_many_ranges_start_a_new_run() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.reshard((0..33).map(|number| 8000 + 2 * number), FIRST, SECOND);
    // The fixture's clock advances by a millisecond with each index.
    cluster.bench.index += 60_000;
    cluster.reshard([8065], FIRST, SECOND);
    let events = cluster.events();
    assert!(events[0].ends_with(",8060,8062 to shard 2"), "{events:?}");
    assert_eq!(
        events[1..],
        [
            "ended migration 33 of shard 1: slots 8064 to shard 2",
            "ended migration 34 of shard 1: slots 8065 to shard 2",
        ]
    );
}

#[test]
fn a_server_that_starts_from_a_snapshot_continues_the_run_like_the_others() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.reshard(0..3, FIRST, SECOND);
    cluster.open(3, FIRST, SECOND);
    let state = State::decode(&cluster.bench.state.encode().expect("plain data")).expect("well formed");
    let mut restarted = Cluster { bench: Fixture { state, index: cluster.bench.index }, ..cluster };
    cluster.assign(3, SECOND);
    restarted.assign(3, SECOND);
    assert_eq!(restarted.events(), ["ended migration 4 of shard 1: slots 0-3 to shard 2"]);
    assert_eq!(restarted.bench.state, cluster.bench.state);
}

#[test]
fn topologies_before_and_within_a_run_are_found_by_version_and_by_time() {
    let mut cluster = Cluster::at(Level::SEVENTH);
    cluster.bench.done(Operation::SetSetting { name: "history-length".into(), value: "100".into() });
    let before = cluster.bench.state.topology().clone();
    cluster.reshard(0..2, FIRST, SECOND);
    let within = cluster.bench.state.topology().clone();
    let time = cluster.bench.state.history().iter().next_back().expect("the run").time;
    cluster.reshard(2..40, FIRST, SECOND);
    // These events make the run the oldest one.
    for value in 1..100 {
        cluster.bench.done(Operation::SetSetting { name: "hold-limit".into(), value: value.to_string() });
    }
    let state = &cluster.bench.state;
    assert!(state.history().iter().next().is_some_and(|oldest| oldest.what.contains("slots 0-39 ")));
    assert_eq!(state.version_at(time), within.version);
    assert_eq!(state.version_at(UnixMs(u64::MAX)), state.version());
    assert_eq!(state.topology_at(within.version), Ok(within));
    assert_eq!(state.topology_at(before.version), Ok(before));
}
