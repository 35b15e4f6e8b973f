//! Deferred removal of a client's registrations from a lane that it has not locked: blocked waits, watched
//! keys and keys being migrated.
//!
//! A disconnecting client never waits for a lane. Its leftover registrations are harmless: a waiter whose
//! client is gone is skipped, and a WATCH flag is set but never read. So they can stay until the lane is next
//! locked. Each thread that locks the lane removes a fraction of them, so that none does much work and the
//! queue stays short.

use super::lane::Lane;
use super::moving::KeyTransfer;
use super::waiting::Waiter;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Each time a lane is locked, this many queued registrations of clients are removed from it, or a quarter of
/// the queue if that is more.
const CLEANUP_BATCH_MIN: usize = 256;

/// A client's registration for a key (a blocked wait, a WATCH or a MIGRATE) that has ended and must still be
/// removed from its lane.
#[derive(Debug)]
pub struct StaleInterest {
    /// The key's database.
    pub db: u8,
    pub key: Box<[u8]>,
    /// The kind of registration.
    pub interest: Interest,
}

/// Why a client was registered for a key.
#[derive(Debug)]
pub enum Interest {
    /// The client was blocked, waiting for an element.
    Waited(Arc<dyn Waiter>),
    /// The client watched the key, with this dirty flag.
    Watched(Arc<AtomicBool>),
    /// The client was moving the key with MIGRATE.
    Moved(Arc<KeyTransfer>),
}

impl StaleInterest {
    pub(super) fn clear_from(self, lane: &mut Lane) {
        match self.interest {
            Interest::Waited(waiter) => lane.waiting.remove(self.db, &self.key, &*waiter),
            Interest::Watched(flag) => lane.watchers.remove(self.db, &self.key, &flag),
            Interest::Moved(transfer) => {
                let hash = lane.hasher().hash(&self.key);
                lane.moving.remove(hash, &transfer);
            }
        }
    }
}

/// The registrations to remove from one lane, oldest first.
#[derive(Debug, Default)]
pub(super) struct DeferredCleanup {
    some: AtomicBool,
    all: Mutex<VecDeque<StaleInterest>>,
}

impl DeferredCleanup {
    /// Returns whether any removals are queued. If this misses a concurrent addition, the next thread that
    /// locks the lane sees it.
    #[inline]
    pub(super) fn has_some(&self) -> bool {
        self.some.load(Relaxed)
    }

    pub(super) fn add(&self, left: StaleInterest) {
        let mut all = self.all.lock();
        all.push_back(left);
        self.some.store(true, Relaxed);
    }

    /// Removes some of the queued registrations from `lane`, which the caller has just locked.
    #[cold]
    pub(super) fn clear_from(&self, lane: &mut Lane) {
        let part: Vec<StaleInterest> = {
            let mut all = self.all.lock();
            let part = CLEANUP_BATCH_MIN.max(all.len() / 4).min(all.len());
            let part = all.drain(..part).collect();
            self.some.store(!all.is_empty(), Relaxed);
            part
        };
        part.into_iter().for_each(|left| left.clear_from(lane));
    }
}
