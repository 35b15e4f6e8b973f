//! Runs the counter of `capstan-jepsen count` on its own thread while a test operates on a cluster.

use crate::operator::LIMIT;
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::Options;
use capstan_jepsen::counter::{Counter, Tally};
use capstan_tests::process::wait_until;
use capstan_tests::talk::key_in;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Delay between keys. The checker looks for wrong values, so speed does not matter.
const PAUSE: Duration = Duration::from_millis(1);
/// Several keys per slot, so that a slot can be partly moved.
pub(crate) const KEYS_PER_SLOT: usize = 3;

/// The key with this number in a slot. The first ones are the checker's.
pub(crate) fn key(slot: u16, number: usize) -> String {
    format!("{}{number}", key_in(slot))
}

/// A checker, which runs until this is dropped.
pub(crate) struct Counting {
    seen: Arc<Mutex<Tally>>,
    /// The errors and losses that an injected fault accounts for.
    excused: Tally,
    pub(crate) keys: Vec<String>,
}

impl Counting {
    /// Counts in these slots; every key is there when this returns.
    pub(crate) fn start(nodes: &[SocketAddr], slots: impl IntoIterator<Item = u16>) -> Self {
        let keys = slots.into_iter().flat_map(|slot| (0..KEYS_PER_SLOT).map(move |number| key(slot, number)));
        let counting = Self { seen: Arc::default(), excused: Tally::default(), keys: keys.collect() };
        let seeds: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let (keys, seen) = (counting.keys.clone(), Arc::downgrade(&counting.seen));
        let count = async move {
            let options = Options { reply_timeout: LIMIT, ..Options::default() };
            let mut counter =
                Counter::new(ClusterClient::connect(&seeds, options).await.expect("a cluster"), keys);
            while seen.upgrade().map(|seen| *seen.lock() = counter.tally()).is_some() {
                counter.step().await;
                tokio::time::sleep(PAUSE).await;
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        std::thread::spawn(move || runtime.block_on(count));
        counting.round();
        counting
    }

    /// Waits until every key was read and written once more, without an error in between.
    fn round(&self) -> Tally {
        let mut from = self.seen.lock().clone();
        let went_round = wait_until(LIMIT, || {
            let now = self.seen.lock();
            if (now.errors, now.retried) != (from.errors, from.retried) {
                from = now.clone();
            }
            now.writes > from.writes + self.keys.len() as u64
        });
        let seen = self.seen.lock().clone();
        assert!(went_round, "not every key is served: {seen:?}");
        seen
    }

    /// Every key is served and right, and no command was refused or has failed.
    #[track_caller]
    pub(crate) fn noticed_nothing(&self) {
        let seen = self.round();
        assert_eq!(seen, Tally { reads: seen.reads, writes: seen.writes, ..self.excused.clone() });
    }

    /// Every key is served again and right; commands may have failed meanwhile.
    #[track_caller]
    pub(crate) fn lost_nothing(&mut self) {
        self.lost_at_most(0);
    }

    /// The same after a crash, which may take the writes that were not yet at the replica. Those are some of
    /// the last round; a key that is gone counts for all rounds.
    #[track_caller]
    pub(crate) fn survived_a_crash(&mut self) {
        self.lost_at_most(self.keys.len() as u64);
        println!("after a crash: {}", self.excused);
    }

    #[track_caller]
    fn lost_at_most(&mut self, allowed: u64) {
        let seen = self.round();
        assert!(seen.lost <= self.excused.lost + allowed && seen.surplus == 0, "{seen:?}");
        self.excused = seen;
    }
}
