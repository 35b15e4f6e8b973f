//! Tests of the slot subcommands, including Redis' exact error texts.

use super::super::change::tests::{on, validated};
use super::*;
use crate::core::NodeCore;
use capstan_node_engine::config::Config;
use capstan_node_engine::view::samples::{cluster, node, seen_by, slot, unassign};
use capstan_proto::env::Env;
use capstan_proto::ids::ConfigEpoch;
use capstan_proto::migration::Staged;
use capstan_proto::topology::{Row, Topology};

fn immediate_reply(byte: u8, topology: &Topology, line: &str) -> String {
    validated(byte, topology, line).expect_err("nothing is asked")
}

/// Returns the single change that `line` proposes to the meta group for this node.
fn proposed(byte: u8, topology: &Topology, line: &str) -> Ask {
    match validated(byte, topology, line).map(|mut verbs| verbs.pop()) {
        Ok(Some(MetaRequest::Ask { ask, .. })) => ask,
        other => panic!("{line}: {other:?}"),
    }
}

fn ranges(runs: &[(u32, u32)]) -> Vec<v1::SlotRun> {
    runs.iter().map(|(first, last)| v1::SlotRun { first: *first, last: *last, owner: None }).collect()
}

#[test]
fn addslots_merges_unassigned_slots_into_runs() {
    let empty = Topology::default();
    let Ask::AddSlots(added) = proposed(5, &empty, "ADDSLOTS 3 1 2 7") else { panic!("something else") };
    assert_eq!(added.runs, ranges(&[(1, 3), (7, 7)]));
    let Ask::AddSlots(added) = proposed(5, &empty, "ADDSLOTSRANGE 5 9 10 12") else {
        panic!("something else")
    };
    assert_eq!(added.runs, ranges(&[(5, 12)]));
    for (line, text) in [
        ("ADDSLOTS x", "ERR Invalid or out of range slot"),
        ("ADDSLOTS 1 16384", "ERR Invalid or out of range slot"),
        ("ADDSLOTS 1 1", "ERR Slot 1 specified multiple times"),
        ("ADDSLOTSRANGE 5 10 7 8", "ERR Slot 7 specified multiple times"),
        ("ADDSLOTSRANGE 5 4", "ERR start slot number 5 is greater than end slot number 4"),
        ("ADDSLOTSRANGE 5 6 7", "ERR wrong number of arguments for 'cluster|addslotsrange' command"),
        ("DELSLOTS 5", "ERR Slot 5 is already unassigned"),
        ("FLUSHSLOTS", "+OK"),
    ] {
        assert_eq!(immediate_reply(5, &empty, line), text, "{line}");
    }
}

#[test]
fn addslots_refuses_owned_and_staged_slots() {
    let mut topology = cluster();
    assert_eq!(immediate_reply(1, &topology, "ADDSLOTS 100"), "ERR Slot 100 is already busy");
    assert_eq!(immediate_reply(1, &topology, "ADDSLOTS 0"), "ERR Slot 0 is already busy");
    let slots = vec![SlotRange { first: slot(7), last: slot(9) }];
    topology.set(Row::Staged { node: node(5), staged: Staged { slots, config_epoch: ConfigEpoch(0) } });
    assert_eq!(immediate_reply(5, &topology, "ADDSLOTS 8"), "ERR Slot 8 is already busy");
    assert!(validated(5, &topology, "ADDSLOTS 10").is_ok(), "this node knows no other");
    assert_eq!(proposed(5, &topology, "FLUSHSLOTS"), Ask::DelSlots(v1::SlotRuns { runs: ranges(&[(7, 9)]) }));
}

#[test]
fn delslots_ignores_slots_of_other_shards() {
    assert_eq!(immediate_reply(1, &cluster(), "DELSLOTS 0"), "+OK");
    let own_part = v1::SlotRuns { runs: ranges(&[(100, 100)]) };
    assert_eq!(proposed(1, &cluster(), "DELSLOTSRANGE 99 100"), Ask::DelSlots(own_part));
}

#[test]
fn delslots_then_addslots_takes_slots_from_any_owner() {
    let mut topology = cluster();
    unassign(&mut topology, 500);
    let (core, view) = (NodeCore::new(Env::real(), Config::default()), seen_by(1, topology));
    let taken = |del: &str, add: &str| {
        on(&core, &view, del, |given| on(&core, &view, add, |taken| take(given, taken)))
    };
    assert_eq!(taken("DELSLOTS 100", "ADDSLOTS 100"), Some(ChangeAction::Done(Done::Applied)));
    assert_eq!(taken("DELSLOTS 100", "ADDSLOTS 101"), None);
    let Some(ChangeAction::Propose(verbs)) = taken("DELSLOTSRANGE 98 100 500 500", "ADDSLOTS 100 98 99 500")
    else {
        panic!("something is to be done")
    };
    let [MetaRequest::Ask { ask: Ask::AddSlots(added), .. }, MetaRequest::Take { slots, .. }] = &verbs[..]
    else {
        panic!("{verbs:?}")
    };
    assert_eq!(
        (&added.runs, slots[0]),
        (&ranges(&[(500, 500)]), SlotRange { first: slot(98), last: slot(99) })
    );
}

#[test]
fn setslot_errors_match_redis_in_text_and_order() {
    let (primary, replica, stranger) = (node(2), node(4), node(9));
    let wrong = "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";
    for (byte, line, text) in [
        (4, "SETSLOT x STABLE".to_owned(), "ERR Please use SETSLOT only with masters.".to_owned()),
        (1, "SETSLOT x STABLE".to_owned(), "ERR Invalid or out of range slot".to_owned()),
        (1, "SETSLOT 100 OPEN".to_owned(), wrong.to_owned()),
        (1, "SETSLOT 100 STABLE now".to_owned(), wrong.to_owned()),
        (1, "SETSLOT 100 MIGRATING".to_owned(), wrong.to_owned()),
        (1, format!("SETSLOT 0 MIGRATING {primary}"), "ERR I'm not the owner of hash slot 0".to_owned()),
        (1, format!("SETSLOT 100 MIGRATING {stranger}"), format!("ERR I don't know about node {stranger}")),
        (1, format!("SETSLOT 100 MIGRATING {replica}"), "ERR Target node is not a master".to_owned()),
        (
            1,
            format!("SETSLOT 100 IMPORTING {primary}"),
            "ERR I'm already the owner of hash slot 100".to_owned(),
        ),
        (1, format!("SETSLOT 100 NODE {stranger}"), format!("ERR Unknown node {stranger}")),
        (1, format!("SETSLOT 100 NODE {replica}"), "ERR Target node is not a master".to_owned()),
        (1, format!("SETSLOT 0 NODE {primary}"), "+OK".to_owned()),
        (1, "SETSLOT 0 STABLE".to_owned(), "+OK".to_owned()),
    ] {
        assert_eq!(immediate_reply(byte, &cluster(), &line), text, "{line}");
    }
}

#[test]
fn setslot_opens_closes_and_hands_over() {
    let mut topology = cluster();
    let id = |byte| Some(Bytes::copy_from_slice(&node(byte).0));
    let opened =
        |slot, migrating_to, importing_from| Ask::Open(v1::OpenedSlot { slot, migrating_to, importing_from });
    assert_eq!(
        proposed(1, &topology, &format!("setslot 100 migrating {}", node(2))),
        opened(100, id(2), None)
    );
    assert_eq!(proposed(1, &topology, &format!("setslot 0 importing {}", node(2))), opened(0, None, id(2)));
    let [here, there] = [1, 2].map(|byte| topology.led_by(node(byte)).expect("leads").id);
    topology.set(Row::Open { slot: slot(100), shard: here, mark: Some(Mark::Migrating { to: there }) });
    assert_eq!(proposed(1, &topology, "setslot 100 stable"), opened(100, None, None));
    let owned = |byte| Ask::Own(v1::OwnedSlot { slot: 100, owner: id(byte).expect("an id") });
    assert_eq!(proposed(1, &topology, &format!("setslot 100 node {}", node(2))), owned(2));
    assert_eq!(
        proposed(1, &topology, &format!("setslot 100 node {}", node(1))),
        owned(1),
        "it is to be closed"
    );
}

#[test]
fn setslot_timeout_is_validated_and_does_not_change_the_action() {
    let (topology, line) = (cluster(), format!("SETSLOT 100 MIGRATING {}", node(2)));
    assert_eq!(proposed(1, &topology, &format!("{line} TIMEOUT 500")), proposed(1, &topology, &line));
    let invalid = format!("ERR {INVALID_ACTION}");
    for (options, text) in [
        ("STABLE TIMEOUT 0", "+OK"),
        ("STABLE TIMEOUT", "ERR Missing timeout value"),
        ("STABLE TIMEOUT x", "ERR timeout is not an integer or out of range"),
        ("STABLE TIMEOUT -1", "ERR timeout is negative"),
        ("STABLE TIMEOUT 9223372036854775807", "ERR timeout is out of range"),
        ("TIMEOUT 5 STABLE", invalid.as_str()),
    ] {
        assert_eq!(immediate_reply(1, &topology, &format!("SETSLOT 100 {options}")), text, "{options}");
    }
}

#[test]
fn occupied_home_cannot_be_opened_or_given_up() {
    use capstan_node_store::{Change, Effect};
    let core = crate::commands::test_harness::TestNode::at_level(capstan_proto::level::Level::NEWEST).core;
    let (home, topology) = (Slot::home_of(1).unwrap(), cluster());
    let is_owner = |byte: &u8| topology.led_by(node(*byte)).map(|shard| shard.id) == topology.owner(home);
    let owner = (1..=9).find(is_owner).expect("the home has an owner");
    let target = topology.shards.values().find(|shard| shard.primary != node(owner)).unwrap().primary;
    let view = seen_by(owner, topology.clone());
    let opened = || on(&core, &view, &format!("SETSLOT {home} MIGRATING {target}"), set);
    let deleted = || on(&core, &view, &format!("DELSLOTS {home}"), delete);
    assert!(opened().is_ok() && deleted().is_ok());
    let effect = Effect { slot: home, db: 1, key: b"job", change: Change::set(b"v", None) };
    core.lanes().lock(core.lanes().of(home)).apply(&effect);
    for refusal in [opened(), deleted()] {
        let text = refusal.unwrap_err().to_string();
        assert!(text.contains("holds database 1") && text.contains("capstan move-slots"), "{text}");
    }
}
