//! How the lanes report keyspace events, and changes to keys that clients may have cached, to the node.
//!
//! All lanes share one [`Observers`]. While no event is selected, no client tracks keys and there is no
//! search index, a change costs one relaxed load here.

use crate::effect::{Change, Effect, KeyChange};
use crate::events::{self, Class};
use crate::indexing::Indexing;
use crate::watch::Watchers;
use crate::{Access, Lane};
use capstan_base::slot::Slot;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{OnceLock, Weak};

/// Identifies one period during which a client has tracking on. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TrackerId(pub NonZeroU64);

/// A keyspace event.
#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    /// The value of `notify-keyspace-events`, which selects the channels on which to publish.
    pub channels: Class,
    pub db: u8,
    pub name: &'static str,
    pub key: &'a [u8],
    /// The changed fields, if the key is a hash and a selected channel shows them.
    pub fields: &'a [&'a [u8]],
}

/// Receives events and invalidations from the lanes. It is called while lanes are locked, so it must not wait
/// or lock a lane.
pub trait Listener: Send + Sync {
    /// Delivers a keyspace event of an enabled class.
    fn event(&self, event: Event<'_>);

    /// Invalidates `key` for the `readers` that tracked it. `writer` is the tracking client that changed it,
    /// if any.
    fn invalidate(&self, key: &[u8], readers: &[TrackerId], writer: Option<TrackerId>);

    /// Reports changed keys to the tracking clients in broadcast mode. Each key comes with the tracking
    /// client that changed it, if any. The keys are sorted and distinct.
    fn broadcast(&self, keys: &[(&[u8], Option<TrackerId>)]);

    /// Invalidates all keys, because the changed ones cannot be listed.
    fn invalidate_all(&self, whom: Audience);
}

/// Which tracking clients have to empty their caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Everybody,
    /// Only the clients in broadcast mode. The other tracking clients get a separate invalidation for each
    /// key.
    Broadcast,
}

/// The bits of [`Observers::wanted`] that are event classes.
const CLASSES: u32 = Class::all().bits();
/// The node has a search index.
const INDEXING: u32 = 1 << 29;
/// Some client has tracking on.
const TRACKING: u32 = 1 << 30;
/// Some client has tracking on in broadcast mode.
const BROADCAST: u32 = 1 << 31;

const _: () = assert!(CLASSES < INDEXING);

/// The node's listener, and which events and invalidations it wants.
#[derive(Debug, Default)]
pub struct Observers {
    wanted: AtomicU32,
    listener: OnceLock<Weak<dyn Listener>>,
    pub indexing: Indexing,
    pub(crate) totals: Totals,
}

/// The number of tracked keys and of (key, client) pairs in all lanes. It has its own cache line, because it
/// changes often and would otherwise slow down the check of `Observers::wanted` on every write.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Totals {
    pub(crate) keys: AtomicU64,
    pub(crate) items: AtomicU64,
}

impl Observers {
    /// Sets the listener. Only the first call counts.
    pub fn listen(&self, listener: Weak<dyn Listener>) {
        self.listener.get_or_init(|| listener);
    }

    /// Selects the keyspace events to raise, as `notify-keyspace-events` does. If `classes` has no channel
    /// to publish on, no event is raised.
    pub fn select(&self, classes: Class) {
        let has_channel = classes.intersects(Class::CHANNELS);
        self.replace(CLASSES, if has_channel { classes.bits() } else { 0 });
    }

    /// Sets how many clients have tracking on, and how many of them in broadcast mode.
    pub fn set_trackers(&self, all: usize, broadcast: usize) {
        let bit = |count: usize, bit: u32| if count > 0 { bit } else { 0 };
        self.replace(TRACKING | BROADCAST, bit(all, TRACKING) | bit(broadcast, BROADCAST));
    }

    /// Makes the lanes report at least the keys with one of `prefixes` to the indexer. Calls must not be concurrent.
    pub fn index_prefixes<'a>(&self, prefixes: impl Iterator<Item = &'a [u8]>) {
        self.replace(INDEXING, if self.indexing.select(prefixes) { INDEXING } else { 0 });
    }

    #[inline]
    pub(crate) fn has_only_indexes(&self) -> bool {
        self.wanted.load(Relaxed) == INDEXING
    }

    fn replace(&self, mask: u32, bits: u32) {
        // The closure always returns `Some`, so this cannot fail.
        let _ = self.wanted.try_update(SeqCst, SeqCst, |wanted| Some((wanted & !mask) | bits));
    }

    /// Returns the number of tracked keys.
    #[must_use]
    pub fn tracked_keys(&self) -> u64 {
        self.totals.keys.load(Relaxed)
    }

    /// Returns the number of tracked (key, client) pairs.
    #[must_use]
    pub fn tracked_items(&self) -> u64 {
        self.totals.items.load(Relaxed)
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.wanted.load(Relaxed) == 0
    }

    #[inline]
    pub(crate) fn classes(&self) -> Class {
        Class::from_bits_retain(self.wanted.load(Relaxed) & CLASSES)
    }

    pub(crate) fn broadcasts(&self) -> bool {
        self.wanted.load(Relaxed) & BROADCAST != 0
    }

    #[cold]
    pub(crate) fn raise(&self, db: u8, name: &'static str, key: &[u8]) {
        self.with_listener(|listener| {
            listener.event(Event { channels: self.classes(), db, name, key, fields: &[] })
        });
    }

    pub(crate) fn with_listener(&self, tell: impl FnOnce(&dyn Listener)) {
        if let Some(listener) = self.listener.get().and_then(Weak::upgrade) {
            tell(&*listener);
        }
    }
}

impl Lane {
    /// Notifies watchers, tracking clients and, on a replica or a standby, subscribers of an effect that was applied.
    #[inline]
    pub(crate) fn announce(&mut self, effect: &Effect<'_>) {
        if !self.watchers.is_idle() {
            self.announce_observed(effect);
        }
    }

    #[inline(never)]
    fn announce_observed(&mut self, effect: &Effect<'_>) {
        let access = self.slot(effect.slot).access();
        if matches!(
            effect.change,
            Change::Key(
                KeyChange::Clear
                    | KeyChange::ClearDatabase
                    | KeyChange::SwapDatabases { .. }
                    | KeyChange::Version(_)
                    | KeyChange::Bookmark(_)
                    | KeyChange::Marker { .. }
            )
        ) {
            return;
        }
        // Clients cannot see a staged slot, but it is indexed so that it can be searched once it has arrived.
        let touch = if access == Access::Staged { Watchers::note_for_indexes } else { Watchers::touch };
        touch(&mut self.watchers, effect.db, effect.key);
        if let Change::Key(KeyChange::Rename { to }) = effect.change {
            touch(&mut self.watchers, effect.db, to);
        }
        if matches!(access, Access::Replica | Access::Following) {
            events::replica::raise(self, effect);
        }
    }

    /// Sends tracking clients invalidations for the keys of a slot that is about to be emptied. If clients
    /// cannot read the slot here, its keys were invalidated when it became unreadable.
    pub(crate) fn invalidate_cleared(&mut self, slot: Slot) {
        if is_readable(self.slot(slot).access()) && !self.slot(slot).is_empty() {
            self.watchers.tracked.invalidate_slots(|of| of == slot);
        }
    }

    /// Sends tracking clients invalidations for each slot whose `Access` is about to change so that its keys
    /// could change without this node noticing. `next` has the new `Access`, indexed by slot.
    pub(crate) fn invalidate_leaving(&mut self, next: &[Access]) {
        if self.watchers.is_idle() {
            return;
        }
        let leaves =
            |slot: Slot, now| next.get(slot.index()).is_some_and(|next| may_miss_changes(now, *next));
        let leaving = self.slots().filter(|(slot, table)| leaves(*slot, table.access()));
        let leaving: Vec<usize> = leaving.map(|(slot, _)| slot.index()).collect();
        if !leaving.is_empty() {
            self.watchers.tracked.invalidate_slots(|slot| leaving.binary_search(&slot.index()).is_ok());
        }
    }

    /// Tells all tracking clients to empty their caches, and forgets this lane's tracked keys. The caller
    /// holds all lanes and calls this for each, so only lane 0 sends the message.
    pub(crate) fn invalidate_all(&mut self) {
        self.watchers.tracked.clear();
        if self.number() == 0 {
            self.watchers.observers().with_listener(|listener| listener.invalidate_all(Audience::Everybody));
        }
    }
}

const fn is_readable(access: Access) -> bool {
    match access {
        Access::Mine
        | Access::Migrating
        | Access::Importing
        | Access::Paused
        | Access::Following
        | Access::Replica => true,
        Access::Unassigned | Access::Elsewhere | Access::Staged => false,
    }
}

/// Returns whether, after a slot's access changes from `now` to `next`, its keys can change without this node
/// noticing.
fn may_miss_changes(now: Access, next: Access) -> bool {
    match next {
        Access::Unassigned | Access::Elsewhere | Access::Staged => is_readable(now),
        // A demoted primary may lose its last writes, and may lag from now on.
        Access::Replica | Access::Importing => now.is_own(),
        // A key that a client cached as missing may be created on the migration's target, without this node
        // noticing.
        Access::Migrating => now == Access::Mine,
        Access::Mine | Access::Paused | Access::Following => false,
    }
}
