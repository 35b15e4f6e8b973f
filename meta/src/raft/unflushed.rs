//! Tracks the entries that the leader is replicating while its own flush of them is still in progress.
//!
//! openraft 0.9 replicates an entry only after the log store has reported it as flushed, which puts the
//! leader's flush and a follower's in series. So the leader's log store reports at once, and the two overlap
//! (section 10.2.1 of the Raft dissertation).
//!
//! openraft may then count an entry as committed that is not on the disks of a quorum yet. Only two actions
//! depend on that, and both first wait for the flush: applying the entry, and sending the commit index to a
//! follower. A leader that steps down first writes its new vote, which flushes all earlier writes, so as a
//! follower it never acknowledges an unflushed entry.

use super::journal::Done;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::Notify;

/// The leader's appends that were reported as flushed, but are not on its disk yet.
#[derive(Default)]
pub(super) struct Unflushed {
    appends: Mutex<Appends>,
    changed: Notify,
}

#[derive(Default)]
struct Appends {
    /// The index of the first entry of each append.
    first_indexes: BTreeSet<u64>,
    /// The error of the first append that failed.
    failure: Option<String>,
}

impl Unflushed {
    /// Records an append of the entries from index `first` on. Returns the receiver of its result.
    pub(super) fn begin(self: &Arc<Self>, first: u64) -> Done {
        self.appends.lock().first_indexes.insert(first);
        let this = Arc::clone(self);
        Box::new(move |result| {
            let mut appends = this.appends.lock();
            appends.first_indexes.remove(&first);
            appends.failure = appends.failure.take().or(result.err().map(|error| error.to_string()));
            drop(appends);
            this.changed.notify_waiters();
        })
    }

    /// Waits until all entries up to and including `index` are on disk. Fails once any append has failed.
    pub(super) async fn flushed_through(&self, index: u64) -> io::Result<()> {
        loop {
            // Subscribe before the check, so that no flush is missed.
            let changed = self.changed.notified();
            {
                let appends = self.appends.lock();
                if let Some(failure) = &appends.failure {
                    return Err(io::Error::other(failure.clone()));
                }
                if appends.first_indexes.first().is_none_or(|first| *first > index) {
                    return Ok(());
                }
            }
            changed.await;
        }
    }
}
