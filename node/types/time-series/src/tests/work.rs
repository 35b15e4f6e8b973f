//! Estimates of work, and the inputs that must not cause more work than was estimated.

use super::{check_script, sandbox, series};
use crate::TIME_SERIES;
use crate::samples::{Blocks, Direction, Sample, TIME_MAX};
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::work::{LARGE, Value};
use capstan_node_datatype::erased::AnyChange;
use capstan_node_datatype::resp::key::Span;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox};
use std::ops::{ControlFlow, Range};

/// Returns the estimate that a node makes for `line`, all of whose keys are taken to be `raw`.
fn estimate(sandbox: &Sandbox, line: &str) -> usize {
    let (mut spans, mut at) = (Vec::new(), 0);
    for word in line.split(' ') {
        spans.push(Span { at: at as u32, len: word.len() as u32 });
        at += word.len() + 1;
    }
    let args = Args::new(line.as_bytes(), &spans, &[]);
    let command = TIME_SERIES.commands.iter().find(|command| args.is(0, command.name)).unwrap();
    let mut positions = Vec::new();
    command.keys.find(args, &mut positions);
    let value = Value(sandbox.value(b"raw").map(OwnedValue::borrowed));
    if let Some(total_work) = command.total_work {
        return args.len() + total_work(args, &|_| value);
    }
    args.len() + positions.iter().map(|_| command.work.unwrap()(args, &value)).sum::<usize>()
}

/// Stores `value` at all `times` of `raw`, without running its rules.
fn fill(sandbox: &mut Sandbox, times: Range<u64>, value: f64) {
    let mut stored = sandbox.value(b"raw").cloned();
    for samples in Vec::from_iter(times.map(|time| Sample { time, value })).chunks(4096) {
        let mut bytes = Vec::new();
        crate::samples::packed::encode(samples, &mut bytes);
        let change = AnyChange { data_type: &TIME_SERIES, op: crate::change::PUT_ALL, bytes: &bytes };
        OwnedChange::checked(change).apply_to(&mut stored);
    }
    sandbox.set_value(b"raw", stored);
}

/// Returns a sandbox in which `raw` has 20,000 samples from 100,000 on, and `count` rules with buckets of 100,000 ms.
fn with_rules(count: usize, aggregator: &str) -> Sandbox {
    let mut sandbox = sandbox();
    sandbox.checks_replica = false;
    check_script(&mut sandbox, "TS.CREATE raw DUPLICATE_POLICY LAST");
    fill(&mut sandbox, 100_000..120_000, 1.0);
    for key in 0..count {
        check_script(
            &mut sandbox,
            &format!("TS.CREATE {key}\nTS.CREATERULE raw {key} AGGREGATION {aggregator} 100000"),
        );
    }
    sandbox
}

fn madd(times: impl IntoIterator<Item = u64>) -> String {
    times.into_iter().fold("TS.MADD".to_owned(), |line, time| line + &format!(" raw {time} 1"))
}

#[test]
fn the_clock_counts_as_an_update_of_the_newest_sample() {
    let sandbox = with_rules(8, "sum");
    assert_eq!(estimate(&sandbox, "TS.ADD raw 120000 1"), 4 + 8);
    assert_eq!(estimate(&sandbox, "TS.ADD raw 119999 1"), 4 + 8 + 8 * 20_000 / 16);
    for line in ["TS.ADD raw * 1", "TS.MADD raw * 1"] {
        assert_eq!(estimate(&sandbox, line), 4 + 8 + 8 * 20_000 / 16, "{line}");
    }
}

#[test]
fn a_long_madd_is_little_work_only_if_all_its_samples_are_appended() {
    let sandbox = with_rules(2, "sum");
    let appended = 120_000..121_000;
    assert_eq!(estimate(&sandbox, &madd(appended.clone())), 3001 + 2 * 1000);
    assert!(estimate(&sandbox, &madd(appended.clone().take(990).chain(110_000..110_010))) > LARGE);
    assert!(estimate(&sandbox, &madd(appended.rev())) > LARGE);
    // The oldest timestamp lies in an empty bucket.
    assert!(estimate(&sandbox, &madd([5].into_iter().chain(110_000..110_010))) > LARGE);
}

#[test]
fn many_late_samples_are_much_work_without_rules() {
    let sandbox = with_rules(0, "sum");
    assert_eq!(estimate(&sandbox, &madd(120_000..120_200)), 601);
    assert!(estimate(&sandbox, &madd(110_000..110_200)) > LARGE);
}

#[test]
fn the_buckets_of_neighbouring_samples_are_estimated() {
    let mut sandbox = with_rules(8, "twa");
    check_script(&mut sandbox, "TS.ADD raw 500000 nan");
    for line in ["TS.ADD raw 300000 1", "TS.ADD raw 600000 1", "TS.DEL raw 400000 +"] {
        assert!(estimate(&sandbox, line) > LARGE, "{line}");
    }
}

#[test]
fn a_filtered_search_for_the_previous_sample_is_estimated() {
    let sandbox = with_rules(0, "sum");
    let query = "119999 119999 FILTER_BY_VALUE 1e9 2e9 AGGREGATION";
    assert!(estimate(&sandbox, &format!("TS.RANGE raw {query} max,min 1000")) < 100);
    assert!(estimate(&sandbox, &format!("TS.RANGE raw {query} last,min 1000")) > 20_000 / 16);
    assert!(estimate(&sandbox, &format!("TS.NRANGE 2 raw raw {query} twa min 1000")) > 20_000 / 16);
}

#[test]
fn a_search_for_a_neighbour_skips_blocks_of_nans() {
    let mut sandbox = with_rules(0, "sum");
    fill(&mut sandbox, 100_001..119_999, f64::NAN);
    check_script(
        &mut sandbox,
        "TS.ADD raw 119999 20000
         TS.RANGE raw 110000 110010 AGGREGATION twa 10 EMPTY COUNT 1 => *1 *2 :110000 +10006",
    );
    let mut decoded = 0;
    series(&sandbox, "raw").samples.scan_in(
        Blocks::WithNonNan,
        0..=TIME_MAX,
        Direction::Backward,
        &mut |run| {
            decoded += run.times.len();
            ControlFlow::Continue(())
        },
    );
    assert!(decoded < 1100, "{decoded}");
}

#[test]
fn loading_recomputes_only_as_many_variances_as_its_budget_allows() {
    let mut sandbox = with_rules(6, "var.p");
    fill(&mut sandbox, 100_000..120_000, 1e9);
    check_script(&mut sandbox, "TS.ADD raw 119999 1000000001");
    let exact = sandbox.run_line("TS.GET 0 LATEST");
    let loaded = OwnedValue::from_rdb(&TIME_SERIES, &sandbox.value(b"raw").unwrap().to_rdb());
    sandbox.set_value(b"raw", loaded.ok());
    let is_exact = [0, 1, 2, 3, 4, 5].map(|key| sandbox.run_line(&format!("TS.GET {key} LATEST")) == exact);
    assert_eq!(is_exact, [true, true, true, true, false, false]);
}

#[test]
fn many_repeated_keywords_are_parsed_in_linear_time() {
    let line = format!("TS.MRANGE - +{}", " GROUPBY".repeat(100_000));
    assert_eq!(sandbox().run_line(&line), "-ERR TSDB: missing FILTER argument");
}

#[test]
fn the_time_before_another_is_found_in_every_part_of_a_series() {
    let mut samples = crate::samples::Samples::default();
    for time in (10..1200).chain(1..10) {
        samples.put(Sample { time: 3 * time, value: 1.0 });
    }
    for time in (0..200).chain((200..3700).step_by(7)) {
        let expected = (time > 3).then(|| ((time - 1) / 3).min(1199) * 3);
        assert_eq!(samples.time_before(time), expected, "{time}");
    }
}
