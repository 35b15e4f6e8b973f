//! Tests that load snapshots of Dragonfly and files of newer servers from a directory. The last test also reads
//! the samples in the subdirectory `newer` of the directory that `RDB_SAMPLES` names.

use crate::commands::import;
use crate::commands::test_harness::{self, TestNode};
use capstan_node_engine::persistence::import::sources::Source;
use std::path::{Path, PathBuf};

type Files<'a> = &'a [(&'a str, &'a [u8])];

/// Returns a zero-padded file of Dragonfly.
fn file(fields: &[(&str, &str)], records: &[u8]) -> Vec<u8> {
    file_of("df-v1.40.0", fields, records)
}

/// Returns a file of a release of Dragonfly that marks neither summaries nor shards.
fn older_file(records: &[u8]) -> Vec<u8> {
    file_of("df-v1.25.0", &[], records)
}

fn file_of(release: &str, fields: &[(&str, &str)], records: &[u8]) -> Vec<u8> {
    let mut bytes = b"REDIS0009".to_vec();
    for (name, value) in [("df-ver", release)].iter().chain(fields) {
        bytes.push(0xfa);
        for text in [name, value] {
            capstan_node_datatype::rdb::output::plain(&mut bytes, text.as_bytes());
        }
    }
    [&bytes, records, b"\xff", &[0; 100]].concat()
}

/// Loads what a new node would choose in a directory with `files`.
fn start(files: Files<'_>, dbfilename: &str) -> Result<TestNode, String> {
    load_into(TestNode::new(), files, dbfilename)
}

fn load_into(node: TestNode, files: Files<'_>, dbfilename: &str) -> Result<TestNode, String> {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, bytes)| std::fs::write(dir.path().join(name), bytes).unwrap());
    let sources = Source::all(dir.path().join(dbfilename));
    import::load(&node.core, sources.first().expect("a source")).map_err(|why| why.to_string())?;
    Ok(node)
}

fn refusal(files: Files<'_>) -> String {
    start(files, "dump.rdb").err().expect("an error")
}

fn summary() -> Vec<u8> {
    file(&[("shard-count", "2"), ("shard-id", "0")], b"")
}

fn shards() -> [Vec<u8>; 2] {
    [file(&[("shard-id", "0")], b"\x00\x01a\x011"), file(&[("shard-id", "1")], b"\x00\x01b\x012")]
}

#[test]
fn newest_snapshot_is_loaded_unless_another_one_is_named() {
    let ([first, second], summary) = (shards(), summary());
    let older = file(&[], b"\x00\x03old\x011");
    let files: Files<'_> = &[
        ("d-1.rdb", &older),
        ("d-2-summary.dfs", &summary),
        ("d-2-0000.dfs", &first),
        ("d-2-0001.dfs", &second),
    ];
    for name in ["dump.rdb", "d-2", "d-2-summary.dfs", "d-2-0001.dfs"] {
        let mut node = start(files, name).unwrap();
        assert_eq!(
            [node.run_line("EXISTS a b"), node.run_line("EXISTS old")],
            [":2\\r\\n", ":0\\r\\n"],
            "{name}"
        );
    }
    assert_eq!(start(files, "d-1.rdb").unwrap().run_line("EXISTS old a b"), ":1\\r\\n");
}

#[test]
fn snapshot_with_a_missing_or_misplaced_file_is_refused() {
    let ([first, second], summary) = (shards(), summary());
    let (summary, first) = (("d-summary.dfs", &summary[..]), ("d-0000.dfs", &first[..]));
    assert!(refusal(&[summary, first]).contains("d-0001.dfs is missing"));
    assert!(refusal(&[first, ("d-0001.dfs", &second)]).contains("d-summary.dfs is missing"));
    assert!(refusal(&[summary, first, ("d-0001.dfs", first.1)]).contains("holds another shard"));
    assert!(refusal(&[summary, first, ("d-0002.dfs", &second)]).contains("not one of the 2 shards"));
    assert!(refusal(&[summary, first, ("d-0001.dfs", &second[..40])]).contains("unexpected end"));
}

#[test]
fn renamed_summary_or_shard_is_refused() {
    let ([shard, _], older_summary) = (shards(), older_file(b""));
    for bytes in [summary(), shard, older_summary] {
        assert!(refusal(&[("dump.rdb", &bytes)]).contains("only a part of a snapshot"));
    }
}

#[test]
fn empty_rdb_file_of_a_release_that_marks_its_summaries_loads() {
    assert_eq!(start(&[("dump.rdb", &file(&[], b""))], "dump.rdb").unwrap().run_line("EXISTS a"), ":0\\r\\n");
}

#[test]
fn keys_of_an_older_snapshot_show_a_missing_or_renamed_shard() {
    let records = [0, 1, 2].map(|shard| {
        let keys = (100..400).map(|number| format!("k{number}"));
        let own = keys.filter(|key| xxhash_rust::xxh64::xxh64(key.as_bytes(), 120_577_240_643) % 3 == shard);
        Vec::from_iter(own.flat_map(|key| format!("\x00\x04{key}\x01v").into_bytes()))
    });
    let (summary, [first, second, third]) = (older_file(b""), records.each_ref().map(|it| older_file(it)));
    let files: Files<'_> = &[
        ("d-summary.dfs", &summary),
        ("d-0000.dfs", &first),
        ("d-0001.dfs", &second),
        ("d-0002.dfs", &third),
    ];
    assert!(refusal(&files[..3]).contains("one of 3 shards, but the file of shard 2 is missing"));
    assert!(refusal(&[("dump.rdb", &second)]).contains("only a part of a snapshot"));
    for whole in
        [start(files, "dump.rdb"), start(&[("dump.rdb", &older_file(&records.concat()))], "dump.rdb")]
    {
        assert_eq!(whole.unwrap().run_line("EXISTS k100 k250 k399"), ":3\\r\\n");
    }
}

#[test]
fn index_definitions_of_dragonfly_are_translated() {
    let index = "i ON HASH PREFIX 1 p: STOPWORDS 0 SCHEMA t AS t TEXT WITH_SUFFIXTRIE n AS n NUMERIC BLOCKSIZE 7000 SORTABLE \
        v AS v VECTOR HNSW 6 DIM 2 DISTANCE_METRIC L2 INITIAL_CAP 1000";
    let summary =
        file(&[("search-index", index), ("search-synonyms", "i g Car auto"), ("shard-count", "1")], b"");
    let shard = file(&[("search-index", index)], b"");
    let node = start(&[("d-summary.dfs", &summary), ("d-0000.dfs", &shard)], "dump.rdb").unwrap();
    let catalog = node.core.engine.indexes.catalog();
    let row = catalog.get("i").unwrap();
    let wanted = "ON HASH PREFIX 1 p: STOPWORDS 0 SCHEMA t AS t TEXT WITHSUFFIXTRIE n AS n NUMERIC SORTABLE \
        v AS v VECTOR HNSW 8 DIM 2 DISTANCE_METRIC L2 INITIAL_CAP 1000 TYPE FLOAT32";
    assert_eq!(String::from_utf8(row.parts[0].join(&b' ')).unwrap(), wanted);
    assert_eq!(row.synonyms[&b"g"[..]], [b"auto".to_vec(), b"car".to_vec()].into());
}

#[test]
fn indexes_of_dragonfly_leave_those_of_the_node_unchanged() {
    let load = |node: TestNode, names: [&str; 2], kind: &str| {
        let [first, second] = names.map(|name| format!("{name} ON HASH SCHEMA f AS f {kind}"));
        let summary = file(&[("search-index", &first), ("search-index", &second), ("shard-count", "1")], b"");
        load_into(node, &[("d-summary.dfs", &summary), ("d-0000.dfs", &file(&[], b""))], "dump.rdb").unwrap()
    };
    let node = load(load(TestNode::new(), ["both", "own"], "TEXT"), ["both", "theirs"], "TAG");
    let catalog = node.core.engine.indexes.catalog();
    let kinds =
        catalog.iter().map(|row| format!("{} {}", row.name, row.parts[0].last().unwrap().escape_ascii()));
    assert_eq!(Vec::from_iter(kinds), ["both TEXT", "own TEXT", "theirs TAG"]);
}

#[test]
fn expiry_of_a_field_counts_from_the_epoch_of_dragonfly() {
    let dump = file(&[], b"\x1f\x01h\x02\x01f\x011\x0a2427235200\x01g\x012\x011");
    let mut node = start(&[("dump.rdb", &dump)], "dump.rdb").unwrap();
    assert_eq!(node.run_line("HEXPIRETIME h FIELDS 2 f g"), "*2\\r\\n:4102444800\\r\\n:-2\\r\\n");
}

#[test]
fn inline_update_is_replayed_or_stops_the_load() {
    let dump =
        |command: &[u8]| [&b"VALKEY081\xfe\x01\x00\x01k\x011\xf2"[..], command, b"\xff", &[0; 8]].concat();
    let mut node = start(&[("dump.rdb", &dump(b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"))], "dump.rdb").unwrap();
    node.run_line("SELECT 1");
    assert_eq!(node.run_line("INCR k"), ":3\\r\\n");
    assert!(refusal(&[("dump.rdb", &dump(b"*1\r\n$5\r\nLATER\r\n"))]).contains("LATER cannot be repeated"));
}

#[test]
fn json_write_without_effect_in_a_log_of_valkey_creates_nothing() {
    let base = b"REDIS0011\xfa\x0avalkey-ver\x058.1.0\xff\0\0\0\0\0\0\0\0";
    let commands = b"*4\r\n$8\r\nJSON.SET\r\n$1\r\nk\r\n$1\r\n$\r\n$2\r\n{}\r\n\
        *4\r\n$14\r\nJSON.NUMINCRBY\r\n$1\r\nk\r\n$3\r\n$.n\r\n$1\r\n5\r\n";
    let mut node = start(&[("appendonly.aof", &[&base[..], commands].concat())], "dump.rdb").unwrap();
    test_harness::check(&mut node, &["JSON.GET k => {}"]);
}

#[test]
fn deep_json_write_after_the_dump_of_an_older_redis_is_replayed_or_named() {
    let log = |name: &str| {
        let commands = format!(
            "*4\r\n$8\r\nJSON.SET\r\n$1\r\nk\r\n$1\r\n$\r\n$2\r\n{{}}\r\n\
             *4\r\n${}\r\n{name}\r\n$1\r\nk\r\n$5\r\n$.a.b\r\n$1\r\n5\r\n",
            name.len()
        );
        [&b"REDIS0012\xfa\x09redis-ver\x058.8.0\xff\0\0\0\0\0\0\0\0"[..], commands.as_bytes()].concat()
    };
    let mut node = start(&[("appendonly.aof", &log("JSON.SET"))], "dump.rdb").unwrap();
    test_harness::check(&mut node, &["JSON.GET k $.a.b => [5]"]);
    let why = refusal(&[("appendonly.aof", &log("JSON.MSET"))]);
    assert!(why.contains("'k' (JSON.MSET fails here") && why.contains("BGREWRITEAOF"), "{why}");
}

#[test]
fn files_with_newer_values_have_their_documented_contents() {
    // Set `s` has `a` until 2100, and `b`. The string `k` is protected, and the AOF protects `s`.
    let deadline = 4_102_444_800_000_u64.to_le_bytes();
    let records =
        [&b"REDIS0017\x23\x01s"[..], &deadline, b"\x02\x01\x01a\x00\x01b\xf1\x00\x01k\x01v\xff", &[0; 8]];
    let logged = b"*4\r\n$5\r\nBLESS\r\n$3\r\nSET\r\n$1\r\ns\r\n$8\r\nNO-EVICT\r\n";
    let mut node =
        start(&[("appendonly.aof", &[&records.concat()[..], logged].concat())], "dump.rdb").unwrap();
    test_harness::check(
        &mut node,
        &[
            "SEXPIRETIME s MEMBERS 2 a b => 4102444800 -1",
            "BLESS GET k => NO-EVICT",
            "BLESS GET s => NO-EVICT",
        ],
    );
    let samples = std::env::var_os("RDB_SAMPLES").map(|dir| PathBuf::from(dir).join("newer"));
    samples.filter(|dir| dir.is_dir()).into_iter().for_each(|dir| check_samples(&dir));
}

fn check_samples(dir: &Path) {
    let read = |name: &str| std::fs::read(dir.join(name)).expect(name);
    let check = |files: Files<'_>, checks: &[(&str, &str)]| {
        let mut node = start(files, "dump.rdb").unwrap();
        for (line, wanted) in checks {
            let reply = node.run_line(line);
            assert!(reply.ends_with(&format!("{wanted}\\r\\n")), "{line}: {reply}");
        }
    };
    let plain = [("GET plain", "v")];
    let backlen = [("XLEN stream", ":1"), ("LINDEX list 1", "tail")];
    let templates = [
        ("HGET lp age", "30"),
        ("HGET lp name", "ann"),
        ("HGET array age", "41"),
        ("HGET array name", "bob"),
    ];
    let bitmaps = [
        ("STRLEN bm_small", ":13"),
        ("BITPOS bm_small 1 1", ":100"),
        ("STRLEN bm_mixed", ":32894"),
        ("BITCOUNT bm_mixed", ":8984"),
        ("STRLEN bm_zero", ":11"),
        ("BITCOUNT bm_zero", ":0"),
    ];
    let dragonfly = [
        ("JSON.GET doc", r#"{\"a\":1}"#),
        ("HEXPIRETIME hash FIELDS 1 f", ":4102444800"),
        ("HGET hash g", "2"),
        ("SCARD set", ":2"),
        ("GET sticky", "v"),
    ];
    for (name, checks) in [
        ("own/redis-8.8.0-short-backlen", &backlen[..]),
        ("own/valkey-9.1.0-short-backlen", &backlen),
        ("librdb/roaring-v17", &bitmaps),
        ("constructed/redis-v15-plain", &plain),
        ("constructed/redis-v17-plain", &plain),
        ("constructed/valkey-v81-plain", &plain),
        ("constructed/redis-v15-template-refs", &templates),
        ("constructed/redis-v15-template-inline", &templates),
        ("constructed/valkey-v81-inline-update", &[("GET plain", "w")]),
        ("constructed/valkey-v81-lz4", &plain),
        ("constructed/valkey-v81-zstd", &plain),
        ("constructed/dragonfly-types", &dragonfly),
        (
            "constructed/redis-v17-set-expiry",
            &[
                ("SEXPIRETIME small MEMBERS 1 a", ":4102444800"),
                ("SEXPIRETIME table MEMBERS 1 c", ":4102444801"),
                ("SCARD table", ":3"),
            ],
        ),
        (
            "constructed/redis-v17-noevict",
            &[("BLESS GET kept", "NO-EVICT"), ("EXPIRETIME kept", ":4102444800")],
        ),
        ("constructed/redis-v17-count-min-1", &[("CMS.QUERY cms any", ":5")]),
    ] {
        let bytes = read(&format!("{name}.rdb"));
        check(&[("dump.rdb", &bytes)], checks);
        check(
            &[("appendonly.aof", &[&bytes[..], b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n"].concat())],
            &[("GET n", "1")],
        );
        for cut in [1, 5, bytes.len() / 2] {
            assert!(
                refusal(&[("dump.rdb", &bytes[..bytes.len() - cut])]).contains("Put another copy"),
                "{name}"
            );
        }
    }
    let shard = read("constructed/dragonfly-lz4-block.dfs");
    check(&[("d-summary.dfs", &file(&[("shard-count", "1")], b"")), ("d-0000.dfs", &shard)], &plain);
    assert!(refusal(&[("dump.rdb", &shard)]).contains("only a part of a snapshot"));
    assert!(
        refusal(&[("dump.rdb", &read("constructed/valkey-v81-path-hash.rdb"))])
            .contains("'routes' (a path hash")
    );
    let series = start(&[("dump.rdb", &read("own/timeseries-1.12.2.rdb"))], "dump.rdb").unwrap();
    super::series_tests::check_sample(series, &read("own/timeseries-1.12.2.json"));
}
