//! Tests with the limits and run lengths that a node uses, which the unit tests lower.

use capstan_type_json::JSON;
use capstan_type_testkit::{Sandbox, conformance};

#[test]
fn json_conforms() {
    (2..4).for_each(|seed| conformance::check(&JSON, seed));
}

#[test]
fn large_documents_are_compact_and_log_small_changes() {
    let join = |count, item: fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join(",");
    let record = |id| format!(r#"{{"id":{id},"name":"user number {id}","tags":["a","b"],"score":1.5}}"#);
    let cases = [
        (
            format!("[{}]", join(10_000, |index| (1000 * index).to_string())),
            "JSON.ARRINSERT k $ 5000 7",
            "$[5000]",
            "[7]",
        ),
        (format!("[{}]", join(1000, record)), "JSON.NUMINCRBY k $[500].id 1", "$[500].id", "[501]"),
        (
            format!("{{{}}}", join(5000, |id| format!(r#""member-{id}":"the value of {id}""#))),
            "JSON.DEL k $.member-7",
            "$.member-7",
            "[]",
        ),
        (format!(r#"["{}"]"#, "x".repeat(100_000)), r#"JSON.STRAPPEND k $[0] '"y"'"#, r#"$[?(@<"x")]"#, "[]"),
    ];
    for (text, change, path, expected) in cases {
        let mut sandbox = Sandbox::new(&JSON, 1);
        sandbox.checks_replica = false;
        sandbox.run(&[b"JSON.SET", b"k", b"$", text.as_bytes()]);
        let memory = sandbox.value(b"k").map_or(0, |value| value.borrowed().memory());
        assert!((text.len() / 2..text.len() * 8 / 5).contains(&memory), "{memory} bytes for {}", text.len());
        sandbox.run_line(change);
        assert!(matches!(sandbox.log(), [(_, Some(logged))] if logged.bytes.len() < 24), "{change}");
        let reply = sandbox.run(&[b"JSON.GET", b"k", path.as_bytes()]);
        assert_eq!(reply, format!("${}\r\n{expected}\r\n", expected.len()).as_bytes());
    }
}

#[test]
fn pattern_with_many_unicode_classes_is_compiled() {
    let mut sandbox = Sandbox::new(&JSON, 1);
    sandbox.run(&[b"JSON.SET", b"k", b"$", br#"["ada@example.org","a@b"]"#]);
    let reply = sandbox.run(&[b"JSON.GET", b"k", br#"$[?(@=~"^\\w{3,100}@")]"#]);
    assert_eq!(String::from_utf8_lossy(&reply), "$19\r\n[\"ada@example.org\"]\r\n");
}
