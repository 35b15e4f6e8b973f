//! Keeps this node's ACL users equal to the cluster's, and offers those in its configuration to a cluster
//! that has never had any.
//!
//! This does not wait for `install.rs`, so ACL users take effect even while data is loading or a role change
//! is waiting for a lane.
//!
//! A node that has no saved users applies its own configuration until it registers. That holds for a new
//! node, and for one that starts on a copy of its directory from before the cluster's first user.

use super::admin::{AdminError, MetaRequest};
use super::incarnation::IncarnationContext;
use crate::acl::user::User;
use capstan_node_engine::view::lease::UsersStamp;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use capstan_proto::users::{Stage, Users};
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed disk write or proposal is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many unanswered heartbeats are remembered.
const SENT_MAX: usize = 32;

/// Computes the stamps of ACL users, and hashes the users only when they have changed.
#[derive(Debug, Default)]
pub(super) struct Stamps(Option<(Users, [u8; 32])>);

impl Stamps {
    pub(super) fn of(&mut self, state: &Topology) -> UsersStamp {
        let known = self.0.take().filter(|(users, _)| *users == state.users);
        let digest = known.map_or_else(|| digest(&state.users), |(_, digest)| digest);
        // Store the newest `Users`, so that the next comparison is a pointer check.
        self.0 = Some((state.users.clone(), digest));
        UsersStamp { version: state.version, digest }
    }
}

/// Returns the SHA-256 of `users`. Its input is part of the peer protocol.
fn digest(users: &Users) -> [u8; 32] {
    let mut hash = Sha256::new_with_prefix([users.stage() as u8]);
    users.password().inspect(|password| hash.update(password.0));
    for (name, user) in users.iter() {
        hash.update(user.serial.to_le_bytes());
        for field in [name.as_bytes(), &user.rules.0] {
            hash.update((field.len() as u64).to_le_bytes());
            hash.update(field);
        }
    }
    hash.finalize().into()
}

/// The sequence numbers and send times of the most recent heartbeats on one stream.
#[derive(Debug, Default)]
pub(super) struct SentHeartbeats(VecDeque<(u64, BootInstant)>);

impl SentHeartbeats {
    /// Records the send time of a heartbeat. Call this before sending it, so that a period counted from that
    /// time ends here before it ends on the meta leader (rule `leader-counts-longer`).
    pub(super) fn record(&mut self, sequence: u64, now: BootInstant) {
        if self.0.len() == SENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((sequence, now));
    }

    /// Returns when heartbeat `sequence` was sent, if it is one of the most recent.
    pub(super) fn time_of(&self, sequence: u64) -> Option<BootInstant> {
        self.0.iter().find(|(number, _)| *number == sequence).map(|(_, sent)| *sent)
    }

    /// Handles the reply to heartbeat `sequence`. The reply confirms that the ACL users of `version` are
    /// current, for one failure timeout from the time that the heartbeat was sent.
    pub(super) fn on_reply(&self, incarnation: &IncarnationContext, sequence: u64, version: Option<Version>) {
        if let Some((sent, version)) = self.time_of(sequence).zip(version) {
            incarnation.core.acl.confirm(version, sent.after(incarnation.failure_timeout()));
        }
    }
}

/// Applies the cluster's ACL users to this node, saves them to disk, and offers the configured ones to the
/// cluster. Runs until `states` closes.
pub(super) async fn run(incarnation: Arc<IncarnationContext>, states: watch::Receiver<Arc<Topology>>) {
    let (in_force, followed) = watch::channel(Arc::default());
    tokio::select! {
        biased;
        () = follow(&incarnation, states, in_force) => {}
        () = persist(&incarnation, followed.clone()) => {}
        () = offer(&incarnation, followed) => {}
    }
}

async fn follow(
    incarnation: &IncarnationContext,
    mut states: watch::Receiver<Arc<Topology>>,
    in_force: watch::Sender<Arc<Topology>>,
) {
    while states.changed().await.is_ok() {
        let state = Arc::clone(&states.borrow_and_update());
        let (acl, next) = (Arc::clone(&incarnation.core.acl), Arc::clone(&state));
        if acl.differs_from(&state.users) {
            incarnation.set_users_in_force(None);
            incarnation.offload.run(move || acl.follow(&next.users, next.version)).await;
        } else {
            acl.follow(&state.users, state.version);
        }
        // Pass the state on only if its ACL users were applied. The cluster state cached on disk may be older
        // than the ACL users that were loaded from disk.
        if !incarnation.core.acl.differs_from(&state.users) {
            let stamp = keeps_a_slot(&state, incarnation.node).then(|| incarnation.users_stamp(&state));
            incarnation.set_users_in_force(stamp);
            in_force.send_replace(state);
        }
    }
}

/// Returns whether `node` is the primary of a slot that is not migrating. Only then may promises extend its
/// trust in the ACL users. Otherwise its shard may have been removed, together with the witness list by which
/// the meta leader knows to wait for it.
fn keeps_a_slot(state: &Topology, node: NodeId) -> bool {
    let runs = state.led_by(node).map(|shard| state.runs_of(shard.id)).unwrap_or_default();
    let mut slots = runs.iter().flat_map(|run| run.first.number()..=run.last.number()).filter_map(Slot::new);
    slots.any(|slot| state.migration_of(slot).is_none())
}

/// Writes the current ACL users to disk, and only then lets heartbeats report them. A stalled disk does not
/// delay their taking effect on this node.
async fn persist(incarnation: &IncarnationContext, mut followed: watch::Receiver<Arc<Topology>>) {
    let (mut kept, mut has_failed) = (Users::default(), false);
    while followed.changed().await.is_ok() {
        let state = Arc::clone(&followed.borrow_and_update());
        if state.users != kept {
            let (acl, next) = (Arc::clone(&incarnation.core.acl), Arc::clone(&state));
            let Some(written) = incarnation.offload.run(move || acl.save(&next.users, next.version)).await
            else {
                continue;
            };
            if let Err(error) = written {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::error!(%error, "cannot write the ACL users to disk: retrying. Changes of users are slow meanwhile");
                }
                tokio::time::sleep(RETRY_DELAY).await;
                followed.mark_changed();
                continue;
            }
            (kept, has_failed) = (state.users.clone(), false);
            incarnation.heartbeat_now.notify_one();
        }
        *incarnation.users_persisted.lock() = state.version;
    }
}

/// Proposes the ACL users in this node's configuration to a cluster that has never had any. Waits until the
/// node is a member of a shard, so that a spare node cannot alter a live cluster. Never returns.
async fn offer(incarnation: &IncarnationContext, mut followed: watch::Receiver<Arc<Topology>>) {
    let acl = &incarnation.core.acl;
    let Some(configured) = acl.configured.get() else { return std::future::pending().await };
    let is_due = |state: &Arc<Topology>| {
        let is_member = state.nodes.get(&incarnation.node).is_some_and(|row| row.shard.is_some());
        let may_offer = is_member && state.level >= Level::ACL_USERS && state.owns_definitions();
        state.users.stage() == Stage::InUse || may_offer
    };
    let mut has_warned = false;
    while followed.wait_for(is_due).await.is_ok() {
        let table = acl.table();
        if table.cluster.stage() == Stage::InUse {
            let differs =
                |own: &&Arc<User>| table.users.get(&own.name).is_none_or(|it| it.stored() != own.stored());
            if let Some(user) = configured.values().find(differs).map(|own| own.name.as_str()) {
                tracing::warn!(
                    user,
                    "an ACL user in this node's configuration differs from the cluster's, and the cluster's applies: change users with ACL SETUSER or ACL LOAD"
                );
            }
            break;
        }
        let offered = match (table.change_to(&table.users, &acl.catalog), incarnation.core.admin.get()) {
            (Ok(change), Some(admin)) if !change.edits.is_empty() => {
                admin.change(MetaRequest::Users(change)).await.map(drop)
            }
            (Ok(_), _) => break,
            (Err(why), _) => Err(AdminError::Rejected { why: why.to_string(), redis: None }),
        };
        if let Err(error) = offered
            && !matches!(error, AdminError::Outdated | AdminError::NotInForce(_))
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "cannot give the cluster the configured ACL users yet: they apply on this node only");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::users::{RuleText, StoredUser, UserRow};

    #[test]
    fn the_digest_changes_with_the_stage_and_with_each_name_rule_and_serial() {
        let user = |name: &str, rules: &str, serial| {
            let rules = RuleText(rules.as_bytes().into());
            UserRow::User(name.to_owned(), Some(StoredUser { rules, serial }))
        };
        let mut stamps = Stamps::default();
        let mut digest = |row| {
            let mut state = Topology::default();
            state.users.change(row);
            stamps.of(&state).digest
        };
        let stages = [Stage::Unused, Stage::Announced].map(UserRow::Stage);
        let users = [user("a", "on", 1), user("a", "on", 2), user("a", "off", 1), user("ao", "n", 1)];
        let all: std::collections::BTreeSet<_> = stages.into_iter().chain(users).map(&mut digest).collect();
        assert!(all.len() == 6 && all.contains(&digest(user("a", "on", 1))));
    }
}
