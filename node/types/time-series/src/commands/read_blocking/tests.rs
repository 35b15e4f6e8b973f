//! Tests of TS.READ.

use crate::TIME_SERIES;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::Sandbox;

/// Returns a sandbox whose series `s` has samples at 10, 20 and 30.
fn prepared() -> Sandbox {
    let mut sandbox = Sandbox::new(&TIME_SERIES, 0);
    (1..=3).for_each(|n| add(&mut sandbox, 10 * n));
    sandbox
}

#[track_caller]
fn add(sandbox: &mut Sandbox, time: u64) {
    assert_eq!(sandbox.run_line(&format!("TS.ADD s {time} 1")), format!(":{time}"));
}

/// Returns the reply with samples of the value 1 at `times`.
fn samples(times: impl IntoIterator<Item = u64>) -> String {
    let rows = Vec::from_iter(times.into_iter().map(|time| format!(" *2 :{time} +1")));
    format!("*{}{}", rows.len(), rows.concat())
}

#[track_caller]
fn block(sandbox: &mut Sandbox, line: &str) {
    assert_eq!(sandbox.run_line(line), "", "{line}");
}

#[test]
fn cursor_is_inclusive_and_max_count_keeps_the_oldest() {
    let mut sandbox = prepared();
    for (line, times) in [
        ("TS.READ s -", &[10, 20, 30][..]),
        ("TS.READ s 20", &[20, 30]),
        ("TS.READ s 21", &[30]),
        ("TS.READ s +", &[30]),
        ("TS.READ s $", &[]),
        ("TS.READ s 0 max_count 2 block 0 1", &[10, 20]),
        ("TS.READ s 11 BLOCK 0 2", &[20, 30]),
        ("TS.READ missing +", &[]),
    ] {
        assert_eq!(sandbox.run_line(line), samples(times.iter().copied()), "{line}");
    }
    sandbox.resp = Resp::Three;
    assert_eq!(sandbox.run_line("TS.READ s +"), "*1 *2 :30 ,1");
}

#[test]
fn nothing_follows_the_highest_timestamp() {
    let mut sandbox = prepared();
    add(&mut sandbox, i64::MAX as u64);
    assert_eq!(sandbox.run_line("TS.READ s $"), "*0");
    block(&mut sandbox, "TS.READ s $ BLOCK 1 1");
    assert_eq!(sandbox.time_out(), Some(samples([])));
}

#[test]
fn cursor_stays_where_it_was_resolved_and_older_samples_do_not_count() {
    let mut sandbox = prepared();
    block(&mut sandbox, "TS.READ s $ BLOCK 0 2");
    for time in [50, 25] {
        add(&mut sandbox, time);
        assert_eq!(sandbox.take_late_reply(), None);
    }
    add(&mut sandbox, 40);
    assert_eq!(sandbox.take_late_reply(), Some(samples([40, 50])));
}

#[test]
fn minimum_is_exact_for_a_cursor_within_a_sealed_block() {
    let mut sandbox = prepared();
    sandbox.checks_replica = false;
    (100..2600).for_each(|time| add(&mut sandbox, time));
    block(&mut sandbox, "TS.READ s 700 BLOCK 0 1905");
    for time in 2600..2605 {
        assert_eq!(sandbox.take_late_reply(), None);
        add(&mut sandbox, time);
    }
    assert_eq!(sandbox.take_late_reply(), Some(samples(700..2605)));
}

#[test]
fn every_write_that_adds_a_sample_wakes_the_reader() {
    for write in
        ["TS.ADD s 40 1", "TS.MADD s 40 1", "TS.INCRBY s 0 TIMESTAMP 40", "TS.DECRBY s 0 TIMESTAMP 40"]
    {
        let mut sandbox = prepared();
        block(&mut sandbox, "TS.READ s $ BLOCK 0 1");
        sandbox.run_line(write);
        assert_eq!(sandbox.take_late_reply(), Some(samples([40])), "{write}");
    }
}

#[test]
fn compaction_wakes_the_reader_of_a_destination_that_did_not_exist() {
    let mut sandbox = prepared();
    block(&mut sandbox, "TS.READ most + BLOCK 0 1");
    sandbox.run_line("TS.CREATE most");
    assert_eq!(sandbox.run_line("TS.CREATERULE s most AGGREGATION max 100"), "+OK");
    add(&mut sandbox, 110);
    assert_eq!(sandbox.take_late_reply(), None);
    add(&mut sandbox, 210);
    assert_eq!(sandbox.take_late_reply(), Some(samples([100])));
}

#[test]
fn timeout_returns_what_there_is_and_removal_returns_nothing() {
    let mut sandbox = prepared();
    block(&mut sandbox, "TS.READ s 11 BLOCK 5 9");
    assert_eq!(sandbox.time_out(), Some(samples([20, 30])));
    block(&mut sandbox, "TS.READ s 11 BLOCK 5 9");
    sandbox.set_value(b"s", None);
    assert_eq!(sandbox.take_late_reply(), Some(samples([])));
}

#[test]
fn transaction_refuses_only_a_read_that_would_wait() {
    let mut sandbox = prepared();
    sandbox.is_in_transaction = true;
    assert_eq!(sandbox.run_line("TS.READ s + BLOCK 0 1"), samples([30]));
    assert!(sandbox.run_line("TS.READ s + BLOCK 0 2").starts_with("-TSDB: blocking TS.READ"));
}

#[test]
fn options_are_checked_before_the_cursor_and_the_key() {
    let mut sandbox = prepared();
    sandbox.set_string(b"text");
    for (arguments, error) in [
        ("x LATEST", "-ERR wrong number of arguments"),
        ("x BLOCK 1", "-ERR wrong number of arguments"),
        ("x MAX_COUNT 1 MAX_COUNT 1", "-ERR wrong number of arguments"),
        ("x MAX_COUNT 0", "-TSDB: MAX_COUNT must be"),
        ("x BLOCK -1 1", "-TSDB: BLOCK milliseconds must be"),
        ("x BLOCK 1 0", "-TSDB: BLOCK min_count must be a positive"),
        ("x BLOCK 1 10000001", "-TSDB: BLOCK min_count must be at most 10000000"),
        ("x BLOCK 1 3 MAX_COUNT 2", "-TSDB: BLOCK min_count must be <= MAX_COUNT"),
        ("-1", "-TSDB: invalid timestamp"),
        ("0 BLOCK 0 1", "-WRONGTYPE"),
    ] {
        let reply = sandbox.run_line(&format!("TS.READ text {arguments}"));
        assert!(reply.starts_with(error), "{arguments}: {reply}");
    }
}
