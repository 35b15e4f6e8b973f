//! A cluster layout as declared by `DFLYCLUSTER CONFIG`, and the plan for reaching it.
//!
//! A [`Layout`] is valid and canonical by construction, so equivalent configurations compare equal. The
//! cluster state keeps the latest layout in a [`LayoutPlan`], so that a repeated configuration is recognised
//! and a new meta leader can continue the work. Meta servers check and compare layouts between heartbeats, so
//! the code works on ranges rather than on single slots.

pub mod json;
mod message;
#[cfg(test)]
mod tests;

use crate::ids::{NodeId, ShardEpoch, ShardId};
use crate::slot::{SLOTS, Slot, SlotRange};
use crate::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};

/// Why a layout is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadLayout(pub String);

/// One shard of a layout. It has no id, and is identified by its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayoutShard {
    /// The desired primary.
    pub primary: NodeId,
    pub replicas: Vec<NodeId>,
    /// The shard's slots, including those in `migrations`.
    pub slots: Vec<SlotRange>,
    /// Slots to move out of this shard, grouped by the primary of the target shard.
    pub migrations: Vec<(NodeId, Vec<SlotRange>)>,
}

impl LayoutShard {
    /// Returns the shard's nodes, the primary first.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        std::iter::once(self.primary).chain(self.replicas.iter().copied())
    }
}

/// A list of shards, sorted by first slot, in which every slot and each listed node appear exactly once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    shards: Vec<LayoutShard>,
}

impl Layout {
    /// Validates `shards` and converts them to canonical form.
    pub fn new(mut shards: Vec<LayoutShard>) -> Result<Self, BadLayout> {
        let mut nodes = BTreeSet::new();
        if let Some(node) = shards.iter().flat_map(LayoutShard::nodes).find(|node| !nodes.insert(*node)) {
            return Err(BadLayout(format!("node {node} is listed twice")));
        }
        let primaries: BTreeSet<NodeId> = shards.iter().map(|shard| shard.primary).collect();
        let all = shards.iter().flat_map(|shard| shard.slots.iter().copied()).collect();
        if let Some(gap) = first_gap(&checked(all, "slot ranges")?) {
            return Err(BadLayout(format!("there is a gap in the slot ranges: no shard has {gap}")));
        }
        for shard in &mut shards {
            shard.slots = merged(std::mem::take(&mut shard.slots));
            shard.replicas.sort_unstable();
            check_migrations(shard, &primaries)?;
        }
        shards.sort_by_key(|shard| {
            (shard.slots.first().map_or(SLOTS, |run| run.first.number()), shard.primary)
        });
        Ok(Self { shards })
    }

    #[must_use]
    pub fn shards(&self) -> &[LayoutShard] {
        &self.shards
    }

    /// Returns, for each slot, the index in [`Self::shards`] of its owner after the migrations have finished.
    #[must_use]
    pub fn owners(&self) -> Vec<usize> {
        let positions: BTreeMap<NodeId, usize> =
            self.shards.iter().map(|shard| shard.primary).zip(0..).collect();
        let mut owners = self.declared_owners();
        for (target, runs) in self.shards.iter().flat_map(|shard| &shard.migrations) {
            assign(&mut owners, runs, positions.get(target).copied().unwrap_or_default());
        }
        owners
    }

    fn declared_owners(&self) -> Vec<usize> {
        let mut owners: Vec<usize> = [0].repeat(SLOTS.into());
        self.shards.iter().enumerate().for_each(|(at, shard)| assign(&mut owners, &shard.slots, at));
        owners
    }

    /// Splits all slots into ranges, in order, so that each range has one owner in `topology` and one owner
    /// in this layout.
    #[must_use]
    pub fn pieces(&self, topology: &Topology) -> Vec<Piece> {
        let (declared, wanted) = (self.declared_owners(), self.owners());
        let mut cuts: BTreeSet<u16> = topology.runs().iter().map(|run| run.first.number()).collect();
        for shard in &self.shards {
            for run in shard.slots.iter().chain(shard.migrations.iter().flat_map(|(_, runs)| runs)) {
                cuts.extend([run.first.number(), run.last.number() + 1]);
            }
        }
        let piece = |(first, end): (&u16, &u16)| {
            let slots = between(*first, *end)?;
            let (owner, at) = (topology.owner(slots.first), slots.first.index());
            Some(Piece { slots, owner, declared: declared[at], wanted: wanted[at] })
        };
        cuts.iter().zip(cuts.iter().skip(1)).filter_map(piece).collect()
    }
}

/// A range of slots that has a single owner in the cluster and a single owner in a layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Piece {
    pub slots: SlotRange,
    /// The current owner in the cluster.
    pub owner: Option<ShardId>,
    /// The index of the layout shard that lists the slots.
    pub declared: usize,
    /// The index of the layout shard that owns the slots after the layout's migrations have finished.
    pub wanted: usize,
}

fn assign(owners: &mut [usize], runs: &[SlotRange], to: usize) {
    runs.iter().for_each(|run| owners[run.first.index()..=run.last.index()].fill(to));
}

/// Returns the slots `first..end`, or `None` if that range is empty.
fn between(first: u16, end: u16) -> Option<SlotRange> {
    let range = SlotRange { first: Slot::new(first)?, last: Slot::new(end.checked_sub(1)?)? };
    (first < end).then_some(range)
}

/// Sorts non-overlapping ranges and merges adjacent ones.
#[must_use]
pub fn merged(mut runs: Vec<SlotRange>) -> Vec<SlotRange> {
    runs.sort_unstable();
    runs.dedup_by(|next, before| {
        let is_adjacent = before.last.number() + 1 == next.first.number();
        if is_adjacent {
            before.last = next.last;
        }
        is_adjacent
    });
    runs
}

/// Like `merged`, but rejects reversed or overlapping ranges. `what` names the ranges in the error.
fn checked(mut runs: Vec<SlotRange>, what: &str) -> Result<Vec<SlotRange>, BadLayout> {
    if let Some(run) = runs.iter().find(|run| run.first > run.last) {
        return Err(BadLayout(format!("slot range {run} starts after its end")));
    }
    runs.sort_unstable();
    if let Some(pair) = runs.windows(2).find(|pair| pair[1].first <= pair[0].last) {
        return Err(BadLayout(format!("two {what} overlap at slot {}", pair[1].first)));
    }
    Ok(merged(runs))
}

/// Returns the first range of slots not covered by `runs`, which must be merged.
fn first_gap(runs: &[SlotRange]) -> Option<SlotRange> {
    let start = |at: usize| runs.get(at).map_or(SLOTS, |run| run.first.number());
    between(0, start(0)).or_else(|| between(runs.first()?.last.number() + 1, start(1)))
}

fn check_migrations(shard: &mut LayoutShard, primaries: &BTreeSet<NodeId>) -> Result<(), BadLayout> {
    let (source, mut targets, own) = (shard.primary, BTreeSet::new(), &shard.slots);
    let is_own = |run: &SlotRange| {
        let within = own.get(own.partition_point(|it| it.last < run.first));
        within.is_some_and(|it| it.has(run.first) && it.has(run.last))
    };
    for (target, runs) in &mut shard.migrations {
        let refused = |why: &str| Err(BadLayout(format!("the migration from {source} to {target} {why}")));
        if *target == source || !primaries.contains(target) {
            return refused("must name the master of another shard");
        }
        if !targets.insert(*target) {
            return refused("is listed twice");
        }
        *runs = checked(std::mem::take(runs), "migrations")?;
        if runs.is_empty() || !runs.iter().all(is_own) {
            return refused("must name slots from the slot ranges of its source");
        }
    }
    shard.migrations.sort_unstable();
    let all = shard.migrations.iter().flat_map(|(_, runs)| runs.iter().copied()).collect();
    checked(all, "migrations").map(drop)
}

/// The most recently declared layout, and the meta group's plan for reaching it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayoutPlan {
    /// The plan's sequence number, starting at 1.
    pub number: u64,
    pub layout: Layout,
    /// For each entry of `layout.shards()`, in the same order, the shard of the cluster that it corresponds
    /// to.
    pub shards: Vec<PlannedShard>,
    /// Members of the cluster that the layout does not list.
    pub leaving: Vec<NodeId>,
    /// The slots that the plan moves, for status reports.
    pub moves: Vec<PlannedMove>,
    pub progress: Progress,
}

impl LayoutPlan {
    /// Returns whether the meta leader is still working on the plan.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        matches!(self.progress, Progress::Running | Progress::Stalled(_))
    }

    /// Returns the slots that are not yet at their planned shard, keyed by (current owner, planned owner).
    #[must_use]
    pub fn misplaced(&self, topology: &Topology) -> BTreeMap<(Option<ShardId>, ShardId), Vec<SlotRange>> {
        let mut slots: BTreeMap<(Option<ShardId>, ShardId), Vec<SlotRange>> = BTreeMap::new();
        for piece in self.layout.pieces(topology) {
            if let Some(to) = self.shards.get(piece.wanted).filter(|to| piece.owner != Some(to.id)) {
                slots.entry((piece.owner, to.id)).or_default().push(piece.slots);
            }
        }
        slots.into_iter().map(|(shards, runs)| (shards, merged(runs))).collect()
    }
}

/// A shard that the plan keeps or creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedShard {
    pub id: ShardId,
    /// The latest epoch in which the plan may still promote the primary that the layout declares. A failover
    /// that raises the shard's epoch beyond it takes precedence over the layout.
    pub epoch: ShardEpoch,
}

/// Slots that the plan moves from one shard to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// The source and the target.
    pub shards: [ShardId; 2],
    /// The primaries of the source and the target when the layout was declared.
    pub primaries: [NodeId; 2],
    pub slots: Vec<SlotRange>,
}

/// The status of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Steps remain to be done.
    Running,
    /// The next step is blocked, for the given reason.
    Stalled(String),
    /// The cluster has reached the layout.
    Done,
    /// An operator has begun or cancelled a migration, which ends the plan.
    Stopped,
}
