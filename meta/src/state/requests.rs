//! The outcomes of finished requests by request id, so that a retried command is answered again but not
//! executed again.
//!
//! The table is a ring: when it is full, a new outcome evicts the oldest. An evicted request could be
//! executed again; only the epochs and incarnations in the command then prevent that. This module stores
//! outcomes and validates nothing.

use super::outcome::Outcome;
use super::shared_queue::SharedQueue;
use capstan_proto::ids::RequestId;
use capstan_proto::topology::{Key, Table};
use serde::{Deserialize, Serialize};

/// The number of finished requests whose outcomes are kept, to answer retries.
pub const REQUESTS_KEPT: u32 = 10_000;

/// The first half of the SHA-256 of a command's operation. Detects a request id that is reused for a
/// different command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Digest(pub(super) [u8; 16]);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FinishedRequest {
    pub(super) request: RequestId,
    pub(super) digest: Digest,
    pub(super) outcome: Outcome,
}

/// A request id as the key of a [`Table`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IndexKey(RequestId);

impl Key for IndexKey {
    fn page(&self) -> u8 {
        // The ids are random, so their first six bits spread them evenly over the table's 64 pages.
        self.0.0[0] >> 2
    }
}

/// The most recent finished requests. Clones share them.
///
/// *Invariants:* `index` maps the id of each entry of `ring` to `first` plus the entry's offset in `ring`,
/// and has no other entries; `ring` is no longer than `capacity`, which is not 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Kept", into = "Kept")]
pub(super) struct Requests {
    #[serde(rename = "kept")]
    capacity: u32,
    first: u64,
    ring: SharedQueue<FinishedRequest>,
    index: Table<IndexKey, u64>,
}

/// The form of `Requests` in a snapshot.
#[derive(Serialize, Deserialize)]
struct Kept {
    kept: u32,
    ring: Vec<FinishedRequest>,
}

impl From<Kept> for Requests {
    fn from(read: Kept) -> Self {
        let mut requests = Self::new(read.kept);
        read.ring.into_iter().for_each(|finished| requests.remember(finished));
        requests
    }
}

impl From<Requests> for Kept {
    fn from(requests: Requests) -> Self {
        let ring = requests.ring.iter().cloned().collect();
        Self { kept: requests.capacity, ring }
    }
}

impl Requests {
    pub(super) fn new(kept: u32) -> Self {
        Self { capacity: kept.max(1), first: 0, ring: SharedQueue::default(), index: Table::default() }
    }

    pub(super) fn find(&self, request: &RequestId) -> Option<&FinishedRequest> {
        let at = self.index.get(&IndexKey(*request))?.checked_sub(self.first)?;
        self.ring.get(usize::try_from(at).ok()?)
    }

    /// Records an outcome. An id that is already known keeps its first outcome.
    pub(super) fn remember(&mut self, finished: FinishedRequest) {
        if self.index.contains_key(&IndexKey(finished.request)) {
            return;
        }
        self.index.put(IndexKey(finished.request), self.first + self.ring.len() as u64);
        self.ring.push_back(finished);
        while self.ring.len() > self.capacity as usize {
            if let Some(oldest) = self.ring.pop_front() {
                self.index.remove(&IndexKey(oldest.request));
                self.first += 1;
            }
        }
    }

    /// Iterates over the finished requests, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &FinishedRequest> {
        self.ring.iter()
    }

    /// Converts all stored rejections to their text form.
    pub(super) fn convert_rejections_to_text(&mut self) {
        let convert = |finished: &FinishedRequest| match &finished.outcome {
            Outcome::Rejected(why) => {
                FinishedRequest { outcome: Outcome::Rejected(why.to_text_form()), ..*finished }
            }
            Outcome::Done { .. } => finished.clone(),
        };
        self.ring = self.ring.iter().map(convert).collect();
    }

    pub(super) fn len(&self) -> usize {
        self.ring.len()
    }

    pub(super) fn limit(&self) -> u32 {
        self.capacity
    }

    /// Removes all entries. Used only to inject a bug in tests.
    pub(super) fn forget_all(&mut self) {
        *self = Self::new(self.capacity);
    }
}

#[cfg(test)]
mod tests {
    use super::super::rejection::Rejection;
    use super::*;

    fn finished(n: u8) -> FinishedRequest {
        let outcome = Outcome::Rejected(Rejection::NoSlots);
        FinishedRequest { request: RequestId([n; 16]), digest: Digest([n; 16]), outcome }
    }

    #[test]
    fn the_last_ones_are_found_and_the_oldest_is_forgotten() {
        let mut requests = Requests::new(3);
        (1..=5).for_each(|n| requests.remember(finished(n)));
        assert!(requests.find(&RequestId([2; 16])).is_none());
        for n in 3..=5 {
            assert_eq!(requests.find(&RequestId([n; 16])), Some(&finished(n)));
        }
        assert_eq!((requests.len(), requests.limit()), (3, 3));
    }

    #[test]
    fn an_id_keeps_its_first_outcome() {
        let mut requests = Requests::new(3);
        requests.remember(finished(1));
        requests.remember(FinishedRequest { digest: Digest([9; 16]), ..finished(1) });
        assert_eq!(requests.find(&RequestId([1; 16])), Some(&finished(1)));
        assert_eq!(requests.len(), 1);
    }
}
