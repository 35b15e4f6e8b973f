//! Computes the next steps towards a declared layout. It does no I/O and works from the current state alone,
//! so a new leader continues where the previous one stopped.
//!
//! Dragonfly's users expect a layout to take effect without a tool that keeps running, but a change of slots
//! here takes as long as the keys need to move. So the layout is part of the cluster state.
//!
//! Every step is a command that an operator could issue, and no step can lose a key. Slots are copied,
//! primaries change by planned failover, a replica leaves only a shard that is being served, and a shard is
//! removed only after its slots have moved. A shard takes part in one step at a time.
//!
//! The leader takes the steps, because a node's restart would abandon them, and all nodes would compete for
//! the work. Dragonfly's users push their layout again after each restart. So a layout is compared with the
//! last declared one and not with the cluster, and is not enforced once it is reached. Either would undo
//! failovers and the operator's commands.
//!
//! `capstan apply` has its own copy of the order of steps, because it also shares slots by weight and shows
//! its plan first.

use super::{View, candidates, failover};
use crate::state::{ClusterRequest, JoinRole, MigrationRequest, Operation, replicas};
use capstan_proto::copy_state::CopyState;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::layout::{LayoutPlan, LayoutShard, PlannedShard};
use capstan_proto::migration::MigrationKind;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::collections::BTreeSet;

/// One step towards the declared layout: a command to propose to the meta group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LayoutStep {
    /// A description of the step, which is the same for every retry.
    pub(crate) what: String,
    pub(crate) operation: Operation,
}

/// The current status of a layout plan.
#[derive(Debug, Default)]
pub(crate) struct NextSteps {
    /// The steps to propose now. They are independent of each other.
    pub(crate) steps: Vec<LayoutStep>,
    /// Whether the cluster still differs from the layout.
    pub(crate) is_unfinished: bool,
    /// A problem that blocks progress and may need an operator.
    pub(crate) trouble: Option<String>,
}

/// What the meta leader knows for planning a layout, beyond the planner's `View`.
pub(crate) struct LayoutFacts<'a> {
    /// Whether a node is known to hold no key.
    pub(crate) is_empty: &'a dyn Fn(&NodeRow) -> bool,
    /// Whether a step may be tried now.
    pub(crate) may_try: &'a dyn Fn(&LayoutStep) -> bool,
}

/// The reason that a step cannot be taken yet.
enum Wait {
    /// Another step or a sync must finish first.
    Turn,
    Trouble(String),
}

/// The result of checking one part of the layout: the step that is needed and the shards that it involves,
/// `Ok(None)` if the cluster already matches, or the reason that the step must wait.
type StepResult = Result<Option<(LayoutStep, Vec<ShardId>)>, Wait>;

struct LayoutPass<'a> {
    view: &'a View<'a>,
    plan: &'a LayoutPlan,
    facts: &'a LayoutFacts<'a>,
    staying: BTreeSet<ShardId>,
}

pub(crate) fn next(view: &View<'_>, plan: &LayoutPlan, facts: &LayoutFacts<'_>) -> NextSteps {
    let look = LayoutPass { view, plan, facts, staying: plan.shards.iter().map(|shard| shard.id).collect() };
    let mut all: Vec<StepResult> = Vec::new();
    for (wanted, shard) in plan.layout.shards().iter().zip(&plan.shards) {
        match view.topology.shards.get(&shard.id) {
            None => all.push(look.create_shard(wanted.primary, shard.id)),
            Some(row) => {
                all.extend(wanted.nodes().map(|node| look.join(node, row)));
                all.push(look.change_primary(wanted, *shard, row));
            }
        }
    }
    all.extend(
        plan.misplaced(view.topology).into_iter().map(|((from, to), slots)| look.move_slots(from, to, slots)),
    );
    all.extend(look.leaving().into_iter().map(|node| look.leave(node)));
    let (mut next, mut used) = (NextSteps::default(), BTreeSet::<ShardId>::new());
    for due in all {
        match due {
            Ok(None) => continue,
            Ok(Some((step, shards))) => {
                if shards.iter().all(|shard| !used.contains(shard)) && (facts.may_try)(&step) {
                    used.extend(shards);
                    next.steps.push(step);
                }
            }
            Err(Wait::Turn) => {}
            Err(Wait::Trouble(why)) => next.trouble = next.trouble.or(Some(why)),
        }
        next.is_unfinished = true;
    }
    next
}

impl LayoutPass<'_> {
    fn why(&self) -> String {
        format!("cluster configuration {}", self.plan.number)
    }

    fn trouble(&self, node: NodeId, what: &str) -> Wait {
        Wait::Trouble(format!("node {} {what}", self.view.topology.node_name(node)))
    }

    /// Succeeds if `shard` is being served and has no failover or slot migration in progress.
    fn require_idle(&self, shard: &ShardRow) -> Result<(), Wait> {
        if failover::is_primary_away(self.view, shard) || !failover::is_primary_reachable(self.view, shard) {
            return Err(Wait::Trouble(format!("shard {} is not being served", shard.number)));
        }
        replicas::is_stable(self.view.topology, shard).then_some(()).ok_or(Wait::Turn)
    }

    fn require_empty(&self, node: &NodeRow) -> Result<(), Wait> {
        let why = "holds keys that no shard serves, or does not report: see `capstan check`";
        (node.dead || (self.facts.is_empty)(node)).then_some(()).ok_or_else(|| self.trouble(node.id, why))
    }

    /// Succeeds if `node` can be taken out of its shard, or put into another, without losing data that is
    /// still needed.
    fn require_spare(&self, node: &NodeRow) -> Result<(), Wait> {
        let topology = self.view.topology;
        let Some(shard) = node.shard.and_then(|id| topology.shards.get(&id)) else {
            return self.require_empty(node);
        };
        let is_primary = shard.primary == node.id;
        if !self.staying.contains(&shard.id) {
            let is_needed = !topology.runs_of(shard.id).is_empty()
                || topology.migrations.values().any(|it| it.target == Some(shard.id))
                || is_primary && !shard.replicas.is_empty();
            return match (is_needed, is_primary) {
                (true, _) => Err(Wait::Turn),
                (false, true) => self.require_empty(node),
                (false, false) => Ok(()),
            };
        }
        if is_primary {
            return Err(Wait::Turn);
        }
        self.require_idle(shard)?;
        // The best replica stays until another one is as ready.
        let others =
            replicas::replicas_of(topology, shard).filter(|row| row.id != node.id && !row.is_failed());
        match others.map(|row| self.view.copy_state(row)).max() {
            Some(best)
                if best < self.view.copy_state(node).max(CopyState::Disconnected)
                    && node.whole
                    && !node.is_failed() =>
            {
                Err(Wait::Turn)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn create_shard(&self, node: NodeId, shard: ShardId) -> StepResult {
        let row = self.view.topology.nodes.get(&node).filter(|row| !row.is_failed());
        let row = row.ok_or_else(|| self.trouble(node, "is down"))?;
        if row.shard.is_some() {
            return self.leave(node);
        }
        self.require_empty(row)?;
        let operation = Operation::Join { node, role: JoinRole::Primary { new_shard: shard } };
        Ok(Some((LayoutStep { what: format!("founding a shard on {node}"), operation }, vec![shard])))
    }

    fn join(&self, node: NodeId, shard: &ShardRow) -> StepResult {
        let Some(row) = self.view.topology.nodes.get(&node).filter(|row| row.shard != Some(shard.id)) else {
            return Ok(None);
        };
        if row.is_failed() {
            return Err(self.trouble(node, "is down"));
        }
        self.require_spare(row)?;
        let what = format!("adding {node} to shard {}", shard.number);
        let shards = row.shard.into_iter().chain([shard.id]).collect();
        Ok(Some((LayoutStep { what, operation: Operation::Replicate { node, shard: shard.id } }, shards)))
    }

    /// Plans a failover to the declared primary, unless that node is down or drained, or another failover has
    /// happened since the layout was declared. In those cases, a primary that must leave the shard hands over
    /// to any node that stays.
    fn change_primary(&self, wanted: &LayoutShard, planned: PlannedShard, shard: &ShardRow) -> StepResult {
        let topology = self.view.topology;
        if shard.phase.planned().is_some() {
            return Err(Wait::Turn);
        }
        let is_able = topology.nodes.get(&wanted.primary).is_some_and(|row| !row.is_failed())
            && !topology.drained.contains(&wanted.primary);
        // The declared primary may still be the primary of another shard that the layout keeps. If this
        // shard's primary must leave, waiting for the declared one could deadlock: the other shard may in
        // turn be waiting for this shard's primary.
        let is_blocked =
            topology.led_by(wanted.primary).is_some_and(|other| self.staying.contains(&other.id))
                && wanted.nodes().all(|node| node != shard.primary);
        let successors: Vec<NodeId> = match is_able && !is_blocked && shard.epoch <= planned.epoch {
            true => vec![wanted.primary],
            false => wanted.nodes().collect(),
        };
        if successors.contains(&shard.primary) {
            return Ok(None);
        }
        self.require_idle(shard)?;
        let is_fit = |row: &&NodeRow| {
            successors.contains(&row.id) && candidates::why_ineligible(self.view, shard, row).is_none()
        };
        let Some(successor) =
            replicas::replicas_of(topology, shard).filter(is_fit).min_by_key(|row| row.id != wanted.primary)
        else {
            let is_coming = |id: &NodeId| {
                topology.nodes.get(id).is_some_and(|row| !row.is_failed()) && !topology.drained.contains(id)
            };
            return Err(match successors.iter().any(is_coming) {
                true => Wait::Turn,
                false => Wait::Trouble(format!(
                    "every node that may lead shard {} is down or drained",
                    shard.number
                )),
            });
        };
        let operation = Operation::BeginPlanned {
            shard: shard.id,
            candidate: successor.id,
            expected_epoch: shard.epoch,
            last_attempt: shard.last_attempt,
            why: self.why(),
        };
        Ok(Some((
            LayoutStep { what: format!("the failover of shard {}", shard.number), operation },
            vec![shard.id],
        )))
    }

    fn move_slots(&self, from: Option<ShardId>, to: ShardId, slots: Vec<SlotRange>) -> StepResult {
        if self.view.topology.is_switching_over() {
            return Err(Wait::Turn);
        }
        let shards = &self.view.topology.shards;
        let target = shards.get(&to).ok_or(Wait::Turn)?;
        let Some(source) = from.and_then(|id| shards.get(&id)) else {
            let what = format!("giving slots to shard {}", target.number);
            return Ok(Some((
                LayoutStep { what, operation: Operation::AddSlots { shard: to, ranges: slots } },
                vec![to],
            )));
        };
        self.require_idle(source)?;
        self.require_idle(target)?;
        // The source frees the keys when the migration ends, so the target's replicas must be in sync first.
        if replicas::replicas_of(self.view.topology, target).any(|row| !row.whole && !row.is_failed()) {
            return Err(Wait::Turn);
        }
        let what = format!("moving slots from shard {} to shard {}", source.number, target.number);
        let request = MigrationRequest {
            source: source.id,
            target: Some(to),
            slots,
            way: MigrationKind::Copied,
            forbids_eviction: true,
        };
        Ok(Some((
            LayoutStep { what, operation: Operation::BeginMigration { request, why: self.why() } },
            vec![source.id, to],
        )))
    }

    /// Returns the nodes that the plan removes, plus those that have since become replicas of a shard that is
    /// being removed.
    fn leaving(&self) -> BTreeSet<NodeId> {
        let listed: BTreeSet<NodeId> =
            self.plan.layout.shards().iter().flat_map(LayoutShard::nodes).collect();
        let planned: BTreeSet<NodeId> = self.plan.leaving.iter().copied().collect();
        let ends = |row: &&ShardRow| {
            !self.staying.contains(&row.id)
                && (listed.contains(&row.primary) || planned.contains(&row.primary))
        };
        let ending = self.view.topology.shards.values().filter(ends);
        let replicas = ending.flat_map(|row| &row.replicas).filter(|node| !listed.contains(*node));
        replicas.chain(&planned).copied().collect()
    }

    fn leave(&self, node: NodeId) -> StepResult {
        let nodes = &self.view.topology.nodes;
        let Some((row, shard)) = nodes.get(&node).and_then(|row| Some((row, row.shard?))) else {
            return Ok(None);
        };
        self.require_spare(row)?;
        // The removal is proposed as if a client had sent CLUSTER FORGET. Such a request must name the
        // running node that received it, and any one will do.
        let asked = nodes.values().find(|row| !row.dead).ok_or(Wait::Turn)?;
        let operation = Operation::Asked { node: asked.id, ask: ClusterRequest::Forget { node } };
        Ok(Some((LayoutStep { what: format!("removing {node} from its shard"), operation }, vec![shard])))
    }
}
