//! The script cache: the source of each script, keyed by its SHA-1.
//!
//! Scripts added by SCRIPT LOAD stay until SCRIPT FLUSH. Scripts added only by EVAL are evicted, least
//! recently used first. Additions are numbered, so that a peer can be sent what it lacks without a queue
//! ([`ScriptCache::next_update`]).

use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use tokio::sync::watch;

/// Maximum number of cached scripts that were added only by EVAL, as in Redis 7.4.
const EVALUATED_MAX: usize = 500;
/// Maximum total size of the cached scripts that were added only by EVAL.
const EVALUATED_BYTES_MAX: usize = 64 << 20;
/// Maximum total size of the scripts added by SCRIPT LOAD.
const LOADED_BYTES_MAX: usize = 512 << 20;
/// Approximate bytes that a script occupies in addition to its source.
const OVERHEAD: usize = 160;

/// The SHA-1 of a script's source.
pub type Sha = [u8; 20];

/// The command that added a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// SCRIPT LOAD. The script is never evicted.
    Loaded,
    /// EVAL.
    Evaluated,
}

/// SCRIPT LOAD would exceed the limit of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the script cache has reached its limit of {} MiB: run SCRIPT FLUSH", LOADED_BYTES_MAX >> 20)]
pub struct CacheFull;

/// Statistics of the cache, for INFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CacheStats {
    /// The number of cached scripts.
    pub count: usize,
    /// The approximate memory that the cached scripts occupy.
    pub bytes: usize,
    /// The number of evicted scripts.
    pub evicted: u64,
}

/// A script in the cache.
#[derive(Debug)]
pub struct Script {
    pub sha: Sha,
    /// The source code.
    pub body: Box<[u8]>,
    is_cached: AtomicBool,
    /// The value of `clock` when the script was last used.
    used: AtomicU64,
    /// The cache's LRU clock. It advances only when a script is added, so a script that runs often rarely has
    /// to update `used`.
    clock: Arc<AtomicU64>,
    /// The widest [`Reach`] that a run of this script has had, as a `u8`.
    reach: AtomicU8,
}

/// How many slots a script has used in its runs on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// No run has finished yet.
    Unknown,
    /// Every run has stayed within one slot.
    OneSlot,
    /// A run has used several slots, or a node-wide command.
    SeveralSlots,
}

impl Script {
    /// Returns how many slots the script's runs on this node have used, at most.
    #[inline]
    #[must_use]
    pub fn reach(&self) -> Reach {
        match self.reach.load(Relaxed) {
            0 => Reach::Unknown,
            1 => Reach::OneSlot,
            _ => Reach::SeveralSlots,
        }
    }

    /// Records how many slots a run of the script has used, unless a wider `Reach` is already recorded.
    #[inline]
    pub fn record_reach(&self, reach: Reach) {
        // Check before writing, so that threads that run the same script do not contend for this cache line.
        if self.reach.load(Relaxed) < reach as u8 {
            self.reach.fetch_max(reach as u8, Relaxed);
        }
    }

    /// Returns `false` once the script has been flushed or evicted.
    #[inline]
    #[must_use]
    pub fn is_cached(&self) -> bool {
        self.is_cached.load(Acquire)
    }

    /// Marks the script as recently used.
    #[inline]
    pub fn touch(&self) {
        let now = self.clock.load(Relaxed);
        if self.used.load(Relaxed) != now {
            self.used.store(now, Relaxed);
        }
    }

    fn bytes(&self) -> usize {
        OVERHEAD + self.body.len()
    }
}

/// A change of the cache to send to a peer.
#[derive(Debug)]
pub enum Update {
    /// The cache was flushed.
    Flush,
    /// A script was added, or SCRIPT LOAD has exempted a cached script from eviction.
    Add(Arc<Script>, Origin),
}

/// Tracks which updates a peer has been sent.
#[derive(Debug)]
pub struct Cursor {
    flushes: u64,
    /// Scripts are numbered as they are added. This is the lowest number that the peer has not been sent.
    next: u64,
    changed: watch::Receiver<()>,
}

impl Cursor {
    /// Waits until the cache has changed since the last call.
    pub async fn changed(&mut self) {
        if self.changed.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[derive(Debug, Default)]
struct Content {
    /// Each script with its sequence number, which is its key in either `loaded` or `evaluated`.
    by_sha: HashMap<Sha, (Arc<Script>, u64)>,
    loaded: Group,
    evaluated: Group,
    flushes: u64,
    evicted: u64,
}

/// The scripts that were added in the same way: by SCRIPT LOAD, or by EVAL.
#[derive(Debug, Default)]
struct Group {
    by_number: BTreeMap<u64, Arc<Script>>,
    bytes: usize,
}

impl Group {
    fn add(&mut self, number: u64, script: &Arc<Script>) {
        self.bytes += script.bytes();
        self.by_number.insert(number, Arc::clone(script));
    }

    fn remove(&mut self, number: u64) -> Option<Arc<Script>> {
        self.by_number.remove(&number).inspect(|script| self.bytes -= script.bytes())
    }
}

impl Content {
    /// Returns the script if it is cached and need not be added again, and marks it as recently used. A
    /// script that only EVAL has added must be added again by SCRIPT LOAD.
    fn has(&self, sha: &Sha, origin: Origin) -> Option<Arc<Script>> {
        let (script, number) = self.by_sha.get(sha)?;
        script.touch();
        (origin == Origin::Evaluated || self.loaded.by_number.contains_key(number))
            .then(|| Arc::clone(script))
    }

    /// Evicts scripts that only EVAL has added, until a new script of size `bytes` fits. Returns whether any
    /// were evicted.
    fn evict_for(&mut self, bytes: usize) -> bool {
        let before = self.evicted;
        while self.evaluated.by_number.len() >= EVALUATED_MAX
            || self.evaluated.bytes + bytes > EVALUATED_BYTES_MAX
        {
            let oldest = self.evaluated.by_number.iter().min_by_key(|(_, script)| script.used.load(Relaxed));
            let oldest = oldest.map(|(number, _)| *number);
            let Some(script) = oldest.and_then(|number| self.evaluated.remove(number)) else { break };
            script.is_cached.store(false, Release);
            self.by_sha.remove(&script.sha);
            self.evicted += 1;
        }
        self.evicted > before
    }
}

/// The scripts that EVALSHA can run on this node.
#[derive(Debug, Default)]
pub struct ScriptCache {
    content: RwLock<Content>,
    clock: Arc<AtomicU64>,
    generation: AtomicU64,
    changed: watch::Sender<()>,
}

impl ScriptCache {
    /// Adds a script that has compiled, unless it is already cached. If the cache is full, [`Origin::Loaded`]
    /// fails, whereas EVAL evicts older scripts.
    pub fn insert(&self, sha: Sha, body: &[u8], origin: Origin) -> Result<Arc<Script>, CacheFull> {
        if let Some(known) = self.content.read().has(&sha, origin) {
            return Ok(known);
        }
        let (is_cached, used, clock) = (AtomicBool::new(true), AtomicU64::new(0), Arc::clone(&self.clock));
        let reach = AtomicU8::new(Reach::Unknown as u8);
        let mut script = Arc::new(Script { sha, body: body.into(), is_cached, used, clock, reach });
        let mut content = self.content.write();
        if let Some(known) = content.has(&sha, origin) {
            return Ok(known);
        }
        let number = self.clock.fetch_add(1, Relaxed);
        script.used.store(number, Relaxed);
        match origin {
            Origin::Loaded if content.loaded.bytes + script.bytes() > LOADED_BYTES_MAX => {
                return Err(CacheFull);
            }
            Origin::Loaded => {
                let earlier = content.by_sha.get(&sha).map(|(_, number)| *number);
                script = earlier.and_then(|number| content.evaluated.remove(number)).unwrap_or(script);
                content.loaded.add(number, &script);
            }
            Origin::Evaluated => {
                if content.evict_for(script.bytes()) {
                    self.generation.fetch_add(1, Release);
                }
                content.evaluated.add(number, &script);
            }
        }
        content.by_sha.insert(sha, (Arc::clone(&script), number));
        drop(content);
        self.changed.send_replace(());
        Ok(script)
    }

    /// Returns the script with this SHA-1, and marks it as recently used.
    #[must_use]
    pub fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.content.read().has(sha, Origin::Evaluated)
    }

    /// Drops every script.
    pub fn flush(&self) {
        let mut content = self.content.write();
        content.by_sha.values().for_each(|(script, _)| script.is_cached.store(false, Release));
        let empty = Content { flushes: content.flushes + 1, evicted: content.evicted, ..Content::default() };
        let old = std::mem::replace(&mut *content, empty);
        self.generation.fetch_add(1, Release);
        drop(content);
        drop(old);
        self.changed.send_replace(());
    }

    /// Returns a counter that increases whenever scripts are flushed or evicted.
    #[inline]
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Returns the statistics for INFO.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        let content = self.content.read();
        let bytes = content.loaded.bytes + content.evaluated.bytes;
        CacheStats { count: content.by_sha.len(), bytes, evicted: content.evicted }
    }

    /// Resets the eviction count, for CONFIG RESETSTAT.
    pub fn reset_stats(&self) {
        self.content.write().evicted = 0;
    }

    /// Returns a cursor for a peer that has none of the scripts.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor { flushes: self.content.read().flushes, next: 0, changed: self.changed.subscribe() }
    }

    /// Returns the next update that the peer lacks, and advances `cursor`.
    pub fn next_update(&self, cursor: &mut Cursor) -> Option<Update> {
        let content = self.content.read();
        if std::mem::replace(&mut cursor.flushes, content.flushes) != content.flushes {
            return Some(Update::Flush);
        }
        let groups = [(&content.loaded, Origin::Loaded), (&content.evaluated, Origin::Evaluated)];
        let firsts = groups.into_iter().filter_map(|(group, origin)| {
            group.by_number.range(cursor.next..).next().map(|(number, script)| (*number, script, origin))
        });
        let (number, script, origin) = firsts.min_by_key(|(number, ..)| *number)?;
        cursor.next = number + 1;
        Some(Update::Add(Arc::clone(script), origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sha(number: usize) -> Sha {
        let mut sha = [0; 20];
        sha[..8].copy_from_slice(&(number as u64).to_le_bytes());
        sha
    }

    fn add(cache: &ScriptCache, number: usize, origin: Origin) -> Arc<Script> {
        cache.insert(sha(number), b"return 1", origin).expect("there is room")
    }

    #[test]
    fn only_unused_scripts_of_eval_are_evicted() {
        let cache = ScriptCache::default();
        let [pinned, used, unused] = [0, 1, 2].map(|number| add(&cache, number, Origin::Evaluated));
        assert!(Arc::ptr_eq(&pinned, &add(&cache, 0, Origin::Loaded)));
        for number in 3..2 * EVALUATED_MAX {
            add(&cache, number, Origin::Evaluated);
            used.touch();
        }
        assert_eq!([&pinned, &used, &unused].map(|script| script.is_cached()), [true, true, false]);
        assert!(cache.get(&sha(2)).is_none() && cache.generation() > 0);
        let (count, evicted) = (EVALUATED_MAX + 1, EVALUATED_MAX as u64 - 1);
        assert_eq!(cache.stats(), CacheStats { count, bytes: count * pinned.bytes(), evicted });
        cache.flush();
        assert!(!pinned.is_cached() && cache.stats().bytes == 0);
    }

    #[test]
    fn peer_gets_each_change_once_and_in_order() {
        let cache = ScriptCache::default();
        let told = |cursor: &mut Cursor| -> Vec<_> {
            let described = |update| match update {
                Update::Flush => None,
                Update::Add(script, origin) => Some((script.sha[0], origin)),
            };
            std::iter::from_fn(|| cache.next_update(cursor)).map(described).collect()
        };
        cache.flush();
        add(&cache, 1, Origin::Evaluated);
        add(&cache, 2, Origin::Loaded);
        let mut cursor = cache.cursor();
        assert_eq!(told(&mut cursor), [Some((1, Origin::Evaluated)), Some((2, Origin::Loaded))]);
        add(&cache, 2, Origin::Evaluated);
        add(&cache, 1, Origin::Loaded);
        assert_eq!(told(&mut cursor), [Some((1, Origin::Loaded))]);
        add(&cache, 3, Origin::Loaded);
        cache.flush();
        add(&cache, 4, Origin::Loaded);
        assert_eq!(told(&mut cursor), [None, Some((4, Origin::Loaded))]);
    }
}
