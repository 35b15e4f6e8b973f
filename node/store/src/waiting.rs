//! Who waits for a key of a lane, in the order in which they came, and the keys that have become ready.

use super::key_filter::Marks;
use crate::key::Key;
use crate::object::Kind;
use capstan_base::slot::Slot;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// A blocked client, as far as its queue needs to know it.
pub trait Waiter: std::any::Any + std::fmt::Debug + Send + Sync {
    /// The type that it waits for.
    fn kind(&self) -> Kind;
    /// Whether nobody has answered yet.
    fn is_waiting(&self) -> bool;
    /// Asks a reader of streams to look at its keys again soon. Called with a lane held.
    fn nudge(&self) {}
}

/// Who waits, by database and key.
type Queues = HashMap<(u8, Box<[u8]>), VecDeque<Arc<dyn Waiter>>>;

/// The queues of a lane.
#[derive(Debug, Default)]
pub struct Waiting {
    /// Nothing while nobody waits: then a push costs one comparison.
    by_key: Option<Box<Queues>>,
    marks: Marks,
}

/// A key that somebody waits for, and that has been pushed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ready {
    /// Its database.
    pub db: u8,
    /// Its slot.
    pub slot: Slot,
    /// Its hash in the slot's table.
    pub hash: u64,
    /// The key.
    pub bytes: Box<[u8]>,
}

impl Ready {
    /// As commands name it.
    #[must_use]
    pub fn key(&self) -> Key<'_> {
        Key { bytes: &self.bytes, slot: self.slot, hash: self.hash }
    }
}

impl Waiting {
    /// Whether somebody waits for a key.
    #[inline]
    #[must_use]
    pub fn is_wanted(&self, db: u8, key: &[u8]) -> bool {
        let by_key = self.by_key.as_ref().filter(|_| self.marks.may_hold(key));
        by_key.is_some_and(|by_key| by_key.contains_key(&(db, key.into())))
    }

    /// Everybody who waits for a key, in the order in which they came.
    pub fn all(&self, db: u8, key: &[u8]) -> impl Iterator<Item = &Arc<dyn Waiter>> + use<'_> {
        let by_key = self.by_key.as_ref().filter(|_| self.marks.may_hold(key));
        by_key.and_then(|by_key| by_key.get(&(db, key.into()))).into_iter().flatten()
    }

    /// Nudges those who wait for a key.
    pub(crate) fn nudge(&self, db: u8, key: &[u8]) {
        self.all(db, key).for_each(|waiter| waiter.nudge());
    }

    /// Nudges those who wait for any key.
    pub(crate) fn nudge_all(&self) {
        self.by_key.iter().flat_map(|by_key| by_key.values()).flatten().for_each(|waiter| waiter.nudge());
    }

    /// The keys of some databases that somebody waits for.
    pub fn keys(&self, wanted: impl Fn(u8) -> bool) -> Vec<(u8, Box<[u8]>)> {
        let all = self.by_key.iter().flat_map(|by_key| by_key.keys());
        all.filter(|(db, _)| wanted(*db)).cloned().collect()
    }

    /// Somebody waits from now on, behind those who do already.
    pub fn add(&mut self, db: u8, key: &[u8], waiter: Arc<dyn Waiter>) {
        self.marks.add(key);
        self.by_key.get_or_insert_default().entry((db, key.into())).or_default().push_back(waiter);
    }

    /// Somebody waits on, before all others.
    pub fn put_back(&mut self, db: u8, key: &[u8], waiter: Arc<dyn Waiter>) {
        self.marks.add(key);
        self.by_key.get_or_insert_default().entry((db, key.into())).or_default().push_front(waiter);
    }

    /// The first who waits for a value of this type and was not answered elsewhere.
    #[must_use]
    pub fn first(&self, db: u8, key: &[u8], kind: Kind) -> Option<Arc<dyn Waiter>> {
        let queue = self.by_key.as_ref()?.get(&(db, key.into()))?;
        queue.iter().find(|waiter| waiter.kind() == kind && waiter.is_waiting()).cloned()
    }

    /// Somebody waits no more.
    pub fn remove(&mut self, db: u8, key: &[u8], waiter: &dyn Waiter) {
        let Some(by_key) = &mut self.by_key else { return };
        let place = (db, key.into());
        if let Some(queue) = by_key.get_mut(&place) {
            // Whoever is served is the first, or near.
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
