//! Tests that a command beyond a limit is refused, and changes nothing.

use super::{run, sandbox_with, text_of};
use crate::limits::{DOCUMENT_BYTES_MAX, Exceeded, FILTER_DEPTH_MAX, MATCHES_MAX};
use capstan_node_datatype::resp::Error;

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

fn zeros(count: usize) -> String {
    format!("[{}]", vec!["0"; count].join(","))
}

fn string(bytes: usize) -> String {
    format!("\"{}\"", "x".repeat(bytes))
}

/// The sandbox checks that a refused command has changed nothing.
#[track_caller]
fn assert_exceeds(document: &str, line: &str, limit: Exceeded) {
    assert_eq!(run(&mut sandbox_with(document), line), format!("-{}", Error::from(limit)));
}

#[test]
fn no_write_nests_more_than_127_levels() {
    let mut sandbox = sandbox_with(&nested(127));
    let innermost = format!("${}", "[0]".repeat(126));
    assert_eq!(run(&mut sandbox, &format!("ARRAPPEND k {innermost} 1")), "*1 :1");
    assert_eq!(run(&mut sandbox, "GET k $..[?(@==1)]"), "$3 [1]");
    let reply = run(&mut sandbox, &format!("SET k $ {}", nested(128)));
    assert_eq!(reply, "-recursion limit exceeded at line 1 column 128");
    for write in
        ["ARRAPPEND k PATH []", "ARRINSERT k PATH 0 1 {}", "SET k PATH [[]]", "MERGE k PATH {\"a\":{}}"]
    {
        assert_exceeds(&nested(127), &write.replace("PATH", &innermost), Exceeded::Depth);
    }
    assert_exceeds("{}", &format!("MSET m $ 1 k $.a {}", nested(127)), Exceeded::Depth);
}

#[test]
fn no_write_makes_a_document_too_large() {
    let (too_large, most) = (string(DOCUMENT_BYTES_MAX), string(DOCUMENT_BYTES_MAX * 2 / 3));
    assert_exceeds("0", &format!("SET k $ {too_large}"), Exceeded::DocumentSize);
    assert_exceeds(&most, &format!("STRAPPEND k $ {most}"), Exceeded::DocumentSize);
    assert_exceeds(&zeros(200), &format!("SET k $[*] {}", string(1000)), Exceeded::DocumentSize);
    assert_exceeds("{}", &format!("MSET k $.a {most} k $.b {most}"), Exceeded::DocumentSize);
    assert_exceeds(
        "0",
        &format!("SET k $ {} FPHA FP64", zeros(DOCUMENT_BYTES_MAX / 8)),
        Exceeded::DocumentSize,
    );
    assert_eq!(run(&mut sandbox_with(&format!("[{most}]")), &format!("SET k $[0] {most}")), "+OK");
}

#[test]
fn writes_that_fit_are_not_refused_for_their_size() {
    let most = string(DOCUMENT_BYTES_MAX * 2 / 3);
    let mut sandbox = sandbox_with(&format!(r#"{{"a":{most},"b":{{"c":{{"d":{}}}}}}}"#, zeros(4000)));
    assert!(run(&mut sandbox, "NUMINCRBY k $.b.c.d[*] 200").starts_with('$'));
    assert_eq!(run(&mut sandbox, &format!(r#"MERGE k $ {{"a":null,"e":{most}}}"#)), "+OK");
}

#[test]
fn a_filter_does_not_delete_a_scalar_root() {
    assert_eq!(run(&mut sandbox_with("5"), "DEL k $[?(@>1)]"), ":0");
}

#[test]
fn many_matches_are_checked_against_maxmemory() {
    let mut sandbox = sandbox_with(&zeros(100));
    sandbox.memory_bytes_max = 300_000;
    assert!(run(&mut sandbox, &format!("SET k $[*] {}", string(1000))).starts_with("-OOM"));
    assert_eq!(text_of(&sandbox), zeros(100));
    sandbox.memory_bytes_max = 500_000;
    assert!(run(&mut sandbox, &format!("SET k $[*] {}", string(1000))).starts_with("+OK"));
}

#[test]
fn paths_have_limited_work_matches_and_nesting() {
    assert_exceeds(&nested(40), "GET k $..*..*..*..*..*..missing", Exceeded::Steps);
    assert_exceeds(&nested(40), &format!("DEL k ${}.missing", "[0,0]".repeat(30)), Exceeded::Steps);
    assert_exceeds(&zeros(MATCHES_MAX + 1), "TYPE k $[*]", Exceeded::Matches);
    assert_exceeds(&format!("[{}]", zeros(MATCHES_MAX + 2)), "GET k $[?(@.*==1)]", Exceeded::Matches);
    assert_exceeds(&format!("[{}]", zeros(1000)), "GET k $[?(@.*<@.*)]", Exceeded::Steps);
    assert_exceeds("0", &format!("GET k $[?{}", "(".repeat(FILTER_DEPTH_MAX)), Exceeded::PathSize);
    assert_exceeds(&format!("[{}]", string(10_000)), "GET k $[?(@=~'a{1000}{1000}')]", Exceeded::RegexSize);
    assert_exceeds(&format!("[{}]", string(10_000)), "GET k $[?(@=~'x[xy]{2000}z')]", Exceeded::Steps);
}

#[test]
fn deeply_nested_pattern_fits_the_stack() {
    for pattern in [format!("a{}", "+".repeat(249)), format!("{}a{}", "(".repeat(249), ")".repeat(249))] {
        let reply = run(&mut sandbox_with("[\"a\"]"), &format!("GET k $[?(@=~'{pattern}')]"));
        assert_eq!(reply, "$5 [\"a\"]");
    }
}

#[test]
fn replies_have_a_limited_size() {
    assert_exceeds(&nested(100), &format!("GET k INDENT {}", "_".repeat(200)), Exceeded::ReplySize);
    let (document, repeated) = (format!("[{}]", string(100_000)), format!("${}", zeros(20)));
    assert_exceeds(&document, &format!("GET k {repeated}"), Exceeded::ReplySize);
    assert_exceeds(&document, &format!("RESP k {repeated}"), Exceeded::ReplySize);
}

#[test]
fn a_write_shifts_a_limited_number_of_elements() {
    let document = format!("[{}]", zeros(2000));
    assert_exceeds(&document, &format!("ARRPOP k ${} 0", zeros(200)), Exceeded::Shifts);
}

#[test]
fn deleting_many_elements_is_one_change() {
    for path in ["$[0][:1000]", "$[0][1000:]", "$[0][::2]"] {
        let mut sandbox = sandbox_with(&format!("[{}]", zeros(2000)));
        assert_eq!(run(&mut sandbox, &format!("DEL k {path}")), ":1000");
        assert_eq!((sandbox.log().len(), text_of(&sandbox)), (1, format!("[{}]", zeros(1000))));
    }
}

#[test]
fn reply_that_is_measured_first_is_complete() {
    let (element, mut sandbox) = (string(20_000), sandbox_with(&format!("[{}]", string(20_000))));
    let text = format!("[{}]", [element.as_str(); 20].join(","));
    assert_eq!(run(&mut sandbox, &format!("GET k ${}", zeros(20))), format!("${} {text}", text.len()));
    let reply = run(&mut sandbox, &format!("RESP k ${}", zeros(20)));
    assert_eq!(reply, format!("*20{}", format!(" $20000 {}", element.trim_matches('"')).repeat(20)));
}
