//! Tests of blocking commands: which clients are served, in which order, and the other ways in which a wait
//! ends.

use crate::wire::{Client, Node, Parts, Value, wait_until};
use capstan_node::clients::blocking::{self, ReleaseReason};
use capstan_node::key::Key;
use capstan_node::store::object::{End, list};
use capstan_node::store::{Access, Change, Data, Locked};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::slot::Slot;

/// Sends a blocking command, and returns once the node has `waiting` blocked clients.
fn block(node: &Node, command: &str, waiting: usize) -> Client {
    let mut client = node.client();
    client.send(command);
    wait_until("blocked", || node.core.blocking.count() == waiting);
    client
}

#[test]
fn blocked_clients_are_served_in_arrival_order() {
    let node = Node::start(&[]);
    let mut waiting: Vec<Client> = (1..=5).map(|n| block(&node, "BLPOP list 0", n)).collect();
    // One command serves three of the clients, and later commands do not see the elements that they took.
    assert_eq!(node.client().ask("RPUSH list a b c"), Value::Integer(3));
    for (client, element) in waiting.iter_mut().zip(["a", "b", "c"]) {
        assert_eq!(client.read().expect("served").texts(), ["list", element]);
    }
    assert_eq!(node.client().ask("LLEN list"), Value::Integer(0));
    assert_eq!(node.client().ask("RPUSH list d e f"), Value::Integer(3));
    for (client, element) in waiting[3..].iter_mut().zip(["d", "e"]) {
        assert_eq!(client.read().expect("served").texts(), ["list", element]);
    }
    assert_eq!(node.client().ask("LRANGE list 0 -1").texts(), ["f"]);
    wait_until("nobody waits", || node.core.blocking.count() == 0);
}

#[test]
fn client_that_needs_a_longer_list_does_not_hold_up_others() {
    let node = Node::start(&[]);
    let mut exact = block(&node, "BLMOVEM list pairs LEFT RIGHT 0 EXACTLY 2 BULK", 1);
    let mut single = block(&node, "BLPOP list 0", 2);
    assert_eq!(node.client().ask("RPUSH list a"), Value::Integer(1));
    assert_eq!(single.read().expect("served").texts(), ["list", "a"]);
    assert_eq!(node.client().ask("RPUSH list b"), Value::Integer(1));
    assert_eq!(node.client().ask("RPUSH list c"), Value::Integer(2));
    assert_eq!(exact.read().expect("served").texts(), ["b", "c"]);
    assert_eq!(node.client().ask("LRANGE pairs 0 -1").texts(), ["b", "c"]);
}

#[test]
fn disconnected_client_consumes_no_element() {
    let node = Node::start(&[]);
    let gone = block(&node, "BLPOP list 0", 1);
    drop(gone);
    wait_until("its wait has ended", || node.core.blocking.count() == 0);
    let mut waiting = block(&node, "BRPOP list 0", 1);
    assert_eq!(node.client().ask("RPUSH list a"), Value::Integer(1));
    assert_eq!(waiting.read().expect("served").texts(), ["list", "a"]);
}

#[test]
fn client_that_disconnects_during_wait_is_removed() {
    let node = Node::start(&[]);
    for command in ["WAIT 1 0", "WAITAOF 0 1 0"] {
        let mut gone = node.client();
        gone.send(command);
        wait_until("it is connected", || node.core.clients.count() == 1);
        drop(gone);
        wait_until("its connection has ended", || node.core.clients.count() == 0);
    }
}

#[test]
fn disconnected_client_with_a_long_pipeline_consumes_no_element() {
    let node = Node::start(&[]);
    for behind in [70_000, 3_000_000] {
        let mut gone = block(&node, "BLPOP list 0", 1);
        gone.0.send(&b"SET k v\n".repeat(behind / 8)).expect("it is taken");
        drop(gone);
        wait_until("its wait has ended", || node.core.blocking.count() == 0);
        assert_eq!(node.client().ask("RPUSH list a"), Value::Integer(1));
        assert_eq!(node.client().ask("LPOP list").string(), "a");
        assert_eq!(node.client().ask("EXISTS k"), Value::Integer(0), "nothing behind it is executed");
    }
}

#[test]
fn element_pushed_while_the_blocked_client_disconnects_is_kept() {
    let node = Node::start(&[]);
    let (slot, lanes) = (Slot::of_key(b"list"), &node.core.engine.lanes);
    let gone = block(&node, "BLPOP list 0", 1);
    let held = lanes.lock_long(lanes.of(slot));
    drop(gone);
    wait_until("its wait has ended", || node.core.blocking.count() == 0);
    // A command that locked the lane before the client disconnected still finds the client in the queue.
    let mut data = Data::new(lanes, Locked::One(held), 0, UnixMs(0));
    let key = Key { bytes: b"list", slot, hash: lanes.hash(b"list") };
    data.apply(key, Change::List(list::Change::Push { end: End::Left, value: b"a" }));
    assert!(data.has_ready());
    let _ = blocking::serve(&node.core.engine, node.core.engine.serving.tenure(BootInstant(0)), data);
    assert_eq!(node.client().ask("LPOP list").string(), "a");
}

#[test]
fn blocked_client_is_closed_at_the_query_buffer_limit() {
    let node = Node::start(&[("client-query-buffer-limit", "1mb")]);
    let mut waiting = block(&node, "BLPOP list 0", 1);
    let piece = b"SET k v\n".repeat(8192);
    // It may be closed before everything is sent.
    let _ = (0..64).try_for_each(|_| waiting.0.send(&piece));
    assert!(waiting.is_closed());
    wait_until("its wait has ended", || node.core.blocking.count() == 0);
    assert_eq!(node.client().info_field("client_query_buffer_limit_disconnections"), "1");
}

#[test]
fn commands_pipelined_behind_a_blocked_one_run_after_it() {
    let node = Node::start(&[]);
    let mut waiting = block(&node, "BLPOP list 0", 1);
    waiting.send("SET k v");
    waiting.send("GET k");
    assert_eq!(node.client().ask("EXISTS k"), Value::Integer(0));
    node.client().ask("LPUSH list a");
    assert_eq!(waiting.read().expect("served").texts(), ["list", "a"]);
    assert_eq!(waiting.read(), Ok(Value::Simple("OK".into())));
    assert_eq!(waiting.read().expect("an answer").string(), "v");
}

#[test]
fn one_push_serves_a_chain_of_blocked_moves() {
    // The keys are in different slots, and probably in different lanes. A standalone node still serves the
    // whole chain.
    let node = Node::start(&[]);
    let mut last = block(&node, "BLPOP c 0", 1);
    let mut second = block(&node, "BLMOVE b c LEFT RIGHT 0", 2);
    let mut first = block(&node, "BRPOPLPUSH a b 0", 3);
    assert_eq!(node.client().ask("RPUSH a x"), Value::Integer(1));
    assert_eq!(first.read().expect("served").string(), "x");
    assert_eq!(second.read().expect("served").string(), "x");
    assert_eq!(last.read().expect("served").texts(), ["c", "x"]);
    assert_eq!(node.client().ask("EXISTS a b c"), Value::Integer(0));
}

#[test]
fn transaction_never_blocks_and_serves_blocked_clients_at_its_end() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("MULTI");
    client.ask("BLPOP {t}list 0");
    client.ask("BLMOVE {t}list {t}other LEFT LEFT 0");
    client.ask("BZPOPMIN {t}zset 0");
    assert_eq!(client.ask("EXEC"), Value::Array(vec![Value::Null, Value::Null, Value::Null]));
    let mut waiting = block(&node, "BLPOP {t}list 0", 1);
    client.ok("MULTI");
    client.ask("RPUSH {t}list a b");
    client.ask("LPOP {t}list");
    assert_eq!(client.ask("EXEC").list()[1].string(), "a");
    assert_eq!(waiting.read().expect("served").texts(), ["{t}list", "b"]);
}

#[test]
fn value_of_another_type_leaves_clients_blocked() {
    let node = Node::start(&[]);
    let mut list = block(&node, "BLPOP k 0", 1);
    let mut zset = block(&node, "BZPOPMIN k 0", 2);
    node.client().ask("SET k v");
    node.client().ask("DEL k");
    assert_eq!(node.client().ask("ZADD k 1.5 m"), Value::Integer(1));
    assert_eq!(zset.read().expect("served").texts(), ["k", "m", "1.5"]);
    assert_eq!(node.client().ask("RPUSH k a"), Value::Integer(1));
    assert_eq!(list.read().expect("served").texts(), ["k", "a"]);
}

#[test]
fn rename_copy_and_swapdb_serve_blocked_clients() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let mut waiting = block(&node, "BLPOP {t}k 0", 1);
    client.ask("RPUSH {t}other a");
    client.ok("RENAME {t}other {t}k");
    assert_eq!(waiting.read().expect("served").texts(), ["{t}k", "a"]);
    let mut waiting = block(&node, "BLPOP k 0", 1);
    client.ok("SELECT 1");
    client.ask("RPUSH k b");
    client.ok("SWAPDB 0 1");
    assert_eq!(waiting.read().expect("served").texts(), ["k", "b"]);
}

#[test]
fn timeout_and_client_unblock_end_a_wait() {
    let node = Node::start(&[]);
    let mut client = node.client();
    assert_eq!(client.ask("BLPOP nokey 0.01"), Value::Null);
    assert_eq!(client.ask("BLMOVE nokey other LEFT LEFT 0.01"), Value::Null);
    for (how, answer) in [
        ("", Value::Null),
        ("TIMEOUT", Value::Null),
        ("ERROR", Value::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())),
    ] {
        let mut waiting = node.client();
        let id = waiting.ask("CLIENT ID").string();
        waiting.send("BLPOP nokey 0");
        wait_until("blocked", || node.core.blocking.count() == 1);
        assert_eq!(client.info_field("blocked_clients"), "1");
        wait_until("it is listed as blocked", || {
            let list = client.ask("CLIENT LIST").string();
            list.lines().any(|line| line.starts_with(&format!("id={id} ")) && line.contains(" flags=b "))
        });
        assert_eq!(client.ask(&format!("CLIENT UNBLOCK {id} {how}")), Value::Integer(1));
        assert_eq!(waiting.read(), Ok(answer));
        assert_eq!(client.ask(&format!("CLIENT UNBLOCK {id}")), Value::Integer(0));
        wait_until("nobody waits", || node.core.blocking.count() == 0);
    }
    // With no client blocked any more, the element stays in the list.
    client.ask("RPUSH nokey a");
    assert_eq!(client.ask("LLEN nokey"), Value::Integer(1));
}

#[test]
fn client_kill_and_shutdown_end_a_wait() {
    let mut node = Node::start(&[]);
    let mut waiting = node.client();
    let id = waiting.ask("CLIENT ID").string();
    waiting.send("BLPOP nokey 0");
    wait_until("blocked", || node.core.blocking.count() == 1);
    assert_eq!(node.client().ask(&format!("CLIENT KILL ID {id}")), Value::Integer(1));
    assert!(waiting.is_closed());
    wait_until("nobody waits", || node.core.blocking.count() == 0);
    let mut waiting = block(&node, "BLPOP nokey 0", 1);
    node.stop().expect("a clean end, though somebody waits");
    assert!(waiting.is_closed());
}

#[test]
fn role_change_or_slot_move_unblocks_clients() {
    let node = Node::start(&[]);
    let mut stays = block(&node, "BLPOP stays 0", 1);
    let mut leaves = block(&node, "BLPOP leaves 0", 2);
    let gone = Slot::of_key(b"leaves");
    node.core.engine.lanes.lock(node.core.engine.lanes.of(gone)).set_access(gone, Access::Elsewhere);
    // A slot that is paused for a hand-over may still stay on this node.
    let stays_here = Slot::of_key(b"stays");
    node.core.engine.lanes.lock(node.core.engine.lanes.of(stays_here)).set_access(stays_here, Access::Paused);
    blocking::release_all(&node.core.engine, &node.core.blocking, ReleaseReason::SlotsLeft);
    assert!(matches!(leaves.read(), Ok(Value::Error(_))), "the way to the slot's owner");
    assert_eq!(node.core.blocking.count(), 1);
    blocking::release_all(&node.core.engine, &node.core.blocking, ReleaseReason::RoleChanged);
    let text = stays.read().expect("an answer").error().expect("an error");
    assert!(text.starts_with("UNBLOCKED force unblock from blocking operation"), "{text}");
}

#[test]
fn concurrent_pushes_and_pops_lose_and_duplicate_nothing() {
    const EACH: usize = 200;
    let node = Node::start(&[]);
    let address = node.address;
    let takers: Vec<_> = (0..4)
        .map(|_| {
            std::thread::spawn(move || {
                let mut client = Client::connect(address);
                (0..EACH).map(|_| client.ask("BLPOP a b 0").texts()[1].clone()).collect::<Vec<_>>()
            })
        })
        .collect();
    let pushers: Vec<_> = (0..4)
        .map(|n| {
            std::thread::spawn(move || {
                let mut client = Client::connect(address);
                for i in 0..EACH {
                    client.ask(&format!("RPUSH {} {n}:{i}", if i.is_multiple_of(2) { "a" } else { "b" }));
                }
            })
        })
        .collect();
    pushers.into_iter().for_each(|pusher| pusher.join().expect("no panic"));
    let mut taken: Vec<String> =
        takers.into_iter().flat_map(|taker| taker.join().expect("no panic")).collect();
    let all = taken.len();
    taken.sort();
    taken.dedup();
    assert_eq!((all, taken.len()), (4 * EACH, 4 * EACH));
    assert_eq!(node.client().ask("DBSIZE"), Value::Integer(0));
}

#[test]
fn reply_skip_applies_to_a_blocking_command() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.send("CLIENT REPLY SKIP");
    client.send("BLPOP list 0");
    wait_until("blocked", || node.core.blocking.count() == 1);
    node.client().ask("RPUSH list a");
    assert_eq!(client.ask("PING shown").string(), "shown");
}
