//! Tests that load time series from logs and dumps.

use super::{ImportResult, fill};
use crate::commands::test_harness::TestNode;
use capstan_node_engine::persistence::import::reading::Window;
use capstan_proto::level::Level;
use serde_json::Value;

const RULE: &str = "TS.CREATE s; TS.CREATE d; TS.CREATERULE s d AGGREGATION sum 10";

/// Loads the commands in `lines`, which are separated by `;`.
fn load(node: &TestNode, lines: &str) -> ImportResult {
    let mut bytes = Vec::new();
    for line in lines.split_terminator(';') {
        let words =
            Vec::from_iter(line.split_whitespace().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        bytes.extend(format!("*{}\r\n{}", words.len(), words.concat()).bytes());
    }
    fill(&node.core, |hasher, show| Window::open(&bytes[..], show)?.append_only_file(hasher)).unwrap().0
}

/// Returns the strings and numbers of the reply to `line`, without its structure.
fn leaves(node: &mut TestNode, line: &str) -> Vec<String> {
    let reply = node.run(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    let reply = String::from_utf8(reply).unwrap();
    let parts = reply.lines().filter(|part| !part.starts_with(['*', '$']));
    parts.map(|part| part.trim_start_matches([':', '+']).to_owned()).collect()
}

fn numbers(node: &mut TestNode, line: &str) -> Vec<f64> {
    leaves(node, line).iter().map(|text| text.parse().expect(line)).collect()
}

#[test]
fn a_log_compacts_through_renames_and_keeps_the_open_bucket() {
    let mut node = TestNode::new();
    let lines = "TS.MADD s 1 1 s 2 2; RENAME d e; TS.INCRBY s 3 TIMESTAMP 11; RENAME s t; TS.ADD t 3 4; TS.ADD t 12 1";
    assert!(load(&node, &format!("{RULE}; {lines}")).unknown.is_empty());
    assert_eq!(numbers(&mut node, "TS.RANGE e - + LATEST"), [0.0, 7.0, 10.0, 6.0]);
}

#[test]
fn a_series_whose_log_lacks_a_time_is_named_with_its_destination() {
    for line in [
        "TS.ADD s * 1",
        "TS.MADD kept 1 1 s * 1",
        "TS.INCRBY s 1",
        "TS.DECRBY s 1 TIMESTAMP *",
        "TS.INCRBY s 1 LABELS TIMESTAMP 5",
    ] {
        let filled = load(&TestNode::new(), &format!("TS.CREATE kept; {RULE}; {line}; TS.ADD s 5 5"));
        let report = filled.unknown.to_string();
        assert!(
            report.starts_with("'d' (a compaction rule connects it with 's'), 's' (TS."),
            "{line}: {report}"
        );
        assert!(report.ends_with("lacks the time of a sample)") && filled.keys == 1, "{line}: {report}");
        assert!(filled.unknown.advice().starts_with("First run BGREWRITEAOF"));
    }
}

#[test]
fn a_failed_item_of_madd_affects_only_its_own_series() {
    let mut node = TestNode::new();
    let filled =
        load(&node, "TS.ADD a 1 1; TS.CREATE b; SET text v; TS.MADD missing 1 1 a 1 2 text * 1 b 1 3");
    let report = filled.unknown.to_string();
    assert!(
        report.starts_with("'a' (TS.MADD fails here: ") && filled.unknown.keys.named.len() == 1,
        "{report}"
    );
    assert_eq!(numbers(&mut node, "TS.GET b"), [1.0, 3.0]);
    assert_eq!(leaves(&mut node, "GET text"), ["v"]);
}

#[test]
fn a_sharded_node_reports_a_rule_that_spans_slots() {
    for end in ["TS.ADD s 1 1", "RENAME d e; RENAME e d"] {
        let filled = load(&TestNode::at_level(Level::NEWEST), &format!("{RULE}; {end}"));
        assert_eq!(filled.unknown.to_string(), "'d' (its compaction rule with 's' spans two slots)", "{end}");
        assert!(filled.keys == 2 && filled.unknown.advice().contains("hash tag"), "{end}");
    }
    for end in ["TS.ADD s 1 1; TS.DELETERULE s d", "RENAME d {s}d"] {
        assert!(
            load(&TestNode::at_level(Level::NEWEST), &format!("{RULE}; {end}")).unknown.is_empty(),
            "{end}"
        );
    }
    let tagged = RULE.replace(" d", " {s}d");
    assert!(load(&TestNode::at_level(Level::NEWEST), &format!("{tagged}; TS.ADD s 1 1")).unknown.is_empty());
}

/// Returns the strings and numbers in `value`, as [`leaves`] does for a reply.
fn flatten(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().flat_map(flatten).collect(),
        Value::String(text) => vec![text.clone()],
        Value::Null => Vec::new(),
        other => vec![other.to_string()],
    }
}

fn parsed(value: &Value) -> Vec<f64> {
    flatten(value).iter().map(|text| text.parse().unwrap()).collect()
}

/// Checks that `node` has the keys that `json` describes, and that their rules continue as they did in Redis.
pub(super) fn check_sample(mut node: TestNode, json: &[u8]) {
    let wanted: Value = serde_json::from_slice(json).unwrap();
    for (key, content) in wanted["keys"].as_object().unwrap() {
        node.run_line(&format!("SELECT {}", content["db"]));
        if let Some(text) = content["string"].as_str() {
            assert_eq!(leaves(&mut node, &format!("GET {key}")), [text]);
            continue;
        }
        assert_eq!(numbers(&mut node, &format!("TS.RANGE {key} - +")), parsed(&content["samples"]), "{key}");
        assert_eq!(
            leaves(&mut node, &format!("PEXPIRETIME {key}")),
            flatten(&content["pexpiretime"]),
            "{key}"
        );
        let info = format!("{} ", leaves(&mut node, &format!("TS.INFO {key}")).join(" "));
        for (field, value) in content["info"].as_object().unwrap() {
            // Capstan divides the samples into blocks of its own.
            let words = [vec![field.clone()], flatten(value)].concat().join(" ");
            assert!(
                field == "chunkCount" || info.contains(&format!("{words} ")),
                "{key}: {words} is not in {info}"
            );
        }
    }
    node.run_line("SELECT 0");
    assert!(node.run_line(wanted["next_write"].as_str().unwrap()).starts_with(':'));
    for (key, sample) in wanted["last_sample_of_each_destination_after_next_write"].as_object().unwrap() {
        let (found, sample) = (numbers(&mut node, &format!("TS.GET {key}")), parsed(sample));
        assert!(
            found[0].to_bits() == sample[0].to_bits() && (found[1] - sample[1]).abs() < 1e-9,
            "{key}: {found:?}"
        );
    }
}
