//! Pub/sub on one node: everything that each connection receives is compared with Redis, and limits and
//! counters are checked.

use crate::pair::{Both, Pair, Protocol};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, encode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A token that no other reply contains.
const BARRIER: &str = "end-of-step";

/// Sends commands, separated by `;`, as one pipeline. Compares all that each server sends up to a PING behind
/// them.
fn step(both: &mut Both, lines: &str) {
    for line in lines.split(';').filter(|line| !line.is_empty()) {
        both.write(&line.split(' ').collect::<Vec<_>>());
    }
    both.write(&["PING", BARRIER]);
    loop {
        let replies = both.read(lines);
        let (redis, capstan) = (replies.redis.escape_ascii().to_string(), replies.capstan.escape_ascii());
        assert_eq!(redis, capstan.to_string(), "Redis is on the left: {lines}");
        if redis.contains(BARRIER) {
            return;
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn subscribers_receive_what_they_do_from_redis() {
    let pair = Pair::start(&[]);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let (mut subscriber, mut publisher) = (pair.connect(protocol), pair.connect(protocol));
        for (subscribing, publishing) in [
            ("UNSUBSCRIBE;PUNSUBSCRIBE;SUNSUBSCRIBE;UNSUBSCRIBE a b", "PUBLISH a nobody;PUBSUB CHANNELS"),
            (
                "SUBSCRIBE a b a;PSUBSCRIBE [ab]*;SSUBSCRIBE a",
                "PUBLISH a 1;SPUBLISH a 2;PUBLISH b \r\n;PUBLISH bc ",
            ),
            ("PING;PING x;PING x y;SUBSCRIBE;NOSUCH", "PUBSUB NUMSUB a c;PUBSUB NUMSUB;PUBSUB NUMPAT"),
            (
                "GET a;CLIENT GETNAME;SELECT 0",
                "PUBSUB CHANNELS b*;PUBSUB SHARDCHANNELS;PUBSUB SHARDNUMSUB a b",
            ),
            ("UNSUBSCRIBE a c", "PUBSUB CHANNELS a b;PUBSUB NUMPAT x;PUBSUB NO;PUBSUB;PUBLISH a"),
            ("", "MULTI;SET k v;PUBLISH b 1;SPUBLISH a 2;PUBLISH b 3;EXEC;MULTI;PUBLISH b 4;DISCARD"),
            ("", "EVAL return{redis.call('publish','b',1),redis.call('spublish','a',2)} 0"),
            ("EVAL return{redis.call('ping'),redis.call('pubsub','numsub','b')} 0", ""),
            ("UNSUBSCRIBE;UNSUBSCRIBE;PUNSUBSCRIBE x", "PUBLISH b 5;COMMAND GETKEYS SPUBLISH a b"),
            ("PUNSUBSCRIBE;GET k;SUNSUBSCRIBE;GET k", "PUBLISH b 6;SPUBLISH a 7"),
            ("MULTI;SUBSCRIBE a;SSUBSCRIBE a;PING;EXEC", "PUBLISH a 8;SPUBLISH a 9"),
            ("PSUBSCRIBE *;RESET;GET k", "PUBLISH a 10;PUBSUB NUMPAT"),
        ] {
            step(&mut subscriber, subscribing);
            step(&mut publisher, publishing);
        }
        step(&mut subscriber, "");
    }
}

#[test]
#[ignore = "needs Redis"]
fn random_subscriptions_and_messages_match_redis() {
    let pair = Pair::start(&[]);
    let given = std::env::var("COMPAT_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or_else(|| RealRandom.u64());
    println!("replay: COMPAT_SEED={seed} tests/second-tier suites pubsub::random");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut draw = |below: usize| rng.random_range(0..below);
    let mut publisher = pair.connect(Protocol::Resp2);
    let mut subscribers = [Protocol::Resp2, Protocol::Resp3, Protocol::Resp2].map(|it| pair.connect(it));
    for number in 0..600 {
        // No two patterns match one channel: the order of their messages would be that of a hash table.
        let name = format!("{}{}", ["a", "b", "c"][draw(3)], draw(2));
        let pattern = format!("{}?", &name[..1]);
        let subscriber = &mut subscribers[draw(3)];
        match draw(12) {
            0 => step(subscriber, &format!("SUBSCRIBE {name} b0")),
            1 => step(subscriber, &format!("UNSUBSCRIBE {name} b1")),
            2 => step(subscriber, &format!("PSUBSCRIBE {pattern}")),
            3 => step(subscriber, &format!("PUNSUBSCRIBE {pattern}")),
            4 => step(subscriber, &format!("SSUBSCRIBE {name}")),
            5 => step(subscriber, &format!("SUNSUBSCRIBE {name}")),
            6 => {
                step(&mut publisher, &format!("PUBSUB NUMSUB {name};PUBSUB SHARDNUMSUB {name};PUBSUB NUMPAT"))
            }
            7 => step(subscriber, "GET nokey"),
            8 => step(&mut publisher, &format!("PUBLISH {name} {}", "x".repeat(draw(40_000)))),
            _ => step(&mut publisher, &format!("PUBLISH {name} {number};SPUBLISH {name} {number}")),
        }
    }
    subscribers.iter_mut().for_each(|subscriber| step(subscriber, ""));
}

fn node() -> Server {
    capstan_node(&[]).expect("a Capstan node starts")
}

/// A connection that has sent these commands and read one reply to each.
fn client(node: &Server, lines: &[&str]) -> Wire {
    let mut wire = node.connect().expect("the node accepts");
    lines.iter().for_each(|line| _ = tell(&mut wire, line));
    wire
}

fn tell(wire: &mut Wire, line: &str) -> String {
    wire.tell(line).expect("a reply")
}

/// The next reply or push, with blanks for line ends.
fn next(wire: &mut Wire) -> String {
    String::from_utf8_lossy(&wire.reply().expect("a reply")).replace("\r\n", " ")
}

fn info(wire: &mut Wire, field: &str) -> u64 {
    let text = tell(wire, "INFO");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("INFO has no {field}"))
}

#[test]
fn a_message_follows_the_reply_of_the_command_during_which_it_came() {
    let node = node();
    let mut wire = client(&node, &["HELLO 3", "SUBSCRIBE a"]);
    let message = |text: &str| format!(">3 $7 message $1 a $1 {text} ");
    wire.send(b"PUBLISH a 1\r\nMULTI\r\nPUBLISH a 2\r\nECHO x\r\nEXEC\r\n").expect("sent");
    for wanted in [":1 ", &message("1"), "+OK ", "+QUEUED ", "+QUEUED ", "*2 :1 $1 x ", &message("2")] {
        assert_eq!(next(&mut wire), wanted);
    }
    wire.send(b"CLIENT REPLY OFF\r\nPUBLISH a 3\r\nCLIENT REPLY ON\r\nBLPOP list 0\r\n").expect("sent");
    assert_eq!([next(&mut wire), next(&mut wire)], [&message("3"), "+OK "]);
    let mut other = client(&node, &[]);
    until("the subscriber is blocked", || info(&mut other, "blocked_clients") == 1);
    tell(&mut other, "PUBLISH a 4");
    assert_eq!(next(&mut wire), message("4"));
    tell(&mut other, "RPUSH list x");
    assert_eq!(next(&mut wire), "*2 $4 list $1 x ");
    tell(&mut wire, "HELLO 2");
    tell(&mut other, "PUBLISH a 5");
    assert_eq!(next(&mut wire), message("5").replace('>', "*"));
    assert_eq!(tell(&mut wire, "QUIT"), "+OK");
    assert!(wire.reply().is_err());
}

#[test]
fn messages_stay_between_the_confirmations_while_publishers_run() {
    let node = node();
    let done = std::sync::atomic::AtomicBool::new(false);
    let batch = encode(&["PUBLISH", "a", "x"]).repeat(20);
    let faults: Vec<String> = std::thread::scope(|scope| {
        for mut publisher in [client(&node, &[]), client(&node, &[])] {
            let (done, batch) = (&done, &batch);
            scope.spawn(move || {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    publisher.send(batch).expect("sent");
                    (0..20).for_each(|_| _ = next(&mut publisher));
                }
            });
        }
        let subscribing = scope.spawn(|| {
            let mut wire = client(&node, &[]);
            let rounds = (0..100).filter_map(|round| {
                let first = tell(&mut wire, "SUBSCRIBE a");
                next(&mut wire);
                wire.send(if round % 2 == 0 { b"UNSUBSCRIBE\r\n" } else { b"RESET\r\n" }).expect("sent");
                while next(&mut wire).contains("message") {}
                let last = tell(&mut wire, "ECHO x");
                (!first.contains("subscribe") || last != "x").then(|| format!("{first} ... {last}"))
            });
            rounds.collect()
        });
        let faults = subscribing.join();
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        faults.expect("the subscriber is answered")
    });
    assert_eq!(faults, [""; 0]);
}

#[test]
fn a_subscriber_that_does_not_read_is_cut_off_and_the_others_miss_nothing() {
    let node = node();
    for limit in ["pubsub 1mb 0 0", "pubsub 0 1mb 0"] {
        let mut publisher = client(&node, &[]);
        assert_eq!(
            tell(&mut publisher, &format!("CONFIG SET client-output-buffer-limit \"{limit}\"")),
            "+OK"
        );
        let before = info(&mut publisher, "client_output_buffer_limit_disconnections");
        let (_deaf, mut reader) = (client(&node, &["SUBSCRIBE a"]), client(&node, &["SUBSCRIBE a"]));
        // Far more than the sockets hold.
        for number in 0..256 {
            let message = format!("{number:>60000}");
            publisher.ask(&["PUBLISH", "a", &message]).expect("the publisher does not wait");
            assert!(reader.reply().expect("a message").ends_with(format!("{message}\r\n").as_bytes()));
        }
        until("it is cut off", || info(&mut publisher, "pubsub_clients") == 1);
        until("it is counted", || {
            info(&mut publisher, "client_output_buffer_limit_disconnections") == before + 1
        });
        tell(&mut reader, "UNSUBSCRIBE");
    }
}

#[test]
fn a_subscriber_that_reads_late_gets_every_message_in_order() {
    let node = node();
    let (mut publisher, mut late) = (client(&node, &[]), client(&node, &["SUBSCRIBE a"]));
    let message = |number: u32| format!("{number:>40000}");
    let mut read = 0;
    for number in 0..600 {
        publisher.ask(&["PUBLISH", "a", &message(number)]).expect("a reply");
        while number >= 300 && read + 300 <= number || number == 599 && read < 600 {
            assert!(late.reply().expect("a message").ends_with(format!("{}\r\n", message(read)).as_bytes()));
            read += 1;
        }
    }
}

#[test]
fn subscribers_are_listed_killed_by_type_and_never_idle() {
    let node = node();
    let mut subscriber = client(&node, &["SUBSCRIBE a", "PSUBSCRIBE b", "PSUBSCRIBE c", "SSUBSCRIBE d"]);
    let (_idle, mut admin) = (client(&node, &["PING"]), client(&node, &[]));
    let listed = tell(&mut admin, "CLIENT LIST TYPE pubsub");
    assert!(listed.lines().count() == 1 && listed.contains(" flags=P db=0 sub=1 psub=2 ssub=1 "), "{listed}");
    assert!(!tell(&mut admin, "CLIENT LIST TYPE normal").contains("flags=P"));
    tell(&mut admin, "CONFIG SET timeout 1");
    until("the idle client is closed", || {
        capstan_tests::wire::tell(node.address(), "CLIENT LIST").is_ok_and(|list| !list.contains("cmd=ping"))
    });
    let mut admin = client(&node, &["CONFIG SET timeout 0"]);
    assert_eq!(tell(&mut admin, "PUBLISH a x"), ":1");
    assert!(next(&mut subscriber).contains("message"));
    assert_eq!(tell(&mut admin, "CLIENT KILL TYPE pubsub"), ":1");
    assert!(subscriber.reply().is_err());
}

#[test]
fn subscriptions_beyond_the_query_buffer_limit_are_refused() {
    let node = node();
    let mut wire = client(&node, &["CONFIG SET client-query-buffer-limit 1mb"]);
    let mut subscribe = |letter: &str| wire.ask(&["SUBSCRIBE", &letter.repeat(600_000)]).expect("a reply");
    assert!(subscribe("a").ends_with(b":1\r\n") && subscribe("a").ends_with(b":1\r\n"));
    assert_eq!(subscribe("b"), b"-ERR subscriptions exceed client-query-buffer-limit\r\n");
}

#[test]
#[ignore = "slow"]
fn counters_return_to_baseline_after_2000_clients_disconnect() {
    const FIELDS: [&str; 9] = [
        "connected_clients",
        "blocked_clients",
        "pubsub_clients",
        "pubsub_channels",
        "pubsub_patterns",
        "pubsubshard_channels",
        "tracking_clients",
        "tracking_total_keys",
        "tracking_total_items",
    ];
    // In waves, since a process may have no more than 1,024 descriptors.
    const WAVE: u64 = 500;
    let node = node();
    let mut admin = client(&node, &[]);
    for wave in 0..4 {
        let connect = |number| {
            let name = wave * WAVE + number;
            let mut wire = client(&node, &[]);
            let lines = format!(
                "HELLO 3\r\nCLIENT TRACKING ON\r\nGET k{name}\r\nSUBSCRIBE all c{name}\r\nPSUBSCRIBE p{name}*\r\nSSUBSCRIBE s{name}\r\nBLPOP l{name} 0\r\n"
            );
            wire.send(lines.as_bytes()).expect("sent");
            wire
        };
        let mut clients: Vec<Wire> = (0..WAVE).map(connect).collect();
        until("all are blocked", || info(&mut admin, "blocked_clients") == WAVE);
        let wanted = [WAVE + 1, WAVE, WAVE, WAVE + 1, WAVE, WAVE, WAVE, WAVE, WAVE];
        assert_eq!(FIELDS.map(|field| info(&mut admin, field)), wanted);
        assert_eq!(tell(&mut admin, "PUBLISH all x"), format!(":{WAVE}"));
        // One half closes after reading everything, the other resets its connections.
        for wire in clients.iter_mut().step_by(2) {
            while !next(wire).contains("message") {}
        }
        drop(clients);
        until("the counters are back", || {
            FIELDS.map(|field| info(&mut admin, field)) == [1, 0, 0, 0, 0, 0, 0, 0, 0]
        });
    }
}
