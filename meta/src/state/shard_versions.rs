//! Tracks, for each shard, the version of the last change to what its primary may serve. A grant names that
//! version (rule `grant-waits-for-version`).
//!
//! A grant is computed from the newest state. The primary may use it once its own copy of the state includes
//! every commit that changed what it serves. Those are changes to:
//!
//! * the shard's row: its primary, incarnation, epoch, replicas and phase;
//! * the slots that are open at the shard, and the slots that it has released;
//! * the slots that the shard gains or loses (a move affects both the old and the new owner);
//! * the node row of its primary, which has the incarnation that the grant is for, except for its lag
//!   counter;
//! * the pairing, except for the progress of a copy or a switchover and the other cluster's addresses.
//!
//! A grant also names the version of the shard's *configuration*: the settings that nodes act on, the
//! function libraries, the search indexes, the shard's `write-safety` override, and the last removal of one
//! of its replicas.
//! Commands that change these rely on it (`controller/propagation.rs`). No other change delays a grant.
//!
//! The module also tracks the version at which the lease duration was last set or the feature level raised,
//! to distinguish two changes to the same value (rule `delay-shorter-lease`).
//!
//! This data is derived and never stored. After a start from a snapshot, every shard gets the snapshot's
//! version, which is merely stricter than necessary.

use super::settings::is_applied_by_nodes;
use capstan_proto::holding::Holding;
use capstan_proto::ids::{NodeId, ShardId, Version};
use capstan_proto::pairing::Pairing;
use capstan_proto::settings::NODE_TIMEOUT;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{NodeRow, Row, Topology};
use std::collections::{BTreeMap, BTreeSet};

/// For each shard, the version of the last change to what its primary may serve. A primary must have reached
/// that version to use a grant.
///
/// *Invariant:* neither what a shard's primary may serve nor the lease duration has changed after the version
/// recorded for it.
#[derive(Debug, Clone, Default)]
pub(super) struct GrantVersions {
    since: Version,
    ttl: Version,
    shards: BTreeMap<ShardId, Version>,
    /// The last change to the configuration that all shards share.
    shared_config: Version,
    /// The last change to each shard's own configuration.
    own_config: BTreeMap<ShardId, Version>,
}

/// Any two values are equal, so that comparing states ignores this table. Its contents depend on where the
/// replay of the log began, so they may differ between equal states.
impl PartialEq for GrantVersions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for GrantVersions {}

impl GrantVersions {
    /// Creates the table for a state that was loaded at `version`.
    pub(super) fn since(version: Version) -> Self {
        Self { since: version, ttl: version, shared_config: version, ..Self::default() }
    }

    /// Records that `row`, which affects `shards`, was applied at `version`.
    pub(super) fn note(&mut self, row: &Row, shards: &[ShardId], version: Version) {
        self.shards.extend(shards.iter().map(|shard| (*shard, version)));
        if matches!(row, Row::Setting { name, .. } if name == NODE_TIMEOUT) || matches!(row, Row::Level(_)) {
            self.ttl = version;
        }
    }

    /// Records that the configuration of `scope` was changed at `version`.
    pub(super) fn note_config(&mut self, scope: ConfigScope, version: Version) {
        match scope {
            ConfigScope::Cluster => self.shared_config = version,
            ConfigScope::Shard(shard) => _ = self.own_config.insert(shard, version),
        }
    }

    pub(super) fn config(&self, shard: ShardId) -> Version {
        self.own_config.get(&shard).copied().unwrap_or_default().max(self.shared_config)
    }

    pub(super) fn ttl(&self) -> Version {
        self.ttl
    }

    pub(super) fn at(&self, shard: ShardId) -> Version {
        self.shards.get(&shard).copied().unwrap_or(self.since)
    }
}

/// The shards whose configuration a row belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) enum ConfigScope {
    Cluster,
    Shard(ShardId),
}

/// Returns whose configuration `row` changes, if any. `before` is the topology before the row is applied.
pub(super) fn config_scope(before: &Topology, row: &Row) -> Option<ConfigScope> {
    if let Row::Shard(new) = row {
        let old = before.shards.get(&new.id)?;
        let has_left = |node: &NodeId| *node != new.primary && !new.replicas.contains(node);
        let is_changed = old.safety.own != new.safety.own || old.replicas.iter().any(has_left);
        return is_changed.then_some(ConfigScope::Shard(new.id));
    }
    let is_shared =
        matches!(row, Row::Library(_) | Row::LibraryGone(_) | Row::SearchIndex(_) | Row::SearchIndexGone(_))
            || matches!(row, Row::Setting { name, .. } if is_applied_by_nodes(name));
    is_shared.then_some(ConfigScope::Cluster)
}

fn changes_only_lag_counter(before: &Topology, node: &NodeRow) -> bool {
    before.nodes.get(&node.id).is_some_and(|old| {
        let holding = Holding { lag_counter: node.holding.lag_counter, ..old.holding };
        holding != old.holding && *node == NodeRow { holding, ..old.clone() }
    })
}

/// Returns whether `new` only records progress or addresses, so that a primary which misses the change still
/// refuses every command that it must refuse. Slots become uncopied only together with a change of the role, of
/// `losses` or of `accepted_rollbacks`.
fn changes_only_progress(before: &Topology, new: &Pairing) -> bool {
    let essence = |it: &Pairing| {
        (it.generation, it.role, it.attempt, it.losses, it.accepted_losses, it.source.accepted_rollbacks)
    };
    before.pairing.as_deref().is_some_and(|old| essence(old) == essence(new))
}

/// Returns the shards whose primaries are affected by `row`. `before` is the topology before the row is
/// applied.
pub(super) fn affected_shards(before: &Topology, row: &Row) -> Vec<ShardId> {
    match row {
        Row::Shard(shard) => vec![shard.id],
        Row::Slots(run) => {
            let slots = (run.first.number()..=run.last.number()).filter_map(Slot::new);
            let owners: BTreeSet<ShardId> =
                slots.filter_map(|slot| before.owner(slot)).chain(run.owner).collect();
            owners.into_iter().collect()
        }
        // The primary must know that a slot is open, because a key that it lacks may be on another shard.
        Row::Open { shard, .. } => vec![*shard],
        Row::SlotVersion { shard, .. } => vec![*shard],
        Row::Pairing(Some(pairing)) if changes_only_progress(before, pairing) => Vec::new(),
        Row::Pairing(_) => before.shards.keys().copied().collect(),
        Row::Node(node) if changes_only_lag_counter(before, node) => Vec::new(),
        Row::Node(node) => before.led_by(node.id).map(|shard| shard.id).into_iter().collect(),
        Row::NodeGone(_)
        | Row::ShardGone(_)
        | Row::Setting { .. }
        | Row::Cluster { .. }
        | Row::Layout(_)
        | Row::Lineage(_)
        | Row::Wanted(_)
        | Row::Autopilot(_)
        | Row::Drain { .. }
        | Row::Level(_)
        | Row::Library(_)
        | Row::LibraryGone(_)
        | Row::SearchIndex(_)
        | Row::SearchIndexGone(_)
        | Row::User(_)
        // A migration row changes nothing that a primary may serve: the owner keeps the slots until they
        // move, and they move only after it has confirmed that it stopped serving them.
        | Row::Migration(_)
        | Row::MigrationGone(_)
        | Row::Staged { .. } => Vec::new(),
    }
}
