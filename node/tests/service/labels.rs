//! Tests of queries by labels on a standalone node.

use crate::search::{run, start};
use crate::wire::{Client, Parts, Value};
use capstan_node::store::usage::SplitMix64;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn selected(client: &mut Client, filter: &str) -> Vec<String> {
    run(client, &format!("TS.QUERYINDEX {filter}")).texts()
}

/// Creates `count` series, whose names begin with `series:`.
fn fill(client: &mut Client, count: usize) {
    for numbers in Vec::from_iter(0..count).chunks(100) {
        for number in numbers {
            client.send(&format!("TS.ADD series:{number} 1 1 LABELS kind gauge number {number}"));
        }
        numbers.iter().for_each(|_| assert_eq!(client.read().expect("a reply").error(), None));
    }
}

#[test]
fn label_queries_agree_with_the_keys_after_every_kind_of_write() {
    const WRITES: &str = "TS.CREATE A LABELS colour red; TS.ADD A 1 1 LABELS colour red size 1; TS.CREATE A; \
        TS.ALTER A LABELS colour red; TS.ALTER A LABELS colour blue; TS.INCRBY A 1 LABELS colour red; DEL A; SET A text; \
        RENAME A B; COPY A B REPLACE; MOVE A 1; SWAPDB 0 1; PEXPIREAT A 1; EXPIRE A 9999; SUNIONSTORE A none; DEL A B";
    let (_node, mut client) = start(&[]);
    let (writes, keys) = (Vec::from_iter(WRITES.split("; ")), ["a", "b", "c", "d"]);
    let (mut random, mut matches) = (SplitMix64(1), 0);
    let mut pick = |choices: &[&'static str]| choices[random.next_u64() as usize % choices.len()];
    for step in 0..600 {
        let write = pick(&writes)
            .replace(" A", &format!(" {}", pick(&keys)))
            .replace(" B", &format!(" {}", pick(&keys)));
        client.ask(&write);
        let expected = Vec::from_iter(keys.into_iter().filter(|key| {
            let info = client.ask(&format!("TS.INFO {key}"));
            info.error().is_none()
                && info.get("labels").list().iter().any(|pair| pair.texts() == ["colour", "red"])
        }));
        assert_eq!(selected(&mut client, "colour=red"), expected, "seed 1, step {step}: {write}");
        matches += expected.len();
    }
    assert!(matches > 100, "only {matches} matches were compared");
}

#[test]
fn transaction_and_script_select_their_own_writes_among_many_series() {
    let (_node, mut client) = start(&[]);
    fill(&mut client, 3000);
    let replies = run(&mut client, "MULTI; DEL series:1; TS.MGET FILTER kind=gauge; EXEC");
    assert_eq!(replies.list()[1].list().len(), 2999);
    let script = b"redis.call('DEL', 'series:2') return #redis.call('TS.QUERYINDEX', 'kind=gauge')";
    assert_eq!(client.ask_args(&[b"EVAL", script, b"0"]), Value::Integer(2998));
    client.ok("CONFIG SET slowlog-log-slower-than 0");
    assert_eq!(run(&mut client, "TS.MRANGE - + FILTER kind=gauge").list().len(), 2998);
    let slow = run(&mut client, "SLOWLOG GET");
    assert_eq!(slow.list().iter().filter(|entry| entry.list()[3].texts()[0] == "TS.MRANGE").count(), 1);
    assert!(client.info_field("cmdstat_ts.mrange").starts_with("calls=1,"));
}

#[test]
fn label_query_sees_one_instant_while_a_series_is_renamed() {
    let ((node, mut client), is_done) = (start(&[]), &AtomicBool::new(false));
    run(&mut client, "TS.CREATE name:0 LABELS kind gauge");
    let mut writer = node.client();
    let counts = std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in (0..1_000_000).take_while(|_| !is_done.load(Relaxed)) {
                writer.ok(&format!("RENAME name:{number} name:{}", number + 1));
            }
        });
        let count = |_| client.ask("TS.QUERYINDEX kind=gauge").items().map(<[Value]>::len);
        let counts = Vec::from_iter((0..300).map(count));
        is_done.store(true, Relaxed);
        counts
    });
    assert_eq!(counts, [Some(1); 300]);
}

#[test]
fn label_queries_reveal_nothing_of_keys_that_the_user_may_not_read() {
    let (_node, mut client) = start(&[]);
    run(&mut client, "TS.ADD own 1 1 LABELS kind gauge; TS.ADD other 1 2 LABELS kind gauge secret yes");
    run(&mut client, "TS.ADD written 1 4 LABELS kind gauge");
    let rules = ["on", ">password", "+@all", "~own", "%W~written", "(+get ~other)"];
    let words = Vec::from_iter(["ACL", "SETUSER", "tenant"].into_iter().chain(rules).map(str::as_bytes));
    assert_eq!(client.ask_args(&words).error(), None);
    client.ok("AUTH tenant password");
    assert_eq!(selected(&mut client, "kind=gauge"), ["own"]);
    assert_eq!(run(&mut client, "TS.QUERYLABELS LABELS").texts(), ["kind"]);
    assert_eq!(run(&mut client, "MULTI; TS.QUERYINDEX kind=gauge; EXEC").list()[0].texts(), ["own"]);
    let groups = run(&mut client, "TS.MRANGE - + FILTER kind=gauge GROUPBY kind REDUCE sum");
    assert_eq!(groups.list()[0].list()[2].list()[0].texts(), ["1", "1"]);
}
