//! Which commands are too slow for a worker thread.

use super::*;

/// Dispatches `command`, and returns whether it was left to a blocking thread.
fn is_long(bench: &mut Bench, command: &str) -> bool {
    bench.arrive(format!("{command}\n").as_bytes());
    matches!(bench.run().1, NextStep::Long(_))
}

#[test]
fn collection_scan_is_long_only_for_a_large_collection() {
    let mut bench = Bench::new();
    let fill = |members: usize| (0..members).map(|i| format!("SADD set m{i}\n")).collect::<String>();
    bench.say(&fill(100));
    assert!(bench.say("SMEMBERS set\n").starts_with("*100\r\n"));
    bench.say(&fill(9000));
    bench.arrive(b"SMEMBERS set\nSCARD set\n");
    let (replies, step, _) = bench.run();
    assert!(replies.is_empty() && matches!(step, NextStep::Long(_)), "{replies} {step:?}");
    assert_eq!(bench.say(""), ":9000\r\n", "what costs the same for any size is not");
    assert_eq!(bench.say("MULTI\nSMEMBERS set\n"), "+OK\r\n+QUEUED\r\n");
    bench.arrive(b"EXEC\n");
    assert!(matches!(bench.run().1, NextStep::Long(_)), "and EXEC is as its queue");
}

#[test]
fn work_estimate_depends_on_arguments_and_stored_data() {
    let mut bench = Bench::new();
    let numbers: String = (0..9000).map(|i| format!(" {i}")).collect();
    let pairs: String = (0..9000).map(|i| format!(" {i} {i}")).collect();
    // This many arguments alone make a command long, but half as many do not.
    for (push, all) in [("RPUSH list", &numbers), ("SADD set", &numbers), ("ZADD zset", &pairs)] {
        let words: Vec<&str> = all.split_ascii_whitespace().collect();
        for part in words.chunks(4000) {
            assert!(bench.say(&format!("{push} {}\n", part.join(" "))).starts_with(':'));
        }
    }
    let fields = |count| (0..count).map(|i| format!(" f{i}")).collect::<String>();
    bench.say(&format!("HSET packed{}\nHSET table{}\nSET short 1\n", fields(1000), fields(2000)));
    let (slot, change) = (Slot::of_key(b"large"), Change::set(&[b'x'; 2_000_000], None));
    bench.core.lanes().lock(bench.core.lanes().of(slot)).apply(&Effect {
        slot,
        db: 0,
        key: b"large",
        change,
    });
    for (command, long) in [
        ("LRANGE list 100 200", false),
        ("LRANGE list 0 -1", true),
        ("LPOP list 0", false),
        ("LPOP list 8999", true),
        ("LTRIM list 0 -1", false),
        ("LTRIM list 1 0", true),
        ("LMPOP 1 list LEFT COUNT 9000", true),
        ("SRANDMEMBER set 5", false),
        ("SRANDMEMBER set -100000", true),
        ("ZRANGE zset 0 10", false),
        ("ZRANGE zset 0 -1", true),
        ("ZRANGEBYSCORE zset 100 200", false),
        ("ZRANGEBYSCORE zset -inf +inf LIMIT 5 10", false),
        ("ZRANGEBYSCORE zset -inf +inf", true),
        ("ZREMRANGEBYSCORE zset -inf +inf", true),
        ("BITCOUNT short", false),
        ("BITCOUNT large", true),
        ("BITOP NOT to large", true),
        ("GET large", false),
        ("MGET short short", false),
        ("MGET short large", true),
        ("APPEND short x", false),
        ("SETRANGE short 100 x", false),
        ("SETRANGE new 100000000 x", true),
        ("SETBIT large 1 1", false),
        ("SETBIT new 4294967295 1", true),
        ("BITFIELD new GET u8 4294967280", false),
        ("BITFIELD new GET u8 0 SET u8 #100000000 1", true),
        (&format!("SADD new{numbers}"), true),
        (&format!("HMGET packed{}", fields(100)), false),
        (&format!("HMGET packed{}", fields(400)), true),
        (&format!("HMGET table{}", fields(400)), false),
        ("SWAPDB 0 1", true),
    ] {
        assert_eq!(is_long(&mut bench, command), long, "{}", &command[..command.len().min(50)]);
    }
    let key = capstan_node_resp::key::Key { bytes: b"large", slot, hash: bench.core.lanes().hash(b"large") };
    let unsent_reply =
        bench.core.lanes().lock(bench.core.lanes().of(slot)).find(0, key).unwrap().expanded().share_text();
    assert!(unsent_reply.is_some() && is_long(&mut bench, "SETBIT large 1 1"), "a shared string is copied");
    bench.say("MULTI\n");
    (0..9000).for_each(|_| drop(bench.say("INCR short\n")));
    bench.arrive(b"EXEC\n");
    assert!(matches!(bench.run().1, NextStep::Long(_)), "many short commands add up to a long one");
}
