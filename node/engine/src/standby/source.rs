//! The source's side of a link: one primary sends one of the standby's primaries the slots that both own.
//!
//! The link works in *steps*. A step reads the log, takes pieces of a copy, waits for the watermark, and ends with
//! a commit. A slot is *followed* from the commit that completes its copy. It *leaves* the link when the log shows
//! that its keys may be moving to another shard, because the standby must not apply their removal as a deletion
//! (rule `move-ends-following`). The slot is then *frozen* at the standby. If it stays in this shard, it is copied
//! again. Otherwise the link reports it as *disowned*, so that the new owner's copy may replace it.
//!
//! No client waits for a link. A standby that reads slowly only falls behind, and gets a new copy once the log
//! no longer reaches back to its position.

use super::copy::{COPY_BYTES, SlotCopy, is_complete_here};
use super::transactions::TransactionReader;
use super::{Standby, UPDATE_BYTES_MAX, occupied_bytes, read_slot_set, watermark, write_slot_set};
use crate::engine::offload::Offload;
use crate::export::relay::Relay;
use crate::export::{LogReadError, LogReader, Pace, yield_to_clients};
use crate::log::{Frame, FrameError};
use crate::view::lease::PrimaryRole;
use bytes::Bytes;
use capstan_node_store::effect::{KeyChange, SLOT_OPENED};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, Change};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::pairing::{PairGeneration, PairRole, read_position};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::settings::FAILOVER_MAX_LOSS;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::mpsc;

/// A step ends once it has this many bytes of effects, which the standby applies under its lane locks.
const STEP_BYTES: usize = 256 * 1024;
/// A step also ends once its effects and its pieces of a copy add up to this many bytes. Large steps make a copy
/// faster, because each commit costs the standby a write. The limit leaves room in one message for a last piece.
const COPY_STEP_BYTES: usize = UPDATE_BYTES_MAX / 8 * 7;
/// A step takes no further frames or pieces after this time.
const STEP_TIME: Duration = Duration::from_millis(50);
/// The pause between steps of a link that has caught up. Each step asks the replicas for an acknowledgement.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between the commits of an idle link. They keep the reported lag low, and keep the bookmark within
/// the retained log.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// Why the source has ended or refused a link. The standby shows the text to its operator.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("the request cannot be read: {0}")]
    Request(#[from] BadMessage),
    #[error("the node is not the primary of that shard now")]
    NotPrimary,
    #[error("the cluster is not paired with this standby: it was detached, or it is another cluster")]
    NotPaired,
    #[error("the cluster is not the source in this generation")]
    NotSource,
    #[error(
        "the source has lost data that this standby still has: keep it with `capstan standby promote --force`, \
         or copy the source again with `capstan standby follow`"
    )]
    LostData,
    #[error("the source lacks writes that this standby has, perhaps more than failover-max-loss")]
    UncountedLoss,
    #[error(
        "the source has feature level {source_level}, and this standby only {level}: upgrade the standby"
    )]
    Level { source_level: u32, level: u32 },
    #[error("the source's log cannot be continued: {0}")]
    LogGone(String),
    #[error("the source's log cannot be read: {0}")]
    Log(#[from] FrameError),
    #[error("the standby has closed the link")]
    Closed,
}

impl From<LogReadError> for SourceError {
    fn from(error: LogReadError) -> Self {
        match error {
            LogReadError::RoleChanged | LogReadError::Stopping => Self::NotPrimary,
            LogReadError::FellBehind { .. } | LogReadError::Diverged(_) => Self::LogGone(error.to_string()),
        }
    }
}

/// Serves a link until it fails, and returns why. The caller sends `updates` to the standby in order, and stores
/// the newest reading of the standby's clock in `clock_ms`.
pub async fn serve(
    core: &Standby,
    request: &v1::LinkRequest,
    clock_ms: &AtomicU64,
    updates: &mpsc::Sender<v1::LinkUpdate>,
) -> SourceError {
    let serving = async { Session::begin(core, request, clock_ms).await?.run(updates).await };
    let Err(error) = serving.await;
    error
}

/// Checks that this node may serve `request` now. Returns its role, and the attempt if it is demoting.
fn admit(core: &Standby, request: &v1::LinkRequest) -> Result<(PrimaryRole, Option<u64>), SourceError> {
    let view = core.engine.view();
    let topology = view.topology();
    let pairing = topology.pairing.as_ref().filter(|pairing| pairing.generation.pair == request.pair);
    let pairing = pairing.ok_or(SourceError::NotPaired)?;
    let generation = PairGeneration { pair: request.pair, number: request.generation };
    if pairing.generation != generation || !pairing.role.is_source() {
        return Err(SourceError::NotSource);
    }
    if pairing.losses != request.accepted_losses && core.engine.env.rules.on(Rule::LossStopsStandby) {
        return Err(SourceError::LostData);
    }
    if topology.level.0 > request.level {
        return Err(SourceError::Level { source_level: topology.level.0, level: request.level });
    }
    let wanted = ShardId::from_slice(&request.source_shard).map_err(BadMessage::from)?;
    let shard = view.shard().filter(|shard| shard.id == wanted && view.leads(shard));
    let shard = shard.filter(|shard| shard.epoch == core.engine.log.primary_epoch());
    let role = shard.map(|shard| PrimaryRole { shard: shard.id, epoch: shard.epoch });
    Ok((
        role.ok_or(SourceError::NotPrimary)?,
        (pairing.role == PairRole::Demoting).then_some(pairing.attempt),
    ))
}

/// Returns whether this cluster counts a loss when its log lacks a standby's loss bound (rule `loss-stops-standby`).
fn counts_losses(core: &Standby) -> bool {
    core.engine.topology().level >= Level::STANDBY_SAFEGUARDS
        && core.engine.env.rules.on(Rule::LossStopsStandby)
}

/// What a step has gathered for its commit.
#[derive(Default)]
struct Step {
    effects: Vec<u8>,
    copy: Vec<u8>,
    left: SlotSet,
    disowned: SlotSet,
    as_of_ms: u64,
    has_diverged: bool,
    /// The cluster state that the first commit names (rule `same-history`).
    descent: Option<v1::Descent>,
    /// In the first step, the memory that the wanted slots occupy.
    present_bytes: Option<u64>,
    /// The slots of the copy that has begun in this step, and their size in bytes.
    begun: (SlotSet, usize),
}

struct Session<'a> {
    core: &'a Standby,
    request: &'a v1::LinkRequest,
    role: PrimaryRole,
    log: TransactionReader<'a>,
    wanted: SlotSet,
    followed: SlotSet,
    /// The slots that the standby has from this shard, and that are neither followed nor reported as disowned.
    frozen: SlotSet,
    /// The wanted slots that the shard owns, as of `access`.
    owned: SlotSet,
    /// The wanted slots for which [`is_complete_here`] holds, as of `access`.
    complete: SlotSet,
    access: Arc<[Access]>,
    /// Relays the log for `followed`.
    relay: Relay,
    copy: Option<SlotCopy<'a>>,
    /// Paces all copies of the link together.
    pace: Pace<'a>,
    /// Whether the standby waits for a single copy of all wanted slots, as a plain group does.
    is_copy_of_all: bool,
    step: Step,
    clock_ms: &'a AtomicU64,
    /// A reading of the standby's clock, and a position with all writes that were acknowledged before it.
    clock_sample: Option<(u64, Position)>,
    /// The attempt of a switchover, and the position after which the shard gets no writes in that attempt.
    sealed: Option<(u64, Position)>,
    /// The log is known to be below the watermark up to this position.
    safe: Position,
}

impl<'a> Session<'a> {
    async fn begin(
        core: &'a Standby,
        request: &'a v1::LinkRequest,
        clock_ms: &'a AtomicU64,
    ) -> Result<Self, SourceError> {
        let (role, _) = admit(core, request)?;
        let log = LogReader::once_logged(&core.disk).await;
        let lacks = |position: &v1::Position| !core.engine.log.has_prefix(read_position(Some(*position)));
        let has_diverged = request.positions_to_check.iter().any(lacks);
        let has_lost_too_much =
            request.suspects_loss || has_diverged && request.loss_bounds.iter().any(lacks);
        if has_lost_too_much && counts_losses(core) {
            // Count no loss if this node has just lost its role.
            admit(core, request)?;
            return Err(SourceError::UncountedLoss);
        }
        let mut session = Self {
            core,
            request,
            role,
            log: TransactionReader::new(&core.engine, log),
            wanted: read_slot_set(&request.wanted)?,
            followed: read_slot_set(&request.followed)?,
            frozen: read_slot_set(&request.frozen)?,
            owned: SlotSet::default(),
            complete: SlotSet::default(),
            access: Arc::default(),
            relay: Relay::new(core.engine.env.random.u64(), Arc::default(), core.engine.lanes.layout()),
            copy: None,
            pace: Pace::for_slots(&core.engine),
            is_copy_of_all: false,
            step: Step::default(),
            clock_ms,
            clock_sample: None,
            sealed: None,
            safe: Position::default(),
        };
        if !session.followed.is_empty()
            && let Err(why) = session.log.resume(read_position(request.position)).await
        {
            tracing::warn!(%why, slots = session.followed.count(), "a standby needs a new copy of its slots");
            session.step.left = std::mem::take(&mut session.followed);
            session.frozen.add_all(&session.step.left);
        }
        session.step.has_diverged = has_diverged;
        session.step.descent = core.descent_of(&core.engine.topology());
        session.step.present_bytes = Some(occupied_bytes(&core.engine, &session.wanted).await as u64);
        session.relay.follow(&session.followed, core.engine.topology().level);
        session.is_copy_of_all = request.replaces_all_at_once && session.followed.is_empty();
        Ok(session)
    }

    async fn run(mut self, updates: &mpsc::Sender<v1::LinkUpdate>) -> Result<!, SourceError> {
        let engine = &self.core.engine;
        let (mut last_commit, mut last_final_attempt) = (None, 0);
        loop {
            if let Some(attempt) = self.check()? {
                self.seal(attempt).await;
            }
            self.sample_clock();
            let is_caught_up = self.fill_step().await?;
            if self.log.is_stuck() {
                // The next link copies the slots.
                self.followed.clone().slots().for_each(|slot| self.leave(slot));
                self.copy = None;
            }
            self.note_disowned();
            self.until_safe().await?;
            let final_attempt = self.final_attempt(self.check()?);
            let has_news =
                !(self.step.effects.is_empty() && self.step.left.is_empty() && self.step.disowned.is_empty())
                    || self.copy.is_some()
                    || final_attempt != last_final_attempt;
            if has_news || last_commit.is_none_or(|at| engine.now().since(at) >= IDLE_INTERVAL) {
                (last_commit, last_final_attempt) = (Some(engine.now()), final_attempt);
                for update in self.end_step(final_attempt) {
                    updates.send(update).await.map_err(|_| SourceError::Closed)?;
                }
            }
            if self.log.is_stuck() {
                return Err(SourceError::LogGone(
                    "it has too long a run of transactions with a flush".to_owned(),
                ));
            }
            if is_caught_up {
                tokio::time::sleep(STEP_INTERVAL).await;
            } else {
                yield_to_clients().await;
            }
        }
    }

    /// Fails if the link must end. Otherwise returns the attempt if the cluster is demoting.
    fn check(&self) -> Result<Option<u64>, SourceError> {
        let (role, attempt) = admit(self.core, self.request)?;
        (role == self.role).then_some(attempt).ok_or(SourceError::NotPrimary)
    }

    /// Finds the end of the log in a switchover, once no command can write (rule `every-primary-stops`).
    async fn seal(&mut self, attempt: u64) {
        if self.sealed.is_some_and(|(sealed, _)| sealed == attempt) {
            return;
        }
        let engine = Arc::clone(&self.core.engine);
        let sealing = Offload::of(&engine.env).run(move || {
            let (all, position) = engine.log.lock_all_and_seal();
            let may_write =
                all.iter().flat_map(|lane| lane.slots()).any(|(_, slot)| slot.access().is_served());
            (!may_write).then_some((attempt, position))
        });
        self.sealed = sealing.await.flatten();
    }

    /// Returns the attempt `demoting` if the link has read the log up to its sealed end in that attempt, and no
    /// write can reach its slots elsewhere. Otherwise returns 0.
    fn final_attempt(&self, demoting: Option<u64>) -> u64 {
        let sealed =
            self.sealed.filter(|(attempt, end)| Some(*attempt) == demoting && self.log.position() >= *end);
        sealed.filter(|_| self.has_all_writes()).map_or(0, |(attempt, _)| attempt)
    }

    /// Returns whether this log gets all writes to the slots that are followed or being copied. A paused slot may
    /// already have a new owner.
    fn has_all_writes(&self) -> bool {
        self.followed.is_subset(&self.complete)
            && self.copy.iter().all(|copy| copy.slots.is_subset(&self.complete))
    }

    /// Updates `owned` and `complete`, and notes the end of the log for the standby's newest clock reading.
    fn sample_clock(&mut self) {
        let engine = &self.core.engine;
        // The order matters: read the clock, then check the lease, and then read the access of the slots.
        let clock_ms = self.clock_ms.load(SeqCst);
        let has_lease = engine.serving.covers(engine.now());
        let access = engine.lanes.access_by_slot();
        if !Arc::ptr_eq(&access, &self.access) {
            let is_complete = |slot: &Slot| access.get(slot.index()).copied().is_some_and(is_complete_here);
            self.complete = self.wanted.slots().filter(is_complete).collect();
            self.owned = engine.topology().slot_set_of(self.role.shard).intersection(&self.wanted);
            self.access = access;
        }
        if has_lease && clock_ms != 0 && self.has_all_writes() {
            self.clock_sample.get_or_insert_with(|| (clock_ms, engine.log.last()));
        }
    }

    /// Reads the log and takes pieces for one step. Returns whether nothing is left to do for now.
    async fn fill_step(&mut self) -> Result<bool, SourceError> {
        let engine = &self.core.engine;
        let (end, until) = (engine.log.last(), engine.now().after(STEP_TIME));
        let mut is_caught_up = false;
        while !is_caught_up
            && !self.log.is_stuck()
            && self.step.effects.len() < STEP_BYTES
            && self.step.effects.len() + self.step.copy.len() < COPY_STEP_BYTES
            && engine.now() < until
        {
            if self.log.position() < end
                || self.copy.as_ref().is_some_and(|copy| copy.export.relay.is_waiting())
            {
                for frame in self.log.read().await? {
                    self.relay_frame(&frame)?;
                }
            } else if let Some(copy) = &mut self.copy {
                if copy.export.is_copied() {
                    break;
                }
                // Growing the buffer piece by piece would move its bytes several times.
                self.step.copy.reserve(UPDATE_BYTES_MAX.saturating_sub(self.step.copy.len()));
                if copy.export.take_piece().await.is_some() {
                    self.pace.rest().await;
                    yield_to_clients().await;
                }
            } else {
                self.begin_copy().await;
                is_caught_up = self.copy.is_none();
            }
        }
        self.relay.emit_pending_swaps(&mut self.step.effects);
        let position = self.log.position();
        if let Some((clock_ms, _)) = self.clock_sample.take_if(|(_, end)| *end <= position) {
            self.step.as_of_ms = clock_ms;
        }
        Ok(is_caught_up)
    }

    async fn begin_copy(&mut self) {
        // A slot can also lose its owner without a release, which the log does not show.
        self.gone_among(&self.followed).slots().for_each(|slot| self.leave(slot));
        let mut candidates = self.complete.clone();
        candidates.remove_all(&self.followed);
        if !candidates.is_empty() {
            let bytes_max = if self.is_copy_of_all { usize::MAX } else { COPY_BYTES };
            self.copy = SlotCopy::begin(&self.core.engine, &candidates, bytes_max).await;
            self.step.begun =
                self.copy.as_ref().map(|copy| (copy.slots.clone(), copy.bytes)).unwrap_or_default();
        }
    }

    fn relay_frame(&mut self, frame: &Frame) -> Result<(), FrameError> {
        // A release clears the slot before it changes the version, so the whole frame is omitted for the slot.
        for effect in frame.entries() {
            let effect = effect?;
            if matches!(
                effect.change,
                Change::Key(KeyChange::Version(_) | KeyChange::Marker { copy: SLOT_OPENED, .. })
            ) {
                self.leave(effect.slot);
            }
        }
        self.relay.frame(frame, &mut self.step.effects)?;
        self.copy.iter_mut().try_for_each(|copy| copy.export.relay.frame(frame, &mut self.step.copy))
    }

    fn leave(&mut self, slot: Slot) {
        if self.followed.has(slot) && self.core.engine.env.rules.on(Rule::MoveEndsFollowing) {
            self.followed.remove(slot);
            self.relay.emit_pending_swaps(&mut self.step.effects);
            self.relay.forget(slot);
            self.step.left.add(slot);
            self.frozen.add(slot);
        }
        if let Some(copy) = &mut self.copy {
            copy.slots.remove(slot);
        }
    }

    /// Reports the frozen slots that the shard no longer has.
    fn note_disowned(&mut self) {
        if !self.frozen.is_empty() {
            let disowned = self.gone_among(&self.frozen);
            self.frozen.remove_all(&disowned);
            self.step.disowned.add_all(&disowned);
        }
    }

    /// Returns the slots in `slots` that this shard neither owns nor still holds in full.
    fn gone_among(&self, slots: &SlotSet) -> SlotSet {
        let mut others = slots.clone();
        others.remove_all(&self.owned);
        others.remove_all(&self.complete);
        others
    }

    /// Waits until all that has been read is below the watermark.
    async fn until_safe(&mut self) -> Result<(), SourceError> {
        let position = self.log.position();
        while self.safe < position && self.core.engine.env.rules.on(Rule::SendBelowWatermark) {
            let waiting = watermark::until_safe(&self.core.engine, self.role.shard, position.batch.0);
            match tokio::time::timeout(IDLE_INTERVAL, waiting).await {
                Ok(()) => self.safe = position,
                Err(_) => _ = self.check()?,
            }
        }
        Ok(())
    }

    /// Returns the messages of the step, of which the last has the commit.
    fn end_step(&mut self, final_attempt: u64) -> Vec<v1::LinkUpdate> {
        let (position, is_copy_of_all) = (self.log.position(), self.is_copy_of_all);
        let engine = &self.core.engine;
        let loss_bound =
            engine.log.position_before(position, engine.topology().setting_number(FAILOVER_MAX_LOSS));
        let mut commit = v1::LinkCommit {
            position: Some((&position).into()),
            loss_bound: counts_losses(self.core).then(|| (&loss_bound).into()),
            final_attempt,
            ..Default::default()
        };
        // The standby may hold back the end of a copy until another link has disowned its slots. Disowned slots get
        // an earlier commit, so that two links never wait for each other.
        if let Some(mut copy) =
            self.copy.take_if(|copy| copy.export.is_copied() && self.step.disowned.is_empty())
        {
            copy.export.relay.emit_pending_swaps(&mut self.step.copy);
            self.relay.follow(&copy.slots, self.core.engine.topology().level);
            self.followed.add_all(&copy.slots);
            self.frozen.remove_all(&copy.slots);
            (commit.ends_copy, commit.joined) = (true, write_slot_set(&copy.slots));
            self.is_copy_of_all &= copy.slots != self.wanted;
        }
        let Step { effects, copy, left, disowned, as_of_ms, has_diverged, descent, mut present_bytes, begun } =
            std::mem::take(&mut self.step);
        (commit.disowned, commit.descent) = (write_slot_set(&disowned), descent);
        (commit.begun, commit.begun_bytes) = (write_slot_set(&begun.0), begun.1 as u64);
        (commit.left, commit.as_of_ms, commit.has_diverged) = (write_slot_set(&left), as_of_ms, has_diverged);
        let (mut effects, mut copy, mut updates) = (Bytes::from(effects), Bytes::from(copy), Vec::new());
        loop {
            let effects_part = effects.split_to(effects.len().min(UPDATE_BYTES_MAX));
            let copy_part = copy.split_to(copy.len().min(UPDATE_BYTES_MAX - effects_part.len()));
            let update = v1::LinkUpdate {
                effects: effects_part,
                copy: copy_part,
                is_copy_of_all,
                commit: None,
                present_bytes: present_bytes.take(),
            };
            if effects.is_empty() && copy.is_empty() {
                updates.push(v1::LinkUpdate { commit: Some(commit), ..update });
                return updates;
            }
            updates.push(update);
        }
    }
}
