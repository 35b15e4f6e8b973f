//! A replica's link to its primary. It reconnects until the node's role changes (I5).
//!
//! A receiver serves one combination of shard, primary and epoch, and is replaced when that changes.
//! [`Receiver::stop_and_join`] returns once everything received is logged and applied, including what a
//! killed primary left in the socket.
//!
//! Applied batches are acknowledged periodically, and immediately on request or in strict mode. A link error
//! is logged once and retried with backoff.

use super::apply::ApplyError;
use super::intake::Intake;
use super::read_coalescing::{self, Moderation};
use super::status::{clock_ms, log_link_error};
use super::wire::{Ack, Hello, Inbox, Message, Received, Refusal, Side, Start, WireError};
use super::{ECHO_INTERVAL, LINK_TIMEOUT, status};
use crate::engine::awake;
use crate::engine::flush;
use crate::log::wal::Wal;
use crate::log::{FollowerOut, FrameError, OutOfSequence};
use crate::persistence::aside;
use crate::replication::Replication;
use capstan_node_store::codec::DecodeError;
use capstan_proto::auth::Service;
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::{NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::rpc::transport;
use capstan_proto::rules::Rule;
use capstan_proto::topology::Topology;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The first delay before reconnecting. It doubles with each failure.
const BACK_OFF_FIRST: Duration = Duration::from_millis(20);
/// The longest delay before reconnecting.
const BACK_OFF_MAX: Duration = Duration::from_secs(1);
/// A stopping receiver keeps reading until no data arrives for this long.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_millis(5);
/// The longest time that a stopping receiver keeps reading what the primary has sent. A promotion waits for
/// this.
const DRAIN_MAX: Duration = Duration::from_millis(200);
/// Minimum interval between acknowledgements that the primary has not requested. Each costs both sides a
/// system call and a wake-up.
const ACK_INTERVAL: Duration = Duration::from_millis(1);
/// After this much uninterrupted work, the receiver yields, so that its worker thread can serve clients.
const WORK_MAX: Duration = Duration::from_millis(1);
/// If an acknowledgement cannot be written within this time, the link sends no more acknowledgements.
const ACK_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a replica repeats its last acknowledgement, once per `ECHO_INTERVAL`, while it processes one
/// frame. After that the primary may take it for disconnected.
const ACK_REPEATS_MAX: u32 = 120;

/// The primary that a receiver follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub shard: ShardId,
    pub primary: NodeId,
    /// The epoch in which `primary` leads the shard.
    pub epoch: ShardEpoch,
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// Connecting failed, or the connection broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the primary closed the connection")]
    Closed,
    #[error("nothing received for {} s", LINK_TIMEOUT.as_secs())]
    TimedOut,
    /// The primary refused this replica.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// A malformed message.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A malformed frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame that does not continue the log (I6).
    #[error(transparent)]
    NotNext(OutOfSequence),
    /// A batch could not be applied completely.
    #[error(transparent)]
    Unfinished(ApplyError),
    /// An entry of a full sync or rewind cannot be decoded.
    #[error(transparent)]
    Entry(DecodeError),
    /// A full sync has a key that commands would not find on this node.
    #[error("the primary has sent {0}: give this node the same `cluster-enabled` as its primary")]
    Misplaced(#[from] capstan_node_store::databases::Misplaced),
    /// A message or frame that the protocol does not allow at this point.
    #[error("protocol violation: {0} was not expected")]
    OutOfPlace(&'static str),
    /// The rewind failed. The next link asks for a full sync.
    #[error("this replica cannot be rewound by keys: {0}")]
    NoRewind(&'static str),
    /// A batch from a newer epoch than the link's (I5).
    #[error("{0} is of a newer epoch than this link")]
    NewerEpoch(Position),
    /// This node does not know its own identity or its primary's address yet.
    #[error("this node does not know how to reach its primary")]
    Unknown,
    /// The link was closed because setting the old data aside takes long. The receiver reconnects when that
    /// is done.
    #[error("data that the primary may lack is being set aside")]
    SettingAside,
    #[error("{0}")]
    NeedsStoredCopy(&'static str),
    #[error("the node is stopping")]
    Stopping,
}

/// A handle to the task that keeps a replica connected to its primary and applies what it receives.
#[derive(Debug)]
pub struct Receiver {
    target: Target,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Receiver {
    /// Starts to follow `primary`, which leads `shard` in `epoch`.
    #[must_use]
    pub fn start(core: &Arc<Replication>, shard: ShardId, primary: NodeId, epoch: ShardEpoch) -> Self {
        let target = Target { shard, primary, epoch };
        if core.engine.set_log_shard(shard) {
            tracing::info!("this node has changed its shard: its replication log starts over");
            core.disk.aside.remember(aside::origin(&core.disk));
            core.engine.log.start_over(Position::default(), Vec::new());
            core.engine.report.set_synced_with(None);
            core.forget_echoes();
        }
        core.engine.log.wal().set_shard(shard);
        let handed_over = core.engine.report.snapshot().handed_over.map(|over| (over.position, epoch));
        *core.handed_over.lock() = handed_over.filter(|(last, _)| last.epoch.0 + 1 == epoch.0);
        let (stop, stopped) = watch::channel(false);
        let task = core.engine.spawn(run(Arc::clone(core), target, stopped));
        Self { target, stop, task }
    }

    #[must_use]
    pub const fn target(&self) -> Target {
        self.target
    }

    /// Stops the receiver. When this returns, everything received is logged and applied, and nothing more
    /// will be.
    pub async fn stop_and_join(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.task.await
            && error.is_panic()
        {
            tracing::error!(%error, "the receiver panicked");
        }
    }
}

async fn run(core: Arc<Replication>, target: Target, mut stop: watch::Receiver<bool>) {
    let (mut last_error, mut pause) = (String::new(), BACK_OFF_FIRST);
    while !*stop.borrow() {
        let began = core.engine.now();
        let address = address(&core, target.primary);
        let ended = match &address {
            None => Err(LinkError::Unknown),
            Some(address) => follow(&core, target, address, &mut stop).await,
        };
        core.set_link_down(core.engine.now());
        match ended {
            Ok(()) => break,
            Err(error) => log_link_error(&mut last_error, &error, address.as_deref().unwrap_or("?")),
        }
        if core.engine.now().since(began) > LINK_TIMEOUT {
            (last_error, pause) = (String::new(), BACK_OFF_FIRST);
        }
        tokio::select! {
            biased;
            () = stop_requested(&mut stop) => break,
            _ = async { (tokio::time::sleep(pause).await, core.disk.aside.until_safe_to_replace().await) } => {}
        }
        pause = (pause * 2).min(BACK_OFF_MAX);
    }
    core.disk.aside.abandon();
}

/// Waits until the receiver is asked to stop.
async fn stop_requested(stop: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also counts as a stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns the address of the primary's peer port. If the primary announces no IP address, it listens on
/// loopback only, so 127.0.0.1 is used.
pub(crate) fn address(core: &Replication, primary: NodeId) -> Option<String> {
    address_in(&core.engine.topology(), primary)
}

pub(crate) fn address_in(topology: &Topology, primary: NodeId) -> Option<String> {
    let at = &topology.nodes.get(&primary)?.addresses;
    let ip = if at.ip.is_empty() { "127.0.0.1" } else { &at.ip };
    Some(if ip.contains(':') { format!("[{ip}]:{}", at.peer_port) } else { format!("{ip}:{}", at.peer_port) })
}

fn hello(core: &Replication, target: Target) -> Option<Hello> {
    let view = core.engine.view();
    let starts =
        core.engine.log.epochs().iter().map(|start| -> Start { (start.epoch.0, start.first.0) }).collect();
    Some(Hello {
        group: view.topology().group?,
        shard: target.shard,
        node: view.me(),
        incarnation: view.incarnation()?,
        epoch: target.epoch,
        position: Some(core.engine.log.last()).filter(|last| *last != Position::default()),
        starts,
        primary: Hello::primary_in(view.topology(), target.shard, target.epoch)
            .filter(|_| core.engine.env.rules.on(Rule::SameHistory)),
    })
}

/// Connects to the primary and runs the link until it breaks, which is an error. If `stop` is set first,
/// applies everything received and returns `Ok`.
async fn follow(
    core: &Arc<Replication>,
    target: Target,
    address: &str,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), LinkError> {
    let hello = hello(core, target).ok_or(LinkError::Unknown)?;
    let stream = tokio::select! {
        biased;
        () = stop_requested(stop) => return Ok(()),
        opened = connect(core, address, hello) => opened?,
    };
    Link::new(core, target, stream).run(stop).await
}

/// Connects to the primary at `address`, and sends `hello`.
pub(super) async fn connect(core: &Replication, address: &str, hello: Hello) -> Result<Stream, LinkError> {
    let mut stream = transport::dial(&core.engine.env, Service::Peer, &core.secret(), address).await?;
    stream.write_all(&Message::Hello(hello).to_bytes()?).await?;
    stream.flush().await?;
    Ok(stream)
}

/// Returns the last batch that the WAL allows to be acknowledged, and the last batch that is fsynced.
fn on_disk(wal: &Wal) -> (u64, Option<u64>) {
    (wal.gate(), wal.durable())
}

/// An open connection to the primary.
pub(super) struct Link<'a> {
    core: &'a Arc<Replication>,
    read: ReadHalf<Stream>,
    /// The write half of the connection, for acknowledgements. `None` after a write has failed; incoming data
    /// is then still read to its end.
    acks: Option<FollowerOut>,
    /// The last acknowledgement that was sent.
    sent_ack: Option<Ack>,
    inbox: Inbox,
    pub(super) intake: Intake<'a>,
    moderation: Moderation,
    /// Data has arrived that is not acknowledged yet.
    ack_pending: bool,
    last_ack: BootInstant,
    /// The WAL's progress when the last acknowledgement was sent: the last batch that could be acknowledged,
    /// and the last fsynced batch.
    on_disk: (u64, Option<u64>),
    reported_synced: u64,
    /// The echo interval last requested from the primary.
    echo_interval_ms: u64,
    /// When this task last yielded or waited.
    busy_since: BootInstant,
}

impl<'a> Link<'a> {
    pub(crate) fn new(core: &'a Arc<Replication>, target: Target, stream: Stream) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self {
            core,
            read,
            acks: Some(FollowerOut::new(write)),
            sent_ack: None,
            inbox: Inbox::new(Side::Replica),
            intake: Intake::new(core, target),
            moderation: Moderation::default(),
            ack_pending: false,
            last_ack: BootInstant::default(),
            on_disk: on_disk(core.engine.log.wal()),
            reported_synced: 0,
            echo_interval_ms: super::lag::ECHO_INTERVAL_MS_DEFAULT,
            busy_since: core.engine.now(),
        }
    }

    /// Runs until the link breaks or is stopped, or until a starting node has its copy (`sync_at_start.rs`).
    pub(super) async fn run(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), LinkError> {
        loop {
            let (wal, known) = (self.core.engine.log.wal(), self.on_disk);
            let heeds_disk = wal.is_on() && !self.ack_pending;
            let got = tokio::select! {
                biased;
                () = stop_requested(stop) => return self.drain().await,
                got = self.read_in_time() => got,
                () = wal.until(|wal| (on_disk(wal) != known).then_some(())), if heeds_disk => {
                    self.acknowledge().await?;
                    continue;
                }
            };
            match got {
                Err(_) if self.ack_pending => {}
                Err(_) => return Err(LinkError::TimedOut),
                Ok(Ok(0)) => return Err(LinkError::Closed),
                Ok(Err(error)) => return Err(error.into()),
                Ok(Ok(read)) => {
                    self.process_inbox().await?;
                    if self.intake.has_complete_copy() {
                        return Ok(());
                    }
                    self.ack_pending = true;
                    let asked =
                        self.intake.take_ack_request() || self.core.engine.log.in_sync().is_of_strict_shard();
                    let now = self.core.engine.now();
                    let pauses = self.moderation.sleeps_after(now, read, asked);
                    if asked || now.since(self.last_ack) >= ACK_INTERVAL {
                        self.acknowledge().await?;
                    }
                    if pauses {
                        let _ = tokio::time::timeout(read_coalescing::READ_DELAY, stop_requested(stop)).await;
                    }
                    continue;
                }
            }
            self.acknowledge().await?;
        }
    }

    /// Reads from the socket, until an acknowledgement is due or the link counts as dead.
    async fn read_in_time(&mut self) -> Result<io::Result<usize>, tokio::time::error::Elapsed> {
        match self.ack_pending {
            true => tokio::time::timeout(ACK_INTERVAL, self.read()).await,
            false => awake::timeout(LINK_TIMEOUT, self.read()).await,
        }
    }

    /// Processes one message or frame. If that may take long, repeats the last acknowledgement meanwhile,
    /// which tells the primary that this replica is alive and claims nothing new.
    async fn process(&mut self, received: Received) -> Result<(), LinkError> {
        let (true, Some(acks), Some(ack)) = (self.intake.may_take_long(&received), &self.acks, self.sent_ack)
        else {
            return self.intake.process(received).await;
        };
        let repeating = async {
            for _ in 0..ACK_REPEATS_MAX {
                tokio::time::sleep(ECHO_INTERVAL).await;
                let Ok(bytes) = Message::Ack(ack).to_bytes() else { break };
                // The next regular acknowledgement reports an error.
                let _ = acks.send(bytes).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            processed = self.intake.process(received) => processed,
            never = repeating => never,
        }
    }

    /// Reads from the socket, and resets `busy_since` if it had to wait.
    async fn read(&mut self) -> io::Result<usize> {
        let mut reading = std::pin::pin!(self.read.read_buf(self.inbox.buffer_mut()));
        let mut rested = false;
        let read = poll_fn(|context| {
            let read = reading.as_mut().poll(context);
            rested |= read.is_pending();
            read
        });
        let read = read.await;
        if rested {
            self.busy_since = self.core.engine.now();
        }
        read
    }

    /// Processes all complete messages and frames in the inbox, and yields to clients in between.
    async fn process_inbox(&mut self) -> Result<(), LinkError> {
        let clock = &self.core.engine.env.clock;
        let mut now = clock.boot();
        while let Some(received) = self.inbox.pop()? {
            self.core.applying_since.store(now.0, Relaxed);
            let taken = self.process(received).await;
            self.core.applying_since.store(0, Relaxed);
            taken?;
            now = clock.boot();
            if now.since(self.busy_since) >= WORK_MAX {
                tokio::task::yield_now().await;
                // Replies to clients are normally sent when the worker thread goes idle. It may stay busy as
                // long as data arrives, so send them now.
                flush::flush_gathered();
                self.busy_since = clock.boot();
            }
        }
        self.core.engine.log.wal().flush(flush::flush_gathered);
        if !self.core.disk.throttle_delay().is_zero() {
            // The disk or compression is behind, so let further batches wait in the primary's backlog.
            tokio::time::sleep(self.core.disk.throttle_delay()).await;
        }
        self.core.with_link(|link| link.last_io = Some(now));
        Ok(())
    }

    async fn acknowledge(&mut self) -> Result<(), LinkError> {
        (self.ack_pending, self.last_ack) = (false, self.core.engine.now());
        self.on_disk = on_disk(self.core.engine.log.wal());
        let Some(acks) = &self.acks else { return Ok(()) };
        let ack = self.intake.ack();
        self.sent_ack = Some(ack);
        let synced = self.on_disk.1.unwrap_or(0).min(ack.number);
        let mut ack = Message::Ack(ack).to_bytes()?;
        if synced != self.reported_synced && self.core.engine.lanes.open_batch().level() >= Level::PERSISTENCE
        {
            self.reported_synced = synced;
            ack = [ack, Message::Synced(synced).to_bytes()?].concat().into();
        }
        if self.core.disk.has_disk_failed()
            && self.core.engine.lanes.open_batch().level() >= Level::PERSISTENCE
        {
            ack = [ack, Message::Applied(self.intake.applied()).to_bytes()?].concat().into();
        }
        let pause_ms = self.core.wanted_echo_interval_ms();
        // Request a new echo interval only once the link follows the log. Before that, the primary may be
        // waiting for the keys of a rewind, and would treat the request as an error.
        if pause_ms != self.echo_interval_ms && self.intake.applied() != 0 {
            self.echo_interval_ms = pause_ms;
            ack = [ack, Message::EchoEvery(pause_ms).to_bytes()?].concat().into();
        }
        let reply = self.intake.take_reply().map(|reply| reply.to_bytes()).transpose()?;
        let sending = async {
            if let Some(reply) = reply {
                acks.send(reply).await?;
            }
            acks.send(ack).await
        };
        if !matches!(awake::timeout(ACK_WRITE_TIMEOUT, sending).await, Ok(Ok(()))) {
            // Keep reading. Closing now would discard what the primary sent before it failed.
            self.acks = None;
        }
        Ok(())
    }

    /// Before stopping, processes the data that has already arrived or arrives without delay.
    async fn drain(&mut self) -> Result<(), LinkError> {
        let until = clock_ms(&self.core.engine) + DRAIN_MAX.as_millis() as u64;
        while status::clock_ms(&self.core.engine) < until {
            let Ok(Ok(1..)) = tokio::time::timeout(DRAIN_IDLE_TIMEOUT, self.read()).await else { break };
            if let Err(error) = self.process_inbox().await {
                tracing::warn!(%error, "cannot process the remaining data from the old primary");
                break;
            }
        }
        // The primary may still be waiting for this acknowledgement.
        self.acknowledge().await
    }
}
