//! What clients leave behind in a lane that somebody else holds: places in queues, watched keys, keys that were moved.
//!
//! A client that leaves never waits for a lane. Its places mean nothing any more (a waiter without a sender is skipped, a
//! flag that nobody reads may be raised), so they can stay until the lane is next taken. Who takes it clears away a part
//! of what there is, and so never much at once; each later holder does the same, so little stays however much comes.

use super::lane::Lane;
use super::moving::Way;
use super::waiting::Waiter;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// So many are cleared away at a time, and a quarter of what there is if that is more.
const AT_ONCE: usize = 256;

/// One thing that a client has left in a lane.
#[derive(Debug)]
pub struct Left {
    /// The key's database.
    pub db: u8,
    /// The key.
    pub key: Box<[u8]>,
    /// What it was to the client.
    pub what: Interest,
}

/// Why a client was interested in a key.
#[derive(Debug)]
pub enum Interest {
    /// It waited for an element.
    Waited(Arc<dyn Waiter>),
    /// It watched the key with this flag.
    Watched(Arc<AtomicBool>),
    /// It had sent the key on this way.
    Moved(Arc<Way>),
}

impl Left {
    pub(super) fn clear_from(self, lane: &mut Lane) {
        match self.what {
            Interest::Waited(waiter) => lane.waiting.remove(self.db, &self.key, &*waiter),
            Interest::Watched(flag) => lane.watchers.remove(self.db, &self.key, &flag),
            Interest::Moved(way) => {
                let hash = lane.hasher().hash(&self.key);
                lane.moving.remove(hash, &way);
            }
        }
    }
}

/// What was left in one lane, oldest first.
#[derive(Debug, Default)]
pub(super) struct DeferredCleanup {
    some: AtomicBool,
    all: Mutex<VecDeque<Left>>,
}

impl DeferredCleanup {
    /// Whether there is something. One that comes at this moment is seen by the next holder.
    #[inline]
    pub(super) fn has_some(&self) -> bool {
        self.some.load(Relaxed)
    }

    pub(super) fn add(&self, left: Left) {
        let mut all = self.all.lock();
        all.push_back(left);
        self.some.store(true, Relaxed);
    }

    /// Clears a part of it away. The caller has just taken the lane.
    #[cold]
    pub(super) fn clear_from(&self, lane: &mut Lane) {
        let part: Vec<Left> = {
            let mut all = self.all.lock();
            let part = AT_ONCE.max(all.len() / 4).min(all.len());
            let part = all.drain(..part).collect();
            self.some.store(!all.is_empty(), Relaxed);
            part
        };
        part.into_iter().for_each(|left| left.clear_from(lane));
    }
}
