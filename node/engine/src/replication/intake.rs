//! Processes what a replica receives from its primary: logs it, applies it, and computes the acknowledgement.
//!
//! A frame is appended to this node's log, which requires the next batch number and no older epoch (I6), and
//! is then applied. During a full sync it goes to the shadow instead (`full_sync_replica.rs`). A frame from a
//! newer epoch than the link's is refused (I5). If an entry cannot be applied, the data no longer matches any
//! log position, and the next link asks for a full sync.

use super::full_sync_replica::IncomingFullSync;
use super::receiver::{LinkError, Target};
use super::rewind_replica::Rewinding;
use super::wire::{Ack, Answer, Fork, Message, Received};
use super::{HUGE_FRAME_BYTES, apply, replaced};
use crate::engine::offload::Offload;
use crate::persistence::aside::{self, Loss};
use crate::persistence::{CheckpointPause, dump};
use crate::replication::Replication;
use crate::view::report::SyncedWith;
use capstan_node_store::frame::{Frame, Kind};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Position;
use capstan_proto::settings::HOLD_LIMIT;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A replica reports that it is in sync only when it lags by no more than this. After catching up for a long time,
/// it may still lack much that was written meanwhile, and a rolling restart must not stop its primary yet.
const IN_SYNC_LAG_MAX: Duration = Duration::from_secs(2);
/// A replica that was in sync is far behind once batches have been arriving too late for this long. One late batch proves
/// nothing, because the measured lag also grows while the primary has no lease.
const FAR_BEHIND_AFTER: Duration = Duration::from_secs(2);

/// The phase of the link.
enum State {
    /// The primary has not answered yet.
    AwaitingAnswer,
    /// Frames are appended to the log and applied. The replica is in sync for this epoch once its log reaches
    /// `synced_at`. After the replica has reported that it is in sync, `synced_at` is `None`.
    Following { synced_at: Option<Position> },
    /// A full sync is running, and frames go to its shadow.
    Copying(Box<IncomingFullSync>),
    /// Frames are buffered until the keys of the rewind have arrived.
    Rewinding(Box<Rewinding>),
}

/// The receiving side of one link.
pub(super) struct Intake<'a> {
    core: &'a Arc<Replication>,
    target: Target,
    state: State,
    copied: u64,
    /// The primary has requested an acknowledgement.
    ack_requested: bool,
    /// A message to send before the next acknowledgement.
    reply: Option<Message>,
    /// When the primary's log ended at `synced_at`, approximately.
    synced_at_time: BootInstant,
    /// Since when batches have been arriving too late.
    lagging_since: Option<BootInstant>,
    /// Set during a full sync or a rewind.
    checkpoint_pause: Option<CheckpointPause<'a>>,
    /// For a starting node, the position of the copy that it has not loaded. It accepts only a full sync that
    /// includes that copy, and leaves the result for [`Self::take_complete_copy`].
    pub(super) unloaded: Option<Position>,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(core: &'a Arc<Replication>, target: Target) -> Self {
        Self {
            core,
            target,
            state: State::AwaitingAnswer,
            copied: 0,
            ack_requested: false,
            reply: None,
            synced_at_time: core.engine.now(),
            lagging_since: None,
            checkpoint_pause: None,
            unloaded: None,
        }
    }

    /// Returns the acknowledgement to send. It covers a batch only if the batch is applied to the data that
    /// clients see, and has been written or fsynced to the WAL as far as the settings require.
    pub(super) fn ack(&self) -> Ack {
        let number = self.applied().min(self.core.engine.log.wal().gate());
        Ack { number, clock_ms: super::status::clock_ms(&self.core.engine), copied: self.copied }
    }

    /// Returns the last batch applied to the data that clients see, whether or not it is in the WAL yet. It
    /// is 0 before the primary's answer, and during a full sync or a rewind.
    pub(super) fn applied(&self) -> u64 {
        match &self.state {
            State::Following { .. } => self.core.engine.log.last().batch.0,
            State::AwaitingAnswer | State::Copying(_) | State::Rewinding(_) => 0,
        }
    }

    /// Returns whether the primary has requested an acknowledgement since the last call.
    pub(super) const fn take_ack_request(&mut self) -> bool {
        std::mem::replace(&mut self.ack_requested, false)
    }

    /// Takes the pending reply to a rewind offer, if there is one.
    pub(super) const fn take_reply(&mut self) -> Option<Message> {
        self.reply.take()
    }

    /// Returns whether a healthy replica may need longer than the link's timeout to process `received`.
    pub(super) fn may_take_long(&self, received: &Received) -> bool {
        let is_huge = matches!(received, Received::Frame(frame) if frame.bytes().len() >= HUGE_FRAME_BYTES);
        is_huge || matches!(self.state, State::Copying(_) | State::Rewinding(_))
    }

    /// Processes one message or frame.
    pub(super) async fn process(&mut self, received: Received) -> Result<(), LinkError> {
        match received {
            Received::Message(part @ (Message::Piece(_) | Message::CopyEnd { .. }))
                if matches!(self.state, State::Rewinding(_)) =>
            {
                self.rewind(Received::Message(part)).await
            }
            Received::Frame(frame) => self.frame(frame).await,
            Received::Message(Message::Answer(answer)) => self.answer(answer).await,
            Received::Message(Message::Piece(piece)) => self.copying()?.piece(piece),
            Received::Message(Message::CopyEnd { copy, pieces }) => {
                self.copying()?.ends_after(copy, pieces)?;
                self.complete().await
            }
            Received::Message(Message::Echo { clock_ms }) => {
                if matches!(self.state, State::Following { .. }) {
                    self.core.echoed(clock_ms);
                    self.report_applied();
                    if self.lagging_since.is_some() && !self.is_lagging() {
                        self.lagging_since = None;
                        self.core.is_far_behind.store(false, Relaxed);
                    }
                }
                Ok(())
            }
            Received::Message(Message::RequestFsync) => {
                self.core.engine.log.wal().request_fsync(self.applied());
                Ok(())
            }
            Received::Message(Message::Script(update)) => {
                update.apply(&self.core.engine);
                Ok(())
            }
            Received::Message(Message::RequestAck) => {
                self.ack_requested = true;
                Ok(())
            }
            Received::Message(
                Message::Hello(_)
                | Message::Ack(_)
                | Message::Synced(_)
                | Message::Applied(_)
                | Message::EchoEvery(_)
                | Message::Touched(_)
                | Message::RequestFullSync
                | Message::Migration(_),
            ) => Err(LinkError::OutOfPlace("a message of a replica")),
        }
    }

    async fn answer(&mut self, answer: Answer) -> Result<(), LinkError> {
        if !matches!(self.state, State::AwaitingAnswer) {
            return Err(LinkError::OutOfPlace("a second answer"));
        }
        if let Some(reason) = self.unloaded.and_then(|stored| reason_to_load(&answer, stored)) {
            return Err(LinkError::NeedsStoredCopy(reason));
        }
        match answer {
            Answer::Continue { level } => {
                self.state = State::Following { synced_at: Some(level) };
                self.report_applied();
            }
            Answer::Copy { copy, from, starts, keys } => {
                // The old data is served until the full sync completes, but it no longer counts as in sync.
                self.core.engine.report.set_synced_with(None);
                replaced::before_full_sync(self.core, self.target.shard, (&starts, from)).await?;
                let now = self.core.engine.now();
                let copying = IncomingFullSync::new(&self.core.engine.lanes, copy, from, starts, keys, now);
                self.core.with_link(|link| link.copying = Some(copying.progress()));
                self.state = State::Copying(Box::new(copying));
            }
            Answer::Forked(fork) => self.forked(fork).await?,
            Answer::Refused(refusal) => return Err(LinkError::Refused(refusal)),
        }
        if matches!(self.state, State::Copying(_) | State::Rewinding(_)) {
            self.checkpoint_pause = Some(CheckpointPause::begin(&self.core.disk));
        }
        self.core.is_far_behind.store(!self.has_caught_up(), Relaxed);
        self.core.with_link(|link| link.up = true);
        Ok(())
    }

    /// Prepares the reply to the primary's offer of a rewind: a request for the keys that this node's tail
    /// has touched or, if a rewind is not possible, for a full sync. In that case the primary sends a second
    /// `Answer`.
    async fn forked(&mut self, fork: Fork) -> Result<(), LinkError> {
        replaced::set_aside_on_link(self.core, Loss::After(fork.at)).await?;
        let core = Arc::clone(self.core);
        let begun = Offload::of(&self.core.engine.env).run(move || Rewinding::begin(&core, fork)).await;
        (self.reply, self.ack_requested) = (Some(Message::RequestFullSync), true);
        if let Some((rewinding, keys)) = begun.ok_or(LinkError::Stopping)? {
            (self.state, self.reply) = (State::Rewinding(Box::new(rewinding)), Some(Message::Touched(keys)));
        }
        Ok(())
    }

    /// Buffers a message or frame of a rewind, and applies the rewind once it is complete.
    async fn rewind(&mut self, received: Received) -> Result<(), LinkError> {
        let State::Rewinding(mut rewinding) = std::mem::replace(&mut self.state, State::AwaitingAnswer)
        else {
            return Ok(());
        };
        rewinding.take(received)?;
        if !rewinding.is_complete()? {
            self.state = State::Rewinding(rewinding);
            return Ok(());
        }
        let core = Arc::clone(self.core);
        let _applying = self.core.disk.between_batches().await;
        let applied = Offload::of(&self.core.engine.env).run(move || rewinding.apply(&core.engine)).await;
        let level = applied.ok_or(LinkError::Stopping)?.map_err(|error| self.invalidate_position(error))?;
        (self.state, self.checkpoint_pause) = (State::Following { synced_at: Some(level) }, None);
        self.report_applied();
        Ok(())
    }

    fn copying(&mut self) -> Result<&mut IncomingFullSync, LinkError> {
        match &mut self.state {
            State::Copying(copying) => Ok(copying),
            State::AwaitingAnswer | State::Following { .. } | State::Rewinding(_) => {
                Err(LinkError::OutOfPlace("a full sync message"))
            }
        }
    }

    async fn frame(&mut self, frame: Frame) -> Result<(), LinkError> {
        if frame.position().epoch > self.target.epoch {
            return Err(LinkError::NewerEpoch(frame.position()));
        }
        match &mut self.state {
            State::AwaitingAnswer => Err(LinkError::OutOfPlace("a frame before the answer")),
            State::Following { .. } => {
                let _applying = self.core.disk.between_batches().await;
                self.core.engine.log.append_received(&frame).map_err(LinkError::NotNext)?;
                self.apply(&frame).await?;
                self.report_applied();
                if self.has_caught_up() && self.is_lagging() {
                    let now = self.core.engine.now();
                    let lagging_for = now.since(*self.lagging_since.get_or_insert(now));
                    self.core.is_far_behind.store(lagging_for >= FAR_BEHIND_AFTER, Relaxed);
                }
                Ok(())
            }
            State::Rewinding(_) => self.rewind(Received::Frame(frame)).await,
            State::Copying(_) => {
                self.apply_to_shadow(frame).await?;
                let now = self.core.engine.now();
                let copying = self.copying()?;
                copying.log_progress(now);
                let progress = copying.progress();
                if self.unloaded.is_some() {
                    self.core.disk.loaded(progress.bytes - self.copied);
                }
                self.copied = progress.bytes;
                self.core.with_link(|link| link.copying = Some(progress));
                self.complete().await
            }
        }
    }

    async fn apply_to_shadow(&mut self, frame: Frame) -> Result<(), LinkError> {
        if !self.copying()?.is_slow_to_apply(&frame) {
            return self.copying()?.frame(frame);
        }
        let State::Copying(mut copying) = std::mem::replace(&mut self.state, State::AwaitingAnswer) else {
            return Ok(());
        };
        let applying = Offload::of(&self.core.engine.env).run(move || copying.frame(frame).map(|()| copying));
        self.state = State::Copying(applying.await.ok_or(LinkError::Stopping)??);
        Ok(())
    }

    async fn apply(&self, frame: &Frame) -> Result<(), LinkError> {
        let lanes = &self.core.engine.lanes;
        match frame.kind() {
            Kind::EpochOpened => Ok(()),
            Kind::NodeWide => {
                let record =
                    frame.node_wide_change().map_err(|error| self.invalidate_position(error.into()))?;
                let lanes = Arc::clone(lanes);
                let applied =
                    Offload::of(&self.core.engine.env).run(move || lanes.apply_node_wide(record)).await;
                applied.ok_or(LinkError::Stopping)
            }
            Kind::Effects => {
                dump::preserve_large_values(&self.core.disk, frame).await;
                let lane_by_lane = self.core.engine.readers.lane_by_lane(lanes, self.core.engine.now());
                let applied = match Offload::of(&self.core.engine.env) {
                    offload if lane_by_lane.is_none() => apply::together::frame(lanes, frame, offload).await,
                    Offload::Threads if frame.bytes().len() >= HUGE_FRAME_BYTES => {
                        apply::off_workers(lanes, frame).await
                    }
                    Offload::Threads | Offload::Inline => apply::body(lanes, frame.body()).await,
                };
                applied.map_err(|unfinished| self.invalidate_position(LinkError::Unfinished(unfinished)))
            }
        }
    }

    /// Discards the log position after a logged batch could not be applied completely, because the data no
    /// longer matches the log. Returns `error`.
    fn invalidate_position(&self, error: LinkError) -> LinkError {
        tracing::error!(%error, "a batch cannot be applied: this replica needs a full sync");
        self.core.disk.aside.mark_torn();
        self.core.disk.aside.remember(aside::origin(&self.core.disk));
        self.core.engine.log.start_over(Position::default(), Vec::new());
        self.core.engine.report.set_synced_with(None);
        self.core.forget_echoes();
        error
    }

    /// Records that the whole log is applied, which releases the messages that waited for it. Reports, once
    /// per link, that the replica is in sync for this epoch.
    fn report_applied(&mut self) {
        self.core.applied.set(self.core.engine.log.last());
        if let State::Following { synced_at: level } = &mut self.state
            && level.is_some_and(|level| self.core.engine.log.last() >= level)
            && self.core.lags_at_most(IN_SYNC_LAG_MAX, self.synced_at_time)
        {
            *level = None;
            let Target { shard, epoch, .. } = self.target;
            tracing::info!(position = %self.core.engine.log.last(), %epoch, "this replica is in sync");
            self.core.is_far_behind.store(false, Relaxed);
            self.core.engine.indexes.await_pending_vectors();
            self.core.with_link(|link| link.has_caught_up = true);
            self.core.engine.report.set_synced_with(Some(SyncedWith { shard, epoch }));
        }
    }

    const fn has_caught_up(&self) -> bool {
        matches!(self.state, State::Following { synced_at: None })
    }

    /// Returns whether the lag is longer than a planned failover may pause clients.
    fn is_lagging(&self) -> bool {
        let exceeds = |limit| !self.core.lags_at_most(limit, self.synced_at_time);
        exceeds(IN_SYNC_LAG_MAX)
            && exceeds(Duration::from_millis(self.core.engine.topology().setting_number(HOLD_LIMIT)))
    }

    pub(super) fn has_complete_copy(&self) -> bool {
        matches!(&self.state, State::Copying(copying) if copying.is_complete())
    }

    /// Takes the copy of the full sync, if it is complete.
    pub(super) fn take_complete_copy(&mut self) -> Option<Box<IncomingFullSync>> {
        let state =
            self.has_complete_copy().then(|| std::mem::replace(&mut self.state, State::AwaitingAnswer));
        let Some(State::Copying(copying)) = state else { return None };
        self.core.engine.report.record_full_sync();
        Some(copying)
    }

    /// Replaces this node's data with the copy from the full sync, if that copy is complete. A starting
    /// node does that later, when it has opened its other files.
    async fn complete(&mut self) -> Result<(), LinkError> {
        if self.unloaded.is_some() {
            return Ok(());
        }
        let Some(copying) = self.take_complete_copy() else { return Ok(()) };
        let core = Arc::clone(self.core);
        let now = core.engine.now();
        let swapped = Offload::of(&self.core.engine.env)
            .run(move || copying.swap(&core.engine.lanes, &core.engine.log, now))
            .await;
        let position = swapped.ok_or(LinkError::Stopping)??;
        self.core.disk.aside.mark_data_changed();
        self.core.with_link(|link| link.copying = None);
        (self.state, self.checkpoint_pause) = (State::Following { synced_at: Some(position) }, None);
        self.synced_at_time = now;
        self.report_applied();
        Ok(())
    }
}

/// Returns why a node whose stored copy ends at `stored` must load that copy to act on `answer`, if it must.
fn reason_to_load(answer: &Answer, stored: Position) -> Option<&'static str> {
    match answer {
        Answer::Continue { .. } => Some("the primary can send the missing writes"),
        Answer::Refused(_) => None,
        Answer::Copy { from, starts, .. } if replaced::lacked((&[], stored), (starts, *from)).is_none() => {
            None
        }
        Answer::Copy { .. } | Answer::Forked(_) => Some("it may have writes that the primary lacks"),
    }
}
