//! The replica's side of a rewind: repairs the keys touched by a tail that its primary never had (rule
//! `rewind-diverged-log`).
//!
//! Keys that the tail did not touch are as they were at the fork, so the primary's log applies to them. A
//! touched key is *wrong* until the marker of its piece arrives, because the piece has its complete value.
//! Renaming a wrong key meanwhile makes the destination wrong. Nothing is applied until no wrong key is left.
//! A small rewind is then applied with all lanes locked. A larger one would block every command for too long, so it locks
//! one lane at a time, while reads of keys are refused, and other reads wait.
//!
//! A rewind is attempted once. If it fails, the old data stays and the next link asks for a full sync.

use super::receiver::LinkError;
use super::wire::{Fork, Message, Received, TOUCHED_KEYS_BYTES_MAX};
use crate::engine::Engine;
use crate::log::{Frame, Kind, Log, OutOfSequence};
use crate::replication::Replication;
use bytes::Bytes;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::{Change, Effect, codec};
use capstan_proto::ids::Position;
use capstan_proto::rules::Rule;
use std::collections::BTreeSet;

/// A rewind may buffer this many bytes of pieces and frames, or as many as the node's data takes. The shadow of a
/// full sync would need that memory too.
const SHORT_REWIND_BYTES: usize = 128 << 20;
/// The largest rewind that is applied with all lanes locked, which takes some milliseconds.
const ATOMIC_REWIND_BYTES_MAX: usize = 256 << 10;
/// A larger rewind releases its lane after this many effects.
const EFFECTS_PER_LOCK_MAX: usize = 1024;

/// A rewind in progress.
pub(crate) struct Rewinding {
    fork: Fork,
    /// The keys, with their databases, that would differ from the primary's if everything received so far
    /// were applied.
    wrong: BTreeSet<(u8, Vec<u8>)>,
    pieces: Vec<Bytes>,
    has_all_pieces: bool,
    markers: usize,
    frames: Vec<Frame>,
    bytes: usize,
    bytes_max: usize,
}

impl Rewinding {
    /// Starts a rewind, and returns it with the encoded keys to request. Returns `None` if a rewind was
    /// already tried at this position, or the log cannot provide the keys. This reads the whole tail, so do
    /// not call it on a worker thread.
    pub(super) fn begin(core: &Replication, fork: Fork) -> Option<(Self, Bytes)> {
        let last = core.engine.log.last();
        if std::mem::replace(&mut *core.tried_rewind.lock(), last) == last {
            return None;
        }
        let tail = core.engine.log.read_after(fork.at, usize::MAX).ok()?;
        let (mut wrong, mut asked) = (BTreeSet::new(), Vec::new());
        for frame in tail.iter().filter(|_| core.engine.env.rules.on(Rule::TailIsNotContinued)) {
            for effect in effects_of(frame).ok()? {
                let effect = effect.ok()?;
                let other = match effect.change {
                    // A `Version` change records that a slot left or joined the shard. It needs no repair,
                    // because the primary logs the same change itself. If it freed the slot's keys, that
                    // appears as `Clear` below.
                    Change::Key(KeyChange::Marker { .. } | KeyChange::Version(_)) => continue,
                    // A rewind fetches keys from the primary, and cannot fetch a bookmark or a whole slot.
                    Change::Key(
                        KeyChange::Clear
                        | KeyChange::ClearDatabase
                        | KeyChange::SwapDatabases { .. }
                        | KeyChange::Bookmark(_),
                    ) => return None,
                    Change::Key(KeyChange::Rename { to }) => Some(to),
                    Change::Key(_)
                    | Change::Text(_)
                    | Change::Hash(_)
                    | Change::List(_)
                    | Change::Set(_)
                    | Change::Stream(_)
                    | Change::Registered(_)
                    | Change::Zset(_) => None,
                };
                for key in other.into_iter().chain([effect.key]) {
                    if wrong.insert((effect.db, key.to_vec())) {
                        codec::encode(&Effect { key, change: Change::DELETE, ..effect }, &mut asked);
                    }
                }
                (asked.len() <= TOUCHED_KEYS_BYTES_MAX).then_some(())?;
            }
        }
        tracing::warn!(after = %fork.at, up_to = %last, keys = wrong.len(), "discarding writes that the primary never had");
        let bytes_max = core.engine.lanes.memory().max(SHORT_REWIND_BYTES);
        let (pieces, frames) = (Vec::new(), Vec::new());
        Some((
            Self { fork, wrong, pieces, has_all_pieces: false, markers: 0, frames, bytes: 0, bytes_max },
            asked.into(),
        ))
    }

    /// Buffers the next piece, the end of the pieces, or the next frame.
    pub(super) fn take(&mut self, received: Received) -> Result<(), LinkError> {
        let next = (self.fork.copy, self.pieces.len() as u64);
        match received {
            Received::Message(Message::Piece(piece)) if (piece.copy, piece.number) == next => {
                self.bytes += size_of::<Bytes>() + piece.effects.len();
                self.pieces.push(piece.effects);
            }
            Received::Message(Message::CopyEnd { copy, pieces }) if (copy, pieces) == next => {
                self.has_all_pieces = true;
            }
            Received::Message(_) => return Err(LinkError::OutOfPlace("a part of another copy")),
            Received::Frame(frame) => self.frame(frame)?,
        }
        if self.bytes > self.bytes_max {
            Err(LinkError::NoRewind("the changes exceed the buffer for a rewind"))
        } else {
            Ok(())
        }
    }

    fn frame(&mut self, frame: Frame) -> Result<(), LinkError> {
        let (last, got) = (self.frames.last().map_or(self.fork.at, Frame::position), frame.position());
        if got.batch != last.batch.next() || got.epoch < last.epoch {
            return Err(LinkError::NotNext(OutOfSequence { last, got }));
        }
        for effect in effects_of(&frame)? {
            let effect = effect?;
            if let Some(piece) = self.marked_by(&effect)? {
                self.markers += 1;
                for stated in decoded(&piece) {
                    let stated = stated?;
                    if stated.change == Change::DELETE {
                        self.wrong.remove(&(stated.db, stated.key.to_vec()));
                    }
                }
            } else if let Change::Key(KeyChange::Rename { to }) = effect.change
                && self.wrong.contains(&(effect.db, effect.key.to_vec()))
            {
                self.wrong.insert((effect.db, to.to_vec()));
            }
        }
        self.bytes += size_of::<Frame>() + frame.bytes().len();
        self.frames.push(frame);
        Ok(())
    }

    /// Returns the piece that `effect` marks, if it is a marker of this rewind.
    fn marked_by(&self, effect: &Effect<'_>) -> Result<Option<Bytes>, LinkError> {
        let Change::Key(KeyChange::Marker { copy, piece }) = effect.change else { return Ok(None) };
        let piece = self.pieces.get(piece as usize).cloned();
        (copy == self.fork.copy)
            .then(|| piece.ok_or(LinkError::OutOfPlace("a marker before its piece")))
            .transpose()
    }

    /// Returns whether all pieces and their markers have arrived. Fails if some keys would even then differ
    /// from the primary's (`wrong`).
    pub(super) fn is_complete(&self) -> Result<bool, LinkError> {
        match self.has_all_pieces && self.markers == self.pieces.len() {
            true if !self.wrong.is_empty() => Err(LinkError::NoRewind("a key of its tail was renamed")),
            complete => Ok(complete),
        }
    }

    /// Applies the rewind to the data and the log. Returns the position that the replica must reach to be in sync in
    /// the primary's epoch. The caller holds `between_batches`, so that no copy includes a part of it. Blocking.
    pub(super) fn apply(self, engine: &Engine) -> Result<Position, LinkError> {
        let (lanes, log) = (&engine.lanes, &engine.log);
        if self.bytes <= ATOMIC_REWIND_BYTES_MAX {
            let mut all = lanes.lock_all();
            return self.apply_with(log, |effect| all[lanes.of(effect.slot)].apply(&effect));
        }
        let (mut held, mut held_number, mut applied) = (None, 0, 0);
        let apply = move |effect: Effect<'_>| {
            let number = lanes.of(effect.slot);
            if number != held_number || applied == EFFECTS_PER_LOCK_MAX {
                (held, held_number, applied) = (None, number, 0);
            }
            held.get_or_insert_with(|| lanes.lock_long(number)).apply(&effect);
            applied += 1;
        };
        engine.readers.exclude_during(lanes, || self.apply_with(log, apply))
    }

    fn apply_with(self, log: &Log, mut apply: impl FnMut(Effect<'_>)) -> Result<Position, LinkError> {
        for frame in &self.frames {
            for effect in effects_of(frame)? {
                let effect = effect?;
                match self.marked_by(&effect)? {
                    Some(piece) => decoded(&piece).try_for_each(|stated| stated.map(&mut apply))?,
                    None => apply(effect),
                }
            }
        }
        // This releases the last lane of a large rewind.
        drop(apply);
        log.start_over(self.fork.at, log.epochs());
        self.frames.iter().try_for_each(|frame| log.append_received(frame)).map_err(LinkError::NotNext)?;
        if self.bytes > SHORT_REWIND_BYTES {
            // The checkpoint that follows includes these frames, so spare the disk from writing them too.
            log.wal().restart_stream(log.last());
        }
        tracing::info!(fork = %self.fork.at, position = %log.last(), bytes = self.bytes, "rewound by keys");
        Ok(self.fork.level)
    }
}

/// Returns the effects in `frame`. Fails for a change to the whole node, which names no keys and so cannot be
/// rewound.
fn effects_of(frame: &Frame) -> Result<impl Iterator<Item = Result<Effect<'_>, LinkError>>, LinkError> {
    match frame.kind() {
        Kind::Effects | Kind::EpochOpened => Ok(frame.entries().map(|effect| Ok(effect?))),
        Kind::NodeWide => Err(LinkError::NoRewind("the log contains a FLUSHALL, FLUSHDB or SWAPDB")),
    }
}

fn decoded(mut bytes: &[u8]) -> impl Iterator<Item = Result<Effect<'_>, LinkError>> {
    std::iter::from_fn(move || {
        let read = (!bytes.is_empty()).then(|| codec::decode(std::mem::take(&mut bytes)))?;
        Some(read.map_err(LinkError::Entry).map(|(effect, rest)| {
            bytes = rest;
            effect
        }))
    })
}
