//! Seeded sequences of HyperLogLog, geo and conditional string commands, each compared with a server that
//! supports them.
//!
//! The seed is fixed unless `COMPAT_SEED` is set, because Redis breaks ties in geo distance in no particular
//! order.

use crate::compare::{Check, same};
use crate::pair::{Pair, Protocol, show};
use capstan_tests::newer::Newer;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Number of commands sent in one write.
const PIPELINE: usize = 50;
/// Number of commands per protocol, unless `COMPAT_STEPS` is set.
const STEPS: u64 = 1000;

/// `[a|b|]` is a choice, and `<name>` is filled in by [`parameter`].
pub(crate) const HYPERLOGLOG: &[&str] = &[
    "PFADD <key> <elements>",
    "PFADD <key> <elements>",
    "PFADD <key> [<int>|<int> <int>|]",
    "PFCOUNT <key> [<key>|<key> <key>|||]",
    "PFMERGE <key> [<key>|<key> <key>|]",
    "GET <key>",
    "GET <key>",
    "[DEL <key>|DEL <key>|PEXPIREAT <key> 4000000000000|PEXPIRETIME <key>|OBJECT ENCODING <key>]",
    "PFDEBUG [ENCODING|DECODE|DECODE|ENCODING|TODENSE] <key>",
    "CONFIG SET hll-sparse-max-bytes [30|500|3000|3000|9000]",
];

pub(crate) const GEO: &[&str] = &[
    "GEOADD g [NX|XX|] [CH|] <point> <member> <point> <member> <point> <member>",
    "GEOADD g <point> <member> <point> <member> <point> <member>",
    "GEOPOS g <member> <member>",
    "GEOHASH g <member> <member>",
    "GEODIST g <member> <member> [m|km|ft|mi|]",
    "[GEORADIUS|GEORADIUS_RO] g <point> <length> [m|km|ft|mi] <order> [WITHDIST|WITHCOORD|WITHHASH WITHDIST|]",
    "[GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO] g <member> <length> km <order> [WITHDIST|STORE to|STOREDIST to|]",
    "GEOSEARCH g [FROMMEMBER <member>|FROMLONLAT <point>] [BYRADIUS|BYBOX <length>] <length> km <order> [WITHDIST|]",
    "GEOSEARCHSTORE to g FROMLONLAT <point> [BYRADIUS|BYBOX <length>] <length> mi <order> [STOREDIST|]",
    "ZRANGE to 0 -1",
];

pub(crate) const POLYGONS: &[&str] = &[
    "GEOADD g <point> <member> <point> <member> <point> <member>",
    "GEOSEARCH g BYPOLYGON [3|4 <corner>|5 <corner> <corner>|2|9|x] <corner> <corner> <corner> <order> [WITHHASH|]",
    "GEOSEARCHSTORE to g BYPOLYGON 3 <corner> <corner> <corner> <order> [FROMMEMBER m1|BYRADIUS 1 m|||]",
    "ZRANGE to 0 -1",
    "SET <key> <int> [IFEQ <int>|] [GET|]",
    "DELIFEQ [<key>|<key>|g] <int>",
];

pub(crate) const STRINGS: &[&str] = &[
    "SET <key> <int> [IFEQ <int>|IFNE <int>|IFDEQ <digest>|IFDNE <digest>|] [GET|] [KEEPTTL|<expiry>|]",
    "DELEX <key> [IFEQ <int>|IFNE <int>|IFDEQ <digest>|IFDNE <digest>|IFDEQ 1|IFEQ|IF 1|]",
    "DIGEST <key>",
    "MSETEX [1|2 <key> <int>|2 <key> <int>|0|9] <key> <int> [NX|XX|GET||] [KEEPTTL|<expiry>|]",
    "INCREX <key> [BYINT <int>|BYINT 9223372036854775807|] [LBOUND <int>|] [UBOUND <int>|] [SATURATE|] <keeping>",
    "INCREX <key> BYFLOAT <float> [LBOUND <float>|LBOUND -inf||] [UBOUND <float>||] [SATURATE|] <keeping>",
    "BITOP [DIFF|DIFF1|ANDOR|ONE] <key> <key> [<key>|<key> <key>|]",
    "[GET <key>|GET <key>|GET <key>|LPUSH <key> x]",
    "PEXPIRETIME <key>",
];

/// The text for a word of a pattern, which may be a pattern again.
pub(crate) fn parameter(word: &str, rng: &mut SmallRng) -> Option<String> {
    Some(match word {
        "<key>" => format!("k{}", rng.random_range(0..6)),
        "<member>" => format!("m{}", rng.random_range(0..150)),
        "<int>" => rng.random_range(-3..12).to_string(),
        "<float>" => (f64::from(rng.random_range(-40..80)) / 8.0).to_string(),
        "<elements>" => {
            let count = 1 << rng.random_range(0..9);
            (0..count).map(|_| format!(" {}", rng.random_range(0..100_000))).collect()
        }
        "<point>" => {
            // The world, a city, both sides of the date line, and the far north.
            let areas = [
                (0.0, 0.0, 180.0, 85.0),
                (13.4, 52.5, 0.1, 0.1),
                (179.5, -17.0, 1.0, 1.0),
                (0.0, 82.0, 90.0, 3.0),
            ];
            let (x, y, east, north): (f64, f64, f64, f64) = areas[rng.random_range(0..areas.len())];
            let (x, y) = (x + rng.random_range(-east..east), y + rng.random_range(-north..north));
            format!("{:.6} {y:.6}", if x > 180.0 { x - 360.0 } else { x })
        }
        // Valkey finds nothing in a polygon whose centroid is beyond 85 degrees.
        "<corner>" => format!("{:.3} {:.3}", rng.random_range(-80.0..80.0), rng.random_range(-60.0..84.0)),
        "<length>" => format!("{:.2}", 10f64.powf(rng.random_range(-1.0..4.6))),
        "<order>" => "[ASC|DESC|] [COUNT 3|COUNT 4 ANY||]".into(),
        // Those of 1 and 2.
        "<digest>" => "[65cd25028f98f158|FB95A7322F5DA314]".into(),
        "<expiry>" => "[EXAT 4000000000|PXAT 4100000000000|EX 0]".into(),
        "<keeping>" => "[<expiry>|<expiry> ENX|PXAT 1|PERSIST|ENX|||]".into(),
        _ => return None,
    })
}

/// Makes the choices of a pattern.
pub(crate) fn choose(pattern: &str, rng: &mut SmallRng) -> String {
    let (mut text, mut rest) = (String::new(), pattern);
    while let Some((before, after)) = rest.split_once('[') {
        let (inside, after) = after.split_once(']').expect("a closing bracket");
        text += before;
        text += inside.split('|').collect::<Vec<_>>().choose(rng).expect("a choice");
        rest = after;
    }
    text + rest
}

fn fill(pattern: &str, rng: &mut SmallRng, words: &mut Vec<Vec<u8>>) {
    for word in choose(pattern, rng).split_whitespace() {
        match parameter(word, rng) {
            Some(pattern) => fill(&pattern, rng, words),
            None => words.push(word.into()),
        }
    }
}

fn run(pair: Pair, patterns: &[&str]) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let (seed, steps) = (number("COMPAT_SEED").unwrap_or(1), number("COMPAT_STEPS").unwrap_or(STEPS));
    println!("replay: COMPAT_SEED={seed} COMPAT_STEPS={steps} tests/second-tier suites generated");
    let mut rng = SmallRng::seed_from_u64(seed);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut both = pair.connect(protocol);
        for _ in 0..steps / PIPELINE as u64 {
            let mut commands = vec![Vec::new(); PIPELINE];
            for words in &mut commands {
                let pattern = patterns.choose(&mut rng).expect("a pattern");
                fill(pattern, &mut rng, words);
            }
            for (command, replies) in commands.iter().zip(both.pipeline(&commands)) {
                let (redis, capstan) = (replies.redis.escape_ascii(), replies.capstan.escape_ascii());
                assert!(
                    same(Check::Exact, &replies),
                    "{}\nredis   {redis}\ncapstan {capstan}",
                    show(command)
                );
            }
        }
    }
}

fn beside(newer: Newer) -> Pair {
    Pair::beside(&newer.program("server"), &[])
}

#[test]
#[ignore = "needs Redis"]
fn hyperloglogs_have_the_bytes_and_counts_of_redis() {
    run(Pair::start(&[]), HYPERLOGLOG);
}

#[test]
#[ignore = "needs Redis"]
fn geo_searches_have_the_digits_and_order_of_redis() {
    run(Pair::start(&[]), GEO);
}

#[test]
#[ignore = "needs Valkey"]
fn polygons_and_delifeq_answer_as_in_valkey() {
    run(beside(Newer::Valkey), POLYGONS);
}

#[test]
#[ignore = "needs Redis"]
fn conditional_string_commands_answer_as_in_redis_8() {
    run(beside(Newer::Redis), STRINGS);
}
