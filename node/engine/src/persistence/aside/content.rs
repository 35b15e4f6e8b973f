//! Encodes the keys of a set-aside entry as an RDB file. The data does not change meanwhile. All calls are
//! blocking.

use super::Loss;
use super::entries::Reason;
use crate::key::Key;
use crate::log::Kind;
use crate::persistence::Persistence;
use crate::persistence::dump::Dump;
use crate::rdb::file::RdbWriter;
use crate::store::effect::KeyChange;
use crate::store::{Change, NodeWide};
use capstan_proto::ids::Position;
use capstan_proto::settings::FAILOVER_MAX_LOSS;
use std::collections::BTreeSet;
use std::io;

/// Maximum size of a tail's keys that is collected in memory. For a larger tail, all of the node's keys are
/// set aside piece by piece.
const TAIL_BYTES_MAX: usize = 64 << 20;

/// What goes into an entry.
pub(super) struct Content {
    pub(super) reason: Reason,
    /// The complete file, or `None` if the entry consists of all keys of the node.
    gathered: Option<Vec<u8>>,
}

impl Content {
    /// Returns `None` if the loss affects no existing key, as for a tail with only deletions or no writes.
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

    /// Passes the file to `each` in consecutive pieces.
    pub(super) fn pieces(
        &self,
        core: &Persistence,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(file) = &self.gathered {
            return each(file);
        }
        let mut dump = Dump::new(core.engine.wall_time());
        while !dump.has_ended() {
            each(&dump.piece(&core.engine.lanes, &[]))?;
        }
        Ok(())
    }
}

/// The current values of the keys that the log's tail has written. All other keys are unchanged since the
/// fork.
struct Tail {
    file: Vec<u8>,
    keys: u64,
    /// Whether the tail is no more than an asynchronous failover may lose: one epoch, within
    /// `failover-max-loss`, and without FLUSHALL.
    is_short: bool,
}

impl Tail {
    /// Returns `None` if the keys cannot be determined from the backlog, or are too large.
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
            let size = entry.object().map_or(entry.value().len(), |object| object.memory());
            (file.size() + size <= TAIL_BYTES_MAX).then(|| file.key(entry))?;
            keys += 1;
        }
        Some(Self { file: file.finish(), keys, is_short })
    }
}
