//! Runs the planner on small random clusters, with syncs that take a random time, and compares the placement
//! that it reaches with the best one.
//!
//! The seeds are fixed, so a failure repeats. `CAPSTAN_PLACEMENT_SEEDS` raises their number.

use super::super::Task;
use super::cluster::Cluster;
use crate::state::Action;
use capstan_proto::ids::NodeId;
use capstan_proto::settings::AUTOPILOT_EXCHANGE;
use capstan_proto::topology::{FailureDomain, Location, NodeRow, ShardRow};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const NODES: usize = 9;
/// The numbers of shards and of replicas that the nodes are enough for.
const SHAPES: [(u32, u32); 6] = [(1, 1), (2, 1), (3, 1), (4, 1), (2, 2), (3, 2)];
const ROUNDS_MAX: usize = 400;

/// The numbers of shards whose copies are all in one zone or on one host, and of those on one host.
type Exposure = (usize, usize);

fn exposure<'a>(shards: impl Iterator<Item = Vec<FailureDomain<'a>>>) -> Exposure {
    shards.filter(|copies| copies.len() > 1).fold((0, 0), |(exposed, on_one_host), copies| {
        let in_zone = copies.iter().all(|it| !it.zone.is_empty() && it.zone == copies[0].zone);
        let on_host = copies.iter().all(|it| it.host == copies[0].host);
        (exposed + usize::from(in_zone || on_host), on_one_host + usize::from(on_host))
    })
}

/// Tries every way to fill `shards` to `size` copies each from `nodes`, and returns the least exposure.
fn least_exposure<'a>(
    nodes: &[FailureDomain<'a>],
    shards: &mut [Vec<FailureDomain<'a>>],
    size: usize,
) -> Exposure {
    let missing: usize = shards.iter().map(|copies| size - copies.len()).sum();
    let (Some((node, rest)), 1..) = (nodes.split_first(), missing) else {
        return exposure(shards.iter().cloned());
    };
    let mut least = if rest.len() >= missing { least_exposure(rest, shards, size) } else { (usize::MAX, 0) };
    for index in 0..shards.len() {
        // Empty shards are alike, so only the first of them is tried.
        if shards[index].len() < size && (index == 0 || !shards[index - 1].is_empty()) && least > (0, 0) {
            shards[index].push(*node);
            least = least.min(least_exposure(rest, shards, size));
            shards[index].pop();
        }
    }
    least
}

struct Run {
    seed: u64,
    rng: SmallRng,
    cluster: Cluster,
    history: Vec<String>,
}

impl Run {
    /// Calls `test` for each seed, with a cluster whose nodes have been moved to random hosts and zones.
    fn for_each(seeds: u64, test: impl Fn(&mut Self)) {
        let seeds =
            std::env::var("CAPSTAN_PLACEMENT_SEEDS").map_or(seeds, |it| it.parse().expect("a number"));
        let nodes = Vec::from_iter((1..=NODES).map(|number| format!("n{number}:1"))).join(" ");
        let formed = SHAPES.map(|(shards, replicas)| Cluster::formed(&nodes, shards, replicas));
        for seed in 0..seeds {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut cluster = Cluster(formed.choose(&mut rng).expect("a shape").0.clone());
            let (hosts, zones) = (rng.random_range(2..=5), rng.random_range(0..=3));
            for id in Vec::from_iter(cluster.0.topology.nodes.keys().copied()) {
                let row = cluster.0.topology.nodes.get_mut(&id).expect("a listed node");
                let host: u32 = rng.random_range(0..hosts);
                let zone = host.checked_rem(zones).map(|zone| format!("z{zone}")).unwrap_or_default();
                row.addresses.location = Location { zone, host: format!("h{host}") };
            }
            if rng.random_bool(0.3) {
                cluster.set("write-safety", "strict");
            }
            test(&mut Self { seed, rng, cluster, history: Vec::new() });
        }
    }

    fn members(&self, shard: &ShardRow) -> Vec<&NodeRow> {
        let nodes = &self.cluster.0.topology.nodes;
        [&shard.primary].into_iter().chain(&shard.replicas).map(|id| &nodes[id]).collect()
    }

    fn exposure(&self) -> Exposure {
        let shards = self.cluster.0.topology.shards.values();
        exposure(shards.map(|shard| self.members(shard).into_iter().map(NodeRow::domain).collect()))
    }

    fn describe(&self) -> String {
        let topology = &self.cluster.0.topology;
        let node = |row: &NodeRow| {
            let (FailureDomain { zone, host }, name) = (row.domain(), topology.node_name(row.id));
            let shard = row.shard.map(|id| (topology.shards[&id].number, topology.led_by(row.id).is_some()));
            format!(
                "{name} {zone}/{host} {shard:?} retiring={}",
                topology.autopilot.retiring.contains(&row.id)
            )
        };
        let nodes = Vec::from_iter(topology.nodes.values().map(node));
        format!("seed {}: {}: {nodes:#?} after {:#?}", self.seed, topology.autopilot.shape, self.history)
    }

    /// Retires a random choice of the nodes that the wanted shape does not need.
    fn retire_some(&mut self) {
        let shape = self.cluster.aim().shape;
        let unneeded = NODES - (shape.shards * (shape.replicas + 1)) as usize;
        let count = if self.rng.random_bool(0.5) { unneeded } else { self.rng.random_range(0..=unneeded) };
        let retiring = self.cluster.0.facts.nodes.keys().copied().sample(&mut self.rng, count);
        self.cluster.aim().retiring = retiring.into_iter().collect();
    }

    /// Takes steps until none is left. A node needs some rounds to sync, and to report that it is empty.
    fn settle(&mut self) {
        let (mut changing, mut released) = (BTreeMap::<NodeId, bool>::new(), BTreeSet::new());
        for _ in 0..ROUNDS_MAX {
            let plan = self.cluster.plan();
            released
                .extend(plan.unused.iter().filter(|id| self.cluster.aim().retiring.contains(id)).copied());
            if let Some(step) = plan.steps.first() {
                self.history.push(format!("{}: {}", step.what, step.why));
                if let Task::Cluster(Action::AddReplica { node, shard }) = step.task {
                    assert!(
                        !released.contains(&node),
                        "a node was used after it may stop: {}",
                        self.describe()
                    );
                    self.assert_safe_move(node, &self.cluster.0.topology.shards[&shard]);
                }
                self.cluster.0.assume(&step.task);
                if let Task::Cluster(Action::AddReplica { node, .. } | Action::RemoveNode { node, .. }) =
                    step.task
                {
                    let facts = self.cluster.0.facts.nodes.get_mut(&node).expect("a node");
                    changing.insert(node, std::mem::take(&mut facts.is_ready));
                    facts.keys = None;
                }
            } else if changing.is_empty() {
                return;
            }
            for (node, is_member) in changing.extract_if(.., |_, _| self.rng.random_bool(0.4)) {
                let facts = self.cluster.0.facts.nodes.get_mut(&node).expect("a node");
                (facts.is_ready, facts.keys) = (is_member, Some(0));
            }
        }
        panic!("the steps do not end: {}", self.describe());
    }

    fn assert_safe_move(&self, node: NodeId, to: &ShardRow) {
        let (topology, facts) = (&self.cluster.0.topology, &self.cluster.0.facts);
        assert!(facts.node(node).can_hold_copy_of(facts.node(to.primary)), "too small: {}", self.describe());
        let from = topology.nodes[&node].shard.filter(|shard| !topology.runs_of(*shard).is_empty());
        let Some(from) = from.map(|shard| &topology.shards[&shard]) else { return };
        let left = from.replicas.iter().filter(|id| **id != node && facts.node(**id).is_ready).count();
        assert!(left > 0 || topology.has_exchange_consent(), "no consent: {}", self.describe());
        let short = topology.shards.values().filter(|it| it.replicas.len() < topology.wanted_replicas(it));
        let is_exchange = left < topology.wanted_replicas(from);
        assert!(!is_exchange || short.count() == 0, "two exchanges at once: {}", self.describe());
    }

    #[track_caller]
    fn assert_best_placement(&self) {
        let (topology, shape) = (&self.cluster.0.topology, self.cluster.0.topology.autopilot.shape);
        let usable = topology.nodes.values().filter(|row| !topology.autopilot.retiring.contains(&row.id));
        let (nodes, mut shards) =
            (Vec::from_iter(usable.map(NodeRow::domain)), vec![Vec::new(); shape.shards as usize]);
        let least = least_exposure(&nodes, &mut shards, 1 + shape.replicas as usize);
        let plan = self.cluster.plan();
        assert!(plan.has_shape && plan.obstacles.is_empty(), "{plan:#?} {}", self.describe());
        assert_eq!(self.exposure(), least, "{}", self.describe());
    }

    /// Returns whether `node` is too small for the keys of `shard`.
    fn is_outgrown(&self, node: NodeId, shard: &ShardRow) -> bool {
        let facts = &self.cluster.0.facts;
        !facts.node(node).has_room_for_copy_of(facts.node(shard.primary))
    }

    /// Returns the exposure and the number of outgrown replicas after `one` and `other` have changed places,
    /// or `None` if either is too small for its new shard.
    fn rate_swap(&self, one: NodeId, other: NodeId) -> Option<(Exposure, usize)> {
        let topology = &self.cluster.0.topology;
        let swap =
            |id: NodeId| [(one, other), (other, one)].iter().find(|it| it.0 == id).map_or(id, |it| it.1);
        let replicas =
            topology.shards.values().flat_map(|shard| shard.replicas.iter().map(move |id| (*id, shard)));
        let outgrown = Vec::from_iter(replicas.filter(|(id, shard)| self.is_outgrown(swap(*id), shard)));
        let copies =
            |shard| self.members(shard).iter().map(|row| topology.nodes[&swap(row.id)].domain()).collect();
        let is_possible = outgrown.iter().all(|(id, _)| swap(*id) == *id);
        is_possible.then(|| (exposure(topology.shards.values().map(copies)), outgrown.len()))
    }
}

#[test]
fn any_placement_becomes_the_best_one_with_consent() {
    Run::for_each(200, |run| {
        run.settle();
        let plan = run.cluster.plan();
        match plan.obstacles.first() {
            Some(obstacle) => assert!(obstacle.remedy.contains("`capstan autopilot exchange`"), "{plan:#?}"),
            None => run.assert_best_placement(),
        }
        run.cluster.set(AUTOPILOT_EXCHANGE, "yes");
        run.settle();
        run.assert_best_placement();
    });
}

fn check_placement_after_reshaping(seeds: u64) {
    Run::for_each(seeds, |run| {
        run.cluster.set(AUTOPILOT_EXCHANGE, "yes");
        run.settle();
        run.cluster.set(AUTOPILOT_EXCHANGE, "no");
        run.history = vec![run.describe().split(" after ").take(1).collect()];
        let (shards, replicas) = *SHAPES.choose(&mut run.rng).expect("a shape");
        (run.cluster.aim().shape.shards, run.cluster.aim().shape.replicas) = (shards, replicas);
        run.retire_some();
        run.settle();
        run.assert_best_placement();
    });
}

#[test]
fn a_few_changes_of_shape_keep_the_best_placement() {
    check_placement_after_reshaping(8);
}

#[test]
#[ignore = "slow"]
fn growing_shrinking_and_retiring_keep_the_best_placement_without_consent() {
    check_placement_after_reshaping(60);
}

#[test]
fn repairs_end_with_unequal_capacities_and_leave_no_better_swap() {
    Run::for_each(200, |run| {
        let topology = run.cluster.0.topology.clone();
        for (id, facts) in &mut run.cluster.0.facts.nodes {
            let capacity_bytes = *[100, 200, 400].choose(&mut run.rng).expect("a capacity");
            facts.capacity_bytes = Some(capacity_bytes);
            facts.memory_bytes = topology.led_by(*id).map_or(0, |_| run.rng.random_range(0..capacity_bytes));
        }
        for shard in topology.shards.values() {
            let (facts, primary) = (&mut run.cluster.0.facts.nodes, shard.primary);
            let memory_bytes = facts[&primary].memory_bytes;
            shard
                .replicas
                .iter()
                .for_each(|id| facts.get_mut(id).expect("a node").memory_bytes = memory_bytes);
        }
        run.cluster.set(AUTOPILOT_EXCHANGE, "yes");
        run.settle();
        let topology = &run.cluster.0.topology;
        let movable =
            Vec::from_iter(topology.nodes.keys().copied().filter(|id| topology.led_by(*id).is_none()));
        let reached = run.rate_swap(movable[0], movable[0]).expect("no change");
        let swaps =
            movable.iter().flat_map(|one| movable.iter().filter_map(|other| run.rate_swap(*one, *other)));
        assert_eq!(swaps.min(), Some(reached), "{}", run.describe());
        let plan = run.cluster.plan();
        assert!(
            plan.has_shape && plan.obstacles.is_empty() == (reached.1 == 0),
            "{plan:#?} {}",
            run.describe()
        );
    });
}
