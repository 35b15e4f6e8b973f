//! Encodes the keys of a set-aside entry as an RDB file. The data does not change meanwhile. All calls are
//! blocking.

use super::Loss;
use super::entries::Reason;
use crate::log::Kind;
use crate::persistence::Persistence;
use crate::persistence::dump::{Dump, Format};
use capstan_node_resp::key::Key;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::rdb::file::RdbWriter;
use capstan_node_store::{Change, NodeWide};
use capstan_proto::ids::Position;
use capstan_proto::settings::FAILOVER_MAX_LOSS;
use std::collections::BTreeSet;
use std::io;

/// Maximum size of the keys written by a log's tail that are collected in memory to be set aside. If they are
/// larger, all of the node's keys are set aside instead, piece by piece.
const TAIL_BYTES_MAX: usize = 64 << 20;

/// The keys to write to one set-aside file, and the reason.
pub(super) struct Content {
    pub(super) reason: Reason,
    /// The RDB file, already encoded in memory, or `None` if all keys of the node are to be encoded while it
    /// is written.
    gathered: Option<Vec<u8>>,
}

impl Content {
    /// Determines which keys to set aside for `loss`. Returns `None` if there are none, as for a tail with
    /// only deletions or no writes.
    pub(super) fn of(core: &Persistence, loss: Loss, was_primary: bool) -> Option<Self> {
        let fork = match loss {
            Loss::All(reason) => return Some(Self { reason, gathered: None }),
            Loss::After(fork) => fork,
        };
        let Some(tail) = Tail::after(core, fork) else {
            return Some(Self { reason: Reason::Replaced, gathered: None });
        };
        let reason = if was_primary && tail.is_short { Reason::Tail } else { Reason::Writes };
        (tail.keys > 0).then_some(Self { reason, gathered: Some(tail.file) })
    }

    /// Passes the bytes of the RDB file to `each`, in consecutive chunks.
    pub(super) fn pieces(
        &self,
        core: &Persistence,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(file) = &self.gathered {
            return each(file);
        }
        let mut dump = Dump::new(core.engine.wall_time(), Format::REDIS)
            .with_keys_of(&core.engine.lanes)
            .map_err(io::Error::other)?;
        while !dump.has_ended() {
            each(&dump.piece(&core.engine.lanes))?;
        }
        Ok(())
    }
}

/// An RDB file with the current values of the keys that the log's tail has written. No other key has changed
/// since the log diverged from the new primary's.
struct Tail {
    file: Vec<u8>,
    keys: u64,
    /// Whether the tail is no more than an asynchronous failover may lose: one epoch, within
    /// `failover-max-loss`, and without FLUSHALL.
    is_short: bool,
}

impl Tail {
    /// Collects the keys written after position `fork`. Returns `None` if they cannot be determined from the
    /// backlog, or exceed `TAIL_BYTES_MAX`.
    fn after(core: &Persistence, fork: Position) -> Option<Self> {
        let frames = core.engine.log.read_after(fork, usize::MAX).ok().filter(|frames| !frames.is_empty())?;
        let bytes: u64 = frames.iter().map(|frame| frame.bytes().len() as u64).sum();
        let mut is_short = bytes <= core.engine.topology().setting_number(FAILOVER_MAX_LOSS)
            && frames.first()?.position().epoch == frames.last()?.position().epoch;
        let mut written = BTreeSet::new();
        for frame in &frames {
            if frame.kind() == Kind::NodeWide {
                (!matches!(frame.node_wide_change().ok()?, NodeWide::SwapDb(..))).then_some(())?;
                is_short = false;
                continue;
            }
            for effect in frame.entries() {
                let effect = effect.ok()?;
                if effect.change == Change::Key(KeyChange::ClearDatabase) {
                    is_short = false;
                    continue;
                }
                if let Change::Key(KeyChange::Rename { to }) = effect.change {
                    written.insert((effect.db, effect.slot, to));
                }
                written.insert((effect.db, effect.slot, effect.key));
            }
        }
        let (mut file, mut keys) = (RdbWriter::new(&[("redis-ver", crate::REDIS_VERSION)]), 0);
        for (db, slot, bytes) in written {
            let lane = core.engine.lanes.lock_long(core.engine.lanes.of(slot));
            let Some(entry) = lane.find(db, Key { bytes, slot, hash: lane.hasher().hash(bytes) }) else {
                continue;
            };
            let entry = &*entry.expanded();
            let size = entry.object().map_or(entry.value().len(), |object| object.memory());
            (file.size() + size <= TAIL_BYTES_MAX).then(|| file.key(entry))?;
            keys += 1;
        }
        Some(Self { file: file.finish(), keys, is_short })
    }
}
