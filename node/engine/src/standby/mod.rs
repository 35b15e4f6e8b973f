//! The data path between a source and its standby (`docs/internals/standby.md`). It opens no connection: the
//! node's control path carries the messages.
//!
//! Each primary of the standby has one *link* to each primary of the source that owns some of its slots.
//!
//! * [`source`] serves a link. It copies the slots a few at a time (`copy.rs`), and then relays the log for
//!   them in whole transactions (`transactions.rs`), as far as a failover cannot undo it (`watermark.rs`).
//! * [`Follower`] is the standby's side of all links of one primary. It knows from the bookmarks how far each
//!   slot has come (`bookmarks/`).
//! * [`Link`] applies the messages of one link, each commit as one batch of the standby's own log. Before a copy
//!   replaces keys that the source may have lost, they are set aside (`replacing.rs`).

mod commit;
mod copy;
mod copy_buffer;
mod follower;
mod former_shards;
mod link;
mod replacing;
pub mod source;
mod transactions;
mod watermark;

pub use crate::bookmarks::coverage::{Bookmark, Coverage};
pub use follower::{FollowError, Follower};
pub use link::Link;

use crate::bookmarks::coverage;
use crate::config::Key;
use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::persistence::Persistence;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::pairing::{PairRole, read_slots, write_slots};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::topology::Topology;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The most bytes of effects in one message of a link.
pub const UPDATE_BYTES_MAX: usize = 1 << 20;
/// The interval at which a task checks again whether it may write.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node's part in a pair of clusters.
#[allow(missing_debug_implementations)]
pub struct Standby {
    pub(crate) engine: Arc<Engine>,
    pub(crate) disk: Arc<Persistence>,
    /// The oldest `as_of_ms` of this node's bookmarks, or 0 if it is not known.
    as_of_ms: AtomicU64,
}

impl Standby {
    pub(crate) fn new(disk: Arc<Persistence>) -> Arc<Self> {
        Arc::new(Self { engine: Arc::clone(&disk.engine), disk, as_of_ms: AtomicU64::new(0) })
    }

    /// Returns the descent with which this cluster identifies its state `topology` to the other cluster.
    #[must_use]
    pub fn descent_of(&self, topology: &Topology) -> Option<v1::Descent> {
        topology.descent().filter(|_| self.engine.env.rules.on(Rule::SameHistory)).as_ref().map(Into::into)
    }

    /// Returns why this node cannot set its keys aside, if a copy waits for that.
    #[must_use]
    pub fn why_blocked(&self) -> Option<String> {
        let why = self.disk.aside.why_blocked()?;
        Some(format!("it must set its keys aside before it copies the source, and cannot: {why}"))
    }

    /// Reads the bookmarks again for [`Self::lag`]. On a replica, the lag includes that behind its own primary.
    pub async fn refresh_lag(&self) {
        let pairing = self.engine.topology().pairing.clone();
        let mut oldest_ms = None;
        if let Some(pairing) = pairing.filter(|pairing| pairing.role == PairRole::Standby) {
            let bookmarks = coverage::read_bookmarks(&self.engine, coverage::Scope::of(&pairing)).await;
            oldest_ms = bookmarks.values().map(|bookmark| bookmark.as_of_ms).min();
        }
        self.as_of_ms.store(oldest_ms.unwrap_or(0), Relaxed);
    }

    /// Returns the lag behind the source: this node has every write that was acknowledged longer ago. Returns
    /// `None` if that is not known, or the cluster is not a standby.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let as_of_ms = Some(self.as_of_ms.load(Relaxed)).filter(|ms| *ms != 0)?;
        Some(Duration::from_millis(self.engine.wall_time().0.saturating_sub(as_of_ms)))
    }

    /// Returns whether this node belongs to a standby, and `replica-max-lag` forbids its reads.
    #[must_use]
    pub fn is_too_stale(&self) -> bool {
        let bound_ms = self.engine.config.size(Key::ReplicaMaxLag);
        bound_ms != 0
            && self
                .engine
                .topology()
                .pairing
                .as_ref()
                .is_some_and(|pairing| pairing.role == PairRole::Standby)
            && is_stale(self.lag(), Duration::from_millis(bound_ms), || self.has_slots())
    }

    /// Returns false if this node's shard is known to own no slot.
    fn has_slots(&self) -> bool {
        let view = self.engine.view();
        view.shard().is_none_or(|shard| !view.topology().runs_of(shard.id).is_empty())
    }
}

/// A shard without slots has no bookmarks, and so no known lag, but it has no stale data either.
fn is_stale(lag: Option<Duration>, bound: Duration, has_slots: impl FnOnce() -> bool) -> bool {
    lag.is_none_or(|lag| lag > bound) && has_slots()
}

fn read_slot_set(runs: &[v1::SlotRun]) -> Result<SlotSet, BadMessage> {
    Ok(SlotSet::of(&read_slots(runs)?))
}

fn write_slot_set(slots: &SlotSet) -> Vec<v1::SlotRun> {
    write_slots(&slots.ranges())
}

/// Returns the memory that the keys of `slots` occupy on this node.
async fn occupied_bytes(engine: &Engine, slots: &SlotSet) -> usize {
    let mut bytes = 0;
    for number in BTreeSet::from_iter(slots.slots().map(|slot| engine.lanes.of(slot))) {
        with_lane(&engine.lanes, number, |lane| {
            bytes +=
                lane.slots().filter(|(slot, _)| slots.has(*slot)).map(|(_, it)| it.occupied()).sum::<usize>();
        })
        .await;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shard_with_slots_can_be_stale() {
        let bound = Duration::from_secs(1);
        let lags = [None, Some(bound), Some(bound * 2)];
        assert_eq!(lags.map(|lag| is_stale(lag, bound, || true)), [true, false, true]);
        assert!(!is_stale(None, bound, || false));
    }
}
