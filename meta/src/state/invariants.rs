//! Checks the invariants of a single state and of consecutive states: I2, I3, and referential integrity.
//!
//! Tests run the checks after each command, and snapshots are checked when they are loaded. Nothing is
//! repaired.

use super::{MIGRATIONS_MAX, NODES_MAX, REPLICAS_MAX, SHARDS_MAX, State, pairing};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::settings::{ClusterSetting, HISTORY_LENGTH};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{ShardRow, Topology};
use capstan_proto::witness::FenceStage;
use std::collections::BTreeSet;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvariantViolation {
    /// A slot's owner is not an existing shard (I2).
    #[error("I2: slot {0} belongs to shard {1}, which does not exist")]
    OwnerUnknown(Slot, ShardId),
    /// A shard's primary is not a member of the shard (I2).
    #[error("I2: the primary {1} of shard {0} is no member of it")]
    PrimaryNoMember(ShardId, NodeId),
    /// A node is in two shards, or twice in one (I2).
    #[error("I2: node {0} is a member twice")]
    MemberTwice(NodeId),
    /// A node's row and a shard's row disagree about the node's membership.
    #[error("node {0} and its shard disagree about its membership")]
    MembershipOneSided(NodeId),
    /// A shard's replicas are not sorted by id, or there are too many.
    #[error("the replicas of shard {0} are out of order, or too many")]
    ReplicasUnordered(ShardId),
    /// A member of an in-sync set is not a replica of the shard (I7).
    #[error("the in-sync set of shard {0} names a node that is not its replica")]
    InvalidInSyncSet(ShardId),
    /// A shard is fenced without having witnesses, or its primary is among them.
    #[error("the witnesses of shard {0} do not fit it")]
    InvalidWitnessSet(ShardId),
    /// A shard's planned failover has an attempt number that was never allocated, or a candidate that is not
    /// a replica (rule `commit-ends-attempt`).
    #[error("shard {0} is in an attempt that does not fit it")]
    InvalidAttempt(ShardId),
    /// Two shards have the same config epoch, or one exceeds the highest allocated (rule `shard-epoch-only`).
    #[error("shard {0} has the config epoch of another shard, or one above the highest allocated")]
    ConfigEpochShared(ShardId),
    /// A shard's number is duplicated or was never allocated.
    #[error("shard {0} has the number of another shard, or one that was never allocated")]
    NumberShared(ShardId),
    /// A shard has epoch 0, or its row is stored under another shard's id.
    #[error("shard {0} was never founded properly")]
    ShardUnfounded(ShardId),
    /// A node's row is stored under another node's id.
    #[error("node {0} stands under another id")]
    NodeMisplaced(NodeId),
    /// A setting is unknown or has an invalid value.
    #[error("setting {0} holds a value that it does not take")]
    InvalidSetting(String),
    /// A drained node does not exist.
    #[error("node {0} is drained and does not exist")]
    DrainedUnknown(NodeId),
    /// A limit on the size of the state is exceeded.
    #[error("more {0} than the state may hold")]
    TooMany(&'static str),
    /// A shard's epoch decreased, or did not change together with its primary (I3).
    #[error("I3: shard {0} went back in its epoch, or changed its primary without a new one")]
    EpochNotGrown(ShardId),
    /// A slot changed owner without a matching migration (I9).
    #[error("I9: slot {0} left its owner without a migration to where it is")]
    SlotMoved(Slot),
    /// A migration has an invalid target, or includes a slot that its source does not own or that is already
    /// migrating.
    #[error("slot {0} is in a migration that does not fit it")]
    InvalidMigration(Slot),
    /// An open slot refers to a shard that does not exist.
    #[error("slot {0} is open at or to a shard that does not exist")]
    InvalidOpenSlot(Slot),
    /// Slots or a config epoch are staged for a node that already has a shard or does not exist.
    #[error("node {0} brings something along and has a shard, or does not exist")]
    InvalidStaged(NodeId),
    /// The pairing has an invalid id or address, or a field that its role does not have.
    #[error("the pairing does not fit its role")]
    InvalidPairing,
    /// The group's identity, a shard or a node disappeared when it was not allowed to.
    #[error("{0} vanished")]
    Vanished(String),
    /// A node's incarnation counter did not increase, or a dead incarnation became alive again (rule
    /// `death-needs-proof`).
    #[error("node {0} went back in its incarnations")]
    IncarnationNotGrown(NodeId),
    /// The version, a config epoch or a shard's last attempt decreased.
    #[error("{0} went back")]
    WentBack(&'static str),
}

/// Checks that the state `after` is well formed, and that one log entry could have led to it from `before`.
pub fn check(before: &State, after: &State) -> Result<(), InvariantViolation> {
    well_formed(after)?;
    let (old, new) = (&before.topology, &after.topology);
    if new.version < old.version {
        return Err(InvariantViolation::WentBack("the version"));
    }
    if new.config_epoch < old.config_epoch {
        return Err(InvariantViolation::WentBack("the config epoch"));
    }
    if let (Some(was), Some(now)) = (&old.pairing, &new.pairing)
        && was.generation.pair == now.generation.pair
        && now.generation.number < was.generation.number
        && now.source.accepted_rollbacks <= was.source.accepted_rollbacks
    {
        return Err(InvariantViolation::WentBack("the generation of the pair"));
    }
    if old.group.is_some() && new.group != old.group {
        return Err(InvariantViolation::Vanished("the group's identity".to_owned()));
    }
    for (id, was) in old.shards.iter() {
        match new.shards.get(id) {
            Some(now) => check_shard(was, now)?,
            // A shard without slots and replicas is removed when its primary leaves. That it had no slots is
            // verified by the check of slot owners at the end of this function.
            None if was.replicas.is_empty() && new.level >= Level::CLUSTER_COMMANDS => {}
            None => return Err(InvariantViolation::Vanished(format!("shard {id}"))),
        }
    }
    for (id, was) in old.nodes.iter() {
        // A node without a shard may be evicted.
        let Some(now) = new.nodes.get(id) else {
            if was.shard.is_none() {
                continue;
            }
            return Err(InvariantViolation::Vanished(format!("node {id}")));
        };
        let (was_incarnation, now_incarnation) = (was.incarnation, now.incarnation);
        if now_incarnation != was_incarnation && now_incarnation.counter <= was_incarnation.counter {
            return Err(InvariantViolation::IncarnationNotGrown(*id));
        }
        if now_incarnation == was_incarnation && was.dead && !now.dead {
            return Err(InvariantViolation::IncarnationNotGrown(*id));
        }
    }
    if old.runs() == new.runs() {
        return Ok(());
    }
    let left = |slot: &Slot| old.owner(*slot).is_some() && old.owner(*slot) != new.owner(*slot);
    let moved = |slot: Slot| {
        old.migration_of(slot).is_some_and(|migration| {
            Some(migration.id.source) == old.owner(slot) && migration.target == new.owner(slot)
        })
    };
    match Slot::all().filter(left).find(|slot| !moved(*slot) && !has_whole_migration(old, new, *slot)) {
        Some(slot) => Err(InvariantViolation::SlotMoved(slot)),
        None => Ok(()),
    }
}

/// Returns whether the log entry between `old` and `new` both began and completed a migration of `slot`, as
/// that of an announced migration does: it used an attempt number of the old owner, and recorded one move as
/// that shard's release and the new owner's acquisition.
fn has_whole_migration(old: &Topology, new: &Topology, slot: Slot) -> bool {
    let (Some(source), Some(target)) = (old.owner(slot), new.owner(slot)) else { return false };
    let last_attempt = |topology: &Topology| topology.shards.get(&source).map(|row| row.last_attempt);
    let released = |topology: &Topology| topology.slot_versions.of(source).of(slot).released;
    new.level >= Level::ANNOUNCED_MIGRATIONS
        && last_attempt(new) > last_attempt(old)
        && released(new) > released(old)
        && released(new) == new.slot_versions.of(target).of(slot).acquired
}

/// Checks migrations, open slots and staged slots.
fn check_moving_slots(topology: &Topology) -> Result<(), InvariantViolation> {
    let known = |shard: &ShardId| topology.shards.contains_key(shard);
    let mut seen = BTreeSet::new();
    for migration in topology.migrations.values() {
        let source = migration.id.source;
        let fits = migration.target.is_none_or(|target| target != source && known(&target));
        for slot in migration.slots.iter().flat_map(SlotRange::slots) {
            if !fits || topology.owner(slot) != Some(source) || !seen.insert(slot) {
                return Err(InvariantViolation::InvalidMigration(slot));
            }
        }
    }
    for ((slot, shard), mark) in &topology.open {
        if !known(shard) || !known(&mark.other_shard()) {
            return Err(InvariantViolation::InvalidOpenSlot(*slot));
        }
    }
    let outside = |node: &NodeId| topology.nodes.get(node).is_some_and(|row| row.shard.is_none());
    match topology.staged.keys().find(|node| !outside(node)) {
        Some(node) => Err(InvariantViolation::InvalidStaged(*node)),
        None => Ok(()),
    }
}

/// Checks a shard's change from `was` to `now`: its epoch grows if and only if its primary changes (I3), and
/// neither its config epoch nor its last attempt decreases (rules `shard-epoch-only`, `commit-ends-attempt`).
fn check_shard(was: &ShardRow, now: &ShardRow) -> Result<(), InvariantViolation> {
    let same_primary = (was.primary, was.incarnation) == (now.primary, now.incarnation);
    if now.epoch < was.epoch || (now.epoch == was.epoch) != same_primary {
        return Err(InvariantViolation::EpochNotGrown(was.id));
    }
    if now.config_epoch < was.config_epoch || now.last_attempt < was.last_attempt {
        return Err(InvariantViolation::WentBack("an epoch or attempt of a shard"));
    }
    Ok(())
}

/// Checks that `state` is one that `apply` could have produced.
pub fn well_formed(state: &State) -> Result<(), InvariantViolation> {
    let topology = &state.topology;
    for run in topology.runs() {
        match run.owner {
            Some(owner) if !topology.shards.contains_key(&owner) => {
                return Err(InvariantViolation::OwnerUnknown(run.first, owner));
            }
            Some(_) | None => {}
        }
    }
    check_members(topology)?;
    check_moving_slots(topology)?;
    check_numbers(state)?;
    if topology.pairing.as_deref().is_some_and(|it| !pairing::is_well_formed(it)) {
        return Err(InvariantViolation::InvalidPairing);
    }
    if let Some(stranger) = topology.drained.iter().find(|node| !topology.nodes.contains_key(node)) {
        return Err(InvariantViolation::DrainedUnknown(*stranger));
    }
    for (name, value) in &topology.settings {
        let accepted = ClusterSetting::find(name).and_then(|row| row.check(value).ok());
        if accepted.is_none_or(|accepted| accepted.value != *value) {
            return Err(InvariantViolation::InvalidSetting(name.clone()));
        }
    }
    let limits = [
        ("nodes", topology.nodes.len(), NODES_MAX as u64),
        ("shards", topology.shards.len(), SHARDS_MAX as u64),
        ("finished requests", state.requests.len(), u64::from(state.requests.limit())),
        ("migrations", topology.migrations.len(), MIGRATIONS_MAX as u64),
        ("noted shards", state.notes.0.len(), SHARDS_MAX as u64),
        ("events", state.history.len(), topology.setting_number(HISTORY_LENGTH)),
    ];
    match limits.into_iter().find(|(_, len, most)| *len as u64 > *most) {
        Some((what, _, _)) => Err(InvariantViolation::TooMany(what)),
        None => Ok(()),
    }
}

/// Checks that each shard has exactly one primary, and that each node is in at most one shard (I2).
fn check_members(topology: &Topology) -> Result<(), InvariantViolation> {
    let mut seen = BTreeSet::new();
    for (id, shard) in topology.shards.iter() {
        let member = |node: &NodeId| topology.nodes.get(node).is_some_and(|row| row.shard == Some(*id));
        if !member(&shard.primary) {
            return Err(InvariantViolation::PrimaryNoMember(*id, shard.primary));
        }
        for node in shard.replicas.iter().chain([&shard.primary]) {
            if !seen.insert(*node) {
                return Err(InvariantViolation::MemberTwice(*node));
            }
            if !member(node) {
                return Err(InvariantViolation::MembershipOneSided(*node));
            }
        }
        if !shard.replicas.is_sorted() || shard.replicas.len() > REPLICAS_MAX {
            return Err(InvariantViolation::ReplicasUnordered(*id));
        }
        if shard.safety.in_sync.members.iter().any(|member| !shard.replicas.contains(&member.node)) {
            return Err(InvariantViolation::InvalidInSyncSet(*id));
        }
        let set = &shard.witness_set;
        if set.witnesses.is_none() && set.stage != FenceStage::Open
            || set.listed().iter().any(|witness| witness.node == shard.primary)
        {
            return Err(InvariantViolation::InvalidWitnessSet(*id));
        }
        if let Some((attempt, candidate)) = shard.phase.planned()
            && (attempt > shard.last_attempt || !shard.replicas.contains(&candidate))
        {
            return Err(InvariantViolation::InvalidAttempt(*id));
        }
    }
    for (id, node) in topology.nodes.iter() {
        if node.id != *id {
            return Err(InvariantViolation::NodeMisplaced(*id));
        }
        if node.shard.is_some() && !seen.contains(id) {
            return Err(InvariantViolation::MembershipOneSided(*id));
        }
    }
    Ok(())
}

/// Checks that config epochs and shard numbers are unique and were allocated (rule `shard-epoch-only`).
fn check_numbers(state: &State) -> Result<(), InvariantViolation> {
    let topology = &state.topology;
    let (mut epochs, mut numbers) = (BTreeSet::new(), BTreeSet::new());
    for (id, shard) in topology.shards.iter() {
        if shard.id != *id || shard.epoch.0 == 0 {
            return Err(InvariantViolation::ShardUnfounded(*id));
        }
        if shard.config_epoch > topology.config_epoch || !epochs.insert(shard.config_epoch) {
            return Err(InvariantViolation::ConfigEpochShared(*id));
        }
        if shard.number == 0 || shard.number > state.shards_founded || !numbers.insert(shard.number) {
            return Err(InvariantViolation::NumberShared(*id));
        }
    }
    Ok(())
}
