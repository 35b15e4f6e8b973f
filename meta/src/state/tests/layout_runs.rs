//! Runs the layout planner against the real state machine: from any layout to any other, also when new
//! layouts and failovers interrupt a plan.

use super::builders::{Fixture, node, promotion, range, register};
use crate::planner::layout::{LayoutFacts, next};
use crate::planner::scene::{SHARD, Scene};
use crate::state::{Fence, LayoutChange, MigrationOutcome, Operation, Promote, invariants};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::layout::{Layout, LayoutShard, Progress};
use capstan_proto::topology::ShardRow;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop, proptest};
use std::collections::BTreeSet;

const NODES: u8 = 6;
const QUARTER: u16 = 4096;
/// An upper bound on the planner passes that a plan for this few nodes needs.
const PASSES_MAX: usize = 60;

/// Generates a layout of one to three shards. The first nodes of a random order are the primaries, the others
/// are replicas or unassigned, and each quarter of the slots goes to a random shard.
fn layout() -> impl Strategy<Value = Layout> {
    let order = Just(Vec::from_iter(1..=NODES)).prop_shuffle();
    (order, 1..=3usize, any::<[u8; NODES as usize]>(), any::<[u8; 4]>()).prop_map(
        |(order, count, places, owners)| {
            let shard = |at: usize| {
                let replicas = (count..order.len()).filter(|n| usize::from(places[*n]) % (count + 1) == at);
                let quarters = (0..4u16).filter(|n| usize::from(owners[usize::from(*n)]) % count == at);
                LayoutShard {
                    primary: node(order[at]),
                    replicas: replicas.map(|n| node(order[n])).collect(),
                    slots: quarters.map(|n| range(n * QUARTER, n * QUARTER + QUARTER - 1)).collect(),
                    migrations: Vec::new(),
                }
            };
            Layout::new((0..count).map(shard).collect()).expect("valid")
        },
    )
}

fn commit(bench: &mut Fixture, operation: Operation) {
    let before = bench.state.clone();
    bench.done(operation);
    invariants::check(&before, &bench.state).expect("a valid step");
}

/// Simulates the nodes between two planner passes: full syncs, migrations and planned failovers finish.
fn nodes_work(bench: &mut Fixture) {
    let topology = bench.state.topology().clone();
    for (id, migration) in &topology.migrations {
        let epoch = |shard: ShardId| topology.shards[&shard].epoch;
        let (source, target) = (epoch(id.source), migration.target.map(epoch));
        let end = MigrationOutcome::Completed {
            source,
            target,
            floor: None,
            evidence: String::new(),
            is_source_dead: None,
        };
        commit(bench, Operation::EndMigration { migration: *id, end });
    }
    for shard in topology.shards.values() {
        if let Some((attempt, candidate)) = shard.phase.planned() {
            let planned = promotion(&bench.state, shard.id, candidate);
            commit(
                bench,
                Operation::Promote(Promote { fence: Fence::HandedOver, attempt: Some(attempt), ..planned }),
            );
        }
    }
    for n in 1..=NODES {
        let row = &bench.state.topology().nodes[&node(n)];
        if row.shard.is_some() && !row.whole {
            bench.mark_synced(n);
        }
    }
}

/// Runs one planner pass with fresh heartbeats from all nodes. Returns whether the plan is done.
fn planner_pass(bench: &mut Fixture) -> bool {
    let topology = bench.state.topology().clone();
    let plan = topology.layout.clone().expect("a plan");
    if !plan.is_active() {
        return true;
    }
    let mut scene = Scene::new(&[]);
    let own = scene.topology.shards[&SHARD].clone();
    scene.topology = topology.clone();
    scene.topology.shards.put(SHARD, own);
    for row in topology.nodes.values() {
        let shard = row.shard.map(|id| (id, topology.shards[&id].epoch));
        scene.heartbeat(row.id).synced_with = shard.filter(|_| row.whole);
    }
    scene.topology = topology;
    let due = next(&scene.view(), &plan, &LayoutFacts { is_empty: &|_| true, may_try: &|_| true });
    due.steps.into_iter().for_each(|step| commit(bench, step.operation));
    if !due.is_unfinished {
        commit(
            bench,
            Operation::Layout(LayoutChange::Report { number: plan.number, progress: Progress::Done }),
        );
    }
    !due.is_unfinished
}

/// Returns whether a shard could fail over.
fn fail_over(bench: &mut Fixture) -> bool {
    let topology = bench.state.topology();
    let successor = |row: &ShardRow| {
        let whole = row.replicas.iter().find(|id| topology.nodes[*id].whole && row.phase.planned().is_none());
        whole.map(|id| (row.id, *id))
    };
    let Some((shard, successor)) = topology.shards.values().find_map(successor) else { return false };
    commit(bench, Operation::Promote(promotion(&bench.state, shard, successor)));
    true
}

fn run(earlier: &[(Layout, usize)], last: &Layout, failover_at: usize) {
    let mut bench = Fixture::founded();
    bench.raise_level();
    (1..=NODES).for_each(|n| drop(bench.done(Operation::Register(register(n, n.into(), None)))));
    for (layout, looks) in earlier {
        commit(&mut bench, Operation::Layout(LayoutChange::Declare(layout.clone())));
        for _ in 0..*looks {
            nodes_work(&mut bench);
            planner_pass(&mut bench);
        }
    }
    commit(&mut bench, Operation::Layout(LayoutChange::Declare(last.clone())));
    let mut has_failed_over = false;
    let is_done = (0..PASSES_MAX).any(|at| {
        nodes_work(&mut bench);
        has_failed_over |= at == failover_at && fail_over(&mut bench);
        planner_pass(&mut bench)
    });
    let topology = bench.state.topology();
    assert!(is_done, "{topology:?}");
    assert_eq!(topology.shards.len(), last.shards().len());
    for (wanted, planned) in last.shards().iter().zip(&topology.layout.as_ref().expect("a plan").shards) {
        let row = &topology.shards[&planned.id];
        let members: BTreeSet<NodeId> = row.replicas.iter().copied().chain([row.primary]).collect();
        assert_eq!(members, wanted.nodes().collect());
        assert!(row.primary == wanted.primary || has_failed_over);
        let runs = topology.runs_of(row.id);
        assert!(
            runs.iter()
                .map(|run| (run.first, run.last))
                .eq(wanted.slots.iter().map(|run| (run.first, run.last)))
        );
    }
}

fn check_random_layouts(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        earlier in prop::collection::vec((layout(), 0..8usize), 1..3),
        last in layout(),
        failover_at in 0..12usize
    )| {
        run(&earlier, &last, failover_at);
    });
}

#[test]
fn a_few_layouts_are_reached_by_steps_that_the_state_accepts() {
    check_random_layouts(4);
}

#[test]
#[ignore = "slow"]
fn every_layout_is_reached_by_steps_that_the_state_accepts() {
    check_random_layouts(24);
}
