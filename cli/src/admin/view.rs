//! What the meta group answered, as domain types: the topology, and what each node last reported to the leader.

use super::client::{AskError, Client};

use crate::output;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Addresses, NodeRow, Row, ShardRow, SlotRun, Topology};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the leader knows of a node beside its row.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    pub(crate) heartbeat_age_ms: u64,
    /// The incarnation that has spoken: a later one may be registered already.
    pub(crate) life: Option<Incarnation>,
    /// 0: no lease.
    pub(crate) lease_left_ms: u64,
    pub(crate) refused_why: String,
    pub(crate) version: Version,
    pub(crate) health: v1::Health,
    /// The last planned failover that held its clients.
    pub(crate) held: Option<v1::Held>,
    /// How far it is with slots that it copies to own them.
    pub(crate) taken_in: Vec<v1::TakenIn>,
    /// Migrations whose slots it serves no more.
    pub(crate) let_go: Vec<v1::LetGo>,
    /// It holds everything of the primary that led this shard in this epoch.
    pub(crate) whole_of: Option<(ShardId, ShardEpoch)>,
    /// Its WAL, if it keeps one.
    pub(crate) disk: Option<v1::DiskLog>,
    /// Its keys in slots of other shards, if it is a primary that has counted them.
    pub(crate) unexplained: Option<v1::Unexplained>,
    /// What it has set aside instead of erasing it.
    pub(crate) set_aside: Option<v1::SetAside>,
}

/// The cluster as the group sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub(crate) topology: Topology,
    pub(crate) reports: BTreeMap<NodeId, Report>,
    /// The meta leader was elected a moment ago: who has not reported yet may be well.
    pub(crate) leader_is_new: bool,
    /// Who reads which feature level.
    pub(crate) levels: Levels,
}

/// Nodes that are well have found a new meta leader within this.
const LEADER_NEW_MS: u64 = 3000;
/// A node that was not heard of for so long is not well: it beats at least twice a second.
pub(crate) const SILENT_MS: u64 = 3000;
/// A disk that lets something wait for so long hangs.
pub(crate) const DISK_HANGS_MS: u64 = 1000;

/// A node's part in the cluster.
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
    /// Asks for it: not older than the question.
    pub(crate) async fn now(client: &mut Client) -> Result<Self, AskError> {
        Ok(Self::read(client.state(true).await?)?)
    }

    /// The same while the group has a quorum; else what the server that answers has.
    pub(crate) async fn newest(client: &mut Client, quorum: bool) -> Result<Self, AskError> {
        match client.state(quorum).await {
            Err(_) if quorum => Ok(Self::read(client.state(false).await?)?),
            reply => Ok(Self::read(reply?)?),
        }
    }

    /// Reads an answer. Rows that only a later version knows are skipped.
    pub(crate) fn read(reply: v1::StateReply) -> Result<Self, BadMessage> {
        let mut view = Self { levels: Levels::heard(&reply), ..Self::default() };
        for row in reply.rows {
            match Row::try_from(row) {
                Ok(row) => view.topology.set(row),
                Err(BadMessage::UnknownRow) => {}
                Err(bad @ (BadMessage::Missing(_) | BadMessage::Field { .. })) => return Err(bad),
            }
        }
        view.topology.version = reply.version.map(Version::try_from).transpose()?.unwrap_or_default();
        view.leader_is_new = reply.leader != 0 && reply.leader_since_ms < LEADER_NEW_MS;
        for report in reply.reports {
            let id = NodeId::from_slice(&report.node)?;
            let last = report.last.unwrap_or_default();
            let version = last.version.map(Version::try_from).transpose()?.unwrap_or_default();
            let whole_of = ShardId::from_slice(&last.whole_of).ok();
            let report = Report {
                heartbeat_age_ms: report.heartbeat_age_ms,
                life: last.incarnation.and_then(|life| life.try_into().ok()),
                lease_left_ms: report.lease_left_ms,
                refused_why: report.refused_why,
                version,
                health: last.health.unwrap_or_default(),
                held: last.held,
                disk: last.disk,
                unexplained: last.unexplained,
                set_aside: last.set_aside,
                taken_in: last.taken_in,
                let_go: last.let_go,
                whole_of: whole_of.map(|shard| (shard, ShardEpoch(last.whole_epoch))),
            };
            view.reports.insert(id, report);
        }
        Ok(view)
    }

    /// Why a node gave up reading its data, if that was its last word.
    pub(crate) fn unreadable(&self, node: NodeId) -> Option<&str> {
        let disk = self.reports.get(&node)?.disk.as_ref()?;
        (disk.loading && !disk.trouble.is_empty()).then_some(&disk.trouble)
    }

    /// The pause before the next look of somebody who waits. A look costs the meta leader some 600 bytes a node: a megabyte
    /// a second is enough.
    pub(crate) fn pause(&self, at_least: Duration) -> Duration {
        at_least.max(Duration::from_micros(600 * self.topology.nodes.len() as u64))
    }

    pub(crate) fn role(&self, node: &NodeRow) -> Role {
        match node.shard {
            None => Role::Unassigned,
            Some(_) if self.topology.led_by(node.id).is_some() => Role::Primary,
            Some(_) => Role::Replica,
        }
    }

    /// Whether this primary holds a lease, as far as the leader knows.
    pub(crate) fn holds_lease(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.lease_left_ms > 0)
    }

    /// Whether a node holds a complete copy of its shard: it once had one, and a replica has caught up with the present
    /// primary, unless it was not heard of.
    pub(crate) fn is_whole(&self, node: &NodeRow) -> bool {
        let shard = node.shard.and_then(|id| self.topology.shards.get(&id));
        let follows = |shard: &ShardRow| {
            let report = self.reports.get(&node.id);
            report.is_none_or(|report| report.whole_of == Some((shard.id, shard.epoch)))
        };
        node.whole && shard.is_none_or(|shard| shard.primary == node.id || follows(shard))
    }

    /// For how long a node has been silent, if that is too long.
    pub(crate) fn silent_for(&self, node: NodeId) -> Option<String> {
        match self.reports.get(&node) {
            Some(report) if report.heartbeat_age_ms < SILENT_MS => None,
            Some(report) => Some(format!("for {}", output::duration(report.heartbeat_age_ms))),
            None if self.leader_is_new => None,
            None => Some("since this meta leader was elected".to_owned()),
        }
    }

    /// An operator has said that its machine is gone for good.
    pub(crate) fn is_lost(&self, node: &NodeRow) -> bool {
        capstan_meta::planner::disks::is_given_up(&self.topology, node)
    }

    /// The shards in the order of their numbers.
    pub(crate) fn shards(&self) -> Vec<&ShardRow> {
        let mut shards: Vec<&ShardRow> = self.topology.shards.values().collect();
        shards.sort_by_key(|shard| shard.number);
        shards
    }

    /// How many slots nobody owns.
    pub(crate) fn unassigned_slots(&self) -> usize {
        Slot::all().filter(|slot| self.topology.owner(*slot).is_none()).count()
    }

    /// Where a node is reached by clients; the start of its id if it is no more.
    pub(crate) fn address(&self, node: NodeId) -> String {
        self.topology.nodes.get(&node).map_or_else(|| short(node), |row| address(&row.addresses))
    }

    /// What people call a node's shard.
    pub(crate) fn shard_number(&self, node: &NodeRow) -> Option<u32> {
        node.shard.and_then(|id| self.topology.shards.get(&id)).map(|shard| shard.number)
    }
}

/// `host:port`, the announced name if the node prefers it.
pub(crate) fn address(addresses: &Addresses) -> String {
    let host = if addresses.ip.is_empty() { &addresses.hostname } else { &addresses.ip };
    if host.contains(':') {
        format!("[{host}]:{}", addresses.port)
    } else {
        format!("{host}:{}", addresses.port)
    }
}

/// Runs as people write them: `0-5460 9000`.
pub(crate) fn runs(runs: &[SlotRun]) -> String {
    let one = |run: &SlotRun| match run.first == run.last {
        true => run.first.to_string(),
        false => format!("{}-{}", run.first, run.last),
    };
    runs.iter().map(one).collect::<Vec<_>>().join(" ")
}

/// How many slots these runs hold.
pub(crate) fn count(runs: &[SlotRun]) -> usize {
    runs.iter().map(|run| run.last.index() - run.first.index() + 1).sum()
}

/// What the leader has heard, and for how long it has listened.
#[derive(Debug, Clone, Default)]
pub(crate) struct Levels {
    pub(super) reports: Vec<v1::NodeReport>,
    pub(super) listening: Duration,
}

impl Levels {
    pub(crate) fn heard(reply: &v1::StateReply) -> Self {
        Self { reports: reply.reports.clone(), listening: Duration::from_millis(reply.leader_since_ms) }
    }

    /// Whether a cluster at this level is part way through an upgrade. A new one goes from the first level straight to the newest.
    pub(crate) fn is_upgrading(&self, level: Level) -> bool {
        let mut heard = self.reports.iter().filter_map(|report| report.last.as_ref());
        level != Level::FIRST && level != Level::NEWEST
            || heard.any(|last| Level::announced(last.level) < Level::NEWEST)
    }
}

/// So much of an id is shown to people: it is enough to name a node.
const SHOWN_DIGITS: usize = 8;

/// An id as people see and type it.
pub(crate) fn short(id: impl ToString) -> String {
    id.to_string().chars().take(SHOWN_DIGITS).collect()
}
