//! The replica's side of a full sync (rule `marker-begins-copy`). The copy is built in a shadow while the old
//! data continues to serve reads.
//!
//! A piece is buffered until its marker arrives in the log. The copy is complete when the primary has sent
//! the number of pieces and all have been applied. The newest frames received meanwhile are kept, up to
//! [`RECENT_BYTES_MAX`]. They become this node's log, so that other replicas can continue from it after a
//! promotion.

use super::receiver::LinkError;
use super::status::CopyProgress;
use super::wire::{Piece, Start};
use super::{COPY_WINDOW_BYTES, HUGE_FRAME_BYTES};
use crate::log::{EpochStart, Log};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::frame::{Frame, Kind};
use capstan_node_store::shadow::{PieceError, Shadow};
use capstan_node_store::{Change, Lanes};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum bytes of the newest frames that a full sync keeps. They become this node's log when the sync
/// completes.
const RECENT_BYTES_MAX: usize = 8 << 20;
/// Interval between progress messages in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(2);

/// A full sync that is being received.
pub(crate) struct IncomingFullSync {
    copy: u64,
    shadow: Shadow,
    waiting: BTreeMap<u64, Piece>,
    waiting_bytes: u64,
    pieces_applied: u64,
    pieces: Option<u64>,
    position: Position,
    /// The position just before the first frame in `recent`.
    log_start: Position,
    starts: Vec<EpochStart>,
    recent: VecDeque<Frame>,
    recent_bytes: usize,
    progress: CopyProgress,
    began: BootInstant,
    last_logged: BootInstant,
}

impl IncomingFullSync {
    pub(crate) fn new(
        lanes: &Lanes,
        copy: u64,
        from: Position,
        starts: Vec<Start>,
        keys: u64,
        now: BootInstant,
    ) -> Self {
        let start = |(epoch, first)| EpochStart { epoch: ShardEpoch(epoch), first: BatchNumber(first) };
        tracing::info!(from = %from, keys, "a full sync from the primary has begun");
        Self {
            copy,
            shadow: Shadow::of(lanes),
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            pieces_applied: 0,
            pieces: None,
            position: from,
            log_start: from,
            starts: starts.into_iter().map(start).collect(),
            recent: VecDeque::new(),
            recent_bytes: 0,
            progress: CopyProgress { keys_expected: keys, ..CopyProgress::default() },
            began: now,
            last_logged: now,
        }
    }

    pub(super) const fn progress(&self) -> CopyProgress {
        self.progress
    }

    /// Buffers a piece until its marker arrives.
    pub(super) fn piece(&mut self, piece: Piece) -> Result<(), LinkError> {
        if piece.copy != self.copy || piece.number < self.pieces_applied {
            return Err(LinkError::OutOfPlace("a piece of another copy"));
        }
        // The primary stops sending once it has exceeded the flow-control window, so only one piece may go
        // beyond it.
        if self.waiting_bytes > COPY_WINDOW_BYTES {
            return Err(LinkError::OutOfPlace("more pieces than the window takes"));
        }
        self.waiting_bytes += size(&piece);
        match self.waiting.insert(piece.number, piece) {
            None => Ok(()),
            Some(_) => Err(LinkError::OutOfPlace("a piece that came already")),
        }
    }

    /// Records the total number of pieces, which the primary sends at the end.
    pub(super) fn ends_after(&mut self, copy: u64, pieces: u64) -> Result<(), LinkError> {
        if copy != self.copy {
            return Err(LinkError::OutOfPlace("the end of another copy"));
        }
        self.pieces = Some(pieces);
        Ok(())
    }

    /// Returns whether applying `frame` may take long, because it is huge or may hold the marker of a huge
    /// piece.
    pub(super) fn is_slow_to_apply(&self, frame: &Frame) -> bool {
        frame.bytes().len() >= HUGE_FRAME_BYTES
            || self.waiting_bytes >= COPY_WINDOW_BYTES + HUGE_FRAME_BYTES as u64
    }

    /// Applies the next frame of the log to the shadow.
    pub(super) fn frame(&mut self, frame: Frame) -> Result<(), LinkError> {
        let (last, got) = (self.position, frame.position());
        if got.batch != last.batch.next() || got.epoch < last.epoch {
            return Err(LinkError::NotNext(crate::log::OutOfSequence { last, got }));
        }
        match frame.kind() {
            Kind::Effects => self.effects(&frame)?,
            Kind::NodeWide => {
                let change = frame.node_wide_change()?;
                self.shadow.layout().check_node_wide(change)?;
                self.shadow.apply_node_wide(change);
            }
            Kind::EpochOpened => {}
        }
        self.position = got;
        self.keep(frame);
        Ok(())
    }

    fn effects(&mut self, frame: &Frame) -> Result<(), LinkError> {
        for effect in frame.entries() {
            let effect = effect?;
            if let Change::Key(KeyChange::Marker { copy, piece }) = effect.change {
                if copy == self.copy {
                    self.apply_piece(piece)?;
                }
            } else {
                self.shadow.layout().check(&effect)?;
                self.shadow.apply(&effect);
            }
        }
        Ok(())
    }

    fn apply_piece(&mut self, number: u64) -> Result<(), LinkError> {
        let Some(piece) = self.waiting.remove(&number) else {
            return Err(LinkError::OutOfPlace("a marker came before its piece"));
        };
        self.shadow.apply_piece(&piece.begins, &piece.effects).map_err(|error| match error {
            PieceError::Entry(error) => LinkError::Entry(error),
            PieceError::Misplaced(misplaced) => misplaced.into(),
        })?;
        self.pieces_applied += 1;
        self.waiting_bytes -= size(&piece);
        self.progress.bytes += size(&piece);
        self.progress.keys = self.shadow.keys();
        Ok(())
    }

    fn keep(&mut self, frame: Frame) {
        self.recent_bytes += frame.bytes().len();
        self.recent.push_back(frame);
        while self.recent_bytes > RECENT_BYTES_MAX {
            let Some(gone) = self.recent.pop_front() else { break };
            self.recent_bytes -= gone.bytes().len();
            self.log_start = gone.position();
            let last = self.starts.last().map_or(ShardEpoch(0), |start| start.epoch);
            if gone.position().epoch > last {
                let (epoch, first) = (gone.position().epoch, gone.position().batch);
                self.starts.push(EpochStart { epoch, first });
            }
        }
    }

    /// Returns whether all pieces have been applied.
    pub(super) fn is_complete(&self) -> bool {
        self.pieces == Some(self.pieces_applied) && self.waiting.is_empty()
    }

    /// Replaces the node's data and log with the copy, atomically for all lanes. Returns the new log
    /// position. Blocking.
    pub(super) fn swap(self, lanes: &Lanes, log: &Log, now: BootInstant) -> Result<Position, LinkError> {
        if !self.shadow.has_every_slot() {
            return Err(LinkError::OutOfPlace("the end of a copy that lacks slots"));
        }
        let Self { shadow, recent, log_start: kept_behind, starts, position, progress, began, .. } = self;
        let appended = shadow.swap_into(lanes, || {
            log.start_over(kept_behind, starts);
            recent.iter().try_for_each(|frame| log.append_received(frame))
        });
        appended.map_err(LinkError::NotNext)?;
        let seconds = now.since(began).as_secs_f64();
        let (keys, bytes) = (progress.keys, progress.bytes);
        tracing::info!(%position, keys, bytes, seconds, "the full sync is complete");
        Ok(position)
    }

    /// Logs the progress, at most once per `PROGRESS_LOG_INTERVAL`.
    pub(super) fn log_progress(&mut self, now: BootInstant) {
        if now.since(self.last_logged) < PROGRESS_LOG_INTERVAL {
            return;
        }
        self.last_logged = now;
        let seconds = now.since(self.began).as_secs_f64();
        let CopyProgress { keys, keys_expected, bytes } = self.progress;
        tracing::info!(
            keys,
            of = keys_expected,
            mib_per_second = format!("{:.1}", bytes as f64 / seconds / f64::from(1 << 20)),
            seconds_left = format!("{:.0}", seconds_left(keys, keys_expected, seconds)),
            "the full sync is under way"
        );
    }
}

fn size(piece: &Piece) -> u64 {
    (piece.effects.len() + 2 * piece.begins.len()) as u64
}

/// Estimates the remaining time from the average rate so far.
fn seconds_left(done: u64, all: u64, seconds: f64) -> f64 {
    if done == 0 { f64::INFINITY } else { all.saturating_sub(done) as f64 * seconds / done as f64 }
}
