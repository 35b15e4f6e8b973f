//! Tests of what clients see when a node stores its data on a real disk, healthy or failed.

use super::wire::{Client, Node, Parts, Value, settings, wait_until};
use capstan_proto::env::{Env, FaultInjectingDisk};
use capstan_testkit::process::utility;
use std::io::Read;
use std::sync::Arc;
use tempfile::TempDir;

const ON: (&str, &str) = ("appendonly", "yes");

struct TestDir(TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    /// Starts a node, waits until it has loaded its data, and returns it with a client.
    fn start(&self, workers: usize, flags: &[(&str, &str)]) -> (Node, Client) {
        let env = Env { disk: Arc::new(FaultInjectingDisk::controlled_by("ails".into())), ..Env::real() };
        let own = [("dir", self.0.path().to_str().expect("text")), ("disk-timeout", "60000"), ("save", "")];
        let node = Node::within(env, workers, settings(&[&own, flags].concat()));
        let mut client = node.client();
        wait_until("it has loaded", || client.info_field("loading") == "0");
        until_rewritten(&mut client);
        (node, client)
    }

    fn inject_fault(&self, how: &str) {
        std::fs::write(self.0.path().join("ails"), how).expect("written");
    }
}

fn until_rewritten(client: &mut Client) {
    wait_until("the checkpoint is over", || client.info_field("aof_rewrite_in_progress") == "0");
}

#[test]
fn wal_enabled_at_runtime_includes_existing_data() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[]);
    for key in ["a", "b"] {
        client.ok("CONFIG SET appendonly no");
        wait_until("it is off", || !node.core.engine.log.wal().is_on());
        client.ok(&format!("SET {key} 1"));
        client.ok("CONFIG SET appendonly yes appendfsync no");
        client.ask(&format!("INCR {key}"));
        assert_eq!(client.ask("WAITAOF 1 0 0").texts(), ["1", "0"]);
    }
    drop(node);
    assert_eq!(home.start(1, &[]).1.ask("DBSIZE"), Value::Integer(0), "neither read nor removed");
    assert!(home.start(1, &[]).1.error("CONFIG SET appendonly yes").contains("would be replaced"));
    assert_eq!(home.start(1, &[ON]).1.ask("MGET a b").texts(), ["2", "2"]);
}

#[test]
fn abandoned_wal_is_marked_as_incomplete() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[ON]);
    let is_complete =
        || capstan_node::persistence::verify(home.0.path()).expect("sound").expect("data").complete;
    client.ok("CONFIG SET appendonly no");
    wait_until("it is off", || !node.core.engine.log.wal().is_on());
    client.ok("SET a 1");
    wait_until("they say so", || !is_complete());
    client.ok("CONFIG SET appendonly yes");
    drop(node);
    assert!(is_complete(), "a stop waits for the first checkpoint");
    assert_eq!(home.start(1, &[ON]).1.ask("SETNX a 2"), Value::Integer(0));
}

#[test]
fn checkpoints_among_writers_on_several_workers_hold_each_write_once() {
    let (home, flags) = (TestDir::new(), [ON, ("enable-debug-command", "yes"), ("lanes", "4")]);
    let (node, mut client) = home.start(3, &flags);
    client.ask(&format!("RPUSH list0{}", " large-enough-for-parts".repeat(20_000)));
    client.ask("SETRANGE text 600000 end");
    assert_eq!(client.ask("BGREWRITEAOF").string(), "Background append only file rewriting started");
    let write = |mut client: Client| {
        while client.info_field("aof_rewrite_in_progress") == "1" {
            (0..50).for_each(|n| client.send(&format!("RPUSH list{n} {n}")));
            ["APPEND text more", "LPOP list0"].iter().for_each(|command| client.send(command));
            (0..52).for_each(|_| drop(client.read().expect("a reply")));
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(|| write(node.client())))));
    assert_eq!(client.info_field("aof_rewrites"), "2");
    let digest = client.ask("DEBUG DIGEST");
    drop(node);
    assert_eq!(home.start(1, &flags).1.ask("DEBUG DIGEST"), digest);
}

#[test]
fn failed_disk_refuses_writes_and_serves_reads_until_it_recovers() {
    for (how, why, setting) in [
        ("full", "No space left", "appendfsync everysec"),
        ("read-only", "Read-only", "appendfsync no"),
        ("failing", "Input/output", "appendfsync always"),
        ("hung", "has not answered", "disk-timeout 300"),
        ("frozen", "has not answered", "disk-timeout 300 appendwrite thread"),
    ] {
        let home = TestDir::new();
        let (node, mut client) = home.start(1, &[ON]);
        client.ok("SET kept 1");
        client.ok(&format!("CONFIG SET {setting}"));
        home.inject_fault(how);
        let mut writer = node.client();
        wait_until(how, || {
            writer.send("INCR count");
            // A client that was waiting for the disk is disconnected.
            writer
                .read()
                .map_err(|_| writer = node.client())
                .is_ok_and(|reply| reply.string().starts_with("MISCONF") && reply.string().contains(why))
        });
        assert_eq!(client.ask("GET kept").string(), "1");
        client.ok("CONFIG SET disk-timeout 60000");
        home.inject_fault("");
        wait_until("writes go on", || {
            let mut writer = node.client();
            writer.send("INCR count");
            matches!(writer.read(), Ok(Value::Integer(_)))
        });
        let count = client.ask("GET count");
        drop(node);
        assert_eq!(home.start(1, &[ON]).1.ask("GET count"), count, "{how}");
    }
}

#[test]
fn appendfsync_always_replies_only_after_the_fsync() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[ON, ("appendfsync", "always")]);
    home.inject_fault("slow");
    for _ in 0..3 {
        client.ok("SET a 1");
        assert_eq!(node.core.engine.log.wal().durable(), Some(node.core.engine.log.last().batch.0));
    }
    let mut first = node.client();
    first.send("DEL a");
    wait_until("it has run", || client.ask("GET a") == Value::Null);
    assert_eq!(client.ask("DEL a"), Value::Integer(0));
    assert_eq!(
        node.core.engine.log.wal().durable(),
        Some(4),
        "nor that of a write which found its work done"
    );
}

#[test]
fn loading_node_reports_its_progress() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[]);
    node.core.disk.begin_loading(200);
    node.core.disk.loaded(50);
    for command in ["GET a", "SET a 1", "PING"] {
        assert_eq!(client.error(command), "LOADING Redis is loading the dataset in memory");
    }
    assert_eq!(client.info_field("loading_loaded_perc"), "25.00");
}

fn migrate(client: &mut Client, to: &Node, rest: &str) -> Value {
    client.ask(&format!("MIGRATE 127.0.0.1 {} {rest}", to.client().info_field("tcp_port")))
}

#[test]
fn migrate_removes_a_key_only_when_the_target_has_synced_it_or_has_no_log() {
    let (here, there) = (TestDir::new(), TestDir::new());
    let (_source, mut client) = here.start(1, &[ON]);
    let (target, mut theirs) = there.start(1, &[ON, ("appendfsync", "no")]);
    client.ok("MSET a 1 b 2 c 3");
    assert_eq!(migrate(&mut client, &target, "a 0 60000").string(), "OK");
    assert_eq!(target.core.engine.log.wal().durable(), Some(1));
    there.inject_fault("hung");
    assert!(migrate(&mut client, &target, "b 0 300").string().starts_with("IOERR"));
    there.inject_fault("");
    theirs.ok("CONFIG SET appendonly no");
    assert_eq!(migrate(&mut client, &target, "c 0 60000").string(), "OK");
    assert_eq!(client.ask("KEYS *").texts(), ["b"]);
}

#[test]
fn moved_wal_is_rewritten_and_detected_as_stale_when_put_back() {
    let home = TestDir::new();
    let rename = |from, to| std::fs::rename(home.0.path().join(from), home.0.path().join(to)).expect(from);
    let (node, mut client) = home.start(1, &[ON, ("appendfsync", "always")]);
    client.ok("SET a 1");
    wait_until("it is attested", || home.0.path().join("reached").exists());
    rename("data", "first");
    wait_until("it is noticed", || client.info_field("aof_rewrites") == "2");
    client.ok("SET a 2");
    // The node checks once more when it stops.
    rename("data", "second");
    drop(node);
    let found = || {
        let (node, mut client) = home.start(1, &[ON]);
        (client.ask("GET a").string(), node.core.disk.recovered().map(|it| (it.complete, it.stale)))
    };
    assert_eq!(found(), ("2".into(), Some((true, false))));
    rename("data", "third");
    rename("first", "data");
    for _incarnation in 0..2 {
        assert_eq!(found(), ("1".into(), Some((false, true))));
    }
}

#[test]
fn bgrewriteaof_without_a_wal_writes_a_loadable_checkpoint() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[]);
    for _ in 0..2 {
        assert_eq!(client.ask("BGREWRITEAOF").string(), "Background append only file rewriting started");
        until_rewritten(&mut client);
        client.ask("INCR a");
    }
    drop(node);
    assert_eq!(home.start(1, &[ON]).1.ask("GET a").string(), "1");
    std::fs::remove_file(home.0.path().join("dump.rdb")).expect("that was it");
    assert!(home.start(1, &[]).1.error("BGREWRITEAOF").contains("switched off"), "the log would come first");
}

#[test]
fn bgsave_contains_concurrently_renamed_or_moved_keys_once() {
    let home = TestDir::new();
    let (node, mut client) = home.start(1, &[]);
    client.ok(&format!("MSET{}", (0..50).map(|n| format!(" r{n}:0 {n} t{n}:0 {n}")).collect::<String>()));
    // The dump is written to a FIFO, so it stalls when the FIFO is full. The test reads the dump from there.
    let (part, mut dump) = (home.0.path().join("dump.rdb.part"), vec![0]);
    assert!(utility("mkfifo").arg(&part).status().expect("it runs").success());
    let noise: String = (1..3000_u64)
        .map(|n| format!("{:x}", n.wrapping_pow(23) ^ n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    (0..40).for_each(|n| client.ok(&format!("SET large{n} {noise}")));
    (0..5).for_each(|n| drop(client.ask(&format!("SETRANGE r{n}:0 200000 too-large-for-a-worker"))));
    client.ask("BGSAVE");
    let mut pipe = std::fs::File::open(part).expect("a pipe");
    pipe.read_exact(&mut dump).expect("the first piece");
    for n in 0..50 {
        client.ok(&format!("RENAME r{n}:0 r{n}:1"));
        ["MULTI", &format!("DEL t{n}:0"), &format!("SET t{n}:1 {n}"), "EXEC"]
            .iter()
            .for_each(|line| drop(client.ask(line)));
    }
    assert_eq!(client.info_field("rdb_bgsave_in_progress"), "1");
    pipe.read_to_end(&mut dump).expect("the rest");
    drop(node);
    std::fs::write(home.0.path().join("dump.rdb"), dump).expect("written");
    let (_node, mut client) = home.start(1, &[]);
    assert_eq!((client.ask("KEYS *:0").texts().len(), client.ask("DBSIZE")), (100, Value::Integer(140)));
}
