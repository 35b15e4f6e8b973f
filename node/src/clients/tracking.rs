//! The clients that have CLIENT TRACKING on, and how invalidations reach them.
//!
//! The lanes know which keys were read, by [`TrackerId`]. This registry knows where the messages for each id go.

use super::Client;
use crate::engine::{Engine, output};
use crate::resp::{Reply, Resp};
use crate::store::observe::{Audience, TrackerId};
use parking_lot::RwLock;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// Which keys a client is told about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Those that it has read.
    Reads,
    /// Those that it has read directly after CLIENT CACHING YES.
    OptIn,
    /// Those that it has read, unless directly after CLIENT CACHING NO.
    OptOut,
    /// All that begin with one of its prefixes.
    Broadcast,
}

/// What CLIENT TRACKING ON has asked for.
#[derive(Debug, Clone)]
pub struct Options {
    /// Which keys.
    pub mode: Mode,
    /// NOLOOP: the client is not told about its own writes.
    pub no_loop: bool,
    /// The client that gets the messages instead, with its id.
    pub redirect: Option<(u64, Weak<Client>)>,
    /// For [`Mode::Broadcast`].
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// What CLIENT LIST shows of a client's tracking.
#[derive(Debug)]
pub struct Shown {
    redirect: AtomicI64,
    broadcast: AtomicBool,
    broken: AtomicBool,
}

impl Default for Shown {
    fn default() -> Self {
        Self { redirect: AtomicI64::new(-1), broadcast: AtomicBool::default(), broken: AtomicBool::default() }
    }
}

impl Shown {
    fn set(&self, options: Option<&Options>) {
        let target = |options: &Options| options.redirect.as_ref().map_or(0, |(id, _)| *id as i64);
        self.redirect.store(options.map_or(-1, target), Relaxed);
        self.broadcast.store(options.is_some_and(|options| options.mode == Mode::Broadcast), Relaxed);
        self.broken.store(false, Relaxed);
    }

    /// The id of the client that gets the messages; 0 without redirection, -1 without tracking.
    pub fn redirect(&self) -> i64 {
        self.redirect.load(Relaxed)
    }

    /// Whether the client tracks in broadcast mode.
    pub fn is_broadcast(&self) -> bool {
        self.broadcast.load(Relaxed)
    }

    /// Whether a message was lost because the client that should have got it is gone.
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
    /// How many ids were given out.
    issued: u64,
    /// How many clients have stopped tracking that may have left keys in the lanes.
    departures: u64,
}

/// All tracking clients of a node.
#[derive(Debug, Default)]
pub struct Trackers {
    registry: RwLock<Registry>,
}

/// One connection's tracking. It ends when this is dropped.
pub struct Tracking {
    /// Its name in the lanes.
    pub id: TrackerId,
    /// CLIENT CACHING applies to the next command or transaction.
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
    /// The options in force.
    #[must_use]
    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// Replaces the options. They keep the prefixes of the old ones, and the keys that were read stay tracked.
    pub fn change(&mut self, client: Arc<Client>, options: Options) {
        self.options = options.clone();
        self.trackers.registry.write().put(&self.engine, self.id, Tracker { client, options });
    }

    /// Whether the keys of the present read are to be remembered.
    #[must_use]
    pub const fn remembers(&self) -> bool {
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
        registry.tell_lanes(&self.engine);
    }
}

impl Registry {
    fn put(&mut self, engine: &Engine, id: TrackerId, tracker: Tracker) {
        tracker.client.tracking.set(Some(&tracker.options));
        for prefix in &tracker.options.prefixes {
            self.by_prefix.entry(prefix.clone()).or_default().insert(id);
        }
        self.all.insert(id, tracker);
        self.tell_lanes(engine);
    }

    fn tell_lanes(&self, engine: &Engine) {
        engine.lanes.observers().set_trackers(self.all.len(), self.by_prefix.len());
    }
}

impl Trackers {
    /// Turns tracking on for a client.
    pub fn begin(self: &Arc<Self>, engine: &Arc<Engine>, client: Arc<Client>, options: Options) -> Tracking {
        let mut registry = self.registry.write();
        let id = TrackerId(NonZeroU64::MIN.saturating_add(registry.issued));
        registry.issued += 1;
        registry.put(engine, id, Tracker { client, options: options.clone() });
        Tracking { id, caching: false, options, trackers: self.clone(), engine: engine.clone() }
    }

    /// How many clients track, and how many distinct prefixes they have.
    pub fn counts(&self) -> (u64, u64) {
        let registry = self.registry.read();
        (registry.all.len() as u64, registry.by_prefix.len() as u64)
    }

    /// A number that rises whenever a client stops tracking and may leave keys behind.
    pub fn departures(&self) -> u64 {
        self.registry.read().departures
    }

    /// A test for ids that is false for exactly those that have ended by now.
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

    /// Sends one message for each prefix that some of these sorted keys begin with.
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

    /// Tells clients to empty their caches.
    pub fn invalidate_all(&self, engine: &Arc<Engine>, whom: Audience) {
        let (registry, message) = (self.registry.read(), Message::new(None));
        for tracker in registry.all.values() {
            if whom == Audience::Everybody || tracker.options.mode == Mode::Broadcast {
                tracker.send(engine, &message);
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
    /// `None` stands for all keys.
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
