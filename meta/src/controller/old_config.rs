//! Decides whether a primary can still serve with an old configuration: the settings, function libraries and
//! replicas from before a committed change (docs/internals/leases.md). It does no I/O.
//!
//! A grant names the version of the configuration, so only grants from before the change can be used without
//! it. Promises name no such version. They end with a confirmed fence, which is lifted only for a primary
//! that has the configuration.

use super::leader_state::LeaderState;
use crate::planner::Decision;
use crate::planner::witnesses::COUNTED_PROMISE;
use crate::state::{State, WitnessChange, WitnessStep};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::rpc::v1;
use capstan_proto::topology::{ShardRow, Topology};
use capstan_proto::witness::{FenceStage, Witness, WitnessStatus};
use std::time::Duration;

/// The age up to which a witness's report is a reason to fence.
const REPORT_AGE_MAX: Duration = COUNTED_PROMISE;

/// What lets a primary that lacks a change go on serving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OldLease {
    /// A grant from before the change.
    Grant,
    /// Promises, as far as the leader knows.
    Promises,
    /// Nothing at present, but its witnesses would promise again if it returned. A fence prevents that, and
    /// disturbs no client.
    LapsedPromises,
}

impl LeaderState {
    /// Returns the newest version that this incarnation has reported to this leader as in force. For a node
    /// of an older release, that is the version that it has confirmed.
    pub(super) fn in_force_on(&self, node: NodeId, incarnation: Incarnation) -> Version {
        let is_sender = |last: &&v1::HeartbeatRequest| last.incarnation == Some((&incarnation).into());
        let last = self.reports.get(&node).map(|report| &report.last).filter(is_sender);
        let version = last.and_then(|last| last.in_force.or(last.confirmed));
        version.and_then(|version| version.try_into().ok()).unwrap_or_default()
    }

    /// Returns what may let the primary of `shard` serve once its grants have expired.
    pub(super) fn promised_lease(&self, shard: &ShardRow, now: BootInstant) -> Option<OldLease> {
        let set = &shard.witness_set;
        if !set.may_serve() && self.lifts.get(&shard.id) != Some(&(shard.epoch, set.revision)) {
            return None;
        }
        let has_lapsed = |witness: &Witness| {
            let heartbeat = self.heartbeats.get(&witness.node).filter(|heartbeat| {
                heartbeat.incarnation == witness.incarnation
                    && now.since(heartbeat.received) <= REPORT_AGE_MAX
            });
            let mut reports = heartbeat.into_iter().flat_map(|heartbeat| &heartbeat.witnessed);
            witness.status == WitnessStatus::Exited
                || reports.any(|it| (it.shard, it.epoch) == (shard.id, shard.epoch) && it.silent)
        };
        let may_fence = set.stage == FenceStage::Open && set.listed().iter().any(has_lapsed);
        Some(if may_fence { OldLease::LapsedPromises } else { OldLease::Promises })
    }

    /// Removes from `decisions` each lift of a confirmed fence that would let a primary serve with an old
    /// configuration. A command may have reported success because of that fence.
    pub(super) fn keep_needed_fences(
        &mut self,
        state: &State,
        decisions: &mut Vec<Decision>,
        now: BootInstant,
    ) {
        let topology = state.topology();
        self.lifts.retain(|shard, _| topology.shards.contains_key(shard));
        decisions.retain(|decision| {
            let Decision::FenceStep { change, .. } = decision else { return true };
            let WitnessChange { shard, step: WitnessStep::Lift, .. } = change else { return true };
            let Some(shard) = topology.shards.get(shard) else { return true };
            self.admit_lift(topology, shard, state.config_version(shard.id), now)
        });
    }

    /// Returns whether the fence of `shard` may be lifted, and records the lift of a confirmed one. `config`
    /// is the version of the shard's configuration.
    fn admit_lift(
        &mut self,
        topology: &Topology,
        shard: &ShardRow,
        config: Version,
        now: BootInstant,
    ) -> bool {
        if shard.witness_set.stage != FenceStage::Confirmed {
            return true;
        }
        // With `cluster-serve-without-meta no`, the primary needs a grant to give up its witnesses.
        let is_admitted = self.in_force_on(shard.primary, shard.incarnation) >= config
            && (topology.uses_witnesses()
                || !self.table.granted_left(shard.primary, shard.epoch, now).is_zero());
        if is_admitted {
            self.lifts.insert(shard.id, (shard.epoch, shard.witness_set.revision));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::super::leader_state::Report;
    use super::*;
    use crate::lease::LeaseTable;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use capstan_proto::ids::{LeaderId, MetaId};
    use capstan_proto::level::Level;
    use capstan_proto::rules::Rules;
    use capstan_proto::settings::SERVE_WITHOUT_META;
    use capstan_proto::topology::Row;
    use capstan_proto::witness::WitnessReport;

    const fn version(index: u64) -> Version {
        Version { generation: 0, index }
    }

    /// Returns a shard whose replica is its witness, and a leader to which the primary has reported version
    /// 5.
    fn witnessed() -> (Scene, LeaderState) {
        let (mut scene, incarnation) = (Scene::new(&[REPLICA]), nth_incarnation(1));
        scene.topology.level = Level::SEVENTH;
        let witness = Witness { node: REPLICA, incarnation, status: WitnessStatus::Running };
        scene.shard().witness_set.witnesses = Some(vec![witness]);
        let id = LeaderId { term: 1, node: MetaId(1) };
        let mut leader = LeaderState::new(LeaseTable::new(id, BootInstant(0), Rules::ALL));
        let last = v1::HeartbeatRequest {
            incarnation: Some((&incarnation).into()),
            version: Some((&version(6)).into()),
            in_force: Some((&version(5)).into()),
            confirmed: Some((&version(4)).into()),
            ..Default::default()
        };
        leader.reports.insert(PRIMARY, Report { last, refused: String::new() });
        (scene, leader)
    }

    #[test]
    fn the_version_in_force_counts_for_its_incarnation_and_falls_back_to_the_confirmed_one() {
        let (_, mut leader) = witnessed();
        assert_eq!([1, 2].map(|counter| leader.in_force_on(PRIMARY, nth_incarnation(counter)).index), [5, 0]);
        leader.reports.get_mut(&PRIMARY).expect("it has reported").last.in_force = None;
        assert_eq!(leader.in_force_on(PRIMARY, nth_incarnation(1)), version(4));
    }

    #[test]
    fn only_a_primary_whose_promises_have_lapsed_is_to_be_fenced() {
        let (mut scene, mut leader) = witnessed();
        let (shard, now) = (scene.shard().clone(), scene.now);
        assert_eq!(leader.promised_lease(&shard, now), Some(OldLease::Promises));
        for (silent, lease) in [(false, OldLease::Promises), (true, OldLease::LapsedPromises)] {
            let report =
                WitnessReport { shard: SHARD, epoch: shard.epoch, revision: 0, silent, stopped: false };
            let mut heartbeat = scene.heartbeat(REPLICA).clone();
            heartbeat.witnessed = vec![report];
            leader.heartbeats.insert(REPLICA, heartbeat);
            assert_eq!(leader.promised_lease(&shard, now), Some(lease));
        }
        assert_eq!(leader.promised_lease(&shard, now.after(2 * REPORT_AGE_MAX)), Some(OldLease::Promises));
    }

    #[test]
    fn a_confirmed_fence_is_lifted_only_for_a_primary_that_has_the_configuration() {
        let (mut scene, mut leader) = witnessed();
        scene.shard().witness_set.stage = FenceStage::Confirmed;
        let (shard, now) = (scene.shard().clone(), scene.now);
        assert!(!leader.admit_lift(&scene.topology, &shard, version(6), now));
        assert_eq!(leader.promised_lease(&shard, now), None);

        assert!(leader.admit_lift(&scene.topology, &shard, version(5), now));
        assert_eq!(leader.promised_lease(&shard, now), Some(OldLease::Promises), "the lift may yet commit");

        scene.topology.set(Row::Setting { name: SERVE_WITHOUT_META.to_owned(), value: "no".to_owned() });
        assert!(!leader.admit_lift(&scene.topology, &shard, version(5), now), "it has no grant");
    }
}
