//! Append-only files as servers of several ages write them, and as crashes leave them.

use super::Filled;
use crate::commands::import;
use crate::commands::test_harness::Desk;
use crate::persistence::dump::Dump;
use crate::persistence::import::reading::{Unreadable, Window};
use crate::persistence::import::sources::Source;

fn commands(lines: &str) -> Vec<u8> {
    let command = |line: &str| {
        let words: Vec<String> =
            line.split_whitespace().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
    };
    lines.split(';').flat_map(command).collect()
}

/// Also where a torn end begins.
fn read(desk: &mut Desk, bytes: &[u8]) -> Result<(Filled, Option<u64>), Unreadable> {
    desk.say("FLUSHALL");
    desk.now = desk.core.engine.wall_time();
    import::fill(&desk.core, |hasher, show| Window::open(bytes, show)?.appended(hasher))
}

#[test]
fn commands_behind_a_dump_find_keys_that_have_expired_since() {
    let mut desk = Desk::new();
    desk.say("SET kept 1 EX 5");
    desk.say("SET gone 1 EX 5");
    let dump = Dump::new(desk.now).piece(desk.core.lanes(), &[]);
    let later =
        commands("INCR gone; INCR kept; PEXPIREAT kept 7; PERSIST kept; SCRIPT LOAD x; SETEX old 5000 x");
    let (filled, torn) = read(&mut desk, &[&dump[..], b"#TS:1\r\n", &later].concat()).unwrap();
    assert_eq!((filled.keys, filled.expired, torn), (2, 1, None));
    assert_eq!([desk.say("INCR kept"), desk.say("PERSIST old")], [":3\\r\\n", ":1\\r\\n"]);
}

#[test]
fn a_file_that_is_cut_anywhere_gives_whole_transactions_with_or_without_zeros_behind() {
    let (mut desk, first) = (Desk::new(), commands("SET a 1"));
    let all = [first.clone(), commands("MULTI; SET b 22; SET c 3; EXEC")].concat();
    for (cut, zeros) in (first.len() + 1..all.len()).flat_map(|cut| [(cut, 0), (cut, 100)]) {
        let (filled, torn) = read(&mut desk, &[&all[..cut], &vec![0; zeros]].concat()).unwrap();
        assert_eq!((filled.keys, torn), (1, Some(first.len() as u64)), "{cut} bytes, {zeros} zeros");
    }
    assert_eq!(read(&mut desk, &all).unwrap().0.keys, 3);
    assert!(read(&mut desk, &[&b"*1\r\n$900\r\nx\r\n"[..], &first].concat()).is_err(), "a wrong length");
    let hole = read(&mut desk, &[&first[..], &[0; 100], &first].concat());
    assert!(matches!(hole, Err(Unreadable::Commands(at)) if at == first.len() as u64));
}

#[test]
fn keys_that_cannot_be_kept_are_named_as_they_are_in_the_end() {
    let lines = "JSON.SET gone $ 1; DEL gone; JSON.SET s $ 1; RENAME s t; SELECT 99; SET far 1; FLUSHDB";
    let (filled, _) = read(&mut Desk::new(), &commands(lines)).unwrap();
    assert_eq!(
        (filled.keys, &*filled.unknown.to_string()),
        (0, "'far' (in database 99), 't' (the value of a module)")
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
        assert!(matches!(read(&mut Desk::new(), &commands(line)), Err(Unreadable::Refused(0, _))), "{line}");
    }
}

#[test]
fn keys_that_cannot_be_kept_are_not_missed_once_they_have_expired() {
    let expired = b"\xfc\x01\0\0\0\0\0\0\0";
    let (module, far) = (b"\x07\x01s\x05\0", b"\0\x03far\x011");
    let dump = [&b"REDIS0009"[..], expired, module, b"\xfe\x3f", expired, far, b"\xff", &[0; 8]].concat();
    let named = |lines| {
        read(&mut Desk::new(), &[dump.clone(), commands(lines)].concat()).unwrap().0.unknown.to_string()
    };
    assert_eq!(named("HSET h f v; PEXPIREAT h 5; HPEXPIREAT h 4 FIELDS 1 f; RESTORE r 5 other ABSTTL"), "");
    assert_eq!(
        named("PERSIST s; SELECT 63; PERSIST far"),
        "'far' (in database 63), 's' (the value of a module)"
    );
}

/// `tests/make` beside this file has written them.
#[test]
fn the_files_of_a_real_redis_6_hold_what_it_was_told() {
    // No file says whether a string was written to in place.
    let values = |desk: &Desk| {
        let mut all = desk.content();
        all.values_mut().for_each(|(changes, _)| changes.retain(|change| !change.ends_with("bytes: [] })")));
        all
    };
    let mut told = Desk::new();
    for line in include_str!("tests/told.txt").lines().filter(|line| *line != "BGREWRITEAOF") {
        assert!(!told.say(line).starts_with('-'), "{line}");
    }
    for name in ["dump.rdb", "preamble-yes.aof", "preamble-no.aof"] {
        let source = Source::Appended(
            [env!("CARGO_MANIFEST_DIR"), "src/commands/import/tests/redis-6.2.6", name].iter().collect(),
        );
        let desk = Desk::new();
        let (filled, torn) = import::fill(&desk.core, |hasher, show| source.read(hasher, show)).expect(name);
        assert!(filled.unknown.is_empty() && torn.is_none());
        assert_eq!(values(&desk), values(&told), "{name}");
    }
}

/// What the pinned files were told: before their checkpoint, and behind it.
const SAID: [&str; 2] = [
    "SET s text;SET old 1 PXAT 1700000000001;RPUSH l a b c;HSET h f v g w;SADD t 1 x;ZADD z 1.5 m 2 n;SET gone 1",
    "APPEND s more;LPOP l;LSET l 0 d;HDEL h f;SREM t 1;ZREM z n;DEL gone;COPY h {h}2;RENAME {h}2 {h}3;\
     PEXPIREAT z 9000000000000;SWAPDB 0 3;SET last 1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_files_of_version_1_are_opened_and_hold_what_they_were_told() {
    let mut told = Desk::new();
    for command in SAID.iter().flat_map(|commands| commands.split(';')) {
        assert!(!told.say(command).starts_with('-'), "{command}");
    }
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let pinned = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/src/persistence/tests/version-1/data");
    for file in std::fs::read_dir(pinned).unwrap().flatten() {
        std::fs::copy(file.path(), data.join(file.file_name())).unwrap();
    }
    let flags = [("dir", dir.path().to_str().unwrap()), ("appendonly", "yes")];
    let config =
        crate::config::load::load(None, |_| None, flags.map(|(name, value)| (name.into(), value.into())));
    let opened = Desk {
        core: crate::core::NodeCore::new(told.core.engine.env.clone(), config.unwrap()),
        ..Desk::new()
    };
    crate::persistence::start(&opened.core.disk).await.unwrap();
    assert_eq!(opened.content(), told.content(), "nothing expires on the way (primary-expires-keys)");
    crate::persistence::close(&opened.core.disk).await;
}
