//! Delays the keyspace events of a strict primary, like replies, until the in-sync set has acknowledged the
//! change (I8).
//!
//! An event is raised under its lane's lock, before its batch has a number. So a task takes the queued
//! events, locks each of their lanes once, and then waits for the newest batch. Like replies, events wait
//! through a short gap in the lease, and are dropped after a long one or a change of epoch.

use capstan_node_engine::engine::lane_lock::with_lane;
use capstan_node_engine::engine::{Engine, flush};
use capstan_node_engine::view::serving::{ReplyAction, Tenure};
use capstan_node_store::events::Class;
use capstan_node_store::observe::Event;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum memory for waiting events. Further events are dropped.
const BYTES_MAX: usize = 64 << 20;
/// How often the task that holds back keyspace events checks the disk and the lease, because only
/// acknowledgements from replicas wake it.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of events published before the task yields.
const EVENTS_PER_YIELD: usize = 256;

/// A copy of an [`Event`], with the lease under which it was raised.
#[derive(Debug)]
struct HeldEvent {
    channels: Class,
    db: u8,
    name: &'static str,
    key: Box<[u8]>,
    fields: Vec<Box<[u8]>>,
    tenure: Tenure,
}

impl HeldEvent {
    fn bytes(&self) -> usize {
        let fields: usize = self.fields.iter().map(|field| size_of::<Box<[u8]>>() + field.len()).sum();
        size_of::<Self>() + self.key.len() + fields
    }

    fn publish(&self, publish: impl Fn(Event<'_>)) {
        let fields: Vec<&[u8]> = self.fields.iter().map(|field| &**field).collect();
        publish(Event {
            channels: self.channels,
            db: self.db,
            name: self.name,
            key: &self.key,
            fields: &fields,
        });
    }
}

/// The keyspace events that are waiting for the in-sync set.
#[derive(Debug, Default)]
pub(crate) struct HeldEvents {
    queue: Mutex<Vec<HeldEvent>>,
    /// The size in bytes of the events in `queue`, plus those that `run` has taken from it but not yet
    /// published.
    bytes: AtomicUsize,
    dropped: AtomicUsize,
    added: Notify,
}

impl HeldEvents {
    /// Queues an event in strict mode, or if earlier events are still waiting; drops it if the queue is full.
    /// Returns `false` if the caller should publish the event itself.
    pub(crate) fn try_defer(
        &self,
        core: &Engine,
        Event { channels, db, name, key, fields }: Event<'_>,
    ) -> bool {
        let waiting = self.bytes.load(SeqCst);
        if waiting == 0 && !core.log.in_sync().is_strict() {
            return false;
        }
        if waiting + key.len() + fields.iter().map(|field| field.len()).sum::<usize>() > BYTES_MAX {
            self.dropped.fetch_add(1, SeqCst);
            return true;
        }
        let tenure = core.serving.tenure(core.env.clock.boot());
        let fields = fields.iter().map(|field| (*field).into()).collect();
        let event = HeldEvent { channels, db, name, key: key.into(), fields, tenure };
        self.bytes.fetch_add(event.bytes(), SeqCst);
        self.queue.lock().push(event);
        self.added.notify_one();
        true
    }
}

/// Publishes queued events once the in-sync set has acknowledged them. Never returns.
pub(crate) async fn run(core: &Engine, held: &HeldEvents, publish: impl Fn(Event<'_>)) {
    loop {
        held.added.notified().await;
        let events = std::mem::take(&mut *held.queue.lock());
        let lanes: BTreeSet<usize> =
            events.iter().map(|event| core.lanes.of(core.lanes.slot_of(event.db, &event.key))).collect();
        for lane in lanes {
            with_lane(&core.lanes, lane, |_| ()).await;
        }
        let batch = core.lanes.open_batch().newest();
        for events in events.chunks(EVENTS_PER_YIELD) {
            for event in events {
                if wait_for_ack(core, batch, event.tenure).await {
                    event.publish(&publish);
                }
                held.bytes.fetch_sub(event.bytes(), SeqCst);
            }
            tokio::task::yield_now().await;
            flush::flush_gathered();
        }
        let dropped = held.dropped.swap(0, SeqCst);
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "keyspace events were dropped: 64 MiB of them waited for the in-sync set"
            );
        }
    }
}

/// Waits until the in-sync set has acknowledged `batch`. Returns `false` if the lease is lost first.
async fn wait_for_ack(core: &Engine, batch: u64, tenure: Tenure) -> bool {
    loop {
        let has_passed = core.log.reply_gate() >= batch;
        match core.serving.reply_action(tenure, core.env.clock.boot()) {
            ReplyAction::Discard => return false,
            ReplyAction::Wait => core.serving.until_gap_ends(&*core.env.clock).await,
            ReplyAction::Send if has_passed => return true,
            ReplyAction::Send => {}
        }
        let passing = core.log.until(|log| (log.reply_gate() >= batch).then_some(()));
        let _ = tokio::time::timeout(POLL_INTERVAL, passing).await;
    }
}
