//! One planning round: the plan so far, and the judgements that all parts of the planner share.

use super::cost::{Extent, Placement};
use super::spares::Spares;
use super::{Facts, NodeFacts, Obstacle, Plan, Step, Task};
use crate::planner::memory::fits;
use crate::state::{Action, replicas};
use capstan_proto::autopilot::Autopilot;
use capstan_proto::copy_state::CopyState;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::settings::{UNFINISHED_CREATE, UNFINISHED_RESTORE};
use capstan_proto::topology::{NodeRow, ShardRow, Topology};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Autopilot does nothing while more than this share of the nodes is down, in percent. It is above a third,
/// so that the loss of one of three hosts or zones is still repaired.
const DOWN_PERCENT_MAX: usize = 40;

static JUST_DOWN: NodeFacts = NodeFacts {
    down_for: Some(Duration::ZERO),
    is_ready: false,
    copy: None,
    batch: 0,
    index_millionths: 0,
    unready_for: Duration::ZERO,
    is_restarting: false,
    has_failed_sync: false,
    is_unreliable: false,
    keys: None,
    memory_bytes: 0,
    capacity_bytes: None,
    is_durable: false,
    lacks_wanted_setting: false,
    adaptability: None,
};

/// The name by which an operator or an orchestrator knows a node: its host name or IP address, and its port.
pub(super) type Name<'a> = (&'a str, u16);

pub(super) fn name_of(row: &NodeRow) -> Name<'_> {
    let addresses = &row.addresses;
    (if addresses.hostname.is_empty() { &addresses.ip } else { &addresses.hostname }, addresses.port)
}

/// Returns the IP address and the host name that a node announces, as far as it has them.
pub(super) fn announced_hosts(row: &NodeRow) -> impl Iterator<Item = &str> {
    [row.addresses.ip.as_str(), &row.addresses.hostname].into_iter().filter(|host| !host.is_empty())
}

/// Returns a key that orders `node-9` before `node-10`.
pub(super) fn natural_order(row: &NodeRow) -> (usize, Name<'_>) {
    (name_of(row).0.len(), name_of(row))
}

/// The number of running nodes with each name.
struct RunningNames<'a>(BTreeMap<Name<'a>, usize>);

impl RunningNames<'_> {
    /// Returns whether another node runs under the name of `row`, which is down. A name that several running
    /// nodes share, such as that of a load balancer, identifies none of them.
    fn is_taken_over(&self, row: &NodeRow) -> bool {
        self.0.get(&name_of(row)) == Some(&1)
    }
}

impl Facts {
    pub(super) fn node(&self, id: NodeId) -> &NodeFacts {
        self.nodes.get(&id).unwrap_or(&JUST_DOWN)
    }

    fn running_names<'a>(&self, topology: &'a Topology) -> RunningNames<'a> {
        let mut counts = BTreeMap::new();
        for row in topology.nodes.values().filter(|row| self.node(row.id).down_for.is_none()) {
            *counts.entry(name_of(row)).or_default() += 1;
        }
        RunningNames(counts)
    }

    /// Returns how many nodes are down and how many count, if so many are down that the cause is more likely
    /// the network or the power than the nodes. Running spares count, and other nodes without a shard do not.
    /// Nor does a replica under whose name a new node runs, because that place is evidently reachable.
    #[must_use]
    pub fn wide_outage(&self, topology: &Topology) -> Option<(usize, usize)> {
        let is_down = |row: &&NodeRow| self.node(row.id).down_for.is_some();
        let running_names = self.running_names(topology);
        let is_member = |row: &NodeRow| {
            row.shard.is_some()
                && !topology.is_declared_lost(row)
                && (!running_names.is_taken_over(row) || topology.led_by(row.id).is_some())
        };
        let counted = Vec::from_iter(topology.nodes.values().filter(|row| is_member(row) || !is_down(row)));
        let down = counted.iter().copied().filter(is_down).count();
        (down > 1 && down * 100 > counted.len() * DOWN_PERCENT_MAX).then_some((down, counted.len()))
    }
}

/// Why a node that is down is not expected back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gone {
    DeclaredLost,
    /// Another node runs under its name. That does not prove that its process has stopped.
    Superseded,
    Overdue,
}

/// A retiring node whose shard no longer needs it, but which may still help with a repair.
pub(super) struct Held<'a> {
    pub(super) node: &'a NodeRow,
    pub(super) shard: &'a ShardRow,
    /// The reason for its removal.
    pub(super) why: String,
}

pub(super) struct Round<'a> {
    pub(super) topology: &'a Topology,
    pub(super) autopilot: &'a Autopilot,
    pub(super) facts: &'a Facts,
    /// The shards that remain, by number, and those that are to be emptied and removed.
    pub(super) staying: Vec<&'a ShardRow>,
    pub(super) ending: Vec<&'a ShardRow>,
    /// The placement of each staying shard.
    pub(super) placements: Vec<Placement<'a>>,
    pub(super) extent: Extent,
    pub(super) spares: Spares<'a>,
    pub(super) held: Vec<Held<'a>>,
    /// The number of replicas that are syncing, including those that this round adds.
    pub(super) syncs: usize,
    /// The number of replicas that the staying shards lack.
    pub(super) replicas_owed: usize,
    /// The staying shards that lack a replica for which there is no spare.
    pub(super) unfilled: BTreeSet<ShardId>,
    /// The announced hosts whose nodes all retire, but whose meta server is still needed.
    pub(super) needed_hosts: BTreeSet<&'a str>,
    pub(super) plan: Plan,
    slot_counts: BTreeMap<ShardId, u32>,
    running_names: RunningNames<'a>,
}

impl<'a> Round<'a> {
    pub(super) fn new(topology: &'a Topology, facts: &'a Facts) -> Self {
        let is_usable = |row: &&NodeRow| {
            !topology.autopilot.retiring.contains(&row.id)
                && (row.shard.is_some() || facts.node(row.id).down_for.is_none())
        };
        let domains = Vec::from_iter(topology.nodes.values().filter(is_usable).map(NodeRow::domain));
        let mut round = Self {
            topology,
            autopilot: &topology.autopilot,
            facts,
            staying: Vec::new(),
            ending: Vec::new(),
            placements: Vec::new(),
            extent: Extent::of(&domains),
            spares: Spares::new(topology, facts),
            held: Vec::new(),
            syncs: 0,
            replicas_owed: 0,
            unfilled: BTreeSet::new(),
            needed_hosts: BTreeSet::new(),
            plan: Plan::default(),
            slot_counts: topology.slot_counts(),
            running_names: facts.running_names(topology),
        };
        round.choose_ending_shards();
        round.placements = round.staying.iter().map(|shard| Placement::of(&round, shard)).collect();
        let served = topology.shards.values().filter(|shard| round.is_served(shard));
        // After FT.CREATE all replicas build at once, which must not hold up the syncs of other shards.
        let is_copying = |row: &&NodeRow| {
            round.is_syncing(row) && round.facts.node(row.id).copy != Some(CopyState::BuildingIndexes)
        };
        round.syncs = served.flat_map(|shard| round.replicas(shard)).filter(is_copying).count();
        round
    }

    /// Divides the shards into staying and ending ones. Emptying a shard does not change the choice,
    /// because the order depends only on whether a shard has any slots.
    fn choose_ending_shards(&mut self) {
        let mut shards = Vec::from_iter(self.topology.shards.values());
        let abandoned = shards.iter().filter(|shard| self.is_abandoned(shard)).count();
        let surplus = shards.len().saturating_sub(self.autopilot.shape.shards as usize);
        shards.sort_by_cached_key(|shard| {
            let retiring = self.members(shard).filter(|row| self.is_retiring(row)).count();
            // A shard with a lost member is removed first, because it cannot receive slots without a spare.
            let lacks_a_copy = self.members(shard).any(|row| self.gone(row).is_some());
            let is_empty = self.slot_count(shard) == 0;
            let has_weight_0 = self.autopilot.balance.weight(shard.id) == 0;
            Reverse((self.is_abandoned(shard), has_weight_0, is_empty, lacks_a_copy, retiring, shard.number))
        });
        self.staying = shards.split_off(surplus.max(abandoned));
        self.staying.sort_by_key(|shard| shard.number);
        self.ending = shards;
    }

    /// Returns whether `shard` has no slots, imports none, and has a primary that is gone without a
    /// successor.
    pub(super) fn is_abandoned(&self, shard: &ShardRow) -> bool {
        self.slot_count(shard) == 0
            && self.topology.nodes.get(&shard.primary).is_some_and(|row| self.gone(row).is_some())
            && !self.topology.open.keys().any(|(_, marked)| *marked == shard.id)
    }

    /// Returns whether autopilot may do nothing now, and adds the reason to the plan.
    pub(super) fn must_wait_for_cluster(&mut self) -> bool {
        let topology = self.topology;
        let has_layout = topology.layout.as_ref().is_some_and(|plan| plan.is_active());
        let other_work = [
            self.facts.busy_with,
            has_layout.then_some("the cluster is moving to a declared layout"),
            topology.setting_on(UNFINISHED_CREATE).then_some("`capstan create` has not finished"),
        ];
        if let Some(work) = other_work.into_iter().flatten().next() {
            self.wait(work.to_owned());
            return true;
        }
        let Some((down, all)) = self.facts.wide_outage(topology) else { return false };
        self.obstacle(
            format!("{down} of {all} nodes are down, which is too many to replace any"),
            "start them or restore the network; for each that is gone for good, run `capstan lost NODE`",
        );
        true
    }

    /// Returns whether a restore has begun and not finished. Shards are then healed, but not reshaped.
    pub(super) fn is_restoring(&self) -> bool {
        self.topology.setting_number(UNFINISHED_RESTORE) > 0
    }

    /// Returns whether the feature level lets a replica move from one shard to another in one step.
    pub(super) fn can_trade(&self) -> bool {
        self.topology.level >= Level::REPLICA_TRADES
    }

    /// Returns whether the cluster has its shape, and no improvement is planned or awaited.
    pub(super) fn is_finished(&self) -> bool {
        self.plan.has_shape && self.plan.steps.is_empty() && self.plan.waits.is_empty()
    }

    /// Returns whether the settle time has passed. If not, adds to the plan that the repair of `flaw` waits.
    pub(super) fn require_quiet(&mut self, flaw: &str) -> bool {
        let settle_time = self.autopilot.settle_time();
        if self.facts.quiet_for < settle_time {
            let seconds = settle_time.as_secs();
            self.wait(format!(
                "{flaw}; that is repaired once no node has started or stopped for {seconds} s"
            ));
        }
        self.facts.quiet_for >= settle_time
    }

    pub(super) fn step(&mut self, action: Action, what: String, why: String) {
        self.plan.steps.push(Step { task: Task::Cluster(action), what, why });
    }

    pub(super) fn wait(&mut self, what: String) {
        self.plan.waits.push(what);
    }

    pub(super) fn obstacle(&mut self, what: String, remedy: impl Into<String>) {
        self.plan.obstacles.push(Obstacle { what, remedy: remedy.into() });
    }

    /// Adds the step that makes `spare` a replica of `shard`.
    pub(super) fn add_replica(&mut self, spare: &NodeRow, shard: &ShardRow, why: String) {
        self.spares.take(spare);
        self.syncs += 1;
        let what = format!("add {} to shard {} as a replica", self.address(spare), shard.number);
        self.step(Action::AddReplica { node: spare.id, shard: shard.id }, what, why);
    }

    /// Adds the step that takes `node` out of the shard `from`, and makes it a replica of `to`.
    pub(super) fn move_replica(&mut self, node: &NodeRow, from: &ShardRow, to: &ShardRow, why: String) {
        self.syncs += 1;
        let what = format!("move {} from shard {} to shard {}", self.address(node), from.number, to.number);
        self.step(Action::AddReplica { node: node.id, shard: to.id }, what, why);
    }

    /// Returns whether [`Self::release`] would hold `node` back.
    pub(super) fn would_hold(&self, node: &NodeRow, shard: &ShardRow) -> bool {
        self.is_retiring(node)
            && self.can_move(node)
            && self.is_served(shard)
            && self.can_trade()
            && !self.is_restoring()
            && self.placements.iter().any(Placement::has_faults)
    }

    /// Takes `node` out of `shard`. While a shard has faults, a retiring node is left to `repairs` instead.
    pub(super) fn release(&mut self, node: &'a NodeRow, shard: &'a ShardRow, why: String) {
        match self.would_hold(node, shard) {
            true => self.held.push(Held { node, shard, why }),
            false => self.remove_node(node, shard, why),
        }
    }

    /// Adds the step that takes `node` out of `shard`.
    pub(super) fn remove_node(&mut self, node: &NodeRow, shard: &ShardRow, why: String) {
        let action = Action::RemoveNode { node: node.id, shard: shard.id, epoch: shard.epoch };
        self.step(action, format!("remove {} from shard {}", self.address(node), shard.number), why);
    }

    /// Adds the step that makes `candidate` the primary of `shard`.
    pub(super) fn hand_over(&mut self, shard: &ShardRow, candidate: &NodeRow, why: String) {
        let ShardRow { id, epoch, last_attempt, number, .. } = *shard;
        let action = Action::HandOver { shard: id, candidate: candidate.id, epoch, last_attempt };
        self.step(action, format!("make {} the primary of shard {number}", self.address(candidate)), why);
    }

    pub(super) fn address(&self, row: &NodeRow) -> String {
        self.topology.node_name(row.id)
    }

    pub(super) fn slot_count(&self, shard: &ShardRow) -> u32 {
        self.slot_counts.get(&shard.id).copied().unwrap_or_default()
    }

    pub(super) fn replicas(&self, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeRow> + use<'a> {
        replicas::replicas_of(self.topology, shard)
    }

    /// Returns the nodes of `shard`, primary first.
    pub(super) fn members(&self, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeRow> + use<'a> {
        self.topology.nodes.get(&shard.primary).into_iter().chain(self.replicas(shard))
    }

    pub(super) fn is_down(&self, row: &NodeRow) -> bool {
        self.facts.node(row.id).down_for.is_some()
    }

    pub(super) fn is_ready(&self, row: &NodeRow) -> bool {
        !self.is_down(row) && self.facts.node(row.id).is_ready
    }

    /// Returns whether `replica` runs, and is expected to get in sync.
    pub(super) fn is_syncing(&self, replica: &NodeRow) -> bool {
        !self.is_down(replica) && !self.is_ready(replica) && !self.is_stuck(replica)
    }

    pub(super) fn has_syncing_replica(&self, shard: &'a ShardRow) -> bool {
        self.replicas(shard).any(|row| self.is_syncing(row))
    }

    pub(super) fn is_stuck(&self, row: &NodeRow) -> bool {
        self.facts.node(row.id).is_stuck(self.autopilot.replace_after)
    }

    /// Returns whether `replica` is to be replaced, because it is gone or stuck.
    pub(super) fn is_given_up(&self, replica: &NodeRow) -> bool {
        self.gone(replica).is_some() || self.is_stuck(replica)
    }

    /// Describes, for the history, why `replica` is to be replaced, if it is.
    pub(super) fn why_given_up(&self, replica: &NodeRow) -> Option<String> {
        let gone = self.gone(replica).map(|gone| self.describe_gone(replica, gone));
        gone.or_else(|| {
            self.is_stuck(replica).then(|| format!("{} does not get in sync", self.address(replica)))
        })
    }

    /// Returns whether `replica` runs, and is too small for the keys of the primary of `shard`.
    pub(super) fn is_outgrown(&self, replica: &NodeRow, shard: &ShardRow) -> bool {
        !self.facts.node(replica.id).has_room_for_copy_of(self.facts.node(shard.primary))
    }

    /// Returns whether the copy on `replica` exceeds its capacity. This is known without the primary.
    pub(super) fn exceeds_capacity(&self, replica: &NodeRow) -> bool {
        let node = self.facts.node(replica.id);
        !fits(node.memory_bytes, node.capacity_bytes)
    }

    /// Returns whether the member `row` is fit for a role in another shard.
    pub(super) fn can_move(&self, row: &NodeRow) -> bool {
        let node = self.facts.node(row.id);
        !self.is_down(row)
            && !self.is_stuck(row)
            && !node.is_unreliable
            && !node.has_failed_sync
            && !self.topology.drained.contains(&row.id)
    }

    pub(super) fn can_move_to(&self, row: &NodeRow, shard: &ShardRow) -> bool {
        self.can_move(row) && row.shard != Some(shard.id) && self.spares.suits(row, shard)
    }

    pub(super) fn has_retiring_primary(&self, shard: &ShardRow) -> bool {
        self.autopilot.retiring.contains(&shard.primary)
    }

    pub(super) fn is_retiring(&self, row: &NodeRow) -> bool {
        self.autopilot.retiring.contains(&row.id)
    }

    /// Returns whether `replica` would neither evict keys nor lack its shard's WAL if it were the primary.
    pub(super) fn matches_primary(&self, replica: &NodeRow) -> bool {
        let shard = replica.shard.and_then(|id| self.topology.shards.get(&id));
        shard.is_some_and(|shard| self.spares.suits(replica, shard))
    }

    /// Returns whether `replica` may become the primary.
    pub(super) fn can_lead(&self, replica: &NodeRow) -> bool {
        self.is_ready(replica)
            && self.matches_primary(replica)
            && !self.is_retiring(replica)
            && !self.facts.node(replica.id).is_unreliable
            && !self.facts.node(replica.id).lacks_wanted_setting
            && !self.topology.drained.contains(&replica.id)
    }

    /// Returns whether the primary of `shard` serves, and no failover is in progress.
    pub(super) fn is_served(&self, shard: &ShardRow) -> bool {
        shard.phase.planned().is_none()
            && self.topology.nodes.get(&shard.primary).is_some_and(|row| self.is_ready(row))
    }

    /// Returns why the node is not expected back, or `None` if it runs or may still return.
    pub(super) fn gone(&self, row: &NodeRow) -> Option<Gone> {
        let down_for = self.facts.node(row.id).down_for?;
        if self.topology.is_declared_lost(row) {
            return Some(Gone::DeclaredLost);
        }
        match down_for {
            _ if !row.dead && down_for < Duration::from_millis(self.topology.failure_timeout_ms()) => None,
            _ if self.running_names.is_taken_over(row) => Some(Gone::Superseded),
            _ => (down_for >= self.autopilot.replace_after).then_some(Gone::Overdue),
        }
    }

    /// Describes, for the history, why the node is not expected back.
    pub(super) fn describe_gone(&self, row: &NodeRow, gone: Gone) -> String {
        let address = self.address(row);
        match gone {
            Gone::DeclaredLost => format!("{address} was declared lost"),
            Gone::Superseded => format!("the old node at {address} is down, and a new one has its name"),
            Gone::Overdue => {
                format!("{address} has been down for more than {} s", self.autopilot.replace_after.as_secs())
            }
        }
    }
}
