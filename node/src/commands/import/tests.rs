//! Tests with commands and opcodes of newer servers, in situations that are hard to produce with a real
//! server.

use super::{ImportResult, fill};
use crate::commands::test_harness::TestNode;
use capstan_node_engine::persistence::import::reading::{Unreadable, Window};
use capstan_proto::level::Level;

/// Loads `dump`, unless it is empty, followed by the commands in `lines`, which are separated by `;`.
fn load(dump: &[u8], lines: &str) -> Result<(TestNode, ImportResult), Unreadable> {
    let mut bytes = if dump.is_empty() { Vec::new() } else { [dump, b"\xff", &[0; 8]].concat() };
    for line in lines.split_terminator(';') {
        let words: Vec<String> =
            line.split_whitespace().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        bytes.extend(format!("*{}\r\n{}", words.len(), words.concat()).bytes());
    }
    let node = TestNode::new();
    let (filled, _) =
        fill(&node.core, |hasher, show| Window::open(&bytes[..], show)?.append_only_file(hasher))?;
    Ok((node, filled))
}

#[test]
fn keys_of_an_import_are_kept_only_if_it_has_finished() {
    // Key b is in slot 3300.
    let dump = b"VALKEY080\xf3\x03job\x01\x00\x4f\xff\0\x01b\x011\0\x01a\x011";
    let keys = |dump: &[u8], lines: &str| load(dump, lines).unwrap().1.keys;
    let finish = "CLUSTER SYNCSLOTS FINISH STATE success NAME job";
    assert_eq!([keys(dump, ""), keys(dump, finish)], [1, 2]);
    let begun = "CLUSTER SYNCSLOTS ESTABLISH SOURCE x NAME job SLOTSRANGE 0 1 3300 3300; SET a 1; SET b 1";
    assert_eq!([keys(b"", begun), keys(b"", &format!("{begun}; {finish}"))], [1, 2]);
    assert_eq!(keys(b"", "SET a 1; SET b 1; TRIMSLOTS RANGES 2 0 1 3300 3301"), 1);
    assert_eq!(keys(b"", "SET a 1; SET b 1; CLUSTER FLUSHSLOT 3300 ASYNC"), 1);
}

#[test]
fn opcode_f3_is_key_metadata_in_a_redis_dump() {
    let (mut node, _) = load(b"REDIS0014\xf3\x01name\x05\x02xy\x00\0\x01b\x011", "").unwrap();
    assert_eq!(node.run_line("INCR b"), ":2\\r\\n");
}

#[test]
fn fields_keep_their_deadlines_and_expired_ones_are_dropped() {
    let begin = "HSET h f 1 g 2; HPEXPIREAT h 99999999999999 FIELDS 2 f missing; RENAME h k";
    for (end, fields) in [
        ("HPERSIST k FIELDS 1 f", 2),
        ("HSET k f 1", 2),
        ("HSETEX k FIELDS 1 f 1", 2),
        ("HDEL k f", 1),
        ("HGETDEL k FIELDS 2 f g", 0),
        ("HPEXPIREAT k 5 XX FIELDS 2 f g", 1),
        ("HPEXPIREAT k 5 FIELDS 2 f g LT", 0),
    ] {
        let (mut node, filled) = load(b"", &format!("{begin}; {end}")).unwrap();
        assert!(filled.unknown.is_empty(), "{end}");
        assert_eq!(node.run_line("HLEN k"), format!(":{fields}\\r\\n"), "{end}");
    }
    for end in ["HINCRBY k f 1", "HSETEX k KEEPTTL FIELDS 1 f 1", "HPEXPIREAT k 5 NX FIELDS 2 f g"] {
        let (mut node, filled) = load(b"", &format!("{begin}; {end}")).unwrap();
        assert!(filled.unknown.is_empty(), "{end}");
        assert_eq!(node.run_line("HPEXPIRETIME k FIELDS 1 f"), "*1\\r\\n:99999999999999\\r\\n", "{end}");
    }
}

#[test]
fn advice_lists_lossless_remedies_first() {
    for (lines, first) in [
        ("RESTORE r 0 unreadable", "First run BGREWRITEAOF"),
        ("SELECT 99; SET far 1", "To keep the keys of another database"),
        ("GRAPH.QUERY a 1 1", "With --leave-out-unknown yes"),
    ] {
        assert!(load(b"", lines).unwrap().1.unknown.advice().starts_with(first), "{lines}");
    }
}

#[test]
fn malformed_commands_are_refused() {
    for lines in [
        "MSETEX 9223372036854775807 a 1",
        "HSETEX h FIELDS 9223372036854775807 f v",
        "SET a 1 IFEQ",
        "BITOP ONE d",
        "TRIMSLOTS RANGES 1 0 16384",
        "GEOSEARCHSTORE d s BYPOLYGON 9223372036854775807 1 1",
        "GEORADIUS g 1e300 0 1 m STORE d",
        "SET p HYLL\x01; PFADD p a",
    ] {
        assert!(matches!(load(b"", lines), Err(Unreadable::Refused(..))), "{lines}");
    }
}

#[test]
fn key_whose_module_command_cannot_be_replayed_is_named_and_left_out() {
    for (lines, named) in [
        (
            "BF.INSERT k CAPACITY 9 ERROR 0.1 TIGHTENING 0.5 SEED x ITEMS a; BF.ADD k b",
            "'k' (a Bloom filter of Valkey)",
        ),
        (r#"JSON.SET k $ {"a":1}; JSON.DEL k $.a; JSON.SET k $.b 2"#, "'k' (JSON.DEL has emptied its root"),
        (&format!("BF.INSERT k NONSCALING ITEMS {}", numbers(200)), "'k' (BF.INSERT fails here: "),
        ("CF.RESERVE k 131072 EXPANSION 32768; CF.INSERT k ITEMS a a a a a", "'k' (CF.INSERT fails here: "),
        ("JSON.SET k $ {}; JSON.MSET k $.a.b 1", "'k' (JSON.MSET fails here: a path lacks an object"),
        (
            "JSON.SET k $ [{}]; JSON.ARRAPPEND k $[*].a 1",
            "'k' (JSON.ARRAPPEND fails here: it changes nothing",
        ),
        (
            "JSON.SET k $ [{}]; JSON.NUMINCRBY k $[*].a 1",
            "'k' (JSON.NUMINCRBY fails here: it changes nothing",
        ),
        ("JSON.SET k $ [1]; JSON.SET k $.a.b 1", "'k' (JSON.SET fails here: it changes nothing"),
        ("JSON.SET k $ [1]; JSON.DEL k $.a", "'k' (JSON.DEL fails here: it changes nothing"),
        ("PHSET k app FIELDS 1 to main; PHPATHDEL k other", "'k' (a path hash of Valkey)"),
        ("BF.LOAD k x; BF.MADD k a b", "'k' (a Bloom filter of Valkey)"),
        (
            "JSON.SET k $ 1; JSON.SET k $ 2 NEWER-OPTION; JSON.DEL k $.a; JSON.DEL k $.b",
            "'k' (JSON.SET fails here: ",
        ),
        (
            "RESTORE {k}from 0 unreadable; CMS.INITBYDIM k 2 2; CMS.MERGE k 1 {k}from",
            "'k' (CMS.MERGE fails here: ",
        ),
    ] {
        let (_, filled) = load(b"", &format!("{lines}; BF.INSERT kept ITEMS SEED")).unwrap();
        assert!(filled.unknown.to_string().starts_with(named), "{lines}: {}", filled.unknown);
        assert_eq!(filled.keys, 1, "{lines}");
    }
}

fn numbers(count: usize) -> String {
    (0..count).map(|number| format!("{number} ")).collect()
}

#[test]
fn filter_that_was_full_on_its_server_too_is_kept() {
    let (_, filled) =
        load(b"", &format!("BF.INSERT k CAPACITY 9 NONSCALING ITEMS {}", numbers(200))).unwrap();
    assert!(filled.unknown.is_empty() && filled.keys == 1, "{}", filled.unknown);
}

#[test]
fn search_index_is_skipped_and_not_taken_for_a_key() {
    let create = "JSON.SET same $ 1; FT._CREATEIFNX same SCHEMA a TEXT; _FT._ALIASADDIFNX alias same";
    let (_, filled) = load(b"", &format!("{create}; FT._DROPINDEXIFX same")).unwrap();
    assert!(filled.unknown.is_empty() && filled.keys == 1, "{}", filled.unknown);
}

#[test]
fn keys_whose_replay_depends_on_the_release_are_named() {
    let lines = "XADD read 1 f v; XGROUP CREATE read g 0; XTRIM read MAXLEN 0 ACKED; XADD unread ACKED MAXLEN 5 1 f v;
        FT.SUGADD emptied a 1; PEXPIREAT emptied 4000000000000; FT.SUGDEL emptied a; FT.SUGADD emptied b 1;
        FT.SUGADD kept a 1; FT.SUGADD kept b 1; FT.SUGDEL kept a; FT.SUGADD zero a 0";
    let (mut node, filled) = load(b"", lines).unwrap();
    assert_eq!(filled.doubtful_keys.to_string(), "'emptied' (FT.SUGDEL), 'read' (XTRIM), 'zero' (FT.SUGADD)");
    assert!(node.run_line("TTL emptied").contains("-1"));
}

#[test]
fn json_writes_of_an_older_redis_are_replayed_or_named() {
    let lines = r#"JSON.SET date $ 2027-01-02; JSON.CLEAR date $.a $.b; JSON.SET one $ [[1],[2]]; JSON.DEL one $[?(@.*!=1)];
        JSON.SET several $ [[1,2],[3]]; JSON.MSET one $[*] 1 several $[?(@.*!=1)] 0"#;
    let (mut node, filled) = load(b"", lines).unwrap();
    assert!(filled.unknown.is_empty(), "{}", filled.unknown);
    assert_eq!(filled.doubtful_keys.to_string(), "'several' (JSON.MSET)");
    assert!(node.run_line("JSON.GET date").contains("2027"));
}

#[test]
fn json_writes_that_created_their_paths_are_replayed() {
    let lines = r#"JSON.SET k $.a.b.c 5; JSON.MERGE k $.a.m.n {}; JSON.ARRAPPEND k $.l.x 1 2; JSON.ARRINSERT k .l.y 0 3;
        JSON.NUMINCRBY k $.n 4; JSON.STRAPPEND k $.s.t "u"; JSON.SET k $.l.x[0] {}; JSON.SET k $.l.x[0].p.q 6 NX"#;
    let (mut node, filled) = load(b"", lines).unwrap();
    assert_eq!(format!("{}{}", filled.unknown, filled.doubtful_keys), "");
    let expected =
        r#"{"a":{"b":{"c":5},"m":{"n":{}}},"l":{"x":[{"p":{"q":6}},2],"y":[3]},"n":4,"s":{"t":"u"}}"#;
    let found = node.run(&[b"JSON.GET", b"k"]);
    assert_eq!(String::from_utf8_lossy(&found).lines().nth(1), Some(expected));
    assert!(node.run_line("JSON.SET k $.by.client 1").starts_with("$-1"));
}

#[test]
fn keys_whose_replay_depends_on_a_setting_or_an_overflow_are_named() {
    let lines = r#"JSON.SET some $ [{"c":1},{}]; JSON.SET some $[*].c 7; JSON.SET all $ [{"c":1},2]; JSON.SET all $[*].c 7;
        CMS.INITBYDIM full 1 1; CMS.INCRBY full a 4294967296"#;
    let (_, filled) = load(b"", lines).unwrap();
    assert_eq!(filled.doubtful_keys.to_string(), "'full' (CMS.INCRBY), 'some' (JSON.SET)");
}

#[test]
fn later_commands_settle_whether_an_emptied_document_was_deleted() {
    for (later, keys) in [("SET a 1; RENAMENX a k; DEL k", 0), ("JSON.DEL k", 0), ("JSON.SET k $ 2", 1)] {
        let (_, filled) = load(b"", &format!("JSON.SET k $ [1]; JSON.DEL k $[0]; {later}")).unwrap();
        assert!(filled.unknown.is_empty(), "{later}: {}", filled.unknown);
        assert_eq!(filled.keys, keys, "{later}");
    }
}

/// Writes a dump of `node` after it has set the key `job` in database 3, and loads it into a node of a sharded cluster.
fn reloaded_in_cluster(node: &TestNode) -> Result<TestNode, String> {
    use capstan_node_engine::persistence::dump::{Dump, Format};
    use capstan_node_engine::persistence::import::sources::Source;
    use capstan_node_store::{Change, Effect};
    let (lanes, directory) = (node.core.lanes(), tempfile::tempdir().unwrap());
    let (slot, path) = (lanes.slot_of(3, b"job"), directory.path().join("dump.rdb"));
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 3, key: b"job", change: Change::set(b"v", None) });
    std::fs::write(&path, Dump::new(node.now, Format::REDIS).with_keys_of(lanes).unwrap().piece(lanes))
        .unwrap();
    let (target, mut topology) =
        (TestNode::at_level(Level::NEWEST), capstan_proto::topology::Topology::default());
    topology.level = Level::NEWEST;
    let states = tokio::sync::watch::Sender::new(std::sync::Arc::new(topology));
    target.core.engine.group_binding.seen.get_or_init(|| states.subscribe());
    super::load(&target.core, &Source::OurDump(path)).map_err(|why| why.to_string())?;
    Ok(target)
}

#[test]
fn dump_of_a_sharded_node_brings_pinned_keys_back_to_their_home() {
    let node = reloaded_in_cluster(&TestNode::at_level(Level::NEWEST)).unwrap();
    let (lanes, home) = (node.core.lanes(), node.core.lanes().home(3).unwrap());
    assert_eq!((lanes.occupant(home), lanes.lock(lanes.of(home)).slot(home).len()), (Some(3), 1));
}

#[test]
fn cluster_refuses_other_databases_in_a_standalone_dump() {
    let why = reloaded_in_cluster(&TestNode::new()).err().unwrap();
    assert!(why.contains("'job' (in database 3)") && why.contains("through a gateway port"), "{why}");
}

#[test]
fn roaring_bitmaps_are_replayed_as_strings() {
    let lines = "BITCONVERT empty; SET a x; BITCONVERT a; BITCONVERT b; SETBIT b 7 1; BITROAROP OR c a b";
    let (mut node, _) = load(b"", lines).unwrap();
    node.expect(&[("EXISTS empty", ":1"), ("STRLEN empty", ":0"), ("MGET a c", "*2 x y")]);
    assert!(load(b"", "RPUSH list x; BITCONVERT list").is_err());
}

#[test]
fn moves_of_newer_servers_are_replayed() {
    let lines = "RPUSH l 1 2 3; LMOVEM l m LEFT LEFT EXACTLY 2 OBO; ZADD y 1 a 2 b; ZMOVE y z MAX; \
                 ZMOVEMEMBER y z MEMBERS 1 a; SELECT 1; SET l x; MOVE l 0 REPLACE";
    let (mut node, _) = load(b"", lines).unwrap();
    node.expect(&[("LRANGE m 0 -1", "*2 2 1"), ("ZRANGE z 0 -1", "*2 a b"), ("GET l", "x")]);
}
