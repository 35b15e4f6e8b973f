//! Compares arrays with Redis 8.8: seeded command sequences, their events, and arrays in payloads and files.
//!
//! `COMPAT_SEED=n` replays a run, and `COMPAT_STEPS` sets its length.

use crate::starts::{ask, copy};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan_node, capstan_node_in, redis_server};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const DEBUGGING: [&str; 2] = ["--enable-debug-command", "yes"];
const EVERYTHING: &str = "0 18446744073709551614";

/// Command patterns. `a;b` is a random choice, and `_` joins words. The keys `a` and `b` have small indexes,
/// because Redis' digest visits every index.
const PATTERNS: &[&str] = &[
    "ARSET <key> <index> <value> ;<value>;<value>_<value>_<value>",
    "ARSET <key> <index> <value> <value>",
    "ARMSET <key> <index> <value> ;<index>;<index>_<value>;<index>_<value>",
    "ARINSERT <key>;far <value> ;<value>_<value>",
    "ARRING <key> 5;5;12;30;0;x <value> ;<value>_<value>_<value>",
    "ARSEEK <key> <index>",
    "ARSET;ARMSET far <far> <value> ;;<value>",
    "ARSEEK;ARDEL;ARGET far <far>",
    "ARSCAN far <far> <far>",
    "ARDELRANGE;ARGETRANGE far <far> 18446744073709551610",
    "ARDEL <key> <index> ;<index>",
    "ARDELRANGE <key> <index> <index> ;;;<index>;<index>_<index>",
    "ARGET;ARMGET <key> <index>",
    "ARMGET <key> <index> <index> <index>",
    "ARGETRANGE <key> <index> <index>",
    "ARSCAN <key> <index> <index> ;;LIMIT_2;LIMIT_0;LIMIT;x_1",
    "ARLASTITEMS <key>;far 0;1;4;100;x ;;REV;x",
    "ARLEN;ARCOUNT;ARNEXT;TYPE;PEXPIRETIME <key>;far",
    "AROP <key> <index> <index> SUM;SUM;MIN;MAX;AND;OR;XOR;USED;MATCH_<value>;MATCH;USED_1;x",
    "AROP <key> 0 99 SUM;MIN;MAX;XOR",
    "ARGREP <key> -;+;<index> -;+;<index> <predicate> ;<predicate> ;AND;OR ;NOCASE ;WITHVALUES ;;LIMIT_2",
    "ARGREP <key> - + RE <regex> ;NOCASE",
    "DEBUG DIGEST-VALUE a b",
    "COPY_a_b_REPLACE;COPY_b_a;PEXPIREAT_a_4000000000000;OBJECT_ENCODING_a;GET_a;DEL_far;SCAN_0_TYPE_array_MATCH_a_COUNT_9999",
    "HSCAN hash 0 ;MATCH_f* NOVALUES ;COUNT_5;NOVALUES;x",
];
const VALUES: &str = "a;Abc;abcabc;a.c;x-1;[a];12;-7;0;007;+5;1.5;-0.25;0.1;0.001;3.14;1.0;-0.0;1e3;1e30;1e-7;0x1f;\
                      2305843009213693952;9223372036854775807;123456789.123456789;é;<long>";
const REGEXES: &str = r"^a;c$;^a.c$;(abc){2};b{,1}c;[0-9]+\.[0-9];^[^a-z]+$;[[:upper:]];\d\d;^\w+$;[]a];[\.];a|7;^(-|\+);e-?[37];\<1;^..$;(?i)ab;\x61;\Qa.\E;a);*b;(;[a;a{2;a{2,1};[z-a];(a)\1;a**";

fn fill(pattern: &str, rng: &mut SmallRng, words: &mut Vec<String>) {
    for choices in pattern.split(' ') {
        let chosen = *choices.split(';').collect::<Vec<_>>().choose(rng).expect("a choice");
        for word in chosen.split('_').filter(|word| !word.is_empty()) {
            match word {
                "<key>" => fill("a;a;a;a;b;b;b;b;hash", rng, words),
                "<index>" if rng.random_ratio(1, 40) => {
                    fill("-1;x;+3;04;18446744073709551615x;900", rng, words)
                }
                "<index>" => words.push(rng.random_range(0..24).to_string()),
                "<far>" => fill(
                    "0;65535;65536;9223372036854775807;9223372036854775808;18446744073709551614;18446744073709551615",
                    rng,
                    words,
                ),
                "<value>" if rng.random_ratio(1, 200) => fill("inf;-inf;nan", rng, words),
                "<value>" => fill(VALUES, rng, words),
                "<long>" => words.push("long".repeat(rng.random_range(2..1200))),
                "<regex>" => fill(REGEXES, rng, words),
                "<predicate>" => {
                    fill("EXACT_abc;EXACT_12;MATCH_bC;MATCH_1;GLOB_a*;GLOB_?.[0-5];RE_^[a1]", rng, words)
                }
                word => words.push(word.into()),
            }
        }
    }
}

/// Sends both servers the same commands, whose replies must agree.
fn run(servers: [&Server; 2], protocol: &str, steps: u64) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = number("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    println!("COMPAT_SEED={seed}");
    let (mut rng, mut wires) =
        (SmallRng::seed_from_u64(seed), servers.map(|it| it.connect().expect("it accepts")));
    for wire in &mut wires {
        wire.ask(&["HELLO", protocol])
            .and_then(|_| wire.ask(&["HSET", "hash", "f", "1", "g", "2"]))
            .expect("replies");
    }
    for _ in 0..number("COMPAT_STEPS").unwrap_or(steps) {
        let mut words = Vec::new();
        fill(PATTERNS.choose(&mut rng).expect("a pattern"), &mut rng, &mut words);
        let [redis, capstan] =
            wires.each_mut().map(|wire| wire.ask(&words).expect("a reply").escape_ascii().to_string());
        assert!(redis == capstan, "{}\nredis   {redis}\ncapstan {capstan}", words.join(" "));
    }
}

fn started(settings: &[&str]) -> (Server, Server) {
    let redis =
        redis_server(&Newer::Redis.program("server"), &[&DEBUGGING, settings].concat()).expect("it starts");
    (redis, capstan_node(&DEBUGGING).expect("it starts"))
}

fn content(server: &Server) -> String {
    let lines = ["a", "b", "far", "large"].map(|key| format!("ARSCAN {key} {EVERYTHING}; ARNEXT {key}"));
    ask(server.address(), &format!("{}; DEBUG DIGEST-VALUE a b large", lines.join(";")))
}

#[test]
#[ignore = "needs Redis"]
fn random_array_commands_answer_as_in_redis() {
    for protocol in ["2", "3"] {
        let (redis, node) = started(&[]);
        run([&redis, &node], protocol, 3000);
    }
}

#[test]
#[ignore = "needs Redis"]
fn array_commands_raise_the_events_of_redis() {
    let (redis, node) = started(&[]);
    let [theirs, ours] = [redis, node].map(|server| {
        let mut subscriber = server.connect().expect("it accepts");
        subscriber.ask(&["PSUBSCRIBE", "__key*"]).expect("a confirmation");
        let lines = "CONFIG SET notify-keyspace-events Eagnm; ARSET e 0 a; ARMSET e 1 b; ARINSERT e c; ARRING e 5 d; ARSEEK e 1; \
                     ARSEEK none 1; ARGET none 1; ARDEL e 9; ARDEL e 0; ARDELRANGE e 9 0; ARINSERT e a; ARDEL e 0; PUBLISH __key end";
        let mut seen = vec![ask(server.address(), lines)];
        while !seen.last().is_some_and(|message| message.ends_with("\nend\r\n")) {
            seen.push(String::from_utf8_lossy(&subscriber.reply().expect("a message")).into_owned());
        }
        seen
    });
    assert_eq!(theirs, ours);
}

#[test]
#[ignore = "needs Redis"]
fn arrays_travel_in_payloads_and_files_in_both_directions() {
    let logging = ["--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0"];
    let (redis, node) = started(&logging);
    run([&redis, &node], "2", 600);
    let values: String = (0..3000).map(|n| format!(" {}", f64::from(n * 37 % 1999 - 900) / 100.0)).collect();
    // Redis stores a quarter of these as doubles, some of which lie halfway between two shortest texts.
    let values = (1..3000).fold(values, |all, n| format!("{all} {}2", 9.8e13 + f64::from(n) * 7919.0 + 0.6));
    let last = format!(
        "ARSET large 65000{values}; ARSEEK large 7; ARSET a 0 x; ARSET b 0 y; ARSET far 5000000000 z; SAVE"
    );
    let [wanted, ours] = [&redis, &node].map(|server| {
        ask(server.address(), &last);
        content(server)
    });
    assert!(ours == wanted);
    for name in ["appendonlydir", "dump.rdb"] {
        let dir = tempfile::tempdir().expect("a directory");
        copy(&redis.dir().join(name), &dir.path().join(name));
        let loaded = capstan_node_in(dir.path(), &DEBUGGING).expect(name);
        assert!(content(&loaded) == wanted, "{name}");
        assert_eq!(ask(loaded.address(), "SAVE"), "+OK");
        let (back, _) = started(&["--dir", &dir.path().display().to_string()]);
        assert!(content(&back) == wanted, "{name}, and back");
    }
    for (from, to) in [(&redis, &node), (&node, &redis)] {
        let port = to.address().port().to_string();
        let line =
            ["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "REPLACE", "KEYS", "a", "b", "far", "large"];
        assert_eq!(from.connect().and_then(|mut wire| wire.ask(&line)).expect("a reply"), b"+OK\r\n");
        assert!(content(to) == wanted);
    }
}
