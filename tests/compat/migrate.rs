//! MIGRATE between a Capstan node and a real Redis, in both directions, and between two Capstan nodes under
//! load.

use crate::files::fill;
use crate::pair::Pair;
use capstan_tests::process::{Server, capstan_node, on_path, redis_server, wait_until};
use capstan_tests::wire::{Wire, number};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// `MIGRATE host port key 0 20000`, and what else is said.
fn line(to: SocketAddr, key: &str, rest: &[&str]) -> Vec<String> {
    let (host, port) = (to.ip().to_string(), to.port().to_string());
    ["MIGRATE", &host, &port, key, "0", "20000"].iter().chain(rest).map(|word| (*word).to_owned()).collect()
}

fn say(wire: &mut Wire, words: &[&str]) -> String {
    String::from_utf8_lossy(&wire.ask(words).expect("a reply")).trim_end().to_owned()
}

#[test]
#[ignore = "needs Redis"]
fn values_of_every_type_go_from_redis_to_us_and_back() {
    let pair = Pair::start(&["--enable-debug-command", "yes"]);
    let mut keys = fill(&pair);
    let (mut redis, mut capstan) = pair.apart();
    assert_eq!(say(&mut capstan, &["FLUSHALL"]), "+OK");
    // Too long to be compressed here, and more than a step of the network.
    let noise: Vec<u8> = (0..9_000_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    redis.ask(&[&b"SET"[..], b"noise", &noise]).expect("room");
    keys.push("noise".to_owned());
    let digests: Vec<&str> =
        ["DEBUG", "DIGEST-VALUE"].into_iter().chain(keys.iter().map(|key| &**key)).collect();
    let before = say(&mut redis, &digests);
    let all: Vec<&str> = ["KEYS"].into_iter().chain(keys.iter().map(|key| &**key)).collect();
    let there = redis.ask(&line(pair.capstan_address(), "", &all)).expect("a reply");
    assert_eq!(there, b"+OK\r\n", "{}", String::from_utf8_lossy(&there));
    assert_eq!(say(&mut redis, &["DBSIZE"]), ":0");
    assert_eq!(say(&mut capstan, &["DBSIZE"]), format!(":{}", keys.len()));
    let left = number(&capstan.ask(&["PTTL", "brief"]).expect("a reply")).expect("a number");
    assert!((900_000..=1_000_000).contains(&left), "{left} ms");
    // One by one, as a tool does that imports, and then the rest.
    let back = capstan.ask(&line(pair.redis_address(), &keys[0], &["REPLACE"])).expect("a reply");
    assert_eq!(back, b"+OK\r\n");
    let back = capstan.ask(&line(pair.redis_address(), "", &all)).expect("a reply");
    assert_eq!(back, b"+OK\r\n", "{}", String::from_utf8_lossy(&back));
    assert_eq!(say(&mut capstan, &["DBSIZE"]), ":0");
    assert_eq!(say(&mut redis, &digests), before, "the same values, and with an expiry if they had one");
    let left = number(&redis.ask(&["PTTL", "brief"]).expect("a reply")).expect("a number");
    assert!((900_000..=1_000_000).contains(&left), "{left} ms");
}

/// Moves a key that is there: what is answered, and whether the key is here and there afterwards.
fn moved(from: &mut Wire, to: &mut Wire, line: &[String]) -> [String; 3] {
    say(from, &["SET", "k", "v"]);
    let said = String::from_utf8_lossy(&from.ask(line).expect("a reply")).into_owned();
    [said, say(from, &["EXISTS", "k"]), say(to, &["EXISTS", "k"])]
}

#[test]
#[ignore = "needs Redis"]
fn migrate_to_a_redis_with_a_password_replies_as_redis_does() {
    let pair = Pair::start(&[]);
    let target = redis_server(&on_path("redis-server").expect("the pair has one"), &[]).expect("it starts");
    let mut there = target.connect().expect("it accepts");
    say(&mut there, &["CONFIG", "SET", "requirepass", "secret"]);
    say(&mut there, &["AUTH", "secret"]);
    let (mut redis, mut capstan) = pair.apart();
    for options in [
        &[][..],
        &["AUTH", "wrong"],
        &["AUTH", "secret", "COPY"],
        &["AUTH", "secret"],
        &["AUTH", "secret", "REPLACE"],
        &["AUTH2", "nobody", "secret"],
        &["AUTH2", "default", "secret", "COPY", "REPLACE"],
    ] {
        let before = say(&mut there, &["EXISTS", "k"]);
        let line = line(target.address(), "k", options);
        let theirs = moved(&mut redis, &mut there, &line);
        if before == ":0" {
            say(&mut there, &["DEL", "k"]);
        }
        assert_eq!(moved(&mut capstan, &mut there, &line), theirs, "{options:?}");
    }
}

#[test]
fn no_increment_is_lost_or_doubled_while_counters_move_to_another_node() {
    const COUNTERS: usize = 300;
    let (from, to) = (capstan_node(&[]).expect("a node"), capstan_node(&[]).expect("a node"));
    let moved = AtomicBool::new(false);
    let increments: i64 = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..3)
            .map(|writer| {
                let (from, moved) = (&from, &moved);
                scope.spawn(move || {
                    let (mut wire, mut count) = (from.connect().expect("it accepts"), 0);
                    while !moved.load(SeqCst) {
                        let key = format!("counter{}", (count * 7 + writer) as usize % COUNTERS);
                        let said = wire.ask(&["INCR", &key]).expect("a reply");
                        assert!(number(&said).is_some(), "{}", String::from_utf8_lossy(&said));
                        count += 1;
                    }
                    count
                })
            })
            .collect();
        let mut wire = from.connect().expect("it accepts");
        for counter in 0..COUNTERS {
            let key = format!("counter{counter}");
            let is_there = || from.connect().is_ok_and(|mut wire| say(&mut wire, &["EXISTS", &key]) == ":1");
            assert!(wait_until(Duration::from_secs(20), is_there), "{key} is never written");
            assert_eq!(wire.ask(&line(to.address(), &key, &[])).expect("a reply"), b"+OK\r\n", "{key}");
        }
        moved.store(true, SeqCst);
        writers.into_iter().map(|writer| writer.join().expect("every increment was answered")).sum()
    });
    let sum = |server: &Server| -> i64 {
        let mut wire = server.connect().expect("it accepts");
        let value = |counter| number(&wire.ask(&["GET", &format!("counter{counter}")]).expect("a reply"));
        (0..COUNTERS).filter_map(value).sum()
    };
    assert_eq!(sum(&from) + sum(&to), increments);
}

#[test]
fn a_node_that_is_told_to_move_keys_to_itself_keeps_them() {
    let node = capstan_node(&[]).expect("a node");
    let mut wire = node.connect().expect("it accepts");
    say(&mut wire, &["SET", "k", "v"]);
    let said = wire.ask(&line(node.address(), "k", &["REPLACE"])).expect("a reply");
    assert_eq!(said, b"-IOERR error or timeout reading to target instance\r\n");
    assert_eq!(say(&mut wire, &["GET", "k"]), "$1\r\nv");
}

#[test]
fn debug_segfault_ends_the_process_where_it_is_allowed() {
    let (open, closed) = (capstan_node(&["--enable-debug-command", "local"]), capstan_node(&[]));
    let (open, closed) = (open.expect("a node"), closed.expect("a node"));
    let mut wire = closed.connect().expect("it accepts");
    assert!(say(&mut wire, &["DEBUG", "SEGFAULT"]).starts_with("-ERR DEBUG command not allowed"));
    assert_eq!(say(&mut wire, &["PING"]), "+PONG");
    let mut wire = open.connect().expect("it accepts");
    assert!(wire.ask(&["DEBUG", "SEGFAULT"]).is_err(), "nobody is left to answer");
    assert!(wait_until(Duration::from_secs(20), || open.connect().is_err()), "somebody still listens");
}
