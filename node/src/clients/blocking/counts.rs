//! What INFO reports about blocked clients and their keys.

use super::Blocking;
use std::collections::BTreeMap;

/// The conditions that end a wait, other than the arrival of an element.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndConditions {
    pub(super) has_timeout: bool,
    /// The wait ends when its key is deleted, as that of XREADGROUP does.
    pub(super) ends_without_key: bool,
}

/// Counts over all blocked clients of a node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Clients that wait with a timeout.
    pub clients_with_timeout: u64,
    /// Distinct keys that clients wait for.
    pub keys: u64,
    /// Distinct keys whose deletion ends a wait.
    pub keys_on_nokey: u64,
}

impl Blocking {
    /// Counts the blocked clients and their keys. Locks no lane.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let waiters: Vec<_> = self.waiting.lock().values().cloned().collect();
        let mut keys = BTreeMap::<_, bool>::new();
        for waiter in &waiters {
            for own in &waiter.keys {
                *keys.entry((waiter.db, &own.key)).or_default() |= waiter.terms.ends_without_key;
            }
        }
        Counts {
            clients_with_timeout: waiters.iter().filter(|waiter| waiter.terms.has_timeout).count() as u64,
            keys: keys.len() as u64,
            keys_on_nokey: keys.values().filter(|ends_a_wait| **ends_a_wait).count() as u64,
        }
    }
}
