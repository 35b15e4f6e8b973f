//! The fixture for the planner's tests: one shard and its nodes.

use super::migrations::MigrationTimes;
use super::{Decision, LastHeartbeat, PositionQuery, Promotion, View, plan};
use crate::state::Operation;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{
    AttemptId, BatchNumber, ConfigEpoch, Incarnation, NodeId, Position, ShardEpoch, ShardId, SpawnToken,
};
use capstan_proto::migration::MigrationId;
use capstan_proto::rules::Rules;
use capstan_proto::topology::{Addresses, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, Topology};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const PRIMARY: NodeId = NodeId([1; 20]);
pub(crate) const REPLICA: NodeId = NodeId([2; 20]);
pub(crate) const OTHER: NodeId = NodeId([3; 20]);
pub(crate) const SHARD: ShardId = ShardId([9; 20]);

pub(crate) fn nth_incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, token: SpawnToken([counter as u8; 16]) }
}

pub(crate) fn at(epoch: u64, batch: u64) -> Position {
    Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
}

/// A shard in epoch 4 with a primary and in-sync replicas. All are in their first incarnation and have sent
/// no heartbeat yet.
pub(crate) struct Scene {
    pub(crate) topology: Topology,
    pub(crate) acknowledged: crate::state::AcknowledgedPositions,
    pub(crate) heartbeats: BTreeMap<NodeId, LastHeartbeat>,
    pub(crate) skipped_shards: BTreeSet<ShardId>,
    pub(crate) lease_expired: BTreeSet<ShardId>,
    pub(crate) newly_promoted: BTreeSet<ShardId>,
    pub(crate) asked: BTreeMap<ShardId, PositionQuery>,
    pub(crate) attempts: BTreeMap<ShardId, (AttemptId, BootInstant)>,
    pub(crate) migrations: BTreeMap<MigrationId, MigrationTimes>,
    pub(crate) now: BootInstant,
    pub(crate) rules: Rules,
    beats: u64,
}

impl Scene {
    pub(crate) fn new(replicas: &[NodeId]) -> Self {
        let mut topology = Topology::default();
        for id in replicas.iter().copied().chain([PRIMARY]) {
            topology.set(Row::Node(NodeRow {
                id,
                incarnation: nth_incarnation(1),
                place: ProcessPlace::default(),
                addresses: Addresses::default(),
                shard: Some(SHARD),
                dead: false,
                whole: true,
                software: String::new(),
                holding: Default::default(),
                reach: Default::default(),
            }));
        }
        topology.set(Row::Shard(ShardRow {
            id: SHARD,
            number: 1,
            primary: PRIMARY,
            incarnation: nth_incarnation(1),
            epoch: ShardEpoch(4),
            config_epoch: ConfigEpoch(4),
            replicas: replicas.to_vec(),
            phase: ShardPhase::Steady,
            last_attempt: AttemptId(7),
            floor: None,
            safety: Default::default(),
            witness_set: Default::default(),
        }));
        Self {
            topology,
            heartbeats: BTreeMap::new(),
            skipped_shards: BTreeSet::new(),
            lease_expired: BTreeSet::new(),
            newly_promoted: BTreeSet::new(),
            asked: BTreeMap::new(),
            attempts: BTreeMap::new(),
            migrations: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            now: BootInstant(60_000_000_000),
            rules: Rules::ALL,
            beats: 0,
        }
    }

    pub(crate) fn node(&mut self, id: NodeId) -> &mut NodeRow {
        self.topology.nodes.get_mut(&id).expect("in the scene")
    }

    pub(crate) fn shard(&mut self) -> &mut ShardRow {
        self.topology.shards.get_mut(&SHARD).expect("in the scene")
    }

    /// Delivers a heartbeat from the current incarnation of `id`, in which an in-sync replica follows its
    /// primary. The caller can fill in the other fields.
    pub(crate) fn heartbeat(&mut self, id: NodeId) -> &mut LastHeartbeat {
        self.beats += 1;
        let row = &self.topology.nodes[&id];
        let leads = self.topology.led_by(id).filter(|shard| shard.incarnation == row.incarnation);
        let follows = row.whole && leads.is_none();
        let shard = &self.topology.shards[&SHARD];
        let heartbeat = LastHeartbeat {
            number: self.beats,
            addresses: row.addresses.clone(),
            claim: leads.map(|shard| (shard.id, shard.epoch)),
            synced_with: follows.then_some((shard.id, shard.epoch)),
            reached: self.heartbeats.get(&id).and_then(|heartbeat| heartbeat.reached),
            ..LastHeartbeat::empty(row.incarnation, self.now)
        };
        self.heartbeats.insert(id, heartbeat);
        self.heartbeats.get_mut(&id).expect("just put in")
    }

    pub(crate) fn advance(&mut self, ms: u64) {
        self.now = self.now.after(Duration::from_millis(ms));
    }

    pub(crate) fn view(&self) -> View<'_> {
        View {
            topology: &self.topology,
            acknowledged: &self.acknowledged,
            heartbeats: &self.heartbeats,
            skipped_shards: &self.skipped_shards,
            lease_expired: &self.lease_expired,
            newly_promoted: &self.newly_promoted,
            asked: &self.asked,
            attempts: &self.attempts,
            migrations: &self.migrations,
            now: self.now,
            rules: self.rules,
        }
    }

    pub(crate) fn plan(&self) -> Vec<Decision> {
        plan(&self.view())
    }

    /// Asserts that the only decision is `Ask`, records it as the controller would, and returns the
    /// candidates.
    pub(crate) fn ask(&mut self) -> Vec<NodeId> {
        let decisions = self.plan();
        let [Decision::QueryPositions { old, candidates, .. }] = &decisions[..] else {
            panic!("{decisions:?}")
        };
        self.asked.insert(old.shard, PositionQuery { old: *old, at: self.now, after: self.beats });
        candidates.clone()
    }

    /// Asserts that the only decision is a promotion, and returns it.
    pub(crate) fn promotion(&self) -> Promotion {
        let mut decisions = self.plan();
        match (decisions.pop(), decisions.len()) {
            (Some(Decision::Promote(promotion)), 0) => {
                assert_sentences_state_observations(&promotion);
                *promotion
            }
            (last, _) => panic!("{decisions:?} and {last:?}"),
        }
    }

    /// Asserts that the only decision begins or ends an attempt, and returns its command.
    pub(crate) fn attempt(&self) -> Operation {
        let mut decisions = self.plan();
        match (decisions.pop(), decisions.len()) {
            (Some(Decision::PlannedFailover { operation, .. }), 0) => operation,
            (last, _) => panic!("{decisions:?} and {last:?}"),
        }
    }
}

/// Asserts that a promotion has the same facts below feature level 10, where only its sentences are written.
fn assert_sentences_state_observations(Promotion { why, evidence, observed, .. }: &Promotion) {
    use capstan_proto::event::{Kind, legacy};
    let sentences = legacy::Sentences { what: "", why, evidence, time: capstan_proto::env::UnixMs(0) };
    let read = legacy::with_observations(Kind::Promoted.into(), sentences);
    assert_eq!(
        (read.is_lossy, read.heartbeat_age_ms),
        (observed.is_lossy, observed.heartbeat_age_ms),
        "{why}; {evidence}"
    );
    assert_eq!(legacy::has_keys_of_unknown_age(why), observed.has_keys_of_unknown_age, "{why}");
}
