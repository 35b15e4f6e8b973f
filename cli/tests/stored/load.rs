//! Writes that depend on each other across shards, and what a cut through them must look like.

use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

/// Each in another of three shards.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
/// One for each way from a shard to another.
const PAIRS: [(usize, usize); 6] = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];

/// Follows redirections, and asks again until it is answered.
pub(super) struct Client {
    first: String,
    owners: BTreeMap<Slot, String>,
    links: BTreeMap<String, BufReader<TcpStream>>,
}

impl Client {
    pub(super) fn of(first: &str) -> Self {
        Self { first: first.to_owned(), owners: BTreeMap::new(), links: BTreeMap::new() }
    }

    /// For commands whose answer is no array.
    pub(super) fn ask(&mut self, command: &str) -> String {
        let slot = Slot::of_key(command.split(' ').nth(1).expect("a key").as_bytes());
        let mut answer = None;
        for _ in 0..3000 {
            let at = self.owners.get(&slot).unwrap_or(&self.first).clone();
            answer = self.once(&at, command);
            match answer.as_deref() {
                Some(moved) if moved.starts_with("-MOVED") => {
                    self.owners.extend(moved.rsplit(' ').next().map(|to| (slot, to.to_owned())));
                }
                Some(answer) if !answer.starts_with('-') => return answer.to_owned(),
                Some(_) | None => drop(self.links.remove(&at)),
            }
            std::thread::park_timeout(Duration::from_millis(20));
        }
        panic!("{command:.80}: {answer:?}");
    }

    fn once(&mut self, at: &str, command: &str) -> Option<String> {
        if !self.links.contains_key(at) {
            let stream = TcpStream::connect(at).ok()?;
            stream.set_read_timeout(Some(Duration::from_secs(90))).expect("a limit");
            self.links.insert(at.to_owned(), BufReader::new(stream));
        }
        let link = self.links.get_mut(at)?;
        link.get_mut().write_all(format!("{command}\r\n").as_bytes()).ok()?;
        let first = link.lines().next()?.ok()?;
        if first.starts_with('$') && first != "$-1" { link.lines().next()?.ok() } else { Some(first) }
    }

    fn number(&mut self, command: &str) -> u64 {
        self.ask(command).trim_start_matches(':').parse().unwrap_or(0)
    }
}

/// The last number that each writer has had acknowledged twice.
pub(super) type Counts = [u64; PAIRS.len()];

/// Writers that add each number to a set in one shard and then to one in another; and one who reads in one shard, and writes what he
/// saw in another.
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
                for number in (1..).take_while(|_| !shared.0.load(SeqCst)) {
                    if let Some(count) = shared.1.get(writer) {
                        keys(writer).iter().for_each(|key| drop(client.ask(&format!("SADD {key} {number}"))));
                        count.store(number, SeqCst);
                    } else {
                        let seen = client.number("SCARD {b}cause0");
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

/// A cluster holds a cut from between these two counts.
pub(super) fn is_a_cut(client: &mut Client, [before, after]: [Counts; 2]) {
    for writer in 0..PAIRS.len() {
        let [cause, effect] = keys(writer).map(|key| {
            let count = client.number(&format!("SCARD {key}"));
            assert_eq!(client.ask(&format!("SISMEMBER {key} {}", count + 1)), ":0", "{key} has a hole");
            count
        });
        assert!(effect >= before[writer], "writer {writer}: {effect} of {before:?} that were acknowledged");
        assert!(cause <= after[writer] + 1, "writer {writer}: {cause} was issued after {after:?}");
        assert!((effect..=effect + 1).contains(&cause), "writer {writer}: {cause} causes, {effect} effects");
    }
    assert!(client.number("GET {a}seen") <= client.number("SCARD {b}cause0"), "what was read is missing");
}
