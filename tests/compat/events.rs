//! Compares keyspace events and invalidations with Redis, using seeded sequences and fixed cases that those
//! cannot generate.
//!
//! Events are compared in order. Invalidations are compared as the set of keys after each step, because Redis
//! groups and orders them by event loop iteration. [`excluded`] lists the commands that are left out, each
//! with its reason.

use crate::pair::{Pair, Protocol, show};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, encode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// Steps per run, unless `COMPAT_STEPS` is set.
const STEPS: u64 = 2500;
const BARRIER: &str = "end-of-step";

type Command = Vec<Vec<u8>>;

/// Sends commands and a PING. Returns all that arrives before the PING's reply, with blanks for line ends.
pub(crate) fn exchange(wire: &mut Wire, commands: &[Command]) -> Vec<String> {
    let mut bytes: Vec<u8> = commands.iter().flat_map(|command| encode(command)).collect();
    bytes.extend(encode(&["PING", BARRIER]));
    wire.send(&bytes).expect("the server reads");
    let next = || String::from_utf8_lossy(&wire.reply().expect("a reply")).trim_end().replace("\r\n", " ");
    std::iter::repeat_with(next).take_while(|reply| !reply.contains(BARRIER)).collect()
}

/// Commands separated by `;`, with arguments separated by blanks.
pub(crate) fn parse(lines: &str) -> Vec<Command> {
    let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    lines.split(';').filter(|line| !line.is_empty()).map(words).collect()
}

/// The keys of the invalidations among some replies; `_` stands for all keys.
fn invalidated(replies: &[String]) -> BTreeSet<String> {
    let lists = replies.iter().filter_map(|reply| reply.strip_prefix(">2 $10 invalidate "));
    lists
        .flat_map(|list| list.split(' '))
        .filter(|word| !word.starts_with(['*', '$']))
        .map(Into::into)
        .collect()
}

/// What the clients of one server have received in one step.
#[derive(Debug, PartialEq, Eq)]
struct Received {
    events: Vec<String>,
    /// The keys invalidated for each of the two acting clients, and for the client in broadcast mode.
    invalidated: [BTreeSet<String>; 3],
}

/// The clients of one server.
struct Side {
    actors: [Wire; 2],
    broadcast: Wire,
    subscriber: Wire,
}

impl Side {
    fn both(pair: &Pair) -> [Self; 2] {
        [pair.redis_address(), pair.capstan_address()].map(|address| {
            let client = |lines| {
                let mut wire = Wire::connect(address).expect("the server accepts");
                let replies = exchange(&mut wire, &parse(lines));
                assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{lines}: {replies:?}");
                wire
            };
            Self {
                actors: [client("HELLO 3;CLIENT TRACKING ON"), client("HELLO 3;CLIENT TRACKING ON NOLOOP")],
                broadcast: client("HELLO 3;CLIENT TRACKING ON BCAST"),
                subscriber: client("CONFIG SET notify-keyspace-events KEAmn;PSUBSCRIBE __key*"),
            }
        })
    }

    fn step(&mut self, actor: usize, commands: &[Command]) -> Received {
        let own = invalidated(&exchange(&mut self.actors[actor], commands));
        let other = invalidated(&exchange(&mut self.actors[1 - actor], &[]));
        let broadcast = invalidated(&exchange(&mut self.broadcast, &[]));
        Received { events: exchange(&mut self.subscriber, &[]), invalidated: [own, other, broadcast] }
    }
}

/// Why a generated command is not compared, if it is not.
fn excluded(command: &Command) -> Option<&'static str> {
    let has = |word: &str| command.iter().any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match command[0].to_ascii_uppercase().as_slice() {
        b"MULTI" | b"EXEC" | b"DISCARD" | b"WATCH" => Some("the test forms its own transactions"),
        b"SET" if has("EXAT") || has("PXAT") => Some("when a key expires unread is each server's own affair"),
        b"SWAPDB" => Some("Redis invalidates nothing although values change; Capstan empties the caches"),
        b"BITFIELD" if has("FAIL") => Some("Redis invalidates nothing when a failed write grows the string"),
        _ => None,
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
#[ignore = "needs Redis"]
fn random_commands_raise_the_events_and_invalidations_of_redis() {
    let pair = Pair::start(&[]);
    let seed = number("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    let steps = number("COMPAT_STEPS").unwrap_or(STEPS);
    println!("replay: COMPAT_SEED={seed} COMPAT_STEPS={steps} tests/second-tier suites events::random");
    let mut rng = SmallRng::seed_from_u64(seed);
    let [mut redis, mut capstan] = Side::both(&pair);
    let (mut events, mut invalidations) = (0, 0);
    for step in 0..steps {
        let (actor, count) = (rng.random_range(0..2), rng.random_range(1..5));
        let generated = std::iter::repeat_with(|| crate::random::command(&mut rng));
        let mut commands: Vec<Command> = generated.filter(|it| excluded(it).is_none()).take(count).collect();
        if rng.random_bool(0.2) {
            commands = [parse("MULTI"), commands, parse("EXEC")].concat();
        }
        let (wanted, got) = (redis.step(actor, &commands), capstan.step(actor, &commands));
        let shown: Vec<String> = commands.iter().map(|command| show(command)).collect();
        assert_eq!(wanted, got, "Redis is on the left, in step {step} by client {actor}: {shown:?}");
        events += got.events.len() as u64;
        invalidations += (got.invalidated[0].len() + got.invalidated[1].len()) as u64;
    }
    assert!(events > steps && invalidations > steps / 50, "{events} events, {invalidations} invalidations");
}

#[test]
#[ignore = "needs Redis"]
fn scripts_dumps_and_random_pops_raise_the_events_of_redis() {
    let pair = Pair::start(&[]);
    let [mut redis, mut capstan] = Side::both(&pair);
    for (actor, lines) in [
        (0, "EVAL return(redis.call('GET',KEYS[1])) 1 a;EVAL_RO return(redis.call('GET','b')) 1 b"),
        (1, "EVAL redis.call('MSET','a',1,'b',1,'c',1)redis.call('PEXPIRE','a',99999) 0"),
        (0, "SADD s 1 2 3 4;SPOP s;SPOP s 0;SPOP s 1;SPOP s 5;SPOP s;SRANDMEMBER s;SSCAN s 0"),
        (
            0,
            "OBJECT ENCODING none;MEMORY USAGE none;DUMP none;SET later v EXAT 4000000000;SET later w KEEPTTL",
        ),
        (0, "RESTORE r 0 \x00\x04aanx\x08\x00S:2FE)<K;RESTORE r 0 \x00\x04aanx\x08\x00S:2FE)<K REPLACE"),
        (
            0,
            "RESTORE r 1 \x00\x04aanx\x08\x00S:2FE)<K REPLACE ABSTTL;RESTORE r 1 \x00\x04aanx\x08\x00S:2FE)<K ABSTTL",
        ),
        (0, "RPUSH l 2 1;SORT l STORE d;SORT none STORE d;BLPOP l 0;BLMOVE l l LEFT LEFT 0;BRPOPLPUSH l m 0"),
        (0, "ZADD z 1 a 2 b 3 c;BZPOPMIN z 0;BZPOPMAX z 0;BZMPOP 0 1 z MIN;BLMPOP 0 1 m RIGHT"),
        (
            0,
            "CONFIG SET notify-keyspace-events Kl;LPUSH l a;SET k v;CONFIG SET notify-keyspace-events A;LPOP l",
        ),
        (0, "MULTI;CONFIG SET notify-keyspace-events E$;SET k v;EXEC;GET k;FLUSHDB"),
    ] {
        let commands = parse(lines);
        assert_eq!(
            redis.step(actor, &commands),
            capstan.step(actor, &commands),
            "Redis is on the left: {lines}"
        );
    }
    // Redis 7.0 tracks the keys that a script declares, and 7.2 those that it reads.
    capstan.step(0, &parse("EVAL_RO return(redis.call('GET','read')) 1 declared"));
    assert_eq!(capstan.step(1, &parse("MSET read 1 declared 1")).invalidated[1], ["read".to_owned()].into());
    let mut both = pair.connect(Protocol::Resp2);
    for letters in ["KEA", "Egx", "m$Kdtezshl", "", "KEy"] {
        for replies in [
            both.ask(&["CONFIG", "SET", "notify-keyspace-events", letters]),
            both.ask(&["CONFIG", "GET", "notify-keyspace-events"]),
        ] {
            // The error lists the letters of Redis 8.8.
            let wanted = replies.redis.escape_ascii().to_string().replace("KEtmdn", "KEtmdnocaSTIV");
            assert_eq!(wanted, replies.capstan.escape_ascii().to_string());
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn served_clients_raise_their_events_after_those_of_the_transaction() {
    let pair = Pair::start(&[]);
    let [mut redis, mut capstan] = Side::both(&pair);
    for (waits, pushes) in [
        ("BLPOP l 0", "MULTI;RPUSH l a b;SET other 1;EXEC"),
        ("BRPOP one 0", "LPUSH one a"),
        ("BLMOVE {t}from {t}to LEFT RIGHT 0", "RPUSH {t}from a"),
        ("BLMPOP 0 1 many RIGHT COUNT 2", "RPUSH many a b c"),
        ("BZPOPMAX z 0", "ZADD z 1 a"),
        ("BZMPOP 0 1 z MIN", "ZADD y 1 a 2 b;RENAME y z"),
    ] {
        let mut blocked = pair.connect(Protocol::Resp2);
        blocked.write(&waits.split(' ').collect::<Vec<_>>());
        for side in [&mut redis, &mut capstan] {
            let info = parse("INFO clients");
            until("the client is blocked", || {
                exchange(&mut side.actors[0], &info).concat().contains("blocked_clients:1")
            });
        }
        let commands = parse(pushes);
        assert_eq!(redis.step(0, &commands), capstan.step(0, &commands), "Redis is on the left: {waits}");
        blocked.read(waits);
    }
}

#[test]
#[ignore = "needs Redis"]
fn expiry_and_eviction_raise_events_and_invalidate() {
    let pair = Pair::start(&[]);
    for mut side in Side::both(&pair) {
        let mut all =
            side.step(1, &parse("CONFIG SET notify-keyspace-events Exe;MULTI;SET k v PX 30;GET k;EXEC"));
        until("the key has expired unread", || {
            all.events.extend(side.step(0, &[]).events);
            !all.events.is_empty()
        });
        assert!(all.events[0].ends_with("__keyevent@0__:expired $1 k"), "{:?}", all.events);
        // Found expired by the write that replaces it.
        let lazy = side.step(0, &parse("SET k v PXAT 1;SET k w")).events;
        assert!(lazy.len() == 1 && lazy[0].ends_with(":expired $1 k"), "{lazy:?}");
        side.step(0, &parse("GET k"));
        let mut all = side.step(1, &parse("CONFIG SET maxmemory-policy allkeys-random maxmemory 1"));
        until("the key is evicted and invalidated", || {
            let more = side.step(1, &[]);
            all.events.extend(more.events);
            all.invalidated[1].extend(more.invalidated[1].clone());
            !all.events.is_empty() && all.invalidated[1].contains("k")
        });
        assert!(all.events[0].ends_with("__keyevent@0__:evicted $1 k"), "{:?}", all.events);
    }
}
