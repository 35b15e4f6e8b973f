//! Delivers the events that lanes report: keyspace events to subscribers, and invalidations to tracking
//! clients. Also contains the task that cleans up the tracking tables.

use crate::core::NodeCore;
use crate::pubsub::held;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::{Engine, flush, output};
use capstan_node_engine::view::serving::Tenure;
use capstan_node_store::events::Class;
use capstan_node_store::observe::{Audience, Event, Listener, TrackerId};
use capstan_node_store::tracked::Sweep;
use std::sync::Arc;
use std::time::Duration;

/// How often client-side caching checks that the lease still holds and that `tracking-table-max-keys` is
/// respected.
const TICK: Duration = Duration::from_millis(50);
/// The minimum number of `TICK`s between two passes that remove former tracking clients from the tracking
/// tables.
const SWEEP_TICKS: u32 = 10;
/// Maximum number of keys evicted from a lane's tracking table each time the lane is locked.
const EVICTIONS_PER_LOCK: usize = 64;

/// Applies the `notify-keyspace-events` setting.
pub(crate) fn follow_settings(engine: &Engine) {
    loop {
        let letters = engine.config.text(Key::NotifyKeyspaceEvents);
        engine.lanes.observers().select(Class::parse(&letters).unwrap_or_default());
        // Repeat if the setting changed meanwhile, so that the later of two concurrent changes wins.
        if letters == engine.config.text(Key::NotifyKeyspaceEvents) {
            return;
        }
    }
}

/// Publishes `event` on each selected channel, in the order and the formats of Redis.
fn publish(core: &NodeCore, event: Event<'_>) {
    let (mut channel, mut digits) = (output::borrow(), itoa::Buffer::new());
    let (db, name, key) = (digits.format(event.db).as_bytes(), event.name.as_bytes(), event.key);
    let is_relayed = core.link_channels.has_subscribers() && core.engine.log.primary_epoch().0 != 0;
    let mut send = |class, prefix: &str, subject: &[&[u8]], message: &[u8]| {
        if event.channels.contains(class) {
            channel.clear();
            [prefix.as_bytes(), db, b"__:"].iter().for_each(|part| channel.extend_from_slice(part));
            subject.iter().for_each(|part| channel.extend_from_slice(part));
            core.pubsub.publish_event(&channel, message);
            if is_relayed {
                core.link_channels.publish_local(&channel, message);
            }
        }
    };
    send(Class::KEYSPACE, "__keyspace@", &[key], name);
    send(Class::KEYEVENT, "__keyevent@", &[name], key);
    if !event.fields.is_empty() {
        let fields = with_lengths(event.fields);
        send(Class::SUBKEYSPACE, "__subkeyspace@", &[key], &[name, b"|", &fields].concat());
        send(
            Class::SUBKEYEVENT,
            "__subkeyevent@",
            &[name],
            &[&with_lengths(&[key])[..], b"|", &fields].concat(),
        );
        // A line feed in the key would make the name of this channel ambiguous.
        if !key.contains(&b'\n') {
            for field in event.fields {
                send(Class::SUBKEYSPACE_ITEM, "__subkeyspaceitem@", &[key, b"\n", field], name);
            }
        }
        send(Class::SUBKEYSPACE_EVENT, "__subkeyspaceevent@", &[name, b"|", key], &fields);
    }
    output::give_back(channel);
}

/// Joins `names` with commas, each after its length and a colon: `1:a,2:bb`.
fn with_lengths(names: &[&[u8]]) -> Vec<u8> {
    let (mut list, mut digits) = (Vec::new(), itoa::Buffer::new());
    for name in names {
        for part in [digits.format(name.len()).as_bytes(), b":", name, b","] {
            list.extend_from_slice(part);
        }
    }
    list.pop();
    list
}

impl Listener for NodeCore {
    fn event(&self, event: Event<'_>) {
        let has_subscribers = self.pubsub.has_subscribers() || self.link_channels.has_subscribers();
        if has_subscribers && !self.held_events.try_defer(&self.engine, event) {
            publish(self, event);
        }
    }

    fn invalidate(&self, key: &[u8], readers: &[TrackerId], writer: Option<TrackerId>) {
        self.trackers.invalidate(&self.engine, key, readers, writer);
    }

    fn broadcast(&self, keys: &[(&[u8], Option<TrackerId>)]) {
        self.trackers.broadcast(&self.engine, keys);
    }

    fn invalidate_all(&self, whom: Audience) {
        self.trackers.invalidate_all(&self.engine, whom);
    }
}

/// Runs the background tasks for tracking and for delayed keyspace events. Never returns.
pub(crate) async fn run(core: Arc<NodeCore>) {
    let publish = |event: Event<'_>| publish(&core, event);
    tokio::join!(follow_lease(&core), tidy(&core), held::run(&core.engine, &core.held_events, publish));
}

/// Invalidates all client-side caches when a gap in the lease begins. Another node may then take over
/// without this node ever learning of it.
async fn follow_lease(core: &NodeCore) {
    let mut held: Option<Tenure> = None;
    loop {
        let now = core.now();
        if held.take_if(|tenure| !core.engine.serving.still_covers(*tenure, now)).is_some() {
            core.trackers.invalidate_ahead_of_replies(&core.engine);
            core.invalidate_all(Audience::Everybody);
        }
        if held.is_none() && core.engine.serving.covers(now) {
            held = Some(core.engine.serving.tenure(now));
        }
        tokio::time::sleep(TICK).await;
    }
}

async fn tidy(core: &NodeCore) {
    let mut swept = 0;
    loop {
        for _ in 0..SWEEP_TICKS {
            tokio::time::sleep(TICK).await;
            enforce_limit(core).await;
        }
        let departures = core.trackers.departures();
        if departures != swept && sweep(core).await {
            swept = departures;
        }
    }
}

/// Invalidates keys until no more than `tracking-table-max-keys` are tracked, or only busy lanes have any.
async fn enforce_limit(core: &NodeCore) {
    let is_over = || {
        let most = core.config().size(Key::TrackingTableMaxKeys);
        most > 0 && core.lanes().observers().tracked_keys() > most
    };
    let mut has_evicted = true;
    while std::mem::take(&mut has_evicted) {
        for number in (0..core.lanes().count()).take_while(|_| is_over()) {
            if let Some(mut lane) = core.lanes().try_lock(number) {
                let evicted =
                    (0..EVICTIONS_PER_LOCK).take_while(|_| is_over() && lane.watchers.tracked.evict());
                has_evicted |= evicted.count() > 0;
            }
            let_others_run().await;
        }
    }
}

/// Removes clients that have disconnected or turned tracking off from the tracking tables. Returns `false` if
/// a lane was skipped because a long command held it.
async fn sweep(core: &NodeCore) -> bool {
    if core.lanes().observers().tracked_keys() == 0 {
        return true;
    }
    let (is_tracking, mut is_complete) = (core.trackers.still_tracking(), true);
    for number in 0..core.lanes().count() {
        let (mut place, mut is_done) = (Sweep::default(), false);
        while !is_done {
            let step = |mut lane: capstan_node_store::LaneGuard<'_>| {
                lane.watchers.tracked.sweep(&mut place, &is_tracking)
            };
            let done = core.lanes().enter(number).map(step);
            is_complete &= done.is_ok();
            is_done = done.unwrap_or(true);
            let_others_run().await;
        }
    }
    is_complete
}

async fn let_others_run() {
    tokio::task::yield_now().await;
    flush::flush_gathered();
}
