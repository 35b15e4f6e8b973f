//! A declared layout of the cluster, as `DFLYCLUSTER CONFIG` sends it, and the plan that leads there. Plain values.
//!
//! A [`Layout`] is valid and canonical by construction, so two texts that mean the same compare equal. The cluster state keeps
//! the last one in a [`LayoutPlan`]: that is how a repeated text is recognised, and how a new meta leader continues the work.

pub mod json;
mod message;
#[cfg(test)]
mod tests;

use crate::ids::{NodeId, ShardEpoch, ShardId};
use crate::slot::{SLOTS, Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};

/// Why a layout is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadLayout(pub String);

/// One shard of a layout. It has no id: it is known by its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayoutShard {
    /// The node that is to be its primary.
    pub primary: NodeId,
    /// Its other nodes.
    pub replicas: Vec<NodeId>,
    /// Its slots, including those of `migrations`.
    pub slots: Vec<SlotRange>,
    /// Slots that are to go on to the shard of another primary.
    pub migrations: Vec<(NodeId, Vec<SlotRange>)>,
}

impl LayoutShard {
    /// Its nodes, the primary first.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        std::iter::once(self.primary).chain(self.replicas.iter().copied())
    }
}

/// Shards that cover every slot once and name each node once, in the order of their first slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    shards: Vec<LayoutShard>,
}

impl Layout {
    /// Checks the shards and brings them into the canonical form.
    pub fn new(mut shards: Vec<LayoutShard>) -> Result<Self, BadLayout> {
        let mut nodes = BTreeSet::new();
        if let Some(node) = shards.iter().flat_map(LayoutShard::nodes).find(|node| !nodes.insert(*node)) {
            return Err(BadLayout(format!("node {node} is listed twice")));
        }
        let primaries: BTreeSet<NodeId> = shards.iter().map(|shard| shard.primary).collect();
        let mut covered = BTreeSet::new();
        for shard in &mut shards {
            let own = claim(&shard.slots, &mut covered, "slot ranges")?;
            shard.slots = SlotRange::of(&own);
            shard.replicas.sort_unstable();
            check_migrations(shard, &own, &primaries)?;
        }
        let missing: BTreeSet<Slot> = Slot::all().filter(|slot| !covered.contains(slot)).collect();
        if let Some(gap) = SlotRange::of(&missing).first() {
            return Err(BadLayout(format!("there is a gap in the slot ranges: no shard has {gap}")));
        }
        shards.sort_by_key(|shard| {
            (shard.slots.first().map_or(SLOTS, |run| run.first.number()), shard.primary)
        });
        Ok(Self { shards })
    }

    /// Its shards.
    #[must_use]
    pub fn shards(&self) -> &[LayoutShard] {
        &self.shards
    }

    /// For each slot, the position in [`Self::shards`] of its owner once the migrations have finished.
    #[must_use]
    pub fn owners(&self) -> Vec<usize> {
        let positions: BTreeMap<NodeId, usize> =
            self.shards.iter().map(|shard| shard.primary).zip(0..).collect();
        let mut owners = vec![0; SLOTS.into()];
        let mut give = |runs: &[SlotRange], to: usize| {
            runs.iter().flat_map(SlotRange::slots).for_each(|slot| owners[slot.index()] = to);
        };
        for (at, shard) in self.shards.iter().enumerate() {
            give(&shard.slots, at);
            for (target, runs) in &shard.migrations {
                give(runs, positions.get(target).copied().unwrap_or(at));
            }
        }
        owners
    }
}

/// The slots of some ranges, none of which may be taken yet. The first overlap ends the loop, so it runs once a slot at most.
fn claim(runs: &[SlotRange], taken: &mut BTreeSet<Slot>, what: &str) -> Result<BTreeSet<Slot>, BadLayout> {
    let mut slots = BTreeSet::new();
    for run in runs {
        if run.first > run.last {
            return Err(BadLayout(format!("slot range {run} starts after its end")));
        }
        for slot in run.slots() {
            if !taken.insert(slot) {
                return Err(BadLayout(format!("two {what} overlap at slot {slot}")));
            }
            slots.insert(slot);
        }
    }
    Ok(slots)
}

fn check_migrations(
    shard: &mut LayoutShard,
    own: &BTreeSet<Slot>,
    primaries: &BTreeSet<NodeId>,
) -> Result<(), BadLayout> {
    let (source, mut targets, mut moving) = (shard.primary, BTreeSet::new(), BTreeSet::new());
    for (target, runs) in &mut shard.migrations {
        let refused = |why: &str| Err(BadLayout(format!("the migration from {source} to {target} {why}")));
        if *target == source || !primaries.contains(target) {
            return refused("must name the master of another shard");
        }
        if !targets.insert(*target) {
            return refused("is listed twice");
        }
        let slots = claim(runs, &mut moving, "migrations")?;
        if slots.is_empty() || !slots.is_subset(own) {
            return refused("must name slots from the slot ranges of its source");
        }
        *runs = SlotRange::of(&slots);
    }
    shard.migrations.sort_unstable();
    Ok(())
}

/// The last layout that was declared, and what the meta group has made of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayoutPlan {
    /// 1, 2, 3 … in the order of declaration.
    pub number: u64,
    /// What was declared.
    pub layout: Layout,
    /// Which shard of the cluster each shard of the layout is, in the same order.
    pub shards: Vec<PlannedShard>,
    /// Members of the cluster that the layout does not list.
    pub leaving: Vec<NodeId>,
    /// The slots that it moves, for reports.
    pub moves: Vec<PlannedMove>,
    /// How far it has come.
    pub progress: Progress,
}

impl LayoutPlan {
    /// Whether the meta leader still works on it.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        matches!(self.progress, Progress::Running | Progress::Stalled(_))
    }

    /// Each slot with the shard that is to own it.
    pub fn owners(&self) -> impl Iterator<Item = (Slot, ShardId)> {
        let owners = Slot::all().zip(self.layout.owners());
        owners.filter_map(|(slot, at)| Some((slot, self.shards.get(at)?.id)))
    }
}

/// A shard of the cluster that stays, or is to be founded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedShard {
    /// Its id.
    pub id: ShardId,
    /// The declared primary is promoted only up to this epoch: a later failover is newer than the layout.
    pub epoch: ShardEpoch,
}

/// Slots that change their shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// The source and the target.
    pub shards: [ShardId; 2],
    /// Their primaries when the layout was declared.
    pub primaries: [NodeId; 2],
    /// The slots.
    pub slots: Vec<SlotRange>,
}

/// How far a plan has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Steps are left.
    Running,
    /// The next step waits, for this reason.
    Stalled(String),
    /// The cluster has reached the layout.
    Done,
    /// An operator has begun or cancelled a migration, which ends the plan.
    Stopped,
}
