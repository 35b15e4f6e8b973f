//! Tests of a primary's choice of witnesses, against a meta group that commits every proposal.

use super::tests::{commit, member, ms};
use super::*;
use crate::view::lease::{Grant, NodeLease, StreamNumber, UsersStamp};
use crate::view::samples::{change, cluster, incarnation, node, node_row, set, shard};
use capstan_proto::level::Level;
use capstan_proto::settings::SERVE_WITHOUT_META;
use capstan_proto::topology::Row;

const PRIMARY_ROLE: PrimaryRole = PrimaryRole { shard: ShardId([0xa1; 20]), epoch: ShardEpoch(1) };

/// Node 1, the primary of shard 1, whose replica is node 4. Node 2 is another primary, and node 5 a spare.
struct Scene {
    topology: Topology,
    lease: NodeLease,
    choice: WitnessChoice,
    now_ms: u64,
    has_meta: bool,
}

impl Scene {
    fn new() -> Self {
        let mut topology = cluster();
        topology.level = Level::SEVENTH;
        let mut lease = NodeLease::new(node(1), incarnation(1), Rules::ALL);
        lease.reach(Version::default(), Some(PRIMARY_ROLE));
        Self { topology, lease, choice: WitnessChoice::default(), now_ms: 0, has_meta: true }
    }

    /// Runs for `duration_ms` while only the nodes `answering` promise, and returns the committed list.
    fn run(&mut self, duration_ms: u64, answering: &[u8]) -> Option<Vec<u8>> {
        for _ in 0..duration_ms / 200 {
            self.now_ms += 200;
            let (now, row) = (ms(self.now_ms), &self.topology.shards[&shard(1)]);
            let sequence = self.lease.send(StreamNumber(1), now);
            let (node, incarnation, version) = (node(1), incarnation(1), Version::default());
            let grant = Grant { node, incarnation, primary_role: PRIMARY_ROLE, duration: PROMISE, version };
            self.lease.answered(StreamNumber(1), sequence, self.has_meta.then_some(grant), now);
            self.lease.follow_witnesses(PRIMARY_ROLE, &row.witness_set);
            if let Wanted::List(list) = self.choice.review(&self.topology, row, &self.lease, now)
                && self.lease.propose(list.clone(), now)
            {
                commit(&mut self.topology, list, FenceStage::Open);
            }
            let ask = self.lease.ask(now).expect("it asks");
            let answers = |it: &Member| {
                answering.contains(&it.node.0[0])
                    && self.topology.nodes[&it.node].incarnation == it.incarnation
            };
            for member in self.choice.asked().filter(answers) {
                self.lease.promised(member, ask, UsersStamp::default());
            }
        }
        let listed = self.topology.shards[&shard(1)].witness_set.witnesses.as_ref()?;
        Some(listed.iter().map(|witness| witness.node.0[0]).collect())
    }

    fn revision(&self) -> u64 {
        self.topology.shards[&shard(1)].witness_set.revision
    }
}

#[test]
fn a_replica_is_listed_at_once_and_replaced_by_a_borrowed_node_while_it_is_silent() {
    let mut scene = Scene::new();
    assert_eq!(scene.run(400, &[2, 4, 5]), Some(vec![4]));
    assert_eq!(scene.run(4800, &[2, 5]), Some(vec![4]));
    assert_eq!(scene.run(600, &[2, 5]), Some(vec![2]));
    let revision = scene.revision();
    assert_eq!((scene.run(60_000, &[2, 5]), scene.revision()), (Some(vec![2]), revision));
    assert_eq!(scene.run(600, &[2, 4, 5]), Some(vec![4]));
    assert_eq!(scene.choice.asked().collect::<Vec<_>>(), [member(4)]);
}

#[test]
fn the_new_incarnation_of_a_replica_is_listed_with_one_commit() {
    let mut scene = Scene::new();
    scene.run(400, &[2, 4]);
    change(&mut scene.topology, 4, |row| row.incarnation.counter += 1);
    assert_eq!((scene.run(400, &[2, 4]), scene.revision()), (Some(vec![4]), 2));
    let restarted = scene.topology.nodes[&node(4)].incarnation;
    assert!(scene.topology.shards[&shard(1)].witness_set.lists(node(4), restarted));
    change(&mut scene.topology, 4, |row| row.dead = true);
    assert_eq!((scene.run(400, &[2]), scene.revision()), (Some(vec![2]), 3));
}

#[test]
fn other_nodes_are_tried_in_turn_and_the_list_is_absent_if_none_answers() {
    let mut scene = Scene::new();
    assert_eq!(scene.run(2200, &[5]), Some(vec![5]));
    assert_eq!(scene.run(5400, &[]), None);
    assert_eq!(scene.run(10_000, &[]), None);
    assert_eq!(scene.run(3000, &[2]), Some(vec![2]));
}

#[test]
fn a_node_on_another_host_replaces_a_borrowed_one_on_the_same_host() {
    let mut scene = Scene::new();
    assert_eq!(scene.run(1000, &[2, 5]), Some(vec![2]));
    change(&mut scene.topology, 5, |row| row.addresses.ip = "10.0.0.2".into());
    assert_eq!(scene.run(6000, &[2, 5]), Some(vec![5]));
}

#[test]
fn silence_during_an_outage_of_the_meta_group_drops_no_witness() {
    let mut scene = Scene::new();
    scene.run(400, &[2, 4]);
    scene.has_meta = false;
    scene.run(20_000, &[2]);
    scene.has_meta = true;
    assert_eq!((scene.run(1000, &[2]), scene.revision()), (Some(vec![4]), 1));
}

#[test]
fn a_sole_node_has_the_empty_list_until_another_node_answers() {
    let mut scene = Scene::new();
    [2, 4, 5].into_iter().for_each(|byte| scene.topology.set(Row::NodeGone(node(byte))));
    assert_eq!(scene.run(200, &[]), Some(vec![]));
    scene.topology.set(Row::Node(node_row(5, None)));
    assert_eq!(scene.run(2000, &[]), Some(vec![]));
    assert_eq!(scene.run(400, &[5]), Some(vec![5]));
}

#[test]
fn the_list_is_absent_below_level_7_and_when_the_setting_is_off() {
    let mut scene = Scene::new();
    scene.topology.level = Level::SIXTH;
    assert_eq!((scene.run(2000, &[2, 4]), scene.choice.asked().count()), (None, 0));
    scene.topology.level = Level::SEVENTH;
    assert_eq!(scene.run(400, &[2, 4]), Some(vec![4]));
    set(&mut scene.topology, SERVE_WITHOUT_META, "no");
    assert_eq!((scene.run(400, &[2, 4]), scene.choice.asked().count()), (None, 0));
}
