//! The clients that are blocked on the keys of a lane, in arrival order, and the keys that have become ready
//! for them.

use super::key_filter::KeyFilter;
use crate::object::Kind;
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The interface that a lane's queue needs from a blocked client.
pub trait Waiter: std::any::Any + std::fmt::Debug + Send + Sync {
    /// Returns the type of value that the client waits for.
    fn kind(&self) -> Kind;
    /// Returns the number of elements that a list must have to serve the client.
    fn list_len_min(&self) -> usize {
        1
    }
    /// Returns `true` until the client has been answered.
    fn is_waiting(&self) -> bool;
    /// Asks a client that is blocked in a read, such as XREAD, to check its keys again soon. Called with a lane
    /// locked.
    fn nudge(&self) {}
    /// Reports that the key has been removed, and had a value of a registered type. Called with a lane locked.
    fn note_removal(&self) {}
}

/// The blocked clients, by database and key.
type Queues = HashMap<(u8, Box<[u8]>), VecDeque<Arc<dyn Waiter>>>;

/// The queues of blocked clients in one lane.
#[derive(Debug, Default)]
pub struct Waiting {
    /// The blocked clients of each key. `None` while there are none, so that a command such as LPUSH then
    /// needs only one comparison.
    by_key: Option<Box<Queues>>,
    marks: KeyFilter,
}

/// A key that has been pushed to while a client is blocked on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ready {
    pub db: u8,
    pub slot: Slot,
    /// The key's hash in the slot's table.
    pub hash: u64,
    pub bytes: Box<[u8]>,
}

impl Ready {
    /// Borrows this as a `Key`.
    #[must_use]
    pub fn key(&self) -> Key<'_> {
        Key { bytes: &self.bytes, slot: self.slot, hash: self.hash }
    }
}

impl Waiting {
    /// Returns whether no client is blocked on any key of the lane.
    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        self.by_key.is_none()
    }

    /// Returns whether any client is blocked on `key`.
    #[inline]
    #[must_use]
    pub fn has_waiters(&self, db: u8, key: &[u8]) -> bool {
        let by_key = self.by_key.as_ref().filter(|_| self.marks.may_hold(key));
        by_key.is_some_and(|by_key| by_key.contains_key(&(db, key.into())))
    }

    /// Returns the clients blocked on `key`, in arrival order.
    pub fn all(&self, db: u8, key: &[u8]) -> impl Iterator<Item = &Arc<dyn Waiter>> + use<'_> {
        let by_key = self.by_key.as_ref().filter(|_| self.marks.may_hold(key));
        by_key.and_then(|by_key| by_key.get(&(db, key.into()))).into_iter().flatten()
    }

    /// Asks the readers that are blocked on `key` to check their keys again.
    pub(crate) fn nudge(&self, db: u8, key: &[u8]) {
        self.all(db, key).for_each(|waiter| waiter.nudge());
    }

    /// Asks all blocked readers to check their keys again.
    pub(crate) fn nudge_all(&self) {
        self.by_key.iter().flat_map(|by_key| by_key.values()).flatten().for_each(|waiter| waiter.nudge());
    }

    /// Returns the keys that have blocked clients, in the databases that `wanted` selects.
    pub fn keys(&self, wanted: impl Fn(u8) -> bool) -> Vec<(u8, Box<[u8]>)> {
        let all = self.by_key.iter().flat_map(|by_key| by_key.keys());
        all.filter(|(db, _)| wanted(*db)).cloned().collect()
    }

    /// Adds `waiter` to the back of the key's queue.
    pub fn add(&mut self, db: u8, key: &[u8], waiter: Arc<dyn Waiter>) {
        self.marks.add(key);
        self.by_key.get_or_insert_default().entry((db, key.into())).or_default().push_back(waiter);
    }

    /// Returns `waiter` to the front of the key's queue.
    pub fn put_back(&mut self, db: u8, key: &[u8], waiter: Arc<dyn Waiter>) {
        self.marks.add(key);
        self.by_key.get_or_insert_default().entry((db, key.into())).or_default().push_front(waiter);
    }

    /// Returns the first unanswered client that waits on `key` for a value of type `kind`. If the value is a list,
    /// `list_len` is its length, and clients that need a longer list are skipped.
    #[must_use]
    pub fn first(&self, db: u8, key: &[u8], kind: Kind, list_len: Option<usize>) -> Option<Arc<dyn Waiter>> {
        let queue = self.by_key.as_ref()?.get(&(db, key.into()))?;
        let has_enough = |waiter: &dyn Waiter| list_len.is_none_or(|len| len >= waiter.list_len_min());
        queue
            .iter()
            .find(|waiter| waiter.kind() == kind && has_enough(waiter.as_ref()) && waiter.is_waiting())
            .cloned()
    }

    /// Removes `waiter` from the key's queue.
    pub fn remove(&mut self, db: u8, key: &[u8], waiter: &dyn Waiter) {
        let Some(by_key) = &mut self.by_key else { return };
        let place = (db, key.into());
        if let Some(queue) = by_key.get_mut(&place) {
            // A linear search is fine: a served client is at or near the front.
            if let Some(at) = queue.iter().position(|there| std::ptr::addr_eq(&**there, waiter)) {
                queue.remove(at);
            }
            if queue.is_empty() {
                by_key.remove(&place);
            }
        }
        if by_key.is_empty() {
            *self = Self::default();
        }
    }
}
