//! A replica migrates only if everything that the decision was based on still holds.

use super::builders::{Fixture, node, promotion, range, register, shard, token};
use crate::state::{Draining, JoinRole, Operation, Outcome, Rejection, ReplicaMove};
use capstan_proto::ids::AttemptId;
use capstan_proto::level::Level;

/// Marks node 3 as in sync with shard 1, and returns the command that moves it to shard 2.
pub(super) fn migrates(bench: &mut Fixture) -> Operation {
    bench.done(Operation::Raise { level: Level::FOURTH, evidence: "3 meta servers".into() });
    bench.mark_synced(3);
    Operation::MoveReplica(ReplicaMove {
        node: node(3),
        from: shard(1),
        expected_epoch: bench.epoch(1),
        following: vec![token(2), token(3)],
        to: shard(2),
        absent: vec![token(77)],
        alone_ms: 5000,
    })
}

fn set(name: &str, value: &str) -> Operation {
    Operation::SetSetting { name: name.into(), value: value.into() }
}

#[test]
fn replica_migration_needs_a_leader_and_level_4_and_clears_in_sync() {
    let mut bench = Fixture::cluster();
    let operation = migrates(&mut bench);
    let unnamed = bench.command(None, operation);
    assert!(matches!(bench.apply(&unnamed).outcome, Outcome::Rejected(Rejection::LeaderUnnamed { .. })));
    assert!(matches!(unnamed.clone().for_log(Level::THIRD), Err(Rejection::LevelTooLow { .. })));
    bench.done(unnamed.for_log(Level::FOURTH).expect("it has a form").operation);
    let topology = bench.state.topology();
    assert_eq!([1, 2].map(|n| topology.shards[&shard(n)].replicas.clone()), [[node(2)], [node(3)]]);
    assert!(!topology.nodes[&node(3)].whole);
}

#[test]
fn an_outdated_replica_migration_is_rejected() {
    let mut bench = Fixture::cluster();
    let late = migrates(&mut bench);
    bench.done(set("cluster-migration-barrier", "0"));
    let (expected_epoch, last_attempt) = (bench.epoch(1), AttemptId(0));
    let mut meanwhile = vec![
        set("cluster-allow-replica-migration", "no"),
        set("cluster-migration-barrier", "2"),
        set("min-replicas-to-write", "2"),
        Operation::Join { node: node(5), role: JoinRole::Replica { shard: shard(2) } },
        Operation::Promote(promotion(&bench.state, shard(1), node(2))),
        Operation::BeginPlanned {
            shard: shard(1),
            candidate: node(2),
            expected_epoch,
            last_attempt,
            why: String::new(),
        },
        super::moving::begins(range(0, 99)),
    ];
    meanwhile.extend((1..=3).map(|n| Operation::Drain { node: node(n), what: Draining::Begins }));
    meanwhile.extend((1..=4).map(|n| Operation::Dead { node: node(n), token: bench.incarnation(n).token }));
    meanwhile.extend((1..=4).map(|n| Operation::Register(register(n, 99, Some(bench.incarnation(n))))));
    for operation in meanwhile {
        let mut bench = Fixture { state: bench.state.clone(), index: bench.index };
        bench.done(operation.clone());
        assert!(matches!(bench.submit(late.clone()), Outcome::Rejected(_)), "after {operation:?}");
    }
    bench.done(late);
}

#[test]
fn a_returned_replica_is_trusted_only_once_it_has_seen_its_move() {
    let mut bench = Fixture::cluster();
    let before = bench.state.version();
    assert!(bench.state.believes_copy(node(3), before));
    for to in [2, 1] {
        bench.done(Operation::Replicate { node: node(2), shard: shard(to) });
    }
    assert!(!bench.state.believes_copy(node(2), before));
    assert!(bench.state.believes_copy(node(2), bench.state.version()));
}
