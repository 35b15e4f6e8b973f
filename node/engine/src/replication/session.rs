//! A primary's session with one replica. It admits the replica, runs a partial sync, rewind or full sync,
//! then leaves new frames to the batcher (`log/follower/`) and tracks acknowledgements.
//!
//! Four loops run concurrently: receiving, sending, echoes and scripts. The session ends when any of them
//! does. A replica that cannot keep up is served from the backlog, which keeps its frames up to its
//! `client-output-buffer-limit` (`log/holds/`). Beyond that it is served from the WAL, or needs a full sync.

use super::lag::{EchoTimer, Echoes};
use super::rewind_primary::{self, Rewind};
use super::scripts::{self, Recipient};
use super::status::SessionPhase;
use super::wire::{Ack, Answer, Hello, Inbox, Message, Received, Refusal, WireError};
use super::{ECHO_INTERVAL, LINK_TIMEOUT, admission};
use crate::engine::awake;
use crate::export::{LogReadError, LogReader};
use crate::log::holds::Hold;
use crate::log::{Follower, FollowerOut};
use crate::replication::Replication;
use crate::view::View;
use crate::view::lease::PrimaryRole;
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::Position;
use capstan_proto::in_sync::Member;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::{Notify, SemaphorePermit};

/// An authenticated peer must send its hello within this time.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a newer cluster state before refusing a replica that knows a newer epoch. A refused
/// replica backs off before it retries. If it is the former primary, that also delays the clients that it has
/// paused.
const NEWER_STATE_WAIT: Duration = Duration::from_millis(500);
/// Interval between checks for a newer cluster state, while a replica that knows a newer epoch waits to be
/// admitted.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long the backlog keeps the frames of a replica whose link has timed out. Redis keeps such a link for
/// as long (`repl-timeout`), so a replica that was suspended needs no full sync.
const SILENT_REPLICA_WAIT: Duration = Duration::from_secs(60);

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the replica closed the connection")]
    Closed,
    #[error("nothing received for {} s", LINK_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the peer did not send its hello message in time")]
    NoHello,
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the peer sent a second hello message")]
    SecondHello,
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("the replica needs a new sync: {0}")]
    Log(#[from] LogReadError),
    #[error("it cannot be rewound by keys: {0}")]
    NoRewind(&'static str),
    #[error("the roles have changed")]
    Ended,
}

/// Serves a replica that has sent its hello, until the connection ends.
pub(crate) async fn serve(
    core: &Arc<Replication>,
    mut read: ReadHalf<Stream>,
    out: FollowerOut,
    mut inbox: Inbox,
    hello: Hello,
    from: SocketAddr,
    permit: Result<SemaphorePermit<'_>, Refusal>,
) -> SessionError {
    let (view, judged) = admit(core, &hello).await;
    let (primary_role, _place) = match (judged, permit) {
        (Ok(primary_role), Ok(place)) => (primary_role, place),
        (Err(refusal), _) | (Ok(_), Err(refusal)) => return refuse(&out, refusal).await,
    };
    let follower = core.engine.log.follow(hello.node, hello.incarnation, out.clone());
    let hold = core.engine.log.hold(Some(hello.node), core.engine.config.output_limits().replica);
    let rewind = match rewind_primary::offer(core, &hello, &out, &mut read, &mut inbox).await {
        Ok(rewind) => rewind,
        Err(error) => return error,
    };
    let session = Session {
        core,
        hello,
        primary_role,
        out,
        follower,
        hold,
        copied: AtomicU64::new(0),
        acked: Notify::new(),
        echo_timer: EchoTimer::default(),
    };
    let (who, position) = (session.hello.node, session.hello.position);
    tracing::info!(replica = %session.name(), %from, position = position.map(tracing::field::display), "a replica has connected");
    let ended = tokio::select! {
        biased;
        ended = session.listen(read, inbox, view) => ended,
        ended = session.send(rewind) => ended,
        ended = session.send_echoes() => ended,
        ended = scripts::send(&core.engine, &session.out, Recipient::Replica) => ended,
    };
    core.remove_session(who);
    core.applying_replicas.lock().remove(&who);
    let Err(ended) = ended;
    tracing::info!(replica = %session.name(), %ended, "a replica has disconnected");
    if matches!(ended, SessionError::TimedOut) {
        session.hold.keep_until(core.engine.now().after(SILENT_REPLICA_WAIT));
    } else if matches!(ended, SessionError::Log(LogReadError::FellBehind { .. })) {
        core.output_limit_disconnects.fetch_add(1, Relaxed);
    }
    ended
}

/// Checks a replica against the current view. If the replica knows a newer epoch, waits briefly for the view
/// to catch up.
async fn admit(core: &Replication, hello: &Hello) -> (Arc<View>, Result<PrimaryRole, Refusal>) {
    let until = core.engine.now().after(NEWER_STATE_WAIT);
    loop {
        let view = core.engine.view_snapshot();
        let judged = admission::admit(hello, &view);
        if judged.is_ok() || !admission::knows_newer_epoch(hello, &view) || core.engine.now() >= until {
            return (view, judged);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The result of a loop that ends only with an error.
type Endless = Result<!, SessionError>;

async fn refuse(out: &FollowerOut, refusal: Refusal) -> SessionError {
    match Message::Answer(Answer::Refused(refusal)).to_bytes() {
        Ok(bytes) => match awake::timeout(HELLO_TIMEOUT, out.send(bytes)).await {
            Ok(Ok(())) => refusal.into(),
            Ok(Err(error)) => error.into(),
            Err(_) => SessionError::TimedOut,
        },
        Err(error) => error.into(),
    }
}

pub(super) struct Session<'a> {
    pub(super) core: &'a Arc<Replication>,
    pub(super) hello: Hello,
    primary_role: PrimaryRole,
    pub(super) out: FollowerOut,
    pub(super) follower: Follower,
    /// Keeps the frames that the replica still needs in the backlog.
    pub(super) hold: Hold,
    /// Bytes of pieces that the replica has applied.
    pub(super) copied: AtomicU64,
    /// Notified on each acknowledgement.
    pub(super) acked: Notify,
    echo_timer: EchoTimer,
}

impl Session<'_> {
    /// Returns the replica's name for log messages.
    pub(super) fn name(&self) -> String {
        self.core.engine.topology().node_name(self.hello.node)
    }

    /// Processes the replica's acknowledgements. Fails once the view no longer shows the peer as this
    /// primary's replica in the same epoch (I5), or the connection ends.
    async fn listen(&self, mut read: ReadHalf<Stream>, mut inbox: Inbox, mut view: Arc<View>) -> Endless {
        let mut previous: Option<(Ack, BootInstant)> = None;
        loop {
            let mut newest = None;
            while let Some(received) = inbox.pop()? {
                match received {
                    Received::Message(Message::Ack(ack)) => newest = Some(ack),
                    Received::Message(Message::Synced(number)) => self.follower.synced(number),
                    Received::Message(Message::Applied(number)) => {
                        self.follower.applied(number);
                        self.hold.advance(number);
                    }
                    Received::Message(Message::EchoEvery(pause_ms)) => self.echo_timer.set(pause_ms),
                    Received::Message(_) | Received::Frame(_) => return Err(SessionError::SecondHello),
                }
            }
            if let Some(ack) = newest {
                self.check(&mut view)?;
                let now = self.core.engine.now();
                // Only a replica that is still applying a frame sends the same clock reading again after so
                // long. That shows that it is alive, but must not make its lag look shorter.
                if previous.is_some_and(|(before, at)| before == ack && now.since(at) >= ECHO_INTERVAL / 2) {
                    self.core.applying_replicas.lock().insert(self.hello.node, now);
                } else {
                    previous = Some((ack, now));
                    self.record_ack(ack);
                }
            }
            match awake::timeout(LINK_TIMEOUT, read.read_buf(inbox.buffer_mut())).await {
                Err(_) => return Err(SessionError::TimedOut),
                Ok(Ok(0)) => return Err(SessionError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
    }

    fn check(&self, view: &mut Arc<View>) -> Result<(), SessionError> {
        let present = self.core.engine.view();
        if !Arc::ptr_eq(&present, view) {
            if !admission::is_still_admitted(&self.hello, self.primary_role, &present) {
                return Err(SessionError::Ended);
            }
            *view = Arc::clone(&present);
        }
        if self.follower.has_ended() { Err(SessionError::Ended) } else { Ok(()) }
    }

    fn record_ack(&self, ack: Ack) {
        let (log, member) =
            (&self.core.engine.log, Member { node: self.hello.node, incarnation: self.hello.incarnation });
        // Release the replies that waited for this acknowledgement first, so that they have been sent when
        // `acked` wakes a planned failover.
        if log.record_in_sync_ack(self.primary_role.epoch, member, ack.number) {
            self.core.engine.releases.release(&self.core.engine, log.sent());
        }
        self.follower.acked(ack.number, ack.clock_ms);
        // A replica acknowledges no batch until its full sync has ended and is on its disk.
        self.hold.advance(if ack.number == 0 { self.follower.sent() } else { ack.number });
        self.copied.store(ack.copied, Relaxed);
        self.acked.notify_one();
    }

    /// Brings the replica up to date and then streams the log, until an error occurs.
    async fn send(&self, rewind: Option<Rewind>) -> Endless {
        let resumable = if rewind.is_none() { self.resumable().await } else { None };
        let mut position = match (rewind, resumable) {
            (Some(rewind), _) => {
                self.core.set_session_phase(self.hello.node, SessionPhase::Following);
                self.core.partial_syncs.fetch_add(1, Relaxed);
                self.rewind(rewind).await?
            }
            (None, Some(position)) => {
                self.core.set_session_phase(self.hello.node, SessionPhase::Following);
                self.core.partial_syncs.fetch_add(1, Relaxed);
                self.hold.advance(position.batch.0);
                let level = self.core.engine.log.last();
                self.out.send(Message::Answer(Answer::Continue { level }).to_bytes()?).await?;
                position
            }
            (None, None) => {
                self.core.set_session_phase(self.hello.node, SessionPhase::Copying);
                let position = self.full_sync().await?;
                self.core.set_session_phase(self.hello.node, SessionPhase::Following);
                position
            }
        };
        loop {
            position = self.catch_up(position).await?;
            // After an error, the next `catch_up` reads the WAL or reports that error.
            if self.follower.start_streaming(position) != Ok(true) {
                continue;
            }
            while self.follower.is_streaming() {
                self.out.flush().await?;
                self.follower.changed().await;
            }
            if self.follower.has_ended() {
                return Err(SessionError::Ended);
            }
            // The replica's socket queue is full. Flush it, then catch up from the backlog.
            self.out.flush().await?;
            let batch = self.follower.queued_up_to();
            position = Position { epoch: self.primary_role.epoch, batch };
        }
    }

    /// Returns the position for a partial sync, if the replica's log is a prefix of this node's and the
    /// backlog or the WAL has the rest (I6, rule `rewind-diverged-log`).
    async fn resumable(&self) -> Option<Position> {
        let (log, position) = (&self.core.engine.log, self.hello.position?);
        let available = match log.continues(position) {
            true => LogReader::check_readable(&self.core.disk, position).await,
            false => Err(LogReadError::Diverged(position)),
        };
        let Err(reason) = available else { return Some(position) };
        self.core.partial_syncs_refused.fetch_add(1, Relaxed);
        tracing::info!(replica = %self.name(), theirs = %position, ours = %log.last(), %reason, "partial sync is not possible");
        None
    }

    /// Sends periodic echoes. They keep the link alive and, while the lease is valid, return a reading of the
    /// replica's clock to it.
    async fn send_echoes(&self) -> Endless {
        let mut echoes = Echoes::default();
        loop {
            self.echo_timer.due().await;
            let clock_ms = echoes.next(&self.core.engine, &self.follower);
            self.out.send(Message::Echo { clock_ms }.to_bytes()?).await?;
        }
    }
}
