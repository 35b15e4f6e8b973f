//! The links on which this node sends the messages that its clients publish: one for each other node, opened
//! by the first message.
//!
//! A publisher only queues its message (`queue.rs`). One task per link connects, writes, and receives the
//! other node's interests. A single connection carries the messages in queue order, and no message is written
//! twice.

mod queue;

pub(super) use queue::LEASE;

use super::ordering::{self, OpenTransaction};
use super::wire::{self, Record, Records, Scope};
use super::{Reach, Traffic};
use arc_swap::ArcSwap;
use capstan_node_engine::engine::awake;
use capstan_node_engine::services::{Services, pubsub_link};
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::topology::{NodeRow, Topology};
use parking_lot::Mutex;
use queue::{Message, Offered, Queue};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// A connection is closed when the other node accepts no bytes, or does not answer a ping, for this long.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a link still waits for the answer to a ping that is older than `PEER_TIMEOUT`.
const OVERDUE_PING_GRACE: Duration = Duration::from_secs(1);
/// The delay between two attempts to connect to a node.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// How long messages for other nodes wait for feature level 6, which pub/sub between nodes needs. A new
/// cluster reaches it in its first seconds.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(5);
const LEVEL_POLL: Duration = Duration::from_millis(20);

/// The connections on which this node forwards published messages to other nodes, for either ordinary
/// channels or shard channels.
pub(super) struct Outgoing {
    scope: Scope,
    links: ArcSwap<Links>,
    /// Held while the links are brought up to date.
    updating: Mutex<()>,
}

/// The pub/sub links to the other nodes, as of one version of the cluster state.
#[derive(Default)]
struct Links {
    topology: Option<Arc<Topology>>,
    all: Vec<Arc<Handle>>,
}

impl Links {
    fn are_for(&self, topology: &Arc<Topology>) -> bool {
        self.topology.as_ref().is_some_and(|own| Arc::ptr_eq(own, topology))
    }
}

/// Owns the task of a link.
struct Handle {
    link: Arc<Link>,
    task: AbortHandle,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Link {
    core: Arc<Services>,
    traffic: Arc<Traffic>,
    from: NodeId,
    to: NodeId,
    scope: Scope,
    queue: Mutex<Queue>,
    has_output: Notify,
    /// Whether dropped messages have been logged since the last successful connection.
    has_warned: AtomicBool,
}

fn encode(
    (channel, hash): (&[u8], u64),
    message: &[u8],
    reach: Reach,
    published: BootInstant,
    within: Option<&OpenTransaction>,
) -> Option<Message> {
    let bytes = wire::message(channel, message)?;
    let end = bytes.len() - message.len();
    Some(Message {
        bytes,
        channel: end - channel.len()..end,
        hash,
        reach,
        published,
        transaction: within.map(OpenTransaction::end),
    })
}

impl Outgoing {
    pub(super) fn new(scope: Scope) -> Self {
        Self { scope, links: ArcSwap::default(), updating: Mutex::default() }
    }

    /// Queues a message for the other nodes that may have a subscriber for it.
    pub(super) fn send(
        &self,
        core: &Arc<Services>,
        traffic: &Arc<Traffic>,
        channel: &[u8],
        message: &[u8],
        reach: Reach,
        within: Option<&OpenTransaction>,
    ) {
        let mut links = self.links.load();
        if !links.are_for(&core.engine.topology()) {
            self.update(core, traffic);
            links = self.links.load();
        }
        if links.all.is_empty() {
            return;
        }
        let (channel, now, mut encoded) = ((channel, wire::hash(channel)), core.engine.now(), None);
        for Handle { link, .. } in links.all.iter().map(|handle| &**handle) {
            let mut queue = link.queue.lock();
            let had_output = queue.has_output();
            let shared =
                || encoded.get_or_insert_with(|| encode(channel, message, reach, now, within)).clone();
            let offered = queue.offer(channel, reach, now, shared);
            let is_news = !had_output && queue.has_output();
            drop(queue);
            if is_news {
                link.has_output.notify_one();
            }
            if offered == Offered::Dropped {
                link.note_dropped(1, &"the node takes them more slowly than they are published");
            }
        }
    }

    /// Closes the links to nodes that have left, without waiting for the next message.
    pub(super) fn follow_topology(&self, core: &Arc<Services>, traffic: &Arc<Traffic>) {
        if !self.links.load().all.is_empty() {
            self.update(core, traffic);
        }
    }

    #[cold]
    fn update(&self, core: &Arc<Services>, traffic: &Arc<Traffic>) {
        let _updating = self.updating.lock();
        let (before, topology) = (self.links.load(), core.engine.topology_snapshot());
        let Some(from) = core.engine.id().copied().filter(|_| !before.are_for(&topology)) else { return };
        let mut kept: BTreeMap<_, _> =
            before.all.iter().map(|handle| (handle.link.to, handle.clone())).collect();
        let own_shard = topology.nodes.get(&from).and_then(|node| node.shard);
        let is_in_scope = |node: &&NodeRow| match self.scope {
            Scope::Cluster => true,
            Scope::Shard => own_shard.is_some() && node.shard == own_shard,
        };
        let open = |to| {
            let (queue, has_output, has_warned) = Default::default();
            let (core, traffic, scope) = (core.clone(), traffic.clone(), self.scope);
            let link = Arc::new(Link { core, traffic, from, to, scope, queue, has_output, has_warned });
            Arc::new(Handle { task: link.core.engine.spawn(link.clone().run()).abort_handle(), link })
        };
        let others = topology.nodes.values().filter(is_in_scope).filter(|node| node.id != from);
        let all = others.map(|node| kept.remove(&node.id).unwrap_or_else(|| open(node.id))).collect();
        self.links.store(Arc::new(Links { topology: Some(topology), all }));
    }
}

impl Link {
    fn now(&self) -> BootInstant {
        self.core.engine.now()
    }

    fn note_dropped(&self, count: u64, why: &dyn std::fmt::Display) {
        self.traffic.dropped.fetch_add(count, Relaxed);
        if count > 0 && !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(node = %self.to, %why, "published messages are not delivered to this node");
        }
    }

    /// Connects to the other node whenever a message is waiting. If the node does not answer, drops the
    /// messages that were published before that try began.
    async fn run(self: Arc<Self>) {
        loop {
            while !self.queue.lock().has_output() {
                self.has_output.notified().await;
            }
            let began = self.now();
            let Err(error) = self.connect().await;
            let has_answered = self.queue.lock().disconnect();
            if has_answered {
                tracing::debug!(node = %self.to, %error, "a pub/sub link has ended");
                self.has_warned.store(false, Relaxed);
            } else {
                let dropped = self.queue.lock().drop_held(began);
                self.note_dropped(dropped, &error);
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
    }

    async fn connect(&self) -> io::Result<!> {
        let deadline = self.now().after(FEATURE_LEVEL_WAIT);
        while self.core.engine.topology().level < Level::PUBSUB_LINKS {
            if self.now() >= deadline {
                return Err(io::Error::other(
                    "pub/sub between nodes needs feature level 6: upgrade every process",
                ));
            }
            tokio::time::sleep(LEVEL_POLL).await;
        }
        let (read, write) = tokio::io::split(pubsub_link::dial(&self.core, self.to).await?);
        tokio::select! {
            biased;
            ended = self.listen(read) => ended,
            ended = self.write(write) => ended,
        }
    }

    async fn listen(&self, mut read: ReadHalf<Stream>) -> io::Result<!> {
        let mut records = Records::default();
        while read.read_buf(records.read_buffer()).await? > 0 {
            let mut queue = self.queue.lock();
            while let Some(record) = records.pop()? {
                if !queue.handle_record(record) {
                    return Err(wire::malformed());
                }
            }
            self.has_output.notify_one();
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    async fn write(&self, mut write: WriteHalf<Stream>) -> io::Result<!> {
        let mut bytes = Vec::new();
        Record::Hello { from: self.from, to: self.to, scope: self.scope }.put(&mut bytes);
        loop {
            let position = || ordering::position_of_writes(&self.core.engine);
            let (long, count) = self.queue.lock().take(self.now(), position, &mut bytes);
            super::write_with_timeout(&mut write, &bytes).await?;
            super::write_with_timeout(&mut write, &long.unwrap_or_default()).await?;
            self.traffic.sent.fetch_add(count, Relaxed);
            bytes.clear();
            self.wait_for_output().await?;
        }
    }

    async fn wait_for_output(&self) -> io::Result<()> {
        let awaited =
            self.queue.lock().awaited_transaction(self.now()).map(|(end, left)| (end.clone(), left));
        if let Some((end, left)) = awaited {
            tokio::select! {
                biased;
                () = end.until_reached() => {}
                () = self.has_output.notified() => {}
                () = tokio::time::sleep(left) => {}
            }
            return Ok(());
        }
        loop {
            let (has_output, pinged) = {
                let queue = self.queue.lock();
                (queue.has_output(), queue.pinged())
            };
            if has_output {
                return Ok(());
            }
            match pinged {
                None => self.has_output.notified().await,
                Some(pinged) => {
                    // A ping that is overdue already may have been answered while this node was not running.
                    let left = pinged.after(PEER_TIMEOUT).since(self.now()).max(OVERDUE_PING_GRACE);
                    awake::timeout(left, self.has_output.notified()).await?;
                }
            }
            // Yield, so that the other ready clients of this worker thread can publish first, and their
            // messages go out in the same write.
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::NodeCore;
    use capstan_node_engine::config::load;
    use capstan_node_engine::view::samples::{node, node_row};
    use capstan_proto::env::Env;
    use capstan_proto::topology::Row;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    #[tokio::test]
    async fn no_node_is_dialled_below_level_6_and_messages_for_one_that_refuses_are_dropped() {
        let flags = [("meta", "127.0.0.1:1")].map(|(name, value)| (name.into(), value.into()));
        let core = NodeCore::new(Env::real(), load::load(None, |_| None, flags).expect("valid settings"));
        core.engine.set_id(node(1));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let mut other = node_row(2, None);
        other.addresses.ip = "127.0.0.1".into();
        other.addresses.peer_port = listener.local_addr().expect("an address").port();
        let publish_at = |level| {
            let mut topology = Topology::default();
            topology.set(Row::Node(other.clone()));
            topology.level = level;
            core.engine.replace_topology(Arc::new(topology));
            core.pubsub.publish(b"news", b"x", None);
        };
        publish_at(Level::FIFTH);
        assert!(timeout(5 * LEVEL_POLL, listener.accept()).await.is_err());
        publish_at(Level::SIXTH);
        let refusing = async {
            while core.pubsub.counts().dropped < 2 {
                // The connection is closed at once.
                let _ = timeout(LEVEL_POLL, listener.accept()).await;
            }
        };
        timeout(Duration::from_secs(60), refusing).await.expect("both messages are given up");
        assert_eq!((core.pubsub.counts().dropped, core.pubsub.counts().sent), (2, 0));
    }
}
