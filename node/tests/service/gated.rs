//! Tests of a node whose log has a reader: replies wait for the batcher, and clients notice no difference.

use crate::wire::{Node, Parts, Value, wait_until};
use capstan_node::log::{FollowerOut, Frame, LogWanted};
use capstan_node::store::effect::TextChange;
use capstan_node::store::object::list;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, Position, ShardEpoch, SpawnToken};
use capstan_proto::level::Level;
use std::io::{Read, Write};
use std::sync::atomic::Ordering::Relaxed;

fn logged() -> Node {
    let node = Node::start(&[]);
    node.core.engine.log.open_epoch(ShardEpoch(1));
    node.core.engine.serving.set_epoch(ShardEpoch(1));
    node.core.engine.log.set_wanted(LogWanted::Yes);
    // No replica or meta group responds here. Without this grant, a slow test would have its replies withheld
    // (rule `isolation-withholds-replies`).
    node.core.engine.log.record_grant(BootInstant(u64::MAX));
    node
}

fn frames(node: &Node) -> Vec<Frame> {
    node.core.engine.log.read_after(Position::default(), usize::MAX).expect("held")
}

#[test]
fn acknowledged_writes_are_logged_in_order_per_key() {
    let node = logged();
    let threads: Vec<_> = (0..8u64)
        .map(|writer| {
            let mut client = node.client();
            std::thread::spawn(move || {
                for i in 0..500u64 {
                    client.ok(&format!("SET {writer} {i}"));
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().expect("every write is answered"));
    let mut newest = vec![None; 8];
    for effect in frames(&node).iter().flat_map(Frame::entries) {
        let effect = effect.expect("was sealed here");
        let writer: usize = String::from_utf8_lossy(effect.key).parse().expect("a writer");
        let value = match effect.change {
            capstan_node::store::Change::Text(TextChange::Set { value, .. }) => {
                String::from_utf8_lossy(value).parse::<u64>().ok()
            }
            other => panic!("{other:?}"),
        };
        assert!(value == newest[writer].map_or(Some(0), |before: u64| Some(before + 1)), "{value:?}");
        newest[writer] = value;
    }
    assert_eq!(newest, vec![Some(499); 8]);
}

#[test]
fn long_pipeline_ending_in_quit_is_answered_completely_and_in_order() {
    let node = logged();
    let mut stream = node.client().0.stream;
    let mut request = Vec::new();
    let mut want = Vec::new();
    for i in 0..20_000u32 {
        request.extend_from_slice(format!("SET k{} {i}\r\nGET k{}\r\n", i % 7, i % 7).as_bytes());
        want.extend_from_slice(format!("+OK\r\n${}\r\n{i}\r\n", i.to_string().len()).as_bytes());
    }
    request.extend_from_slice(b"QUIT\r\n");
    want.extend_from_slice(b"+OK\r\n");
    let mut writing = stream.try_clone().expect("a socket");
    let writer = std::thread::spawn(move || writing.write_all(&request));
    let mut got = Vec::new();
    stream.read_to_end(&mut got).expect("replies, then the end");
    assert!(got == want, "{} bytes of {}", got.len(), want.len());
    writer.join().expect("no panic").expect("everything was read");
}

#[test]
fn slow_reader_has_bounded_pending_replies_and_receives_all() {
    let node = logged();
    let mut client = node.client();
    client.ok(&format!("SET big {}", "x".repeat(100_000)));
    let mut stream = node.client().0.stream;
    let rounds = 300usize;
    let mut writing = stream.try_clone().expect("a socket");
    let writer = std::thread::spawn(move || {
        (0..rounds).try_for_each(|i| writing.write_all(format!("SET a {i}\r\nGET big\r\n").as_bytes()))
    });
    // Other clients are served meanwhile.
    for _ in 0..100 {
        client.ok("SET b 1");
    }
    let mut got = vec![0; rounds * (5 + 9 + 100_000 + 2)];
    stream.read_exact(&mut got).expect("all replies");
    assert!(got.ends_with(b"xx\r\n"));
    writer.join().expect("no panic").expect("everything was read");
}

#[test]
fn a_node_that_stops_answers_what_it_has_executed() {
    let mut node = logged();
    let mut client = node.client();
    client.ok("SET a 1");
    node.stop().expect("a clean end");
}

#[test]
fn rename_of_a_large_value_is_one_short_log_entry() {
    let node = logged();
    node.core.engine.lanes.open_batch().raise_level(Level::NEWEST);
    let mut client = node.client();
    let members: String = (0..5000).map(|i| format!(" {i}")).collect();
    assert_eq!(client.ask(&format!("SADD {{t}}a{members}")), Value::Integer(5000));
    client.ok("RENAME {t}a {t}b");
    let all = frames(&node);
    let last = all.last().expect("its frame");
    assert!(last.entries().count() == 1 && last.body().len() < 100, "{} bytes", last.body().len());
    assert_eq!(client.ask("SCARD {t}b"), Value::Integer(5000));
}

#[test]
fn wait_is_answered_by_the_acknowledgement_of_a_replica() {
    let node = logged();
    let mut client = node.client();
    client.ok("SET a 1");
    assert_eq!(client.ask("WAIT 1 20"), Value::Integer(0));
    let incarnation = Incarnation { counter: 1, token: SpawnToken([0; 16]) };
    let follower =
        node.core.engine.log.follow(NodeId([1; 20]), incarnation, FollowerOut::new(tokio::io::sink()));
    let waiter = std::thread::spawn(move || client.ask("WAIT 1 0"));
    let mut other = node.client();
    wait_until("the client waits", || other.ask("PING").string() == "PONG");
    follower.acked(node.core.engine.log.last().batch.0, 0);
    assert_eq!(waiter.join().expect("answered"), Value::Integer(1));
}

#[test]
fn blocking_pop_replies_only_after_its_removal_is_logged() {
    let node = logged();
    let (mut waiting, mut pushing) = (node.client(), node.client());
    for round in 0..300 {
        waiting.send("BLPOP list 0");
        wait_until("blocked", || node.core.blocking.count() == 1);
        pushing.send(&format!("RPUSH list {round}"));
        assert_eq!(waiting.read().expect("served").texts(), ["list", &round.to_string()]);
        let all = frames(&node);
        let pops = all.iter().flat_map(Frame::entries).filter(|effect| {
            let change = effect.as_ref().expect("was sealed here").change;
            matches!(change, capstan_node::store::Change::List(list::Change::Pop { .. }))
        });
        assert_eq!(pops.count(), round + 1);
        assert_eq!(pushing.read(), Ok(Value::Integer(1)));
        wait_until("nobody waits", || node.core.blocking.count() == 0);
    }
}

#[test]
fn pipeline_behind_a_write_runs_no_faster_than_replies_are_read() {
    const READS: usize = 1000;
    let node = logged();
    let mut client = node.client();
    client.ok(&format!("SET big {}", "x".repeat(100_000)));
    let before = node.core.engine.stats.processed.load(Relaxed);
    let mut greedy = node.client().0.stream;
    greedy.write_all(format!("SET a 1\r\n{}", "GET big\r\n".repeat(READS)).as_bytes()).expect("sent");
    greedy.read_exact(&mut [0; 5]).expect("the answer of SET");
    let mut reply = vec![0; 9 + 100_000 + 2];
    for read in 1..=READS {
        greedy.read_exact(&mut reply).expect("a value");
        // The socket buffers on both sides hold a few megabytes, and the node half a megabyte.
        let executed = (node.core.engine.stats.processed.load(Relaxed) - before) as usize;
        assert!(executed < read + 200, "{executed} executed, {read} read");
    }
}
