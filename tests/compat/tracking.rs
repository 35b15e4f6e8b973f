//! Tests of CLIENT TRACKING: its commands and messages compared with Redis, and its limits, counters and
//! ordering under concurrent writes.

use crate::events::{exchange, parse};
use crate::pair::Pair;
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn say(wire: &mut Wire, lines: &str) -> Vec<String> {
    exchange(wire, &parse(lines))
}

fn client(node: &Server, lines: &str) -> Wire {
    let mut wire = node.connect().expect("the node accepts");
    say(&mut wire, lines);
    wire
}

/// `tracking_clients` and the totals of keys, items and prefixes.
fn counters(wire: &mut Wire) -> [u64; 4] {
    let text = wire.tell("INFO").expect("a reply");
    ["clients", "total_keys", "total_items", "total_prefixes"].map(|field| {
        let name = format!("tracking_{field}:");
        text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect("a counter")
    })
}

#[test]
#[ignore = "needs Redis"]
fn options_and_messages_are_those_of_redis() {
    let pair = Pair::start(&[]);
    let ((redis, capstan), (redis_writer, capstan_writer)) = (pair.apart(), pair.apart());
    let mut sides = [(redis, redis_writer), (capstan, capstan_writer)];
    sides.iter_mut().for_each(|(wire, _)| _ = say(wire, "HELLO 3"));
    for (lines, writes) in [
        (
            "CLIENT TRACKINGINFO;CLIENT GETREDIR;CLIENT CACHING yes;CLIENT TRACKING OFF;CLIENT TRACKING maybe",
            "",
        ),
        ("CLIENT TRACKING ON PREFIX a;CLIENT TRACKING ON BCAST OPTIN;CLIENT TRACKING ON OPTIN OPTOUT", ""),
        ("CLIENT TRACKING ON REDIRECT 9999;CLIENT TRACKING ON REDIRECT x;CLIENT TRACKING ON REDIRECT", ""),
        (
            "CLIENT TRACKING ON;CLIENT GETREDIR;CLIENT TRACKING ON BCAST;CLIENT CACHING no;MGET a b",
            "MSET b 1 a 1",
        ),
        ("GET a;SET a 2;GET a;MULTI;SET a 3;GET b;EXEC;LLEN a", "SELECT 1;SET a 1;SELECT 0;DEL b;SET b 1"),
        ("CLIENT TRACKING ON OPTIN;CLIENT TRACKING ON OPTOUT;CLIENT CACHING no;CLIENT CACHING x", ""),
        ("GET a;CLIENT CACHING yes;CLIENT TRACKINGINFO;GET b;GET c", "MSET a 1 b 1 c 1"),
        (
            "CLIENT CACHING yes;MULTI;GET a;GET b;EXEC;GET c;CLIENT CACHING yes;GET;GET d",
            "MSET a 1 b 1 c 1 d 1",
        ),
        ("CLIENT TRACKING OFF;CLIENT TRACKING ON OPTOUT NOLOOP;CLIENT CACHING no;CLIENT TRACKINGINFO", ""),
        ("GET a;GET b;GET c;SET c 2", "MSET a 1 b 1 c 1"),
        ("CLIENT TRACKING OFF;CLIENT TRACKING ON BCAST PREFIX ab PREFIX a", ""),
        ("CLIENT TRACKING ON BCAST PREFIX {t}b PREFIX {t}a;CLIENT TRACKING ON BCAST PREFIX {t}ab", ""),
        ("CLIENT TRACKING ON;CLIENT TRACKINGINFO", "MSET {t}b2 1 {t}c 1 {t}a 1 {t}b1 1 {t}b2 2"),
        ("CLIENT TRACKING ON BCAST PREFIX x NOLOOP;SET x1 1;CLIENT TRACKINGINFO", "SET x2 1"),
        ("", "FLUSHALL"),
        ("RESET;CLIENT TRACKINGINFO;CLIENT TRACKING ON;GET a", "SET a 1"),
    ] {
        let [redis, capstan] = sides.each_mut().map(|(wire, writer)| {
            let replies = say(wire, lines);
            say(writer, writes);
            [replies, say(wire, "")].concat()
        });
        assert_eq!(redis, capstan, "Redis is on the left: {lines}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn redirection_works_and_breaks_as_in_redis() {
    let pair = Pair::start(&[]);
    for (tracker, target) in [("2", "HELLO 2"), ("2", "SUBSCRIBE __redis__:invalidate"), ("3", "HELLO 3")] {
        let [redis, capstan] = [pair.redis_address(), pair.capstan_address()].map(|address| {
            let [mut wire, mut receiver, mut writer] =
                [(); 3].map(|()| Wire::connect(address).expect("accepted"));
            let id = say(&mut receiver, &format!("CLIENT ID;{target}"))[0][1..].to_owned();
            say(&mut wire, &format!("HELLO {tracker};CLIENT TRACKING ON REDIRECT {id};MGET a b"));
            assert_eq!(say(&mut wire, "CLIENT GETREDIR"), [format!(":{id}")]);
            say(&mut writer, "SET a 1;FLUSHALL");
            let mut all = say(&mut receiver, "");
            say(&mut wire, "GET b");
            drop(receiver);
            until("the receiver is gone", || {
                writer.tell(&format!("CLIENT LIST ID {id}")).is_ok_and(|it| it.is_empty())
            });
            say(&mut writer, "SET b 1");
            let told = say(&mut wire, "CLIENT TRACKINGINFO");
            all.extend(told.iter().map(|reply| reply.replace(&format!(":{id}"), ":ID")));
            let line = say(&mut wire, "CLIENT INFO").concat();
            assert!(line.contains(" flags=tR ") && line.contains(&format!(" redir={id} ")), "{line}");
            all
        });
        assert_eq!(redis, capstan, "Redis is on the left: {target}");
    }
}

#[test]
fn the_table_keeps_its_limit_and_dead_clients_leave_nothing() {
    let node = capstan_node(&[]).expect("a Capstan node starts");
    let mut admin = client(&node, "");
    let reads = |n: usize| format!("HELLO 3;CLIENT TRACKING ON;MGET shared own{n} {{hot}}{n}");
    let mut clients: Vec<Wire> = (0..200).map(|n| client(&node, &reads(n))).collect();
    clients.extend((0..50).map(|n| client(&node, &format!("CLIENT TRACKING ON BCAST PREFIX p{}", n % 5))));
    let mut survivor = client(&node, "HELLO 3;CLIENT TRACKING ON;GET shared");
    assert_eq!(counters(&mut admin), [251, 401, 601, 5]);
    drop(clients);
    until("only the survivor is left", || counters(&mut admin) == [1, 1, 1, 0]);

    say(&mut survivor, &(0..99).map(|n| format!("GET k{n};")).collect::<String>());
    say(&mut admin, "CONFIG SET tracking-table-max-keys 10");
    until("the table is at its limit", || counters(&mut admin) == [1, 10, 10, 0]);
    assert_eq!(say(&mut survivor, "").len(), 90, "each key that is forgotten is invalidated");
    assert_eq!(say(&mut survivor, "SWAPDB 0 1"), ["+OK", ">2 $10 invalidate _"]);
    say(&mut survivor, "GET a;RESET");
    until("nothing is left", || counters(&mut admin) == [0; 4]);

    let prefixes: String = (0..1025).map(|n| format!(" PREFIX {n}:")).collect();
    assert!(
        say(&mut admin, &format!("CLIENT TRACKING ON BCAST{prefixes}"))[0].contains("at most 1024 prefixes")
    );
}

#[test]
fn a_cache_never_keeps_a_stale_value_while_others_write() {
    let node = capstan_node(&[]).expect("a Capstan node starts");
    let mut reader = client(&node, "HELLO 3;SET n 0;CLIENT TRACKING ON");
    let (mut writer, done) = (client(&node, ""), AtomicBool::new(false));
    // The commands behind the read keep its reply in the connection's buffer while the key changes.
    let read = parse(&format!("GET n;{}", "ECHO x;".repeat(30)));
    let faults: Vec<Vec<String>> = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Relaxed) {
                say(&mut writer, "INCR n");
            }
        });
        // Each read is registered anew, so its invalidation is the only one, and must come after its value.
        let round = |_| {
            let mut replies = exchange(&mut reader, &read);
            while !replies.iter().any(|reply| reply.starts_with('>')) {
                replies.extend(say(&mut reader, ""));
            }
            replies[0].starts_with('>').then_some(replies)
        };
        let faults = (0..300).filter_map(round).collect();
        done.store(true, Relaxed);
        faults
    });
    assert_eq!(faults, Vec::<Vec<String>>::new());
}
