//! Repeatedly kills a process that writes to the sled store with SIGKILL. Everything that it reported as
//! durable must be there, no write may be partial, and the store must open every time.
//!
//! For a longer run: `CAPSTAN_KILLS=250 cargo test -p capstan-meta --test kill`.

use capstan_proto::env::{Clock, Disk, Op, RealClock, RealDisk, Store};
use capstan_testkit::deadline::Deadline;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The environment variable that passes the directory to the child process.
const DIR_VAR: &str = "CAPSTAN_KILL_FOLDER";
/// The number of keys that each generation writes atomically.
const KEYS: u64 = 17;
const KILLS_IN_CI: u32 = 12;

fn open(dir: &Path) -> Arc<dyn Store> {
    RealDisk.open_store(dir).expect("a killed writer leaves a store that opens")
}

fn key(n: u64) -> Vec<u8> {
    [b"k", &n.to_be_bytes()[..]].concat()
}

/// Returns a value. Sizes vary widely, so that some values are split into parts.
fn value(generation: u64, n: u64) -> Vec<u8> {
    let length = 8 + (n * 631 + generation * 97) % 9000;
    let mut value = generation.to_be_bytes().to_vec();
    value.resize(usize::try_from(length).expect("small"), n as u8);
    value
}

/// Returns the generation in the store, which must be the same for every key.
fn generation(store: &dyn Store) -> u64 {
    let pairs = store.scan(b"k", b"l", 100).expect("readable");
    let Some((_, first)) = pairs.first() else { return 0 };
    let generation = u64::from_be_bytes(first[..8].try_into().expect("8 bytes"));
    assert_eq!(pairs.len() as u64, KEYS);
    for (n, (found, held)) in (0..).zip(&pairs) {
        assert_eq!((found, held), (&key(n), &value(generation, n)), "a step is there by half");
    }
    generation
}

#[test]
#[ignore = "the entry point of a child process"]
fn child_process_writer() {
    let dir = std::env::var_os(DIR_VAR).expect("this is not a test: the test below starts it");
    let store = open(Path::new(&dir));
    let mut generation = generation(&*store);
    let mut said = std::io::stdout().lock();
    loop {
        generation += 1;
        store.write((0..KEYS).map(|n| Op::Put(key(n), value(generation, n))).collect()).expect("room");
        store.flush().expect("a disk that works");
        writeln!(said, "durable {generation}").expect("the parent reads");
        said.flush().expect("the parent reads");
    }
}

#[test]
fn what_was_durable_survives_kill_9() {
    let kills = std::env::var("CAPSTAN_KILLS").ok().and_then(|text| text.parse().ok()).unwrap_or(KILLS_IN_CI);
    let dir = tempfile::tempdir().expect("a directory");
    let mut steps = 0;
    for kill in 0..kills {
        let mut child = Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", "child_process_writer", "--ignored", "--nocapture", "--test-threads=1"])
            .env(DIR_VAR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a child");
        // Ends the read if the child never writes.
        let _deadline = Deadline::of(&child);
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut durable = 0;
        // Vary the moment of the kill: after some steps, during the next one.
        let wanted = 3 + u64::from(kill * 7 % 40);
        let begun = RealClock.boot();
        while durable == 0 || steps < wanted {
            assert!(RealClock.boot().since(begun) < Duration::from_secs(60), "the writer does not write");
            let line = lines.next().expect("the child is running").expect("readable");
            if let Some(text) = line.strip_prefix("durable ").or_else(|| line.split("durable ").nth(1)) {
                durable = text.trim().parse().expect("a number");
                steps += 1;
            }
        }
        child.kill().expect("SIGKILL");
        child.wait().expect("it is gone");
        // The child's output between the last line that was read and the kill.
        let said =
            lines.map_while(Result::ok).filter_map(|line| line.strip_prefix("durable ")?.trim().parse().ok());
        durable = said.max().unwrap_or(durable).max(durable);
        let held = generation(&*open(dir.path()));
        assert!(held >= durable, "kill {kill}: {durable} was durable, {held} is there");
        steps = 0;
    }
    println!("{kills} kills");
}
