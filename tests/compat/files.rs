//! Files and payloads between a Capstan node and a real Redis, in both directions.

use crate::pair::{Pair, Protocol};
use capstan_tests::deadline::OutputInTime;
use capstan_tests::needs;
use capstan_tests::process::redis_server;
use std::process::Command;

/// Data of every type, small and large, with and without expiry.
pub(crate) fn fill(pair: &Pair) -> Vec<String> {
    let mut both = pair.connect(Protocol::Resp2);
    let many =
        |word: &str, from: usize| (from..from + 700).map(|i| format!(" {word}{i}")).collect::<String>();
    let scored = (0..700).map(|i| format!(" {}.5 member{i}", i * 7 % 500)).collect::<String>();
    let fields = (0..700).map(|i| format!(" field{i} {i}")).collect::<String>();
    let lines = [
        "SET text hello".to_owned(),
        "SET number -70000".to_owned(),
        format!("SET long {}", "again and again ".replace(' ', "_").repeat(900)),
        "SET brief x EX 1000".to_owned(),
        "RPUSH list a 1 -200 70000 -9000000000 b".to_owned(),
        format!("RPUSH longlist{}", many("element", 0)),
        format!("RPUSH largelist a {} b", "y".repeat(70_000)),
        "HSET hash f v g 7".to_owned(),
        format!("HSET largehash{fields}"),
        "SADD ints 1 2 300".to_owned(),
        format!("SADD manyints{}", many("", 100_000)),
        "SADD set a b 3".to_owned(),
        format!("SADD largeset{}", many("member", 0)),
        "ZADD zset 1 a 2.25 b -inf c inf d".to_owned(),
        format!("ZADD largezset{scored}"),
    ];
    for line in &lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        let replies = both.ask(&words);
        assert_eq!(replies.redis, replies.capstan, "{}", &line[..line.len().min(60)]);
    }
    lines.iter().filter_map(|line| line.split_whitespace().nth(1)).map(str::to_owned).collect()
}

/// The payload in the reply to DUMP.
fn payload(reply: &[u8]) -> &[u8] {
    let from = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
    &reply[from..reply.len() - 2]
}

#[test]
#[ignore = "needs Redis"]
fn each_server_restores_what_the_other_has_dumped() {
    let pair = Pair::start(&["--enable-debug-command", "yes"]);
    let keys = fill(&pair);
    let (mut redis, mut capstan) = pair.apart();
    for key in &keys {
        let digest = redis.ask(&["DEBUG", "DIGEST-VALUE", key]).expect("a digest");
        let (theirs, ours) =
            (redis.ask(&["DUMP", key]).expect("a dump"), capstan.ask(&["DUMP", key]).expect("a dump"));
        let restore = |payload: &'_ [u8]| {
            [&b"RESTORE"[..], key.as_bytes(), b"0", payload, b"REPLACE"].map(<[u8]>::to_vec)
        };
        assert_eq!(redis.ask(&restore(payload(&ours))).expect("a reply"), b"+OK\r\n", "{key}, ours to Redis");
        assert_eq!(
            capstan.ask(&restore(payload(&theirs))).expect("a reply"),
            b"+OK\r\n",
            "{key}, theirs to us"
        );
        if key != "brief" {
            assert_eq!(redis.ask(&["DEBUG", "DIGEST-VALUE", key]).expect("a digest"), digest, "{key}");
        }
        // What we have taken from Redis and give back is the same value still.
        let ours = capstan.ask(&["DUMP", key]).expect("a dump");
        assert_eq!(redis.ask(&restore(payload(&ours))).expect("a reply"), b"+OK\r\n", "{key}, back again");
        if key != "brief" {
            assert_eq!(
                redis.ask(&["DEBUG", "DIGEST-VALUE", key]).expect("a digest"),
                digest,
                "{key}, back again"
            );
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn redis_starts_with_the_file_that_redis_cli_has_fetched_from_us() {
    let pair = Pair::start(&["--enable-debug-command", "yes"]);
    let (cli, program) = (needs::program("redis-cli"), needs::program("redis-server"));
    let keys = fill(&pair);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup.rdb");
    let fetched = Command::new(cli)
        .args(["-p", &pair.capstan_address().port().to_string(), "--rdb"])
        .arg(&file)
        .output_in_time()
        .expect("redis-cli runs");
    assert!(fetched.status.success(), "{}", String::from_utf8_lossy(&fetched.stderr));
    let file = file.display().to_string();
    let (dir, name) = file.rsplit_once('/').expect("a directory");
    let server =
        redis_server(&program, &["--enable-debug-command", "yes", "--dir", dir, "--dbfilename", name]);
    let server = server.expect("redis-server starts with the file");
    let mut restored = server.connect().expect("it accepts");
    let (mut redis, _) = pair.apart();
    let question: Vec<&str> =
        ["DEBUG", "DIGEST-VALUE"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let digests = |wire: &mut capstan_tests::wire::Wire| {
        String::from_utf8(wire.ask(&question).expect("digests")).expect("text")
    };
    assert_eq!(digests(&mut restored), digests(&mut redis));
}
