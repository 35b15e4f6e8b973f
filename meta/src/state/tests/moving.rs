//! Slot migrations and the CLUSTER commands that clients send to nodes: their validation, and the rejection
//! of late and stale ones.

use super::builders::{Fixture, node, range, register, shard};
use crate::state::{
    ClusterRequest, Done, JoinRole, MigrationOutcome, MigrationRequest, NodeEvent, OpenDirection, Operation,
    Rejection,
};
use capstan_proto::ids::{AttemptId, BatchNumber, ConfigEpoch, NodeId, Position, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, MigrationId, MigrationKind};
use capstan_proto::slot::{Slot, SlotRange};

fn slot(n: u16) -> Slot {
    Slot::new(n).expect("below 16384")
}

/// Returns the command that begins a migration of `slots` from shard 1 to shard 2.
pub(super) fn begins(slots: SlotRange) -> Operation {
    let request = MigrationRequest {
        source: shard(1),
        target: Some(shard(2)),
        slots: vec![slots],
        way: MigrationKind::Copied,
        forbids_eviction: false,
    };
    Operation::BeginMigration { request, why: "asked for".into() }
}

fn id(attempt: u64) -> MigrationId {
    MigrationId { source: shard(1), attempt: AttemptId(attempt) }
}

fn floor(batch: u64) -> Position {
    Position { epoch: ShardEpoch(1), batch: BatchNumber(batch) }
}

/// Returns the command that completes a migration under the current epochs.
pub(super) fn arrives(bench: &Fixture, attempt: u64) -> Operation {
    let (source, target) = (bench.epoch(1), Some(bench.epoch(2)));
    let end = MigrationOutcome::Completed {
        source,
        target,
        floor: Some(floor(7)),
        evidence: "level".into(),
        is_source_dead: None,
    };
    Operation::EndMigration { migration: id(attempt), end }
}

fn asks(n: u8, ask: ClusterRequest) -> Operation {
    Operation::Asked { node: node(n), ask }
}

/// Sets up a running migration, a slot that is open on both sides, and slots claimed by a node without a
/// shard.
pub(super) fn everything_moves(bench: &mut Fixture) {
    bench.done(begins(range(0, 99)));
    let open = |side| ClusterRequest::Open { slot: slot(777), side: Some(side) };
    bench.done(asks(4, open(OpenDirection::Importing { from: node(1) })));
    bench.done(asks(1, open(OpenDirection::Migrating { to: node(4) })));
    bench.done(asks(5, ClusterRequest::AddSlots { ranges: vec![range(9000, 9100)], new_shard: shard(9) }));
    bench.done(asks(5, ClusterRequest::SetConfigEpoch { epoch: ConfigEpoch(77) }));
}

/// Returns [`Fixture::cluster`] at a feature level that supports migrations.
fn cluster() -> Fixture {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench
}

#[test]
fn slots_change_owner_atomically_when_a_migration_completes() {
    let mut bench = cluster();
    assert_eq!(bench.done(begins(range(0, 99))), Done::MigrationBegun { migration: id(1) });
    let owners = |bench: &Fixture| [0, 99, 100].map(|n| bench.state.topology().owner(slot(n)));
    assert_eq!(owners(&bench), [Some(shard(1)); 3]);
    let why = bench.refused(begins(range(50, 200)));
    assert!(matches!(why, Rejection::SlotMoving { .. }), "{why}");
    let end = arrives(&bench, 1);
    bench.done(end);
    assert_eq!(owners(&bench), [Some(shard(2)), Some(shard(2)), Some(shard(1))]);
    assert_eq!(bench.state.topology().shards[&shard(2)].floor, Some(floor(7)), "target-has-all-data");
    let end = arrives(&bench, 1);
    assert!(
        matches!(bench.refused(end), Rejection::MigrationOver { .. }),
        "it is over (commit-ends-attempt)"
    );
}

/// The source's stop and the target's complete copy were confirmed in an epoch that has since ended (rules
/// `owner-stops-first`, `target-has-all-data`).
#[test]
fn a_promotion_on_either_side_makes_the_end_of_a_migration_void() {
    for promoted in [1, 2] {
        let mut bench = cluster();
        bench.done(Operation::Replicate { node: node(5), shard: shard(2) });
        bench.mark_synced(5);
        bench.done(begins(range(0, 99)));
        let end = arrives(&bench, 1);
        let candidate = if promoted == 1 { 2 } else { 5 };
        let promote = super::builders::promotion(&bench.state, shard(promoted), node(candidate));
        bench.done(Operation::Promote(promote));
        assert!(matches!(bench.refused(end), Rejection::StaleEpoch { .. }), "shard {promoted}");
        assert_eq!(bench.state.topology().owner(slot(0)), Some(shard(1)));
        let end = arrives(&bench, 1);
        bench.done(end);
    }
}

#[test]
fn an_aborted_migration_changes_nothing_and_its_id_is_not_reused() {
    let mut bench = cluster();
    let before = bench.state.topology().runs();
    bench.done(begins(range(0, 99)));
    bench.done(Operation::EndMigration {
        migration: id(1),
        end: MigrationOutcome::Aborted { why: "cancelled".into() },
    });
    assert_eq!(bench.state.topology().runs(), before);
    assert_eq!(bench.done(begins(range(0, 99))), Done::MigrationBegun { migration: id(2) });
    let end = arrives(&bench, 1);
    assert!(matches!(bench.refused(end), Rejection::MigrationOver { .. }), "of the first");
}

#[test]
fn setslot_opens_a_slot_on_both_sides_and_closes_it_on_change_of_owner() {
    let mut bench = cluster();
    let open = |side| ClusterRequest::Open { slot: slot(7), side: Some(side) };
    bench.done(asks(4, open(OpenDirection::Importing { from: node(1) })));
    bench.done(asks(1, open(OpenDirection::Migrating { to: node(4) })));
    let marks = &bench.state.topology().open;
    assert_eq!(marks[&(slot(7), shard(1))], Mark::Migrating { to: shard(2) });
    assert_eq!(marks[&(slot(7), shard(2))], Mark::Importing { from: shard(1) });
    let why = bench.refused(begins(range(0, 99)));
    assert!(matches!(why, Rejection::SlotOpen { .. }), "{why}");
    let own = |n| asks(n, ClusterRequest::Own { slot: slot(7), owner: node(4) });
    // SETSLOT NODE goes to the target first, then to the source, then to all other nodes.
    assert_eq!(bench.done(own(4)), Done::MigrationBegun { migration: id(1) });
    assert_eq!(bench.done(own(1)), Done::MigrationBegun { migration: id(1) }, "the same one");
    let end = arrives(&bench, 1);
    bench.done(end);
    assert_eq!(bench.state.topology().owner(slot(7)), Some(shard(2)));
    assert!(bench.state.topology().open.is_empty());
    assert_eq!(bench.done(own(1)), Done::Updated);
}

/// Returns the moves at which shards 1 and 2 released and acquired slot `n`.
fn versions(bench: &Fixture, n: u16) -> [(u32, u32); 2] {
    let of = |at| bench.state.topology().slot_versions.of(shard(at)).of(slot(n));
    [1, 2].map(of).map(|version| (version.released, version.acquired))
}

#[test]
fn a_slot_is_released_only_by_a_completed_or_aborted_migration() {
    let mut bench = cluster();
    let undone = |attempt| Operation::EndMigration {
        migration: id(attempt),
        end: MigrationOutcome::Aborted { why: "cancelled".into() },
    };
    bench.done(begins(range(0, 99)));
    bench.done(undone(1));
    assert_eq!(versions(&bench, 99), [(0, 0), (1, 0)]);
    let before = bench.state.topology().clone();
    bench.done(begins(range(50, 149)));
    bench.done(arrives(&bench, 2));
    assert_eq!(
        [49, 99, 149].map(|n| versions(&bench, n)),
        [[(0, 0), (1, 0)], [(2, 0), (1, 2)], [(2, 0), (0, 2)]]
    );
    assert_eq!(bench.state.topology_at(before.version), Ok(before));

    bench.done(asks(4, ClusterRequest::Own { slot: slot(200), owner: node(4) }));
    bench.done(undone(3));
    assert_eq!(versions(&bench, 200), [(0, 0); 2], "the target keeps the keys that were sent one by one");
    bench.done(asks(4, ClusterRequest::Own { slot: slot(200), owner: node(4) }));
    bench.done(arrives(&bench, 4));
    assert_eq!(versions(&bench, 200), [(1, 0), (0, 1)]);
    bench.done(asks(1, ClusterRequest::DelSlots { ranges: vec![range(300, 300)] }));
    bench.done(arrives(&bench, 5));
    assert_eq!(versions(&bench, 300), [(0, 0); 2], "DELSLOTS leaves the keys");
}

/// Returns a cluster at `level` in which slot 7 of shard 1 is open at a third shard.
fn open_at_a_third_shard(level: Level) -> Fixture {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level, evidence: String::new() });
    bench.done(Operation::Join { node: node(5), role: JoinRole::Primary { new_shard: shard(3) } });
    bench.done(asks(5, ClusterRequest::Keep { ranges: vec![range(7, 7)] }));
    bench
}

#[test]
fn migrating_slot_gets_another_target_only_after_the_first_has_closed_it() {
    let mut bench = open_at_a_third_shard(Level::ELEVENTH);
    let migrate_to = |to| {
        asks(1, ClusterRequest::Open { slot: slot(7), side: Some(OpenDirection::Migrating { to: node(to) }) })
    };
    bench.done(migrate_to(5));
    assert_eq!(bench.refused(migrate_to(4)), Rejection::SlotOpen { slot: slot(7) });
    bench.done(asks(5, ClusterRequest::Open { slot: slot(7), side: None }));
    bench.done(migrate_to(4));
}

#[test]
fn a_slot_open_at_a_third_shard_is_not_copied_and_stays_open_there() {
    let mut bench = open_at_a_third_shard(Level::SIXTH);
    assert_eq!(bench.refused(begins(range(0, 99))), Rejection::SlotOpen { slot: slot(7) });
    bench.done(asks(
        4,
        ClusterRequest::Open { slot: slot(7), side: Some(OpenDirection::Importing { from: node(1) }) },
    ));
    bench.done(asks(4, ClusterRequest::Own { slot: slot(7), owner: node(4) }));
    let end = arrives(&bench, 1);
    bench.done(end);
    assert_eq!(Vec::from_iter(bench.state.topology().open.keys()), [&(slot(7), shard(3))]);
}

#[test]
fn below_level_6_a_third_shards_mark_is_treated_as_in_earlier_releases() {
    let mut bench = open_at_a_third_shard(Level::FIFTH);
    bench.done(begins(range(0, 99)));
    let end = arrives(&bench, 1);
    bench.done(end);
    assert!(bench.state.topology().open.is_empty());
    assert_eq!(versions(&bench, 7), [(0, 0); 2]);
}

#[test]
fn keep_opens_only_slots_that_another_shard_owns_and_is_not_migrating() {
    let mut bench = cluster();
    bench.done(begins(range(0, 4)));
    for primary in [4, 4, 1] {
        bench.done(asks(primary, ClusterRequest::Keep { ranges: vec![range(3, 6), range(9000, 9000)] }));
    }
    let open: Vec<_> = bench.state.topology().open.iter().map(|(at, mark)| (*at, *mark)).collect();
    assert_eq!(open, [5, 6].map(|n| ((slot(n), shard(2)), Mark::Importing { from: shard(1) })));
    let why = bench.refused(asks(2, ClusterRequest::Keep { ranges: vec![range(7, 7)] }));
    assert!(matches!(why, Rejection::NotPrimary { .. }), "{why}");
}

#[test]
fn invalid_cluster_requests_get_the_errors_of_redis() {
    let mut bench = cluster();
    let mut told = |n, ask| bench.refused(asks(n, ask)).redis_text().unwrap_or_default();
    let open = |side| ClusterRequest::Open { slot: slot(7), side: Some(side) };
    assert_eq!(
        told(2, open(OpenDirection::Migrating { to: node(4) })),
        "Please use SETSLOT only with masters."
    );
    assert_eq!(told(4, open(OpenDirection::Migrating { to: node(1) })), "I'm not the owner of hash slot 7");
    assert_eq!(
        told(1, open(OpenDirection::Importing { from: node(4) })),
        "I'm already the owner of hash slot 7"
    );
    assert_eq!(
        told(1, ClusterRequest::DelSlots { ranges: vec![range(9000, 9000)] }),
        "Slot 9000 is already unassigned"
    );
    let twice =
        ClusterRequest::AddSlots { ranges: vec![range(9000, 9001), range(9001, 9001)], new_shard: shard(9) };
    assert_eq!(told(1, twice), "Slot 9001 specified multiple times");
}

/// Follows the steps of `redis-cli --cluster create` on five new nodes.
#[test]
fn nodes_that_are_given_slots_one_by_one_and_then_meet_become_one_cluster() {
    let mut bench = Fixture::founded();
    bench.raise_level();
    (1..=5).for_each(|n| drop(bench.done(Operation::Register(register(n, u32::from(n), None)))));
    for (n, ranges) in [(1, range(0, 5460)), (2, range(5461, 10922)), (3, range(10923, 16383))] {
        bench.done(asks(n, ClusterRequest::AddSlots { ranges: vec![ranges], new_shard: shard(n) }));
    }
    assert_eq!(bench.state.topology().shards.len(), 1, "the first slots found the cluster");
    for n in 2..=5 {
        bench.done(asks(n, ClusterRequest::SetConfigEpoch { epoch: ConfigEpoch(n.into()) }));
    }
    let again = asks(2, ClusterRequest::SetConfigEpoch { epoch: ConfigEpoch(9) });
    assert!(matches!(bench.refused(again), Rejection::EpochSet { .. }));
    for n in 2..=5 {
        let meet = ClusterRequest::Meet { peer: node(1), new_shards: [shard(n), shard(9)] };
        bench.done(asks(n, meet.clone()));
        assert_eq!(bench.done(asks(n, meet)), Done::Updated, "again");
    }
    let epochs = |bench: &Fixture| -> Vec<u64> {
        bench.state.topology().shards.values().map(|shard| shard.config_epoch.0).collect()
    };
    assert_eq!(epochs(&bench), [1, 2, 3, 4, 5]);
    assert!(bench.state.topology().staged.is_empty());
    assert_eq!(bench.state.topology().runs().len(), 3);
    bench.done(Operation::Replicate { node: node(4), shard: shard(1) });
    bench.done(Operation::Replicate { node: node(5), shard: shard(2) });
    assert_eq!(bench.state.topology().shards.len(), 3, "shards that nobody counts on end");
}

#[test]
fn the_first_meet_creates_the_cluster_and_later_ones_need_a_member() {
    let mut bench = Fixture::founded();
    bench.raise_level();
    (1..=4).for_each(|n| drop(bench.done(Operation::Register(register(n, u32::from(n), None)))));
    let meet =
        |n, peer| asks(n, ClusterRequest::Meet { peer: node(peer), new_shards: [shard(n), shard(peer)] });
    bench.done(meet(1, 2));
    let of = |bench: &Fixture, n| bench.state.topology().nodes[&node(n)].shard;
    assert_eq!([1, 2, 3].map(|n| of(&bench, n)), [Some(shard(1)), Some(shard(2)), None]);
    assert!(matches!(bench.refused(meet(3, 4)), Rejection::BothOutside { .. }));
    bench.done(meet(1, 3));
    assert_eq!(of(&bench, 3), Some(shard(3)), "in either direction");
}

#[test]
fn a_node_leaves_when_nobody_counts_on_it_and_forgetting_it_again_is_no_error() {
    let mut bench = cluster();
    let forget = |n| asks(4, ClusterRequest::Forget { node: node(n) });
    let why = bench.refused(forget(1));
    assert!(matches!(why, Rejection::Needed { .. }), "{why}");
    for _ in 0..2 {
        bench.done(forget(3));
        assert_eq!(bench.state.topology().nodes[&node(3)].shard, None);
    }
    let stranger = asks(4, ClusterRequest::Forget { node: NodeId([99; 20]) });
    assert!(matches!(bench.refused(stranger), Rejection::UnknownNode { .. }));
    // Shard 2 has neither slots nor replicas.
    bench.done(asks(4, ClusterRequest::Reset));
    assert!(!bench.state.topology().shards.contains_key(&shard(2)));
}

#[test]
fn the_last_copy_of_a_shard_cannot_be_forgotten_after_its_primary_died() {
    let mut bench = cluster();
    bench.done(Operation::Dead { node: node(1), token: bench.incarnation(1).token });
    let why = bench.refused(asks(4, ClusterRequest::Forget { node: node(2) }));
    assert_eq!(why.code(), "COPYLEFT", "{why}");
    // Node 3 has no complete copy, and the other replica is about to take over.
    bench.done(asks(4, ClusterRequest::Forget { node: node(3) }));
    bench.done(Operation::Dead { node: node(2), token: bench.incarnation(2).token });
    let why = bench.refused(asks(4, ClusterRequest::Forget { node: node(2) }));
    assert_eq!(why.code(), "COPYLEFT", "its disk still has the copy: {why}");
}

#[test]
fn an_epoch_is_raised_above_all_others_unless_it_is_the_highest() {
    let mut bench = cluster();
    let highest = bench.state.topology().config_epoch;
    assert_eq!(
        bench.done(asks(4, ClusterRequest::BumpEpoch)),
        Done::EpochBumped { epoch: highest, higher: false }
    );
    let next = highest.next();
    assert_eq!(
        bench.done(asks(1, ClusterRequest::BumpEpoch)),
        Done::EpochBumped { epoch: next, higher: true }
    );
    assert_eq!(bench.state.topology().shards[&shard(1)].config_epoch, next);
}

#[test]
fn migration_rate_and_pause_notes_of_earlier_attempts_need_level_4() {
    let mut bench = Fixture::cluster();
    let raise = |level| Operation::Raise { level, evidence: String::new() };
    bench.done(raise(Level::THIRD));
    let pace = || Operation::SetSetting { name: "migration-rate".into(), value: "1mb".into() };
    assert!(matches!(bench.refused(pace()), Rejection::UnknownSetting { .. }));
    let held = |attempt| NodeEvent::Held { attempt: AttemptId(attempt), hold_us: 7 };
    let note = |what| Operation::Note {
        shard: shard(1),
        node: node(1),
        what,
        evidence: String::new(),
        delay_ms: None,
    };
    bench.done(begins(range(0, 9)));
    bench.done(begins(range(10, 19)));
    bench.done(arrives(&bench, 2));
    bench.done(note(held(2)));
    bench.done(arrives(&bench, 1));
    assert!(bench.state.is_noted(shard(1), node(1), held(1)), "as an older release judges");
    bench.done(raise(Level::FOURTH));
    bench.done(pace());
    assert!(!bench.state.is_noted(shard(1), node(1), held(1)));
    bench.done(note(held(1)));
    assert!(bench.state.is_noted(shard(1), node(1), held(1)), "once");
}

/// Returns a cluster whose slot 7 is migrating from shard 1 to shard 2.
fn half_moved() -> Fixture {
    let mut bench = cluster();
    bench.done(marks(4, Some(OpenDirection::Importing { from: node(1) })));
    bench.done(marks(1, Some(OpenDirection::Migrating { to: node(4) })));
    bench
}

fn marks(primary: u8, side: Option<OpenDirection>) -> Operation {
    asks(primary, ClusterRequest::Open { slot: slot(7), side })
}

fn marks_of(bench: &Fixture) -> Vec<(ShardId, Mark)> {
    bench.state.topology().marks_of(slot(7)).collect()
}

#[test]
fn target_is_emptying_from_when_the_owner_closes_the_slot_until_it_resumes_the_move() {
    let mut bench = half_moved();
    let migrating = marks_of(&bench);
    bench.done(marks(1, None));
    bench.done(marks(4, Some(OpenDirection::Importing { from: node(1) })));
    assert_eq!(marks_of(&bench), [(shard(2), Mark::Emptying { to: shard(1) })]);
    bench.done(marks(1, Some(OpenDirection::Migrating { to: node(4) })));
    assert_eq!(marks_of(&bench), migrating);
}

#[test]
fn former_owner_is_emptying_after_a_claim_only_if_the_slot_was_open() {
    for (mut bench, expected) in
        [(half_moved(), vec![(shard(1), Mark::Emptying { to: shard(2) })]), (cluster(), vec![])]
    {
        let (target, slots) = (Some(shard(2)), vec![range(7, 7)]);
        let request = MigrationRequest {
            source: shard(1),
            target,
            slots,
            way: MigrationKind::Left,
            forbids_eviction: false,
        };
        bench.done(Operation::BeginMigration { request, why: "claimed".into() });
        let end = arrives(&bench, 1);
        bench.done(end);
        assert_eq!(marks_of(&bench), expected);
    }
}

#[test]
fn closing_a_slot_at_its_owner_awaits_the_keys_of_a_failed_target() {
    let mut bench = half_moved();
    bench.done(Operation::Dead { node: node(4), token: bench.incarnation(4).token });
    bench.done(marks(1, None));
    assert_eq!(marks_of(&bench), [(shard(2), Mark::Emptying { to: shard(1) })]);
}

#[test]
fn only_the_primary_of_the_present_epoch_raises_a_floor() {
    let mut bench = cluster();
    for batch in [9, 5] {
        bench.done(asks(1, ClusterRequest::RaiseFloor(floor(batch))));
    }
    let why = bench.refused(asks(2, ClusterRequest::RaiseFloor(floor(20))));
    assert!(matches!(why, Rejection::NotPrimary { .. }), "{why}");
    let why =
        bench.refused(asks(1, ClusterRequest::RaiseFloor(Position { epoch: ShardEpoch(2), ..floor(20) })));
    assert!(matches!(why, Rejection::StaleEpoch { .. }), "{why}");
    assert_eq!(bench.state.topology().shards[&shard(1)].floor, Some(floor(9)));
}
