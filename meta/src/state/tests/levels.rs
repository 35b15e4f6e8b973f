//! Feature levels: what may be written at each level, what raising it changes, and which nodes are rejected.

use super::builders::{Fixture, LEADER, OTHER, node, place, register, shard};
use crate::state::{Command, Event, Message, Operation, Outcome, Rejection};
use capstan_proto::codec;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, SlotRun};

fn raise() -> Operation {
    Operation::Raise { level: Level::SECOND, evidence: "3 meta servers, 5 data nodes".into() }
}

#[test]
fn what_the_first_release_cannot_read_is_refused_before_it_is_written() {
    let mut bench = Fixture::cluster();
    let evict = Operation::Evict { node: node(5), incarnation: bench.incarnation(5), why: "silent".into() };
    let evict = bench.command(Some(LEADER), evict);
    let batch = bench.command(Some(LEADER), Operation::Batch(vec![evict.clone()]));
    for early in [&evict, &batch] {
        let why = early.clone().for_log(Level::FIRST).expect_err("no form yet");
        assert!(
            matches!(why, Rejection::LevelTooLow { .. }) && why.to_string().contains("capstan status"),
            "{why}"
        );
    }
    for command in [evict, batch] {
        let written = command.for_log(Level::SECOND).expect("a form");
        assert_eq!(
            codec::decode::<Command>(1, &codec::encode(1, &written).expect("plain data")),
            Ok(written)
        );
    }
}

#[test]
fn a_command_of_a_newer_level_fails_to_decode() {
    let bytes = codec::encode(1, &(Level(Level::NEWEST.0 + 1), vec![0u8; 4])).expect("plain data");
    let error = codec::decode::<Message>(1, &bytes).expect_err("a later release wrote it");
    assert!(error.to_string().contains("upgrade it"), "{error}");
    // A supported level, but an unknown kind of command.
    let bytes = codec::encode(1, &(Level::NEWEST, vec![0xfa, 0x7f, 0x00])).expect("plain data");
    assert!(codec::decode::<Message>(1, &bytes).is_err());
}

#[test]
fn from_level_2_a_decision_of_a_former_leader_can_be_retried() {
    for (raised, forgotten) in [(false, false), (true, true)] {
        let mut bench = Fixture::cluster();
        if raised {
            bench.done(raise());
        }
        let set = Operation::SetSetting { name: "hold-limit".into(), value: "500".into() };
        let command = bench.command(Some(OTHER), set);
        assert!(matches!(bench.apply(&command).outcome, Outcome::Rejected(Rejection::ForeignLeader { .. })));
        let again = bench.state.apply(bench.index + 1, OTHER, &command);
        assert_eq!(matches!(again.outcome, Outcome::Done { .. }), forgotten, "raised: {raised}");
    }
}

/// The first release limits the history by count, and all servers must discard the same events (I1).
#[test]
fn the_history_is_bounded_in_bytes_from_the_second_level_on() {
    let mut bench = Fixture::cluster();
    let long =
        Event { evidence: "x".repeat(2048), ..Event::clone(bench.state.history.iter().next().expect("one")) };
    (0..6000).for_each(|_| bench.state.history.push(long.clone()));
    bench.done(Operation::SetSetting { name: "hold-limit".into(), value: "500".into() });
    assert!(bench.state.history.len() > 6000);
    bench.done(raise());
    assert!(bench.state.history.len() < 5000, "{} of 2 KiB each", bench.state.history.len());
}

#[test]
fn an_evicted_node_comes_back_as_a_newcomer_and_a_member_is_never_evicted() {
    let mut bench = Fixture::cluster();
    bench.done(raise());
    let incarnation = bench.incarnation(1);
    let why = bench.refused(Operation::Evict { node: node(1), incarnation, why: "silent".into() });
    assert!(matches!(why, Rejection::AlreadyMember { .. }), "{why}");
    let incarnation = bench.incarnation(5);
    bench.done(Operation::Evict { node: node(5), incarnation, why: "silent".into() });
    assert!(!bench.state.topology().nodes.contains_key(&node(5)));
    bench.done(Operation::Register(register(5, 50, Some(incarnation))));
    assert_eq!(bench.incarnation(5).counter, incarnation.counter + 1);
}

/// A lease holder must have seen the changes that affect its shard, but no others (rule
/// `grant-waits-for-version`).
#[test]
fn a_change_advances_the_grant_version_of_affected_shards_only() {
    let mut bench = Fixture::cluster();
    let touched = |bench: &Fixture| [1, 2].map(|n| bench.state.grant_version(shard(n)));
    let before = touched(&bench);
    bench.done(Operation::SetSetting { name: "cluster-node-timeout".into(), value: "3000".into() });
    bench.done(Operation::Register(crate::state::Register {
        place: place(2),
        ..register(2, 22, Some(bench.incarnation(2)))
    }));
    assert_eq!(touched(&bench), before, "a setting, and a restart of a replica");
    bench.done(Operation::Register(register(1, 11, Some(bench.incarnation(1)))));
    assert_eq!(touched(&bench), [bench.state.version(), before[1]], "a restart of a primary");

    // Moving slots affects both the source and the target shard, whichever command moves them.
    let slot = |n| Slot::new(n).expect("a slot");
    let run = |owner: Option<ShardId>| Row::Slots(SlotRun { first: slot(8000), last: slot(9000), owner });
    let concerned = |row: &Row| crate::state::shard_versions::affected_shards(bench.state.topology(), row);
    assert_eq!(concerned(&run(Some(shard(2)))), [shard(1), shard(2)]);
    assert_eq!(concerned(&run(None)), [shard(1)]);
    assert_eq!(concerned(&Row::NodeGone(NodeId([9; 20]))), []);
}

#[test]
fn the_configuration_version_advances_only_when_a_primary_has_something_to_apply() {
    let mut bench = Fixture::cluster();
    let config = |bench: &Fixture| [1, 2].map(|n| bench.state.config_version(shard(n)));
    let set = |name: &str| Operation::SetSetting { name: name.into(), value: "500".into() };
    bench.done(set("hold-limit"));
    let changed = [bench.state.version(); 2];
    assert_eq!(config(&bench), changed);
    bench.done(set("restart-wait"));
    bench.done(set("hold-limit"));
    assert_eq!(config(&bench), changed, "a setting of the meta group, and a repetition");
}

/// Sets `cluster-node-timeout` to each of `values` at level 1, passes through `levels`, and returns the lease.
fn lease_ms_after(values: &[&str], levels: &[Level]) -> u64 {
    let mut bench = Fixture::cluster();
    for value in values {
        bench.done(Operation::SetSetting { name: "cluster-node-timeout".into(), value: (*value).into() });
    }
    for level in levels {
        bench.done(Operation::Raise { level: *level, evidence: String::new() });
    }
    bench.state.topology().lease_ttl_ms()
}

#[test]
fn setting_that_equals_an_old_default_survives_the_raise_to_level_9() {
    assert_eq!(lease_ms_after(&["5000"], &[Level::NINTH]), 5000);
    assert_eq!(lease_ms_after(&["8000", "5000"], &[Level::SIXTH, Level::NINTH]), 5000);
    assert_eq!(lease_ms_after(&["5000", "8000"], &[Level::NINTH]), 8000);
    assert_eq!(lease_ms_after(&[], &[Level::NINTH]), 1000);
}

#[test]
fn raise_to_level_8_applies_the_new_default_as_older_releases_do() {
    assert_eq!(lease_ms_after(&["5000"], &[Level::EIGHTH]), 1000);
    assert_eq!(lease_ms_after(&["5000"], &[Level::EIGHTH, Level::NINTH]), 1000);
}
