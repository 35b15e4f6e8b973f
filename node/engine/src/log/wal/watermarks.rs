//! How far the log on disk has come, what may be acknowledged by that, and what is to be written or synced next. Pure.
//!
//! The intuition: what is synced can always be acknowledged. What is only written can be once the mark on disk says that this
//! is done here, so that the next life knows what a reboot may have cost. Nothing can while no manifest names this history.

use super::file_check::NeededFiles;
use super::format::{Name, Promise};
use crate::log::{Frame, Kind};
use capstan_proto::env::Boot;
use capstan_proto::ids::{Position, ShardId};
use std::collections::VecDeque;
use std::time::Duration;

/// A segment ends with the frame that takes it beyond this. Unit tests see many.
pub(crate) const SEGMENT: u64 = if cfg!(test) { 2048 } else { 16 << 20 };
/// Under `everysec` a sync begins so long after a write, and has the rest of the second.
const SYNC_AFTER: Duration = Duration::from_millis(900);
/// Frames of one write: the kernel takes 1024 parts.
const FRAMES_A_WRITE: usize = 1000;
/// Bytes of one write, beside its last frame.
const BYTES_A_WRITE: usize = 4 << 20;
/// More never waits for the disk, beside the newest frame: a checkpoint has to make up for it.
const QUEUED_MAX: usize = 1 << 30;

/// `appendfsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Policy {
    Always,
    #[default]
    EverySecond,
    No,
}

/// How the history stands that is being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Footing {
    /// There is none.
    #[default]
    Off,
    /// It was switched on under way: nobody waits for its first checkpoint.
    Joining,
    /// Its first checkpoint is waited for.
    Anew,
    /// The manifest names it.
    Based,
}

/// Frames that follow each other in one segment.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) stream: u64,
    /// The segment that begins with them.
    pub(crate) begins: Option<Name>,
    /// A file that may become it.
    pub(super) spare: Option<Name>,
    pub(super) frames: Vec<Frame>,
}

/// What one sync is for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    stream: u64,
    up_to: u64,
    /// Stream, batch and promise of the mark that is written behind it.
    pub(crate) mark: Option<(u64, u64, Promise)>,
    /// The promise is a new one: the mark is synced too.
    pub(super) promises: bool,
}

/// One history. `synced <= written <= last`; the frames between the last two are queued, or being written.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) stream: u64,
    pub(crate) last: Position,
    written: u64,
    pub(crate) synced: u64,
    /// Where this life took it up: segments before may hold frames of a future that was lost, and are never used again.
    pub(crate) inherited: u64,
    /// The batch that opened the newest epoch (rule `batch-opens-epoch`).
    opened: u64,
    /// Somebody waits for this one to be synced.
    pub(super) urged: u64,
    /// Up to here replies have left without a look at the disk.
    unguarded: u64,
    unsynced_since: Option<Boot>,
    /// Each with whether it begins a segment.
    queue: VecDeque<(Frame, bool)>,
    pub(crate) queued: usize,
    /// What the newest segment still takes.
    room: u64,
    /// Bytes of log behind the checkpoint.
    pub(crate) grown: u64,
    pub(crate) spares: Vec<Name>,
    pub(crate) needed: NeededFiles,
}

impl History {
    fn new(stream: u64, last: Position) -> Self {
        let at = last.batch.0;
        Self { stream, last, written: at, synced: at, inherited: at, ..Self::default() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) footing: Footing,
    pub(crate) policy: Policy,
    pub(crate) shard: Option<ShardId>,
    pub(crate) history: History,
    /// Drawn for each life, and counted on.
    pub(super) next_stream: u64,
    /// The history that the manifest names, and how far it is synced.
    kept: Option<(u64, u64)>,
    /// What the mark on the medium promises of which history, if that is known.
    said: Option<(u64, Promise)>,
    /// Nothing has happened since recovery: the mark of the last life stays, and with it the doubt that it leaves.
    untouched: bool,
}

impl Ledger {
    /// Goes on with a history that was recovered, and is synced.
    pub(crate) fn resume(&mut self, stream: u64, last: Position, grown: u64) {
        self.history = History { grown, ..History::new(stream, last) };
        (self.footing, self.kept, self.untouched) = (Footing::Based, Some((stream, last.batch.0)), true);
    }

    /// It is synced only so far, and cannot go on.
    pub(crate) fn give_up(&mut self, synced: u64) {
        self.kept = self.kept.map(|(stream, batch)| (stream, batch.min(synced)));
        self.break_off(self.history.last);
    }

    /// Another history begins behind a position, or none.
    pub(crate) fn begin(&mut self, footing: Footing, last: Position) {
        self.next_stream = self.next_stream.wrapping_add(1);
        (self.footing, self.history, self.untouched) = (footing, History::new(self.next_stream, last), false);
    }

    /// The log on disk does not lead to the data at this position.
    pub(crate) fn break_off(&mut self, last: Position) {
        match self.footing {
            Footing::Off => {}
            Footing::Joining => self.begin(Footing::Joining, last),
            Footing::Anew | Footing::Based => self.begin(Footing::Anew, last),
        }
    }

    pub(crate) fn push(&mut self, frame: &Frame) {
        let (history, len) = (&mut self.history, frame.bytes().len());
        if history.queued > QUEUED_MAX {
            return self.break_off(frame.position());
        }
        let begins = history.room == 0;
        history.room = if begins { SEGMENT } else { history.room }.saturating_sub(len as u64);
        history.queue.push_back((frame.clone(), begins));
        history.queued += len;
        history.grown += len as u64;
        history.last = frame.position();
        if frame.kind() == Kind::EpochOpened {
            history.opened = frame.number();
        }
        self.untouched = false;
    }

    /// A checkpoint begins, and so does a segment with the next frame.
    pub(crate) const fn end_segment(&mut self) {
        self.history.room = 0;
    }

    /// A manifest is in force, which has made so many bytes of log needless.
    pub(crate) fn commit(&mut self, stream: u64, to: u64, needless: u64) {
        let history = &mut self.history;
        if stream != history.stream {
            self.kept = self.kept.filter(|kept| kept.0 == stream).or(Some((stream, to)));
            return;
        }
        if self.footing == Footing::Joining {
            history.unguarded = history.unguarded.max(history.last.batch.0);
        }
        history.grown -= needless;
        (self.footing, self.kept) = (Footing::Based, Some((stream, history.synced)));
    }

    /// Up to which batch anything may be acknowledged.
    pub(crate) fn gate(&self) -> u64 {
        match self.footing {
            Footing::Off | Footing::Joining => u64::MAX,
            Footing::Anew => 0,
            Footing::Based if self.waits_for_syncs() => self.history.synced,
            Footing::Based => self.history.written,
        }
    }

    pub(crate) fn waits_for_syncs(&self) -> bool {
        self.policy == Policy::Always
            || self.history.synced < self.history.opened
            || self.said != Some((self.history.stream, Promise::Written))
    }

    /// The newest batch that a power cut leaves.
    pub(crate) fn durable(&self) -> Option<u64> {
        (self.footing == Footing::Based).then_some(self.history.synced)
    }

    fn promise(&self) -> Promise {
        match self.policy {
            _ if self.footing != Footing::Based || self.history.written < self.history.unguarded => {
                Promise::Nothing
            }
            Policy::Always => Promise::Synced,
            Policy::EverySecond | Policy::No => Promise::Written,
        }
    }

    /// Replies will leave without a look at the disk.
    pub(crate) const fn withdraw_promise(&mut self) {
        (self.history.unguarded, self.untouched) = (u64::MAX, false);
    }

    /// Whether this life has put a mark on the medium.
    pub(super) const fn is_marked(&self) -> bool {
        self.said.is_some()
    }

    pub(crate) fn owes_promise(&self) -> bool {
        !self.untouched && self.kept.is_some_and(|(stream, _)| self.said != Some((stream, self.promise())))
    }

    /// Whether there is nothing left to do.
    pub(crate) fn is_settled(&self) -> bool {
        self.history.synced == self.history.last.batch.0 && !self.owes_promise()
    }

    /// Whether the next write begins a segment; nothing if there is none.
    pub(super) fn next_begins(&self) -> Option<bool> {
        self.history.queue.front().map(|(_, begins)| *begins)
    }

    pub(super) fn take_run(&mut self) -> Option<Run> {
        let History { stream, queue, spares, .. } = &mut self.history;
        let (first, begins) = queue.pop_front()?;
        let begins = begins.then_some(Name::Segment { stream: *stream, first: first.number() });
        let (mut bytes, mut frames) = (first.bytes().len(), vec![first]);
        while frames.len() < FRAMES_A_WRITE
            && bytes < BYTES_A_WRITE
            && let Some((frame, _)) = queue.pop_front_if(|(_, begins)| !*begins)
        {
            bytes += frame.bytes().len();
            frames.push(frame);
        }
        Some(Run { stream: *stream, begins, spare: begins.and_then(|_| spares.pop()), frames })
    }

    /// A run that was begun then is written.
    pub(super) fn wrote(&mut self, run: &Run, began: Boot) {
        let history = &mut self.history;
        if run.stream == history.stream {
            history.needed.add(run.begins, &run.frames);
            history.written += run.frames.len() as u64;
            history.queued -= run.frames.iter().map(|frame| frame.bytes().len()).sum::<usize>();
            history.unsynced_since.get_or_insert(began);
        }
    }

    /// It is to be written once more, at the same place.
    pub(super) fn put_back(&mut self, run: Run) {
        if run.stream == self.history.stream {
            for (at, frame) in run.frames.into_iter().enumerate().rev() {
                self.history.queue.push_front((frame, at == 0 && run.begins.is_some()));
            }
        }
    }

    /// When the next sync is due.
    pub(super) fn sync_due(&self) -> Option<Boot> {
        const AT_ONCE: Option<Boot> = Some(Boot(0));
        if self.owes_promise() {
            return AT_ONCE;
        }
        let since = self.history.unsynced_since?;
        if self.history.urged > self.history.synced
            || self.footing == Footing::Based && self.waits_for_syncs()
        {
            return AT_ONCE;
        }
        (self.policy != Policy::No).then(|| since.after(SYNC_AFTER))
    }

    pub(super) fn take_round(&mut self) -> Round {
        let (stream, up_to, promises) = (self.history.stream, self.history.written, self.owes_promise());
        let mark =
            self.kept.map(|(of, batch)| (of, if of == stream { up_to } else { batch }, self.promise()));
        self.history.unsynced_since = None;
        self.said.take_if(|_| promises);
        Round { stream, up_to, mark, promises }
    }

    /// The log is synced; `marked`: and its mark written.
    pub(crate) fn synced(&mut self, round: Round, marked: bool) {
        if round.stream == self.history.stream {
            self.history.synced = round.up_to;
        }
        if let Some((_, batch)) = self.kept.as_mut().filter(|kept| kept.0 == round.stream) {
            *batch = round.up_to;
        }
        self.said = round.mark.filter(|_| marked).map(|(stream, _, promise)| (stream, promise));
    }
}
