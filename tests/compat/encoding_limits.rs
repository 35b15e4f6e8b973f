//! Exchanges each of Redis' types with the real servers, in both directions, at the sizes around each limit of each
//! encoding. A failing run prints its seed, which `COMPAT_SEED` replays.

use crate::pair::Pair;
use crate::random;
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::needs;
use capstan_tests::newer::Newer;
use capstan_tests::wire::{Value, Wire};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The lengths at which the header or the back-length of a listpack's element, the length of an RDB string, or the kind of a
/// list's node changes.
const LENGTH_LIMITS: [usize; 9] = [1, 20, 64, 126, 4096, 8182, 16_378, 16_384, 2_097_146];
/// The lengths that a stream can carry only between servers with the same form of the back-length.
const DISPUTED_LENGTHS: [usize; 2] = [16_378, 2_097_146];
/// The numbers of elements at which a collection or a stream's node changes its encoding, or a count its width.
const COUNT_LIMITS: [usize; 5] = [64, 100, 128, 512, 16_384];
/// The widths of the integers in listpacks, intsets and RDB strings.
const INTEGER_BITS: [u32; 7] = [7, 12, 15, 23, 31, 32, 63];

/// For each type, a command in which `?` stands for an element and `#` for its number, and the commands that read the value.
/// Ranges are read from both ends, because only that uses the back-lengths.
const TYPES: [(&str, &[&str]); 7] = [
    ("APPEND key ?", &["GET key"]),
    ("RPUSH key ?", &["LRANGE key 0 -1", "LINDEX key -2", "RPOP key 3"]),
    ("SADD key ?", &["SORT key ALPHA"]),
    ("HSET key # ?", &["HLEN key", "HMGET key 1 2 3 4 5 60 99 127 511 16383"]),
    ("HSET key ? #", &["HGETALL key"]),
    ("ZADD key # ?", &["ZRANGE key 0 -1 WITHSCORES", "ZRANGE key 0 -1 REV"]),
    ("XADD key # field ?", &["XRANGE key - +", "XREVRANGE key + -"]),
];

/// Returns the elements of each value to exchange.
fn element_lists(rng: &mut SmallRng) -> Vec<Vec<String>> {
    let around = |limit: usize| limit.saturating_sub(1)..=limit + 1;
    let mut lists = Vec::new();
    for len in LENGTH_LIMITS.into_iter().flat_map(around) {
        // One letter makes a text that Redis compresses.
        let last = if rng.random_bool(0.5) { b'a' } else { b'z' };
        let text = String::from_iter((0..len).map(|_| char::from(rng.random_range(b'a'..=last))));
        lists.push(vec!["head".to_owned(), text, "tail".to_owned()]);
    }
    for count in COUNT_LIMITS.into_iter().flat_map(around) {
        let prefix = if rng.random_bool(0.5) { "" } else { "e" };
        lists.push(Vec::from_iter((0..count).map(|number| format!("{prefix}{number}"))));
    }
    for limit in INTEGER_BITS.map(|bits| 1_i128 << bits) {
        lists.push([limit - 1, -limit].map(|number| number.to_string()).into());
        lists.push([limit, -limit - 1].map(|number| number.to_string()).into());
    }
    lists
}

fn write(wire: &mut Wire, command: &str, elements: &[String]) {
    wire.tell("DEL key").expect("a reply");
    for (first, chunk) in (1..).step_by(500).zip(elements.chunks(500)) {
        for (number, element) in (first..).zip(chunk) {
            let words = command.split(' ').map(|word| match word {
                "?" => element.clone(),
                "#" => usize::to_string(&number),
                _ => word.to_owned(),
            });
            wire.send(&capstan_tests::wire::encode(&Vec::from_iter(words))).expect("it is sent");
        }
        chunk.iter().for_each(|_| assert_eq!(wire.value().expect("a reply").error(), None, "{command}"));
    }
}

fn read(wire: &mut Wire, commands: &[&str]) -> Vec<Value> {
    let call =
        |command: &&str| match wire.call(&Vec::from_iter(command.split(' '))).expect("the server survives") {
            // The order of a hash's fields is not defined.
            Value::Array(items) if command.starts_with("HGETALL") => {
                let mut pairs = Vec::from_iter(items.chunks(2));
                pairs.sort_by_key(|pair| pair[0].bytes());
                Value::Array(pairs.concat())
            }
            reply => reply,
        };
    commands.iter().map(call).collect()
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn values_at_the_limits_of_their_encodings_survive_dump_and_restore_in_both_directions() {
    let seed = random::number("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    println!("replay: COMPAT_SEED={seed} tests/second-tier suites encoding_limits");
    let lists = element_lists(&mut SmallRng::seed_from_u64(seed));
    let servers = [
        (needs::program("redis-server"), true),
        (Newer::Redis.program("server"), false),
        (Newer::Valkey.program("server"), false),
    ];
    for (program, has_long_back_lengths) in servers {
        let pair = Pair::beside(&program, &[]);
        let (mut peer, mut capstan) = pair.apart();
        for ((command, reads), elements) in
            TYPES.iter().flat_map(|kind| lists.iter().map(move |list| (kind, list)))
        {
            let is_disputed = command.starts_with("XADD") && DISPUTED_LENGTHS.contains(&elements[1].len());
            for is_export in [false, true] {
                if is_export && is_disputed && !has_long_back_lengths {
                    continue;
                }
                let (from, to) =
                    if is_export { (&mut capstan, &mut peer) } else { (&mut peer, &mut capstan) };
                let case = format!(
                    "{} {command}, export {is_export}, {} x {} bytes",
                    program.display(),
                    elements.len(),
                    elements[1].len()
                );
                write(from, command, elements);
                let payload = from.call(&["DUMP", "key"]).expect("a reply");
                let restore =
                    [b"RESTORE", &b"key"[..], b"0", payload.bytes().expect("a payload"), b"REPLACE"];
                assert_eq!(to.call(&restore).expect("the server survives").error(), None, "{case}");
                assert!(read(from, reads) == read(to, reads), "{case}");
            }
        }
    }
}
