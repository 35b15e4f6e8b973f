//! Tests the plans of the four subcommands, as they are displayed, on in-memory cluster states.

use super::plan::{Loads, Plan};
use super::show::PlanReport;
use super::step::{Duplicates, Next, Step};
use super::{apply, declared, execute, keys, rebalance, remove, repair};
use crate::admin::admission::tests::loaded;
use crate::admin::fixtures::{SHARD, free, node, well};
use crate::admin::view::{Report, View};
use capstan_meta::planner::balance::equal_share;
use capstan_proto::autopilot::Mode;
use capstan_proto::balance::{Balance, Quantity};
use capstan_proto::ids::{AttemptId, NodeId, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, Row, ShardRow, SlotRun};
use std::sync::Arc;

fn id(port: u8) -> NodeId {
    NodeId([port; 20])
}

pub(super) fn shard(number: u8) -> ShardId {
    ShardId([number; 20])
}

pub(super) fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a slot")
}

/// Returns a cluster with shard 1 on h:1 and h:2 and shard 2 on h:3 and h:4, each with half of the slots. h:5
/// and h:6 are unassigned.
pub(super) fn cluster() -> View {
    let mut view = View::default();
    for port in 1..=6u8 {
        let its = (port <= 4).then(|| shard(port.div_ceil(2)));
        view.topology.set(Row::Node(NodeRow { shard: its, ..free(id(port), "h", port.into()) }));
        let whole_of = its.map(|shard| (shard, ShardEpoch(1)));
        view.reports.insert(id(port), Report { lease_left_ms: 4000, synced_with: whole_of, ..loaded(0) });
    }
    for n in 1..=2u8 {
        let (primary, replicas) = (id(n * 2 - 1), vec![id(n * 2)]);
        let like = well().topology.shards[&SHARD].clone();
        view.topology.set(Row::Shard(ShardRow { id: shard(n), number: n.into(), primary, replicas, ..like }));
        let half = equal_share(usize::from(n) - 1, 2).expect("slots");
        view.topology.set(Row::Slots(SlotRun { owner: Some(shard(n)), ..half }));
    }
    view
}

pub(super) fn descriptions(plan: Result<Plan<'_>, String>) -> Vec<String> {
    plan.map_or_else(
        |why| vec![why],
        |it| PlanReport::of(&it).steps.into_iter().map(|step| step.said).collect(),
    )
}

fn removed(view: &View, ports: &[u8]) -> Vec<String> {
    descriptions(remove::plan(view, &ports.iter().copied().map(id).collect()))
}

fn applied(view: &View, file: &str) -> Vec<String> {
    descriptions(declared::read(file, view).and_then(|declared| apply::plan(view, &declared, || shard(3))))
}

#[test]
fn removal_fails_over_a_primary_and_empties_a_removed_shard() {
    let view = cluster();
    assert_eq!(removed(&view, &[1]), ["h:2 becomes the primary of shard 1", "h:1 leaves shard 1"]);
    let emptied =
        ["8192 slots from shard 1 to shard 2: 0-8191", "shard 1 is removed, and h:1 h:2 become unassigned"];
    assert_eq!(removed(&view, &[1, 2]), emptied);
    assert!(removed(&view, &[1, 2, 3, 4])[0].starts_with("no serving shard"));
    assert!(removed(&view, &[5]).is_empty());
}

#[test]
fn last_copy_is_kept_even_if_the_primary_dies_after_planning() {
    let mut view = cluster();
    node(&mut view, id(1)).dead = true;
    for ports in [&[1][..], &[2], &[1, 2]] {
        assert!(removed(&view, ports)[0].starts_with("shard 1 is not being served"));
    }
    for step in [Step::Leave { node: id(2) }, Step::Replicate { node: id(2), shard: shard(2) }] {
        assert!(matches!(step.next(&view), Ok(Next::Await(_))));
    }
    assert!(Step::Dissolve { shard: shard(2) }.next(&view).is_err(), "it has slots");
}

#[test]
fn migrating_slots_are_awaited_and_not_planned_again() {
    let mut view = cluster();
    let id = MigrationId { source: shard(1), attempt: AttemptId(1) };
    let slots = vec![SlotRange { first: slot(0), last: slot(4095) }];
    view.topology.set(Row::Migration(Migration {
        id,
        target: Some(shard(2)),
        slots,
        way: MigrationKind::Copied,
        forbids_eviction: false,
    }));
    let plan = rebalance::plan(&view, &[("h:4".into(), 3000)], Loads::default(), 2.0).expect("a plan");
    assert!(matches!(plan.steps[0].next(&view), Ok(Next::Await(_))));
    assert_eq!(descriptions(Ok(plan)), ["4096 slots from shard 1 to shard 2: 0-4095 (in progress)"]);
}

#[test]
fn repair_reverts_an_unstarted_move_and_assigns_slots_by_key_count() {
    let mut view = cluster();
    view.topology.set(Row::Open {
        slot: slot(1),
        shard: shard(1),
        mark: Some(Mark::Migrating { to: shard(2) }),
    });
    view.topology.set(Row::Slots(SlotRun { first: slot(6), last: slot(8), owner: None }));
    let mut found: repair::KeyCounts = [1, 6, 8].map(|number| (slot(number), [].into())).into();
    found.insert(slot(7), [(shard(1), 1), (shard(2), 5)].into());
    let steps = [
        "3 slots from no shard to shard 2: 6-8",
        "slot 1 is closed at shard 1",
        "slot 7 is opened at shard 1",
        "1 key of slot 7 from shard 1 to shard 2",
        "slot 7 is closed at shard 1",
    ];
    assert_eq!(
        descriptions(Ok(repair::plan(&view, &found, &repair::OccupiedHomes::new(), Duplicates::Fail))),
        steps
    );
}

#[test]
fn repair_reverts_a_move_whose_target_has_no_node_left() {
    let mut view = cluster();
    view.topology.open.insert((slot(1), shard(1)), Mark::Migrating { to: shard(2) });
    view.topology.open.insert((slot(1), shard(2)), Mark::Importing { from: shard(1) });
    for port in 3..=6 {
        view.topology.drained.insert(id(port));
        node(&mut view, id(port)).dead = true;
    }
    let found: repair::KeyCounts = [(slot(1), [(shard(1), 1)].into())].into();
    let steps =
        descriptions(Ok(repair::plan(&view, &found, &repair::OccupiedHomes::new(), Duplicates::Fail)));
    assert_eq!(steps, ["slot 1 is closed at shard 1"]);
}

#[test]
fn no_key_is_dropped_at_a_shard_that_became_its_owner_after_planning() {
    let step = Step::Gather {
        slot: slot(1),
        from: shard(1),
        to: shard(2),
        keys: 1,
        duplicates: Duplicates::DropSource,
    };
    assert!(step.next(&cluster()).is_err());
}

#[test]
fn node_is_replaced_only_after_it_is_declared_lost() {
    let mut view = cluster();
    let repaired = |view: &View| {
        descriptions(Ok(repair::plan(
            view,
            &repair::KeyCounts::new(),
            &repair::OccupiedHomes::new(),
            Duplicates::Fail,
        )))
    };
    node(&mut view, id(2)).dead = true;
    assert!(repaired(&view).is_empty());
    view.topology.drained.insert(id(2));
    let steps =
        ["h:5 becomes a replica of shard 1", "h:2 leaves shard 1", "h:2 has exited, and is forgotten"];
    assert_eq!(repaired(&view), steps);
    node(&mut view, id(1)).dead = true;
    assert!(repaired(&view).is_empty());
    assert!(Step::PromoteEmpty { node: id(6), shard: shard(1) }.next(&view).is_err());
    view.topology.drained.insert(id(1));
    assert_eq!(
        repaired(&view)[..2],
        ["h:6 becomes the primary of shard 1, empty: its keys were declared lost", steps[0]]
    );
}

#[test]
fn applying_an_exported_file_changes_nothing() {
    let mut view = cluster();
    view.topology.set(Row::Setting { name: "cluster-node-timeout".into(), value: "4000".into() });
    view.topology.set(Row::Setting { name: "cluster-require-full-coverage".into(), value: "no".into() });
    assert_eq!(applied(&view, &declared::write(&view)), [""; 0]);
    view.topology.set(Row::Slots(SlotRun { first: slot(7), last: slot(9), owner: Some(shard(2)) }));
    assert_eq!(applied(&view, &declared::write(&view)), [""; 0]);
    let file = "[settings]\ncluster-require-full-coverage = false";
    assert_eq!(applied(&view, file), ["cluster-node-timeout: 4000 -> 5000"]);
}

#[test]
fn listed_setting_is_sent_if_it_equals_a_default_that_a_later_level_changes() {
    let view = cluster();
    let sent =
        |file| super::recheck::pin_changing_defaults(&view, &declared::read(file, &view).expect(file)).len();
    assert_eq!(sent("[settings]\ncluster-node-timeout = 5000"), 1);
    assert_eq!(sent("[settings]\nmin-in-sync = 1"), 0);
}

#[test]
fn new_replicas_sync_before_old_ones_are_removed() {
    let steps = [
        "h:5 becomes a replica of shard 1",
        "h:2 becomes the primary of shard 1",
        "8192 slots from shard 2 to shard 1: 8192-16383",
        "shard 2 is removed, and h:3 h:4 become unassigned",
        "h:4 becomes a replica of shard 1 instead of shard 2",
        "h:1 leaves shard 1",
    ];
    assert_eq!(applied(&cluster(), "[[shard]]\nnodes = ['h:5', 'h:2', 'h:4']"), steps);
}

#[test]
fn file_with_any_invalid_entry_is_refused() {
    for (file, why) in [
        ("", "neither"),
        ("[[shards]]", "'shards' is neither"),
        ("[settings]\nport = 1", "no setting 'port'"),
        ("[settings]\nmaxmemory = 1", "move it to [node-settings]"),
        ("[settings]\nhold-limit = 'long'", "cannot be 'long'"),
        ("[[shard]]", "must be a list"),
        ("[[shard]]\nnodes = ['h:9']", "no node 'h:9'"),
        ("[[shard]]\nnodes = ['h:1', ':1']", "named twice"),
        ("[[shard]]\nnodes = ['h:1']\nreplicas = 1", "'replicas' is not one of"),
        ("[[shard]]\nnodes = ['h:1']\nprimary = 'h:2'", "not one of its `nodes`"),
        ("[[shard]]\nnodes = ['h:1']\nweight = nan", "not a weight"),
        ("[[shard]]\nnodes = ['h:1']\nslots = '1-16383'", "given to no shard"),
    ] {
        let told = declared::read(file, &cluster()).expect_err(file);
        assert!(told.contains(why), "{file}: {told}");
    }
}

#[test]
fn only_synced_replica_stays_while_another_is_syncing() {
    let (mut view, leave) = (cluster(), Step::Leave { node: id(2) });
    assert!(matches!(leave.next(&view), Ok(Next::Propose(_))));
    view.topology.shards.get_mut(&shard(1)).expect("there").replicas.push(id(5));
    node(&mut view, id(5)).shard = Some(shard(1));
    node(&mut view, id(5)).whole = false;
    assert!(matches!(leave.next(&view), Ok(Next::Await(_))));
    assert_eq!(removed(&view, &[2, 5]), ["h:5 leaves shard 1", "h:2 leaves shard 1"]);
    node(&mut view, id(5)).whole = true;
    view.reports.entry(id(5)).or_default().synced_with = Some((shard(1), ShardEpoch(1)));
    assert!(matches!(leave.next(&view), Ok(Next::Propose(_))));
    node(&mut view, id(5)).holding.missed_writes = true;
    assert_eq!(leave.next(&view), Ok(Next::Await("h:5 is catching up".to_owned())));
    node(&mut view, id(2)).holding.missed_writes = true;
    assert!(matches!(leave.next(&view), Ok(Next::Propose(_))), "it could not take over either");
}

#[test]
fn moving_the_only_replica_of_a_shard_adds_a_note() {
    let (view, file) = (cluster(), "[[shard]]\nnodes = ['h:1', 'h:4']\n[[shard]]\nnodes = ['h:3', 'h:2']");
    let declared = declared::read(file, &view).expect("a file");
    let notes = apply::plan(&view, &declared, || shard(3)).expect("a plan").notes;
    assert!(matches!(&notes[..], [note] if note.starts_with("shard 2 has no replica")), "{notes:?}");
}

#[test]
fn keys_move_only_from_a_served_shard_to_their_slots_destination() {
    let mut view = cluster();
    let gather = Step::Gather {
        slot: slot(1),
        from: shard(1),
        to: shard(2),
        keys: 1,
        duplicates: Duplicates::Replace,
    };
    assert!(gather.next(&view).is_err(), "the move was taken back");
    view.topology.open.insert((slot(1), shard(1)), Mark::Migrating { to: shard(2) });
    assert!(matches!(gather.next(&view), Ok(Next::Send { .. })));
    node(&mut view, id(1)).dead = true;
    assert!(matches!(gather.next(&view), Ok(Next::Await(_))));
    view.topology.set(Row::Slots(SlotRun { first: slot(1), last: slot(1), owner: Some(shard(2)) }));
    assert!(gather.next(&view).is_err(), "they would replace what clients see");
}

#[test]
fn clamped_setting_and_colocated_copies_add_notes() {
    let mut view = cluster();
    node(&mut view, id(4)).addresses.ip = "i".into();
    let file = declared::write(&view).replace("[settings]", "[settings]\ncluster-node-timeout = 10");
    let declared = declared::read(&file, &view).expect("a file");
    let notes = [
        "10 is below the minimum of cluster-node-timeout: it is raised to 3000. A number without a unit counts \
         milliseconds: did you mean \"10s\"?",
        "h:1 and h:2 are on one host: losing it loses every copy of their shard",
    ];
    assert_eq!(apply::plan(&view, &declared, || shard(3)).expect("a plan").notes, notes);
}

#[test]
fn keys_away_from_their_owner_are_counted_again_before_a_slot_is_closed() {
    for (at, mark) in [(1, Mark::Migrating { to: shard(2) }), (2, Mark::Importing { from: shard(1) })] {
        let (mut view, close) = (cluster(), Step::Open { slot: slot(1), at: shard(at), from: None });
        assert_eq!(close.next(&view), Ok(Next::Done));
        view.topology.open.insert((slot(1), shard(at)), mark);
        assert!(matches!(close.next(&view), Ok(Next::Close { empty, .. }) if empty == id(3)));
        node(&mut view, id(3)).dead = true;
        assert!(matches!(close.next(&view), Ok(Next::Await(_))));
    }
}

#[test]
fn slot_loads_from_before_the_latest_move_are_rejected() {
    for (slots, agrees) in [(8191, false), (8192, true), (8193, false)] {
        let told = Slot::all().take(slots).map(|slot| (slot, 1)).collect();
        assert_eq!(keys::agrees(&cluster(), shard(1), &told), agrees, "{slots}");
    }
}

/// Returns the balances that `plan` records before and after its steps.
fn recorded(plan: Result<Plan<'_>, String>) -> [Option<Balance>; 2] {
    let plan = plan.expect("a plan");
    [plan.request_before, plan.request_after].map(|verb| {
        let Verb::Autopilot(change) = verb? else { return None };
        Balance::try_from(change.balance?).ok()
    })
}

fn by_slots(weights: &[(u8, u32)]) -> Option<Balance> {
    Some(Balance::new(Quantity::Slots, weights.iter().map(|(number, weight)| (shard(*number), *weight))))
}

#[test]
fn weight_0_is_recorded_before_the_moves_and_withdrawn_only_after_them() {
    let mut view = cluster();
    view.topology.level = Level::TENTH;
    let rebalanced =
        |view: &View, given: &[(String, u32)]| recorded(rebalance::plan(view, given, Loads::default(), 2.0));
    assert_eq!(rebalanced(&view, &[]), [None, None]);
    assert_eq!(rebalanced(&view, &[("2".into(), 0)]), [by_slots(&[(2, 0)]), by_slots(&[(2, 0)])]);
    view.topology.set(Row::Slots(SlotRun { first: slot(0), last: slot(16_383), owner: Some(shard(1)) }));
    Arc::make_mut(&mut view.topology.autopilot).balance.weights.insert(shard(2), 0);
    assert_eq!(rebalanced(&view, &[]), [None, by_slots(&[])]);
    assert_eq!(
        rebalanced(&view, &[("1".into(), 2000)]),
        [by_slots(&[(1, 2000), (2, 0)]), by_slots(&[(1, 2000)])]
    );
}

#[test]
fn below_level_10_emptying_a_shard_pauses_autopilot() {
    let mut view = cluster();
    view.topology.level = Level::NINTH;
    Arc::make_mut(&mut view.topology.autopilot).mode = Mode::On;
    for (weight, pauses) in [(0, true), (2000, false)] {
        let plan = rebalance::plan(&view, &[("2".into(), weight)], Loads::default(), 2.0).expect("a plan");
        let is_pause =
            matches!(&plan.request_before, Some(Verb::Autopilot(it)) if it.switch() == Switch::Pause);
        assert_eq!(
            (is_pause, plan.request_before.is_some(), plan.request_after.is_some()),
            (pauses, pauses, false)
        );
        assert!(plan.notes[0].starts_with("below feature level 10"), "{:?}", plan.notes);
    }
}

#[test]
fn file_records_its_balance_unless_it_lists_slots_that_stay() {
    let mut view = cluster();
    view.topology.level = Level::TENTH;
    let balance = |first: &str, second: &str| {
        let file = format!(
            "[[shard]]\nnodes = ['h:1', 'h:2']\n{first}\n[[shard]]\nnodes = ['h:3', 'h:4']\n{second}"
        );
        let declared = declared::read(&file, &view).expect("a file");
        let [_, after] = recorded(apply::plan(&view, &declared, || shard(3)));
        after
    };
    assert_eq!(balance("", ""), None);
    assert_eq!(balance("", "weight = 0"), by_slots(&[(2, 0)]));
    assert_eq!(balance("slots = '0-4095'", ""), by_slots(&[(1, 500), (2, 1500)]));
    assert_eq!(balance("slots = '0-8191'", ""), None);
}

#[test]
fn repair_gives_a_shard_of_weight_0_only_the_slots_whose_keys_it_has() {
    let mut view = cluster();
    view.topology.set(Row::Slots(SlotRun { first: slot(8192), last: slot(16_383), owner: None }));
    Arc::make_mut(&mut view.topology.autopilot).balance.weights.insert(shard(2), 0);
    let mut found: repair::KeyCounts = (8192..16_384).map(|number| (slot(number), [].into())).collect();
    assert_eq!(
        repair::plan(&view, &found, &repair::OccupiedHomes::new(), Duplicates::Fail).slot_count(shard(1)),
        16_384
    );
    found.insert(slot(9000), [(shard(2), 5)].into());
    let plan = repair::plan(&view, &found, &repair::OccupiedHomes::new(), Duplicates::Fail);
    assert_eq!((plan.slot_count(shard(1)), plan.owner(slot(9000))), (16_383, Some(shard(2))));
}

#[test]
fn plan_that_only_changes_the_balance_says_so() {
    let mut view = cluster();
    view.topology.level = Level::TENTH;
    let plan = rebalance::plan(&view, &[], Loads::default(), 2.0).expect("a plan");
    assert_eq!(execute::end_without_steps(&plan, false, "even"), "nothing to do: even");
    let autopilot = Arc::make_mut(&mut view.topology.autopilot);
    (autopilot.mode, autopilot.balance.by) = (Mode::On, Quantity::Load);
    let plan = rebalance::plan(&view, &[], Loads::default(), 2.0).expect("a plan");
    assert_eq!(
        plan.notes,
        ["autopilot will keep equal numbers of slots. Until now it has kept a balance by load"]
    );
    let end = "done: no slot was moved, but the balance was changed to equal numbers of slots";
    assert_eq!(execute::end_without_steps(&plan, false, "even"), end);
    assert_eq!(execute::end_without_steps(&plan, true, "even"), "nothing was done");
}
