//! The changes that wait for an index while searches hold it.

use capstan_proto::env::UnixMs;
use capstan_search_engine::{Definition, Document};
use foldhash::fast::RandomState;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;

/// The number of updates for which an empty queue keeps its memory.
const KEPT_CAPACITY: usize = 64;

pub(crate) enum Update {
    Insert {
        key: Vec<u8>,
        document: Document,
        expires: Option<UnixMs>,
    },
    /// A write that has changed no indexed field.
    SetExpiry {
        key: Vec<u8>,
        expires: Option<UnixMs>,
    },
    Remove {
        key: Vec<u8>,
    },
    AddFields(Arc<Definition>),
}

impl Update {
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Insert { key, document, .. } => key.len() + document.memory_bytes(),
                Self::SetExpiry { key, .. } | Self::Remove { key } => key.len(),
                Self::AddFields(_) => 0,
            }
    }

    /// Returns the key whose document this update replaces or removes.
    fn replaced_key(&self) -> Option<&[u8]> {
        match self {
            Self::Insert { key, .. } | Self::Remove { key } => Some(key),
            Self::SetExpiry { .. } | Self::AddFields(_) => None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    updates: VecDeque<Update>,
    /// The number of updates that have left the queue.
    taken: u64,
    bytes: usize,
    removals: u64,
    /// By the hash of a key, the number of updates before the last one that replaces its document.
    last_replacements: HashMap<u64, u64, RandomState>,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.updates.len()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) const fn removals(&self) -> u64 {
        self.removals
    }

    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }

    /// Returns the number of updates so far, including the queued ones.
    pub(crate) fn pushed(&self) -> u64 {
        self.taken + self.len() as u64
    }

    pub(crate) fn push(&mut self, update: Update) {
        if let Some(key) = update.replaced_key() {
            self.last_replacements.insert(self.hash(key), self.pushed());
        }
        self.bytes += update.bytes();
        self.removals += u64::from(matches!(update, Update::Remove { .. }));
        self.updates.push_back(update);
    }

    pub(crate) fn pop(&mut self) -> Option<Update> {
        let update = self.updates.pop_front()?;
        if let Some(hash) = update.replaced_key().map(|key| self.hash(key))
            && self.last_replacements.get(&hash) == Some(&self.taken)
        {
            self.last_replacements.remove(&hash);
        }
        self.taken += 1;
        self.bytes -= update.bytes();
        self.removals -= u64::from(matches!(update, Update::Remove { .. }));
        if self.updates.is_empty() {
            self.updates.shrink_to(KEPT_CAPACITY);
            self.last_replacements.shrink_to(KEPT_CAPACITY);
        }
        Some(update)
    }

    /// Returns whether the queued updates leave `key` with `document`, or `None` if they do not change its document.
    pub(crate) fn ends_with(&self, key: &[u8], document: &Document) -> Option<bool> {
        let position = self.last_replacements.get(&self.hash(key))? - self.taken;
        let Update::Insert { key: last_key, document: last, .. } = &self.updates[position as usize] else {
            return Some(false);
        };
        Some(last_key == key && last == document)
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.last_replacements.hasher().hash_one(key)
    }
}
