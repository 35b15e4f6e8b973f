//! The state of HOTKEYS: finds the keys that use the most CPU time and network bytes, in bounded memory.
//!
//! Keys are spread by hash over several `Shard`s (unrelated to the cluster's shards), each with its own lock.
//! Each ranks its keys with the Space-Saving algorithm: a key without a counter takes over the lowest
//! counter. The inherited count only decides which counter is replaced next and is not reported, so a
//! reported figure is never too high.

pub(crate) mod measurement;

use arc_swap::{ArcSwap, ArcSwapOption};
use capstan_node_resp::key::Key;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::{BootInstant, UnixMs};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The largest COUNT that HOTKEYS START accepts, which is also the number of keys that each `Ranking` tracks.
pub(crate) const COUNT_MAX: usize = 64;
const SHARDS: usize = 16;
/// Key names are truncated to this length.
const NAME_BYTES_MAX: usize = 1024;

/// A node's current or last HOTKEYS session, and its running measurements.
#[derive(Default)]
pub(crate) struct HotKeys {
    /// The number of active sessions and measurements. While it is 0, commands read no other field.
    trackers: AtomicUsize,
    session: ArcSwapOption<Session>,
    measurements: ArcSwap<Vec<Arc<measurement::Measurement>>>,
    /// Serializes starts, stops and resets.
    changing: Mutex<()>,
}

/// The options of HOTKEYS START.
pub(crate) struct Options {
    pub(crate) by_cpu: bool,
    pub(crate) by_net: bool,
    pub(crate) count: usize,
    pub(crate) duration: Option<Duration>,
    /// One in `ratio` commands is sampled.
    pub(crate) ratio: u64,
    /// The slots to track. `None` means all slots.
    pub(crate) slots: Option<SlotSet>,
}

/// A reading of the clock and of the process's CPU time, taken when HOTKEYS tracking starts or stops.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) at: BootInstant,
    pub(crate) user: Duration,
    pub(crate) system: Duration,
}

/// The CPU time and network bytes used by commands.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) nanos: u64,
    pub(crate) bytes: u64,
}

/// The set of commands that a total covers: all commands, those in the selected slots, or the sampled ones
/// among these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    All,
    Selected,
    Sampled,
}

/// One run of HOTKEYS tracking.
pub(crate) struct Session {
    pub(crate) options: Options,
    pub(crate) started: UnixMs,
    pub(crate) start: Reading,
    pub(crate) end: OnceLock<Reading>,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Default)]
#[repr(align(64))]
struct Shard {
    /// Indexed by [`Scope`].
    totals: [Cost; 3],
    cpu: Ranking,
    net: Ranking,
}

#[derive(Default)]
struct Ranking<T = ()>(Vec<Counter<T>>);

#[derive(Default)]
struct Counter<T> {
    hash: u64,
    own: u64,
    inherited: u64,
    name: Vec<u8>,
    /// What else is known about the key since it took this counter.
    details: T,
}

impl<T: Default> Ranking<T> {
    /// Adds `amount` to the counter of `key`, and returns that counter's details.
    fn add(&mut self, key: Key<'_>, amount: u64) -> &mut T {
        let found = self.0.iter().position(|counter| counter.hash == key.hash);
        let index = found.unwrap_or_else(|| self.take_over_lowest(key));
        let counter = &mut self.0[index];
        counter.own += amount;
        &mut counter.details
    }

    /// Gives `key` a new counter or else the lowest one, and returns its index.
    fn take_over_lowest(&mut self, key: Key<'_>) -> usize {
        if self.0.len() < COUNT_MAX {
            self.0.push(Counter::default());
        }
        // On a tie this takes the last counter, which is the new one if one was just added.
        let counters = self.0.iter().enumerate().rev();
        let index = counters.min_by_key(|(_, it)| it.own + it.inherited).map_or(0, |(index, _)| index);
        let lowest = &mut self.0[index];
        (lowest.hash, lowest.inherited, lowest.own) = (key.hash, lowest.inherited + lowest.own, 0);
        lowest.details = T::default();
        lowest.name.clear();
        lowest.name.extend_from_slice(&key.bytes[..key.bytes.len().min(NAME_BYTES_MAX)]);
        index
    }
}

impl Session {
    fn shard(&self, hash: u64) -> &Mutex<Shard> {
        &self.shards[hash as usize % SHARDS]
    }

    /// Counts a command, whose keys share its cost evenly. `hash` picks which element of `shards` records the
    /// totals, to spread lock contention.
    pub(crate) fn add<'k>(
        &self,
        scope: Scope,
        cost: Cost,
        hash: u64,
        keys: impl ExactSizeIterator<Item = Key<'k>>,
    ) {
        for total in &mut self.shard(hash).lock().totals[..=scope as usize] {
            *total = Cost { nanos: total.nanos + cost.nanos, bytes: total.bytes + cost.bytes };
        }
        let shares = keys.len() as u64;
        for key in keys.take_while(|_| scope == Scope::Sampled) {
            let mut shard = self.shard(key.hash).lock();
            if self.options.by_cpu {
                shard.cpu.add(key, cost.nanos / shares);
            }
            if self.options.by_net {
                shard.net.add(key, cost.bytes / shares);
            }
        }
    }

    /// Returns the total cost of the commands in `scope`.
    pub(crate) fn total(&self, scope: Scope) -> Cost {
        let parts = self.shards.iter().map(|shard| shard.lock().totals[scope as usize]);
        parts.fold(Cost::default(), |sum, part| Cost {
            nanos: sum.nanos + part.nanos,
            bytes: sum.bytes + part.bytes,
        })
    }

    /// Returns the top keys by nanoseconds and the top keys by bytes, each in descending order.
    pub(crate) fn hottest(&self) -> [Vec<(Vec<u8>, u64)>; 2] {
        let mut lists = [Vec::new(), Vec::new()];
        for shard in &self.shards {
            let shard = shard.lock();
            for (list, ranking) in lists.iter_mut().zip([&shard.cpu, &shard.net]) {
                list.extend(ranking.0.iter().map(|counter| (counter.name.clone(), counter.own)));
            }
        }
        for list in &mut lists {
            list.sort_unstable_by_key(|(_, amount)| Reverse(*amount));
            list.truncate(self.options.count);
        }
        lists
    }
}

impl HotKeys {
    /// Returns whether commands are being tracked.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.trackers.load(Relaxed) > 0
    }

    fn has_active_session(&self) -> bool {
        self.session().as_ref().is_some_and(|session| session.end.get().is_none())
    }

    /// Returns the current session, or the last one unless it was reset.
    pub(crate) fn session(&self) -> arc_swap::Guard<Option<Arc<Session>>> {
        self.session.load()
    }

    /// Starts a session. Returns `false` if one is already active.
    pub(crate) fn start(&self, options: Options, started: UnixMs, start: Reading) -> bool {
        let _changing = self.changing.lock();
        if self.has_active_session() {
            return false;
        }
        let session = Session { options, started, start, end: OnceLock::new(), shards: Default::default() };
        self.session.store(Some(Arc::new(session)));
        self.trackers.fetch_add(1, Relaxed);
        true
    }

    /// Ends `session`. Returns `false` if it had already ended.
    pub(crate) fn stop(&self, session: &Session, end: Reading) -> bool {
        let _changing = self.changing.lock();
        let was_active = session.end.set(end).is_ok();
        self.trackers.fetch_sub(usize::from(was_active), Relaxed);
        was_active
    }

    /// Discards the last session. Returns `false` if it is still active.
    pub(crate) fn reset(&self) -> bool {
        let _changing = self.changing.lock();
        if !self.has_active_session() {
            self.session.store(None);
        }
        !self.has_active_session()
    }
}
