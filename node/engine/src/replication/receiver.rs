//! A replica's link to its primary: dialled again and again, until the role of this node changes (I5).
//!
//! It lives for one (shard, primary, epoch): a newer state of the cluster means another receiver. [`Receiver::stop_and_join`]
//! returns when everything that had come is in the log and applied, and nothing more will be: what a killed primary has
//! left in the socket is read to its end. It acknowledges what it has applied now and then, and at once when asked or in a strict shard. Whatever breaks the link is said once and tried again after a pause.

use super::apply::Unfinished;
use super::intake::Intake;
use super::moderation::{self, Moderation};
use super::status::{clock_ms, say_once};
use super::wire::{Hello, Inbox, Message, Refusal, Side, Start, WireError};
use super::{LINK_TIMEOUT, status};
use crate::engine::flush;
use crate::log::wal::Journal;
use crate::log::{FrameError, NotNext};
use crate::persistence::aside;
use crate::replication::Replication;
use crate::store::codec::DecodeError;
use capstan_proto::auth::Service;
use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::rpc::transport;
use capstan_proto::topology::Topology;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The first pause after a link broke; doubled each time.
const BACK_OFF_FIRST: Duration = Duration::from_millis(20);
/// The longest.
const BACK_OFF_MAX: Duration = Duration::from_secs(1);
/// A replica that stops reads on for as long as something comes within this.
const DRAIN_PAUSE: Duration = Duration::from_millis(5);
/// But not longer than this altogether: a promotion waits for it.
const DRAIN_MAX: Duration = Duration::from_millis(200);
/// Acknowledgements that nobody has asked for are this far apart: each costs both sides a system call and a wake-up.
const ACK_PAUSE: Duration = Duration::from_millis(1);
/// After so much work without a rest the clients of this worker have their turn.
const WORK_MAX: Duration = Duration::from_millis(1);
/// An acknowledgement that the socket does not take within this is given up, and all later ones.
const ACK_LIMIT: Duration = Duration::from_secs(2);

/// Whom a receiver follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The shard.
    pub shard: ShardId,
    /// Its primary.
    pub primary: NodeId,
    /// Since which promotion.
    pub epoch: ShardEpoch,
}

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// No connection, or it broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The primary ended it.
    #[error("the primary closed the connection")]
    Closed,
    /// Nothing came.
    #[error("nothing heard for {} s", LINK_TIMEOUT.as_secs())]
    Silent,
    /// It serves us not.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// What came is no message.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A frame that is none.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame that cannot follow (I6).
    #[error(transparent)]
    NotNext(NotNext),
    /// A batch that could not be applied as a whole.
    #[error(transparent)]
    Unfinished(Unfinished),
    /// An entry of a copy that this program does not know.
    #[error(transparent)]
    Entry(DecodeError),
    /// Something that has no place here.
    #[error("{0} came out of place")]
    OutOfPlace(&'static str),
    /// The next link asks for a whole copy.
    #[error("this replica cannot be rewound by keys: {0}")]
    NoRewind(&'static str),
    /// A batch of an epoch that this link is not for (I5).
    #[error("{0} is of a newer epoch than this link")]
    NewerEpoch(Position),
    /// This node does not know yet who it is, or how its primary is reached.
    #[error("this node does not know how to reach its primary")]
    Unknown,
    /// It is dialled again when that is done.
    #[error("data that the primary may lack is being set aside")]
    SettingAside,
    /// The process is ending.
    #[error("the node is stopping")]
    Stopping,
}

/// A running receiver.
#[derive(Debug)]
pub struct Receiver {
    target: Target,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Receiver {
    /// Follows the primary of an epoch of a shard from now on.
    #[must_use]
    pub fn start(core: &Arc<Replication>, shard: ShardId, primary: NodeId, epoch: ShardEpoch) -> Self {
        let target = Target { shard, primary, epoch };
        if core.engine.log_is_of(shard) {
            tracing::info!("this node has changed its shard: its replication log starts over");
            core.disk.aside.remember(aside::origin(&core.disk));
            core.engine.log.start_over(Position::default(), Vec::new());
            core.engine.report.set_whole_of(None);
            core.forget_echoes();
        }
        core.engine.log.journal().belongs_to(shard);
        let handed_over = core.engine.report.told().handed_over.map(|over| (over.position, epoch));
        *core.handed_over.lock() = handed_over.filter(|(last, _)| last.epoch.0 + 1 == epoch.0);
        let (stop, stopped) = watch::channel(false);
        let task = core.engine.spawn(run(Arc::clone(core), target, stopped));
        Self { target, stop, task }
    }

    /// Whom it follows.
    #[must_use]
    pub const fn target(&self) -> Target {
        self.target
    }

    /// Ends it. When this returns, everything that had come is in the log and applied, and nothing more will be.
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
    let (mut said, mut pause) = (String::new(), BACK_OFF_FIRST);
    while !*stop.borrow() {
        let began = core.engine.now();
        let address = address(&core, target.primary);
        let ended = match &address {
            None => Err(LinkError::Unknown),
            Some(address) => follow(&core, target, address, &mut stop).await,
        };
        core.link_is_down(core.engine.now());
        match ended {
            Ok(()) => break,
            Err(error) => say_once(&mut said, &error, address.as_deref().unwrap_or("?")),
        }
        if core.engine.now().since(began) > LINK_TIMEOUT {
            (said, pause) = (String::new(), BACK_OFF_FIRST);
        }
        tokio::select! {
            biased;
            () = told(&mut stop) => break,
            _ = async { (tokio::time::sleep(pause).await, core.disk.aside.until_passed().await) } => {}
        }
        pause = (pause * 2).min(BACK_OFF_MAX);
    }
    core.disk.aside.abandon();
}

/// Returns when the receiver is to end.
async fn told(stop: &mut watch::Receiver<bool>) {
    // An error means that nobody is left who could say so.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Where the primary's peer port is. A node that announces no address listens on loopback only.
pub(crate) fn address(core: &Replication, primary: NodeId) -> Option<String> {
    address_in(&core.engine.topology(), primary)
}

pub(super) fn address_in(topology: &Topology, primary: NodeId) -> Option<String> {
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
    })
}

/// One link, until it breaks; `Ok` when it was told to stop, and everything that had come is applied.
async fn follow(
    core: &Arc<Replication>,
    target: Target,
    address: &str,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), LinkError> {
    let hello = hello(core, target).ok_or(LinkError::Unknown)?;
    let hello = Message::Hello(hello).to_bytes()?;
    let secret = core.secret();
    let opening = async {
        let mut stream = transport::dial(&core.engine.env, Service::Peer, &secret, address).await?;
        stream.write_all(&hello).await?;
        stream.flush().await?;
        Ok::<_, io::Error>(stream)
    };
    let stream = tokio::select! {
        biased;
        () = told(stop) => return Ok(()),
        opened = opening => opened?,
    };
    Link::new(core, target, stream).run(stop).await
}

/// What may be acknowledged, and what is synced.
fn on_disk(journal: &Journal) -> (u64, Option<u64>) {
    (journal.gate(), journal.durable())
}

/// An open link.
pub(super) struct Link<'a> {
    core: &'a Arc<Replication>,
    read: ReadHalf<capstan_proto::env::Stream>,
    /// Gone once an acknowledgement could not be sent: what still comes is read to its end all the same.
    acks: Option<WriteHalf<capstan_proto::env::Stream>>,
    inbox: Inbox,
    intake: Intake<'a>,
    moderation: Moderation,
    /// Something came that is not acknowledged.
    owes: bool,
    last_ack: Boot,
    /// How far the disk was then, and what the primary was told is synced.
    on_disk: (u64, Option<u64>),
    told_synced: u64,
    /// The pause between echoes that the primary was asked for.
    told_pause_ms: u64,
    /// Since when it works without a rest.
    works_since: Boot,
}

impl<'a> Link<'a> {
    pub(crate) fn new(
        core: &'a Arc<Replication>,
        target: Target,
        stream: capstan_proto::env::Stream,
    ) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self {
            core,
            read,
            acks: Some(write),
            inbox: Inbox::new(Side::Replica),
            intake: Intake::new(core, target),
            moderation: Moderation::default(),
            owes: false,
            last_ack: Boot::default(),
            on_disk: on_disk(core.engine.log.journal()),
            told_synced: 0,
            told_pause_ms: super::lag::PAUSE_USUAL_MS,
            works_since: core.engine.now(),
        }
    }

    pub(super) async fn run(&mut self, stop: &mut watch::Receiver<bool>) -> Result<(), LinkError> {
        loop {
            let patience = if self.owes { ACK_PAUSE } else { LINK_TIMEOUT };
            let (journal, known) = (self.core.engine.log.journal(), self.on_disk);
            let heeds_disk = journal.is_on() && !self.owes;
            let got = tokio::select! {
                biased;
                () = told(stop) => return self.drain().await,
                got = tokio::time::timeout(patience, self.read()) => got,
                () = journal.until(|journal| (on_disk(journal) != known).then_some(())), if heeds_disk => {
                    self.acknowledge().await?;
                    continue;
                }
            };
            match got {
                Err(_) if self.owes => {}
                Err(_) => return Err(LinkError::Silent),
                Ok(Ok(0)) => return Err(LinkError::Closed),
                Ok(Err(error)) => return Err(error.into()),
                Ok(Ok(read)) => {
                    self.take_in().await?;
                    self.owes = true;
                    let asked = self.intake.take_ask() || self.core.engine.log.in_sync().is_of_strict_shard();
                    let now = self.core.engine.now();
                    let pauses = self.moderation.pauses_after(now, read, asked);
                    if asked || now.since(self.last_ack) >= ACK_PAUSE {
                        self.acknowledge().await?;
                    }
                    if pauses {
                        let _ = tokio::time::timeout(moderation::PAUSE, told(stop)).await;
                    }
                    continue;
                }
            }
            self.acknowledge().await?;
        }
    }

    /// Reads what has come. While nothing has, this task rests.
    async fn read(&mut self) -> io::Result<usize> {
        let mut reading = std::pin::pin!(self.read.read_buf(self.inbox.room()));
        let mut rested = false;
        let read = poll_fn(|context| {
            let read = reading.as_mut().poll(context);
            rested |= read.is_pending();
            read
        });
        let read = read.await;
        if rested {
            self.works_since = self.core.engine.now();
        }
        read
    }

    /// Everything that is complete in what was read. Clients have their turn in between.
    async fn take_in(&mut self) -> Result<(), LinkError> {
        let clock = &self.core.engine.env.clock;
        let mut now = clock.boot();
        while let Some(received) = self.inbox.pop()? {
            self.core.applying_since.store(now.0, Relaxed);
            let taken = self.intake.take(received).await;
            self.core.applying_since.store(0, Relaxed);
            taken?;
            now = clock.boot();
            if now.since(self.works_since) >= WORK_MAX {
                tokio::task::yield_now().await;
                // What clients were answered leaves when a worker rests, and this one may not for as long as more comes.
                flush::depart();
                self.works_since = clock.boot();
            }
        }
        self.core.engine.log.journal().flush(flush::depart);
        if !self.core.disk.pause().is_zero() {
            // Its disk is far behind: the rest waits in the primary's log.
            tokio::time::sleep(self.core.disk.pause()).await;
        }
        self.core.with_link(|link| link.last_io = Some(now));
        Ok(())
    }

    async fn acknowledge(&mut self) -> Result<(), LinkError> {
        (self.owes, self.last_ack) = (false, self.core.engine.now());
        self.on_disk = on_disk(self.core.engine.log.journal());
        let Some(acks) = &mut self.acks else { return Ok(()) };
        let ack = self.intake.ack();
        let synced = self.on_disk.1.unwrap_or(0).min(ack.number);
        let mut ack = Message::Ack(ack).to_bytes()?;
        if synced != self.told_synced && self.core.engine.lanes.tagging().level() > Level::FOURTH {
            self.told_synced = synced;
            ack = [ack, Message::Synced(synced).to_bytes()?].concat().into();
        }
        if self.core.disk.is_sick() && self.core.engine.lanes.tagging().level() > Level::FOURTH {
            ack = [ack, Message::Holds(self.intake.applied()).to_bytes()?].concat().into();
        }
        let pause_ms = self.core.wanted_pause_ms();
        // Not before an answer has settled: a primary that offers a rewind expects nothing but its keys.
        if pause_ms != self.told_pause_ms && self.intake.applied() != 0 {
            self.told_pause_ms = pause_ms;
            ack = [ack, Message::EchoEvery(pause_ms).to_bytes()?].concat().into();
        }
        let reply = self.intake.take_reply().map(|reply| reply.to_bytes()).transpose()?;
        let sending = async {
            acks.write_all(&reply.unwrap_or_default()).await?;
            acks.write_all(&ack).await?;
            acks.flush().await
        };
        if !matches!(tokio::time::timeout(ACK_LIMIT, sending).await, Ok(Ok(()))) {
            // Closing now would throw away what the primary has sent before it went.
            self.acks = None;
        }
        Ok(())
    }

    /// Reported to stop: what has come already, or comes at once, is taken in.
    async fn drain(&mut self) -> Result<(), LinkError> {
        let until = clock_ms(&self.core.engine) + DRAIN_MAX.as_millis() as u64;
        while status::clock_ms(&self.core.engine) < until {
            let Ok(Ok(1..)) = tokio::time::timeout(DRAIN_PAUSE, self.read()).await else { break };
            if let Err(error) = self.take_in().await {
                tracing::warn!(%error, "the last that came of the old primary ends here");
                break;
            }
        }
        // The primary may still count what came last.
        self.acknowledge().await
    }
}
