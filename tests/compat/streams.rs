//! Compares streams with Redis: seeded command sequences, and streams with groups in payloads and files.
//!
//! `COMPAT_SEED=n` replays a run. Behaviour that differs between 7.0 and 7.2 (lag, and when a consumer is
//! created) is not compared here, but covered by the node's own tests.

use crate::compare::{Check, same};
use crate::pair::{Pair, Protocol, show};
use crate::starts::{LOGGED, appending, ask, copy, rewrite};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::process::{capstan_node, capstan_node_in, on_path, redis_server};
use capstan_tests::wire::{Value, Wire};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::net::SocketAddr;

/// Command patterns. `a|b` is a random choice, and `_` joins words.
const PATTERNS: &[&str] = &[
    "XADD <key> <next> a|b|7 <count>",
    "XADD <key> <next> a <id> b -1",
    "XADD <key> <next> a|b 00",
    "XADD <key> <next> a x",
    "XADD <key> <next> a y",
    "XADD <key> MAXLEN_230|MAXLEN_~_120|MINID_~_<id>_LIMIT_100|NOMKSTREAM <next> a b",
    "XDEL <key> <id> <id>",
    "XLEN <key>",
    "XRANGE|XREVRANGE <key> <bound> <bound> COUNT <count>",
    "XREAD COUNT 2|9 STREAMS s t <id> <id>",
    "XREADGROUP GROUP g|h c|d COUNT 1|3 |||NOACK STREAMS <key> >|>|<id>",
    "XACK <key> g|h <id> <id> <id>",
    "XPENDING <key> g|h",
    "XPENDING <key> g|h |IDLE_3600000 <bound> <bound> <count> |c",
    "XCLAIM <key> g|h c|d 0|3600000 <id> <id> |FORCE |JUSTID |RETRYCOUNT_<count>|IDLE_7200000",
    "XAUTOCLAIM <key> g|h c|d 0|3600000 <bound> COUNT <count> |JUSTID",
];

fn command(rng: &mut SmallRng, clock: &mut u64) -> Vec<Vec<u8>> {
    let pattern = PATTERNS.choose(rng).expect("a pattern");
    let chosen: Vec<&str> = pattern
        .split(' ')
        .map(|word| *word.split('|').collect::<Vec<_>>().choose(rng).expect("a word"))
        .collect();
    let words = chosen.iter().flat_map(|word| word.split('_')).filter(|word| !word.is_empty());
    let fill = |word: &str| {
        let id = format!("{}-{}", clock.saturating_sub(rng.random_range(0..300)), rng.random_range(0..2));
        match word {
            "<key>" => ["s", "t"][rng.random_range(0..2)].to_owned(),
            "<count>" => rng.random_range(0..6).to_string(),
            "<id>" => id,
            "<bound>" => [format!("({id}"), id, "-".into(), "+".into()][rng.random_range(0..4)].clone(),
            "<next>" => {
                *clock += rng.random_range(0..2);
                format!("{clock}-*")
            }
            word => word.to_owned(),
        }
    };
    words.map(fill).map(String::into_bytes).collect()
}

/// Sends both servers the same commands, whose replies must agree.
fn run(pair: &Pair, protocol: Protocol, steps: usize) {
    let seed = std::env::var("COMPAT_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| RealRandom.u64());
    println!("COMPAT_SEED={seed}");
    let (mut rng, mut clock, mut both) = (SmallRng::seed_from_u64(seed), 1, pair.connect(protocol));
    for (key, group) in [("s", "g"), ("s", "h"), ("t", "g"), ("t", "h")] {
        both.ask(&["XGROUP", "CREATE", key, group, "0", "MKSTREAM"]);
    }
    for _ in 0..steps / 50 {
        let commands: Vec<_> = (0..50).map(|_| command(&mut rng, &mut clock)).collect();
        for (command, mut replies) in commands.iter().zip(both.pipeline(&commands)) {
            if command[0] == b"XPENDING" && command.len() > 3 {
                (replies.redis, replies.capstan) = (in_hours(&replies.redis), in_hours(&replies.capstan));
            }
            let (redis, capstan) = (replies.redis.escape_ascii(), replies.capstan.escape_ascii());
            assert!(same(Check::Exact, &replies), "{}\nredis   {redis}\ncapstan {capstan}", show(command));
        }
    }
}

/// A reply of XPENDING with its idle times, the first integer of each two, in whole hours.
pub(crate) fn in_hours(reply: &[u8]) -> Vec<u8> {
    let (text, mut is_idle) = (String::from_utf8_lossy(reply), false);
    let lines = text.lines().map(|line| {
        let number = line.strip_prefix(':').and_then(|number| number.parse::<u64>().ok());
        is_idle = number.is_some() && !is_idle;
        number.filter(|_| is_idle).map_or_else(|| line.to_owned(), |idle| format!("{}h", idle / 3_600_000))
    });
    lines.collect::<Vec<_>>().join(" ").into_bytes()
}

/// The entries and pending lists of the streams, and where their groups stand.
fn content(at: SocketAddr) -> Vec<String> {
    let mut wire = Wire::connect(at).expect("it accepts");
    let mut all = Vec::new();
    for key in ["s", "t", "empty"] {
        let info = wire.call(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]).expect("a reply");
        let info = info.items().unwrap_or_else(|| panic!("{info:?}"));
        all.extend(info[6..16].iter().map(|item| format!("{item:?}")));
        let groups = info[17].items().expect("groups").iter().filter_map(Value::items);
        all.extend(groups.map(|group| format!("{:?}", [&group[..4], &group[8..12]])));
    }
    all
}

#[test]
#[ignore = "needs Redis"]
fn random_stream_commands_answer_as_in_redis() {
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let pair = Pair::start(&[]);
        run(&pair, protocol, 4000);
    }
}

#[test]
#[ignore = "needs Redis"]
fn streams_with_groups_travel_in_payloads_and_files_in_both_directions() {
    for preamble in ["yes", "no"] {
        let theirs = tempfile::tempdir().expect("a directory");
        let more =
            ["--aof-use-rdb-preamble", preamble, "--enable-debug-command", "yes", "--appendfsync", "no"];
        let pair = Pair::start(&[&appending(theirs.path())[..], &more].concat());
        let redis = pair.redis_address();
        ask(redis, "XGROUP CREATE empty g 5-5 MKSTREAM");
        run(&pair, Protocol::Resp2, 1000);
        // Without a preamble, Redis itself loses the pending entries that were deleted.
        for (key, group) in [("s", "g"), ("s", "h"), ("t", "g"), ("t", "h")] {
            ask(redis, &format!("XAUTOCLAIM {key} {group} c 99999999 - COUNT 9999"));
        }
        rewrite(redis);
        let later =
            "XADD s MAXLEN ~ 10 LIMIT 100 * a b; XREADGROUP GROUP g e STREAMS s >; XGROUP DESTROY t h";
        ask(redis, &format!("{later}; SAVE"));
        let (wanted, digests) = (content(redis), "DEBUG DIGEST-VALUE s t empty");
        for name in ["dump.rdb", "appendonlydir"] {
            let ours = tempfile::tempdir().expect("a directory");
            copy(&theirs.path().join(name), &ours.path().join(name));
            drop(capstan_node_in(ours.path(), &LOGGED).expect(name));
            let node = capstan_node_in(ours.path(), &LOGGED).expect("from its own log");
            assert!(content(node.address()) == wanted, "{name}");
            assert_eq!(ask(node.address(), "SAVE"), "+OK");
            let program = on_path("redis-server").expect("the pair has one");
            let back = redis_server(&program, &appending(ours.path())[..2]).expect("Redis starts with it");
            assert!(content(back.address()) == wanted, "{name}, and back");
        }
        let node = capstan_node(&["--enable-debug-command", "yes"]).expect("it starts");
        let before = ask(redis, &format!("CONFIG SET sanitize-dump-payload yes; {digests}"));
        for (from, to) in [(redis, node.address()), (node.address(), redis)] {
            let port = to.port().to_string();
            let line = ["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS", "s", "t", "empty"];
            assert_eq!(
                Wire::connect(from).and_then(|mut wire| wire.ask(&line)).expect("a reply"),
                b"+OK\r\n"
            );
            assert!(content(to) == wanted && before.ends_with(&ask(to, digests)));
        }
    }
}
