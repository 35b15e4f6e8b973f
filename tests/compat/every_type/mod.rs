//! One seeded generator for all data types in one keyspace, compared with Redis 8.8 and Valkey 9.1. Replies
//! must match. After every few commands, so must the type, expiry time and digest of every key.
//!
//! `COMPAT_SECONDS` sets the duration and `COMPAT_SEED` the seed. The seed is fixed by default, because Redis
//! breaks ties in geo distance in no particular order.

mod exceptions;
mod follower;
mod patterns;

use crate::compare::{Check, same};
use crate::pair::{Both, Pair, Protocol, Replies, show};
use crate::{generated, random, streams};
use capstan_proto::env::{Clock, RealClock};
use capstan_tests::newer::Newer;
use patterns::{FAMILIES, Group};
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

type Command = Vec<Vec<u8>>;

/// Number of commands between comparisons of the data.
const PIPELINE: usize = 40;
/// Number of keys per family.
const KEYS: usize = 3;
/// Number of pipelines between resets of the data. Without resets, every key would end up with the wrong
/// type.
const ROUND: u64 = 60;
/// Limit on pipelines unless `COMPAT_SECONDS` is set, so that a fast machine does not fail at a point that
/// slower ones never reach.
const PIPELINES_MAX: u64 = 10_000;
/// Transactions and databases are covered by `random.rs`.
const LEFT_OUT: [&str; 7] = ["MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH", "SELECT", "MOVE"];

struct Generator {
    rng: SmallRng,
    /// The time in the newest stream ID.
    clock: u64,
}

impl Generator {
    fn command(&mut self, groups: &[Group]) -> Command {
        loop {
            let (patterns, family) = groups.choose(&mut self.rng).expect("a group");
            let pattern = patterns.choose(&mut self.rng).expect("a pattern");
            if !LEFT_OUT.iter().any(|name| pattern.starts_with(name)) {
                let mut words = Vec::new();
                self.fill(pattern, family, &mut words);
                // Sometimes an argument is missing.
                words.truncate((words.len() - usize::from(self.rng.random_ratio(1, 80))).max(1));
                return words;
            }
        }
    }

    fn fill(&mut self, pattern: &str, family: &str, words: &mut Command) {
        for word in generated::choose(pattern, &mut self.rng).split_whitespace() {
            match self.parameter(word, family).or_else(|| generated::parameter(word, &mut self.rng)) {
                Some(pattern) => self.fill(&pattern, family, words),
                None if word.starts_with('<') => words.push(random::argument(word, &mut self.rng)),
                None => words.push(word.into()),
            }
        }
    }

    fn parameter(&mut self, word: &str, family: &str) -> Option<String> {
        let rng = &mut self.rng;
        Some(match word {
            "<key>" => self.key(family),
            "<hash>" | "<list>" | "<set>" | "<zset>" => self.key(word.trim_matches(['<', '>'])),
            "<any>" => self.any_key(),
            "<member>" => format!("m{}", rng.random_range(0..24)),
            "<fields>" => "FIELDS [1|2 <member>|3 <member> <member>|2] <member>".into(),
            "<deadline>" | "<deadline>000" => {
                let seconds =
                    if rng.random_ratio(1, 12) { 1 } else { 4_000_000_000u64 + rng.random_range(0..9) };
                word.replace("<deadline>", &seconds.to_string())
            }
            "<group>" => "[g|g|h]".into(),
            "<consumer>" => "[c|d|e]".into(),
            "<references>" => "[KEEPREF|DELREF|ACKED|]".into(),
            "<id>" => {
                format!("{}-{}", self.clock.saturating_sub(rng.random_range(0..20)), rng.random_range(0..2))
            }
            "<edge>" => "[-|+|<id>|<id>]".into(),
            "<next>" => {
                self.clock += u64::from(rng.random_ratio(1, 4));
                format!("{}-*", self.clock)
            }
            _ => return None,
        })
    }

    fn key(&mut self, family: &str) -> String {
        if self.rng.random_ratio(1, 40) {
            return self.any_key();
        }
        format!("{family}:{}", self.rng.random_range(0..KEYS))
    }

    /// Not a `flat` key: ranges by name have no defined result unless all scores are equal.
    fn any_key(&mut self) -> String {
        let others: Vec<_> = FAMILIES.iter().filter(|family| **family != "flat").collect();
        format!("{}:{}", others.choose(&mut self.rng).expect("a family"), self.rng.random_range(0..KEYS))
    }
}

fn agree(command: &Command, replies: &Replies) -> bool {
    match command[0].as_slice() {
        b"XPENDING" if command.len() > 3 => {
            streams::in_hours(&replies.redis) == streams::in_hours(&replies.capstan)
        }
        name if name.starts_with(b"GEO") => {
            exceptions::rounded(&replies.redis) == exceptions::rounded(&replies.capstan)
        }
        b"HTTL" => same(Check::Near(10), replies),
        b"HPTTL" => same(Check::Near(10_000), replies),
        _ => same(random::check(command), replies),
    }
}

/// The questions that compare the data of both servers.
fn questions() -> Vec<Command> {
    let keys = FAMILIES.iter().flat_map(|family| (0..KEYS).map(move |n| format!("{family}:{n}")));
    let asks = |key: String| ["TYPE", "PEXPIRETIME", "DEBUG DIGEST-VALUE"].map(|ask| format!("{ask} {key}"));
    let lines = keys.chain(["g".into(), "to".into()]).flat_map(asks);
    lines.map(|line| line.split(' ').map(Vec::from).collect()).collect()
}

/// The results of a run.
#[derive(Default)]
struct Findings {
    commands: usize,
    /// How often each named exception applied.
    excepted: BTreeMap<&'static str, u64>,
    /// For each command, the first difference that no exception covers.
    differences: BTreeMap<Vec<u8>, String>,
}

impl Findings {
    /// Sends a pipeline. Returns false if the two servers may now hold different data.
    fn compare(&mut self, both: &mut Both, commands: &[Command]) -> bool {
        let replies = both.pipeline(commands);
        for (at, (command, replies)) in commands.iter().zip(&replies).enumerate() {
            self.commands += usize::from(at < PIPELINE);
            if agree(command, replies) {
                continue;
            }
            let before = &commands[..at.min(PIPELINE)];
            if let Some(name) = exceptions::explain(both, command, replies) {
                *self.excepted.entry(name).or_default() += 1;
                return false;
            }
            let related = before.iter().filter(|earlier| {
                earlier.iter().any(|word| (word.contains(&b':') || word == b"to") && command.contains(word))
            });
            let (redis, capstan) = (replies.redis.escape_ascii(), replies.capstan.escape_ascii());
            let related: String = related.map(|earlier| format!("after   {}\n", show(earlier))).collect();
            let text = format!("{related}{}\npeer    {redis}\ncapstan {capstan}\n", show(command));
            self.differences.entry(command[0].clone()).or_insert(text);
            return false;
        }
        true
    }
}

fn run(newer: Newer, groups: &[Group], seconds: u64) {
    let program = newer.program("server");
    let pair = Pair::with_debug(&program);
    let seed = random::number("COMPAT_SEED").unwrap_or(1);
    let (seconds, pipelines) =
        random::number("COMPAT_SECONDS").map_or((seconds, PIPELINES_MAX), |set| (set, u64::MAX));
    println!("replay: COMPAT_SEED={seed} COMPAT_SECONDS={seconds} tests/second-tier suites every_type");
    let mut generator = Generator { rng: SmallRng::seed_from_u64(seed), clock: 1 };
    let mut connections = [pair.connect(Protocol::Resp2), pair.connect(Protocol::Resp3)];
    let (questions, mut findings) = (questions(), Findings::default());
    let end = RealClock.boot().0 + seconds * 1_000_000_000;
    for number in (1..pipelines).take_while(|_| RealClock.boot().0 < end) {
        let mut commands: Vec<Command> = (0..PIPELINE).map(|_| generator.command(groups)).collect();
        commands.extend_from_slice(&questions);
        let both = connections.choose_mut(&mut generator.rng).expect("a connection");
        if !findings.compare(both, &commands) || number % ROUND == 0 {
            both.ask(&["FLUSHALL"]);
        }
    }
    println!("{} commands; named exceptions: {:?}", findings.commands, findings.excepted);
    let differences: Vec<String> = findings.differences.into_values().collect();
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

#[test]
#[ignore = "needs Redis"]
fn commands_on_every_type_agree_with_redis_8() {
    run(Newer::Redis, patterns::REDIS, 55);
}

#[test]
#[ignore = "needs Valkey"]
fn commands_of_valkey_agree_with_valkey_on_every_type() {
    run(Newer::Valkey, patterns::VALKEY, 5);
}
