//! Tests that nodes start from the files of a real Redis, and that Redis starts from Capstan's dumps.

use crate::files::fill;
use crate::import::cluster;
use crate::pair::Pair;
use capstan_tests::deadline::OutputInTime;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::needs;
use capstan_tests::process::utility;
use capstan_tests::process::{capstan_node_in, redis_server, wait_until};
use capstan_tests::wire::{Wire, encode};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
pub(crate) const LOGGED: [&str; 2] = ["--appendonly", "yes"];

/// The replies to commands, with `;` between them as between these.
pub(crate) fn ask(at: SocketAddr, lines: &str) -> String {
    let mut wire = Wire::connect(at).expect("it accepts");
    lines.split(';').map(|line| say(&mut wire, line)).collect::<Vec<_>>().join(";")
}

fn say(wire: &mut Wire, line: &str) -> String {
    let reply = wire.ask(&line.split_whitespace().collect::<Vec<_>>()).unwrap_or_default();
    String::from_utf8_lossy(&reply).trim_end().to_owned()
}

/// Waits until INFO has all these lines.
#[track_caller]
pub(crate) fn until_shown(at: SocketAddr, lines: &[&str]) {
    let is_so = |info: String| lines.iter().all(|wanted| info.lines().any(|line| line == *wanted));
    assert!(wait_until(LIMIT, || is_so(ask(at, "INFO"))), "{lines:?}\n{}", ask(at, "INFO"));
}

/// Copies a file or a directory.
pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(utility("cp").arg("-rT").args([from, to]).status().expect("cp runs").success());
}

/// Every key of a database with its elements and its expiry.
fn content(at: SocketAddr, db: u8) -> BTreeMap<String, (Vec<String>, String)> {
    let mut wire = Wire::connect(at).expect("it accepts");
    let mut ask = |line: String| -> Vec<String> {
        say(&mut wire, &line).lines().filter(|line| !line.starts_with(['*', '$'])).map(Into::into).collect()
    };
    let sorted = |mut all: Vec<String>| {
        all.sort();
        all
    };
    ask("READONLY".into());
    ask(format!("SELECT {db}"));
    let keys = ask("KEYS *".into());
    let read = |key: String| {
        let value = match &*ask(format!("TYPE {key}")).concat() {
            "+list" => ask(format!("LRANGE {key} 0 -1")),
            "+set" => sorted(ask(format!("SMEMBERS {key}"))),
            "+hash" => sorted(ask(format!("HGETALL {key}")).chunks(2).map(|pair| pair.join("=")).collect()),
            "+zset" => ask(format!("ZRANGE {key} 0 -1 WITHSCORES")),
            _ => ask(format!("GET {key}")),
        };
        (key.clone(), (value, ask(format!("PEXPIRETIME {key}")).concat()))
    };
    keys.into_iter().map(read).collect()
}

pub(crate) fn rewrite(redis: SocketAddr) {
    ask(redis, "BGREWRITEAOF");
    until_shown(redis, &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
}

pub(crate) fn appending(dir: &Path) -> [&str; 6] {
    ["--dir", dir.to_str().expect("a name"), "--appendonly", "yes", "--appendfsync", "always"]
}

/// Writes a snapshot of Dragonfly with the key `k` to `NAME.rdb`.
fn write_snapshot(dir: &Path, name: &str) {
    let bytes = b"REDIS0009\xfa\x06df-ver\x0adf-v1.40.0\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0";
    std::fs::write(dir.join(format!("{name}.rdb")), bytes).expect("written");
}

#[test]
fn snapshot_beside_an_empty_wal_is_set_aside_unless_its_file_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let keys = |name: &str| {
        let node =
            capstan_node_in(dir.path(), &[LOGGED, ["--dbfilename", name]].concat()).expect("it starts");
        ask(node.address(), "DBSIZE")
    };
    let emptied = capstan_node_in(dir.path(), &LOGGED).expect("it starts");
    let mut wire = capstan_tests::wire::Wire::connect(emptied.address()).expect("it listens");
    // WAITAOF returns when the WAL is on disk.
    for command in [&["SET", "gone", "1"][..], &["DEL", "gone"], &["WAITAOF", "1", "0", "0"]] {
        assert!(wire.call(command).expect("a reply").error().is_none());
    }
    drop(emptied);
    write_snapshot(dir.path(), "old");
    assert_eq!(keys("old"), ":0");
    assert!(dir.path().join("old.rdb.unread-1").exists() && !dir.path().join("old.rdb").exists());
    write_snapshot(dir.path(), "wanted");
    assert_eq!(keys("wanted.rdb"), ":1");
}

#[test]
fn snapshot_is_not_loaded_for_a_mistyped_name() {
    let dir = tempfile::tempdir().expect("a directory");
    write_snapshot(dir.path(), "wanted");
    let start = |name: &str| capstan_node_in(dir.path(), &[LOGGED, ["--dbfilename", name]].concat());
    let why = start("wnated").err().expect("a refusal").to_string();
    assert!(why.contains("wnated does not exist") && why.contains("wanted.rdb"), "{why}");
    assert_eq!(ask(start("wanted").expect("it starts").address(), "DBSIZE"), ":1");
}

#[test]
fn snapshot_is_not_loaded_again_when_the_flag_that_chose_it_is_dropped() {
    let dir = tempfile::tempdir().expect("a directory");
    write_snapshot(dir.path(), "wanted");
    let start = |name: &str| capstan_node_in(dir.path(), &["--appendonly", "no", "--dbfilename", name]);
    assert_eq!(ask(start("wanted").expect("it starts").address(), "SAVE"), "+OK");
    let why = start("dump.rdb").err().expect("a refusal").to_string();
    assert!(why.contains("wanted is a dump that Capstan has saved"), "{why}");
}

#[test]
fn empty_node_names_the_dump_that_it_does_not_read() {
    let (dir, name) = (tempfile::tempdir().expect("a directory"), "dump-2023-05-01T10:00:00.rdb");
    std::fs::write(dir.path().join(name), b"REDIS0009\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0").expect("written");
    let node = capstan_node_in(dir.path(), &LOGGED).expect("it starts");
    assert!(
        wait_until(LIMIT, || node.output().contains(&format!("{name} is not read"))),
        "{}",
        node.output()
    );
}

/// Commands that Redis rewrites before it logs them.
const LATER: &str = "SPOP largeset 5; INCRBYFLOAT number 0.5; EXPIRE hash 5000; BLPOP list 1; MULTI; LPUSH list x; ZINCRBY zset 2 a; EXEC; \
    SORT ints STORE sorted; SETEX later 9000 x; EVAL redis.call('SADD','scripted',1,2) 0; COPY zset copied; MOVE copied 3; SELECT 3; SET far 1";

#[test]
#[ignore = "needs Redis"]
fn node_loads_every_redis_file_format_and_redis_loads_its_dump() {
    for (preamble, base) in [("yes", "appendonly.aof.2.base.rdb"), ("no", "appendonly.aof.2.base.aof")] {
        let theirs = tempfile::tempdir().expect("a directory");
        let settings = [&appending(theirs.path())[..], &["--aof-use-rdb-preamble", preamble]].concat();
        let (pair, program) = (Pair::start(&settings), needs::program("redis-server"));
        let (redis, all) = (pair.redis_address(), |at| [content(at, 0), content(at, 3)]);
        fill(&pair);
        rewrite(redis);
        assert!(!ask(redis, &format!("{LATER}; SAVE")).contains("-ERR"));
        // Before version 7 the two were one file.
        let parts = [base, "appendonly.aof.2.incr.aof"]
            .map(|name| std::fs::read(theirs.path().join("appendonlydir").join(name)).expect(name));
        std::fs::write(theirs.path().join("appendonly.aof"), parts.concat()).expect("written");
        for name in ["dump.rdb", "appendonlydir", "appendonly.aof"] {
            let ours = tempfile::tempdir().expect("a directory");
            copy(&theirs.path().join(name), &ours.path().join(name));
            drop(capstan_node_in(ours.path(), &LOGGED).expect(name));
            assert!(ours.path().join(format!("{name}.read-1")).exists() && !ours.path().join(name).exists());
            let node = capstan_node_in(ours.path(), &LOGGED).expect("from its own log");
            assert_eq!(all(node.address()), all(redis), "{name}");
            assert_eq!(ask(node.address(), "SAVE"), "+OK");
            let back = redis_server(&program, &appending(ours.path())[..2]).expect("Redis starts with it");
            assert_eq!(all(back.address()), all(redis), "{name}, and back");
        }
    }
}

#[test]
fn a_value_of_a_module_is_refused_by_its_key_unless_it_is_to_be_left_out() {
    let dump = [&b"REDIS0009\x07\x06events\x05\0\0\x05plain\x011\xff"[..], &[0; 8]].concat();
    let log = [encode(&["GRAPH.QUERY", "events", "1", "1"]), encode(&["SET", "plain", "1"])].concat();
    for (name, bytes, what) in [
        ("dump.rdb", dump, "a value of module type AAAAAAAAA version 5"),
        ("appendonly.aof", log, "the value of a module, written by GRAPH.QUERY"),
    ] {
        let ours = tempfile::tempdir().expect("a directory");
        std::fs::write(ours.path().join(name), bytes).expect("written");
        let why = capstan_node_in(ours.path(), &LOGGED).err().expect("refused").to_string();
        let is_named = why.contains(&format!("'events' ({what})"));
        assert!(is_named && why.contains("--leave-out-unknown yes"), "{why}");
        let node = capstan_node_in(ours.path(), &["--leave-out-unknown", "yes"]).expect("it starts");
        assert_eq!(ask(node.address(), "DBSIZE; INCR plain"), ":1;:2");
    }
}

#[test]
fn node_without_a_wal_restarts_from_its_last_dump() {
    let dir = tempfile::tempdir().expect("a directory");
    let start =
        |save| capstan_node_in(dir.path(), &["--save", save, "--dbfilename", "mine.rdb"]).expect("it starts");
    let incarnations = [
        ("", "INCR n; SAVE; INCR n; SHUTDOWN", ":1;+OK;:2;"),
        ("", "INCR n; SHUTDOWN SAVE", ":2;"),
        ("9000 1", "INCR n; SHUTDOWN NOSAVE", ":3;"),
        ("9000 1", "INCR n; SHUTDOWN", ":3;"),
        ("9000 1", "INCR n; SHUTDOWN FORCE", ":4;"),
    ];
    for (save, lines, replies) in incarnations {
        let mut node = start(save);
        assert_eq!(ask(node.address(), lines), replies);
        assert!(node.ends_well(), "{}", node.output());
    }
    for (save, lines) in [("1 1", "INCR n; CONFIG RESETSTAT"), ("", "INCR n; BGSAVE")] {
        let node = start(save);
        ask(node.address(), lines);
        until_shown(
            node.address(),
            &["rdb_saves:1", "rdb_changes_since_last_save:0", "rdb_bgsave_in_progress:0"],
        );
    }
    let node = start("9000 9000");
    assert_eq!(ask(node.address(), "INCR n; FLUSHALL"), ":7;+OK");
    until_shown(node.address(), &["rdb_saves:1"]);
}

#[test]
fn failed_save_prevents_shutdown_and_clients_cannot_change_the_path() {
    let dir = tempfile::tempdir().expect("a directory");
    assert!(capstan_node_in(dir.path(), &["--dbfilename", "../x.rdb"]).is_err());
    let node = capstan_node_in(dir.path(), &[]).expect("it starts");
    std::fs::create_dir(dir.path().join("dump.rdb.part")).expect("in the way");
    for line in ["SAVE", "SHUTDOWN SAVE", "CONFIG SET dbfilename x.rdb", "CONFIG SET dir /tmp"] {
        assert!(ask(node.address(), line).starts_with("-ERR"), "{line}");
    }
    until_shown(node.address(), &["rdb_last_bgsave_status:err"]);
}

#[test]
fn wal_takes_precedence_over_dump_and_aof() {
    let dir = tempfile::tempdir().expect("a directory");
    let live = |lines| ask(capstan_node_in(dir.path(), &LOGGED).expect("it starts").address(), lines);
    assert_eq!(live("INCR n; SAVE; INCR n"), ":1;+OK;:2");
    std::fs::write(dir.path().join("appendonly.aof"), capstan_tests::wire::encode(&["SET", "n", "9"]))
        .expect("written");
    assert_eq!(live("INCR n; FLUSHALL"), ":3;+OK");
    assert_eq!(live("INCR n"), ":1");
    assert!(dir.path().join("dump.rdb.kept-1").exists(), "it might have been a backup");
}

#[test]
fn redis_file_is_not_loaded_again_after_the_wal_was_enabled() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("appendonly.aof"), encode(&["SET", "n", "9"])).expect("written");
    let mut node = capstan_node_in(dir.path(), &["--save", ""]).expect("it starts");
    assert_eq!(ask(node.address(), "INCR n; CONFIG SET appendonly yes; FLUSHALL"), ":10;+OK;+OK");
    assert_eq!(ask(node.address(), "SHUTDOWN"), "");
    assert!(node.ends_well());
    assert_eq!(ask(capstan_node_in(dir.path(), &LOGGED).expect("it starts").address(), "DBSIZE"), ":0");
    assert!(dir.path().join("appendonly.aof.read-1").exists());
}

#[test]
fn dump_age_comes_from_its_contents_not_from_file_times() {
    let dir = tempfile::tempdir().expect("a directory");
    let live =
        |flags: &[&str], lines| capstan_node_in(dir.path(), flags).map(|node| ask(node.address(), lines));
    let date = |seconds| {
        let dump = std::fs::File::open(dir.path().join("dump.rdb")).expect("a dump");
        dump.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(seconds)).expect("ours");
    };
    for (flags, replies) in [(&LOGGED[..], ":1;+OK"), (&[], ":2;+OK"), (&[], ":3;+OK")] {
        assert_eq!(live(flags, "INCR n; SAVE").expect("it starts"), replies);
        date(0);
    }
    live(&LOGGED, "INCR n").expect("it starts");
    date(4_000_000_000);
    let why = live(&[], "PING").expect_err("refused").to_string();
    assert!(why.contains("older than the log"), "{why}");
}

#[test]
fn a_pipe_in_the_place_of_a_file_is_refused() {
    for name in ["dump.rdb", "appendonly.aof"] {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(utility("mkfifo").arg(dir.path().join(name)).status().expect("it runs").success());
        let why = capstan_node_in(dir.path(), &[]).err().expect("refused").to_string();
        assert!(why.contains(&format!("{name}: not a regular file")), "{why}");
    }
}

/// Set `CAPSTAN_BROUGHT_KEYS=200` for the long version of this test.
#[test]
#[ignore = "needs Redis"]
fn the_tutorials_migration_by_append_only_files_ends_with_fix_and_a_clean_check() {
    let (cli, program) = (needs::program("redis-cli"), needs::program("redis-server"));
    let keys = std::env::var("CAPSTAN_BROUGHT_KEYS").map_or(10, |text| text.parse().expect("a number"));
    let mut capstan = DevCluster::start(Shape { shards: 3, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    let (primaries, replicas): (Vec<_>, Vec<_>) =
        capstan.nodes().into_iter().partition(|at| ask(*at, "ROLE").contains("master"));
    let history = |of: &DevCluster| {
        String::from_utf8_lossy(&of.verb(&["history"]).expect("it runs").stdout).into_owned()
    };
    assert!(
        wait_until(LIMIT, || history(&capstan).contains("raised the feature level")),
        "{}",
        history(&capstan)
    );
    assert!(wait_until(LIMIT, || primaries.iter().all(|at| ask(*at, "FLUSHALL; WAIT 1 1000") == "+OK;:1")));
    capstan.stop().expect("it stops");
    let dir = |at: &SocketAddr| capstan.dir().join(format!("node-{}", at.port()));
    let mut wanted = BTreeMap::new();
    for (number, at) in primaries.iter().enumerate() {
        let redis = redis_server(&program, &LOGGED).expect("a Redis");
        let pairs: String = (0..keys).map(|key| format!(" key:{number}:{key} {key}")).collect();
        ask(redis.address(), &format!("MSET{pairs}; RPUSH {{everywhere}}{number} a b"));
        rewrite(redis.address());
        wanted.extend(content(redis.address(), 0));
        copy(&redis.dir().join("appendonlydir"), &dir(at).join("appendonlydir"));
    }
    capstan.restart().expect("it starts");
    assert!(wait_until(LIMIT, || primaries.iter().all(|at| ask(*at, "CLUSTER NODES").contains("-<-"))));
    assert!(!history(&capstan).contains("data lost"), "{}", history(&capstan));
    let first = primaries[0].to_string();
    ask(primaries[0], "CONFIG SET hold-limit 5000");
    cluster(&cli, &["fix", &first, "--cluster-yes"]);
    let check =
        || Command::new(&cli).args(["--cluster", "check", &first]).output_in_time().expect("redis-cli runs");
    assert!(wait_until(LIMIT, || check().status.success()), "{:?}", check());
    for nodes in [primaries, replicas] {
        let all = || nodes.iter().flat_map(|at| content(*at, 0)).collect::<BTreeMap<_, _>>();
        assert!(wait_until(LIMIT, || all() == wanted), "{:?}", all());
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_node_with_a_log_migrates_to_a_redis_that_never_syncs() {
    let program = needs::program("redis-server");
    let dir = tempfile::tempdir().expect("a directory");
    let redis = redis_server(&program, &[LOGGED, ["--appendfsync", "no"]].concat()).expect("a Redis");
    let node = capstan_node_in(dir.path(), &LOGGED).expect("it starts");
    let lines = format!("SET a 1; MIGRATE 127.0.0.1 {} a 0 60000; DBSIZE", redis.address().port());
    for rights in ["+info", "+info", "-info"] {
        ask(redis.address(), &format!("ACL SETUSER default {rights}"));
        assert_eq!(ask(node.address(), &lines), "+OK;+OK;:0");
        assert_eq!(ask(redis.address(), "DEL a"), ":1");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_dump_is_loaded_instead_of_append_only_files_that_redis_has_stopped_writing() {
    let redis = redis_server(&needs::program("redis-server"), &LOGGED).expect("a Redis");
    ask(redis.address(), "SET a old; SET gone 1; CONFIG SET appendonly no; SET a new; DEL gone");
    let second = || ask(redis.address(), "TIME").lines().nth(2)?.parse::<u64>().ok();
    let stopped_at = second().expect("a time");
    // The times of files lag a little behind TIME.
    assert!(wait_until(LIMIT, || second() > Some(stopped_at + 1)));
    ask(redis.address(), "SAVE");
    let node = capstan_node_in(redis.dir(), &[]).expect("it starts");
    assert_eq!(ask(node.address(), "GET a; EXISTS gone"), "$3\r\nnew;:0");
}

#[test]
fn append_only_files_without_their_directory_stop_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("appendonly.aof.manifest"), "").expect("a file");
    let refusal = capstan_node_in(dir.path(), &[]).map(drop).expect_err("it does not start").to_string();
    assert!(refusal.contains("subdirectory named appendonlydir"), "{refusal}");
}
