//! The primary's side of a rewind (rule `rewind-diverged-log`): finds where a replica's log diverges, and
//! sends the keys that the replica's tail has touched.
//!
//! The keys are sent in pieces as in a full sync, each marked in the log under its lane lock (rule
//! `marker-begins-copy`). All pieces are sent first, followed by the log from the fork on. A value that is
//! too large to copy in one short lock hold ends the session, and the replica then requests a full sync.

use super::LINK_TIMEOUT;
use super::session::{Session, SessionError};
use super::wire::{Answer, Fork, Hello, Inbox, Message, Piece, Received, Start};
use crate::engine::awake;
use crate::engine::lane_lock::with_lane;
use crate::engine::offload::Offload;
use crate::export::pieces::put_mark;
use crate::export::{LogReader, Pace};
use crate::log::FollowerOut;
use crate::replication::Replication;
use bytes::Bytes;
use capstan_node_resp::key::Key;
use capstan_node_store::slot_stream::Budget;
use capstan_node_store::{Change, Effect, Lane, Lanes, codec, rebuild};
use capstan_proto::env::Stream;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, ReadHalf};

/// The largest value that a rewind copies, since it keeps the lane locked for the whole value. A collection
/// of this size with small elements takes a millisecond or two.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// A key with its slot and database.
type KeyId = (Slot, u8, Bytes);

/// A rewind that a replica has agreed to.
pub(super) struct Rewind {
    fork: Fork,
    /// The keys that the replica has requested, indexed by lane.
    keys: Vec<Vec<KeyId>>,
}

/// Returns the last position that two logs share, or `None` if they have no epoch in common. Each log is
/// given as the starts of its epochs and its last batch. That suffices because batches with the same position
/// are identical (I6).
pub(super) fn common_position(ours: (&[Start], u64), theirs: (&[Start], u64)) -> Option<Position> {
    let end = |(starts, last): (&[Start], u64), epoch| {
        let at = starts.iter().position(|start| start.0 == epoch)?;
        starts.get(at + 1).map_or(Some(last), |next| next.1.checked_sub(1))
    };
    ours.0.iter().rev().find_map(|&(epoch, _)| {
        let batch = end(ours, epoch)?.min(end(theirs, epoch)?);
        Some(Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) })
    })
}

/// Returns the point where the replica's log diverges from this node's, if it does and this node can send
/// everything after that point.
async fn find(core: &Replication, hello: &Hello) -> Option<Fork> {
    let theirs = hello.position.filter(|_| core.engine.topology().level >= Level::REWIND)?;
    let starts: Vec<Start> =
        core.engine.log.epochs().iter().map(|start| (start.epoch.0, start.first.0)).collect();
    let level = core.engine.log.last();
    let at = common_position((&starts, level.batch.0), (&hello.starts, theirs.batch.0))?;
    (at != theirs && LogReader::check_readable(&core.disk, at).await.is_ok()).then(|| Fork {
        at,
        copy: core.engine.env.random.u64(),
        level,
    })
}

/// Offers a rewind to a replica whose log has diverged, and waits for its list of keys. Returns `None` if
/// there is nothing to offer or the replica asks for a full sync.
pub(super) async fn offer(
    core: &Replication,
    hello: &Hello,
    out: &FollowerOut,
    read: &mut ReadHalf<Stream>,
    inbox: &mut Inbox,
) -> Result<Option<Rewind>, SessionError> {
    let Some(fork) = find(core, hello).await else { return Ok(None) };
    out.send(Message::Answer(Answer::Forked(fork)).to_bytes()?).await?;
    let touched = loop {
        match inbox.pop()? {
            Some(Received::Message(Message::Touched(touched))) => break touched,
            Some(Received::Message(Message::RequestFullSync)) => return Ok(None),
            Some(Received::Message(Message::Ack(_) | Message::Applied(_))) => continue,
            Some(Received::Message(_) | Received::Frame(_)) => return Err(SessionError::SecondHello),
            None => {}
        }
        let came = awake::timeout(LINK_TIMEOUT, read.read_buf(inbox.buffer_mut())).await;
        if came.map_err(|_| SessionError::TimedOut)?? == 0 {
            return Err(SessionError::Closed);
        }
    };
    let lanes = Arc::clone(&core.engine.lanes);
    let keys = Offload::of(&core.engine.env).run(move || by_lane(&lanes, &touched)).await.flatten();
    Ok(Some(Rewind { fork, keys: keys.ok_or(SessionError::NoRewind("its keys cannot be read"))? }))
}

fn by_lane(lanes: &Lanes, touched: &Bytes) -> Option<Vec<Vec<KeyId>>> {
    let (mut keys, mut left) = (vec![Vec::new(); lanes.count()], &touched[..]);
    while !left.is_empty() {
        let (effect, rest) = codec::decode(left).ok()?;
        keys[lanes.of(effect.slot)].push((effect.slot, effect.db, touched.slice_ref(effect.key)));
        left = rest;
    }
    Some(keys)
}

impl Session<'_> {
    /// Sends the current values of the requested keys. Returns the position after which the log must be sent.
    pub(super) async fn rewind(&self, Rewind { fork, keys }: Rewind) -> Result<Position, SessionError> {
        let (copy, mut number) = (fork.copy, 0);
        self.hold.advance(fork.at.batch.0);
        let mut pace = Pace::for_full_sync(&self.core.engine);
        for (lane, mut keys) in keys.into_iter().enumerate() {
            while !keys.is_empty() {
                let taken =
                    with_lane(&self.core.engine.lanes, lane, |lane| take(lane, &mut keys, (copy, number)))
                        .await;
                let effects = taken.ok_or(SessionError::NoRewind("its tail has touched a large value"))?;
                self.out
                    .send(Message::Piece(Piece { copy, number, begins: Vec::new(), effects }).to_bytes()?)
                    .await?;
                number += 1;
                tokio::task::yield_now().await;
                pace.rest().await;
            }
        }
        self.out.send(Message::CopyEnd { copy, pieces: number }.to_bytes()?).await?;
        Ok(fork.at)
    }
}

/// Builds one piece of a rewind and logs its marker. Pops `keys` until the budget for one piece is used up,
/// and encodes for each a deletion followed by its current value, if any. Returns `None` if a value is too
/// large.
fn take(lane: &mut Lane, keys: &mut Vec<KeyId>, mark: (u64, u64)) -> Option<Bytes> {
    let mut effects = Vec::new();
    for _ in 0..Budget::STANDARD.steps {
        let Some((slot, db, key)) = keys.pop_if(|_| effects.len() < Budget::STANDARD.bytes) else { break };
        let mut put =
            |change: Change<'_>| codec::encode(&Effect { slot, db, key: &key, change }, &mut effects);
        put(Change::DELETE);
        if let Some(entry) = lane.find(db, Key { bytes: &key, slot, hash: lane.hasher().hash(&key) }) {
            let entry = &*entry.expanded();
            let size = entry.object().map_or(entry.value().len(), |object| object.memory());
            (size <= VALUE_BYTES_MAX).then(|| rebuild::all(entry, put))?;
        }
    }
    put_mark(lane, mark);
    Some(effects.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_diverge_at_the_earlier_end_of_their_newest_common_epoch() {
        let at = |theirs: &[Start], last| {
            common_position((&[(1, 1), (3, 10), (6, 20)], 30), (theirs, last))
                .map(|at| (at.epoch.0, at.batch.0))
        };
        assert_eq!(at(&[(1, 1), (3, 10)], 25), Some((3, 19)));
        assert_eq!(at(&[(1, 1), (3, 10), (4, 15)], 16), Some((3, 14)));
        assert_eq!(at(&[(1, 1), (2, 12)], 40), Some((1, 9)));
        assert_eq!(at(&[(2, 1)], 5), None);
    }
}
