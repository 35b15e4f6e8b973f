//! Declared layouts: what the first commit changes, and that it takes nothing from a shard.

use super::builders::{Fixture, node, promotion, range, shard};
use crate::state::{LayoutChange, MigrationOutcome, MigrationRequest, Operation, invariants};
use capstan_proto::layout::{Layout, LayoutPlan, LayoutShard, Progress};
use capstan_proto::migration::MigrationKind;
use std::sync::Arc;

/// Declares a layout. Each shard is given as its nodes (primary first) and its last slot; its slots follow
/// those of the previous shard.
fn declare(shards: &[(&[u8], u16)]) -> Operation {
    let mut first = 0;
    let shard = |&(nodes, last): &(&[u8], u16)| LayoutShard {
        primary: node(nodes[0]),
        replicas: nodes[1..].iter().copied().map(node).collect(),
        slots: vec![range(std::mem::replace(&mut first, last + 1), last)],
        migrations: Vec::new(),
    };
    Operation::Layout(LayoutChange::Declare(Layout::new(shards.iter().map(shard).collect()).expect("valid")))
}

/// Returns a layout that moves slots 4096 to 8191 from shard 1 to shard 2.
pub(super) fn moves_a_range(bench: &mut Fixture) -> Operation {
    bench.raise_level();
    declare(&[(&[1, 2, 3], 4095), (&[4], 16383)])
}

fn accept(bench: &mut Fixture, operation: Operation) -> Arc<LayoutPlan> {
    let before = bench.state.clone();
    bench.done(operation);
    invariants::check(&before, &bench.state).expect("a valid step");
    plan(bench)
}

fn plan(bench: &Fixture) -> Arc<LayoutPlan> {
    bench.state.topology().layout.clone().expect("a plan")
}

fn begin_move() -> Operation {
    let request = MigrationRequest {
        source: shard(1),
        target: Some(shard(2)),
        slots: vec![range(4096, 8191)],
        way: MigrationKind::Copied,
        forbids_eviction: false,
    };
    Operation::BeginMigration { request, why: String::new() }
}

#[test]
fn layout_is_placed_in_one_commit_and_is_idempotent_after_a_failover() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    let layout = declare(&[(&[1, 2, 3], 8191), (&[4], 12000), (&[5], 16383)]);
    assert_eq!(accept(&mut bench, layout.clone()).progress, Progress::Done);
    assert_eq!(bench.state.topology().led_by(node(5)).map(|row| row.number), Some(3));
    bench.done(Operation::Promote(promotion(&bench.state, shard(1), node(2))));
    let before = bench.state.clone();
    bench.done(layout);
    assert_eq!((bench.state.topology(), bench.state.history()), (before.topology(), before.history()));
}

#[test]
fn layout_takes_nothing_from_a_shard_and_cancels_unwanted_moves() {
    let mut bench = Fixture::cluster();
    let layout = moves_a_range(&mut bench);
    let first = accept(&mut bench, layout);
    assert_eq!(
        (first.moves[0].shards, &first.moves[0].slots[..]),
        ([shard(1), shard(2)], &[range(4096, 8191)][..])
    );
    assert_eq!(bench.state.topology().owner(range(8191, 8191).first), Some(shard(1)));
    bench.done(begin_move());
    let wider = accept(&mut bench, declare(&[(&[1, 2], 99), (&[4], 16383)]));
    assert_eq!((bench.state.topology().migrations.len(), &wider.leaving[..]), (1, &[node(3)][..]));
    let back = accept(&mut bench, declare(&[(&[1, 2, 3], 8191), (&[4], 16383)]));
    assert!(back.moves.is_empty() && bench.state.topology().migrations.is_empty());
    bench.done(Operation::Layout(LayoutChange::Report { number: wider.number, progress: Progress::Done }));
    assert_eq!(plan(&bench).progress, Progress::Running, "the report was about an earlier plan");
}

#[test]
fn an_operator_who_cancels_a_move_stops_the_plan_until_the_layout_is_sent_again() {
    let mut bench = Fixture::cluster();
    let layout = moves_a_range(&mut bench);
    accept(&mut bench, layout.clone());
    bench.done(begin_move());
    let migration = *bench.state.topology().migrations.keys().next().expect("one");
    let cancel = bench.command(
        None,
        Operation::EndMigration { migration, end: MigrationOutcome::Aborted { why: String::new() } },
    );
    bench.apply(&cancel);
    assert_eq!(plan(&bench).progress, Progress::Stopped);
    assert_eq!(accept(&mut bench, layout).progress, Progress::Running);
}

#[test]
fn a_layout_with_an_unknown_node_or_a_move_from_a_dead_primary_is_refused_whole() {
    let mut bench = Fixture::cluster();
    let layout = moves_a_range(&mut bench);
    let unknown = bench.refused(declare(&[(&[1, 2, 3, 5], 8191), (&[9], 16383)])).to_string();
    assert!(unknown.contains("unknown node id"), "{unknown}");
    bench.done(Operation::Dead { node: node(1), token: bench.incarnation(1).token });
    let dead = bench.refused(layout).to_string();
    assert!(dead.contains("slot 4096 cannot move"), "{dead}");
}
