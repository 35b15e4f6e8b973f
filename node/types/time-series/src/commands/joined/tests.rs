//! Tests of TS.NRANGE and TS.NREVRANGE.

use crate::TIME_SERIES;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::Sandbox;

fn prepared() -> Sandbox {
    let mut sandbox = Sandbox::new(&TIME_SERIES, 0);
    for key in ["a", "b", "blank"] {
        assert_eq!(sandbox.run_line(&format!("TS.CREATE {key}")), "+OK");
    }
    sandbox.run_line("TS.MADD a 10 1 a 20 2 a 25 4 b 10 5 b 30 6");
    sandbox
}

/// Asserts each reply, without its array headers and the signs of its simple strings.
#[track_caller]
fn check(sandbox: &mut Sandbox, exchanges: &[(&str, &str)]) {
    for (line, wanted) in exchanges {
        let reply = sandbox.run_line(line);
        let words = reply.split(' ').filter(|word| !word.starts_with('*'));
        assert_eq!(
            Vec::from_iter(words.map(|word| word.trim_start_matches('+'))).join(" "),
            *wanted,
            "{line}"
        );
    }
}

#[test]
fn row_has_a_timestamp_and_an_array_with_nan_for_missing_values() {
    let mut sandbox = prepared();
    assert_eq!(sandbox.run_line("TS.NRANGE 2 a b 30 30"), "*1 *2 :30 *2 +NaN +6");
    assert_eq!(sandbox.run_line("TS.NRANGE 1 blank - +"), "*0");
    sandbox.resp = Resp::Three;
    assert_eq!(sandbox.run_line("TS.NRANGE 2 a b 30 30"), "*1 *2 :30 *2 ,nan ,6");
}

#[test]
fn filters_apply_before_the_join_and_count_after_it() {
    let exchanges = [
        ("TS.NRANGE 2 a b - +", ":10 1 5 :20 2 NaN :25 4 NaN :30 NaN 6"),
        ("TS.NREVRANGE 2 a b - +", ":30 NaN 6 :25 4 NaN :20 2 NaN :10 1 5"),
        ("TS.NRANGE 4 b blank a b - + COUNT 2", ":10 5 NaN 1 5 :20 NaN NaN 2 NaN"),
        ("TS.NREVRANGE 2 a b - + COUNT 2", ":30 NaN 6 :25 4 NaN"),
        ("TS.NRANGE 2 a b - + FILTER_BY_VALUE 4 5", ":10 NaN 5 :25 4 NaN"),
        ("TS.NRANGE 2 a b - + FILTER_BY_TS 30 20", ":20 2 NaN :30 NaN 6"),
        ("TS.NRANGE 2 a b 30 10", ""),
    ];
    check(&mut prepared(), &exchanges);
}

#[test]
fn each_key_has_its_own_aggregators() {
    let exchanges = [
        ("TS.NRANGE 2 a b - + AGGREGATION avg,max count 10", ":10 1 1 1 :20 3 4 NaN :30 NaN NaN 1"),
        ("TS.NREVRANGE 2 a b - + AGGREGATION sum sum 10 EMPTY", ":30 NaN 6 :20 6 0 :10 1 5"),
        ("TS.NRANGE 2 a b - + ALIGN 5 AGGREGATION sum min 20 BUCKETTIMESTAMP +", ":25 3 5 :45 4 6"),
    ];
    check(&mut prepared(), &exchanges);
}

#[test]
fn latest_adds_the_open_bucket_of_a_destination() {
    let exchanges = [
        ("TS.CREATERULE a blank AGGREGATION sum 100", "OK"),
        ("TS.ADD a 110 7", ":110"),
        ("TS.NRANGE 2 a blank 100 +", ":110 7 NaN"),
        ("TS.NRANGE 2 a blank 100 + LATEST", ":100 NaN 7 :110 7 NaN"),
    ];
    check(&mut prepared(), &exchanges);
}

#[test]
fn invalid_queries_are_refused() {
    let mut sandbox = prepared();
    sandbox.set_string(b"text");
    for (arguments, error) in [
        ("0 a - +", "numkeys must be a positive integer"),
        ("x a - +", "numkeys must be a positive integer"),
        ("3 a b - +", "wrong number of arguments for 'ts.nrange'"),
        ("9223372036854775807 a - +", "wrong number of arguments"),
        (&format!("1025 {}- +", "a ".repeat(1025)), "too many keys: the limit is 1024"),
        ("1 a x +", "wrong fromTimestamp"),
        ("1 a - + AGGREGATION", "Couldn't parse AGGREGATION"),
        ("1 a - + AGGREGATION sum", "Couldn't parse AGGREGATION"),
        ("2 a b - + AGGREGATION sum 10", "must be equal to numkeys"),
        ("2 a b - + AGGREGATION sum sum sum 10", "must be equal to numkeys"),
        ("2 a b - + AGGREGATION median sum 10", "Unknown aggregation type"),
        ("2 a b - + AGGREGATION sum sum 0", "bucketDuration must be greater than zero"),
        ("2 missing text - +", "the key does not exist"),
        ("2 text missing - +", "-WRONGTYPE"),
    ] {
        let reply = sandbox.run_line(&format!("TS.NRANGE {arguments}"));
        assert!(reply.starts_with('-') && reply.contains(error), "{arguments}: {reply}");
    }
}

#[test]
fn limit_of_a_reply_counts_the_values_that_the_join_fills_in() {
    let mut sandbox = prepared();
    sandbox.run_line("TS.ADD a 10000 1");
    let query =
        format!("TS.NRANGE 1024 a {}- + AGGREGATION {}1 EMPTY", "blank ".repeat(1023), "sum ".repeat(1024));
    assert!(sandbox.run_line(&query).contains("more than 10000000 values"));
    assert!(sandbox.run_line(&format!("{query} COUNT 2")).starts_with("*2 *2 :10 *1024 +1 +NaN"));
}
