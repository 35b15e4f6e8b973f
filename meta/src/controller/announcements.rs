//! Announces a migration to the primaries of its source and target, and waits for the source to stop serving
//! the slot. `planner/migrations/announcements.rs` makes the decisions.
//!
//! `redis-cli --cluster reshard` waits for every commit of every slot. An announcement saves one commit for
//! each slot, which leaves three.
//!
//! Primaries report their pauses until a commit ends them. So any leader can withdraw an announcement whose
//! proposal never came, also one of an earlier leader.
//!
//! Replicas take no part. If either primary is replaced, the completion is rejected. If the quorum is lost
//! before the commit, the slot stays paused until the group is back; a timer could let the source accept a
//! key just before a late completion. A node accepts an announcement only under a grant, so a longer outage
//! pauses nothing new.
//!
//! Two of the three commits set the marks, and cannot be saved:
//!
//! * If IMPORTING set both marks, the source would send new keys to the target unasked. An operator who opens
//!   a slot only to read a stray key would leave clients' writes there.
//! * If IMPORTING stayed on the node, a failover would lose it, and the target's successor would neither
//!   serve the keys accepted after ASKING nor show their slot as open.
//! * If MIGRATING began the migration, the source would still serve the slot's shard channels, and after
//!   SETSLOT STABLE accept a key while the completion is on its way.
//!
//! Revisit the commits for the marks if tools learn to open many slots with one command.

use super::Controller;
use super::heartbeat::announcement_reports;
use super::leader_state::LeaderState;
use crate::planner::migrations::announcements::{AnnouncementReport, completion, to_announce, withdrawal};
use crate::state::{AnnouncementEnd, ClusterRequest, Operation};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{LeaderId, NodeId};
use capstan_proto::migration::{Migration, MigrationId};
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a request waits for the source's report before it takes two commits instead.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long after its own announcement a leader withdraws it. The request is normally committed by then.
const WITHDRAW_AFTER: Duration = Duration::from_millis(400);

impl Controller {
    /// Announces the migration that `request`, sent to `node`, would begin. Returns the command that
    /// completes it in the same log entry, with the leader id that decided so (rule `decision-names-leader`).
    /// Returns `None` if the request must be proposed alone.
    pub(crate) async fn announce(
        &self,
        node: NodeId,
        request: &ClusterRequest,
    ) -> Option<(LeaderId, AnnouncementEnd)> {
        let leader_id = self.raft.leads()?;
        let migration = self.send_announcement(leader_id, node, request)?;
        let report = tokio::time::timeout(REPORT_TIMEOUT, self.source_report(leader_id, &migration)).await;
        Some((leader_id, completion(self.raft.state().topology(), &report.ok()??)?))
    }

    /// Sends the announcement for `request`, unless its attempt number was announced for another request.
    fn send_announcement(
        &self,
        leader_id: LeaderId,
        node: NodeId,
        request: &ClusterRequest,
    ) -> Option<Migration> {
        let state = self.raft.state();
        let topology = state.topology();
        let migration = to_announce(topology, node, request)?;
        self.with_leader(leader_id, |leader, now| {
            let is_free = leader.ready && !leader.announced.contains_key(&migration.id);
            is_free.then(|| leader.announced.insert(migration.id, now.after(WITHDRAW_AFTER)))
        })??;
        let shards = [migration.id.source].into_iter().chain(migration.target);
        let primaries: BTreeSet<NodeId> =
            shards.filter_map(|shard| Some(topology.shards.get(&shard)?.primary)).collect();
        let announcement = v1::HeartbeatReply {
            ask: true,
            ttl_ms: topology.lease_ttl_ms(),
            version: Some((&topology.version).into()),
            announced: Some((&migration).into()),
            ..v1::HeartbeatReply::default()
        };
        self.streams.lock().ask(&primaries, &announcement);
        Some(migration)
    }

    /// Waits until the source's primary reports that it has stopped serving the slot of `migration`. Returns
    /// `None` if a commit uses the attempt number first.
    async fn source_report(&self, leader_id: LeaderId, migration: &Migration) -> Option<AnnouncementReport> {
        let (mut reported, mut changes) = (self.announcement_reported.subscribe(), self.raft.watch());
        loop {
            let primary = {
                let state = self.raft.state();
                let source = state.topology().shards.get(&migration.id.source);
                source.filter(|_| state.topology().is_next_attempt(migration.id))?.primary
            };
            let report = self.with_leader(leader_id, |leader, _| {
                let mut reports = announcement_reports(&leader.reports.get(&primary)?.last);
                reports.find(|report| report.migration == *migration && report.keys.is_some())
            })?;
            if report.is_some() {
                return report;
            }
            // Neither channel closes while the controller and its Raft handle exist.
            tokio::select! {
                biased;
                _ = reported.changed() => {}
                _ = changes.recv() => {}
            }
        }
    }
}

impl LeaderState {
    /// Returns a withdrawal for each announcement that still pauses clients, and that no request to this
    /// leader is about to end.
    pub(super) fn withdrawals(
        &mut self,
        topology: &Topology,
        now: BootInstant,
    ) -> BTreeMap<MigrationId, Operation> {
        self.announced.retain(|id, until| now < *until && topology.is_next_attempt(*id));
        let reports = self.reports.values().flat_map(|report| announcement_reports(&report.last));
        let abandoned = reports.filter(|report| !self.announced.contains_key(&report.migration.id));
        let withdrawals = abandoned.filter_map(|report| {
            Some((report.migration.id, Operation::EndAnnouncement(withdrawal(topology, &report)?)))
        });
        withdrawals.collect()
    }
}
