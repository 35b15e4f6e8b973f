//! Tests of CLIENT PAUSE: which commands wait, which continue, and what happens to a paused client.

use crate::wire::{Client, Node, Parts, Value, wait_until};

/// A pause far longer than any test.
const PAUSE_WRITES: &str = "CLIENT PAUSE 600000 WRITE";

fn await_paused(admin: &mut Client, count: u32) {
    wait_until("clients are paused", || admin.info_field("blocked_clients") == count.to_string());
}

#[test]
fn a_pipeline_stops_at_its_first_write_and_goes_on_in_order() {
    let node = Node::start(&[]);
    let (mut admin, mut writer, mut flusher) = (node.client(), node.client(), node.client());
    admin.ok(PAUSE_WRITES);
    writer.0.send(b"PING\r\nINCR n\r\nGET n\r\n").expect("sent");
    flusher.ok("SELECT 1");
    flusher.send("FLUSHDB");
    assert_eq!(writer.read().expect("a reply").string(), "PONG");
    await_paused(&mut admin, 2);
    writer.send("INCR n");
    assert_eq!(admin.info_field("paused_actions"), "write");
    assert_eq!(admin.ask("EXISTS n").string(), "0");
    admin.ok("CLIENT UNPAUSE");
    assert_eq!([(); 3].map(|()| writer.read().expect("a reply").string()), ["1", "1", "2"]);
    assert_eq!(flusher.read(), Ok(Value::Simple("OK".into())));
    assert_eq!(admin.info_field("paused_reason"), "none");
    assert_eq!(admin.info_field("blocked_clients"), "0");
}

#[test]
fn a_pause_of_all_commands_lasts_until_its_deadline() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("SET k v PX 200");
    client.ok("CLIENT PAUSE 250");
    assert_eq!(client.ask("EXISTS k").string(), "0", "the read ran after the key had expired");
}

#[test]
fn the_write_of_a_client_that_leaves_or_is_killed_never_runs() {
    let node = Node::start(&[]);
    let (mut admin, mut leaver, mut victim) = (node.client(), node.client(), node.client());
    let id = victim.ask("CLIENT ID").string();
    admin.ok(PAUSE_WRITES);
    leaver.send("SET a 1");
    victim.send("SET b 1");
    await_paused(&mut admin, 2);
    drop(leaver);
    admin.ask(&format!("CLIENT KILL ID {id}"));
    wait_until("both are gone", || admin.info_field("connected_clients") == "1");
    admin.ok("CLIENT UNPAUSE");
    assert_eq!(admin.ask("EXISTS a b").string(), "0");
    assert_eq!(admin.info_field("blocked_clients"), "0");
}

#[test]
fn an_expired_key_is_hidden_but_not_deleted_during_a_pause() {
    let node = Node::start(&[]);
    let mut client = node.client();
    for command in ["MULTI", "SET k v PX 1", "SET later v PX 350", PAUSE_WRITES, "EXEC"] {
        client.ask(command);
    }
    // The expiry sweep runs several times meanwhile.
    wait_until("both keys have expired", || client.ask("EXISTS k later").string() == "0");
    assert_eq!(client.info_field("expired_keys"), "0");
    client.ok("CLIENT UNPAUSE");
    wait_until("the sweep deletes them", || client.info_field("expired_keys") == "2");
}

#[test]
fn a_node_stops_although_clients_are_paused() {
    let mut node = Node::start(&[]);
    let (mut admin, mut writer) = (node.client(), node.client());
    admin.ok(PAUSE_WRITES);
    writer.send("SET k v");
    await_paused(&mut admin, 1);
    node.stop().expect("a clean stop");
    assert!(writer.read().is_err(), "the write has no reply");
}
