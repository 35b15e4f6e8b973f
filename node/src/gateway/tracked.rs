//! Which clients of the gateway may have cached which keys.
//!
//! A key is recorded before its read is sent, and the relay reports every change of every key. So no change can slip
//! between a read and its registration. The report of an earlier change can cause a needless invalidation.
//!
//! A key that a script reads without declaring it is known only after the read, so it is invalidated at once.

use super::Gateway;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::Engine;
use capstan_node_store::observe::{Audience, TrackerId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The readers of each key, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct TrackedKeys(Mutex<BTreeMap<Box<[u8]>, Vec<TrackerId>>>);

/// The keys that the scripts of one request have used.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScriptKeys {
    /// Each key, and whether a script has written it.
    keys: BTreeMap<Vec<u8>, bool>,
    bytes: usize,
    is_incomplete: bool,
}

impl ScriptKeys {
    /// Beyond this many bytes of key names, the client's whole cache is invalidated.
    const BYTES_MAX: usize = 64 << 10;

    pub(crate) fn unknown() -> Self {
        Self { is_incomplete: true, ..Self::default() }
    }

    pub(crate) fn add(&mut self, key: &[u8], is_write: bool) {
        if let Some(was_written) = self.keys.get_mut(key) {
            *was_written |= is_write;
        } else if self.is_incomplete || self.bytes + key.len() > Self::BYTES_MAX {
            *self = Self::unknown();
        } else {
            self.keys.insert(key.to_vec(), is_write);
            self.bytes += key.len();
        }
    }
}

impl Gateway {
    /// Records that `reader` is about to read `key`. At `tracking-table-max-keys`, invalidates another key.
    pub(crate) fn track(&self, engine: &Arc<Engine>, key: &[u8], reader: TrackerId) {
        let mut table = self.tracked.0.lock();
        if let Some(readers) = table.get_mut(key) {
            if readers.len() == readers.capacity() {
                readers.retain(|reader| self.trackers.has(*reader));
            }
            if let Err(at) = readers.binary_search(&reader) {
                readers.insert(at, reader);
            }
            return;
        }
        let is_full = (1..=table.len() as u64).contains(&engine.config.size(Key::TrackingTableMaxKeys));
        let evicted = if is_full { table.pop_first() } else { None };
        table.insert(key.into(), vec![reader]);
        drop(table);
        if let Some((key, readers)) = evicted {
            self.trackers.invalidate(engine, &key, &readers, None);
        }
    }

    /// Invalidates `key` for `writer`, which is about to change it. The relay's report could arrive after the
    /// write's reply, and the client would then read its cached value.
    pub(crate) fn invalidate_for_writer(&self, engine: &Arc<Engine>, key: &[u8], writer: TrackerId) {
        let remove =
            |readers: &mut Vec<TrackerId>| readers.binary_search(&writer).map(|at| readers.remove(at)).ok();
        let removed = self.tracked.0.lock().get_mut(key).and_then(remove);
        self.trackers.invalidate(engine, key, removed.as_slice(), None);
    }

    /// Invalidates for `client` the keys that its scripts have written. If their replies may be cached, also invalidates
    /// the keys that they have read and that are not tracked for `client`.
    pub(crate) fn invalidate_after_scripts(
        &self,
        engine: &Arc<Engine>,
        used: &ScriptKeys,
        client: TrackerId,
        may_cache_script_reply: bool,
    ) {
        if used.is_incomplete {
            return self.trackers.invalidate_all_of(engine, client);
        }
        for (key, was_written) in &used.keys {
            let is_tracked = self
                .tracked
                .0
                .lock()
                .get(&key[..])
                .is_some_and(|readers| readers.binary_search(&client).is_ok());
            match (is_tracked, was_written) {
                (true, true) => self.invalidate_for_writer(engine, key, client),
                (false, _) if may_cache_script_reply => {
                    self.trackers.invalidate(engine, key, &[client], None)
                }
                (true, false) | (false, _) => {}
            }
        }
    }

    /// Invalidates the `keys` that a primary has reported as changed, in ascending order.
    pub(super) fn invalidate(&self, engine: &Arc<Engine>, keys: &[&[u8]]) {
        for key in keys {
            let readers = self.tracked.0.lock().remove(*key);
            self.trackers.invalidate(engine, key, &readers.unwrap_or_default(), None);
        }
        self.trackers.broadcast(engine, &Vec::from_iter(keys.iter().map(|key| (*key, None))));
    }

    pub(super) fn has_tracked_keys(&self) -> bool {
        !self.tracked.0.lock().is_empty()
    }

    /// Invalidates the caches of all clients.
    pub(super) fn invalidate_all(&self, engine: &Arc<Engine>) {
        let table = std::mem::take(&mut *self.tracked.0.lock());
        self.trackers.invalidate_all(engine, Audience::Everybody);
        if !table.is_empty() {
            tokio::task::spawn_blocking(move || drop(table));
        }
    }
}
