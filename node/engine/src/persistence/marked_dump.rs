//! Encodes an RDB file for a feed. Each slot is from its own instant, which a marker in the log records.

use super::dump::{Format, PIECE_BYTES};
use super::versions;
use crate::rdb::Origin;
use crate::rdb::file::RdbWriter;
use crate::store::{Access, Entry, Lane, Lanes};
use capstan_proto::env::UnixMs;
use capstan_proto::library::Libraries;

/// The dump of a feed, in progress.
#[derive(Debug)]
pub(crate) struct MarkedDump {
    /// The RDB encoder, or `None` after the last piece.
    writing: Option<RdbWriter>,
    lane: usize,
    /// The index of the next slot within the lane.
    slot: usize,
    /// The id of the markers.
    copy: u64,
    is_loadable: bool,
}

impl MarkedDump {
    /// Starts the dump of a feed, in the format of `origin`. After each slot it logs a marker of `copy`,
    /// whose piece is the number of the lane's next slot, or `u64::MAX` after its last.
    pub(crate) fn for_feed(now: UnixMs, copy: u64, origin: Origin, keeps_tokens: bool) -> Self {
        let writer = Format { origin, keeps_tokens }.writer(now, &[(versions::FIELD, versions::NONE)]);
        Self { writing: Some(writer), lane: 0, slot: 0, copy, is_loadable: true }
    }

    /// Adds function libraries. Must be called before the first piece is taken.
    pub(crate) fn with_libraries(mut self, libraries: &Libraries) -> Self {
        if let Some(writing) = &mut self.writing {
            libraries.iter().for_each(|library| writing.library(&library.code));
        }
        self
    }

    /// Whether the last piece was taken.
    pub(crate) const fn has_ended(&self) -> bool {
        self.writing.is_none()
    }

    /// Returns whether the server whose format this is can load all pieces so far.
    pub(crate) const fn is_loadable(&self) -> bool {
        self.is_loadable
    }

    /// Returns the next piece of the RDB file. Blocking.
    pub(crate) fn piece(&mut self, lanes: &Lanes) -> Vec<u8> {
        let Some(mut writing) = self.writing.take() else { return Vec::new() };
        while writing.size() < PIECE_BYTES {
            if self.lane == lanes.count() {
                return writing.finish();
            }
            let entries = self.copy_and_mark(&mut lanes.lock_long(self.lane));
            entries.iter().for_each(|entry| writing.key(entry));
            self.is_loadable = writing.is_loadable();
        }
        self.writing.insert(writing).take()
    }

    fn copy_and_mark(&mut self, lane: &mut Lane) -> Vec<Entry> {
        let entries = self.copy(lane);
        if let Some((first, _)) = lane.slot_at(0) {
            let next = lane.slot_at(self.slot).filter(|_| self.lane == lane.number());
            lane.mark(first, self.copy, next.map_or(u64::MAX, |(slot, _)| slot.number().into()));
        }
        entries
    }

    /// Copies the lane's next non-empty slot. If there is none, advances to the next lane and returns no
    /// entries.
    fn copy(&mut self, lane: &Lane) -> Vec<Entry> {
        while let Some((_, table)) = lane.slot_at(self.slot) {
            self.slot += 1;
            // Skip staged slots: another shard still serves them, and includes them in its own dump.
            if table.access() != Access::Staged && !table.is_empty() {
                return table.entries().map(|entry| entry.copied(entry.db(), entry.key())).collect();
            }
        }
        (self.lane, self.slot) = (self.lane + 1, 0);
        Vec::new()
    }
}
