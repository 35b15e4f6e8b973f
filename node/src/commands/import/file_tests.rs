//! Tests with append-only files from several server versions, including files truncated by a crash.

use super::ImportResult;
use crate::commands::import;
use crate::commands::test_harness::TestNode;
use capstan_node_engine::persistence::dump::{Dump, Format};
use capstan_node_engine::persistence::import::reading::{Unreadable, Window};
use capstan_node_engine::persistence::import::sources::Source;

fn commands(lines: &str) -> Vec<u8> {
    let command = |line: &str| {
        let words: Vec<String> =
            line.split_whitespace().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
    };
    lines.split(';').flat_map(command).collect()
}

/// Imports `bytes`. Returns the result, and the offset at which a torn tail begins, if there is one.
fn read(node: &mut TestNode, bytes: &[u8]) -> Result<(ImportResult, Option<u64>), Unreadable> {
    node.run_line("FLUSHALL");
    node.now = node.core.engine.wall_time();
    import::fill(&node.core, |hasher, show| Window::open(bytes, show)?.append_only_file(hasher))
}

#[test]
fn commands_after_a_dump_see_keys_that_have_since_expired() {
    let mut node = TestNode::new();
    node.run_line("SET kept 1 EX 5");
    node.run_line("SET gone 1 EX 5");
    let dump =
        Dump::new(node.now, Format::REDIS).with_keys_of(node.core.lanes()).unwrap().piece(node.core.lanes());
    let later =
        commands("INCR gone; INCR kept; PEXPIREAT kept 7; PERSIST kept; SCRIPT LOAD x; SETEX old 5000 x");
    let (filled, torn) = read(&mut node, &[&dump[..], b"#TS:1\r\n", &later].concat()).unwrap();
    assert_eq!((filled.keys, filled.expired, torn), (2, 1, None));
    assert_eq!([node.run_line("INCR kept"), node.run_line("PERSIST old")], [":3\\r\\n", ":1\\r\\n"]);
}

#[test]
fn truncated_or_zero_padded_file_yields_only_complete_transactions() {
    let (mut node, first) = (TestNode::new(), commands("SET a 1"));
    let all = [first.clone(), commands("MULTI; SET b 22; SET c 3; EXEC")].concat();
    for (cut, zeros) in (first.len() + 1..all.len()).flat_map(|cut| [(cut, 0), (cut, 100)]) {
        let (filled, torn) = read(&mut node, &[&all[..cut], &vec![0; zeros]].concat()).unwrap();
        assert_eq!((filled.keys, torn), (1, Some(first.len() as u64)), "{cut} bytes, {zeros} zeros");
    }
    assert_eq!(read(&mut node, &all).unwrap().0.keys, 3);
    assert!(read(&mut node, &[&b"*1\r\n$900\r\nx\r\n"[..], &first].concat()).is_err(), "a wrong length");
    let hole = read(&mut node, &[&first[..], &[0; 100], &first].concat());
    assert!(matches!(hole, Err(Unreadable::Commands(at)) if at == first.len() as u64));
}

#[test]
fn file_with_converted_line_ends_is_refused() {
    let mut node = TestNode::new();
    let text = String::from_utf8(commands("SET a 1; SET b 2")).unwrap();
    let with_lf = text.replace("\r\n", "\n");
    assert!(matches!(read(&mut node, with_lf.as_bytes()), Err(Unreadable::LineEnds(0))));
    let appended = read(&mut node, format!("{text}{with_lf}").as_bytes());
    assert!(matches!(appended, Err(Unreadable::LineEnds(at)) if at == text.len() as u64));
    for line_end in ["\n", "\r", "\r\r\n", " ", ""] {
        for file in [text.clone(), format!("#TS:1\r\n{text}")] {
            let converted = file.replace("\r\n", line_end);
            assert!(read(&mut node, converted.as_bytes()).is_err(), "{converted:?}");
        }
    }
}

#[test]
fn file_end_that_cannot_be_a_torn_write_is_refused() {
    let (mut node, first) = (TestNode::new(), commands("SET a 1"));
    for end in
        ["*text", "*-", "*2\r\n$3\nDEL\n", "*2\r\n$x", "*2\r\n$3\r\nDELxx$1", "*2\rx$3", "*2\0\0$3", "#a\rb"]
    {
        let result = read(&mut node, &[&first[..], end.as_bytes()].concat());
        assert!(matches!(result, Err(Unreadable::Commands(at)) if at == first.len() as u64), "{end:?}");
    }
    for end in ["#TS:1", "#TS:1\r", "*2\r\n$3\r\nDEL\r\n$9\r\n*1\n$1\n"] {
        let (_, torn) = read(&mut node, &[&first[..], end.as_bytes()].concat()).expect(end);
        assert_eq!(torn, Some(first.len() as u64), "{end:?}");
    }
}

#[test]
fn sort_in_a_file_accepts_the_numbers_of_older_servers() {
    let mut node = TestNode::new();
    let empty_element = b"*4\r\n$5\r\nRPUSH\r\n$1\r\nl\r\n$2\r\n 1\r\n$0\r\n\r\n";
    read(&mut node, &[&empty_element[..], &commands("SORT l STORE sorted")].concat()).unwrap();
    assert_eq!(node.run_line("LINDEX sorted 1"), "$2\\r\\n 1\\r\\n");
}

#[test]
fn unsupported_keys_are_reported_by_their_final_names() {
    let lines =
        "GRAPH.QUERY gone 1 1; DEL gone; GRAPH.QUERY s 1 1; RENAME s t; SELECT 99; SET far 1; FLUSHDB";
    let (filled, _) = read(&mut TestNode::new(), &commands(lines)).unwrap();
    assert_eq!(
        (filled.keys, &*filled.unknown.to_string()),
        (0, "'far' (in database 99), 't' (the value of a module, written by GRAPH.QUERY)")
    );
}

#[test]
fn a_file_can_do_nothing_but_write_keys() {
    for line in [
        "SHUTDOWN",
        "CONFIG SET requirepass x",
        "MIGRATE h 1 k 0 1",
        "EVAL x 0",
        "SET a",
        "EXEC",
        "RENAME a b",
    ] {
        assert!(
            matches!(read(&mut TestNode::new(), &commands(line)), Err(Unreadable::Refused(0, _))),
            "{line}"
        );
    }
}

#[test]
fn expired_unsupported_keys_are_not_reported() {
    let expired = b"\xfc\x01\0\0\0\0\0\0\0";
    let (module, far) = (b"\x07\x01s\x05\0", b"\0\x03far\x011");
    let dump = [&b"REDIS0009"[..], expired, module, b"\xfe\x3f", expired, far, b"\xff", &[0; 8]].concat();
    let named = |lines| {
        read(&mut TestNode::new(), &[dump.clone(), commands(lines)].concat()).unwrap().0.unknown.to_string()
    };
    assert_eq!(named("HSET h f v; PEXPIREAT h 5; HPEXPIREAT h 4 FIELDS 1 f; RESTORE r 5 other ABSTTL"), "");
    assert_eq!(
        named("PERSIST s; SELECT 63; PERSIST far"),
        "'far' (in database 63), 's' (a value of module type AAAAAAAAA version 5)"
    );
}

/// The files were generated by `tests/make`, next to this file.
#[test]
fn files_of_a_real_redis_6_load_with_the_expected_data() {
    // The files do not record whether a string was modified in place, so ignore that.
    let values = |node: &TestNode| {
        let mut all = node.content();
        all.values_mut().for_each(|(changes, _)| changes.retain(|change| !change.ends_with("bytes: [] })")));
        all
    };
    let mut told = TestNode::new();
    for line in include_str!("tests/told.txt").lines().filter(|line| *line != "BGREWRITEAOF") {
        assert!(!told.run_line(line).starts_with('-'), "{line}");
    }
    for name in ["dump.rdb", "preamble-yes.aof", "preamble-no.aof"] {
        let source = Source::AppendOnly(
            [env!("CARGO_MANIFEST_DIR"), "src/commands/import/tests/redis-6.2.6", name].iter().collect(),
        );
        let node = TestNode::new();
        let (filled, torn) = import::fill(&node.core, |hasher, show| source.read(hasher, show)).expect(name);
        assert!(filled.unknown.is_empty() && torn.is_none());
        assert_eq!(values(&node), values(&told), "{name}");
    }
}

/// Redis 7.4 wrote the files after the commands in `told.txt` beside them, and gave these replies. It had the modules
/// for JSON, the probabilistic types and search, but no index.
#[test]
fn files_of_a_redis_with_modules_load_with_the_expected_data() {
    for name in ["dump.rdb", "preamble-no.aof"] {
        let source = Source::AppendOnly(
            [env!("CARGO_MANIFEST_DIR"), "src/commands/import/tests/redis-7.4-modules", name]
                .iter()
                .collect(),
        );
        let mut node = TestNode::new();
        let (filled, torn) = import::fill(&node.core, |hasher, show| source.read(hasher, show)).expect(name);
        assert_eq!((filled.keys, &*filled.unknown.to_string(), torn.is_none()), (7, "", true), "{name}");
        for (line, reply) in [
            ("JSON.GET doc", r#"$36 {"name":"a","n":3,"list":[2.5,null]}"#),
            ("PEXPIRETIME doc", ":99999999999999"),
            ("BF.MEXISTS bloom a f g z", "*4 :1 :1 :1 :0"),
            ("BF.MEXISTS full a b", "*2 :1 :0"),
            ("CF.MEXISTS cuckoo a b c", "*3 :1 :0 :1"),
            ("CMS.QUERY counts a", "*1 :4"),
            ("TOPK.LIST top WITHCOUNT", "*4 $1 a :3 $1 b :1"),
            ("TDIGEST.MAX digest", "$1 4"),
        ] {
            let found = node.run(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
            assert_eq!(
                String::from_utf8_lossy(&found).trim_end().replace("\r\n", " "),
                reply,
                "{name}: {line}"
            );
        }
    }
}

/// The commands that produced the pinned files: those before the checkpoint, and those after it.
const PINNED_COMMANDS: [&str; 2] = [
    "SET s text;SET old 1 PXAT 1700000000001;RPUSH l a b c;HSET h f v g w;SADD t 1 x;ZADD z 1.5 m 2 n;SET gone 1",
    "APPEND s more;LPOP l;LSET l 0 d;HDEL h f;SREM t 1;ZREM z n;DEL gone;COPY h {h}2;RENAME {h}2 {h}3;\
     PEXPIREAT z 9000000000000;SWAPDB 0 3;SET last 1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_1_files_load_with_the_expected_data() {
    let mut told = TestNode::new();
    for command in PINNED_COMMANDS.iter().flat_map(|commands| commands.split(';')) {
        assert!(!told.run_line(command).starts_with('-'), "{command}");
    }
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let pinned = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/src/persistence/tests/version-1/data");
    for file in std::fs::read_dir(pinned).unwrap().flatten() {
        std::fs::copy(file.path(), data.join(file.file_name())).unwrap();
    }
    let flags = [("dir", dir.path().to_str().unwrap()), ("appendonly", "yes")];
    let config = capstan_node_engine::config::load::load(
        None,
        |_| None,
        flags.map(|(name, value)| (name.into(), value.into())),
    );
    let opened = TestNode {
        core: crate::core::NodeCore::new(told.core.engine.env.clone(), config.unwrap()),
        ..TestNode::new()
    };
    capstan_node_engine::persistence::start(&opened.core.disk).await.unwrap();
    assert_eq!(opened.content(), told.content(), "nothing expires on the way (primary-expires-keys)");
    capstan_node_engine::persistence::close(&opened.core.disk).await;
}
