//! Keeps recent changes of the cluster state, so that a watcher that reconnects can resume where it stopped.
//!
//! The window is bounded by the number of changes and of rows. A watcher that needs older changes gets the
//! full state. A watcher that is too slow loses its live subscription and must start again.

use bytes::Bytes;
use capstan_proto::ids::Version;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{Row, Topology};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use tokio::sync::broadcast;

/// The maximum number of changes kept for watchers that reconnect.
const WINDOW_CHANGES: usize = 4096;
/// The maximum total number of rows in the kept changes.
const WINDOW_ROWS: usize = 64 * 1024;
/// When kept changes are counted against `WINDOW_ROWS`, a library, search index or ACL user counts as one extra
/// row for every `ROW_BYTES` bytes of its size.
const ROW_BYTES: usize = 256;
/// The maximum number of changes by which a live watcher may lag.
const LIVE_CHANGES: usize = 1024;

/// The changes made by one Raft log entry.
#[derive(Debug, Clone, Eq)]
pub struct Change {
    /// The version of the cluster state after the entry.
    pub version: Version,
    /// The changed rows, in the order in which they must be applied.
    pub rows: Arc<[Row]>,
    encoded: Arc<OnceLock<Vec<Bytes>>>,
}

impl Change {
    pub(crate) fn new(version: Version, rows: Vec<Row>) -> Self {
        Self { version, rows: rows.into(), encoded: Arc::default() }
    }

    /// Returns how many rows this change counts against [`WINDOW_ROWS`].
    fn weight(&self) -> usize {
        let code = |row: &Row| if let Row::Library(library) = row { library.bytes() } else { 0 };
        let rules = |row: &Row| if let Row::User(user) = row { user.bytes() } else { 0 };
        let schema = |row: &Row| if let Row::SearchIndex(index) = row { index.bytes() } else { 0 };
        let lists =
            |row: &Row| if let Row::Pairing(Some(pairing)) = row { pairing_bytes(pairing) } else { 0 };
        let bytes = self.rows.iter().map(|row| code(row) + rules(row) + schema(row) + lists(row));
        self.rows.len() + bytes.sum::<usize>() / ROW_BYTES
    }

    /// Returns the rows in wire format. They are encoded once and shared by all watchers.
    pub(crate) fn encoded(&self) -> &[Bytes] {
        self.encoded.get_or_init(|| self.rows.iter().map(Into::into).collect())
    }
}

impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        (self.version, &self.rows) == (other.version, &other.rows)
    }
}

/// The initial data for a watcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The full state, which replaces whatever the watcher had.
    Full(Change),
    /// The changes that the watcher missed, in order. May be empty.
    Since(Vec<Change>),
    /// This server has only reached this version, which is older than the watcher's. The watcher should retry
    /// or ask another server.
    Behind(Version),
}

/// A subscription to the cluster state from a given version on.
#[derive(Debug)]
pub struct Follow {
    pub start: Start,
    /// Every change after `start`. If the channel lags or closes, the watcher must subscribe again.
    pub live: broadcast::Receiver<Change>,
}

/// The recent changes of the cluster state, and the channel that sends new ones to watchers.
///
/// *Invariants:* `window` holds every change after `since`, in order; `rows` is the sum of their
/// `Change::weight`.
pub(super) struct Feed {
    since: Version,
    window: VecDeque<Change>,
    rows: usize,
    live: broadcast::Sender<Change>,
    /// The full state as of the last change, cached once a watcher has needed it.
    full_state: OnceLock<Change>,
}

impl Feed {
    pub(super) fn starting_at(since: Version) -> Self {
        Self {
            since,
            window: VecDeque::new(),
            rows: 0,
            live: broadcast::channel(LIVE_CHANGES).0,
            full_state: OnceLock::new(),
        }
    }

    pub(super) fn publish(&mut self, change: Change) {
        self.full_state.take();
        self.rows += change.weight();
        self.window.push_back(change.clone());
        while self.window.len() > WINDOW_CHANGES || (self.rows > WINDOW_ROWS && self.window.len() > 1) {
            if let Some(oldest) = self.window.pop_front() {
                self.rows -= oldest.weight();
                self.since = oldest.version;
            }
        }
        // Sending fails only if there are no watchers.
        let _ = self.live.send(change);
    }

    pub(super) fn follow(&self, from: Option<Version>, now: &Topology) -> Follow {
        let start = match from {
            Some(from) if from > now.version => Start::Behind(now.version),
            Some(from) if from >= self.since => {
                Start::Since(self.window.iter().filter(|change| change.version > from).cloned().collect())
            }
            Some(_) | None => {
                Start::Full(self.full_state.get_or_init(|| Change::new(now.version, now.rows())).clone())
            }
        };
        Follow { start, live: self.live.subscribe() }
    }
}

/// Returns the size of `pairing`, which grows with the number of shards and slot ranges.
fn pairing_bytes(pairing: &Pairing) -> usize {
    prost::Message::encoded_len(&v1::Pairing::from(pairing))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> Version {
        Version { generation: 0, index }
    }

    fn change(index: u64, rows: usize) -> Change {
        let row = Row::Setting { name: index.to_string(), value: "v".into() };
        Change::new(at(index), vec![row; rows])
    }

    fn feed(changes: impl IntoIterator<Item = Change>) -> (Feed, Topology) {
        let (mut feed, mut now) = (Feed::starting_at(at(0)), Topology::default());
        for change in changes {
            now.version = change.version;
            change.rows.iter().cloned().for_each(|row| now.set(row));
            feed.publish(change);
        }
        (feed, now)
    }

    #[test]
    fn a_watcher_gets_what_it_missed_and_nothing_if_it_missed_nothing() {
        let (feed, now) = feed((1..=9).map(|n| change(n, 1)));
        let Start::Since(missed) = feed.follow(Some(at(6)), &now).start else { panic!("in the window") };
        assert_eq!(missed, [change(7, 1), change(8, 1), change(9, 1)]);
        assert_eq!(feed.follow(Some(at(9)), &now).start, Start::Since(vec![]));
    }

    #[test]
    fn new_watcher_and_one_outside_the_window_get_the_full_state() {
        let (feed, now) = feed((1..=WINDOW_CHANGES as u64 + 3).map(|n| change(n, 1)));
        for from in [None, Some(at(2))] {
            let Start::Full(whole) = feed.follow(from, &now).start else { panic!("out of the window") };
            assert_eq!((whole.version, whole.rows.len()), (now.version, now.rows().len()));
        }
        assert!(matches!(feed.follow(Some(at(3)), &now).start, Start::Since(_)));
    }

    #[test]
    fn the_window_is_bounded_by_rows_too() {
        let (feed, now) = feed((1..=9).map(|n| change(n, WINDOW_ROWS / 4)));
        assert!(feed.rows <= WINDOW_ROWS);
        assert!(matches!(feed.follow(Some(at(2)), &now).start, Start::Full(_)));
        assert!(matches!(feed.follow(Some(at(8)), &now).start, Start::Since(_)));
    }

    #[test]
    fn watcher_ahead_of_the_server_gets_behind() {
        let (feed, now) = feed([change(1, 1)]);
        assert_eq!(feed.follow(Some(at(2)), &now).start, Start::Behind(at(1)));
    }

    #[test]
    fn newcomers_share_one_encoding_of_everything_until_the_next_change() {
        let whole = |feed: &Feed, now: &Topology| match feed.follow(None, now).start {
            Start::Full(whole) => whole,
            other @ (Start::Since(_) | Start::Behind(_)) => panic!("{other:?}"),
        };
        let (mut feed, mut now) = feed([change(1, 1)]);
        assert!(std::ptr::eq(whole(&feed, &now).encoded(), whole(&feed, &now).encoded()));
        now.version = at(2);
        feed.publish(change(2, 0));
        assert_eq!(whole(&feed, &now).version, at(2));
    }
}
