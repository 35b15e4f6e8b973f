//! Compares scripts with Redis: fixed cases for errors, flags and commands, and seeded ones for conversions
//! and libraries.
//!
//! A failing run prints its seed, and `COMPAT_SEED=n` replays it. `DIFFERENCES` lists the intentional
//! differences.

use crate::pair::{Both, Pair, Protocol, show};
use capstan_proto::env::{Random, RealRandom};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Commands with `|` between their arguments, one on each line; `\n` is a line break.
const CASES: &str = include_str!("lua_cases.txt");

/// Intentional differences: the command, the start of Capstan's reply, and why Redis 7.0 differs.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    ("SCRIPT|DEBUG|YES", "-ERR SCRIPT DEBUG is not supported", "there is no debugger"),
    ("EVAL|return 1|0", "-ERR The script was not run", "there is no debugger"),
    ("SCRIPT|DEBUG|NO", "+OK", "it ends the refusal of scripts"),
    ("EVAL|return server.call('PING')|0", "+PONG", "Valkey's name for the table"),
    ("EVAL|return {redis.call('BLPOP','none',0),1}|0", "*2\r\n$-1\r\n:1", "allowed since Redis 7.2"),
    ("EVAL|return redis.call('ECHO',42.9)|0", "$4\r\n42.9\r\n", "the shortest digits since Redis 7.2"),
    (
        "EVAL|return redis.pcall('GET').ignore_error_stats_update|0",
        "$-1",
        "a field for Redis' own statistics",
    ),
    ("EVAL|return redis.call('WAIT',0,0)|0", ":0", "allowed since Redis 7.2"),
    (
        "EVAL|local t=redis.call('TIME') for i=1,1e6 do end return t[2]==redis.call('TIME')[2] and 1|0",
        ":1",
        "TIME stands still since Redis 7.2",
    ),
];

fn words(line: &str) -> Vec<String> {
    line.split('|').map(|word| word.replace("\\n", "\n")).collect()
}

fn compare(both: &mut Both, command: &[String], differences: &mut Vec<String>) {
    let replies = both.ask(command);
    if replies.redis != replies.capstan {
        let (redis, capstan) = (replies.redis.escape_ascii(), replies.capstan.escape_ascii());
        differences.push(format!(
            "{}\n  {command:?}\n  redis:   {redis}\n  capstan: {capstan}",
            show(&command[..1])
        ));
    }
}

#[test]
#[ignore = "needs Redis"]
fn scripts_answer_as_in_redis() {
    let pair = Pair::start(&[]);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let (mut both, mut differences) = (pair.connect(protocol), Vec::new());
        for line in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            compare(&mut both, &words(line), &mut differences);
        }
        assert!(differences.is_empty(), "{protocol:?}:\n{}", differences.join("\n"));
    }
    let (_, mut capstan) = pair.apart();
    for (line, ours, why) in DIFFERENCES {
        let reply = capstan.ask(&words(line)).expect("a reply");
        assert!(reply.starts_with(ours.as_bytes()), "{line} ({why}): {}", reply.escape_ascii());
    }
}

fn pick(rng: &mut SmallRng, words: &[&str]) -> String {
    words.choose(rng).copied().unwrap_or_default().to_owned()
}

fn number(rng: &mut SmallRng) -> String {
    match rng.random_range(0..5) {
        0 => rng.random_range(-40..300).to_string(),
        1 => (f64::from(rng.random_range(-4000..4000)) / 16.0).to_string(),
        2 => format!("({}2^{}+{})", pick(rng, &["", "-"]), rng.random_range(5..46), rng.random_range(-1..2)),
        3 => rng.random::<i32>().to_string(),
        _ => pick(rng, &["0", "1", "42.75", "-0.5", "1e9", "255", "65536"]),
    }
}

fn string(rng: &mut SmallRng) -> String {
    let length = *[0, 1, 3, 8, 31, 32, 300].choose(rng).unwrap_or(&1);
    let any = rng.random_bool(0.3);
    let byte = |rng: &mut SmallRng| if any { rng.random::<u8>() } else { rng.random_range(b' '..=b'z') };
    format!("'{}'", (0..length).map(|_| format!("\\{:03}", byte(rng))).collect::<Vec<_>>().concat())
}

/// A Lua value. A table has at most one named field, since the order of several is not defined.
fn value(rng: &mut SmallRng, depth: u32) -> String {
    match rng.random_range(0..if depth == 0 { 5 } else { 9 }) {
        0 | 1 => number(rng),
        2 | 3 => string(rng),
        4 => pick(rng, &["true", "false", "nil", "{}"]),
        5..=7 => {
            let items: Vec<_> = (0..rng.random_range(0..5)).map(|_| value(rng, depth - 1)).collect();
            format!("{{{}}}", items.join(","))
        }
        _ => match rng.random_range(0..8) {
            0 => "{ok='fine'}".into(),
            1 => "{err='CODE text'}".into(),
            2 => format!("{{double={}}}", rng.random_range(-400..400) as f32 / 4.0),
            3 => format!("{{map={{field={}}}}}", value(rng, depth - 1)),
            4 => "{set={member=true}}".into(),
            5 => "{big_number='123456789012345678901234567890'}".into(),
            6 => "{verbatim_string={format='txt',string='text'}}".into(),
            _ => format!("{{field={}}}", value(rng, depth - 1)),
        },
    }
}

/// Script templates. Each `<...>` is filled in at random.
const PATTERNS: &[&str] = &[
    "return <value>",
    "redis.setresp(3) return <value>",
    "return cjson.encode(<value>)",
    "return cjson.decode(cjson.encode(<value>))",
    "return cmsgpack.pack(<value>,<value>)",
    "return {cmsgpack.unpack(cmsgpack.pack(<value>,<value>))}",
    "return {bit.<bits>(<number>,<number>),bit.bnot(<number>),bit.tobit(<number>),bit.bswap(<number>)}",
    "return bit.tohex(<number>,<small>)",
    "local f='<format><format>' local s=struct.pack(f,<small>,<small>) return {s,struct.size(f),struct.unpack(f,s)}",
    "return {struct.unpack('>I2c0',struct.pack('>I2c0',3,'abc')..<string>)}",
    "return {tostring(<number>),<number>..'',redis.sha1hex(<string>),string.format('%d %5.2f',<number>,<number>)}",
    "redis.call('SET','text',<number>) return redis.call('GET','text')",
    "return redis.pcall(<command>)",
    "return redis.call(<command>)",
    "redis.setresp(3) return redis.pcall(<command>)",
    "redis.setresp(<resp>) local r=redis.pcall(<command>) return {type(r),type(r)=='table' and r.err or cjson.encode(r)}",
];

const COMMANDS: &[&str] = &[
    "'SET','text',<string>",
    "'GET','text'",
    "'GET','none'",
    "'INCRBY','count',<small>",
    "'INCR','list'",
    "'RPUSH','list',<number>",
    "'LPOP','list',2",
    "'BLMPOP',0,1,'none','LEFT'",
    "'LRANGE','list',0,<small>",
    "'HSET','hash','field',<string>",
    "'HGETALL','hash'",
    "'HMGET','hash','none','field'",
    "'SADD','set','member'",
    "'SMEMBERS','set'",
    "'ZADD','zset',<small>,'member'",
    "'ZSCORE','zset','member'",
    "'ZRANGE','zset',0,-1,'WITHSCORES'",
    "'DEL','text','list','hash'",
    "'TYPE','zset'",
];

fn fill(rng: &mut SmallRng, pattern: &str) -> String {
    let Some((before, (name, rest))) =
        pattern.split_once('<').and_then(|(a, b)| Some((a, b.split_once('>')?)))
    else {
        return pattern.into();
    };
    let filled = match name {
        "value" => value(rng, 3),
        "number" => number(rng),
        "string" => string(rng),
        "small" => rng.random_range(-8..9).to_string(),
        "resp" => pick(rng, &["2", "3"]),
        "bits" => pick(rng, &["band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror"]),
        "format" => {
            pick(rng, &["", "<", ">", "!4"])
                + &pick(rng, &["b", "B", "h", "H", "i", "i2", "I4", "l", "f", "d"])
        }
        _ => {
            let command = pick(rng, COMMANDS);
            fill(rng, &command)
        }
    };
    format!("{before}{filled}{}", fill(rng, rest))
}

#[test]
#[ignore = "needs Redis"]
fn random_scripts_answer_as_in_redis() {
    let pair = Pair::start(&[]);
    let setting = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = setting("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    println!("replay: COMPAT_SEED={seed}");
    let mut rng = SmallRng::seed_from_u64(seed);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let (mut both, mut differences) = (pair.connect(protocol), Vec::new());
        for _ in 0..setting("COMPAT_STEPS").unwrap_or(1500) {
            let pattern = pick(&mut rng, PATTERNS);
            compare(&mut both, &["EVAL".into(), fill(&mut rng, &pattern), "0".into()], &mut differences);
        }
        let first = &differences[..differences.len().min(8)];
        assert!(first.is_empty(), "{protocol:?}, {} differences:\n{}", differences.len(), first.join("\n"));
    }
}
