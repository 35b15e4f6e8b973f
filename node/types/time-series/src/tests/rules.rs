//! Compaction rules: their links, and their buckets under retention.

use super::{check_script, is_close, sandbox, series};
use crate::TIME_SERIES;
use crate::commands::rules::RULES_MAX;
use capstan_node_datatype::rdb::{Links, Owner};
use capstan_type_testkit::{OwnedValue, Sandbox};

/// Returns a sandbox in which a rule aggregates `raw` into `out`, in buckets of 10 ms.
fn with_rule(aggregator: &str) -> Sandbox {
    let mut sandbox = sandbox();
    let script = format!(
        "TS.CREATE raw DUPLICATE_POLICY LAST\nTS.CREATE out\nTS.CREATERULE raw out AGGREGATION {aggregator} 10"
    );
    check_script(&mut sandbox, &script);
    sandbox
}

#[test]
fn rules_raise_the_events_of_redis() {
    let mut sandbox = with_rule("sum");
    assert_eq!(sandbox.events(), ["ts.createrule:src", "ts.createrule:dest"]);
    check_script(&mut sandbox, "TS.ADD raw 1 1\nTS.INCRBY raw 1 TIMESTAMP 11");
    assert_eq!(sandbox.events(), ["ts.add:dest", "ts.incrby"]);
    check_script(&mut sandbox, "TS.DELETERULE raw out");
    assert_eq!(sandbox.events(), ["ts.deleterule:src", "ts.deleterule:dest"]);
}

#[test]
fn a_sample_in_the_open_bucket_counts_as_a_change_of_the_destination() {
    let mut sandbox = with_rule("sum");
    check_script(&mut sandbox, "TS.ADD raw 1 1");
    assert!(sandbox.log().iter().any(|(key, _)| key == b"out"));
}

#[test]
fn a_read_ignores_a_dead_link_and_a_write_drops_it() {
    let replacements: [fn(&mut Sandbox); 3] = [
        |sandbox| sandbox.set_value(b"out", None),
        |sandbox| sandbox.set_string(b"out"),
        |sandbox| {
            sandbox.set_value(b"out", None);
            sandbox.run_line("TS.CREATE out");
        },
    ];
    for replace in replacements {
        let mut sandbox = with_rule("sum");
        sandbox.run_line("TS.ADD raw 1 1");
        replace(&mut sandbox);
        assert!(sandbox.run_line("TS.INFO raw").contains("+rules *0"));
        check_script(&mut sandbox, "TS.ADD raw 11 1");
        assert!(series(&sandbox, "raw").links.is_none());
        assert!(sandbox.log().iter().all(|(key, _)| key == b"raw"));
    }
}

#[test]
fn a_destination_whose_source_is_gone_can_get_another() {
    let mut sandbox = with_rule("sum");
    sandbox.run_line("TS.ADD raw 1 1");
    sandbox.set_value(b"raw", None);
    check_script(
        &mut sandbox,
        "TS.GET out LATEST => *0\nTS.CREATE new\nTS.CREATERULE new out AGGREGATION max 5",
    );
}

#[test]
fn a_rule_survives_renaming_either_key() {
    let mut sandbox = with_rule("sum");
    sandbox.run_line("TS.ADD raw 1 1");
    sandbox.rename(b"raw", b"source");
    sandbox.rename(b"out", b"destination");
    check_script(
        &mut sandbox,
        "TS.MADD source 2 2 source 11 7\nTS.RANGE destination - + LATEST => *2 *2 :0 +3 *2 :10 +7",
    );
}

#[test]
fn a_rename_over_the_linked_key_leaves_no_link() {
    for (from, to) in [("raw", "out"), ("out", "raw")] {
        let mut sandbox = with_rule("sum");
        sandbox.rename(from.as_bytes(), to.as_bytes());
        assert!(series(&sandbox, to).links.is_none());
    }
}

#[test]
fn a_rename_over_another_destination_keeps_only_the_renamed_rule() {
    let mut sandbox = with_rule("sum");
    check_script(&mut sandbox, "TS.CREATE max\nTS.CREATERULE raw max AGGREGATION max 10");
    sandbox.rename(b"max", b"out");
    assert!(sandbox.run_line("TS.INFO raw").contains("+rules *1 *4 $3 out :10 +MAX :0"));
}

#[test]
fn dump_omits_links() {
    let sandbox = with_rule("sum");
    for key in [b"raw", b"out"] {
        let payload = sandbox.value(key).unwrap().to_rdb_of(Owner { key, links: Links::Omitted });
        let loaded = OwnedValue::from_rdb(&TIME_SERIES, &payload).unwrap();
        assert!(loaded.borrowed().view::<crate::series::Series>().flatten().unwrap().links.is_none());
    }
}

#[test]
fn an_update_opens_the_newest_bucket_of_a_new_rule() {
    check_script(
        &mut sandbox(),
        "TS.CREATE out
         TS.ADD raw 11 1
         TS.ADD raw 12 2
         TS.CREATERULE raw out AGGREGATION sum 10
         TS.GET out LATEST => *0
         TS.ADD raw 12 2 ON_DUPLICATE FIRST
         TS.GET out LATEST => *2 :10 +3",
    );
}

#[test]
fn a_closed_bucket_is_amended_once_retention_has_dropped_a_sample() {
    check_script(
        &mut with_rule("sum"),
        "TS.ALTER raw RETENTION 8
         TS.MADD raw 1 100 raw 7 1 raw 12 2 raw 8 1
         TS.RANGE out - + => *1 *2 :0 +102
         TS.DEL raw 10 + => :1
         TS.MADD raw 9 1 raw 13 5
         TS.RANGE out - + LATEST => *2 *2 :0 +103 *2 :10 +5",
    );
}

#[test]
fn a_late_sample_reaches_a_bucket_that_retention_has_cut() {
    for (aggregator, value) in [("count", 3), ("min", -6), ("range", 106), ("first", 100), ("avg", 32)] {
        let script = format!(
            "TS.ALTER raw RETENTION 8\nTS.MADD raw 1 100 raw 7 2 raw 12 2 raw 8 -6\nTS.RANGE out - + => *1 *2 :0 +{value}"
        );
        check_script(&mut with_rule(aggregator), &script);
    }
}

#[test]
fn a_cut_bucket_opens_again_after_its_remaining_samples_were_deleted() {
    check_script(
        &mut with_rule("avg"),
        "TS.ALTER raw RETENTION 8\nTS.MADD raw 1 100 raw 18 1\nTS.DEL raw 10 19 => :1\nTS.ADD raw 5 2
         TS.RANGE out - + => *0
         TS.RANGE out - + LATEST => *1 *2 :0 +51",
    );
}

#[test]
fn writes_after_deleting_the_newest_samples_count_once() {
    for (writes, expected) in [
        (
            "TS.MADD raw 51 1 raw 68 1; TS.ALTER raw RETENTION 0; TS.DEL raw 0 100; TS.MADD raw 5 1 raw 3 10 raw 11 1",
            ":0 +11",
        ),
        ("TS.MADD raw 11 100 raw 28 1; TS.DEL raw 20 29; TS.MADD raw 15 2 raw 21 1", ":10 +102"),
    ] {
        let mut sandbox = with_rule("sum");
        check_script(&mut sandbox, &format!("TS.ALTER raw RETENTION 8\n{}", writes.replace("; ", "\n")));
        let buckets = sandbox.run_line("TS.RANGE out - + LATEST") + " ";
        assert!(buckets.contains(&format!("{expected} ")), "{writes}: {buckets}");
    }
}

#[test]
fn a_late_sample_counts_after_a_cut_bucket_was_deleted_and_written_again() {
    check_script(
        &mut with_rule("avg"),
        "TS.ALTER raw RETENTION 8\nTS.MADD raw 51 1 raw 68 1\nTS.ALTER raw RETENTION 0\nTS.DEL raw 0 100
         TS.MADD raw 55 2 raw 61 1 raw 57 4\nTS.RANGE out - + => *1 *2 :50 +3",
    );
}

#[test]
fn an_append_to_a_new_rule_ignores_the_samples_that_it_drops() {
    check_script(
        &mut sandbox(),
        "TS.ADD raw 1 100 RETENTION 3\nTS.CREATE out\nTS.CREATERULE raw out AGGREGATION sum 10
         TS.ADD raw 7 2\nTS.GET out LATEST => *2 :0 +2",
    );
}

/// Returns a sandbox whose rule does not know the sample that retention has dropped from the closed bucket 0.
fn with_incomplete_bucket(aggregator: &str) -> Sandbox {
    let mut sandbox = sandbox();
    let script = format!(
        "TS.CREATE raw RETENTION 8\nTS.MADD raw 1 1 raw 7 2 raw 12 2\nTS.ADD out 0 100
         TS.CREATERULE raw out AGGREGATION {aggregator} 10"
    );
    check_script(&mut sandbox, &script);
    sandbox
}

#[test]
fn a_bucket_that_was_cut_before_its_rule_existed_is_amended() {
    for (aggregator, value) in [("sum", 95), ("count", 101), ("min", -5), ("max", 100), ("last", -5)] {
        let script = format!("TS.ADD raw 8 -5\nTS.RANGE out - + => *1 *2 :0 +{value}");
        check_script(&mut with_incomplete_bucket(aggregator), &script);
    }
}

#[test]
fn a_sample_that_cannot_be_counted_is_refused_until_its_bucket_is_deleted() {
    let mut sandbox = with_incomplete_bucket("avg");
    assert!(sandbox.run_line("TS.ADD raw 8 4").contains("its buckets between 0 and 9 may include"));
    assert!(sandbox.log().is_empty());
    check_script(&mut sandbox, "TS.DEL out 0 0\nTS.MADD raw 8 4 raw 9 9\nTS.RANGE out - + => *1 *2 :0 +5");
}

#[test]
fn a_replayed_sample_that_cannot_be_counted_recomputes_its_bucket_as_in_redis() {
    let mut sandbox = with_incomplete_bucket("avg");
    sandbox.is_replaying = true;
    check_script(&mut sandbox, "TS.ADD raw 8 4\nTS.RANGE out - + => *1 *2 :0 +3");
}

#[test]
fn a_backfill_recomputes_the_buckets_that_were_deleted_for_it() {
    for aggregator in ["avg", "count", "first", "var.p", "twa"] {
        let mut sandbox = with_rule(aggregator);
        check_script(
            &mut sandbox,
            "TS.ALTER raw RETENTION 2\nTS.MADD raw 21 7 raw 51 100 raw 68 3\nTS.ALTER raw RETENTION 0",
        );
        assert!(sandbox.run_line("TS.ADD raw 4 1").contains("its buckets between 20 and 51 may include"));
        check_script(
            &mut sandbox,
            "TS.DEL out 20 50\nTS.MADD raw 23 4 raw 4 1 raw 7 8 raw 2 5 raw 12 2 raw 15 9 raw 7 6 raw 51 100",
        );
        let expected = sandbox.run_line(&format!("TS.RANGE raw - + AGGREGATION {aggregator} 10"));
        let found = sandbox.run_line("TS.RANGE out - + LATEST");
        assert!(is_close(&found, &expected), "{aggregator}: {found}, {expected}");
    }
}

#[test]
fn a_new_rule_accepts_appended_samples_for_a_bucket_that_its_destination_has() {
    check_script(
        &mut sandbox(),
        "TS.CREATE raw RETENTION 2\nTS.MADD raw 1 1 raw 5 2\nTS.ADD out 0 100
         TS.CREATERULE raw out AGGREGATION avg 10
         TS.MADD raw 6 3 raw 7 5 raw 11 0\nTS.RANGE out - + => *1 *2 :0 +4",
    );
}

#[test]
fn a_backfill_without_the_rule_leaves_later_buckets_incomplete() {
    check_script(
        &mut with_rule("sum"),
        "TS.ALTER raw RETENTION 5\nTS.MADD raw 11 1 raw 18 2 raw 20 0\nTS.ALTER raw RETENTION 0
         TS.DELETERULE raw out\nTS.ADD raw 5 9\nTS.CREATERULE raw out AGGREGATION sum 10
         TS.ADD raw 19 4\nTS.RANGE out - + => *1 *2 :10 +7",
    );
}

#[test]
fn a_rule_counts_samples_after_timestamps_in_the_future_were_deleted() {
    check_script(
        &mut sandbox(),
        "TS.CREATE raw RETENTION 10\nTS.MADD raw 1000000 1 raw 1000020 1\nTS.DEL raw 1000020 1000020
         TS.CREATE out\nTS.CREATERULE raw out AGGREGATION sum 100
         TS.MADD raw 100 1 raw 105 1 raw 120 1 raw 121 1 raw 115 1 raw 200 1 raw 250 1 raw 251 1 raw 300 1
         TS.RANGE out - + => *2 *2 :100 +5 *2 :200 +3",
    );
}

#[test]
fn a_backfilled_sample_can_be_deleted() {
    check_script(
        &mut with_rule("sum"),
        "TS.ALTER raw RETENTION 5\nTS.MADD raw 11 1 raw 20 0\nTS.ALTER raw RETENTION 0\nTS.DEL out 10 11
         TS.MADD raw 5 9 raw 7 1\nTS.DEL raw 5 5 => :1\nTS.RANGE out - + => *1 *2 :0 +1",
    );
}

#[test]
fn a_backfill_of_dropped_samples_is_refused() {
    let mut sandbox = with_rule("sum");
    check_script(
        &mut sandbox,
        "TS.ALTER raw RETENTION 2\nTS.MADD raw 1 100 raw 7 1 raw 11 2 raw 18 3\nTS.ALTER raw RETENTION 0",
    );
    for time in [1, 2, 7, 11] {
        assert!(sandbox.run_line(&format!("TS.ADD raw {time} 1")).contains("cannot count this sample"));
    }
    check_script(&mut sandbox, "TS.RANGE out - + LATEST => *2 *2 :0 +101 *2 :10 +5");
}

#[test]
fn repeating_the_newest_sample_fills_the_open_bucket_of_a_new_rule() {
    check_script(
        &mut sandbox(),
        "TS.ADD raw 11 2\nTS.ADD raw 12 3\nTS.CREATE out\nTS.CREATERULE raw out AGGREGATION sum 10
         TS.ADD raw 12 3 ON_DUPLICATE LAST
         TS.GET out LATEST => *2 :10 +5",
    );
}

#[test]
fn a_bucket_is_recomputed_if_retention_has_dropped_only_older_samples() {
    for (aggregator, writes, expected) in [
        ("first", "raw 900 1 raw 1500 2 raw 1450 3", "+3"),
        ("sum", "raw 900 1 raw 1950 2 raw 2010 3 raw 1950 7", "+7"),
    ] {
        check_script(
            &mut sandbox(),
            &format!(
                "TS.CREATE raw RETENTION 100 DUPLICATE_POLICY LAST
                 TS.CREATE out
                 TS.CREATERULE raw out AGGREGATION {aggregator} 1000
                 TS.MADD {writes}
                 TS.RANGE out 1000 1000 LATEST => *1 *2 :1000 {expected}"
            ),
        );
    }
}

#[test]
fn a_loaded_series_assumes_that_retention_has_cut_its_oldest_bucket() {
    let mut sandbox = with_rule("sum");
    check_script(&mut sandbox, "TS.ALTER raw RETENTION 8\nTS.MADD raw 1 100 raw 7 1 raw 12 2");
    let loaded = OwnedValue::from_rdb(&TIME_SERIES, &sandbox.value(b"raw").unwrap().to_rdb());
    sandbox.set_value(b"raw", loaded.ok());
    assert!(sandbox.run_line("TS.DEL raw 7 7").contains("beyond the series retention"));
    check_script(&mut sandbox, "TS.ADD raw 8 1\nTS.RANGE out - + => *1 *2 :0 +102");
}

#[test]
fn an_open_bucket_is_amended_if_retention_has_dropped_a_sample() {
    for aggregator in ["sum", "avg", "count", "first", "last", "max", "var.s", "twa", "countall"] {
        let [trimmed, whole] = [4, 0].map(|retention| {
            let mut sandbox = with_rule(aggregator);
            check_script(&mut sandbox, &format!("TS.ALTER raw RETENTION {retention}"));
            check_script(&mut sandbox, "TS.MADD raw 0 50 raw 5 1 raw 8 2 raw 6 7 raw 8 3 raw 6 -4");
            sandbox.run_line("TS.GET out LATEST")
        });
        assert!(is_close(&trimmed, &whole), "{aggregator}: {trimmed}, {whole}");
    }
}

#[test]
fn a_bucket_that_retention_has_cut_cannot_be_deleted_in_part() {
    let mut sandbox = with_rule("sum");
    check_script(
        &mut sandbox,
        "TS.ALTER raw RETENTION 8\nTS.MADD raw 1 1 raw 7 1 raw 12 1\nTS.ALTER raw RETENTION 0",
    );
    assert!(sandbox.run_line("TS.DEL raw 7 7").contains("beyond the series retention"));
    check_script(&mut sandbox, "TS.DEL raw 0 9 => :1\nTS.RANGE out - + => *0");
}

#[test]
fn a_follower_deletes_a_back_filled_bucket_before_it_stores_it() {
    let (mut sandbox, mut sent) = (with_rule("sum"), Vec::new());
    check_script(&mut sandbox, "TS.ADD raw 25 1\nTS.ADD raw 15 2");
    for (key, change) in sandbox.log() {
        let mut send = |words: &[&[u8]]| sent.push(words.join(&b' ').escape_ascii().to_string());
        change.as_ref().unwrap().borrowed().commands(key, &mut send).unwrap();
    }
    assert_eq!(
        sent,
        ["TS.ADD raw 15 2 ON_DUPLICATE last", "TS.DEL out 10 10", "TS.ADD out 10 2 ON_DUPLICATE block"]
    );
}

#[test]
fn a_source_has_a_limited_number_of_rules() {
    let mut sandbox = with_rule("sum");
    sandbox.checks_replica = false;
    let mut add = |number: usize| {
        sandbox.run_line(&format!("TS.CREATE {number}"));
        sandbox.run_line(&format!("TS.CREATERULE raw {number} AGGREGATION min 5"))
    };
    assert!((1..RULES_MAX).all(|number| add(number) == "+OK"));
    assert_eq!(add(0), "-ERR TSDB: a series can have at most 256 rules");
}
