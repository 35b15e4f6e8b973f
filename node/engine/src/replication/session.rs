//! A primary's session with one replica. It admits the replica, runs a partial sync, rewind or full sync,
//! then leaves new frames to the batcher (`log/follower/`) and tracks acknowledgements.
//!
//! Four loops run concurrently: receiving, sending, echoes and scripts. The session ends when any of them
//! does. A replica costs at most the memory of its socket's queue (`QUEUE_MAX`). A replica that cannot keep
//! up is served from the backlog, and one that falls out of the backlog needs a full sync.

use super::fork::{self, Rewind};
use super::lag::{Echoes, Pace};
use super::scripts::{self, Recipient};
use super::status::Serving;
use super::wire::{Ack, Answer, Hello, Inbox, Message, Received, Refusal, WireError};
use super::{LINK_TIMEOUT, admission};
use crate::log::{Follower, FollowerOut, Gone};
use crate::replication::Replication;
use crate::view::View;
use crate::view::lease::Lead;
use capstan_proto::env::Stream;
use capstan_proto::ids::Position;
use capstan_proto::in_sync::Member;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::{Notify, SemaphorePermit};

/// An authenticated peer must send its hello within this time.
pub(crate) const HELLO_LIMIT: Duration = Duration::from_secs(5);
/// How long to wait for a newer cluster state before refusing a replica that knows a newer epoch. A refusal
/// makes the replica back off, which also delays the clients that its old role has paused.
const NEWS_LIMIT: Duration = Duration::from_millis(500);
/// Interval between checks for that newer state.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// Bytes of frames that are read from the backlog at a time while a replica catches up.
pub(super) const PORTION: usize = 1 << 20;

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the replica closed the connection")]
    Closed,
    #[error("nothing received for {} s", LINK_TIMEOUT.as_secs())]
    Silent,
    #[error("no hello in time")]
    NoHello,
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("a second hello")]
    SecondHello,
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("it fell out of the log: {0}")]
    Gone(#[from] Gone),
    #[error("it cannot be rewound by keys: {0}")]
    NoRewind(&'static str),
    #[error("the roles have changed")]
    Ended,
}

/// Serves a replica that has sent its hello, until the connection ends.
pub(crate) async fn serve(
    core: &Arc<Replication>,
    (mut read, out, mut inbox): (ReadHalf<Stream>, FollowerOut, Inbox),
    (hello, from): (Hello, SocketAddr),
    place: Result<SemaphorePermit<'_>, Refusal>,
) -> SessionError {
    let (view, judged) = judge(core, &hello).await;
    let (lead, _place) = match (judged, place) {
        (Ok(lead), Ok(place)) => (lead, place),
        (Err(refusal), _) | (Ok(_), Err(refusal)) => return refuse(&out, refusal).await,
    };
    let follower = core.engine.log.follow(hello.node, hello.incarnation, out.clone());
    let rewind = match fork::offer(core, &hello, &out, (&mut read, &mut inbox)).await {
        Ok(rewind) => rewind,
        Err(error) => return error,
    };
    let session = Session {
        core,
        hello,
        lead,
        out,
        follower,
        copied: AtomicU64::new(0),
        heard: Notify::new(),
        pace: Pace::default(),
    };
    let (who, position) = (session.hello.node, session.hello.position);
    tracing::info!(replica = %session.name(), %from, position = position.map(tracing::field::display), "a replica has connected");
    let ended = tokio::select! {
        biased;
        ended = session.listen(read, inbox, view) => ended,
        ended = session.send(rewind) => ended,
        ended = session.show_life() => ended,
        ended = scripts::send(&core.engine, &session.out, Recipient::Replica) => ended,
    };
    core.serves_no_more(who);
    let Err(ended) = ended;
    tracing::info!(replica = %session.name(), %ended, "a replica has disconnected");
    ended
}

/// Checks a replica against the current view. If the replica knows a newer epoch, waits briefly for the view
/// to catch up.
async fn judge(core: &Replication, hello: &Hello) -> (Arc<View>, Result<Lead, Refusal>) {
    let until = core.engine.now().after(NEWS_LIMIT);
    loop {
        let view = core.engine.view_snapshot();
        let judged = admission::judge(hello, &view);
        if judged.is_ok() || !admission::is_ahead(hello, &view) || core.engine.now() >= until {
            return (view, judged);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The result of a loop that ends only with an error.
type Endless = Result<Infallible, SessionError>;

async fn refuse(out: &FollowerOut, refusal: Refusal) -> SessionError {
    match Message::Answer(Answer::Refused(refusal)).to_bytes() {
        Ok(bytes) => match tokio::time::timeout(HELLO_LIMIT, out.send(bytes)).await {
            Ok(Ok(())) => refusal.into(),
            Ok(Err(error)) => error.into(),
            Err(_) => SessionError::Silent,
        },
        Err(error) => error.into(),
    }
}

pub(super) struct Session<'a> {
    pub(super) core: &'a Arc<Replication>,
    pub(super) hello: Hello,
    lead: Lead,
    pub(super) out: FollowerOut,
    pub(super) follower: Follower,
    /// Bytes of pieces that the replica has applied.
    pub(super) copied: AtomicU64,
    /// Notified on each acknowledgement.
    pub(super) heard: Notify,
    pace: Pace,
}

impl Session<'_> {
    /// Returns the replica's name for log messages.
    pub(super) fn name(&self) -> String {
        self.core.engine.topology().node_name(self.hello.node)
    }

    /// Processes acknowledgements for as long as the peer is still a valid replica (I5).
    async fn listen(&self, mut read: ReadHalf<Stream>, mut inbox: Inbox, mut view: Arc<View>) -> Endless {
        loop {
            let mut newest = None;
            while let Some(received) = inbox.pop()? {
                match received {
                    Received::Message(Message::Ack(ack)) => newest = Some(ack),
                    Received::Message(Message::Synced(number)) => self.follower.synced(number),
                    Received::Message(Message::Holds(number)) => self.follower.holds(number),
                    Received::Message(Message::EchoEvery(pause_ms)) => self.pace.set(pause_ms),
                    Received::Message(_) | Received::Frame(_) => return Err(SessionError::SecondHello),
                }
            }
            if let Some(ack) = newest {
                self.check(&mut view)?;
                self.count(ack);
            }
            match tokio::time::timeout(LINK_TIMEOUT, read.read_buf(inbox.room())).await {
                Err(_) => return Err(SessionError::Silent),
                Ok(Ok(0)) => return Err(SessionError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
    }

    fn check(&self, view: &mut Arc<View>) -> Result<(), SessionError> {
        let present = self.core.engine.view();
        if !Arc::ptr_eq(&present, view) {
            if !admission::still_holds(&self.hello, self.lead, &present) {
                return Err(SessionError::Ended);
            }
            *view = Arc::clone(&present);
        }
        if self.follower.has_ended() { Err(SessionError::Ended) } else { Ok(()) }
    }

    fn count(&self, ack: Ack) {
        let (log, member) =
            (&self.core.engine.log, Member { node: self.hello.node, incarnation: self.hello.incarnation });
        // Release replies first, so that they are gone when `acked` wakes a planned failover.
        if log.count_in_sync(self.lead.epoch, member, ack.number) {
            self.core.engine.releases.release(&self.core.engine, log.sent());
        }
        self.follower.acked(ack.number, ack.clock_ms);
        self.copied.store(ack.copied, Relaxed);
        self.heard.notify_one();
    }

    /// Brings the replica up to date and then streams the log, until an error occurs.
    async fn send(&self, rewind: Option<Rewind>) -> Endless {
        let mut position = match rewind.ok_or_else(|| self.resumable()) {
            Ok(rewind) => {
                self.core.serves(self.hello.node, Serving::Following);
                self.core.continued.fetch_add(1, Relaxed);
                self.rewind(rewind).await?
            }
            Err(Some(position)) => {
                self.core.serves(self.hello.node, Serving::Following);
                self.core.continued.fetch_add(1, Relaxed);
                let level = self.core.engine.log.last();
                self.out.send(Message::Answer(Answer::Continue { level }).to_bytes()?).await?;
                position
            }
            Err(None) => {
                self.core.serves(self.hello.node, Serving::Copying);
                let position = self.copy().await?;
                self.core.serves(self.hello.node, Serving::Following);
                position
            }
        };
        loop {
            position = self.catch_up(position).await?;
            if !self.follower.level_from(position)? {
                continue;
            }
            while self.follower.is_level() {
                self.out.flush().await?;
                self.follower.changed().await;
            }
            if self.follower.has_ended() {
                return Err(SessionError::Ended);
            }
            // The replica's socket queue is full. Flush it, then catch up from the backlog.
            self.out.flush().await?;
            let batch = self.follower.queued_up_to();
            position = Position { epoch: self.lead.epoch, batch };
        }
    }

    /// Returns the position for a partial sync, if the replica's log is a prefix of this node's and the
    /// backlog has the rest (I6, rule `rewind-diverged-log`).
    fn resumable(&self) -> Option<Position> {
        let (log, position) = (&self.core.engine.log, self.hello.position?);
        if log.continues(position) && log.read_after(position, 0).is_ok() {
            return Some(position);
        }
        self.core.refused_positions.fetch_add(1, Relaxed);
        tracing::info!(
            replica = %self.name(),
            theirs = %position,
            ours = %log.last(),
            "partial sync is not possible: the replica's log has diverged or is too far behind"
        );
        None
    }

    /// Sends all frames after `position`, and returns the position of the last one.
    pub(super) async fn catch_up(&self, mut position: Position) -> Result<Position, SessionError> {
        loop {
            if self.follower.has_ended() {
                return Err(SessionError::Ended);
            }
            let frames = self.core.engine.log.read_after(position, PORTION)?;
            if frames.is_empty() {
                return Ok(position);
            }
            for frame in &frames {
                self.out.send_frame(frame).await?;
                position = frame.position();
            }
        }
    }

    /// Sends periodic echoes. They keep the link alive and, while the lease is valid, return the replica's
    /// clock.
    async fn show_life(&self) -> Endless {
        let mut echoes = Echoes::default();
        loop {
            self.pace.due().await;
            let clock_ms = echoes.next(&self.core.engine, &self.follower);
            self.out.send(Message::Echo { clock_ms }.to_bytes()?).await?;
        }
    }
}
