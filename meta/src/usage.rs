//! The usage reports that data nodes have sent to this server, for the console and `capstan top`.
//!
//! The reports are only for display, and must neither delay a heartbeat nor enter the Raft log. So they are
//! kept in memory only, behind a lock that no heartbeat takes, and decide nothing. This module does no I/O.
//!
//! Meta servers open no connection to data nodes. Each node therefore reports to the server that it watches,
//! and a reader takes the newest report from all servers. So charts outlast a dead node, a change of leader
//! and a lost quorum. A server holds up to 50 KiB for each node, including the arguments of slow commands.
//!
//! Figures in heartbeats would grow the one message that must be quick, and be lost with the leader. The
//! nodes' metrics ports are optional, may be unreachable, and have no past figures or slow log. Nodes report
//! even while nobody reads, or there would be no chart of the minutes before a node died.

use capstan_proto::access::Role;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use capstan_proto::usage::{
    DETAILED_NODES_MAX, HOT_SLOTS_MAX, RECENT_SAMPLES, REPORTED_INDEXES_MAX, REPORTED_SETTINGS_MAX,
    SAMPLE_INTERVAL, SAMPLES_MAX, SETTING_BYTES_MAX, SLOT_RANGES, SLOW_ARGS_MAX, SLOW_COMMANDS_MAX,
    SLOW_TEXT_BYTES_MAX,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between a node's reports while they are being read. Otherwise it is [`SAMPLE_INTERVAL`].
const WATCHED_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval for each node of the cluster, which limits the group to 200 reports a second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(5);
/// Reports count as being read for this long after a read.
const WATCHED_FOR: Duration = Duration::from_secs(30);
/// A node's last report is dropped at this age.
const KEPT_FOR: Duration = SAMPLE_INTERVAL.saturating_mul(SAMPLES_MAX as u32);

/// The last report of each node, with the samples of all its reports.
#[derive(Default)]
pub(crate) struct UsageStore(Mutex<Reports>);

#[derive(Default)]
struct Reports {
    by_node: BTreeMap<NodeId, (v1::NodeUsage, BootInstant)>,
    watched_until: BootInstant,
    next_sweep: BootInstant,
}

impl Reports {
    fn drop_old(&mut self, now: BootInstant) {
        if now >= self.next_sweep {
            self.by_node.retain(|_, (_, received)| now.since(*received) < KEPT_FOR);
            self.next_sweep = now.after(SAMPLE_INTERVAL);
        }
    }
}

impl UsageStore {
    /// Stores a report, if it is within the limits and from a node of `topology`.
    pub(crate) fn record(
        &self,
        mut report: v1::NodeUsage,
        topology: &Topology,
        now: BootInstant,
    ) -> Result<v1::UsageReceipt, BadMessage> {
        let node = NodeId::from_slice(&report.node)?;
        if !topology.nodes.contains_key(&node) {
            return Err(BadMessage::Field { field: "node", why: "it is not registered".to_owned() });
        }
        if !is_within_limits(&report) {
            let why =
                "it exceeds a limit on its samples, slots, indexes, settings or slow commands".to_owned();
            return Err(BadMessage::Field { field: "report", why });
        }
        // A decoded field shares the buffer of its connection, and would keep all of it allocated.
        let args = report.slow.iter_mut().flat_map(|command| &mut command.args);
        args.chain([&mut report.node]).for_each(|field| *field = field.to_vec().into());

        let mut reports = self.0.lock();
        reports.drop_old(now);
        let earlier = reports.by_node.remove(&node).map(|(earlier, _)| earlier.samples).unwrap_or_default();
        let end_ms = |samples: &[v1::UsageSample]| samples.last().map_or(0, |sample| sample.time_ms);
        // The node has reported to another server meanwhile, or this server has restarted.
        let has_gap = report.previous_sample_ms > end_ms(&earlier);
        report.samples = merge_samples(earlier, &report.samples);
        let newest_sample_ms = if has_gap { 0 } else { end_ms(&report.samples) };
        reports.by_node.insert(node, (report, now));
        let interval = if now < reports.watched_until { WATCHED_INTERVAL } else { SAMPLE_INTERVAL };
        let interval = interval.max(INTERVAL_PER_NODE * topology.nodes.len() as u32);
        Ok(v1::UsageReceipt { next_ms: interval.as_millis() as u64, newest_sample_ms })
    }

    /// Returns the last reports of the `detailed` nodes, or if there are none a short form of all reports.
    pub(crate) fn read(&self, detailed: &BTreeSet<NodeId>, now: BootInstant) -> Vec<v1::NodeUsage> {
        let mut reports = self.0.lock();
        reports.drop_old(now);
        reports.watched_until = now.after(WATCHED_FOR);
        let shown = |(node, (report, received)): (&NodeId, &(v1::NodeUsage, BootInstant))| {
            let age_ms = now.since(*received).as_millis() as u64;
            if detailed.contains(node) {
                return v1::NodeUsage { age_ms, ..report.clone() };
            }
            v1::NodeUsage {
                node: report.node.clone(),
                age_ms,
                samples: report.samples[report.samples.len().saturating_sub(RECENT_SAMPLES)..].to_vec(),
                ranges: report.ranges.clone(),
                hot: report.hot.clone(),
                homes: report.homes.clone(),
                indexes: report.indexes.clone(),
                settings: report.settings.clone(),
                slow: Vec::new(),
                ..*report
            }
        };
        reports
            .by_node
            .iter()
            .filter(|(node, _)| detailed.is_empty() || detailed.contains(node))
            .map(shown)
            .collect()
    }
}

fn is_within_limits(report: &v1::NodeUsage) -> bool {
    let is_short = |command: &v1::SlowCommand| {
        command.args.len() <= SLOW_ARGS_MAX
            && command.client.len() <= SLOW_TEXT_BYTES_MAX
            && command.args.iter().all(|arg| arg.len() <= SLOW_TEXT_BYTES_MAX)
    };
    report.samples.len() <= SAMPLES_MAX
        && report.ranges.len() <= SLOT_RANGES
        && report.indexes.len() <= REPORTED_INDEXES_MAX
        && report.indexes.iter().all(|index| index.name.len() <= capstan_proto::search_index::NAME_BYTES_MAX)
        && report.settings.len() <= REPORTED_SETTINGS_MAX
        && report.settings.iter().all(|value| value.len() <= SETTING_BYTES_MAX)
        && report.hot.len() <= HOT_SLOTS_MAX
        && report.homes.len() <= usize::from(capstan_proto::slot::PINNED_DATABASE_MAX)
        && report.slow.len() <= SLOW_COMMANDS_MAX
        && report.slow.iter().all(is_short)
}

/// Appends `newer` to `samples`, in place of the samples that are not older, and drops the excess.
fn merge_samples(mut samples: Vec<v1::UsageSample>, newer: &[v1::UsageSample]) -> Vec<v1::UsageSample> {
    if let Some(first) = newer.first() {
        samples.retain(|sample| sample.time_ms < first.time_ms);
    }
    samples.drain(..(samples.len() + newer.len()).saturating_sub(SAMPLES_MAX));
    samples.reserve_exact(newer.len());
    samples.extend_from_slice(newer);
    samples
}

/// Returns the nodes whose details `request` asks for.
pub(crate) fn detailed_nodes(request: &v1::UsageRequest) -> Result<BTreeSet<NodeId>, BadMessage> {
    if request.detailed.len() > DETAILED_NODES_MAX {
        let why = format!("it names more than {DETAILED_NODES_MAX} nodes");
        return Err(BadMessage::Field { field: "detailed", why });
    }
    Ok(request.detailed.iter().map(|id| NodeId::from_slice(id)).collect::<Result<_, _>>()?)
}

/// Removes from `usage` what `role` may not see. A viewer sees no keys, other arguments or clients.
pub fn redact_for_role(usage: &mut v1::NodeUsage, role: Role) {
    if role == Role::Viewer {
        usage.slow.iter_mut().for_each(redact_slow_command);
    }
}

/// Leaves only the name, the time and the duration of `command`.
pub(crate) fn redact_slow_command(command: &mut v1::SlowCommand) {
    command.args.truncate(1);
    command.client.clear();
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{Incarnation, SpawnToken};
    use capstan_proto::topology::{NodeRow, Row};

    const NODE: NodeId = NodeId([1; 20]);

    fn cluster() -> Topology {
        let mut topology = Topology::default();
        topology.set(Row::Node(NodeRow {
            id: NODE,
            incarnation: Incarnation { counter: 1, token: SpawnToken([1; 16]) },
            place: Default::default(),
            addresses: Default::default(),
            shard: None,
            dead: false,
            whole: false,
            software: String::new(),
            holding: Default::default(),
            reach: Default::default(),
        }));
        topology
    }

    fn report(times_ms: std::ops::Range<u64>) -> v1::NodeUsage {
        let args = vec!["GET".into(), "private".into()];
        v1::NodeUsage {
            node: NODE.0.to_vec().into(),
            samples: times_ms.map(|time_ms| v1::UsageSample { time_ms, ..Default::default() }).collect(),
            slow: vec![v1::SlowCommand { args, client: "10.0.0.1:1".into(), ..Default::default() }],
            ..Default::default()
        }
    }

    fn times(usage: &v1::NodeUsage) -> Vec<u64> {
        usage.samples.iter().map(|sample| sample.time_ms).collect()
    }

    #[test]
    fn reports_add_up_to_a_bounded_history_also_when_they_overlap() {
        let (store, start) = (UsageStore::default(), BootInstant(0));
        for times_ms in [1..101, 91..201, 0..0] {
            store.record(report(times_ms), &cluster(), start).expect("valid");
        }
        assert_eq!(times(&store.read(&[NODE].into(), start)[0]), Vec::from_iter(21..201));
        let brief = &store.read(&[].into(), start)[0];
        assert_eq!((times(brief), brief.slow.len()), (vec![198, 199, 200], 0));
        assert_eq!(store.read(&[].into(), start.after(KEPT_FOR)), []);
    }

    #[test]
    fn nodes_report_more_often_while_the_reports_are_read() {
        let (store, start) = (UsageStore::default(), BootInstant(0));
        let receipt = |now| store.record(report(5..8), &cluster(), now).expect("valid");
        assert_eq!(receipt(start), v1::UsageReceipt { next_ms: 5000, newest_sample_ms: 7 });
        store.read(&[].into(), start);
        assert_eq!([start, start.after(WATCHED_FOR)].map(|now| receipt(now).next_ms), [1000, 5000]);
    }

    #[test]
    fn server_that_has_missed_reports_asks_for_the_whole_history() {
        let store = UsageStore::default();
        let known_after = |previous_sample_ms, times_ms| {
            let report = v1::NodeUsage { previous_sample_ms, ..report(times_ms) };
            store.record(report, &cluster(), BootInstant(0)).expect("valid").newest_sample_ms
        };
        assert_eq!([known_after(7, 8..9), known_after(0, 1..10), known_after(9, 10..11)], [0, 9, 10]);
    }

    #[test]
    fn oversized_report_and_unknown_node_are_refused() {
        let (store, start) = (UsageStore::default(), BootInstant(0));
        let mut long_argument = report(0..1);
        long_argument.slow[0].args.push(vec![0; SLOW_TEXT_BYTES_MAX + 1].into());
        let long_setting =
            v1::NodeUsage { settings: vec!["x".repeat(SETTING_BYTES_MAX + 1)], ..report(0..1) };
        for refused in [report(0..181), long_argument, long_setting] {
            assert!(store.record(refused, &cluster(), start).is_err());
        }
        assert!(store.record(report(0..1), &Topology::default(), start).is_err());
        assert_eq!(store.read(&[].into(), start), []);
    }

    #[test]
    fn viewer_sees_only_the_name_of_a_slow_command() {
        let seen = Role::ALL.map(|role| {
            let mut usage = report(0..0);
            redact_for_role(&mut usage, role);
            (usage.slow[0].args.len(), usage.slow[0].client.is_empty())
        });
        assert_eq!(seen, [(1, true), (2, false), (2, false)]);
    }
}
