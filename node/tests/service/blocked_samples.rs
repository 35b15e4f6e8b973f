//! Tests of TS.READ with BLOCK, and so of the blocked reads of a registered type.

use crate::wire::{Client, Node, Parts, Value, wait_until};
use capstan_node::clients::blocking::{self, ReleaseReason};
use capstan_node::store::Access;
use capstan_proto::slot::Slot;

/// Starts a node whose series `{s}` has samples at 10 and 20.
fn start() -> (Node, Client) {
    let node = Node::start(&[]);
    let mut writer = node.client();
    write(&mut writer, &["TS.ADD {s} 10 1", "TS.ADD {s} 20 2"]);
    (node, writer)
}

#[track_caller]
fn write(client: &mut Client, commands: &[&str]) {
    for command in commands {
        assert_eq!(client.ask(command).error(), None, "{command}");
    }
}

/// Sends `command`, and returns once its client is blocked.
fn block(node: &Node, mut client: Client, command: &str) -> Client {
    let id = client.ask("CLIENT ID").string().parse().expect("an id");
    client.send(command);
    wait_until("blocked", || node.core.blocking.has(id));
    client
}

#[track_caller]
fn times(reply: &Value) -> Vec<u64> {
    assert_ne!(*reply, Value::Null, "no samples are an empty array");
    reply.list().iter().map(|sample| sample.list()[0].string().parse().expect("a timestamp")).collect()
}

#[track_caller]
fn served(client: &mut Client) -> Vec<u64> {
    times(&client.read().expect("a reply"))
}

#[track_caller]
fn refusal(client: &mut Client) -> String {
    client.read().expect("a reply").error().expect("an error")
}

#[test]
fn each_reader_is_served_when_it_has_its_own_minimum() {
    let (node, mut writer) = start();
    let mut three = block(&node, node.client(), "TS.READ {s} $ BLOCK 0 3");
    let mut one = block(&node, node.client(), "TS.READ {s} $ BLOCK 0 1");
    let mut capped = block(&node, node.client(), "TS.READ {s} + BLOCK 0 3 MAX_COUNT 3");
    write(&mut writer, &["TS.ADD {s} 15 0", "TS.ADD {s} 30 3", "TS.MADD {s} 40 4 {s} 50 5", "DEL {s}"]);
    assert_eq!(served(&mut one), [30]);
    assert_eq!(served(&mut three), [30, 40, 50]);
    assert_eq!(served(&mut capped), [20, 30, 40]);
    wait_until("nobody waits", || node.core.blocking.count() == 0);
}

#[test]
fn timeout_and_client_unblock_return_the_samples_so_far() {
    let (node, mut writer) = start();
    assert_eq!(times(&writer.ask("TS.READ {s} 11 BLOCK 5 9")), [20]);
    assert_eq!(times(&writer.ask("TS.READ {s} $ BLOCK 5 1")), [0; 0]);
    assert_eq!(times(&writer.ask("TS.READ missing 0 BLOCK 5 1")), [0; 0]);
    let mut unblocked = |how: &str| {
        let mut reader = node.client();
        let id = reader.ask("CLIENT ID").string();
        let reader = block(&node, reader, "TS.READ {s} - BLOCK 0 9");
        assert_eq!(writer.ask(&format!("CLIENT UNBLOCK {id} {how}")), Value::Integer(1));
        reader
    };
    assert_eq!(served(&mut unblocked("TIMEOUT")), [10, 20]);
    assert!(refusal(&mut unblocked("ERROR")).starts_with("UNBLOCKED"));
}

#[test]
fn removal_of_the_key_ends_the_wait_with_no_samples() {
    for removal in ["DEL {s}", "PEXPIRE {s} 1", "RENAME {s} {s}other", "FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
        let (node, mut writer) = start();
        let mut reader = block(&node, node.client(), "TS.READ {s} - BLOCK 0 9");
        write(&mut writer, &[removal]);
        assert_eq!(served(&mut reader), [0; 0], "{removal}");
    }
}

#[test]
fn removal_ends_the_wait_even_if_the_key_is_created_again_at_once() {
    let (node, mut writer) = start();
    let mut reader = block(&node, node.client(), "TS.READ {s} $ BLOCK 0 1");
    writer.0.send(b"DEL {s}\r\nTS.ADD {s} 5 1\r\n").expect("sent");
    assert_eq!(served(&mut reader), [0; 0]);
}

#[test]
fn value_of_another_type_ends_the_wait_with_an_error() {
    let (node, mut writer) = start();
    let mut reader = block(&node, node.client(), "TS.READ {s} $ BLOCK 0 1");
    write(&mut writer, &["SET {s} text"]);
    assert!(refusal(&mut reader).starts_with("WRONGTYPE"));
}

#[test]
fn reader_of_a_missing_key_is_served_however_the_key_appears() {
    for creation in ["TS.ADD {s}new 10 1", "RENAME {s} {s}new", "COPY {s} {s}new"] {
        let (node, mut writer) = start();
        let mut reader = block(&node, node.client(), "TS.READ {s}new $ BLOCK 0 1 MAX_COUNT 1");
        write(&mut writer, &["SWAPDB 1 2", creation]);
        assert_eq!(served(&mut reader), [10], "{creation}");
    }
}

#[test]
fn compaction_serves_the_reader_of_its_destination() {
    let (node, mut writer) = start();
    write(&mut writer, &["TS.CREATE {s}sum", "TS.CREATERULE {s} {s}sum AGGREGATION sum 100"]);
    let mut reader = block(&node, node.client(), "TS.READ {s}sum - BLOCK 0 1");
    write(&mut writer, &["TS.ADD {s} 110 1", "TS.ADD {s} 210 1"]);
    assert_eq!(served(&mut reader), [100]);
}

#[test]
fn reply_too_large_for_a_worker_is_complete() {
    const SAMPLES: u64 = 20_000;
    let (node, mut writer) = start();
    let mut reader = block(&node, node.client(), &format!("TS.READ {{s}} $ BLOCK 0 {SAMPLES}"));
    let added = 100..100 + SAMPLES;
    for piece in Vec::from_iter(added.clone()).chunks(1000) {
        let samples = Vec::from_iter(piece.iter().map(|time| format!("{{s}} {time} 1")));
        write(&mut writer, &[&format!("TS.MADD {}", samples.join(" "))]);
    }
    assert!(served(&mut reader).into_iter().eq(added));
}

#[test]
fn transaction_refuses_only_a_read_that_would_wait() {
    let (_node, mut client) = start();
    write(&mut client, &["MULTI", "TS.READ {s} - BLOCK 0 2", "TS.READ {s} - BLOCK 0 3"]);
    let replies = client.ask("EXEC");
    assert_eq!(times(&replies.list()[0]), [10, 20]);
    assert!(replies.list()[1].error().is_some_and(|text| text.contains("not allowed inside MULTI")));
}

#[test]
fn reader_that_has_lost_its_permission_gets_no_samples() {
    let (node, mut writer) = start();
    write(&mut writer, &["ACL SETUSER viewer on >secret ~* +@all"]);
    let viewer = || {
        let mut client = node.client();
        client.ok("AUTH viewer secret");
        client
    };
    let mut woken = block(&node, viewer(), "TS.READ {s} - BLOCK 0 3");
    let mut unblocked = viewer();
    let id = unblocked.ask("CLIENT ID").string();
    let mut unblocked = block(&node, unblocked, "TS.READ {s} - BLOCK 0 9");
    write(&mut writer, &["ACL SETUSER viewer resetkeys", &format!("CLIENT UNBLOCK {id}"), "TS.ADD {s} 30 3"]);
    assert!(refusal(&mut woken).starts_with("NOPERM"));
    assert!(refusal(&mut unblocked).starts_with("NOPERM"));
}

#[test]
fn paused_slot_delays_a_timeout_only_briefly_and_reveals_nothing() {
    let (node, mut writer) = start();
    let mut reader = node.client();
    let id = reader.ask("CLIENT ID").string();
    let mut reader = block(&node, reader, "TS.READ {s} - BLOCK 0 9");
    let mut released = block(&node, node.client(), "TS.READ {s} - BLOCK 0 9");
    let (slot, lanes) = (Slot::of_key(b"s"), &node.core.engine.lanes);
    lanes.lock(lanes.of(slot)).set_access(slot, Access::Paused);
    write(&mut writer, &[&format!("CLIENT UNBLOCK {id}")]);
    assert_eq!(served(&mut reader), [0; 0]);
    blocking::release_all(&node.core.engine, &node.core.blocking, ReleaseReason::RoleChanged);
    assert!(refusal(&mut released).starts_with("UNBLOCKED"));
}
