//! Tests that function libraries move between Redis and Capstan in payloads and files, and survive a restart.

use crate::pair::{Pair, Protocol};
use capstan_tests::needs;
use capstan_tests::process::{Server, capstan_node_in, redis_server, signal};
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;
use rustix::process::Signal;
use std::path::Path;

fn source(library: &str, function: &str, result: u8) -> String {
    format!("#!lua name={library}\nredis.register_function('{function}', function() return {result} end)")
}

#[track_caller]
fn run(wire: &mut Wire, args: &[&str]) {
    assert_eq!(wire.call(args).expect("a reply").error(), None, "{args:?}");
}

/// The source of each library, sorted.
fn sources(wire: &mut Wire) -> Vec<String> {
    let list = wire.call(&["FUNCTION", "LIST", "WITHCODE"]).expect("a reply");
    let last = |library: &capstan_jepsen::resp::Value| library.items()?.last()?.text();
    let mut all: Vec<String> = list.items().expect("libraries").iter().filter_map(last).collect();
    all.sort();
    all
}

fn wire(server: &Server) -> Wire {
    server.connect().expect("it accepts")
}

fn node(dir: &Path, appendonly: &str) -> Server {
    capstan_node_in(dir, &["--appendonly", appendonly, "--save", ""]).expect("a node starts")
}

fn crash(mut server: Server) {
    signal(server.pid(), Signal::KILL);
    assert!(!server.ends_well());
}

#[test]
#[ignore = "needs Redis"]
fn payloads_of_either_server_are_restored_alike_under_every_policy() {
    let pair = Pair::start(&[]);
    let (mut both, (mut redis, mut capstan)) = (pair.connect(Protocol::Resp2), pair.apart());
    let long = source("b", "g", 2) + &"\n-- compressible".repeat(50);
    both.ask(&["FUNCTION", "LOAD", &source("a", "f", 1)]);
    both.ask(&["FUNCTION", "LOAD", &long]);
    let dump = |wire: &mut Wire| wire.call(&["FUNCTION", "DUMP"]).expect("a reply").bytes().cloned();
    for payload in [dump(&mut redis), dump(&mut capstan)].map(|payload| payload.expect("a payload")) {
        // Without a conflict, with the name of a library, with that of a function.
        for present in [source("c", "h", 3), source("a", "i", 3), source("c", "g", 3)] {
            for policy in ["APPEND", "REPLACE", "FLUSH"] {
                both.ask(&["FUNCTION", "FLUSH"]);
                both.ask(&["FUNCTION", "LOAD", &present]);
                let replies = both.ask(&[&b"FUNCTION"[..], b"RESTORE", &payload, policy.as_bytes()]);
                let [theirs, ours] = [replies.redis, replies.capstan].map(String::from_utf8);
                assert_eq!(ours, theirs, "{policy} over {present}");
                assert_eq!(sources(&mut capstan), sources(&mut redis), "{policy} over {present}");
            }
        }
    }
}

#[test]
fn libraries_of_a_standalone_node_are_as_durable_as_its_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let [a, b, c] = [source("a", "f", 1), source("b", "g", 2), source("c", "h", 3)];
    let first = node(dir.path(), "no");
    run(&mut wire(&first), &["FUNCTION", "LOAD", &a]);
    run(&mut wire(&first), &["SAVE"]);
    run(&mut wire(&first), &["FUNCTION", "LOAD", &c]);
    crash(first);

    let second = node(dir.path(), "no");
    assert_eq!(sources(&mut wire(&second)), [&*a], "without a WAL, what was saved");
    run(&mut wire(&second), &["FUNCTION", "LOAD", &b]);
    run(&mut wire(&second), &["CONFIG", "SET", "appendonly", "yes"]);
    until("the first checkpoint is written", || dir.path().join("data/manifest").exists());
    crash(second);

    let third = node(dir.path(), "yes");
    assert_eq!(sources(&mut wire(&third)), [&*a, &*b]);
    run(&mut wire(&third), &["FUNCTION", "DELETE", "a"]);
    run(&mut wire(&third), &["FUNCTION", "LOAD", &c]);
    crash(third);

    let fourth = node(dir.path(), "yes");
    assert_eq!(sources(&mut wire(&fourth)), [&*b, &*c], "the old dump brings nothing back");
    // The next file cannot be created.
    std::fs::create_dir(dir.path().join("functions.new")).expect("a directory");
    let refused = wire(&fourth).tell("FUNCTION FLUSH").expect("a reply");
    assert!(refused.starts_with("-ERR the function libraries are unchanged"), "{refused}");
    assert_eq!(sources(&mut wire(&fourth)), [b, c]);
    crash(fourth);

    std::fs::write(dir.path().join("functions"), "damaged").expect("a file");
    let refused = capstan_node_in(dir.path(), &["--appendonly", "yes"]).err().expect("no start");
    assert!(refused.to_string().contains("cannot read the function libraries"), "{refused}");
}

#[test]
fn libraries_that_an_older_dump_replaces_are_kept_in_a_file() {
    for appendonly in ["yes", "no"] {
        let dir = tempfile::tempdir().expect("a directory");
        let [old, new, other] = [source("a", "f", 1), source("a", "f", 2), source("b", "g", 3)];
        let first = node(dir.path(), "yes");
        run(&mut wire(&first), &["FUNCTION", "LOAD", &old]);
        run(&mut wire(&first), &["SAVE"]);
        run(&mut wire(&first), &["FUNCTION", "LOAD", "REPLACE", &new]);
        run(&mut wire(&first), &["FUNCTION", "LOAD", &other]);
        drop(first);
        std::fs::rename(dir.path().join("data"), dir.path().join("away")).expect("it is moved");

        let second = node(dir.path(), appendonly);
        assert_eq!(sources(&mut wire(&second)), [old]);
        run(&mut wire(&second), &["CONFIG", "SET", "appendonly", "yes"]);
        until("the first checkpoint is written", || dir.path().join("data/manifest").exists());
        let kept = std::fs::read(dir.path().join("functions.replaced-1")).expect("a payload");
        let restored = wire(&second).call(&[&b"FUNCTION"[..], b"RESTORE", &kept, b"REPLACE"]);
        assert!(restored.expect("a reply").is_ok());
        assert_eq!(sources(&mut wire(&second)), [new, other]);
        run(&mut wire(&second), &["FUNCTION", "FLUSH"]);
        assert!(!dir.path().join("functions.replaced-2").exists(), "a client has deleted them");
    }
}

#[test]
#[ignore = "needs Redis"]
fn libraries_come_from_the_files_of_redis_and_go_back_in_a_dump() {
    let program = needs::program("redis-server");
    for appendonly in ["no", "yes"] {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().display().to_string();
        let start = |appendonly| redis_server(&program, &["--dir", &path, "--appendonly", appendonly]);
        let mut redis = start(appendonly).expect("redis-server starts");
        let mut theirs = wire(&redis);
        for library in [source("gone", "f", 1), source("a", "g", 1), source("b", "h", 1)] {
            run(&mut theirs, &["FUNCTION", "LOAD", &library]);
        }
        run(&mut theirs, &["FUNCTION", "DELETE", "gone"]);
        run(&mut theirs, &["FUNCTION", "LOAD", "REPLACE", &source("a", "f", 2)]);
        let wanted = sources(&mut theirs);
        theirs
            .send(if appendonly == "no" { b"SHUTDOWN SAVE\r\n" } else { b"SHUTDOWN\r\n" })
            .expect("it reads");
        assert!(redis.ends_well());

        crash(node(dir.path(), "yes"));
        let capstan = node(dir.path(), "yes");
        assert_eq!(sources(&mut wire(&capstan)), wanted, "appendonly {appendonly}");
        run(&mut wire(&capstan), &["SAVE"]);
        assert_eq!(sources(&mut wire(&start("no").expect("redis-server reads the dump"))), wanted);
    }
}
