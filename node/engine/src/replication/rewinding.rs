//! A replica with a tail that its primary never had is rewound by keys (rule `rewind-diverged-log`).
//!
//! The intuition: all keys but those that the tail has touched are as they were at the fork, so the primary's log fits them.
//! The others are wrong until the marker of their piece comes by, which states them whole. A wrong value that is renamed
//! meanwhile makes another key wrong. Nothing changes before no wrong key is left; then all is applied behind one barrier.
//! It is tried once: whatever goes amiss, the old data stays, and the next link asks for a whole copy.

use super::receiver::LinkError;
use super::wire::{Fork, Message, Received, TOUCHED_MAX};
use crate::log::{Frame, Kind, Log, NotNext};
use crate::replication::Replication;
use crate::store::effect::KeyChange;
use crate::store::{Change, Effect, Lanes, codec};
use bytes::Bytes;
use capstan_proto::ids::Position;
use capstan_proto::rules::Rule;
use std::collections::BTreeSet;

/// Bytes of pieces and frames that may wait: twice the log that a primary keeps unless it is told otherwise.
const WAITING_MAX: usize = 128 << 20;

/// A rewind under way.
pub(crate) struct Rewinding {
    fork: Fork,
    /// Databases and keys whose value would not be the primary's, were all applied that has come.
    wrong: BTreeSet<(u8, Vec<u8>)>,
    pieces: Vec<Bytes>,
    has_all_pieces: bool,
    markers: usize,
    frames: Vec<Frame>,
    bytes: usize,
}

impl Rewinding {
    /// Begins, and says which keys to ask for; nothing if this node's log cannot tell them. Reads the tail: not for I/O workers.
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
                    // The primary logs the same version itself, and a slot that was freed for it is the next case.
                    Change::Key(KeyChange::Marker { .. } | KeyChange::Version(_)) => continue,
                    Change::Key(KeyChange::Clear) => return None,
                    Change::Key(KeyChange::Rename { to }) => Some(to),
                    Change::Key(_)
                    | Change::Text(_)
                    | Change::Hash(_)
                    | Change::List(_)
                    | Change::Set(_)
                    | Change::Stream(_)
                    | Change::Array(_)
                    | Change::Zset(_) => None,
                };
                for key in other.into_iter().chain([effect.key]) {
                    if wrong.insert((effect.db, key.to_vec())) {
                        codec::encode(&Effect { key, change: Change::DELETE, ..effect }, &mut asked);
                    }
                }
                (asked.len() <= TOUCHED_MAX).then_some(())?;
            }
        }
        tracing::warn!(after = %fork.at, up_to = %last, keys = wrong.len(), "writes that the primary never had are given up");
        let (pieces, frames) = (Vec::new(), Vec::new());
        Some((
            Self { fork, wrong, pieces, has_all_pieces: false, markers: 0, frames, bytes: 0 },
            asked.into(),
        ))
    }

    /// The next piece, their end, or the next frame.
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
        if self.bytes > WAITING_MAX { Err(LinkError::NoRewind("too much has changed")) } else { Ok(()) }
    }

    fn frame(&mut self, frame: Frame) -> Result<(), LinkError> {
        let (last, got) = (self.frames.last().map_or(self.fork.at, Frame::position), frame.position());
        if got.batch != last.batch.next() || got.epoch < last.epoch {
            return Err(LinkError::NotNext(NotNext { last, got }));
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
        self.bytes += frame.bytes().len();
        self.frames.push(frame);
        Ok(())
    }

    /// The piece whose marker this is, if it is one of this rewind.
    fn marked_by(&self, effect: &Effect<'_>) -> Result<Option<Bytes>, LinkError> {
        let Change::Key(KeyChange::Marker { copy, piece }) = effect.change else { return Ok(None) };
        let piece = self.pieces.get(piece as usize).cloned();
        (copy == self.fork.copy)
            .then(|| piece.ok_or(LinkError::OutOfPlace("a marker before its piece")))
            .transpose()
    }

    /// Whether everything is in.
    pub(super) fn is_complete(&self) -> Result<bool, LinkError> {
        match self.has_all_pieces && self.markers == self.pieces.len() {
            true if !self.wrong.is_empty() => Err(LinkError::NoRewind("a key of its tail was renamed")),
            complete => Ok(complete),
        }
    }

    /// Makes data and log the primary's, behind one barrier; says from where on they are complete for its epoch. Blocks.
    pub(super) fn swap(self, lanes: &Lanes, log: &Log) -> Result<Position, LinkError> {
        let mut all = lanes.lock_all();
        let mut apply = |effect: Effect<'_>| all[lanes.of(effect.slot)].apply(&effect);
        for frame in &self.frames {
            for effect in effects_of(frame)? {
                let effect = effect?;
                match self.marked_by(&effect)? {
                    Some(piece) => decoded(&piece).try_for_each(|stated| stated.map(&mut apply))?,
                    None => apply(effect),
                }
            }
        }
        log.start_over(self.fork.at, log.epochs());
        self.frames.iter().try_for_each(|frame| log.append_received(frame)).map_err(LinkError::NotNext)?;
        tracing::info!(fork = %self.fork.at, position = %log.last(), bytes = self.bytes, "rewound by keys");
        Ok(self.fork.level)
    }
}

/// A change of the whole node has none, and names no keys.
fn effects_of(frame: &Frame) -> Result<impl Iterator<Item = Result<Effect<'_>, LinkError>>, LinkError> {
    match frame.kind() {
        Kind::Effects | Kind::EpochOpened => Ok(frame.entries().map(|effect| Ok(effect?))),
        Kind::NodeWide => Err(LinkError::NoRewind("the whole node was changed")),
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
