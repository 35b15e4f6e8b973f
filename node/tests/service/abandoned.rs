//! Tests that a command which waits in a gap of the lease, or in a pause of its slot, runs only if its client
//! is still connected afterwards.

use crate::wire::{Client, Node, Parts, Value, wait_until};
use capstan_node::store::Access;
use capstan_node::view::slot_pause::PauseUntil;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, ShardEpoch};
use capstan_proto::slot::Slot;
use capstan_testkit::wire::encode;
use std::io::Write;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A limit for waiting that no test reaches.
const LONG: Duration = Duration::from_secs(3600);
const HANDED_OVER: PauseUntil = PauseUntil::HandedOver(AttemptId(1));
const QUERY_LIMIT: [(&str, &str); 1] = [("client-query-buffer-limit", "1mb")];

/// A reason for which a node makes commands wait.
#[derive(Debug, Clone, Copy)]
enum Wait {
    Gap,
    Pause,
}

impl Wait {
    const ALL: [Self; 2] = [Self::Gap, Self::Pause];

    fn begin(self, node: &Node) {
        let (engine, now) = (&node.core.engine, node.core.engine.now());
        match self {
            Self::Gap => {
                engine.serving.set_wait_max(LONG);
                engine.serving.set_lease(ShardEpoch(0), BootInstant(0), now);
            }
            Self::Pause => {
                engine.pauses.begin(now, LONG, HANDED_OVER);
                engine.lanes.set_access(|_| Access::Paused);
            }
        }
    }

    fn end(self, node: &Node) {
        let engine = &node.core.engine;
        match self {
            Self::Gap => engine.serving.set_lease(ShardEpoch(0), BootInstant(u64::MAX), engine.now()),
            Self::Pause => {
                engine.lanes.set_access(|_| Access::Mine);
                engine.pauses.end(HANDED_OVER);
            }
        }
    }
}

/// Sends inline commands, and waits until the node has tried the first. They follow a PING, whose reply is
/// sent when the node stops at the next command.
fn send_waiting(client: &mut Client, commands: &str) {
    client.0.send(format!("PING\n{commands}\n").as_bytes()).expect("sent");
    assert_eq!(client.read().expect("a reply").string(), "PONG");
}

fn wait_for_clients(node: &Node, count: u32) {
    wait_until("the other clients are gone", || node.core.clients.count() == count);
}

#[test]
fn waiting_commands_are_dropped_when_their_client_disconnects() {
    for wait in Wait::ALL {
        let node = Node::start(&[]);
        let mut admin = node.client();
        admin.ask("RPUSH jobs job");
        wait.begin(&node);
        for commands in [
            "SET a 1\nSET b 1",
            "BLPOP jobs 0",
            "EVAL redis.call([[SET]],KEYS[1],1) 1 a",
            "SORT jobs ALPHA STORE a",
        ] {
            for linger in [None, Some(Duration::ZERO)] {
                let mut client = node.client();
                send_waiting(&mut client, commands);
                // With a linger time of zero, closing resets the connection.
                socket2::SockRef::from(&client.0.stream).set_linger(linger).expect("an open socket");
            }
        }
        wait_for_clients(&node, 1);
        wait.end(&node);
        assert_eq!([admin.ask("EXISTS a b"), admin.ask("LLEN jobs")], [0, 1].map(Value::Integer), "{wait:?}");
    }
}

#[test]
fn waiting_exec_is_dropped_when_its_client_is_killed() {
    for wait in Wait::ALL {
        let node = Node::start(&[]);
        let (mut admin, mut victim) = (node.client(), node.client());
        let id = victim.ask("CLIENT ID").string();
        victim.ok("MULTI");
        victim.ask("SET a 1");
        wait.begin(&node);
        victim.send("EXEC");
        wait_until("EXEC waits", || admin.ask("CLIENT LIST").string().contains("cmd=exec"));
        admin.ask(&format!("CLIENT KILL ID {id}"));
        wait_for_clients(&node, 1);
        wait.end(&node);
        assert_eq!(admin.ask("EXISTS a"), Value::Integer(0), "{wait:?}");
    }
}

#[test]
fn clients_that_leave_just_before_a_gap_ends_change_nothing() {
    let node = Node::start(&[]);
    let mut pusher = node.client();
    for round in 1..=20 {
        let (mut writer, mut consumer) = (node.client(), node.client());
        consumer.send(&format!("BLPOP jobs{round} 0"));
        wait_until("the consumer is blocked", || node.core.blocking.count() == 1);
        Wait::Gap.begin(&node);
        send_waiting(&mut pusher, &format!("RPUSH jobs{round} job"));
        send_waiting(&mut writer, "SET a 1");
        drop((writer, consumer));
        Wait::Gap.end(&node);
        assert_eq!(pusher.read(), Ok(Value::Integer(1)));
        wait_for_clients(&node, 1);
        assert_eq!(pusher.ask(&format!("LLEN jobs{round}")), Value::Integer(1));
        assert_eq!(pusher.ask("EXISTS a"), Value::Integer(0));
    }
}

fn large_append() -> Vec<u8> {
    encode(&["APPEND", "a", &"x".repeat(1000)])
}

#[test]
fn pipeline_is_dropped_when_its_end_of_stream_is_behind_full_sockets() {
    for wait in Wait::ALL {
        let node = Node::start(&QUERY_LIMIT);
        let (mut admin, mut client) = (node.client(), node.client());
        wait.begin(&node);
        send_waiting(&mut client, "SET a 1");
        let commands = large_append().repeat(1100);
        client.0.send(&commands).expect("the node reads ahead");
        wait_until("the node has stopped reading", || node.core.engine.stats.bytes_in.load(SeqCst) > 1 << 20);
        client.0.stream.set_write_timeout(Some(Duration::from_millis(200))).expect("an open socket");
        while client.0.stream.write_all(&commands).is_ok() {
            // Fill the buffers of both sockets.
        }
        drop(client);
        wait.end(&node);
        wait_for_clients(&node, 1);
        assert_eq!(admin.ask("EXISTS a"), Value::Integer(0), "{wait:?}");
    }
}

#[test]
fn pipeline_beyond_the_query_buffer_limit_is_only_delayed() {
    const COMMANDS: usize = 3000;
    for wait in Wait::ALL {
        let node = Node::start(&QUERY_LIMIT);
        let mut client = node.client();
        wait.begin(&node);
        let mut socket = client.0.stream.try_clone().expect("an open socket");
        let sender = std::thread::spawn(move || socket.write_all(&large_append().repeat(COMMANDS)));
        wait_until("the node has stopped reading", || node.core.engine.stats.bytes_in.load(SeqCst) > 1 << 20);
        wait.end(&node);
        for count in 1..=COMMANDS {
            assert_eq!(client.read(), Ok(Value::Integer(1000 * count as i64)), "{wait:?}");
        }
        sender.join().expect("no panic").expect("sent");
    }
}

/// Returns a client whose script has run under the lease, and whose reply waits in a gap.
fn client_with_withheld_reply(node: &Node) -> Client {
    const SCRIPT: &str = "redis.call('SET','ran',1) redis.call('PUBLISH','began',1) while redis.call('PUBLISH','end',1)==0 do end";
    let (mut client, mut subscriber) = (node.client(), node.client());
    subscriber.ask("SUBSCRIBE began");
    client.0.send(&encode(&["EVAL", SCRIPT, "1", "ran"])).expect("sent");
    subscriber.read().expect("a message");
    Wait::Gap.begin(node);
    subscriber.ask("SUBSCRIBE end");
    wait_until("the reply is withheld", || {
        let clients = node.core.clients.list();
        clients.iter().any(|it| !it.is_subscriber() && it.outbox().is_some_and(|outbox| outbox.waiting() > 0))
    });
    client
}

#[test]
fn command_behind_a_withheld_reply_is_dropped_when_its_client_disconnects() {
    let node = Node::start(&[]);
    let mut client = client_with_withheld_reply(&node);
    client.send("SET a 1");
    drop(client);
    Wait::Gap.end(&node);
    wait_for_clients(&node, 0);
    assert_eq!(["EXISTS ran", "EXISTS a"].map(|line| node.client().ask(line)), [1, 0].map(Value::Integer));
}

#[test]
fn client_whose_reply_is_withheld_is_not_idle() {
    let node = Node::start(&[]);
    let mut client = client_with_withheld_reply(&node);
    let mut idle = node.client();
    idle.ok("CONFIG SET timeout 1");
    assert!(idle.is_closed());
    Wait::Gap.end(&node);
    assert_eq!(client.read(), Ok(Value::Null));
}

#[test]
fn command_behind_a_slow_command_runs_although_its_client_has_disconnected() {
    let node = Node::start(&[]);
    let (lanes, mut client) = (&node.core.engine.lanes, node.client());
    client.ask("PING");
    Wait::Gap.begin(&node);
    Wait::Gap.end(&node);
    client.ask("PING");
    let held = lanes.lock_long(lanes.of(Slot::of_key(b"a")));
    send_waiting(&mut client, "SET a 1");
    drop(client);
    drop(held);
    wait_for_clients(&node, 0);
    assert_eq!(node.client().ask("GET a").string(), "1");
}
