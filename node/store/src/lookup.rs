//! The ways in which a command looks up a key. None returns a key that has expired.
//!
//! | Method | Counts a hit or miss | Records an access | Can read the value |
//! | --- | --- | --- | --- |
//! | [`Data::read`] | yes | yes | yes |
//! | [`Data::inspect`] | yes | no | no |
//! | [`Data::peek_used`] | no | yes | yes |
//! | [`Data::peek_value`] | no | no | yes |
//! | [`Data::peek`] | no | no | no |
//!
//! A lookup that can read the value expands a copy of a compressed one.

use crate::{Data, Entry, Expanded, Lane, StoredEntry, events};
use capstan_node_resp::key::Key;
use std::collections::BTreeMap;

impl Data<'_> {
    /// Returns the entry of `key` for a command that reads its value.
    #[inline]
    pub fn read(&mut self, key: Key<'_>) -> Option<&Entry> {
        self.read_touching(key, self.touches)
    }

    /// Like `read`, but `touches` decides whether the lookup updates the key's LRU and LFU data.
    #[inline]
    pub fn read_touching(&mut self, key: Key<'_>, touches: bool) -> Option<&Entry> {
        let (lane, at) = self.count_lookup(key)?;
        lane.use_value(key.slot, at, touches)
    }

    /// Returns the entry of `key` for a command such as EXISTS or TTL.
    #[inline]
    pub fn inspect(&mut self, key: Key<'_>) -> Option<&StoredEntry> {
        let (lane, at) = self.count_lookup(key)?;
        lane.slot(key.slot).table().get_bucket(at)
    }

    /// Counts a keyspace hit or miss, and returns the lane and the bucket of `key`.
    #[inline(always)]
    fn count_lookup(&mut self, key: Key<'_>) -> Option<(&mut Lane, usize)> {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let Some(at) = lane.live(db, key, now) else {
            lane.counters().miss();
            lane.notify(db, events::Class::MISS, "keymiss", key.bytes);
            return None;
        };
        lane.counters().hit();
        Some((lane, at))
    }

    /// Returns the entry of `key` for a write that uses its value.
    pub fn peek_used(&mut self, key: Key<'_>) -> Option<&Entry> {
        let (db, now, touches) = (self.db, self.now, self.touches);
        let lane = self.lane(key.slot);
        let at = lane.live(db, key, now)?;
        lane.use_value(key.slot, at, touches)
    }

    /// Returns the entry of `key` for a write that checks its value first.
    #[inline]
    pub fn peek_value(&mut self, key: Key<'_>) -> Option<&Entry> {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let at = lane.live(db, key, now)?;
        lane.read_bucket(key.slot, at)
    }

    /// Returns the entry of `key` for a write that needs only its existence, type or expiry.
    #[inline]
    pub fn peek(&mut self, key: Key<'_>) -> Option<&StoredEntry> {
        let (db, now) = (self.db, self.now);
        let lane = self.lane(key.slot);
        let at = lane.live(db, key, now)?;
        lane.slot(key.slot).table().get_bucket(at)
    }

    /// Returns the entries of `keys`, which the command has already looked up. It changes nothing, so a command can read
    /// several values at once.
    pub fn looked_up<'k>(&self, keys: impl Iterator<Item = Key<'k>>) -> LookedUp<'_> {
        let find = |key: Key<'_>| {
            let entry = self.locked.lane(self.lanes.of(key.slot))?.find(self.db, key);
            entry.filter(|entry| !Lane::has_expired(entry, self.now))
        };
        let (stored, mut expanded) = (Vec::from_iter(keys.map(find)), BTreeMap::new());
        for entry in stored.iter().flatten().filter(|entry| entry.is_compressed()) {
            expanded.entry(entry.address()).or_insert_with(|| entry.expanded());
        }
        LookedUp { stored, expanded }
    }
}

/// The entries of several keys.
#[derive(Debug)]
pub struct LookedUp<'a> {
    stored: Vec<Option<&'a StoredEntry>>,
    /// The copies of compressed entries, by address, so that a key that is named many times is expanded once.
    expanded: BTreeMap<usize, Expanded<'a>>,
}

impl LookedUp<'_> {
    /// Iterates over the entries in the order of their keys. A missing key gives `None`.
    pub fn iter(&self) -> impl Iterator<Item = Option<&Entry>> {
        self.stored.iter().map(|stored| {
            let stored = (*stored)?;
            stored.plain().or_else(|| self.expanded.get(&stored.address()).map(|copy| &**copy))
        })
    }
}
