//! The cluster as reported by the meta group, in domain types: the topology, and each node's latest heartbeat
//! to the meta leader.

use super::client::{AskError, Client};
use super::stale::Stale;
use crate::output;
use capstan_meta::monitor::promises;
use capstan_meta::planner::witnesses::WaitingProcess;
use capstan_proto::autopilot::Mode;
use capstan_proto::ids::{Incarnation, NodeId, Position, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::refusal::Refusals;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
pub(crate) use capstan_proto::timing::UNREACHABLE_AFTER_MS;
use capstan_proto::topology::{Addresses, Location, NodeRow, Row, ShardRow, SlotRun, Topology};
use capstan_proto::witness::Witness;
use std::collections::BTreeMap;
use std::time::Duration;

/// What the meta leader knows about a node from its heartbeats, in addition to its row in the cluster state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    pub(crate) heartbeat_age_ms: u64,
    /// The incarnation that sent the heartbeat. A later one may already be registered.
    pub(crate) incarnation: Option<Incarnation>,
    /// The time left on its grant, or 0 if it has none.
    pub(crate) lease_left_ms: u64,
    pub(crate) refused_why: String,
    pub(crate) version: Version,
    pub(crate) health: v1::Health,
    /// Its latest client pause for a planned failover or a migration.
    pub(crate) last_pause: Option<v1::Held>,
    /// The progress of the migrations that it is the target of.
    pub(crate) imports: Vec<v1::TakenIn>,
    /// The migrations whose slots it has stopped serving.
    pub(crate) stopped_serving: Vec<v1::LetGo>,
    /// The shard and epoch of the primary with which it is in sync.
    pub(crate) synced_with: Option<(ShardId, ShardEpoch)>,
    /// The end of its log.
    pub(crate) position: Option<Position>,
    /// The status of its WAL, if it keeps one.
    pub(crate) disk: Option<v1::DiskLog>,
    /// Its keys in slots of other shards, if it is a primary that has counted them.
    pub(crate) unexplained: Option<v1::Unexplained>,
    /// The data that it has set aside instead of erasing it.
    pub(crate) set_aside: Option<v1::SetAside>,
    /// What it knows about the primaries whose witness it is.
    pub(crate) witnessed: Vec<v1::WitnessReport>,
}

/// A node that has seen a cluster state which the meta group lacks. The group may have no row for it.
#[derive(Debug, Clone)]
pub(crate) struct NodeAhead {
    pub(crate) addresses: Addresses,
    /// The version of that state.
    pub(crate) version: Version,
}

/// The cluster as the meta group sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub(crate) topology: Topology,
    pub(crate) reports: BTreeMap<NodeId, Report>,
    /// The processes that cannot register yet, because the previous one of their node may still be serving.
    pub(crate) waiting: BTreeMap<NodeId, WaitingProcess>,
    /// The nodes that take no orders from the meta group, because they are ahead of it.
    pub(crate) ahead: BTreeMap<NodeId, NodeAhead>,
    /// Whether the meta leader was just elected, so that a node that has not reported yet may still be
    /// healthy.
    pub(crate) leader_is_new: bool,
    /// For how long the meta leader has answered no heartbeats, if it has stalled.
    pub(crate) leader_stall_ms: Option<u64>,
    /// The feature levels that the nodes support.
    pub(crate) levels: Levels,
    /// Set if the meta group has no quorum. There are no reports then.
    pub(crate) stale: Option<Stale>,
    /// Whether each primary without a grant says that it serves. Only `status` and `check` ask.
    pub(crate) says_serving: BTreeMap<NodeId, bool>,
    /// Why each of those primaries says that it refuses clients, if its release reports that.
    pub(crate) says_refusing: BTreeMap<NodeId, Refusals>,
    /// The meta leader's plan for what autopilot now aims at, if it has one.
    pub(crate) autopilot: Option<v1::AutopilotStatus>,
}

/// A meta leader counts as new for this long. Healthy nodes find it within this time.
const LEADER_NEW_MS: u64 = 3000;
/// A disk counts as stalled once an operation has taken this long.
pub(crate) const DISK_STALL_MS: u64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Primary,
    Replica,
    Unassigned,
}

impl Role {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Unassigned => "unassigned",
        }
    }
}

impl View {
    /// Fetches the view with a linearizable read.
    pub(crate) async fn fetch(client: &mut Client) -> Result<Self, AskError> {
        let view = Self::read(client.state(true).await?)?;
        Ok(Self { leader_stall_ms: client.leader_stall_ms(), ..view })
    }

    /// Fetches the view with a linearizable read if `quorum` is true. Otherwise, or if that fails, returns
    /// the possibly stale state of the server that answers.
    pub(crate) async fn fetch_or_stale(client: &mut Client, quorum: bool) -> Result<Self, AskError> {
        match client.state(quorum).await {
            Err(_) if quorum => Ok(Self::read(client.state(false).await?)?),
            reply => Ok(Self::read(reply?)?),
        }
    }

    /// Marks the view as `stale`, if that is set, and drops the heartbeats that a former leader still has.
    pub(crate) fn marked(self, stale: Option<Stale>) -> Self {
        if stale.is_none() { self } else { Self { topology: self.topology, stale, ..Self::default() } }
    }

    /// Converts a reply to a view. Rows known only to a later release are skipped.
    pub(crate) fn read(reply: v1::StateReply) -> Result<Self, BadMessage> {
        let mut view = Self { levels: Levels::from_reply(&reply), ..Self::default() };
        for row in reply.rows {
            match Row::try_from(row) {
                Ok(row) => view.topology.set(row),
                Err(BadMessage::UnknownRow) => {}
                Err(bad @ (BadMessage::Missing(_) | BadMessage::Field { .. })) => return Err(bad),
            }
        }
        view.topology.version = reply.version.map(Version::try_from).transpose()?.unwrap_or_default();
        view.leader_is_new = reply.leader != 0 && reply.leader_since_ms < LEADER_NEW_MS;
        view.autopilot = reply.autopilot.filter(|status| status.revision == view.topology.autopilot.revision);
        for process in reply.waiting {
            let process = WaitingProcess::try_from(process)?;
            view.waiting.insert(process.node, process);
        }
        for v1::NodeAhead { node, addresses, version } in reply.ahead {
            let (addresses, version) =
                (addresses.unwrap_or_default().try_into()?, version.unwrap_or_default().try_into()?);
            view.ahead.insert(NodeId::from_slice(&node)?, NodeAhead { addresses, version });
        }
        let level = view.topology.level;
        for report in reply.reports {
            let id = NodeId::from_slice(&report.node)?;
            let last = report.last.unwrap_or_default();
            // A new cluster stores no zones in its first moments, when it is most likely to be formed.
            if let Some(row) = view.topology.nodes.get_mut(&id).filter(|_| level < Level::ZONES) {
                row.addresses.location = Location::from_wire(last.addresses.and_then(|it| it.location));
            }
            let version = last.version.map(Version::try_from).transpose()?.unwrap_or_default();
            let whole_of = ShardId::from_slice(&last.whole_of).ok();
            let report = Report {
                heartbeat_age_ms: report.heartbeat_age_ms,
                incarnation: last.incarnation.and_then(|incarnation| incarnation.try_into().ok()),
                lease_left_ms: report.lease_left_ms,
                refused_why: report.refused_why,
                version,
                health: last.health.unwrap_or_default(),
                last_pause: last.held,
                position: last.position.and_then(|position| position.try_into().ok()),
                disk: last.disk,
                unexplained: last.unexplained,
                set_aside: last.set_aside,
                witnessed: last.witnessed,
                imports: last.taken_in,
                stopped_serving: last.let_go,
                synced_with: whole_of.map(|shard| (shard, ShardEpoch(last.whole_epoch))),
            };
            view.reports.insert(id, report);
        }
        Ok(view)
    }

    /// Returns why the node failed to load its data, if its latest heartbeat reports that.
    pub(crate) fn unreadable(&self, node: NodeId) -> Option<&str> {
        let disk = self.reports.get(&node)?.disk.as_ref()?;
        (disk.loading && !disk.trouble.is_empty()).then_some(&disk.trouble)
    }

    /// Returns the delay before the next poll, at least `at_least`. A poll costs the meta leader about 600
    /// bytes per node, so this limits polling to about 1 MB/s.
    pub(crate) fn poll_delay(&self, at_least: Duration) -> Duration {
        at_least.max(Duration::from_micros(600 * self.topology.nodes.len() as u64))
    }

    /// Returns whether autopilot is on or paused.
    pub(crate) fn has_autopilot(&self) -> bool {
        self.topology.autopilot.mode != Mode::Off
    }

    pub(crate) fn role(&self, node: &NodeRow) -> Role {
        match node.shard {
            None => Role::Unassigned,
            Some(_) if self.topology.led_by(node.id).is_some() => Role::Primary,
            Some(_) => Role::Replica,
        }
    }

    /// Returns whether `node` holds a grant, as far as the meta leader knows. A primary without one
    /// [may still serve](Self::may_be_serving).
    pub(crate) fn holds_lease(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.lease_left_ms > 0)
    }

    /// Returns whether the shard's primary has no grant, but may be serving on the promises of its witnesses.
    pub(crate) fn may_be_serving(&self, shard: &ShardRow) -> bool {
        !self.holds_lease(shard.primary)
            && !self.ahead.contains_key(&shard.primary)
            && self.says_serving.get(&shard.primary) != Some(&false)
            && promises::may_serve(&self.topology, shard, |witness| self.witness_report(shard, witness))
    }

    /// Returns whether the shard's primary has itself said that it serves.
    pub(crate) fn says_it_serves(&self, shard: &ShardRow) -> bool {
        self.says_serving.get(&shard.primary) == Some(&true)
    }

    /// Returns what `witness` has recently reported about the shard's primary.
    pub(crate) fn witness_report(&self, shard: &ShardRow, witness: &Witness) -> Option<&v1::WitnessReport> {
        let report = self.reports.get(&witness.node).filter(|report| {
            report.incarnation == Some(witness.incarnation) && report.heartbeat_age_ms < UNREACHABLE_AFTER_MS
        })?;
        promises::report_about(shard, &report.witnessed)
    }

    /// Returns whether this is a new cluster that has not reached the newest feature level yet.
    pub(crate) fn awaits_newest_level(&self) -> bool {
        self.topology.level < Level::NEWEST && !self.levels.is_upgrading(self.topology.level)
    }

    /// Returns a phrase for how long the node has been unreachable, such as "for 5.0 s", or `None` if it is
    /// not unreachable.
    pub(crate) fn unreachable_for(&self, node: NodeId) -> Option<String> {
        match self.reports.get(&node) {
            Some(report) if report.heartbeat_age_ms < UNREACHABLE_AFTER_MS => None,
            Some(report) => Some(format!("for {}", output::duration(report.heartbeat_age_ms))),
            None if self.leader_is_new => None,
            None => Some("since this meta leader was elected".to_owned()),
        }
    }

    /// Returns whether the node is a replica that has not caught up and has been silent for a whole lease,
    /// like a primary that has just been replaced for its silence.
    pub(crate) fn is_silent_and_behind(&self, node: &NodeRow) -> bool {
        let silent_ms = self.reports.get(&node.id).map_or(0, |report| report.heartbeat_age_ms);
        self.role(node) == Role::Replica && !self.is_synced(node) && silent_ms >= self.topology.lease_ttl_ms()
    }

    /// Returns whether an operator has declared the node lost.
    pub(crate) fn is_lost(&self, node: &NodeRow) -> bool {
        self.topology.is_declared_lost(node)
    }

    /// Returns whether `node` is ahead of the meta group, and is a member of a shard that the operator has not given up.
    pub(crate) fn is_member_ahead(&self, node: NodeId) -> bool {
        let is_member = |row: &NodeRow| row.shard.is_some() && !self.is_lost(row);
        self.ahead.contains_key(&node) && self.topology.nodes.get(&node).is_some_and(is_member)
    }

    /// Returns whether any node is [a member and ahead](Self::is_member_ahead).
    pub(crate) fn has_member_ahead(&self) -> bool {
        self.ahead.keys().any(|node| self.is_member_ahead(*node))
    }

    /// Returns the shards, ordered by number.
    pub(crate) fn shards(&self) -> Vec<&ShardRow> {
        let mut shards: Vec<&ShardRow> = self.topology.shards.values().collect();
        shards.sort_by_key(|shard| shard.number);
        shards
    }

    /// Returns the number of slots without an owner.
    pub(crate) fn unassigned_slots(&self) -> usize {
        Slot::all().filter(|slot| self.topology.owner(*slot).is_none()).count()
    }

    /// Returns the node's client address, or its short id if it is no longer in the cluster.
    pub(crate) fn address(&self, node: NodeId) -> String {
        self.topology.nodes.get(&node).map_or_else(|| short(node), |row| address(&row.addresses))
    }

    /// Returns the number of the node's shard, or `None` if the node is unassigned.
    pub(crate) fn shard_number(&self, node: &NodeRow) -> Option<u32> {
        node.shard.and_then(|id| self.topology.shards.get(&id)).map(|shard| shard.number)
    }
}

/// Formats the client address as `host:port`. The host is the IP address, or the host name if there is none.
pub(crate) fn address(addresses: &Addresses) -> String {
    let host = if addresses.ip.is_empty() { &addresses.hostname } else { &addresses.ip };
    if host.contains(':') {
        format!("[{host}]:{}", addresses.port)
    } else {
        format!("{host}:{}", addresses.port)
    }
}

/// Formats slot ranges, as in `0-5460 9000`.
pub(crate) fn runs(runs: &[SlotRun]) -> String {
    let one = |run: &SlotRun| match run.first == run.last {
        true => run.first.to_string(),
        false => format!("{}-{}", run.first, run.last),
    };
    runs.iter().map(one).collect::<Vec<_>>().join(" ")
}

/// Returns the number of slots in `runs`.
pub(crate) fn count(runs: &[SlotRun]) -> usize {
    runs.iter().map(|run| run.last.index() - run.first.index() + 1).sum()
}

/// The heartbeats that the meta leader has received, and how long it has been the leader. They show which
/// feature levels the nodes support.
#[derive(Debug, Clone, Default)]
pub(crate) struct Levels {
    pub(super) reports: Vec<v1::NodeReport>,
    pub(super) listening: Duration,
}

impl Levels {
    pub(crate) fn from_reply(reply: &v1::StateReply) -> Self {
        Self { reports: reply.reports.clone(), listening: Duration::from_millis(reply.leader_since_ms) }
    }

    /// Returns whether a cluster at feature level `level` is partway through an upgrade: it is at an
    /// intermediate level, or some node does not support the newest. The first level alone proves nothing,
    /// because a new cluster starts there and goes straight to the newest.
    pub(crate) fn is_upgrading(&self, level: Level) -> bool {
        level != Level::FIRST && level != Level::NEWEST || self.has_older_nodes()
    }

    pub(crate) fn has_older_nodes(&self) -> bool {
        let mut heartbeats = self.reports.iter().filter_map(|report| report.last.as_ref());
        heartbeats.any(|last| Level::announced(last.level) < Level::NEWEST)
    }
}

/// The number of digits in a shortened id, which is enough to identify a node.
const SHOWN_DIGITS: usize = 8;

/// Shortens an id for display.
pub(crate) fn short(id: impl ToString) -> String {
    id.to_string().chars().take(SHOWN_DIGITS).collect()
}
