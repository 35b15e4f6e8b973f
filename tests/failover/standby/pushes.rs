//! Clients that push numbers onto lists in whichever cluster accepts writes, and record each outcome.
//!
//! A push is not idempotent and no number is sent twice, so the lists show every lost or repeated write. Every
//! other write is a transaction that pushes onto two lists.

use super::pair::{Pair, Side};
use capstan_tests::ports::{local, port_of};
use capstan_tests::talk::key_in;
use capstan_tests::wait::until;
use capstan_tests::wire::{Value, Wire, encode};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

/// One client writes to each of these slots. With up to three shards on a side, every link carries one.
const CLIENT_SLOTS: [u16; 4] = [100, 6000, 9000, 16000];
/// The pause between two writes of a client, which leaves the processor to the servers.
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// [`Pushes::wait_for_more`] waits for this many acknowledgements to each client.
const MORE_WRITES: u64 = 20;
/// The errors that promise that a write has had no effect.
const REFUSALS: [&str; 5] = ["MOVED", "READONLY", "EXECABORT", "CLUSTERDOWN", "LOADING"];

/// The running clients. They stop when this is dropped.
pub(super) struct Pushes(Vec<Client>);

struct Client {
    acknowledged: Arc<AtomicU64>,
    running: mpsc::Sender<()>,
    thread: JoinHandle<Lists>,
}

/// The lists of one client, and the outcomes of its writes.
struct Lists {
    /// The list with the even numbers.
    single: String,
    /// The two lists that get each odd number in one transaction.
    twins: [String; 2],
    acknowledged: BTreeSet<i64>,
    refused: BTreeSet<i64>,
}

/// What the stopped clients have recorded.
pub(super) struct Ledger(Vec<Lists>);

impl Pushes {
    /// Starts the clients, and waits until they write. `name` distinguishes their keys from earlier ones.
    pub(super) fn start(pair: &Pair, name: &str) -> Self {
        let start = |slot: u16| {
            // Only a plain group has transactions over several slots.
            let twin_slot = slot + if pair.source.is_plain() { 77 } else { 0 };
            let key = |slot, role: &str| format!("{}{name}:{role}", key_in(slot));
            let lists = Lists {
                single: key(slot, "single"),
                twins: [key(slot, "left"), key(twin_slot, "right")],
                acknowledged: BTreeSet::new(),
                refused: BTreeSet::new(),
            };
            let ports = [&pair.source.ports[..], &pair.standby.ports[..]].concat();
            let (acknowledged, (running, stopped)) = (Arc::new(AtomicU64::new(0)), mpsc::channel());
            let counter = Arc::clone(&acknowledged);
            let thread = std::thread::spawn(move || lists.write(&ports, &counter, &stopped));
            Client { acknowledged, running, thread }
        };
        let pushes = Self(CLIENT_SLOTS.into_iter().map(start).collect());
        pushes.wait_for_more();
        pushes
    }

    /// Waits until further writes of every client have been acknowledged.
    #[track_caller]
    pub(super) fn wait_for_more(&self) {
        let goals =
            Vec::from_iter(self.0.iter().map(|client| client.acknowledged.load(Relaxed) + MORE_WRITES));
        until("every client writes", || {
            self.0.iter().zip(&goals).all(|(client, goal)| client.acknowledged.load(Relaxed) >= *goal)
        });
    }

    /// Stops the clients, after further writes.
    #[track_caller]
    pub(super) fn finish(self) -> Ledger {
        self.wait_for_more();
        let stop = |client: Client| {
            drop(client.running);
            client.thread.join().expect("the client has not failed")
        };
        Ledger(self.0.into_iter().map(stop).collect())
    }
}

impl Lists {
    /// Writes until `stopped` is disconnected. After a failure it follows MOVED, or tries the next of `ports`.
    fn write(mut self, ports: &[u16], counter: &AtomicU64, stopped: &mpsc::Receiver<()>) -> Self {
        let (mut candidates, mut redirect) = (ports.iter().copied().cycle(), None);
        let (mut connection, mut number) = (None, 0);
        while stopped.recv_timeout(WRITE_PAUSE) == Err(RecvTimeoutError::Timeout) {
            let connect = || Wire::connect(local(redirect.take().or_else(|| candidates.next())?)).ok();
            let Some(mut wire) = connection.take().or_else(connect) else { continue };
            number += 1;
            // Without a reply, the outcome is unknown.
            let Ok(replies) = self.push(&mut wire, number) else { continue };
            let last = replies.last().expect("a reply");
            let results = last.items().unwrap_or(std::slice::from_ref(last));
            if results.iter().all(|result| matches!(result, Value::Integer(_))) {
                self.acknowledged.insert(number);
                counter.fetch_add(1, Relaxed);
                connection = Some(wire);
            } else if results.iter().all(is_refusal) {
                self.refused.insert(number);
                let moved = replies.iter().filter_map(Value::error).find(|it| it.starts_with("MOVED"));
                redirect = moved.as_deref().map(port_of);
            }
        }
        self
    }

    fn push(&self, wire: &mut Wire, number: i64) -> io::Result<Vec<Value>> {
        let push = |key: &str| encode(&["RPUSH", key, &number.to_string()]);
        let commands = if number % 2 == 0 {
            vec![push(&self.single)]
        } else {
            vec![encode(&["MULTI"]), push(&self.twins[0]), push(&self.twins[1]), encode(&["EXEC"])]
        };
        wire.send(&commands.concat())?;
        commands.iter().map(|_| wire.value()).collect()
    }

    /// Returns the numbers in the lists. Asserts that none is repeated or was refused, and that no transaction
    /// is torn.
    fn read(&self, primary_of: &impl Fn(&str) -> u16) -> BTreeSet<i64> {
        let [single, left, right] = [&self.single, &self.twins[0], &self.twins[1]].map(|key| {
            let mut wire = Wire::connect(local(primary_of(key))).expect("the node listens");
            let list = wire.call(&["LRANGE", key.as_str(), "0", "-1"]).expect("a reply");
            let items = list.items().unwrap_or_else(|| panic!("{key}: {list:?}"));
            let numbers = Vec::from_iter(items.iter().map(|item| item.integer().expect("a number")));
            let disorder = numbers.windows(2).find(|two| two[0] >= two[1]);
            assert_eq!(disorder, None, "{key} has a push twice, or out of order");
            numbers
        });
        assert_eq!(left, right, "a transaction on {:?} is torn", self.twins);
        let found = BTreeSet::from_iter(single.into_iter().chain(left));
        let refused = Vec::from_iter(found.intersection(&self.refused));
        assert!(refused.is_empty(), "{}: refused writes took effect: {refused:?}", self.single);
        found
    }
}

fn is_refusal(reply: &Value) -> bool {
    reply.error().is_some_and(|error| REFUSALS.iter().any(|code| error.starts_with(code)))
}

impl Ledger {
    /// Asserts that `side` has every acknowledged write once.
    #[track_caller]
    pub(super) fn assert_complete(&self, side: &Side) {
        let primary_of = side.primaries();
        for lists in &self.0 {
            let found = lists.read(&primary_of);
            let lost = Vec::from_iter(lists.acknowledged.difference(&found));
            assert!(lost.is_empty(), "{}: acknowledged writes are lost: {lost:?}", lists.single);
        }
    }

    /// Like [`Ledger::assert_complete`], but allows the losses that a crash of a source's primary causes.
    #[track_caller]
    pub(super) fn assert_consistent(&self, side: &Side) {
        let primary_of = side.primaries();
        for lists in &self.0 {
            let is_last_kept =
                lists.acknowledged.last().is_some_and(|it| lists.read(&primary_of).contains(it));
            assert!(is_last_kept, "{}: the last acknowledged write is lost", lists.single);
        }
    }
}
