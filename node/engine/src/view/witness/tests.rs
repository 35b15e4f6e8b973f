//! Tests of a witness's promises and reports, in virtual time.

use super::*;
use crate::view::samples::{change, cluster, incarnation, node, shard};
use capstan_proto::topology::Row;
use capstan_proto::witness::{Witness, WitnessSet, WitnessStatus};

const GROUP: GroupId = GroupId([7; 16]);

pub(super) fn ms(ms: u64) -> BootInstant {
    BootInstant(ms * 1_000_000)
}

pub(super) fn member(byte: u8) -> Member {
    Member { node: node(byte), incarnation: incarnation(byte) }
}

/// Commits a new witness set of shard 1.
pub(super) fn commit(copy: &mut Topology, witnesses: Option<Vec<Member>>, stage: FenceStage) {
    let row = copy.shards[&shard(1)].clone();
    let witness =
        |Member { node, incarnation }| Witness { node, incarnation, status: WitnessStatus::Running };
    let witnesses = witnesses.map(|members| members.into_iter().map(witness).collect());
    let witness_set = WitnessSet { revision: row.witness_set.revision + 1, witnesses, stage };
    copy.set(Row::Shard(ShardRow { witness_set, ..row }));
    copy.version.index += 1;
}

fn request() -> PromiseRequest {
    let primary_role = PrimaryRole { shard: shard(1), epoch: ShardEpoch(1) };
    PromiseRequest { group: GROUP, primary_role, primary: member(1), witness: member(4) }
}

/// Node 4, a replica of shard 1, and its copy of the cluster state.
struct Scene {
    state: WitnessState,
    copy: Topology,
}

impl Scene {
    fn new(rules: Rules) -> Self {
        let mut copy = cluster();
        copy.group = Some(GROUP);
        Self { state: WitnessState::new(member(4), rules), copy }
    }

    fn list(&mut self, byte: u8, stage: FenceStage, at: u64) {
        let before = self.copy.clone();
        commit(&mut self.copy, Some(vec![member(byte)]), stage);
        self.state.follow(&self.copy, &before, ms(at));
    }

    fn promises(&mut self, at: u64) -> bool {
        self.state.answer(&request(), &self.copy, ms(at))
    }

    /// Returns `silent` and `stopped` of the only report.
    fn report(&self, at: u64) -> Option<(bool, bool)> {
        self.state.reports(ms(at)).next().map(|report| (report.silent, report.stopped))
    }
}

#[test]
fn a_witness_promises_only_to_the_living_primary_that_its_copy_shows() {
    let mut scene = Scene::new(Rules::ALL);
    let other = |byte| Member { incarnation: incarnation(9), ..member(byte) };
    for wrong in [
        PromiseRequest { group: GroupId([8; 16]), ..request() },
        PromiseRequest {
            primary_role: PrimaryRole { epoch: ShardEpoch(2), ..request().primary_role },
            ..request()
        },
        PromiseRequest {
            primary_role: PrimaryRole { shard: shard(2), ..request().primary_role },
            ..request()
        },
        PromiseRequest { primary: member(2), ..request() },
        PromiseRequest { primary: other(1), ..request() },
        PromiseRequest { witness: other(4), ..request() },
    ] {
        assert!(!scene.state.answer(&wrong, &scene.copy, ms(0)), "{wrong:?}");
    }
    assert!(scene.state.promised.is_empty() && scene.promises(0));
    change(&mut scene.copy, 1, |row| row.dead = true);
    assert!(!scene.promises(1));
}

#[test]
fn a_witness_stops_once_its_last_promise_has_expired_even_one_from_before_it_was_listed() {
    let mut scene = Scene::new(Rules::ALL);
    assert!(scene.promises(100));
    assert_eq!(scene.report(100), None);
    let unfenced = scene.copy.clone();
    scene.list(4, FenceStage::Fenced, 200);
    assert!(!scene.promises(300));
    assert!(!scene.state.answer(&request(), &unfenced, ms(300)), "the copy never goes back");
    assert_eq!(scene.state.next_change(ms(300)), Some(ms(1300)));
    assert_eq!([1299, 1300].map(|at| scene.report(at)), [Some((false, false)), Some((true, true))]);
    scene.list(4, FenceStage::Open, 1400);
    assert!(scene.promises(1400));
    assert_eq!(scene.report(1400), Some((false, false)));
    scene.list(2, FenceStage::Fenced, 1500);
    assert_eq!(scene.report(9000), None);
}

#[cfg(debug_assertions)]
#[test]
fn a_witness_stops_before_its_promise_has_expired_only_without_the_rule() {
    let mut scene = Scene::new(Rules::ALL.without(Rule::ReportAfterPromise));
    assert!(scene.promises(100));
    scene.list(4, FenceStage::Fenced, 200);
    assert_eq!(scene.report(200), Some((false, true)));
}

#[test]
fn silence_counts_from_the_listing_or_the_last_request_and_not_during_a_suspension() {
    let mut scene = Scene::new(Rules::ALL);
    scene.list(4, FenceStage::Open, 5000);
    assert_eq!([5999, 6000].map(|at| scene.report(at)), [Some((false, false)), Some((true, false))]);
    assert!(scene.promises(6000));
    [6000, 6200, 6400, 9400].into_iter().for_each(|at| scene.state.note_running(ms(at)));
    assert_eq!([9999, 10_000].map(|at| scene.report(at)), [Some((false, false)), Some((true, false))]);
}
