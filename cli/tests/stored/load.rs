//! A load of writes that depend on each other across shards, and a check that a backup is a consistent cut of
//! them.

pub(super) use capstan_testkit::talk::Routed as Client;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;

/// Hash tags, one in each of three shards.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
/// Every ordered pair of different shards. Each pair has one writer.
const PAIRS: [(usize, usize); 6] = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];

fn number(client: &mut Client, command: &str) -> u64 {
    client.ask(command).trim_start_matches(':').parse().unwrap_or(0)
}

/// For each writer, the last number for which both writes were acknowledged.
pub(super) type Counts = [u64; PAIRS.len()];

/// Writers that add each number to a set in one shard and then to a set in another. One more client reads in
/// one shard and writes the result to another.
pub(super) struct Load {
    shared: Arc<(AtomicBool, [AtomicU64; PAIRS.len()])>,
    threads: Vec<JoinHandle<()>>,
}

fn keys(writer: usize) -> [String; 2] {
    let (from, to) = PAIRS[writer];
    [format!("{}cause{writer}", TAGS[from]), format!("{}effect{writer}", TAGS[to])]
}

impl Load {
    pub(super) fn start(at: &str) -> Self {
        let mut load = Self { shared: Arc::default(), threads: Vec::new() };
        for writer in 0..=PAIRS.len() {
            let (shared, mut client) = (Arc::clone(&load.shared), Client::of(at));
            load.threads.push(std::thread::spawn(move || {
                for next in (1..).take_while(|_| !shared.0.load(SeqCst)) {
                    if let Some(count) = shared.1.get(writer) {
                        keys(writer).iter().for_each(|key| drop(client.ask(&format!("SADD {key} {next}"))));
                        count.store(next, SeqCst);
                    } else {
                        let seen = number(&mut client, "SCARD {b}cause0");
                        client.ask(&format!("SET {{a}}seen {seen}"));
                    }
                }
            }));
        }
        load
    }

    pub(super) fn counts(&self) -> Counts {
        self.shared.1.each_ref().map(|count| count.load(SeqCst))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.0.store(true, SeqCst);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Asserts that the cluster's data is a consistent cut taken between the counts `before` and `after`.
pub(super) fn assert_consistent_cut(client: &mut Client, [before, after]: [Counts; 2]) {
    for writer in 0..PAIRS.len() {
        let [cause, effect] = keys(writer).map(|key| {
            let count = number(client, &format!("SCARD {key}"));
            assert_eq!(client.ask(&format!("SISMEMBER {key} {}", count + 1)), ":0", "{key} has a hole");
            count
        });
        assert!(effect >= before[writer], "writer {writer}: {effect} of {before:?} that were acknowledged");
        assert!(cause <= after[writer] + 1, "writer {writer}: {cause} was issued after {after:?}");
        assert!((effect..=effect + 1).contains(&cause), "writer {writer}: {cause} causes, {effect} effects");
    }
    assert!(number(client, "GET {a}seen") <= number(client, "SCARD {b}cause0"), "what was read is missing");
}
