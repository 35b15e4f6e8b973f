//! The leader's periodic maintenance: raising the feature level, evicting unused nodes, and taking initial
//! settings from nodes' configurations.
//!
//! The level is raised once every process supports the next one:
//!
//! * Every meta server counts, even if it is down, because a log entry that it cannot read would stop it
//!   permanently. An operator replaces a lost server anyway.
//! * The current incarnation of every data node counts, unless the node has been unreachable for
//!   [`ABANDONED_AFTER`] and has no copy of a shard. Such a node is rejected if it returns with too old a
//!   release. Rejecting a node with a copy would lose that copy, so such a node is waited for until an
//!   operator declares it lost.
//! * A source also waits until its standby has the level, because the standby could not follow it otherwise.
//!
//! [`Census::behind`] lists the processes that hold the level back, and `capstan status` shows them.
//!
//! When the node table is nearly full, nodes without a shard are evicted if they have exited or have been
//! unreachable for [`ABANDONED_AFTER`].

pub mod outages;
mod settings;

pub(crate) use settings::{await_level, await_level_of};

use crate::controller::Controller;
use crate::members;
use crate::raft::MetaRaft;
use crate::state::{Command, NODES_MAX, Operation, Outcome, witnesses};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId, RequestId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{NodeRow, Topology};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A data node that has been unreachable for this long no longer prevents raising the feature level, unless
/// it may hold data. If it has no shard, it may also be evicted.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two passes of the maintenance loop means that the process or its machine was
/// suspended, and may have missed heartbeats.
const PASS_GAP_MAX: Duration = Duration::from_secs(5);
/// The number of rows in the node table that are kept free for new nodes.
const SPARE_NODE_ROWS: usize = 64;

/// The data nodes of the cluster, as the leader knows them.
#[derive(Debug, Clone, Copy)]
pub struct Census<'a> {
    pub topology: &'a Topology,
    /// The nodes' last heartbeats to the leader.
    pub reports: &'a [v1::NodeReport],
    /// How long the leader has been receiving heartbeats without interruption. No node counts as unreachable
    /// for longer than this.
    pub listening: Duration,
}

impl Census<'_> {
    /// Describes each process that does not support `level`, meta servers first.
    #[must_use]
    pub fn behind(&self, level: Level, members: &[v1::Member]) -> Vec<String> {
        let servers = members.iter().filter_map(|member| {
            let reads = Level::announced(member.level);
            let why =
                if member.reachable { format!("supports level {reads}") } else { "unreachable".to_owned() };
            (reads < level).then(|| format!("meta server {} at {} ({why})", member.id, member.address))
        });
        servers.chain(self.nodes_behind(level)).collect()
    }

    fn nodes_behind(&self, level: Level) -> Vec<String> {
        let behind = |(row, stands): (&NodeRow, LevelSupport)| match stands {
            LevelSupport::Behind(why) => {
                Some(format!("node {}:{} ({why})", row.addresses.ip, row.addresses.port))
            }
            LevelSupport::Supported | LevelSupport::Gone => None,
        };
        let mut nodes = Vec::from_iter(self.standings(level).into_iter().filter_map(behind));
        // Nodes of an older release do not report the standby's level, so their silence says nothing about it.
        let silent_standby = nodes
            .is_empty()
            .then(|| "the standby (not heard from: `capstan standby detach` gives it up)".to_owned());
        nodes.extend(self.standby_behind(level, silent_standby));
        nodes
    }

    /// Describes the standby if it lacks `level`. Returns `if_silent` if no node reports its level.
    fn standby_behind(&self, level: Level, if_silent: Option<String>) -> Option<String> {
        self.topology.pairing.as_ref().filter(|pairing| pairing.role.is_source())?;
        let heard =
            self.reports.iter().filter_map(|report| report.last.as_ref()?.health.as_ref()?.peer_level);
        match heard.max().map(Level) {
            Some(theirs) => (theirs < level).then(|| format!("the standby (has level {theirs})")),
            None => if_silent,
        }
    }

    /// Describes, for the history, the nodes that raising the feature level to `level` ignores, because they
    /// have long been unreachable and have no copy of a shard.
    fn left_behind(&self, level: Level) -> String {
        let standings = self.standings(level).into_iter();
        let gone = standings.filter(|(_, stands)| matches!(stands, LevelSupport::Gone));
        let gone: Vec<_> =
            gone.map(|(row, _)| format!("{}:{}", row.addresses.ip, row.addresses.port)).collect();
        match gone.is_empty() {
            true => String::new(),
            false => format!("; unreachable for long, and without a copy of a shard: {}", gone.join(", ")),
        }
    }

    fn standings(&self, level: Level) -> Vec<(&NodeRow, LevelSupport)> {
        let heard = self.last_heartbeats();
        let stands = |row: &NodeRow| {
            let (reads, silence) = match heard.get(&row.id) {
                // The level of an earlier incarnation does not apply to the current one.
                Some((incarnation, reads, ago)) => {
                    ((*incarnation == row.incarnation && !row.dead).then_some(*reads), *ago)
                }
                None => (None, self.listening),
            };
            let has_copy = row.whole && !row.dead && row.shard.is_some();
            match reads {
                Some(reads) if reads >= level => LevelSupport::Supported,
                _ if silence >= ABANDONED_AFTER && !has_copy => LevelSupport::Gone,
                _ if silence >= ABANDONED_AFTER => LevelSupport::Behind(
                    "unreachable, and may hold the only copy of its shard: `capstan lost` gives it up"
                        .to_owned(),
                ),
                Some(reads) => LevelSupport::Behind(format!("supports level {reads}")),
                None => LevelSupport::Behind("no heartbeat yet".to_owned()),
            }
        };
        self.topology.nodes.values().map(|row| (row, stands(row))).collect()
    }

    /// Returns the nodes without a shard to evict so that `SPARE_NODE_ROWS` rows of the node table are free:
    /// exited nodes first, and then those that have been unreachable longest.
    fn evictable(&self) -> Vec<(NodeId, Incarnation, String)> {
        let over = (self.topology.nodes.len() + SPARE_NODE_ROWS).saturating_sub(NODES_MAX);
        let heard = self.last_heartbeats();
        let silent = |row: &&NodeRow| heard.get(&row.id).map_or(self.listening, |(.., ago)| *ago);
        let idle = self.topology.nodes.values().filter(|row| row.shard.is_none());
        let gone = idle.filter(|row| over > 0 && (row.dead || silent(row) >= ABANDONED_AFTER));
        let mut gone: Vec<&NodeRow> =
            gone.filter(|row| !witnesses::is_needed(self.topology, row.id)).collect();
        gone.sort_by_key(|row| (!row.dead, std::cmp::Reverse(silent(row))));
        let why = |row: &NodeRow| match row.dead {
            true => "its process has exited".to_owned(),
            false => format!("unreachable for {} s", silent(&row).as_secs()),
        };
        gone.into_iter().take(over).map(|row| (row.id, row.incarnation, why(row))).collect()
    }

    fn last_heartbeats(&self) -> BTreeMap<NodeId, (Incarnation, Level, Duration)> {
        let read = |report: &v1::NodeReport| {
            let last = report.last.as_ref()?;
            let incarnation = Incarnation::try_from(last.incarnation.clone()?).ok()?;
            let ago = Duration::from_millis(report.heartbeat_age_ms).min(self.listening);
            Some((NodeId::from_slice(&report.node).ok()?, (incarnation, Level::announced(last.level), ago)))
        };
        self.reports.iter().filter_map(read).collect()
    }
}

/// Whether a node supports a feature level.
enum LevelSupport {
    Supported,
    /// The node has been unreachable for [`ABANDONED_AFTER`] and has no copy of a shard.
    Gone,
    /// The node prevents raising the feature level, for the given reason.
    Behind(String),
}

/// Measures how long this server has been receiving heartbeats without interruption: as the leader in one
/// term, and without its process being suspended.
#[derive(Debug, Clone, Copy)]
struct ListeningTimer {
    leader: Option<LeaderId>,
    since: BootInstant,
    last_pass: BootInstant,
}

impl ListeningTimer {
    /// Returns for how long heartbeats have been received without interruption. Call this in every
    /// maintenance pass *after* reading the nodes' reports, so that a suspension of the process before that
    /// read counts as an interruption.
    fn listening(&mut self, leader: Option<LeaderId>, now: BootInstant) -> Duration {
        if self.leader != leader || now.since(self.last_pass) > PASS_GAP_MAX {
            self.since = now;
        }
        (self.leader, self.last_pass) = (leader, now);
        now.since(self.since)
    }
}

/// Runs the maintenance loop for as long as the server runs. It proposes nothing unless the server is the
/// leader.
pub(crate) async fn run(raft: MetaRaft, leases: Arc<Controller>) {
    tokio::join!(outages::run(&raft, &leases), run_passes(raft.clone(), Arc::clone(&leases)));
}

async fn run_passes(raft: MetaRaft, leases: Arc<Controller>) {
    let mut last_logged = Vec::new();
    let clock = raft.env().clock.clone();
    let mut timer = ListeningTimer { leader: None, since: clock.boot(), last_pass: clock.boot() };
    let mut pause = PASS_INTERVAL;
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, PASS_INTERVAL)).await;
        leases.observe_ttl(&raft.state());
        let leader_id = raft.leads();
        let _kept = raft.lock_level().await;
        let reports = leader_id.and_then(|leader_id| leases.reports_under(leader_id));
        let listening = timer.listening(leader_id, clock.boot());
        let state = raft.state();
        let (Some(leader_id), Some(reports), Some(_)) = (leader_id, reports, state.group()) else { continue };
        let census = Census { topology: state.topology(), reports: &reports, listening };
        let operation = match census.topology.level < Level::NEWEST {
            true => raise(&raft, census, &mut last_logged).await,
            false => {
                batch(&raft, leader_id, [settings::initial(&state, &reports), evictions(census)].concat())
            }
        };
        drop(state);
        if let Some(operation) = operation {
            let before = raft.level();
            propose(&raft, command(&raft, leader_id, operation)).await;
            let level = raft.level();
            if level > before {
                tracing::info!(
                    "raised the feature level from {before} to {level}: releases that do not support it can no longer join"
                );
                // Run the next pass immediately: the initial cluster settings are taken from the nodes'
                // configurations only once the newest feature level is reached.
                pause = Duration::ZERO;
            }
        }
    }
}

/// Returns a command that raises the feature level to the highest one that all processes support, if that is
/// above the current level.
async fn raise(raft: &MetaRaft, census: Census<'_>, last_logged: &mut Vec<String>) -> Option<Operation> {
    let present = census.topology.level;
    // Query the meta servers only when no data node holds the level back.
    let waits = census.nodes_behind(Level(present.0 + 1));
    let members = if waits.is_empty() { members::show(raft).await.members } else { Vec::new() };
    let next = (present.0 + 1..=Level::NEWEST.0).rev().map(Level);
    let next = next.into_iter().find(|next| waits.is_empty() && census.behind(*next, &members).is_empty());
    let Some(level) = next else {
        let behind = if waits.is_empty() { census.behind(Level::NEWEST, &members) } else { waits };
        if *last_logged != behind {
            tracing::info!(waiting_for = behind.join(", "), "the feature level stays at {present}");
            *last_logged = behind;
        }
        return None;
    };
    let (nodes, left) = (census.topology.nodes.len(), census.left_behind(level));
    let evidence = format!("{} meta servers, {nodes} data nodes{left}", members.len());
    Some(Operation::Raise { level, evidence })
}

fn evictions(census: Census<'_>) -> Vec<Operation> {
    census
        .evictable()
        .into_iter()
        .map(|(node, incarnation, why)| Operation::Evict { node, incarnation, why })
        .collect()
}

fn batch(raft: &MetaRaft, leader_id: LeaderId, operations: Vec<Operation>) -> Option<Operation> {
    let commands: Vec<Command> =
        operations.into_iter().map(|operation| command(raft, leader_id, operation)).collect();
    (!commands.is_empty()).then_some(Operation::Batch(commands))
}

/// Builds a maintenance command. It is based on the heartbeats that leader `leader_id` received, so it
/// carries that id, and is rejected if the leader has changed by now (rule `decision-names-leader`).
fn command(raft: &MetaRaft, leader_id: LeaderId, operation: Operation) -> Command {
    let env = raft.env();
    let mut request = [0; 16];
    env.random.fill(&mut request);
    let author = format!("meta {}", raft.me());
    Command { request: RequestId(request), author, at: env.clock.wall(), leader: Some(leader_id), operation }
}

async fn propose(raft: &MetaRaft, command: Command) {
    match raft.propose(command).await {
        Ok(Outcome::Done { .. }) => {}
        Ok(Outcome::Rejected(why)) => tracing::warn!(%why, "a maintenance command was rejected"),
        Err(error) => tracing::debug!(%error, "a maintenance command is not committed yet: retrying"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::{MetaId, ShardId, SpawnToken};
    use capstan_proto::pairing::{PairRole, Pairing};
    use capstan_proto::topology::{Addresses, ProcessPlace, Row};

    fn incarnation(counter: u64) -> Incarnation {
        Incarnation { counter, token: SpawnToken([counter as u8; 16]) }
    }

    fn id(number: usize) -> NodeId {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        NodeId(id)
    }

    fn row(number: usize, shard: Option<ShardId>, dead: bool) -> Row {
        Row::Node(NodeRow {
            id: id(number),
            incarnation: incarnation(2),
            place: ProcessPlace::default(),
            addresses: Addresses { ip: "::1".into(), port: number as u16, ..Addresses::default() },
            shard,
            dead,
            whole: false,
            software: String::new(),
            holding: Default::default(),
            reach: Default::default(),
        })
    }

    fn report(number: usize, incarnation: Incarnation, level: u32, ago: Duration) -> v1::NodeReport {
        let last = v1::HeartbeatRequest {
            incarnation: Some((&incarnation).into()),
            level,
            ..v1::HeartbeatRequest::default()
        };
        v1::NodeReport {
            node: id(number).0.to_vec().into(),
            heartbeat_age_ms: ago.as_millis() as u64,
            last: Some(last),
            ..v1::NodeReport::default()
        }
    }

    #[test]
    fn level_waits_for_all_servers_and_nodes_except_abandoned_ones() {
        let mut topology = Topology::default();
        (1..=4).for_each(|number| topology.set(row(number, None, number == 4)));
        let (now, second) = (Duration::ZERO, Level::SECOND);
        let behind = |reports: &[v1::NodeReport], listening, members: &[v1::Member]| {
            Census { topology: &topology, reports, listening }.behind(second, members)
        };
        // Node 1 is new, 2 is old, 3 was new in an earlier incarnation, and 4 has exited and may restart with
        // any release.
        let reports = [
            report(1, incarnation(2), 2, now),
            report(2, incarnation(2), 0, now),
            report(3, incarnation(1), 2, now),
        ];
        let waits = behind(&reports, now, &[]);
        assert_eq!(
            waits,
            [
                "node ::1:2 (supports level 1)",
                "node ::1:3 (no heartbeat yet)",
                "node ::1:4 (no heartbeat yet)"
            ]
        );
        // Nodes that have been unreachable for long, whether or not they ever sent a heartbeat.
        let reports = [
            report(1, incarnation(2), 2, now),
            report(2, incarnation(2), 0, ABANDONED_AFTER),
            report(3, incarnation(2), 2, now),
        ];
        assert_eq!(behind(&reports, ABANDONED_AFTER, &[]), [""; 0]);
        let server = |id, level, reachable| v1::Member { id, level, reachable, ..v1::Member::default() };
        let waits =
            behind(&reports, ABANDONED_AFTER, &[server(1, 2, true), server(2, 0, true), server(3, 0, false)]);
        assert_eq!(waits, ["meta server 2 at  (supports level 1)", "meta server 3 at  (unreachable)"]);
    }

    #[test]
    fn source_waits_for_the_level_of_its_standby() {
        let behind = |role: PairRole, peer_level| {
            let row = v1::Pairing {
                id: 1,
                role: role as u32,
                peer_group: vec![9; 16].into(),
                ..Default::default()
            };
            let mut topology = Topology::default();
            topology.set(Row::Pairing(Some(Arc::new(Pairing::try_from(&row).unwrap()))));
            let health = Some(v1::Health { peer_level, ..Default::default() });
            let last = Some(v1::HeartbeatRequest { health, ..Default::default() });
            let reports = [v1::NodeReport { last, ..Default::default() }];
            Census { topology: &topology, reports: &reports, listening: Duration::ZERO }
                .behind(Level::ELEVENTH, &[])
        };
        assert_eq!(behind(PairRole::Active, Some(10)), ["the standby (has level 10)"]);
        assert!(behind(PairRole::Active, None)[0].contains("not heard from"));
        assert!(
            behind(PairRole::Active, Some(11)).is_empty() && behind(PairRole::Standby, Some(10)).is_empty()
        );
    }

    /// If the node were rejected for its level, it could not pass on its copy, and its replacement would
    /// start empty.
    #[test]
    fn level_waits_for_an_unreachable_holder_until_it_is_declared_lost() {
        let mut topology = Topology::default();
        let member = |number, whole, dead| {
            let Row::Node(node) = row(number, Some(ShardId([1; 20])), dead) else { unreachable!() };
            Row::Node(NodeRow { whole, ..node })
        };
        topology.set(member(1, true, false));
        topology.set(member(2, false, false));
        let reports =
            [report(1, incarnation(2), 1, ABANDONED_AFTER), report(2, incarnation(2), 1, ABANDONED_AFTER)];
        let census = Census { topology: &topology, reports: &reports, listening: ABANDONED_AFTER };
        let waits = census.behind(Level::NEWEST, &[]);
        assert!(
            waits.len() == 1 && waits[0].contains("::1:1 (unreachable") && waits[0].contains("lost"),
            "{waits:?}"
        );
        topology.set(member(1, true, true));
        let census = Census { topology: &topology, reports: &reports, listening: ABANDONED_AFTER };
        assert_eq!(census.behind(Level::NEWEST, &[]), [""; 0]);
        let left = census.left_behind(Level::NEWEST);
        assert!(left.contains("::1:1, ::1:2"), "the history names them: {left}");
    }

    /// Returns the timer of a leader that has run one pass per second for longer than [`ABANDONED_AFTER`],
    /// and the current time.
    fn long_running_leader(leader_id: LeaderId) -> (ListeningTimer, BootInstant) {
        let mut ear = ListeningTimer { leader: None, since: BootInstant(0), last_pass: BootInstant(0) };
        let (mut now, mut listening) = (BootInstant(0), Duration::ZERO);
        while listening <= ABANDONED_AFTER {
            now = now.after(PASS_INTERVAL);
            listening = ear.listening(Some(leader_id), now);
        }
        (ear, now)
    }

    #[test]
    fn paused_leader_treats_no_node_as_abandoned() {
        let leader_id = LeaderId { term: 3, node: MetaId(1) };
        let (mut timer, paused) = long_running_leader(leader_id);
        let pause = 6 * ABANDONED_AFTER;
        let listening = timer.listening(Some(leader_id), paused.after(pause));
        let mut topology = Topology::default();
        (0..NODES_MAX).for_each(|number| topology.set(row(number, None, false)));
        // All nodes sent a heartbeat just before the pause, except those that never sent one to this leader.
        let reports: Vec<_> = (9..NODES_MAX).map(|number| report(number, incarnation(2), 1, pause)).collect();
        let census = Census { topology: &topology, reports: &reports, listening };
        assert_eq!(census.behind(Level::SECOND, &[]).len(), NODES_MAX, "the level would leave them behind");
        assert_eq!(census.evictable(), []);
    }

    #[test]
    fn new_leader_id_resets_the_listening_time() {
        let leader_id = LeaderId { term: 3, node: MetaId(1) };
        let (mut timer, now) = long_running_leader(leader_id);
        let next = LeaderId { term: 5, ..leader_id };
        assert!(timer.listening(Some(leader_id), now.after(PASS_INTERVAL)) > ABANDONED_AFTER);
        assert_eq!(timer.listening(Some(next), now.after(2 * PASS_INTERVAL)), Duration::ZERO);
    }

    #[test]
    fn nearly_full_table_evicts_only_dead_or_abandoned_spare_nodes() {
        let mut topology = Topology::default();
        let alive: Vec<_> =
            (0..NODES_MAX - 1).map(|n| report(n, incarnation(2), 2, Duration::ZERO)).collect();
        (0..NODES_MAX - 1).for_each(|n| topology.set(row(n, (n < 9).then_some(ShardId([1; 20])), n < 12)));
        let census = Census { topology: &topology, reports: &alive, listening: ABANDONED_AFTER };
        let evicted =
            |census: Census<'_>| census.evictable().into_iter().map(|(node, ..)| node).collect::<Vec<_>>();
        assert_eq!(evicted(census), [id(9), id(10), id(11)]);
        let silent = Census { reports: &alive[..50], ..census };
        assert_eq!(evicted(silent).len(), SPARE_NODE_ROWS - 1);
        topology.set(Row::NodeGone(id(0)));
        (100..200).for_each(|n| topology.set(Row::NodeGone(id(n))));
        assert!(
            evicted(Census { topology: &topology, reports: &alive[..50], listening: ABANDONED_AFTER })
                .is_empty()
        );
    }
}
