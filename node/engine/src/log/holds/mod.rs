//! Keeps frames in the backlog, beyond `repl-backlog-size`, for the readers that still need them: replicas, and the
//! jobs that have a `LogReader` (`export/log_reader.rs`).
//!
//! These frames are what Redis calls a replica's output buffer, and the `replica` class of
//! `client-output-buffer-limit` bounds them. All readers share them. A reader that exceeds the limit is no
//! longer waited for, and learns of that when it next reads the log. It then continues from the WAL, if it
//! can. As in Redis, a limit below the size of the backlog has no effect.

use super::Log;
use crate::config::{Limit, LimitVerdict};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use std::sync::Arc;

/// What the backlog knows of one reader.
#[derive(Debug)]
struct Reader {
    id: u64,
    /// The replica, or `None` for another job.
    replica: Option<NodeId>,
    /// The number of the oldest frame that the reader needs.
    needs: u64,
    limit: Limit,
    /// The result of the last review against `limit`.
    verdict: LimitVerdict,
    /// For a replica whose link has ended: until when it may return.
    expires: Option<BootInstant>,
}

/// The readers of a backlog. It does no I/O.
#[derive(Debug, Default)]
pub(super) struct Readers {
    all: Vec<Reader>,
    last_id: u64,
}

impl Readers {
    /// Returns whether the oldest frame, `first`, must stay in a backlog of `bytes`.
    #[inline]
    pub(super) fn keep(&self, first: u64, bytes: usize) -> bool {
        self.all.iter().any(|reader| {
            let is_below_hard_limit = reader.limit.hard == 0 || (bytes as u64) < reader.limit.hard;
            reader.needs == first && is_below_hard_limit && reader.verdict != LimitVerdict::Disconnect
        })
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    fn find(&mut self, id: u64) -> Option<&mut Reader> {
        self.all.iter_mut().find(|reader| reader.id == id)
    }
}

/// A reader's claim on the frames that it has not received. Dropping it gives the claim up.
pub(crate) struct Hold {
    log: Arc<Log>,
    id: u64,
}

impl Hold {
    /// Records that the reader has every batch up to `batch`.
    pub(crate) fn advance(&self, batch: u64) {
        let ring = &mut self.log.shared.lock().ring;
        if let Some(reader) = ring.readers.find(self.id) {
            reader.needs = reader.needs.max(batch.saturating_add(1));
        }
        ring.trim();
    }

    /// Like [`Self::advance`], but `batch` may also be earlier than before.
    pub(crate) fn move_to(&self, batch: u64) {
        let ring = &mut self.log.shared.lock().ring;
        if let Some(reader) = ring.readers.find(self.id) {
            reader.needs = batch.saturating_add(1);
        }
        ring.trim();
    }

    /// Leaves the claim in force until `expires`, or until the same replica makes a new one.
    pub(crate) fn keep_until(self, expires: BootInstant) {
        if let Some(reader) = self.log.shared.lock().ring.readers.find(self.id) {
            reader.expires = Some(expires);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let ring = &mut self.log.shared.lock().ring;
        ring.readers.all.retain(|reader| reader.id != self.id || reader.expires.is_some());
        ring.trim();
    }
}

impl Log {
    /// Claims every frame that the backlog has or gets, within `limit`. This replaces an earlier claim of the
    /// same `replica`.
    pub(crate) fn hold(self: &Arc<Self>, replica: Option<NodeId>, limit: Limit) -> Hold {
        let ring = &mut self.shared.lock().ring;
        let (needs, readers) = (ring.first(), &mut ring.readers);
        readers.last_id += 1;
        readers.all.retain(|reader| replica.is_none() || reader.replica != replica);
        let id = readers.last_id;
        readers.all.push(Reader {
            id,
            replica,
            needs,
            limit,
            verdict: LimitVerdict::WithinLimits,
            expires: None,
        });
        Hold { log: Arc::clone(self), id }
    }

    /// Applies the current `limit` to all readers, and drops the claims that have expired. `discount` removes
    /// this node's own delays from the time that a reader has spent above the soft limit.
    pub fn review_holds(
        &self,
        limit: Limit,
        discount: impl Fn(BootInstant) -> BootInstant,
        now: BootInstant,
    ) {
        let ring = &mut self.shared.lock().ring;
        let mut readers = std::mem::take(&mut ring.readers.all);
        readers.retain(|reader| reader.expires.is_none_or(|expires| now < expires));
        for reader in &mut readers {
            let since = match reader.verdict {
                LimitVerdict::AboveSoftLimit(since) => Some(since),
                LimitVerdict::WithinLimits | LimitVerdict::Disconnect => None,
            };
            reader.limit = limit;
            reader.verdict = match limit.check(ring.bytes_from(reader.needs), since.map(&discount), now) {
                LimitVerdict::AboveSoftLimit(_) => LimitVerdict::AboveSoftLimit(since.unwrap_or(now)),
                verdict @ (LimitVerdict::WithinLimits | LimitVerdict::Disconnect) => verdict,
            };
        }
        ring.readers.all = readers;
        ring.trim();
    }

    /// Returns the number of the oldest frame that a reader other than a replica needs.
    pub(crate) fn oldest_needed_by_job(&self) -> Option<u64> {
        let ring = &self.shared.lock().ring;
        ring.readers.all.iter().filter(|reader| reader.replica.is_none()).map(|reader| reader.needs).min()
    }

    /// Returns the bytes of the backlog that exceed its size limit, and are kept only for lagging readers.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.shared.lock().ring.held_bytes()
    }
}

#[cfg(test)]
mod tests;
