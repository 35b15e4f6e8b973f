//! Keeps a message behind the writes that preceded it, so that a subscriber on a replica can read what the
//! message announces. This applies to shard channels, and to all channels of a plain group.
//!
//! Messages and the log travel on different connections. So the publishing node sends its log position ahead
//! of its messages, and the receiving node holds them back until it has applied the log that far. A
//! transaction or script has no position until it releases its lanes, so its messages first wait for that on
//! the publishing node. Each of the two waits ends after [`WAIT_MAX`], so that pub/sub survives a broken
//! replication link. Later messages wait behind earlier ones.

use super::gate::DeliveryGate;
use capstan_node_engine::engine::awake::AwakeClock;
use capstan_node_engine::engine::workers::LATE_AFTER;
use capstan_node_engine::engine::{Engine, flush};
use capstan_node_engine::services::Services;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Maximum time that a message waits for its transaction, and then for the replica.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// While this many bytes of messages wait for the replica, it reads no further ones.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// How often a waiting message checks its time limit and this node's role.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The capacity, in messages, that an empty queue keeps.
const RETAINED_CAPACITY: usize = 256;

const _: () = assert!(2 * POLL_INTERVAL.as_millis() < LATE_AFTER.as_millis());
// A link that reads nothing must answer its ping in time.
const _: () = assert!(2 * WAIT_MAX.as_millis() < super::outgoing::PEER_TIMEOUT.as_millis());

/// A transaction or script that has published, and whose writes may not be in the log yet. Dropping it lets
/// its messages go to other nodes.
#[derive(Debug, Default)]
pub struct OpenTransaction(watch::Sender<()>);

impl OpenTransaction {
    pub(super) fn end(&self) -> TransactionEnd {
        TransactionEnd(self.0.subscribe())
    }
}

/// Observes the drop of an [`OpenTransaction`].
#[derive(Debug, Clone)]
pub(super) struct TransactionEnd(watch::Receiver<()>);

impl TransactionEnd {
    pub(super) fn is_reached(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(super) async fn until_reached(mut self) {
        // Nothing is ever sent, so this returns only when the sender is dropped.
        let _ = self.0.changed().await;
    }
}

/// Returns a position of the log that covers every write that a client of this node has seen.
pub(super) fn position_of_writes(engine: &Engine) -> Position {
    match engine.log.primary_epoch() {
        ShardEpoch(0) if engine.view().shard().is_none() => Position::default(),
        ShardEpoch(0) => engine.log.last(),
        epoch => Position { epoch, batch: BatchNumber(engine.lanes.open_batch().newest()) },
    }
}

/// Returns whether this node has yet to apply the writes up to `position`.
pub(super) fn lacks_writes(core: &Services, position: Position) -> bool {
    core.engine.log.primary_epoch() < position.epoch
        && !core.replication.applied.has_reached(position)
        && core.engine.view().shard().is_some()
}

#[derive(Debug)]
struct WaitingMessage {
    after: Position,
    arrived: BootInstant,
    channel: Box<[u8]>,
    message: Box<[u8]>,
}

impl WaitingMessage {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.message.len()
    }
}

/// The received messages that wait for this replica, in order of arrival. They outlast their connection.
#[derive(Debug, Default)]
pub(super) struct WaitingMessages {
    queue: Mutex<VecDeque<WaitingMessage>>,
    /// The size of the messages in `queue`, and of the one that `run` has taken but not yet delivered.
    bytes: AtomicUsize,
    added: Notify,
    has_room: Notify,
}

impl WaitingMessages {
    /// Returns whether every queued message has been delivered.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.load(SeqCst) == 0
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(SeqCst) >= WAITING_BYTES_MAX
    }

    pub(super) async fn until_has_room(&self) {
        loop {
            let has_room = self.has_room.notified();
            if !self.is_full() {
                return;
            }
            has_room.await;
        }
    }

    /// Queues a message that follows the writes up to `after`.
    pub(super) fn push(&self, after: Position, arrived: BootInstant, channel: &[u8], message: &[u8]) {
        let waiting = WaitingMessage { after, arrived, channel: channel.into(), message: message.into() };
        self.bytes.fetch_add(waiting.bytes(), SeqCst);
        self.queue.lock().push_back(waiting);
        self.added.notify_one();
    }

    /// Passes each message and its channel to `deliver` when it is due. `deliver` returns the number of
    /// subscribers. Never returns.
    pub(super) async fn run(
        &self,
        core: &Services,
        gate: &DeliveryGate,
        deliver: impl Fn(&[u8], &[u8]) -> usize,
    ) {
        let (mut clock, mut deliveries) = (AwakeClock::new(LATE_AFTER, core.engine.now()), 0);
        loop {
            let Some(next) = self.queue.lock().pop_front() else {
                self.queue.lock().shrink_to(RETAINED_CAPACITY);
                flush::flush_gathered();
                self.added.notified().await;
                continue;
            };
            wait_for_writes(core, &next, &mut clock).await;
            if !gate.is_open(&*core.engine.env.clock) {
                flush::flush_gathered();
                gate.wait_until_open(&*core.engine.env.clock).await;
            }
            deliveries += 1 + flush::gathering_pushes(|| deliver(&next.channel, &next.message));
            if self.bytes.fetch_sub(next.bytes(), SeqCst) >= WAITING_BYTES_MAX {
                self.has_room.notify_waiters();
            }
            if deliveries >= super::incoming::DELIVERIES_PER_YIELD {
                deliveries = 0;
                flush::flush_gathered();
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Waits until this node has the writes before `message`, or the message has waited for [`WAIT_MAX`].
async fn wait_for_writes(core: &Services, message: &WaitingMessage, clock: &mut AwakeClock) {
    while lacks_writes(core, message.after) {
        clock.tick(core.engine.now());
        if clock.elapsed(message.arrived) >= WAIT_MAX {
            return;
        }
        flush::flush_gathered();
        // After a timeout the loop checks again.
        let _ =
            tokio::time::timeout(POLL_INTERVAL, core.replication.applied.until_reached(message.after)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::NodeCore;
    use capstan_node_engine::config::load;
    use capstan_node_engine::view::samples;
    use capstan_proto::env::Env;
    use std::sync::Arc;
    use tokio::sync::mpsc;

    const fn at(epoch: u64, batch: u64) -> Position {
        Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
    }

    /// Returns a member of a shard, its waiting messages, and the messages that it has delivered.
    fn replica() -> (Arc<Services>, Arc<WaitingMessages>, mpsc::Receiver<Vec<u8>>) {
        let flags = [("meta", "127.0.0.1:1")].map(|(name, value)| (name.into(), value.into()));
        let node = NodeCore::new(Env::real(), load::load(None, |_| None, flags).expect("valid settings"));
        let (core, waiting) = (node.control.services.clone(), Arc::new(WaitingMessages::default()));
        assert!(!lacks_writes(&core, at(1, 1)), "a node outside the shard would never get the writes");
        core.engine.publish_view(samples::seen_by(4, samples::cluster()));
        let (deliver, delivered) = mpsc::channel(8);
        let (services, queue) = (core.clone(), waiting.clone());
        tokio::spawn(async move {
            let deliver = |_: &[u8], message: &[u8]| usize::from(deliver.try_send(message.into()).is_ok());
            queue.run(&services, &DeliveryGate::default(), deliver).await;
        });
        (core, waiting, delivered)
    }

    #[tokio::test]
    async fn messages_wait_in_order_for_their_writes_or_a_later_epoch() {
        let (core, waiting, mut delivered) = replica();
        // A message that arrives in the future never reaches its time limit.
        let arrived = core.engine.now().after(Duration::from_secs(3600));
        for (after, message) in [(at(1, 5), b"a"), (at(1, 9), b"b"), (at(0, 0), b"c"), (at(2, 20), b"d")] {
            waiting.push(after, arrived, b"news", message);
        }
        core.replication.applied.set(at(1, 8));
        assert_eq!(delivered.recv().await, Some(b"a".into()));
        assert!(delivered.is_empty() && !waiting.is_empty());
        core.replication.applied.set(at(2, 9));
        assert_eq!([delivered.recv().await, delivered.recv().await], [Some(b"b".into()), Some(b"c".into())]);
        assert!(delivered.is_empty());
        core.engine.log.open_epoch(ShardEpoch(3));
        assert_eq!(delivered.recv().await, Some(b"d".into()), "a promoted replica waits for nothing");
        assert!(waiting.is_empty());
    }

    #[tokio::test]
    async fn message_is_delivered_at_the_limit_and_makes_room() {
        let (core, waiting, mut delivered) = replica();
        let arrived = core.engine.now();
        waiting.push(at(1, 5), arrived, &vec![0; WAITING_BYTES_MAX], b"late");
        assert!(waiting.is_full());
        waiting.until_has_room().await;
        assert!(core.engine.now().since(arrived) >= WAIT_MAX);
        assert_eq!(delivered.recv().await, Some(b"late".into()));
    }
}
