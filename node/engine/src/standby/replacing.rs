//! Sets a standby's keys aside before a copy replaces them, if they may be the last copy of writes that the source
//! has lost (rule `set-aside-only-copy`).
//!
//! When a link opens, the source's shard checks that its log contains the positions of the slots' origins. If it
//! does, the next owner of such a slot has received those writes too. A copy from another shard therefore waits
//! until the origin's shard reports that it no longer owns the slot. If that shard is removed or silent, the source's
//! record of its epochs answers in its place, and the same rule applies: a loss beyond the loss bound stops the standby.

use super::POLL_INTERVAL;
use super::follower::{FollowError, Follower};
use crate::bookmarks::coverage::Coverage;
use crate::bookmarks::origins::SlotOrigin;
use crate::persistence::aside::entries::Reason;
use crate::persistence::aside::{self, Loss};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::ids::{Position, ShardEpoch, ShardId};
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long a copy waits for the former shard of its slots, and after how long without a commit that shard counts
/// as silent. It is long enough for the shard to fail over.
const FORMER_SHARD_WAIT: Duration = Duration::from_secs(10);

/// What the links of one primary share to decide when to set keys aside.
pub(super) struct AsideState {
    /// Lets only one link at a time set the keys aside.
    turn: Semaphore,
    /// The origins of the keys that were last set aside.
    saved_origins: Mutex<BTreeSet<(ShardId, Position)>>,
    /// When each shard of the source has last sent a commit.
    last_commits: Mutex<BTreeMap<ShardId, BootInstant>>,
    /// The newest summary of the source.
    source: Mutex<Arc<v1::ClusterSummary>>,
    /// Whether a removed or silent shard may lack a loss bound. The next link tells the source, which counts a loss.
    pub(super) has_found_loss: AtomicBool,
}

impl Default for AsideState {
    fn default() -> Self {
        let (saved_origins, last_commits, source, has_found_loss) = Default::default();
        Self { turn: Semaphore::new(1), saved_origins, last_commits, source, has_found_loss }
    }
}

impl AsideState {
    fn is_saved(&self, origin: &SlotOrigin) -> bool {
        self.saved_origins.lock().contains(&(origin.shard, origin.position))
    }

    /// Returns the epoch of the source's `shard`, or `None` if the source has removed it.
    fn epoch_of(source: &v1::ClusterSummary, shard: ShardId) -> Option<ShardEpoch> {
        source
            .shards
            .iter()
            .find(|summary| summary.id == shard.0[..])
            .map(|summary| ShardEpoch(summary.epoch))
    }

    fn is_removed(&self, shard: ShardId) -> bool {
        Self::epoch_of(&self.source.lock(), shard).is_none()
    }

    /// Returns whether the source's cluster state shows that the log of `shard` has kept `position`.
    fn is_known_to_keep(&self, shard: ShardId, position: Position) -> bool {
        let source = Arc::clone(&self.source.lock());
        let ends = source.pairing.as_ref().and_then(|pairing| EpochEnds::read(&pairing.epoch_ends).ok());
        ends.is_some_and(|ends| ends.has_kept(shard, Self::epoch_of(&source, shard), position))
    }
}

impl Follower {
    /// Records that the source's shard `source` has sent a commit.
    pub(super) fn note_commit(&self, source: ShardId) {
        self.aside.last_commits.lock().insert(source, self.core.engine.now());
    }

    /// Records the newest summary of the source.
    pub fn note_source(&self, source: Arc<v1::ClusterSummary>) {
        *self.aside.source.lock() = source;
    }

    /// Returns once a copy from the source's shard `source` may replace `slots`: their former shards have passed on
    /// all writes that this node has, or have lost only a few, and all keys are set aside.
    ///
    /// Fails if a former shard may have lost more. Also fails if the former shards send commits, but do not disown the
    /// slots. They are then catching up, or own the slots again.
    pub(super) async fn wait_or_set_aside(
        &self,
        source: ShardId,
        slots: &SlotSet,
    ) -> Result<(), FollowError> {
        let reported = async {
            while !self.unconfirmed_origins(source, slots).await.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let timed_out = async {
            tokio::time::sleep(FORMER_SHARD_WAIT).await;
            let origins = self.unconfirmed_origins(source, slots).await;
            let Some(silent) = origins.iter().find(|origin| self.cannot_answer(origin.shard)) else {
                return origins.is_empty().then_some(()).ok_or(FollowError::FormerShardBehind);
            };
            if origins
                .iter()
                .any(|origin| self.cannot_answer(origin.shard) && self.may_lack_loss_bound(origin))
            {
                self.aside.has_found_loss.store(true, SeqCst);
                return Err(FollowError::FormerShardLostWrites);
            }
            tracing::warn!(
                former_shard = %silent.shard,
                slots = silent.slots.count(),
                "slots have moved in the source, and their former shard may have lost its last writes: setting all \
                 keys aside"
            );
            self.set_keys_aside(Some(&origins)).await
        };
        // A late report still ends the wait, because setting the keys aside may need an operator.
        tokio::select! {
            biased;
            () = reported => Ok(()),
            outcome = timed_out => outcome,
        }
    }

    fn may_lack_loss_bound(&self, origin: &SlotOrigin) -> bool {
        let bound = origin.loss_bound.filter(|bound| bound.accepted_losses == self.accepted_losses);
        bound.is_some_and(|bound| !self.aside.is_known_to_keep(origin.shard, bound.position))
    }

    /// Returns the origins other than `source` of the keys in `slots`, unless those keys are set aside, or the source is
    /// known to have their writes.
    async fn unconfirmed_origins(&self, source: ShardId, slots: &SlotSet) -> Vec<SlotOrigin> {
        let coverage = Coverage::read(&self.core.engine, self.scope, slots).await;
        let mut unconfirmed = Vec::new();
        for origin in coverage.origins().filter(|origin| origin.shard != source) {
            let is_passed_on = self.cannot_answer(origin.shard)
                && self.aside.is_known_to_keep(origin.shard, origin.position);
            if !is_passed_on && !self.aside.is_saved(&origin) && self.has_keys_in(&origin.slots).await {
                unconfirmed.push(origin);
            }
        }
        unconfirmed
    }

    /// Returns whether the source's `shard` is removed or silent.
    fn cannot_answer(&self, shard: ShardId) -> bool {
        let last_commit = self.aside.last_commits.lock().get(&shard).copied();
        self.aside.is_removed(shard)
            || last_commit.is_none_or(|at| self.core.engine.now().since(at) >= FORMER_SHARD_WAIT)
    }

    /// Sets all keys aside, unless those of `origins` are set aside already. If the space for such keys is used up,
    /// this waits for an operator. Dropping the future cancels the file.
    pub(super) async fn set_keys_aside(&self, origins: Option<&[SlotOrigin]>) -> Result<(), FollowError> {
        let disk = &self.core.disk;
        // A second job would cancel the first. The semaphore is never closed.
        let _turn = self.aside.turn.acquire().await;
        if origins.is_some_and(|origins| origins.iter().all(|origin| self.aside.is_saved(origin))) {
            return Ok(());
        }
        let saved = self.coverage().await.origins().map(|origin| (origin.shard, origin.position)).collect();
        aside::begin(disk, Loss::All(Reason::Replaced));
        let _cancel = disk.aside.cancel_on_drop();
        disk.aside.until_safe_to_replace().await.then_some(()).ok_or(FollowError::Stopped)?;
        disk.aside.mark_data_changed();
        *self.aside.saved_origins.lock() = saved;
        Ok(())
    }
}
