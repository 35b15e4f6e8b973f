//! Grows a hash, a list, a set and a sorted set far beyond their packed forms and shrinks them again, beside
//! Redis 8.8. Every reply must match. A failing run prints its seed, which `COMPAT_SEED` replays.

use crate::compare::same;
use crate::pair::{Both, Pair, Protocol, show};
use crate::random;
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::newer::Newer;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The number of distinct members.
const MEMBERS: usize = 3000;
const PIPELINE: usize = 100;

const ADDING: &[&str] = &[
    "HSET hash <member> <value> <member> <value>",
    "HSETEX hash PXAT <deadline> FIELDS 1 <member> <value>",
    "[LPUSH|RPUSH] list <member> <value>",
    "LINSERT list [BEFORE|AFTER] <member> <value>",
    "SADD set <member> <member> <member>",
    "ZADD zset <score> <member> <score> <member> <score> <member>",
    "ZADD flat 0 <member> 0 <member> 0 <member>",
];
const REMOVING: &[&str] = &[
    "HDEL hash <member> <member> <member> <member> <member> <member> <member> <member>",
    "[LPOP|RPOP] list 2",
    "LREM list 0 <member>",
    "SREM set <member> <member> <member> <member> <member> <member> <member> <member>",
    "ZREM [zset|flat] <member> <member> <member> <member> <member> <member>",
    "[ZPOPMIN|ZPOPMAX] [zset|flat] 2",
];
/// Commands that neither grow nor shrink a collection by much.
const OTHERS: &[&str] = &[
    "HMGET hash <member> <member>",
    "HPEXPIREAT hash <deadline> FIELDS 1 <member>",
    "[HPERSIST|HPEXPIRETIME] hash FIELDS 2 <member> <member>",
    "LINDEX list <index>",
    "LSET list <index> <value>",
    "SMISMEMBER set <member> <member>",
    "ZADD zset XX INCR <score> <member>",
    "[ZRANK|ZREVRANK] [zset|flat] <member> WITHSCORE",
    "ZCOUNT zset <score> <score>",
    "[ZUNIONSTORE|ZINTERSTORE] both 3 zset set flat WEIGHTS 0.1 <score> 0.3 AGGREGATE [SUM|COUNT]",
    "ZMSCORE both <member> <member> <member> <member>",
    "[ZPOPMIN|ZPOPMAX] [zset|flat]",
    "ZRANGE zset <score> <score> BYSCORE [REV|] LIMIT 0 70 WITHSCORES",
    "ZRANGE flat <bound> <bound> BYLEX [REV|] LIMIT 3 70",
];
const READING_ALL: &[&str] = &[
    "HGETALL hash",
    "LRANGE list 0 -1",
    "SMEMBERS set",
    "ZRANGE zset 0 -1 WITHSCORES",
    "ZRANGE flat 0 -1 REV",
];

/// Returns a member. One in ten is too long to be stored within a page, if `may_be_long`.
fn member(rng: &mut SmallRng, may_be_long: bool) -> String {
    let number = rng.random_range(0..MEMBERS);
    format!("m{number:-<width$}", width = if may_be_long && number % 10 == 0 { 200 } else { number % 30 })
}

fn command(pattern: &str, rng: &mut SmallRng, may_be_long: bool) -> Vec<Vec<u8>> {
    let lengths: &[usize] = if may_be_long { &[0, 5, 20, 20, 60, 128, 129, 700, 4000] } else { &[0, 5, 60] };
    let text = crate::generated::choose(pattern, rng);
    let words = text.split_whitespace().map(|word| match word {
        "<member>" => member(rng, may_be_long),
        "<bound>" => format!("[{}", member(rng, may_be_long)),
        "<value>" => {
            char::from(rng.random_range(b'a'..=b'z')).to_string().repeat(*lengths.choose(rng).unwrap_or(&0))
        }
        "<score>" => (f64::from(rng.random_range(-600..600)) / 4.0).to_string(),
        "<index>" => rng.random_range(-1500..1500).to_string(),
        "<deadline>" => (4_000_000_000_000 + rng.random_range(0..1000u64)).to_string(),
        literal => literal.to_owned(),
    });
    words.map(String::into_bytes).collect()
}

fn compare(both: &mut Both, commands: &[Vec<Vec<u8>>]) {
    for (command, replies) in commands.iter().zip(both.pipeline(commands)) {
        let (redis, capstan) = (replies.redis.escape_ascii(), replies.capstan.escape_ascii());
        assert!(
            same(random::check(command), &replies),
            "{}\nredis   {redis}\ncapstan {capstan}",
            show(command)
        );
    }
}

#[test]
#[ignore = "needs Redis"]
fn large_collections_answer_as_in_redis_while_they_grow_and_shrink() {
    let program = Newer::Redis.program("server");
    let seed = random::number("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    println!("replay: COMPAT_SEED={seed} tests/second-tier suites large_collections");
    let rng = &mut SmallRng::seed_from_u64(seed);
    let pair = Pair::beside(&program, &[]);
    let mut both = pair.connect(Protocol::Resp2);
    // The first phase has no long element, so its collections outgrow their packed forms by their numbers.
    for (phase, changes) in [ADDING, REMOVING, ADDING, REMOVING].into_iter().enumerate() {
        for _ in 0..90 {
            let mut next = || {
                let patterns = if rng.random_bool(0.75) { changes } else { OTHERS };
                command(patterns.choose(rng).expect("a pattern"), rng, phase > 0)
            };
            compare(&mut both, &Vec::from_iter((0..PIPELINE).map(|_| next())));
        }
        compare(&mut both, &Vec::from_iter(READING_ALL.iter().map(|pattern| command(pattern, rng, false))));
    }
}
