//! The nodes without a shard: which of them autopilot may use, which one it takes, and which it forgets.

use super::Facts;
use super::round::{Name, Round, announced_hosts, name_of, natural_order};
use crate::planner::placement::Overlap;
use crate::state::{Action, holders, witnesses};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::topology::{FailureDomain, NodeRow, ShardRow, Topology};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The running, empty nodes that no step of this round has taken yet.
pub(super) struct Spares<'a> {
    facts: &'a Facts,
    free: Vec<&'a NodeRow>,
    /// The spares that have the name of a member that is down, each kept for that member's shard.
    reserved: BTreeMap<ShardId, Vec<&'a NodeRow>>,
    /// The number of nodes that would be spares if they had no keys.
    with_keys: usize,
}

/// The number of free spares in each zone and on each host.
pub(super) struct Supply<'a> {
    zones: BTreeMap<&'a str, usize>,
    hosts: BTreeMap<&'a str, usize>,
}

impl<'a> Supply<'a> {
    pub(super) fn of(spares: &[&'a NodeRow]) -> Self {
        let mut supply = Self { zones: BTreeMap::new(), hosts: BTreeMap::new() };
        for FailureDomain { zone, host } in spares.iter().map(|row| row.domain()) {
            *supply.zones.entry(zone).or_default() += 1;
            *supply.hosts.entry(host).or_default() += 1;
        }
        supply
    }

    /// Returns the number of spares in the zone of `row`, and on its host.
    pub(super) fn at(&self, row: &NodeRow) -> (usize, usize) {
        let FailureDomain { zone, host } = row.domain();
        (self.zones.get(zone).copied().unwrap_or_default(), self.hosts.get(host).copied().unwrap_or_default())
    }

    /// Returns whether the spares are in too few zones for `copies` copies, and whether they are on too few
    /// hosts.
    pub(super) fn is_narrow_for(&self, copies: usize) -> (bool, bool) {
        (self.zones.len() < copies, self.hosts.len() < copies)
    }
}

impl<'a> Spares<'a> {
    pub(super) fn new(topology: &'a Topology, facts: &'a Facts) -> Self {
        let is_down = |row: &&NodeRow| facts.node(row.id).down_for.is_some();
        let absent: BTreeMap<Name<'_>, ShardId> = topology
            .nodes
            .values()
            .filter(is_down)
            .filter_map(|row| Some((name_of(row), row.shard?)))
            .collect();
        let is_available = |row: &&NodeRow| {
            row.shard.is_none()
                && (topology.shards.is_empty() || row.addresses.is_plain == topology.is_plain())
                && !is_down(row)
                && !facts.node(row.id).is_unreliable
                && !topology.drained.contains(&row.id)
                && !topology.staged.contains_key(&row.id)
                && !topology.autopilot.retiring.contains(&row.id)
        };
        let mut spares = Self { facts, free: Vec::new(), reserved: BTreeMap::new(), with_keys: 0 };
        for row in topology.nodes.values().filter(is_available) {
            match (facts.node(row.id).keys, absent.get(&name_of(row))) {
                (Some(0), Some(shard)) => spares.reserved.entry(*shard).or_default().push(row),
                (Some(0), None) => spares.free.push(row),
                (Some(_), _) => spares.with_keys += 1,
                (None, _) => {}
            }
        }
        spares
    }

    pub(super) fn free(&self) -> &[&'a NodeRow] {
        &self.free
    }

    /// Returns whether `spare` has the memory and the persistence for a copy of `shard`.
    pub(super) fn suits(&self, spare: &NodeRow, shard: &ShardRow) -> bool {
        self.facts.node(spare.id).can_hold_copy_of(self.facts.node(shard.primary))
    }

    /// Returns the spares that are free or reserved for `shard`, whether or not they suit it.
    pub(super) fn offered_to(&self, shard: &ShardRow) -> impl Iterator<Item = &'a NodeRow> {
        self.reserved.get(&shard.id).into_iter().flatten().chain(&self.free).copied()
    }

    /// Returns whether [`Self::take_for`] would find a spare for `shard`.
    pub(super) fn has_one_for(&self, shard: &ShardRow) -> bool {
        self.offered_to(shard).any(|spare| self.suits(spare, shard))
    }

    /// Takes the best spare for `shard`, whose other copies are in `copies`.
    pub(super) fn take_for(&mut self, shard: &ShardRow, copies: &[FailureDomain<'_>]) -> Option<&'a NodeRow> {
        let namesakes = self.reserved.remove(&shard.id).unwrap_or_default();
        let namesake = namesakes.into_iter().rfind(|spare| self.suits(spare, shard));
        namesake.or_else(|| self.take_best(Some(shard), |row| Overlap::of(row.domain(), copies), |_| 0))
    }

    /// Takes the free spare with the least `overlap` that suits `shard`, or any new shard. Among equals it
    /// prefers the zone and then the host with the most spares, which leaves the best choice for the next
    /// shard, and then the least `load`.
    pub(super) fn take_best(
        &mut self,
        shard: Option<&ShardRow>,
        overlap: impl Fn(&NodeRow) -> Overlap,
        load: impl Fn(&NodeRow) -> usize,
    ) -> Option<&'a NodeRow> {
        let supply = Supply::of(&self.free);
        let rank = |row: &'a NodeRow| (overlap(row), Reverse(supply.at(row)), load(row), natural_order(row));
        let suits = |index: &usize| shard.is_none_or(|shard| self.suits(self.free[*index], shard));
        let best = (0..self.free.len()).filter(suits).min_by_key(|index| rank(self.free[*index]))?;
        Some(self.free.swap_remove(best))
    }

    /// Returns the advice for a cluster that lacks `count` spares. `is_shrinking` is set if the shape has
    /// been lowered.
    pub(super) fn remedy(&self, count: usize, is_shrinking: bool) -> String {
        let start = match count {
            1 => "start another data node with this cluster's --meta".to_owned(),
            _ => format!("start {count} more data nodes with this cluster's --meta"),
        };
        match self.with_keys {
            0 if is_shrinking => start,
            0 => format!("{start}, or lower the shape with `capstan autopilot set`"),
            _ => format!("{start}; nodes that have keys are not used, and `capstan check` lists them"),
        }
    }
}

/// Adds a step for a node without a shard that is not expected back, to remove it from the cluster state.
pub(super) fn forget_gone(round: &mut Round<'_>) {
    let topology = round.topology;
    // A node that is down for maintenance must still be drained when it returns.
    let is_in_maintenance =
        |row: &NodeRow| topology.drained.contains(&row.id) && !holders::is_declared_lost(topology, row);
    let unassigned = topology.nodes.values().filter(|row| row.shard.is_none() && !is_in_maintenance(row));
    // A node whose disk has failed still runs, and would register again.
    let unassigned = unassigned.filter(|row| !round.facts.node(row.id).is_unreliable);
    let mut gone = unassigned.filter_map(|row| Some((row, round.gone(row)?)));
    if let Some((row, gone)) = gone.find(|(row, _)| !witnesses::is_needed(topology, row.id)) {
        let action = Action::Forget { node: row.id, incarnation: row.incarnation };
        round.step(action, format!("forget {}", round.address(row)), round.describe_gone(row, gone));
    }
}

/// Returns the running nodes without a shard or keys that may stop: the retiring ones at once, and the others
/// when the cluster has its shape and no step could take them.
pub(super) fn unused(round: &Round<'_>) -> Vec<NodeId> {
    let is_finished = round.plan.has_shape && round.plan.steps.is_empty();
    let idle = round.topology.nodes.values().filter(|row| row.shard.is_none() && !round.is_down(row));
    let has_keys = |row: &NodeRow| round.facts.node(row.id).keys.is_some_and(|keys| keys > 0);
    let is_on_needed_host =
        |row: &NodeRow| announced_hosts(row).any(|host| round.needed_hosts.contains(host));
    let idle = idle.filter(|row| !has_keys(row) && !is_on_needed_host(row));
    let mut rows = Vec::from_iter(idle.filter(|row| is_finished || round.is_retiring(row)));
    rows.sort_by_key(|row| natural_order(row));
    rows.into_iter().map(|row| row.id).collect()
}
