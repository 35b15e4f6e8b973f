//! The primary's side of a full sync (rule `marker-begins-copy`). It copies piece by piece, and the lanes are
//! unlocked between pieces.
//!
//! Each piece is taken and marked in the log under one hold of its lane lock (`export/pieces.rs`). It is sent
//! before any frame that can contain its marker, because only this session sends frames on the connection
//! until the copy ends. Unapplied pieces are limited to [`COPY_WINDOW_BYTES`], so memory use on both sides is
//! independent of the data size. The backlog keeps the frames that wait meanwhile, up to the
//! replica's `client-output-buffer-limit`.

use super::COPY_WINDOW_BYTES;
use super::session::{Session, SessionError};
use super::wire::{Answer, Message, Piece, Start};
use crate::export::Pace;
use crate::export::pieces::{PieceTaker, SlotSelection};
use capstan_node_store::slot_stream::{SlotPiece, StreamCursor};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::Position;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Interval between progress messages in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(2);

/// The progress of a full sync.
struct Progress {
    copy: u64,
    position: Position,
    pieces: u64,
    keys: u64,
    bytes: u64,
    keys_total: u64,
    began: BootInstant,
    last_logged: BootInstant,
}

impl Session<'_> {
    /// Runs a full sync. Returns the position up to which the log was sent meanwhile.
    pub(super) async fn full_sync(&self) -> Result<Position, SessionError> {
        let (log, lanes) = (&self.core.engine.log, &self.core.engine.lanes);
        let now = self.core.engine.now();
        let (copy, from) = (self.core.engine.env.random.u64(), log.last());
        self.hold.advance(from.batch.0);
        let keys = lanes.by_database().iter().map(|database| database.keys).sum();
        let starts = log.epochs().iter().map(|start| -> Start { (start.epoch.0, start.first.0) }).collect();
        let answer = Message::Answer(Answer::Copy { copy, from, starts, keys });
        self.out.send(answer.to_bytes()?).await?;
        tracing::info!(replica = %self.name(), keys, %from, "starting a full sync of a replica");
        let mut progress = Progress {
            copy,
            position: from,
            pieces: 0,
            keys: 0,
            bytes: 0,
            keys_total: keys,
            began: now,
            last_logged: now,
        };
        let taking = PieceTaker::new(&self.core.engine, copy, SlotSelection::All);
        let mut pace = Pace::for_full_sync(&self.core.engine);
        for lane in 0..lanes.count() {
            let mut place = StreamCursor::default();
            while let Some(taken) = taking.next(lane, &mut place, progress.pieces).await {
                self.send_piece(taken, &mut progress).await?;
                self.keep_window(&mut progress).await?;
                pace.rest().await;
            }
        }
        let end = Message::CopyEnd { copy, pieces: progress.pieces };
        self.out.send(end.to_bytes()?).await?;
        let seconds = self.core.engine.now().since(now).as_secs_f64();
        let Progress { keys, bytes, .. } = progress;
        tracing::info!(replica = %self.name(), keys, bytes, seconds, "finished the full sync of a replica");
        Ok(progress.position)
    }

    async fn send_piece(&self, taken: SlotPiece, progress: &mut Progress) -> Result<(), SessionError> {
        progress.bytes += (taken.effects.len() + 2 * taken.begins.len()) as u64;
        progress.keys += taken.keys;
        let (copy, number) = (progress.copy, progress.pieces);
        let piece = Piece { copy, number, begins: taken.begins, effects: taken.effects.into() };
        progress.pieces += 1;
        self.out.send(Message::Piece(piece).to_bytes()?).await?;
        self.log_progress(progress);
        Ok(())
    }

    /// Sends the new frames of the log, and waits until the replica has applied all but `COPY_WINDOW_BYTES`
    /// of the pieces sent.
    async fn keep_window(&self, progress: &mut Progress) -> Result<(), SessionError> {
        loop {
            progress.position = self.catch_up(progress.position).await?;
            if progress.bytes - self.copied.load(Relaxed).min(progress.bytes) <= COPY_WINDOW_BYTES {
                // Let other tasks on this worker thread run between two pieces.
                tokio::task::yield_now().await;
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.follower.changed() => {}
                () = self.acked.notified() => {}
            }
        }
    }

    fn log_progress(&self, progress: &mut Progress) {
        let now = self.core.engine.now();
        if now.since(progress.last_logged) < PROGRESS_LOG_INTERVAL {
            return;
        }
        progress.last_logged = now;
        let seconds = now.since(progress.began).as_secs_f64();
        let left =
            progress.keys_total.saturating_sub(progress.keys) as f64 * seconds / progress.keys.max(1) as f64;
        tracing::info!(
            replica = %self.name(),
            keys = progress.keys,
            of = progress.keys_total,
            mib_per_second = format!("{:.1}", progress.bytes as f64 / seconds / f64::from(1 << 20)),
            seconds_left = format!("{left:.0}"),
            "full sync in progress"
        );
    }
}
