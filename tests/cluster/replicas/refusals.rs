//! Refusals that the walk of the command table does not reach: those of a primary, and those that depend on
//! earlier commands.

use super::{Kind, await_link, reader, shard, two_nodes};
use capstan_tests::fleet::node_name;
use capstan_tests::process::{pause, process_tree, signal};
use capstan_tests::talk::{Talk, ask, key_in};
use capstan_tests::wait::until;
use rustix::process::Signal;

#[track_caller]
fn expect(talk: &mut Talk, line: &str, start: &str) {
    let reply = talk.ask(line);
    assert!(reply.starts_with(start), "{line}: {reply}");
}

#[test]
#[ignore = "slow"]
fn redirections_come_before_the_refusals_of_a_troubled_primary() {
    let (_fleet, nodes) = two_nodes(&[], &["--replicas", "0"]);
    let [here, there] = nodes.map(|node| node.port());
    let (own, leaving, foreign) = (key_in(0), key_in(1), key_in(16383));
    until("the node serves", || ask(here, &format!("SET {own} 1")) == "+OK");
    let open = |port, how: &str, other| {
        ask(port, &format!("CLUSTER SETSLOT 1 {how} {}", ask(other, "CLUSTER MYID"))) == "+OK"
    };
    until("the slot is importing", || open(there, "IMPORTING", here));
    until("the slot is migrating", || open(here, "MIGRATING", there));

    let mut talk = Talk::to(here);
    for (setting, refusal) in [("min-replicas-to-write", "-NOREPLICAS"), ("maxmemory", "-OOM")] {
        expect(&mut talk, &format!("CONFIG SET {setting} 1"), "+OK");
        until(refusal, || talk.ask(&format!("SET {own} 1")).starts_with(refusal));
        for in_multi in [false, true] {
            if in_multi {
                expect(&mut talk, "MULTI", "+OK");
            }
            expect(&mut talk, &format!("MSET {own} 1 {foreign} 1"), "-CROSSSLOT");
            expect(&mut talk, &format!("SET {foreign} 1"), "-MOVED 16383");
            expect(&mut talk, &format!("SET {leaving} 1"), "-ASK 1");
            expect(&mut talk, &format!("SET {own} 1"), refusal);
        }
        expect(&mut talk, "EXEC", "-EXECABORT");
    }

    let mut subscriber = Talk::to(here);
    expect(&mut subscriber, "SUBSCRIBE news", "*3 subscribe");
    expect(&mut subscriber, &format!("GET {foreign}"), "-MOVED 16383");
    expect(&mut subscriber, &format!("SET {own} 1"), "-OOM");
    expect(&mut subscriber, &format!("GET {own}"), "-ERR Can't execute 'get'");

    expect(&mut talk, "MULTI", "+OK");
    expect(&mut talk, &format!("DEL {foreign}"), "-MOVED 16383");
    expect(&mut talk, "DISCARD", "+OK");
    expect(&mut talk, "CLUSTER DELSLOTS 2", "+OK");
    expect(&mut talk, &format!("SET {} 1", key_in(2)), "-CLUSTERDOWN");
}

#[test]
#[ignore = "slow"]
fn replicated_write_aborts_a_transaction_that_watches_its_key() {
    for kind in [Kind::Plain, Kind::Cluster] {
        let (_fleet, [primary, replica]) = shard(kind);
        let mut talk = Talk(reader(kind, replica));
        expect(&mut talk, "WATCH key", "+OK");
        assert_eq!(ask(primary.port(), "SET key new"), "+OK");
        until("the write arrives", || talk.ask("GET key") == "new");
        for reply in ["*-1", "*1 new"] {
            expect(&mut talk, "MULTI", "+OK");
            expect(&mut talk, "GET key", "+QUEUED");
            expect(&mut talk, "EXEC", reply);
            expect(&mut talk, "WATCH key", "+OK");
        }
    }
}

#[test]
#[ignore = "slow"]
fn replica_refuses_stale_reads_only_while_its_link_is_down() {
    let (fleet, [primary, replica]) = shard(Kind::Plain);
    let (mut talk, mut queued) = (Talk::to(replica.port()), Talk::to(replica.port()));
    for node in [primary, replica] {
        assert_eq!(ask(node.port(), "CONFIG SET slave-serve-stale-data no"), "+OK");
    }
    assert_eq!(ask(primary.port(), "SET key value"), "+OK");
    until("the write arrives", || talk.ask("GET key") == "value");
    expect(&mut queued, "MULTI", "+OK");
    expect(&mut queued, "GET key", "+QUEUED");

    // The link times out long before the primary's lease.
    let processes = process_tree(fleet.running[&node_name(primary.port())].pid());
    processes.iter().for_each(|pid| pause(*pid));
    await_link(replica, "down");
    let replies = [talk.ask("GET key"), queued.ask("EXEC")];
    processes.iter().for_each(|pid| signal(*pid, Signal::CONT));
    assert!(replies[0].starts_with("-MASTERDOWN Link with MASTER is down"), "{replies:?}");
    assert!(replies[1].starts_with("-EXECABORT Transaction discarded because of: MASTERDOWN"), "{replies:?}");
    until("reads work again", || talk.ask("GET key") == "value");
}
