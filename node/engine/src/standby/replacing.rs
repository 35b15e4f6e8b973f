//! Sets a standby's keys aside before a copy replaces them, if they may be the last copy of writes that the source
//! has lost (rule `set-aside-only-copy`).
//!
//! When a link opens, the source's shard checks that its log contains the positions of the slots' origins. If it
//! does, the next owner of such a slot has received those writes too. A copy from another shard therefore waits
//! until the origin's shard reports that it no longer owns the slot. `former_shards.rs` decides if that shard is
//! removed or silent.

use super::POLL_INTERVAL;
use super::follower::{FollowError, Follower};
use super::former_shards::{Fate, SILENCE};
use crate::bookmarks::coverage::Coverage;
use crate::bookmarks::origins::SlotOrigin;
use crate::persistence::aside::entries::Reason;
use crate::persistence::aside::{self, Loss};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::{Position, ShardId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use tokio::sync::Semaphore;

/// What the links of one primary share to decide when to set keys aside.
pub(super) struct AsideState {
    /// Lets only one link at a time set the keys aside.
    turn: Semaphore,
    /// The origins of the keys that were last set aside.
    saved_origins: Mutex<BTreeSet<(ShardId, Position)>>,
}

impl Default for AsideState {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), saved_origins: Mutex::default() }
    }
}

impl AsideState {
    fn is_saved(&self, origin: &SlotOrigin) -> bool {
        self.saved_origins.lock().contains(&(origin.shard, origin.position))
    }
}

impl Follower {
    /// Returns once a copy from the source's shard `source` may replace `slots`: their former shards have passed on
    /// all writes that this node has, or have lost only a few, and all keys are set aside.
    ///
    /// Fails if a former shard may have lost more. Also fails if a former shard sends commits, but does not disown the
    /// slots. It is then catching up, or owns the slots again.
    pub(super) async fn wait_or_set_aside(
        &self,
        source: ShardId,
        slots: &SlotSet,
    ) -> Result<(), FollowError> {
        let reported = async {
            while !self.blockers(source, slots).await.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let timed_out = async {
            tokio::time::sleep(SILENCE).await;
            let (origins, fates): (Vec<SlotOrigin>, Vec<Fate>) =
                self.blockers(source, slots).await.into_iter().unzip();
            if fates.contains(&Fate::PossibleLargeLoss) {
                self.suspects_loss.store(true, SeqCst);
                return Err(FollowError::FormerShardLostWrites);
            }
            if fates.contains(&Fate::NotKnownYet) {
                return Err(FollowError::FormerShardBehind);
            }
            let Some(first) = origins.first() else { return Ok(()) };
            tracing::warn!(
                former_shard = %first.shard,
                slots = first.slots.count(),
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

    /// Returns the origins that keep a copy from `source` from replacing `slots`, with their fates.
    async fn blockers(&self, source: ShardId, slots: &SlotSet) -> Vec<(SlotOrigin, Fate)> {
        let coverage = Coverage::read(&self.core.engine, self.scope, slots).await;
        let mut blockers = Vec::new();
        for origin in coverage.origins().filter(|origin| origin.shard != source) {
            let fate = self.news.lock().fate_of(&origin, self.accepted_losses, self.core.engine.now());
            let is_obstacle = match fate {
                Fate::PassedOn => false,
                Fate::TolerableLoss => !self.aside.is_saved(&origin) && self.has_keys_in(&origin.slots).await,
                Fate::PossibleLargeLoss | Fate::NotKnownYet => true,
            };
            if is_obstacle {
                blockers.push((origin, fate));
            }
        }
        blockers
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
