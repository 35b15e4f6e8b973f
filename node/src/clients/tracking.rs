//! The clients that have CLIENT TRACKING on, and how invalidations reach them.
//!
//! The lanes know which keys were read, by [`TrackerId`]. This registry knows where the messages for each id
//! go.

use super::{Client, ClientKind};
use capstan_node_engine::engine::{Engine, output};
use capstan_node_resp::{Reply, Resp};
use capstan_node_store::observe::{Audience, TrackerId};
use parking_lot::RwLock;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// Which keys a client receives invalidations for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The keys that it has read.
    Reads,
    /// The keys that it has read directly after CLIENT CACHING YES.
    OptIn,
    /// The keys that it has read, except directly after CLIENT CACHING NO.
    OptOut,
    /// All keys that begin with one of its prefixes.
    Broadcast,
}

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Clone)]
pub struct Options {
    pub mode: Mode,
    /// NOLOOP: the client receives no invalidations for its own writes.
    pub no_loop: bool,
    /// REDIRECT: the id and the record of the client that receives the messages instead.
    pub redirect: Option<(u64, Weak<Client>)>,
    /// The key prefixes, for [`Mode::Broadcast`].
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// A client's tracking state, as CLIENT LIST shows it.
#[derive(Debug)]
pub struct TrackingInfo {
    redirect: AtomicI64,
    broadcast: AtomicBool,
    broken: AtomicBool,
}

impl Default for TrackingInfo {
    fn default() -> Self {
        Self { redirect: AtomicI64::new(-1), broadcast: AtomicBool::default(), broken: AtomicBool::default() }
    }
}

impl TrackingInfo {
    fn set(&self, options: Option<&Options>) {
        let target = |options: &Options| options.redirect.as_ref().map_or(0, |(id, _)| *id as i64);
        self.redirect.store(options.map_or(-1, target), Relaxed);
        self.broadcast.store(options.is_some_and(|options| options.mode == Mode::Broadcast), Relaxed);
        self.broken.store(false, Relaxed);
    }

    /// Returns the id of the redirection target: 0 without redirection, and -1 without tracking.
    pub fn redirect(&self) -> i64 {
        self.redirect.load(Relaxed)
    }

    /// Returns whether the client tracks in broadcast mode.
    pub fn is_broadcast(&self) -> bool {
        self.broadcast.load(Relaxed)
    }

    /// Returns whether a message was lost because the redirection target has disconnected.
    pub fn is_broken(&self) -> bool {
        self.broken.load(Relaxed)
    }
}

#[derive(Debug)]
struct Tracker {
    client: Arc<Client>,
    options: Options,
}

#[derive(Debug, Default)]
struct Registry {
    all: BTreeMap<TrackerId, Tracker>,
    by_prefix: BTreeMap<Box<[u8]>, BTreeSet<TrackerId>>,
    /// The number of ids issued so far.
    issued: u64,
    /// The number of clients that have stopped tracking, and whose ids may remain in the lanes' tables of
    /// tracked keys.
    departures: u64,
    /// Whether the clients are those of the gateway, for which this node's lanes need not track anything.
    is_of_gateway: bool,
}

/// All tracking clients of a node.
#[derive(Debug, Default)]
pub struct Trackers {
    registry: RwLock<Registry>,
}

/// One connection's tracking registration, which ends on drop.
pub struct Tracking {
    /// The id under which the lanes record this client's reads.
    pub id: TrackerId,
    /// Whether CLIENT CACHING applies to the next command or transaction.
    pub caching: bool,
    options: Options,
    trackers: Arc<Trackers>,
    engine: Arc<Engine>,
}

impl std::fmt::Debug for Tracking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tracking").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Tracking {
    #[must_use]
    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// Replaces the options. The new options must include the old prefixes. Keys that were already read stay
    /// tracked.
    pub fn change(&mut self, client: Arc<Client>, options: Options) {
        self.options = options.clone();
        self.trackers.registry.write().put(&self.engine, self.id, Tracker { client, options });
    }

    /// Returns whether the keys that the current command reads should be tracked.
    #[must_use]
    pub const fn tracks_reads(&self) -> bool {
        match self.options.mode {
            Mode::Reads => true,
            Mode::OptIn => self.caching,
            Mode::OptOut => !self.caching,
            Mode::Broadcast => false,
        }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        let mut registry = self.trackers.registry.write();
        let Some(Tracker { client, options }) = registry.all.remove(&self.id) else { return };
        client.tracking.set(None);
        for prefix in &options.prefixes {
            let Some(ids) = registry.by_prefix.get_mut(prefix) else { continue };
            ids.remove(&self.id);
            if ids.is_empty() {
                registry.by_prefix.remove(prefix);
            }
        }
        registry.departures += u64::from(options.mode != Mode::Broadcast);
        registry.update_observers(&self.engine);
    }
}

impl Registry {
    fn put(&mut self, engine: &Engine, id: TrackerId, tracker: Tracker) {
        tracker.client.tracking.set(Some(&tracker.options));
        for prefix in &tracker.options.prefixes {
            self.by_prefix.entry(prefix.clone()).or_default().insert(id);
        }
        self.all.insert(id, tracker);
        self.update_observers(engine);
    }

    fn update_observers(&self, engine: &Engine) {
        if !self.is_of_gateway {
            engine.lanes.observers().set_trackers(self.all.len(), self.by_prefix.len());
        }
    }
}

impl Trackers {
    /// Creates the registry for the clients of the gateway.
    pub(crate) fn of_gateway() -> Self {
        Self { registry: RwLock::new(Registry { is_of_gateway: true, ..Registry::default() }) }
    }

    pub(crate) fn has(&self, id: TrackerId) -> bool {
        self.registry.read().all.contains_key(&id)
    }

    /// Turns tracking on for a client.
    pub fn begin(self: &Arc<Self>, engine: &Arc<Engine>, client: Arc<Client>, options: Options) -> Tracking {
        let mut registry = self.registry.write();
        let id = TrackerId(NonZeroU64::MIN.saturating_add(registry.issued));
        registry.issued += 1;
        registry.put(engine, id, Tracker { client, options: options.clone() });
        Tracking { id, caching: false, options, trackers: self.clone(), engine: engine.clone() }
    }

    /// Returns the number of tracking clients, and the number of distinct prefixes.
    pub fn counts(&self) -> (u64, u64) {
        let registry = self.registry.read();
        (registry.all.len() as u64, registry.by_prefix.len() as u64)
    }

    /// Returns a counter that increases whenever a client stops tracking and its id may remain in the lanes'
    /// tables of tracked keys.
    pub fn departures(&self) -> u64 {
        self.registry.read().departures
    }

    /// Returns a predicate that is false for exactly those ids that have stopped tracking by now.
    pub fn still_tracking(&self) -> impl Fn(TrackerId) -> bool + use<> {
        let registry = self.registry.read();
        let (ids, issued): (Vec<TrackerId>, u64) = (registry.all.keys().copied().collect(), registry.issued);
        move |id| id.0.get() > issued || ids.binary_search(&id).is_ok()
    }

    /// Invalidates a key for the clients that have read it.
    pub fn invalidate(&self, engine: &Arc<Engine>, key: &[u8], readers: &[TrackerId], by: Option<TrackerId>) {
        let (registry, keys) = (self.registry.read(), [key]);
        let message = Message::new(Some(&keys));
        for (id, tracker) in readers.iter().filter_map(|id| registry.all.get_key_value(id)) {
            if !(tracker.options.no_loop && by == Some(*id)) {
                tracker.send(engine, &message);
            }
        }
    }

    /// Sends each broadcast client one message per prefix, with the matching `keys`. `keys` must be sorted,
    /// and each comes with the tracking client that changed it, if any.
    pub fn broadcast(&self, engine: &Arc<Engine>, keys: &[(&[u8], Option<TrackerId>)]) {
        let registry = self.registry.read();
        for (prefix, ids) in &registry.by_prefix {
            let rest = &keys[keys.partition_point(|(key, _)| *key < &**prefix)..];
            let matching = &rest[..rest.partition_point(|(key, _)| key.starts_with(prefix))];
            if matching.is_empty() {
                continue;
            }
            let all: Vec<&[u8]> = matching.iter().map(|(key, _)| *key).collect();
            let message = Message::new(Some(&all));
            for (id, tracker) in ids.iter().filter_map(|id| registry.all.get_key_value(id)) {
                if tracker.client.kind == ClientKind::Link && engine.log.primary_epoch().0 == 0 {
                    // The gateway has the same keys from the primary.
                    continue;
                }
                if !tracker.options.no_loop || matching.iter().all(|(_, by)| *by != Some(*id)) {
                    tracker.send(engine, &message);
                    continue;
                }
                let of_others = matching.iter().filter(|(_, by)| *by != Some(*id));
                let of_others: Vec<&[u8]> = of_others.map(|(key, _)| *key).collect();
                if !of_others.is_empty() {
                    tracker.send(engine, &Message::new(Some(&of_others)));
                }
            }
        }
    }

    /// Sends the clients that `audience` selects an invalidation of all keys.
    pub fn invalidate_all(&self, engine: &Arc<Engine>, audience: Audience) {
        let (registry, message) = (self.registry.read(), Message::new(None));
        for tracker in registry.all.values() {
            if audience == Audience::Everybody || tracker.options.mode == Mode::Broadcast {
                tracker.send(engine, &message);
            }
        }
    }

    /// Invalidates the whole cache of one client.
    pub(crate) fn invalidate_all_of(&self, engine: &Arc<Engine>, client: TrackerId) {
        if let Some(tracker) = self.registry.read().all.get(&client) {
            tracker.send(engine, &Message::new(None));
        }
    }

    /// Invalidates the whole cache of each client whose replies wait, ahead of those replies. A later
    /// [`Self::invalidate_all`] covers what the client caches from them.
    pub fn invalidate_ahead_of_replies(&self, engine: &Engine) {
        let (registry, message) = (self.registry.read(), Message::new(None));
        for tracker in registry.all.values() {
            let target = match &tracker.options.redirect {
                Some((_, target)) => target.upgrade(),
                None => Some(Arc::clone(&tracker.client)),
            };
            if let Some(outbox) = target.as_ref().and_then(|client| client.outbox()) {
                outbox.push_ahead(engine, message.encoded(Resp::Three));
            }
        }
    }
}

impl Tracker {
    fn send(&self, engine: &Arc<Engine>, message: &Message<'_>) {
        let Some((id, target)) = &self.options.redirect else {
            self.client.push_either(engine, message.encoded(Resp::Three), &[]);
            return;
        };
        if let Some(target) = target.upgrade().filter(|target| !target.is_killed()) {
            target.push_either(engine, message.encoded(Resp::Three), message.encoded(Resp::Two));
            return;
        }
        self.client.tracking.broken.store(true, Relaxed);
        let mut out = Reply::over(Vec::new(), Resp::Three);
        out.push(2);
        out.bulk(b"tracking-redir-broken");
        out.int(*id as i64);
        self.client.push_either(engine, out.bytes(), &[]);
    }
}

/// An invalidation, encoded at most once for each protocol version.
struct Message<'k> {
    /// The invalidated keys, or `None` for all keys.
    keys: Option<&'k [&'k [u8]]>,
    encoded: [OnceCell<Vec<u8>>; 2],
}

impl<'k> Message<'k> {
    fn new(keys: Option<&'k [&'k [u8]]>) -> Self {
        Self { keys, encoded: Default::default() }
    }

    fn encoded(&self, resp: Resp) -> &[u8] {
        self.encoded[usize::from(resp == Resp::Three)].get_or_init(|| {
            let mut out = Reply::over(output::borrow(), resp);
            if resp == Resp::Three {
                out.raw(b">2\r\n$10\r\ninvalidate\r\n");
            } else {
                out.raw(b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n");
            }
            match self.keys {
                Some(keys) => {
                    out.array(keys.len());
                    keys.iter().for_each(|key| out.bulk(key));
                }
                None => out.null(),
            }
            out.into_bytes()
        })
    }
}

impl Drop for Message<'_> {
    fn drop(&mut self) {
        self.encoded.iter_mut().filter_map(OnceCell::take).for_each(output::give_back);
    }
}
