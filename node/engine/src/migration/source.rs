//! The source side of a migration: copies the slots while serving them, relays new writes to them, and stops
//! serving them when the target has nearly caught up.
//!
//! A session runs four loops concurrently, and ends when any of them does: reading acknowledgements, sending
//! scripts, sending data, and sending keepalives. A target costs at most one window of effects in memory.
//! Once the source has stopped serving the slots, only the cluster state decides who serves them (rule
//! `commit-ends-attempt`). No error here resumes them, and no other connection can fetch them in the same
//! attempt.

use super::admission;
use super::pressure::{RoundVerdict, Rounds, WRITE_DELAY_MAX};
use crate::bookmarks::origins;
use crate::config::Key;
use crate::engine::awake::{self, AwakeClock};
use crate::engine::lane_lock::with_lane;
use crate::engine::slot_handoff;
use crate::export::pieces::put_mark;
use crate::export::relay::FINAL_MARKER;
use crate::export::{LogReadError, LogReader, SlotExport, yield_to_clients};
use crate::log::{FollowerOut, FrameError};
use crate::migration::Migrations;
use crate::replication::scripts::{self, Recipient};
use crate::replication::wire::migration::{MigrationMessage, MigrationRequest, Refusal};
use crate::replication::wire::{Inbox, Message, Received, WireError};
use crate::replication::{COPY_WINDOW_BYTES, ECHO_INTERVAL, LINK_TIMEOUT};
use crate::view::lease::{LeaseSource, PrimaryRole};
use capstan_node_store::Access;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::Stream;
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::settings::{MIGRATION_RATE, MIGRATIONS_PER_NODE};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::sync::Notify;

/// How long the source waits for a newer cluster state before it refuses a target's request. The target may
/// have learned of the migration first.
const ADMISSION_WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often a source without a grant relays new writes, and checks whether it has one again.
const GRANT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often clients' new writes are relayed to the target while the copy sleeps to obey `migration-rate`.
const FOLLOW_EVERY: Duration = Duration::from_millis(10);
/// The source disconnects a target that confirms no data for this long, because the connection counts against
/// `migrations-per-node` and may be slowing down writers.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Effects are sent once this many bytes have accumulated.
const PART_BYTES: usize = 64 * 1024;

/// Why the source's connection to a migration's target ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the target closed the connection")]
    Closed,
    #[error("nothing heard for {} s", LINK_TIMEOUT.as_secs())]
    Timeout,
    #[error("the target has confirmed nothing for {} s", STALL_MAX.as_secs())]
    Stalled,
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("unexpected message")]
    UnexpectedMessage,
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    #[error("the log cannot be continued: {0}")]
    Gone(#[from] LogReadError),
    #[error("the log cannot be read: {0}")]
    Log(#[from] FrameError),
    #[error("the migration is over, or a role has changed")]
    Over,
}

/// Serves one target's connection, and returns why it ended.
pub(crate) async fn serve(
    core: &Arc<Migrations>,
    read: ReadHalf<Stream>,
    out: FollowerOut,
    inbox: Inbox,
    request: MigrationRequest,
) -> SourceError {
    let (primary_role, migration) = match admit(core, &request).await {
        Ok(judged) => judged,
        Err(refusal) => return refuse(&out, refusal).await,
    };
    let most = core.engine.topology().setting_number(MIGRATIONS_PER_NODE);
    let Some(_turn) = core.limits.outgoing.try_acquire(most) else {
        return refuse(&out, Refusal::Full).await;
    };
    let slots = Arc::new(SlotSet::of(&migration.slots));
    let lanes: BTreeSet<usize> = slots.slots().map(|slot| core.engine.lanes.of(slot)).collect();
    let (taken, heard, has_let_go) = Default::default();
    let session = Session {
        core,
        request,
        primary_role,
        migration,
        slots,
        lanes,
        out,
        confirmed_bytes: taken,
        ack_received: heard,
        has_paused: has_let_go,
    };
    let id = session.migration.id;
    let name = core.engine.topology().migration_name(id);
    tracing::info!(migration = name, target = %core.engine.topology().node_name(session.request.node), "migrating slots to another shard");
    let ended = tokio::select! {
        biased;
        ended = session.listen(read, inbox) => ended,
        ended = scripts::send(&core.engine, &session.out, Recipient::Target) => ended,
        ended = session.send_all() => ended,
        ended = session.send_keepalives() => ended,
    };
    core.pressure.set(id, &session.slots, Duration::ZERO);
    // If the connection was lost while the slots are paused, report the migration as broken. Not below
    // feature level 4, where a target closes the connection once it has everything.
    if session.has_paused.load(Relaxed)
        && core.engine.slot_handoff.is_paused(id, primary_role)
        && core.engine.topology().level >= Level::BROKEN_MIGRATIONS
    {
        core.engine.report.set_broken(id, primary_role);
    }
    let Err(ended) = ended;
    tracing::info!(migration = name, %ended, "the target of a migration has disconnected");
    ended
}

/// Validates a target's request, waiting briefly for a newer cluster state before refusing it.
async fn admit(core: &Migrations, request: &MigrationRequest) -> Result<(PrimaryRole, Migration), Refusal> {
    let until = core.engine.now().after(ADMISSION_WAIT);
    loop {
        let judged = admission::admit(request, &core.engine.view());
        match judged {
            Ok((primary_role, _)) if core.engine.slot_handoff.is_paused(request.id(), primary_role) => {
                return Err(Refusal::LetGo);
            }
            Ok(judged) => return Ok(judged),
            Err(refusal) if core.engine.now() >= until => return Err(refusal),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Sends a refusal to the target.
pub(crate) async fn refuse(out: &FollowerOut, refusal: Refusal) -> SourceError {
    let told = async {
        let refused = Message::Migration(MigrationMessage::Refused(refusal)).to_bytes()?;
        Ok::<_, SourceError>(out.send(refused).await?)
    };
    match awake::timeout(LINK_TIMEOUT, told).await {
        Ok(Ok(())) => refusal.into(),
        Ok(Err(error)) => error,
        Err(_) => SourceError::Timeout,
    }
}

/// The result of a loop that ends only with an error.
type Endless = Result<!, SourceError>;

struct Session<'a> {
    core: &'a Arc<Migrations>,
    request: MigrationRequest,
    primary_role: PrimaryRole,
    migration: Migration,
    slots: Arc<SlotSet>,
    /// The lanes that contain `slots`.
    lanes: BTreeSet<usize>,
    out: FollowerOut,
    /// Bytes of effects that the target has confirmed as safely stored.
    confirmed_bytes: AtomicU64,
    ack_received: Notify,
    /// Whether the slots were paused for this connection's copy, to send the last effects.
    has_paused: AtomicBool,
}

/// The progress of sending.
struct SendProgress<'a> {
    /// The effects of the frames that have been read were sent, or are in `ready`.
    log: LogReader,
    export: SlotExport<'a>,
    /// Effects that are still to be sent.
    ready: Vec<u8>,
    /// Bytes that were sent.
    sent: u64,
    rounds: Rounds,
    write_delay: Duration,
}

impl Session<'_> {
    async fn listen(&self, mut read: ReadHalf<Stream>, mut inbox: Inbox) -> Endless {
        loop {
            while let Some(received) = inbox.pop()? {
                let Received::Message(Message::Migration(MigrationMessage::Taken { bytes })) = received
                else {
                    return Err(SourceError::UnexpectedMessage);
                };
                self.confirmed_bytes.fetch_max(bytes, Relaxed);
                self.ack_received.notify_one();
            }
            match awake::timeout(LINK_TIMEOUT, read.read_buf(inbox.buffer_mut())).await {
                Err(_) => return Err(SourceError::Timeout),
                Ok(Ok(0)) => return Err(SourceError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
    }

    /// Sends keepalives for as long as the migration and both primaries are unchanged.
    async fn send_keepalives(&self) -> Endless {
        loop {
            tokio::time::sleep(ECHO_INTERVAL).await;
            let judged = admission::admit(&self.request, &self.core.engine.view());
            match judged {
                Ok((primary_role, _)) if primary_role == self.primary_role => {
                    self.send_message(MigrationMessage::Keepalive).await?
                }
                Ok(_) | Err(_) => return Err(SourceError::Over),
            }
        }
    }

    async fn send_message(&self, message: MigrationMessage) -> Result<(), SourceError> {
        Ok(self.out.send(Message::Migration(message).to_bytes()?).await?)
    }

    /// Sends all data, from the first key to the end marker.
    async fn send_all(&self) -> Endless {
        let (mut keys, mut bytes) = (0, 0);
        for lane in &self.lanes {
            let held = with_lane(&self.core.engine.lanes, *lane, |lane| {
                let moving = lane.slots().filter(|(slot, _)| self.slots.has(*slot));
                moving.fold((0, 0), |sum, (_, table)| (sum.0 + table.len(), sum.1 + table.occupied()))
            });
            let held = held.await;
            (keys, bytes) = (keys + held.0 as u64, bytes + held.1 as u64);
        }
        let has_level = self.core.engine.topology().level >= Level::MIGRATED_INDEX_SIZE;
        let index_bytes =
            if has_level { super::room::estimate_indexes(&self.core.engine, &self.slots).await } else { 0 };
        let saved_bytes = super::room::estimate_saving(&self.core.engine, &self.slots).await;
        self.send_message(MigrationMessage::Begin { keys, bytes, index_bytes, saved_bytes }).await?;
        let mut course = SendProgress {
            log: LogReader::once_logged(&self.core.replication.disk).await,
            export: SlotExport::begin(&self.core.engine, Arc::clone(&self.slots)),
            ready: Vec::new(),
            sent: 0,
            rounds: Rounds::default(),
            write_delay: Duration::ZERO,
        };
        self.copy(&mut course).await?;
        self.catch_up_and_pause(&mut course).await?;
        self.hand_off(&mut course).await?;
        drop(course);
        std::future::pending().await
    }

    async fn copy(&self, course: &mut SendProgress<'_>) -> Result<(), SourceError> {
        while let Some(bytes) = course.export.take_piece().await {
            self.follow(course, |course| !course.export.relay.is_waiting()).await?;
            self.throttle(course, bytes).await?;
            yield_to_clients().await;
        }
        Ok(())
    }

    /// Waits as long as `migration-rate` requires after copying a piece of `bytes`. Clients' writes are
    /// relayed meanwhile, and do not count against the rate; otherwise a migration with a low rate might
    /// never finish.
    async fn throttle(&self, course: &mut SendProgress<'_>, mut bytes: usize) -> Result<(), SourceError> {
        loop {
            let (rate, now) =
                (self.core.engine.topology().setting_number(MIGRATION_RATE), self.core.engine.now());
            let wait =
                self.core.limits.throttle.lock().record_and_delay(std::mem::take(&mut bytes), rate, now);
            if wait.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(wait.min(FOLLOW_EVERY)).await;
            self.catch_up(course).await?;
        }
    }

    /// Relays the log up to its current end.
    async fn catch_up(&self, course: &mut SendProgress<'_>) -> Result<(), SourceError> {
        let end = self.core.engine.log.last();
        self.follow(course, |course| course.log.position() >= end).await
    }

    /// Relays the log until `enough` returns `true`.
    async fn follow(
        &self,
        course: &mut SendProgress<'_>,
        enough: impl Fn(&SendProgress<'_>) -> bool,
    ) -> Result<(), SourceError> {
        while !enough(course) {
            course.log.until_more().await;
            for frame in course.log.read().await? {
                course.export.relay.frame(&frame, &mut course.ready)?;
                if course.ready.len() >= PART_BYTES {
                    self.send(course).await?;
                }
            }
            self.update_pressure(course);
            if !enough(course) {
                yield_to_clients().await;
            }
        }
        self.send(course).await
    }

    /// Sends the buffered effects, and waits while more than `COPY_WINDOW_BYTES` are unconfirmed by the
    /// target.
    async fn send(&self, course: &mut SendProgress<'_>) -> Result<(), SourceError> {
        if course.ready.is_empty() {
            return Ok(());
        }
        let (keys, effects) = (course.export.relay.keys(), std::mem::take(&mut course.ready));
        course.sent += effects.len() as u64;
        self.send_message(MigrationMessage::Part { keys, effects: effects.into() }).await?;
        self.until_confirmed(course, course.sent.saturating_sub(COPY_WINDOW_BYTES)).await
    }

    async fn until_confirmed(&self, course: &mut SendProgress<'_>, bytes: u64) -> Result<(), SourceError> {
        let clock = &self.core.engine.env.clock;
        let (mut taken, mut since) = (self.confirmed_bytes.load(Relaxed), clock.boot());
        // The target reports several times per `ECHO_INTERVAL`, also without progress.
        let mut reports = AwakeClock::new(ECHO_INTERVAL, since);
        while taken < bytes {
            self.update_pressure(course);
            self.ack_received.notified().await;
            reports.tick(clock.boot());
            if taken < self.confirmed_bytes.load(Relaxed) {
                (taken, since) = (self.confirmed_bytes.load(Relaxed), clock.boot());
            } else if reports.elapsed(since) > STALL_MAX {
                return Err(SourceError::Stalled);
            }
        }
        Ok(())
    }

    /// Sets the delay imposed on writes to the migrating slots: the one that the catch-up rounds have
    /// reached, or the maximum if batches that are still to be relayed risk being dropped from the backlog.
    fn update_pressure(&self, course: &mut SendProgress<'_>) {
        let log = &self.core.engine.log;
        let ((first, bytes), last) = (log.backlog(), log.last().batch.0);
        let (behind, held) = (last.saturating_sub(course.log.position().batch.0), last.saturating_sub(first));
        let is_full = bytes as u64 > self.core.engine.config.size(Key::ReplBacklogSize) / 2;
        let write_delay =
            if is_full && behind > held / 2 { WRITE_DELAY_MAX } else { course.rounds.write_delay() };
        if course.write_delay != write_delay {
            course.write_delay = write_delay;
            self.core.pressure.set(self.migration.id, &self.slots, write_delay);
        }
    }

    /// Relays new writes in rounds, each waiting for the target's confirmation, until a round is short
    /// enough. Then pauses the slots. Only a commit ends that pause, so it does not begin without a grant.
    async fn catch_up_and_pause(&self, course: &mut SendProgress<'_>) -> Result<(), SourceError> {
        let clock = &self.core.engine.env.clock;
        let has_grant = || self.core.engine.serving.source(clock.boot()) == Some(LeaseSource::Grant);
        loop {
            let (began, sent) = (clock.boot(), course.sent);
            self.catch_up(course).await?;
            self.until_confirmed(course, course.sent).await?;
            let took = clock.boot().since(began);
            match course.rounds.took(took, course.sent - sent) {
                RoundVerdict::CaughtUp if !has_grant() => tokio::time::sleep(GRANT_POLL_INTERVAL).await,
                RoundVerdict::CaughtUp
                    if self.core.engine.pause_for_migration(&self.migration, self.primary_role) =>
                {
                    return Ok(());
                }
                RoundVerdict::CaughtUp => tokio::time::sleep(POLL_INTERVAL).await,
                RoundVerdict::Again(_) => {
                    tracing::debug!(took_ms = took.as_millis() as u64, "the target has not caught up yet")
                }
            }
            self.update_pressure(course);
        }
    }

    /// Stops serving the slots, and sends their last effects and the end marker.
    async fn hand_off(&self, course: &mut SendProgress<'_>) -> Result<(), SourceError> {
        self.has_paused.store(true, Relaxed);
        // Stop delaying writers: they are paused now, and will be redirected.
        course.rounds = Rounds::default();
        // Use a separate task, which survives a failure of this connection. The meta group can end the pause
        // only after `settle` has confirmed that the slots are no longer served.
        let (core, lanes, slots) = (Arc::clone(self.core), self.lanes.clone(), Arc::clone(&self.slots));
        let settling = settle(core, self.primary_role, self.migration.id, lanes, slots, course.export.id);
        let settled = self.core.engine.spawn(settling).await;
        if !settled.unwrap_or(false) {
            return Err(SourceError::Over);
        }
        self.follow(course, |course| course.export.relay.ended() == self.lanes.len()).await?;
        for record in origins::export(&self.core.engine, &self.slots).await {
            self.send_message(MigrationMessage::Origin(record.into())).await?;
        }
        self.send_message(MigrationMessage::End { bytes: course.sent }).await
    }
}

/// Confirms to the meta group that the paused slots are no longer served. First it locks each of their lanes
/// once, so that running commands finish, and logs a final marker there. Returns `false` if the slots are
/// still served, because this node's role has just changed.
async fn settle(
    core: Arc<Migrations>,
    primary_role: PrimaryRole,
    id: MigrationId,
    lanes: BTreeSet<usize>,
    slots: Arc<SlotSet>,
    copy: u64,
) -> bool {
    let mut keys = 0;
    for lane in lanes {
        let ended = with_lane(&core.engine.lanes, lane, |lane| {
            let moving = lane.slots().filter(|(slot, _)| slots.has(*slot));
            let keys = moving.map(|(_, table)| {
                (!matches!(table.access(), Access::Mine | Access::Following)).then_some(table.len())
            });
            let keys = keys.sum::<Option<usize>>();
            put_mark(lane, (copy, FINAL_MARKER));
            keys
        });
        let Some(ended) = ended.await else {
            slot_handoff::cancel_pause(&core.engine, primary_role, id);
            return false;
        };
        keys += ended as u64;
    }
    slot_handoff::confirm_stopped(&core.engine, primary_role, (id, keys));
    true
}
