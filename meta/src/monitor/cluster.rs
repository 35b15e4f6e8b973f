//! A meta server's metrics of the cluster, from the cluster state and the nodes' heartbeats. It does no I/O.
//!
//! Failover counts come from shard epochs and their times from the history, so all servers agree, even after
//! a restart.

use super::promises;
use super::service::{Lease, NodeEvidence, Service};
use crate::state::State;
use capstan_io::metrics::Page;
use capstan_proto::copy_state::{CopyReport, CopyState};
use capstan_proto::event::Kind;
use capstan_proto::ids::{NodeId, ShardEpoch};
use capstan_proto::refusal::{Refusal, Refusals};
use capstan_proto::rpc::v1;
use capstan_proto::timing::UNREACHABLE_AFTER_MS;
use capstan_proto::topology::{NodeRow, ShardRow, SlotRun, Topology};
use capstan_proto::witness::Witness;
use std::collections::BTreeMap;
use std::time::Duration;

/// Adds the metrics about past failovers and migrations, which every server reports.
pub(super) fn history(page: &mut Page, state: &State) {
    page.counters(
        "capstan_failovers_total",
        "Promotions in a shard since it was created, including those of a restarted primary",
        ["shard"],
        state.topology().shards.values().map(|shard| (label(shard), shard.epoch.0.saturating_sub(1))),
    );
    let [mut planned, mut unplanned, mut lossy, mut undone] = [Duration::ZERO; 4];
    for event in state.history().iter() {
        let (facts, time) = (event.facts(), Duration::from_millis(event.time.0));
        match facts.kind {
            Kind::Promoted if facts.is_handover => planned = time,
            Kind::Promoted => unplanned = time,
            Kind::MigrationAborted => undone = time,
            _ => {}
        }
        if facts.is_lossy {
            lossy = time;
        }
    }
    page.gauges(
        "capstan_last_failover_timestamp_seconds",
        "Unix time of the last planned, unplanned and lossy failover in the history; 0 if it has none",
        ["kind"],
        [
            (["planned".to_owned()], planned),
            (["unplanned".to_owned()], unplanned),
            (["lossy".to_owned()], lossy),
        ],
    );
    page.gauge(
        "capstan_last_undone_migration_timestamp_seconds",
        "Unix time of the last cancelled or failed slot migration in the history; 0 if it has none",
        undone,
    );
}

/// Adds the record of backups, which every server reports.
pub(super) fn backups(page: &mut Page, topology: &Topology) {
    let backups = topology.backups();
    page.gauge(
        "capstan_last_backup_timestamp_seconds",
        "Unix time of the last good backup with keys; 0 if none is recorded",
        Duration::from_millis(backups.last.map_or(0, |time| time.0)),
    );
    page.gauge(
        "capstan_backup_deadline_timestamp_seconds",
        "Unix time after which a scheduled backup is overdue; 0 without a schedule",
        Duration::from_millis(backups.deadline.map_or(0, |time| time.0)),
    );
}

fn label(shard: &ShardRow) -> [String; 1] {
    [shard.number.to_string()]
}

fn slots(runs: &[SlotRun]) -> u32 {
    runs.iter().map(|run| u32::from(run.last.number() - run.first.number()) + 1).sum()
}

/// Adds the metrics that only the leader reports, because they need heartbeats or must appear once per group.
pub(super) fn collect(page: &mut Page, topology: &Topology, reports: &[v1::NodeReport]) {
    let by_node = reports.iter().filter_map(|report| Some((NodeId::from_slice(&report.node).ok()?, report)));
    let cluster = Cluster { topology, reports: by_node.collect() };
    cluster.shards(page);
    cluster.refusals(page);
    cluster.witnesses(page);
    cluster.nodes(page);
    cluster.migrations(page);
}

struct Cluster<'a> {
    topology: &'a Topology,
    reports: BTreeMap<NodeId, &'a v1::NodeReport>,
}

impl Cluster<'_> {
    /// Returns the node's last heartbeat, or `None` if the node is down.
    fn heartbeat(&self, node: &NodeRow) -> Option<&v1::HeartbeatRequest> {
        let report =
            self.reports.get(&node.id).filter(|it| !node.dead && it.heartbeat_age_ms < UNREACHABLE_AFTER_MS);
        report?.last.as_ref()
    }

    fn is_served(&self, shard: &ShardRow) -> bool {
        let is_alive = self.topology.nodes.get(&shard.primary).is_some_and(|primary| !primary.dead);
        is_alive && self.reports.get(&shard.primary).is_some_and(|report| report.lease_left_ms > 0)
    }

    fn may_be_serving(&self, shard: &ShardRow) -> bool {
        let report_of = |witness: &Witness| {
            let node =
                self.topology.nodes.get(&witness.node).filter(|it| it.incarnation == witness.incarnation)?;
            promises::report_about(shard, &self.heartbeat(node)?.witnessed)
        };
        !self.is_served(shard) && promises::may_serve(self.topology, shard, report_of)
    }

    fn replicas_in_sync(&self, shard: &ShardRow) -> usize {
        let is_in_sync = |node: &NodeRow, last: &v1::HeartbeatRequest| {
            let synced_with =
                (last.whole_of == shard.id.0[..]).then_some((shard.id, ShardEpoch(last.whole_epoch)));
            let report =
                CopyReport::new(synced_with, &last.health.clone().unwrap_or_default(), last.disk.as_ref());
            CopyState::of(self.topology, node, Some(report)).is_in_sync()
        };
        let replicas = shard.replicas.iter().filter_map(|id| self.topology.nodes.get(id));
        let is_member = |node: &&NodeRow| {
            !self.topology.is_strict(shard)
                || shard.safety.in_sync.incarnation_of(node.id) == Some(node.incarnation)
        };
        replicas
            .filter(is_member)
            .filter(|node| self.heartbeat(node).is_some_and(|last| is_in_sync(node, last)))
            .count()
    }

    fn shards(&self, page: &mut Page) {
        let shards = || self.topology.shards.values();
        let owned: Vec<_> = shards().map(|shard| (shard, slots(&self.topology.runs_of(shard.id)))).collect();
        let served: u32 =
            owned.iter().filter(|(shard, _)| self.is_served(shard)).map(|(_, slots)| slots).sum();
        page.gauge("capstan_meta_slots_served", "Slots whose primary holds a grant; leader only", served);
        page.gauges(
            "capstan_meta_shard_slots",
            "Slots that a shard owns; leader only",
            ["shard"],
            owned.iter().map(|(shard, slots)| (label(shard), *slots)),
        );
        page.gauges(
            "capstan_meta_shard_served",
            "1 if a shard's primary holds a grant; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), self.is_served(shard))),
        );
        page.gauges(
            "capstan_meta_shard_replicas",
            "Number of replicas in a shard; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), shard.replicas.len())),
        );
        page.gauges(
            "capstan_meta_shard_replicas_in_sync",
            "Replicas that are up and have a complete copy from the current primary; in strict mode, members of the in-sync set; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), self.replicas_in_sync(shard))),
        );
        page.gauges(
            "capstan_meta_shard_replicas_required",
            "In-sync replicas that a shard needs to accept writes: min-in-sync in strict mode, otherwise 0; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), self.topology.min_in_sync(shard))),
        );
    }

    fn refusals(&self, page: &mut Page) {
        let lease_of = |shard: &ShardRow| match self.is_served(shard) {
            true => Lease::Grant,
            false if self.may_be_serving(shard) => Lease::InDoubt,
            false => Lease::None,
        };
        let evidence_of = |node: &NodeRow| {
            let beat =
                self.heartbeat(node).filter(|beat| beat.incarnation == Some((&node.incarnation).into()));
            NodeEvidence {
                refusals: beat.and_then(|beat| beat.health.as_ref()?.refusals).map(Refusals::from_wire),
                disk: beat.and_then(|beat| beat.disk.as_ref()),
            }
        };
        let service = Service::judge(self.topology, lease_of, evidence_of);
        let sample =
            |it: Refusal| ([it.error().to_owned(), it.name().to_owned()], service.refusing(it).count());
        page.gauges(
            "capstan_meta_shards_refusing",
            "Shards whose primary refuses clients for this reason; leader only",
            ["error", "reason"],
            Refusal::ALL.map(sample),
        );
    }

    fn witnesses(&self, page: &mut Page) {
        let shards = || self.topology.shards.values();
        page.gauges(
            "capstan_meta_shard_may_be_serving",
            "1 if a shard's primary has no grant, but may be serving on promises; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), self.may_be_serving(shard))),
        );
        page.gauges(
            "capstan_meta_shard_fenced",
            "1 if a shard is fenced, and no witness has confirmed that yet; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), promises::awaits_witness(self.topology, shard))),
        );
        let lacks = |shard| self.topology.uses_witnesses() && !promises::has_witnesses(self.topology, shard);
        page.gauges(
            "capstan_meta_shard_witnesses_missing",
            "1 if the cluster uses witnesses, but a shard would stop without the meta group; leader only",
            ["shard"],
            shards().map(|shard| (label(shard), lacks(shard))),
        );
    }

    fn nodes(&self, page: &mut Page) {
        let labels = |node: &NodeRow| {
            let (host, port) = (node.machine(), node.addresses.port);
            let address =
                if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            [address, node.id.to_string()]
        };
        page.gauges(
            "capstan_meta_node_up",
            "1 if a data node has sent a heartbeat in the last 3 s; leader only",
            ["address", "id"],
            self.topology.nodes.values().map(|node| (labels(node), self.heartbeat(node).is_some())),
        );
        let beats = || self.topology.nodes.values().filter_map(|node| self.heartbeat(node));
        let aside: u64 = beats().filter_map(|beat| beat.set_aside.as_ref()).map(|aside| aside.bytes).sum();
        page.gauge("capstan_meta_set_aside_bytes", "Data that the nodes have set aside; leader only", aside);
        let keys: u64 = beats().filter_map(|beat| beat.unexplained.as_ref()).map(|found| found.keys).sum();
        page.gauge(
            "capstan_meta_unexplained_keys",
            "Keys that nodes hold in slots owned by another shard; leader only",
            keys,
        );
    }

    fn migrations(&self, page: &mut Page) {
        let migrations = &self.topology.migrations;
        page.gauge("capstan_migrations", "Running or queued slot migrations; leader only", migrations.len());
        let moving: u32 = migrations.values().flat_map(|it| &it.slots).map(|range| range.count()).sum();
        page.gauge("capstan_migration_slots", "Slots in running or queued migrations; leader only", moving);
        let beats = self.topology.nodes.values().filter_map(|node| self.heartbeat(node));
        let copies: Vec<&v1::TakenIn> = beats.flat_map(|beat| &beat.taken_in).collect();
        let sum = |of: fn(&v1::TakenIn) -> u64| copies.iter().map(|copy| of(copy)).sum::<u64>();
        let help = "Keys copied so far by the running migrations; leader only";
        page.gauge("capstan_migration_copied_keys", help, sum(|copy| copy.keys));
        let help = "Estimated total number of keys that the running migrations will copy; leader only";
        page.gauge("capstan_migration_expected_keys", help, sum(|copy| copy.keys_expected));
        let help = "MIGRATING and IMPORTING marks on slots open for key-by-key migration; leader only";
        page.gauge("capstan_meta_open_slots", help, self.topology.open.len());
    }
}
