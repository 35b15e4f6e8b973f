//! Stream tests for what the comparison with Redis 7.0 cannot check: newer commands (with the replies of
//! Redis 8.8), times, feature levels, and append-only files.

use crate::commands::import;
use crate::commands::test_harness::TestNode;
use capstan_node_engine::persistence::import::reading::Window;

/// The stream examples for `table_tests.rs`.
pub(crate) const EXAMPLES: &[(&str, &[&str])] = &[
    ("xack", &["XACK stream group 1-1 9-9"]),
    ("xackdel", &["XACKDEL stream group IDS 1 1-1", "XACKDEL stream group ACKED IDS 2 1-1 2-1"]),
    (
        "xadd",
        &["XADD stream MAXLEN 1 * f x", "XADD fresh 5-* a b", "XADD stream DELREF IDMPAUTO p MINID 9 * f x"],
    ),
    ("xautoclaim", &["XAUTOCLAIM stream group bob 0 -"]),
    ("xcfgset", &["XCFGSET stream IDMP-MAXSIZE 5"]),
    ("xclaim", &["XCLAIM stream group bob 0 1-1 2-1 FORCE IDLE 5 LASTID 2-1"]),
    ("xdel", &["XDEL stream 1-1 2-1"]),
    ("xdelex", &["XDELEX stream DELREF IDS 1 1-1"]),
    ("xgroup|create", &["XGROUP CREATE stream other $", "XGROUP CREATE fresh group 0 MKSTREAM"]),
    ("xgroup|createconsumer", &["XGROUP CREATECONSUMER stream group bob"]),
    ("xgroup|delconsumer", &["XGROUP DELCONSUMER stream group ann"]),
    ("xgroup|destroy", &["XGROUP DESTROY stream group"]),
    ("xgroup|setid", &["XGROUP SETID stream group $ ENTRIESREAD 2"]),
    ("xidmprecord", &["XIDMPRECORD stream p i 1-1"]),
    ("xinfo|consumers", &["XINFO CONSUMERS stream group"]),
    ("xinfo|groups", &["XINFO GROUPS stream"]),
    ("xinfo|stream", &["XINFO STREAM stream FULL"]),
    ("xlen", &["XLEN stream"]),
    ("xnack", &["XNACK stream group FAIL IDS 2 2-1 1-1 FORCE"]),
    ("xpending", &["XPENDING stream group - + 9"]),
    ("xrange", &["XRANGE stream - +"]),
    ("xread", &["XREAD STREAMS stream 0"]),
    (
        "xreadgroup",
        &[
            "XREADGROUP GROUP group bob CLAIM 0 STREAMS stream >",
            "XREADGROUP GROUP group ann STREAMS stream 0",
        ],
    ),
    ("xrevrange", &["XREVRANGE stream + -"]),
    ("xsetid", &["XSETID stream 9-9 ENTRIESADDED 7"]),
    ("xtrim", &["XTRIM stream MAXLEN 0", "XTRIM stream MINID ~ 9"]),
];

/// Runs a command, and returns the strings and numbers of its reply without the nesting.
fn ask(node: &mut TestNode, line: &str) -> String {
    let reply = node.run_line(line);
    let items =
        reply.split_terminator("\\r\\n").filter(|it| !it.starts_with(['*', '$']) || it.ends_with("-1"));
    items.collect::<Vec<_>>().join(" ")
}

/// Runs lines of the form `command => reply`. A line `+N` advances the clock by N milliseconds.
#[track_caller]
fn check(node: &mut TestNode, script: &str) {
    for line in script.lines().map(str::trim) {
        match (line.strip_prefix('+'), line.split_once(" =>")) {
            (Some(ms), _) => node.now.0 += ms.parse::<u64>().expect("milliseconds"),
            (None, Some((command, reply))) => assert_eq!(ask(node, command), reply.trim(), "{command}"),
            (None, None) => assert!(!ask(node, line).starts_with('-'), "{line}"),
        }
    }
}

/// Returns a node whose stream `s` has the entries 1-1 to 4-1. Consumer `c` of group `g` has read three of
/// them.
fn prepared() -> TestNode {
    let mut node = TestNode::new();
    (1..=4).for_each(|n| check(&mut node, &format!("XADD s {n}-1 a {n}")));
    check(&mut node, "XGROUP CREATE s g 0\nXREADGROUP GROUP g c COUNT 3 STREAMS s >");
    node
}

#[test]
fn no_command_creates_a_name_beyond_the_limit() {
    for line in [
        "XGROUP CREATE s NAME 0",
        "XGROUP CREATECONSUMER s g NAME",
        "XREADGROUP GROUP g NAME STREAMS s >",
        "XCLAIM s g NAME 0 1-1",
        "XAUTOCLAIM s g NAME 0 -",
        "XADD s IDMP NAME token * a 1",
        "XIDMPRECORD s NAME token 1-1",
    ] {
        let reply = |len| ask(&mut prepared(), &line.replace("NAME", &"n".repeat(len)));
        assert!(!reply(1024).starts_with('-') && reply(1025).ends_with("at most 1024 bytes"), "{line}");
    }
}

#[test]
fn released_entries_are_claimed_first_in_release_order() {
    check(
        &mut prepared(),
        "XNACK s g FATAL IDS 1 3-1 => :1
         XNACK s g SILENT IDS 2 2-1 9-9 => :1
         +50
         XPENDING s g - + 9 => 1-1 c :50 :1 2-1  :-1 :0 3-1  :-1 :9223372036854775807
         XPENDING s g => :3 1-1 3-1 c 1
         XREADGROUP GROUP g d CLAIM 51 COUNT 1 STREAMS s > => s 3-1 a 3 :1700000000050 :9223372036854775807
         XCLAIM s g d 99999999999999 2-1 JUSTID => 2-1
         XREADGROUP GROUP g d CLAIM 50 STREAMS s > => s 1-1 a 1 :50 :1 4-1 a 4 :0 :0
         XPENDING s g - + 9 => 1-1 d :0 :2 2-1 d :0 :0 3-1 d :0 :9223372036854775807 4-1 d :0 :1
         XREADGROUP GROUP g d CLAIM 1 STREAMS s > => *-1
         XNACK s g FAIL IDS 2 1-1 => -ERR number of IDs doesn\\'t match numids",
    );
}

#[test]
fn deleting_stream_entries_respects_the_references_of_groups_as_asked() {
    check(
        &mut prepared(),
        "XDELEX s ACKED IDS 3 1-1 4-1 0-5 => :2 :2 :-1
         XACKDEL s g ACKED IDS 2 1-1 4-1 => :1 :-1
         XACK s g 3-1 => :1
         XTRIM s MAXLEN 0 ACKED => :1
         XRANGE s - + => 2-1 a 2 4-1 a 4
         XDELEX s KEEPREF IDS 1 2-1 => :1
         XREADGROUP GROUP g c STREAMS s 0 => s 2-1 *-1
         XDELEX s DELREF IDS 1 2-1 => :-1
         XREADGROUP GROUP g c STREAMS s > => s 4-1 a 4
         XADD s DELREF MAXLEN 1 5-1 a 5 => 5-1
         XPENDING s g => :0 $-1 $-1 *-1
         XDELEX nokey IDS 2 1 2 => :-1 :-1",
    );
}

#[test]
fn a_stream_remembers_idempotent_ids_within_its_limits() {
    let mut node = TestNode::new();
    check(
        &mut node,
        "XADD s IDMP p one * a 1 => 1700000000000-0
         XADD s IDMP p one MAXLEN 0 * a 2 => 1700000000000-0
         XADD s IDMP q one * a 1 => 1700000000000-1
         XADD s IDMPAUTO p * a 1 b 2 => 1700000000000-2
         XADD s IDMPAUTO p * b 2 a 1 => 1700000000000-2
         XADD s IDMPAUTO p * a 2 b 1 => 1700000000000-3
         XCFGSET s IDMP-MAXSIZE 2 IDMP-DURATION 5 => +OK
         XADD s IDMP p one * a 1 => 1700000000000-4
         XADD s IDMP p two * a 1 => 1700000000000-5
         XADD s IDMP p three * a 1 => 1700000000000-6
         +4999
         XADD s IDMP p two * a 1 => 1700000000000-5
         XADD s IDMP p one * a 1 => 1700000004999-0
         +1
         XADD s IDMP p three * a 1 => 1700000005000-0
         +5000
         XADD s * a 1",
    );
    let counters = "pids-tracked :0 iids-tracked :0 iids-added :9 iids-duplicates :3";
    assert!(ask(&mut node, "XINFO STREAM s").contains(counters));
    assert!(!format!("{:?}", node.content()).contains("Token"), "expired tokens are removed");
}

#[test]
fn stream_group_reports_lag_and_consumer_activity() {
    check(
        &mut prepared(),
        "XINFO GROUPS s => name g consumers :1 pending :3 last-delivered-id 3-1 entries-read :3 lag :1
         XADD s 5-1 a 5
         XDEL s 4-1
         XINFO GROUPS s => name g consumers :1 pending :3 last-delivered-id 3-1 entries-read :3 lag $-1
         XREADGROUP GROUP g c STREAMS s > => s 5-1 a 5
         XINFO GROUPS s => name g consumers :1 pending :4 last-delivered-id 5-1 entries-read :5 lag :0
         +20
         XREADGROUP GROUP g c STREAMS s > => *-1
         XGROUP CREATECONSUMER s g d
         +5
         XINFO CONSUMERS s g => name c pending :4 idle :5 inactive :25 name d pending :0 idle :5 inactive :-1
         XAUTOCLAIM s g d 25 - JUSTID COUNT 2 => 3-1 1-1 2-1
         XAUTOCLAIM s g d 26 - JUSTID => 0-0
         XREAD STREAMS s + => s 5-1 a 5",
    );
}

#[test]
fn the_stream_commands_that_redis_8_logs_are_replayed() {
    let logged = "xadd s 1-1 a 1;xadd s MAXLEN = 9 LIMIT 5 2-1 a 2;xgroup create s g 0;\
        XCLAIM s g c 0 1-1 TIME 1000 RETRYCOUNT 3 FORCE JUSTID LASTID 0-0;\
        XCLAIM s g c 0 2-1 TIME 1000 RETRYCOUNT 1 FORCE JUSTID LASTID 0-0;XGROUP SETID s g 2-1 ENTRIESREAD 2;\
        xnack s g fail ids 1 2-1;xadd s idmp p i 3-0 a 3;xadd s idmp p i maxlen 0 * a 3";
    let command = |line: &str| encoded(&line.split_whitespace().collect::<Vec<_>>());
    let (bytes, mut node) = (logged.split(';').map(command).collect::<String>(), TestNode::new());
    import::fill(&node.core, |hasher, show| Window::open(bytes.as_bytes(), show)?.append_only_file(hasher))
        .expect("it is read");
    check(&mut node, "XLEN s => :3\nXPENDING s g - + 9 => 1-1 c :1699999999000 :3 2-1  :-1 :1");
    assert!(ask(&mut node, "XINFO STREAM s").contains("iids-added :1 iids-duplicates :1"));
}

fn encoded(words: &[&str]) -> String {
    words
        .iter()
        .fold(format!("*{}\r\n", words.len()), |all, word| format!("{all}${}\r\n{word}\r\n", word.len()))
}

#[test]
fn no_stream_is_created_below_feature_level_6() {
    use capstan_node_engine::config::{Config, Key, Value};
    let dumped = prepared().run(&[b"DUMP", b"s"]);
    let payload =
        &dumped[dumped.iter().position(|byte| *byte == b'\n').expect("a length") + 1..dumped.len() - 2];
    let config = Config::default();
    config.apply(vec![capstan_node_engine::config::Change {
        key: Key::Meta,
        value: Value::Text("127.0.0.1:1".into()),
        raised_from: None,
    }]);
    let mut node = TestNode {
        core: crate::core::NodeCore::new(capstan_proto::env::Env::real(), config),
        ..TestNode::new()
    };
    let tries = |node: &mut TestNode| {
        let restored = node.run(&[b"RESTORE", b"r", b"0", payload]).escape_ascii().to_string();
        [node.run_line("XADD s 1-1 a b"), node.run_line("XGROUP CREATE t g $ MKSTREAM"), restored]
    };
    for reply in tries(&mut node) {
        assert!(reply.starts_with("-TRYAGAIN "), "a new cluster: {reply}");
    }
    node.core.lanes().open_batch().raise_level(capstan_proto::level::Level::FIFTH);
    for reply in tries(&mut node) {
        assert!(reply.starts_with("-ERR "), "{reply}");
        assert!(reply.contains("need feature level 6, but the cluster is at level 5"), "{reply}");
    }
    assert!(node.content().is_empty());
    node.core.lanes().open_batch().raise_level(capstan_proto::level::Level::SIXTH);
    tries(&mut node);
    assert_eq!(node.content().len(), 3);
}

#[test]
fn claim_keeps_its_order_behind_many_trimmed_pending_entries() {
    let mut node = TestNode::new();
    for ms in 1..=20 {
        node.run_line(&format!("XADD s {ms}-1 f v"));
    }
    node.run_line("XGROUP CREATE s g 0");
    node.run_line("XREADGROUP GROUP g c STREAMS s >");
    check(
        &mut node,
        "XTRIM s MAXLEN 4 => :16
         +10
         XCLAIM s g c 0 17-1 JUSTID => 17-1
         XNACK s g FAIL IDS 1 20-1 => :1
         +10
         XREADGROUP GROUP g d COUNT 1 CLAIM 15 STREAMS s > => s 20-1 f v :1700000000020 :1
         XREADGROUP GROUP g d CLAIM 15 STREAMS s > => s 18-1 f v :20 :1 19-1 f v :20 :1
         XREADGROUP GROUP g d CLAIM 15 STREAMS s > => *-1
         +10
         XREADGROUP GROUP g d COUNT 2 CLAIM 10 STREAMS s > => s 17-1 f v :20 :1 18-1 f v :10 :2",
    );
}
