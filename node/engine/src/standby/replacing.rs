//! Sets a standby's keys aside before a copy replaces them, if they may be the last copy of writes that the source
//! has lost (rule `set-aside-only-copy`).
//!
//! A shard of the source answers for the keys that have come from it. When a link begins, the shard checks that its
//! log has the positions of those keys. When it has released a slot, it tells the link, and the slot's new owner
//! then has the writes too. A copy from the new owner therefore waits for that message.

use super::POLL_INTERVAL;
use super::coverage::Coverage;
use super::follower::{FollowError, Follower};
use super::frozen::FrozenSlots;
use crate::persistence::aside::entries::Reason;
use crate::persistence::aside::{self, Loss};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Position, ShardId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long a copy waits for the release of its slots by their former shard. It allows for a failover there.
const RELEASE_WAIT: Duration = Duration::from_secs(10);

/// What the links of one primary share to protect the keys that they replace.
pub(super) struct Replacing {
    /// Lets only one link at a time set the keys aside.
    turn: Semaphore,
    /// The positions in the source's logs that the keys had when they were last set aside.
    set_aside: Mutex<BTreeSet<(ShardId, Position)>>,
    /// When each shard of the source has last sent a commit.
    last_commits: Mutex<BTreeMap<ShardId, BootInstant>>,
}

impl Default for Replacing {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), set_aside: Mutex::default(), last_commits: Mutex::default() }
    }
}

impl Replacing {
    fn is_set_aside(&self, origin: &FrozenSlots) -> bool {
        self.set_aside.lock().contains(&(origin.shard, origin.position))
    }
}

impl Follower {
    /// Records that the source's shard `source` has sent a commit.
    pub(super) fn note_commit(&self, source: ShardId) {
        self.replacing.last_commits.lock().insert(source, self.core.engine.now());
    }

    /// Waits until a copy from the source's shard `source` may replace `slots`.
    ///
    /// If a former shard of the slots stays silent, it may be gone for good, and the keys are set aside. If it
    /// sends commits but no release, it is catching up or owns the slots again, and the copy has to be repeated.
    pub(super) async fn until_replaceable(
        &self,
        source: ShardId,
        slots: &SlotSet,
    ) -> Result<(), FollowError> {
        let engine = &self.core.engine;
        let began = engine.now();
        loop {
            let unreleased = self.unreleased(source, slots).await;
            if unreleased.is_empty() {
                return Ok(());
            }
            if engine.now().since(began) >= RELEASE_WAIT {
                let Some(silent) = unreleased.iter().find(|origin| self.is_silent(origin.shard)) else {
                    return Err(FollowError::Displaced);
                };
                tracing::warn!(
                    former_shard = %silent.shard,
                    "slots have moved in the source, and their former shard does not answer: setting all keys aside, \
                     in case it has lost writes"
                );
                return self.set_keys_aside_once(&unreleased).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the origins other than `source` of the keys in `slots`, unless those keys are set aside.
    async fn unreleased(&self, source: ShardId, slots: &SlotSet) -> Vec<FrozenSlots> {
        let coverage = Coverage::read(&self.core.engine, self.generation, slots).await;
        let mut unreleased = Vec::new();
        for origin in coverage.origins().filter(|origin| origin.shard != source) {
            if !self.replacing.is_set_aside(&origin) && self.has_keys_in(&origin.slots).await {
                unreleased.push(origin);
            }
        }
        unreleased
    }

    fn is_silent(&self, shard: ShardId) -> bool {
        let last_commit = self.replacing.last_commits.lock().get(&shard).copied();
        last_commit.is_none_or(|at| self.core.engine.now().since(at) >= RELEASE_WAIT)
    }

    /// Like [`Self::set_keys_aside`], but does nothing if the keys of `origins` are set aside already.
    pub(super) async fn set_keys_aside_once(&self, origins: &[FrozenSlots]) -> Result<(), FollowError> {
        self.set_keys_aside_unless(|| origins.iter().all(|origin| self.replacing.is_set_aside(origin))).await
    }

    /// Sets all keys aside. If the space for such keys is used up, this waits for an operator.
    pub(super) async fn set_keys_aside(&self) -> Result<(), FollowError> {
        self.set_keys_aside_unless(|| false).await
    }

    async fn set_keys_aside_unless(&self, is_done: impl FnOnce() -> bool) -> Result<(), FollowError> {
        let disk = &self.core.disk;
        // A second job would cancel the first. The semaphore is never closed.
        let _turn = self.replacing.turn.acquire().await;
        if is_done() {
            return Ok(());
        }
        let positions =
            self.coverage().await.origins().map(|origin| (origin.shard, origin.position)).collect();
        aside::begin(disk, Loss::All(Reason::Replaced));
        disk.aside.until_safe_to_replace().await.then_some(()).ok_or(FollowError::Stopped)?;
        disk.aside.mark_data_changed();
        *self.replacing.set_aside.lock() = positions;
        Ok(())
    }
}
