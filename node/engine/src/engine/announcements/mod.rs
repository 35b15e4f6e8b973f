//! Pauses clients for a migration that the meta leader has announced but not yet committed (rules
//! `owner-stops-first`, `commit-ends-attempt`).
//!
//! The source's primary stops serving the slot and reports that, so that one commit can begin and complete
//! the migration. The report must never become false. So the pause ends only when the cluster state shows
//! that the migration's attempt number is used, or that this node's epoch is over. No timer ends it, and no
//! other announcement replaces it.
//!
//! The target's primary only makes its clients of the slot wait, because they may learn of the new owner
//! before it does.

use crate::engine::{Engine, slot_handoff};
use crate::view::View;
use crate::view::lease::PrimaryRole;
use crate::view::slot_pause::PauseUntil;
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::slot::SlotRange;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The announced migrations for which this primary has paused clients. There is at most one for each source
/// shard.
#[derive(Debug, Default)]
pub struct Announcements(Mutex<BTreeMap<MigrationId, Accepted>>);

#[derive(Debug)]
struct Accepted {
    migration: Migration,
    /// The shard that this node led when it accepted the announcement, and its epoch.
    primary_role: PrimaryRole,
    /// The number of keys in the slot, once this node has stopped serving it as the source.
    keys: Option<u64>,
}

impl Accepted {
    fn is_pending(&self, view: &View) -> bool {
        primary_role_of(view) == Some(self.primary_role) && view.topology().is_next_attempt(self.migration.id)
    }

    fn is_source(&self) -> bool {
        self.primary_role.shard == self.migration.id.source
    }
}

fn primary_role_of(view: &View) -> Option<PrimaryRole> {
    view.shard()
        .filter(|shard| view.leads(shard))
        .map(|shard| PrimaryRole { shard: shard.id, epoch: shard.epoch })
}

impl Announcements {
    /// Returns the slots that this node must not serve under `view`.
    pub(super) fn stopped_slots(&self, view: &View) -> Vec<SlotRange> {
        let all = self.0.lock();
        let stopped = all.values().filter(|accepted| accepted.is_source() && accepted.is_pending(view));
        stopped.flat_map(|accepted| accepted.migration.slots.iter().copied()).collect()
    }

    /// Returns the migrations for a heartbeat that claims `claim`. Each has the number of keys in its slot,
    /// if this node is the source and has stopped serving it.
    #[must_use]
    pub fn reports(&self, claim: Option<PrimaryRole>) -> Vec<(Migration, Option<u64>)> {
        let all = self.0.lock();
        let current = all.values().filter(|accepted| Some(accepted.primary_role) == claim);
        current.map(|accepted| (accepted.migration.clone(), accepted.keys)).collect()
    }
}

/// Pauses the clients of the slot of `migration`, if this node is the primary of its source or target, and
/// its attempt number is neither used nor announced already. Returns `true` if the caller must now call
/// [`confirm_stopped`].
pub fn accept(core: &Engine, migration: &Migration) -> bool {
    // Read the view under the lock that `end` also takes, so that `end` cannot miss this announcement.
    let mut all = core.announcements.0.lock();
    let view = core.view_snapshot();
    let Some(primary_role) = primary_role_of(&view) else { return false };
    let accepted = Accepted { migration: migration.clone(), primary_role, keys: None };
    let is_source = accepted.is_source();
    let takes_part = is_source || migration.target == Some(primary_role.shard);
    if !takes_part || !accepted.is_pending(&view) || all.contains_key(&migration.id) {
        return false;
    }
    let (now, limit) = (core.env.clock.boot(), slot_handoff::limit(view.topology()));
    core.pauses.begin_slots(now, limit, PauseUntil::Announced(migration.id), Arc::from(&migration.slots[..]));
    all.insert(migration.id, accepted);
    drop(all);
    if is_source {
        core.update_slot_access();
    }
    is_source
}

/// Locks every lane once, so that commands that began before [`accept`] have finished. Then counts the slot's
/// keys for the next heartbeat. Blocking.
pub fn confirm_stopped(core: &Engine, migration: &Migration) {
    core.lanes.settle_access();
    let keys = slot_handoff::count_live_keys(core, migration);
    if let Some(accepted) = core.announcements.0.lock().get_mut(&migration.id) {
        accepted.keys = Some(keys);
    }
}

/// Resumes the clients of announcements that have ended. Called after each cluster state has taken effect.
pub fn resume_ended(core: &Engine) {
    let mut all = core.announcements.0.lock();
    let view = core.view_snapshot();
    let (mut ended, mut keeps_slot) = (Vec::new(), false);
    all.retain(|id, accepted| {
        let is_pending = accepted.is_pending(&view);
        if !is_pending {
            let stays = |run: &SlotRange| view.topology().owner(run.first) == Some(id.source);
            keeps_slot |= accepted.is_source() && accepted.migration.slots.iter().any(stays);
            ended.push(*id);
        }
        is_pending
    });
    drop(all);
    // A state that only uses up the attempt number does not update the lanes by itself.
    if keeps_slot {
        core.update_slot_access();
    }
    for id in ended {
        core.pauses.end(PauseUntil::Announced(id));
    }
}

#[cfg(test)]
mod tests;
