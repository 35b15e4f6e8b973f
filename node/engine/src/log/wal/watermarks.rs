//! Tracks how far the WAL is written and fsynced, which batches may therefore be acknowledged, and what to
//! write or fsync next. No I/O.
//!
//! A batch can be acknowledged once it is fsynced. Unless `appendfsync` is `always`, writing it is enough,
//! but only after the file `synced` records that replies do not wait for fsync. That tells the next
//! incarnation that a reboot may have lost acknowledged writes.
//!
//! A new WAL allows no acknowledgement until its first checkpoint is complete. The exception is a WAL that
//! was enabled at runtime: replies do not wait for it until then.

use super::file_check::NeededFiles;
use super::format::{FileName, Promise};
use crate::log::{Frame, Kind};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Position, ShardId};
use std::collections::VecDeque;
use std::time::Duration;

/// The size at which a WAL segment is full, so that the next frame starts a new one. Unit tests use a small
/// value to get many segments.
pub(crate) const SEGMENT_BYTES: u64 = if cfg!(test) { 2048 } else { 16 << 20 };
/// Under `appendfsync everysec`, an fsync starts this long after the oldest unsynced write, so that it can
/// finish within one second of that write.
const SYNC_AFTER: Duration = Duration::from_millis(900);
/// Maximum frames per write. The kernel accepts 1024 buffers per vectored write.
const WRITE_FRAMES_MAX: usize = 1000;
/// Maximum bytes per write, not counting its last frame.
const WRITE_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes queued for the WAL writer, not counting the newest frame. Beyond it the queue is dropped,
/// and the WAL starts over with a new checkpoint.
const WAL_QUEUE_BYTES_MAX: usize = 1 << 30;

/// The setting `appendfsync`: when the WAL is fsynced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum FsyncPolicy {
    Always,
    #[default]
    EverySecond,
    No,
}

/// Whether the WAL is enabled, and whether it has the checkpoint that it needs to be recoverable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum StreamPhase {
    /// The WAL is disabled.
    #[default]
    Off,
    /// The WAL was enabled at runtime. Replies do not wait for its first checkpoint.
    Enabling,
    /// The WAL has started over, and replies wait until its first checkpoint is complete.
    AwaitingCheckpoint,
    /// The WAL is recoverable: the manifest names it and its checkpoint.
    Active,
}

/// Consecutive frames that are written to one segment in one call.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) stream: u64,
    /// The segment that starts with these frames, if any.
    pub(crate) begins: Option<FileName>,
    /// An obsolete segment file to reuse for the new segment.
    pub(super) spare: Option<FileName>,
    pub(super) frames: Vec<Frame>,
}

impl Run {
    pub(super) fn largest_frame_bytes(&self) -> usize {
        self.frames.iter().map(|frame| frame.bytes().len()).max().unwrap_or(0)
    }
}

/// The plan for one fsync.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncRound {
    stream: u64,
    up_to: u64,
    /// The contents of the sync mark to write after the fsync: the WAL's stream id, the fsynced batch, and
    /// the guarantee for acknowledged writes.
    pub(crate) mark: Option<(u64, u64, Promise)>,
    /// Whether the sync mark's guarantee (`Promise`) changes, so that the mark must be fsynced too.
    pub(super) is_new_promise: bool,
}

/// A WAL stream: a gapless sequence of batches, identified by `stream`. `synced <= written <= last`; frames
/// between `written` and `last` are queued or being written.
#[derive(Debug, Default)]
pub(crate) struct WalStream {
    pub(crate) stream: u64,
    pub(crate) last: Position,
    pub(crate) written: u64,
    pub(crate) synced: u64,
    /// Segments that begin before this batch are not read for replicas, because one of them is unreadable or
    /// about to be reused.
    pub(crate) readable_from: u64,
    /// The last batch that the stream had when this incarnation began or recovered it. Segments up to there
    /// may contain leftover frames from before a crash, so their files are never reused.
    pub(crate) inherited: u64,
    /// The batch that opened the newest epoch (rule `batch-opens-epoch`).
    opened: u64,
    /// The newest batch for which an fsync was requested.
    pub(super) fsync_requested: u64,
    /// Replies up to this batch may have been sent without waiting for the disk, because the WAL was being
    /// switched on or off.
    unguarded: u64,
    unsynced_since: Option<BootInstant>,
    /// Encoded batches that wait to be written, each with whether it starts a new segment.
    queue: VecDeque<(Frame, bool)>,
    pub(crate) queued: usize,
    /// Bytes that the newest segment still accepts.
    segment_free_bytes: u64,
    /// Bytes of WAL since the checkpoint.
    pub(crate) bytes_since_checkpoint: u64,
    pub(crate) spares: Vec<FileName>,
    pub(crate) needed: NeededFiles,
}

impl WalStream {
    /// Returns whether recovery would need a batch that could not be read for a replica.
    pub(crate) fn needs_unreadable_batch(&self) -> bool {
        self.needed.includes(self.readable_from.saturating_sub(1))
    }

    fn new(stream: u64, last: Position) -> Self {
        let at = last.batch.0;
        Self { stream, last, written: at, synced: at, inherited: at, ..Self::default() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Watermarks {
    pub(crate) phase: StreamPhase,
    pub(crate) policy: FsyncPolicy,
    pub(crate) shard: Option<ShardId>,
    pub(crate) current: WalStream,
    /// The id of the latest stream. It starts at a random value in each incarnation, and is incremented for
    /// each new stream.
    pub(super) next_stream: u64,
    /// The stream that the manifest names, and the batch up to which it is fsynced.
    manifest_stream: Option<(u64, u64)>,
    /// The stream id and the guarantee for acknowledged writes that the sync mark on disk records, if known.
    marked_promise: Option<(u64, Promise)>,
    /// Whether nothing was logged since recovery. While that is so, the previous incarnation's sync mark is
    /// not overwritten, so that it still shows whether acknowledged writes may have been lost.
    untouched: bool,
}

impl Watermarks {
    /// Continues the WAL with id `stream` that recovery has read. It is fsynced up to `last`, and has `grown`
    /// bytes since its checkpoint.
    pub(crate) fn resume(&mut self, stream: u64, last: Position, grown: u64) {
        self.current = WalStream { bytes_since_checkpoint: grown, ..WalStream::new(stream, last) };
        (self.phase, self.manifest_stream, self.untouched) =
            (StreamPhase::Active, Some((stream, last.batch.0)), true);
    }

    /// Starts the WAL over with a new checkpoint, instead of continuing the recovered one, which is fsynced
    /// only up to batch `synced`.
    pub(crate) fn abandon_stream(&mut self, synced: u64) {
        self.manifest_stream = self.manifest_stream.map(|(stream, batch)| (stream, batch.min(synced)));
        self.restart_stream(self.current.last);
    }

    /// Starts a new, empty WAL stream after position `last` in the phase `phase`. The phase `Off` disables
    /// the WAL.
    pub(crate) fn begin(&mut self, phase: StreamPhase, last: Position) {
        self.next_stream = self.next_stream.wrapping_add(1);
        (self.phase, self.current, self.untouched) = (phase, WalStream::new(self.next_stream, last), false);
    }

    /// Starts the WAL over after position `last`, with a new checkpoint, unless it is disabled. Called when
    /// replaying the frames on disk would not produce the data at `last`.
    pub(crate) fn restart_stream(&mut self, last: Position) {
        match self.phase {
            StreamPhase::Off => {}
            StreamPhase::Enabling => self.begin(StreamPhase::Enabling, last),
            StreamPhase::AwaitingCheckpoint | StreamPhase::Active => {
                self.begin(StreamPhase::AwaitingCheckpoint, last)
            }
        }
    }

    pub(crate) fn push(&mut self, frame: &Frame) {
        let (history, len) = (&mut self.current, frame.bytes().len());
        if history.queued > WAL_QUEUE_BYTES_MAX {
            return self.restart_stream(frame.position());
        }
        let begins = history.segment_free_bytes == 0;
        history.segment_free_bytes =
            if begins { SEGMENT_BYTES } else { history.segment_free_bytes }.saturating_sub(len as u64);
        history.queue.push_back((frame.clone(), begins));
        history.queued += len;
        history.bytes_since_checkpoint += len as u64;
        history.last = frame.position();
        if frame.kind() == Kind::EpochOpened {
            history.opened = frame.number();
        }
        self.untouched = false;
    }

    /// Makes the next frame start a new segment. Called when a checkpoint begins.
    pub(crate) const fn end_segment(&mut self) {
        self.current.segment_free_bytes = 0;
    }

    /// Records that a manifest for `stream` is durable. Its checkpoint ends at batch `to`, and has made
    /// `obsolete_bytes` of the WAL obsolete.
    pub(crate) fn commit(&mut self, stream: u64, to: u64, obsolete_bytes: u64) {
        let history = &mut self.current;
        if stream != history.stream {
            self.manifest_stream =
                self.manifest_stream.filter(|kept| kept.0 == stream).or(Some((stream, to)));
            return;
        }
        if self.phase == StreamPhase::Enabling {
            history.unguarded = history.unguarded.max(history.last.batch.0);
        }
        history.bytes_since_checkpoint -= obsolete_bytes;
        (self.phase, self.manifest_stream) = (StreamPhase::Active, Some((stream, history.synced)));
    }

    /// Returns the newest batch that may be acknowledged.
    pub(crate) fn gate(&self) -> u64 {
        match self.phase {
            StreamPhase::Off | StreamPhase::Enabling => u64::MAX,
            StreamPhase::AwaitingCheckpoint => 0,
            StreamPhase::Active if self.waits_for_syncs() => self.current.synced,
            StreamPhase::Active => self.current.written,
        }
    }

    pub(crate) fn waits_for_syncs(&self) -> bool {
        self.policy == FsyncPolicy::Always
            || self.current.synced < self.current.opened
            || self.marked_promise != Some((self.current.stream, Promise::Written))
    }

    /// Returns the newest batch that would survive a power failure. Returns `None` if the WAL is off, or is
    /// waiting for the checkpoint without which it cannot be recovered.
    pub(crate) fn durable(&self) -> Option<u64> {
        (self.phase == StreamPhase::Active).then_some(self.current.synced)
    }

    fn promise(&self) -> Promise {
        match self.policy {
            _ if self.phase != StreamPhase::Active || self.current.written < self.current.unguarded => {
                Promise::Nothing
            }
            FsyncPolicy::Always => Promise::Synced,
            FsyncPolicy::EverySecond | FsyncPolicy::No => Promise::Written,
        }
    }

    /// Makes the next sync mark stop guaranteeing that the WAL has all acknowledged writes. Called before the
    /// WAL is switched off, after which replies no longer wait for the disk.
    pub(crate) const fn withdraw_promise(&mut self) {
        (self.current.unguarded, self.untouched) = (u64::MAX, false);
    }

    /// Returns whether this incarnation has written a sync mark.
    pub(super) const fn is_marked(&self) -> bool {
        self.marked_promise.is_some()
    }

    pub(crate) fn is_mark_outdated(&self) -> bool {
        !self.untouched
            && self
                .manifest_stream
                .is_some_and(|(stream, _)| self.marked_promise != Some((stream, self.promise())))
    }

    /// Returns whether every batch is fsynced, and the sync mark does not need rewriting with a new
    /// `Promise`.
    pub(crate) fn is_settled(&self) -> bool {
        self.current.synced == self.current.last.batch.0 && !self.is_mark_outdated()
    }

    /// Returns whether the next write starts a segment, or `None` if no frame is queued.
    pub(super) fn next_begins(&self) -> Option<bool> {
        self.current.queue.front().map(|(_, begins)| *begins)
    }

    pub(super) fn take_run(&mut self) -> Option<Run> {
        let WalStream { stream, queue, spares, .. } = &mut self.current;
        let (first, begins) = queue.pop_front()?;
        let begins = begins.then_some(FileName::Segment { stream: *stream, first: first.number() });
        let (mut bytes, mut frames) = (first.bytes().len(), vec![first]);
        while frames.len() < WRITE_FRAMES_MAX
            && bytes < WRITE_BYTES_MAX
            && let Some((frame, _)) = queue.pop_front_if(|(_, begins)| !*begins)
        {
            bytes += frame.bytes().len();
            frames.push(frame);
        }
        Some(Run { stream: *stream, begins, spare: begins.and_then(|_| spares.pop()), frames })
    }

    /// Records that `run` was written, by a call that started at `began`.
    pub(super) fn wrote(&mut self, run: &Run, began: BootInstant) {
        let history = &mut self.current;
        if run.stream == history.stream {
            history.needed.add(run.begins, &run.frames);
            history.written += run.frames.len() as u64;
            history.queued -= run.frames.iter().map(|frame| frame.bytes().len()).sum::<usize>();
            history.unsynced_since.get_or_insert(began);
        }
    }

    /// Puts the frames of a failed write back at the front of the queue, to be retried at the same file
    /// offset.
    pub(super) fn put_back(&mut self, run: Run) {
        if run.stream == self.current.stream {
            for (at, frame) in run.frames.into_iter().enumerate().rev() {
                self.current.queue.push_front((frame, at == 0 && run.begins.is_some()));
            }
        }
    }

    /// Returns when the next fsync is due, if one is needed.
    pub(super) fn sync_due(&self) -> Option<BootInstant> {
        const AT_ONCE: Option<BootInstant> = Some(BootInstant(0));
        if self.is_mark_outdated() {
            return AT_ONCE;
        }
        let since = self.current.unsynced_since?;
        if self.current.fsync_requested > self.current.synced
            || self.phase == StreamPhase::Active && self.waits_for_syncs()
        {
            return AT_ONCE;
        }
        (self.policy != FsyncPolicy::No).then(|| since.after(SYNC_AFTER))
    }

    pub(super) fn take_round(&mut self) -> SyncRound {
        let (stream, up_to, promises) = (self.current.stream, self.current.written, self.is_mark_outdated());
        let mark = self
            .manifest_stream
            .map(|(of, batch)| (of, if of == stream { up_to } else { batch }, self.promise()));
        self.current.unsynced_since = None;
        self.marked_promise.take_if(|_| promises);
        SyncRound { stream, up_to, mark, is_new_promise: promises }
    }

    /// Records a completed fsync. `marked` is whether the sync mark was written too.
    pub(crate) fn synced(&mut self, round: SyncRound, marked: bool) {
        if round.stream == self.current.stream {
            self.current.synced = round.up_to;
        }
        if let Some((_, batch)) = self.manifest_stream.as_mut().filter(|kept| kept.0 == round.stream) {
            *batch = round.up_to;
        }
        self.marked_promise = round.mark.filter(|_| marked).map(|(stream, _, promise)| (stream, promise));
    }
}
