//! Replies that the recorded transcript lacks: newer features, limits, and corrections of Redis.

use super::{check_script, sandbox};
use crate::commands::definition::{LABEL_BYTES_MAX, LABELS_MAX};
use crate::range::AGGREGATORS_MAX;
use capstan_node_datatype::resp::Resp;

#[test]
fn nan_is_stored_and_counted_but_not_aggregated() {
    let mut sandbox = sandbox();
    check_script(
        &mut sandbox,
        "TS.CREATE key
         TS.MADD key 1 NaN key 2 4 key 3 -nan key 11 nan key 21 6
         TS.RANGE key 1 2 => *2 *2 :1 +NaN *2 :2 +4
         TS.RANGE key - + AGGREGATION avg 10 => *2 *2 :0 +4 *2 :20 +6
         TS.RANGE key - + AGGREGATION countNaN,countAll,count,first 10 => *3 *5 :0 +2 +3 +1 +4 *5 :10 +1 +1 +0 +NaN *5 :20 +0 +1 +1 +6
         TS.RANGE key - + FILTER_BY_VALUE -inf inf => *2 *2 :2 +4 *2 :21 +6
         TS.RANGE key - + FILTER_BY_VALUE nan 1 => -ERR TSDB: Couldn't parse MIN
         TS.ADD key 2 nan ON_DUPLICATE LAST
         TS.ADD key 3 5 ON_DUPLICATE FIRST
         TS.RANGE key 2 3 => *2 *2 :2 +4 *2 :3 +5
         TS.ADD key 30 nan
         TS.INCRBY key 1 => -ERR TSDB: cannot increment/decrement NaN value",
    );
    assert!(sandbox.run_line("TS.ADD key 1 1 ON_DUPLICATE SUM").ends_with("MAX/MIN/SUM"));
    sandbox.resp = Resp::Three;
    check_script(&mut sandbox, "TS.GET key => *2 :30 ,nan");
}

#[test]
fn empty_buckets_lie_between_the_samples_that_pass_the_filter() {
    check_script(
        &mut sandbox(),
        "TS.CREATE key
         TS.MADD key 15 1 key 25 100 key 45 4 key 95 100
         TS.RANGE key 30 39 AGGREGATION sum,last,max 10 EMPTY => *1 *4 :30 +0 +100 +NaN
         TS.RANGE key 0 999 FILTER_BY_VALUE 0 9 AGGREGATION last,twa 10 EMPTY => *4 *3 :10 +1 +1.25 *3 :20 +1 +2 *3 :30 +1 +3 *3 :40 +4 +3.75
         TS.RANGE key 96 999 AGGREGATION sum 10 EMPTY => *0",
    );
}

#[test]
fn the_variance_of_large_values_keeps_its_precision() {
    check_script(
        &mut sandbox(),
        "TS.CREATE key
         TS.MADD key 1 1000000000001 key 2 1000000000002 key 3 1000000000003 key 11 1.5e308 key 12 1.5e308
         TS.RANGE key 0 9 AGGREGATION var.s,std.s 10 => *1 *3 :0 +1 +1
         TS.RANGE key 10 + AGGREGATION avg,sum 10 => *1 *3 :10 +1.5E308 +Infinity",
    );
}

#[test]
fn a_refused_command_creates_no_key() {
    let mut sandbox = sandbox();
    check_script(
        &mut sandbox,
        "TS.INCRBY key x => -ERR TSDB: invalid increase/decrease value
         TS.INCRBY key 1 TIMESTAMP -1 => -ERR TSDB: invalid timestamp, must be a nonnegative integer
         TS.DECRBY key 1 RETENTION x => -ERR TSDB: Couldn't parse RETENTION
         TS.ADD key 1 1 ON_DUPLICATE x => -ERR TSDB: Unknown DUPLICATE_POLICY
         TS.ADD key 1 1abc => -ERR TSDB: invalid value",
    );
    assert!(sandbox.value(b"key").is_none());
}

#[test]
fn a_star_is_the_time_of_the_command() {
    check_script(
        &mut sandbox(),
        "TS.ADD key * 1 => :1700000000000\nTS.INCRBY key 2\nTS.GET key => *2 :1700000000000 +3",
    );
}

#[test]
fn retention_drops_samples_for_good() {
    check_script(
        &mut sandbox(),
        "TS.CREATE key RETENTION 10
         TS.MADD key 1 1 key 5 2 key 12 3 key 15 4
         TS.RANGE key - + => *3 *2 :5 +2 *2 :12 +3 *2 :15 +4
         TS.ALTER key RETENTION 2
         TS.ALTER key RETENTION 0
         TS.RANGE key - + => *1 *2 :15 +4",
    );
}

#[test]
fn the_highest_timestamps_and_durations_do_not_overflow() {
    let script = "TS.CREATE key
         TS.CREATE sum
         TS.CREATERULE key sum AGGREGATION sum MAX 5
         TS.MADD key 0 1 key MAX 2 key 6 4
         TS.RANGE sum - + LATEST => *2 *2 :0 +1 *2 :5 +6
         TS.REVRANGE key - + COUNT 1 AGGREGATION sum MAX BUCKETTIMESTAMP + EMPTY => *1 *2 :MAX +2
         TS.REVRANGE key - + COUNT 1 AGGREGATION twa 1 EMPTY => *1 *2 :MAX +2
         TS.DEL key - + => :3";
    check_script(&mut sandbox(), &script.replace("MAX", &i64::MAX.to_string()));
}

#[test]
fn limits_are_named_in_their_errors() {
    let mut sandbox = sandbox();
    check_script(&mut sandbox, &format!("TS.CREATE key LABELS{}", " a b".repeat(LABELS_MAX)));
    check_script(&mut sandbox, "TS.MADD key 0 1 key 999999999999 1");
    for (line, limit) in [
        (format!("TS.ALTER key LABELS{}", " a b".repeat(LABELS_MAX + 1)), "1024 labels"),
        (format!("TS.ALTER key LABELS a {}", "b".repeat(LABEL_BYTES_MAX)), "1048576 bytes"),
        (format!("TS.RANGE key - + AGGREGATION min{} 1", ",max".repeat(AGGREGATORS_MAX)), "limit is 16"),
        ("TS.RANGE key - + AGGREGATION sum 1 EMPTY".to_owned(), "1000000 values"),
    ] {
        let reply = sandbox.run_line(&line);
        assert!(reply.starts_with("-ERR TSDB: ") && reply.contains(limit), "{reply}");
    }
    check_script(&mut sandbox, "TS.RANGE key - + COUNT 2 AGGREGATION sum 1 EMPTY => *2 *2 :0 +1 *2 :1 +0");
}

#[test]
fn ignore_does_not_drop_a_sample_on_a_follower() {
    let (mut primary, mut follower) = (sandbox(), sandbox());
    for line in [
        "TS.ADD key 1 5 IGNORE 10 10",
        "TS.ADD key 2 6",
        "TS.ADD key 2 -1 ON_DUPLICATE SUM",
        "TS.ADD key 3 5",
    ] {
        primary.run_line(line);
        for (key, change) in primary.log() {
            change.as_ref().unwrap().borrowed().commands(key, &mut |words| _ = follower.run(words)).unwrap();
        }
    }
    check_script(&mut follower, "TS.RANGE key - + => *3 *2 :1 +5 *2 :2 +5 *2 :3 +5");
}
