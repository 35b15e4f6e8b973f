//! The leader's periodic maintenance: the feature level, room for new nodes, and settings from nodes' configurations.
//!
//! The level is raised once everybody reads the next one: every member of the meta group, dead or alive, since a log entry
//! that a member cannot read stops it for good (a lost one is replaced by an operator anyway); and every data node in its
//! present life, but for those that nobody has heard of for [`GONE`] and that hold no copy of a shard. Such a node is refused
//! when it comes back too old. A copy would be lost with its refusal: whoever may hold one is waited for, until an operator
//! says that it is lost.
//! Nodes without a shard that have ended, or are gone for that long, make room when the table of nodes is nearly full.
//! Who holds the level back is [`Census::behind`], which `capstan status` shows.

mod settings;

pub(crate) use settings::{await_level, await_level_of};

use crate::controller::Controller;
use crate::members;
use crate::raft::MetaRaft;
use crate::state::{Body, Command, NODES_MAX, Outcome};
use capstan_proto::env::Boot;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId, RequestId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{NodeRow, Topology};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A data node that was silent for so long is not waited for, unless it may hold data.
pub const GONE: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks that lie further apart have a pause between them: of the process, or of its machine.
const GAP: Duration = Duration::from_secs(5);
/// Rows that are kept free for newcomers.
const ROOM: usize = 64;

/// Everybody who takes part, as the leader knows them.
#[derive(Debug, Clone, Copy)]
pub struct Census<'a> {
    /// The data nodes.
    pub topology: &'a Topology,
    /// What they last said to the leader.
    pub reports: &'a [v1::NodeReport],
    /// How long the leader has been listening without a gap: nobody counts as silent for longer.
    pub listening: Duration,
}

impl Census<'_> {
    /// Who does not read a level, in words: the meta servers first.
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
        let behind = |(row, stands): (&NodeRow, Stands)| match stands {
            Stands::Behind(why) => Some(format!("node {}:{} ({why})", row.addresses.ip, row.addresses.port)),
            Stands::Reads | Stands::Gone => None,
        };
        self.standings(level).into_iter().filter_map(behind).collect()
    }

    /// Whom a raise to this level leaves behind, in words.
    fn left_behind(&self, level: Level) -> String {
        let standings = self.standings(level).into_iter();
        let gone = standings.filter(|(_, stands)| matches!(stands, Stands::Gone));
        let gone: Vec<_> =
            gone.map(|(row, _)| format!("{}:{}", row.addresses.ip, row.addresses.port)).collect();
        match gone.is_empty() {
            true => String::new(),
            false => format!("; unreachable for long, and without a copy of a shard: {}", gone.join(", ")),
        }
    }

    fn standings(&self, level: Level) -> Vec<(&NodeRow, Stands)> {
        let heard = self.heard();
        let stands = |row: &NodeRow| {
            let (reads, silence) = match heard.get(&row.id) {
                // What an earlier life has read says nothing of this one.
                Some((life, reads, ago)) => {
                    (Some(*reads).filter(|_| *life == row.incarnation && !row.dead), *ago)
                }
                None => (None, self.listening),
            };
            let has_copy = row.whole && !row.dead && row.shard.is_some();
            match reads {
                Some(reads) if reads >= level => Stands::Reads,
                _ if silence >= GONE && !has_copy => Stands::Gone,
                _ if silence >= GONE => Stands::Behind(
                    "unreachable, and may hold the only copy of its shard: `capstan lost` gives it up"
                        .to_owned(),
                ),
                Some(reads) => Stands::Behind(format!("supports level {reads}")),
                None => Stands::Behind("no heartbeat yet".to_owned()),
            }
        };
        self.topology.nodes.values().map(|row| (row, stands(row))).collect()
    }

    /// The nodes that can be forgotten, the longest silent first, as many as there is room wanted for.
    fn evictable(&self) -> Vec<(NodeId, Incarnation, String)> {
        let over = (self.topology.nodes.len() + ROOM).saturating_sub(NODES_MAX);
        let heard = self.heard();
        let silent = |row: &&NodeRow| heard.get(&row.id).map_or(self.listening, |(.., ago)| *ago);
        let idle = self.topology.nodes.values().filter(|row| row.shard.is_none());
        let mut gone: Vec<&NodeRow> = idle.filter(|row| row.dead || silent(row) >= GONE).collect();
        gone.sort_by_key(|row| (!row.dead, std::cmp::Reverse(silent(row))));
        let why = |row: &NodeRow| match row.dead {
            true => "its process has exited".to_owned(),
            false => format!("unreachable for {} s", silent(&row).as_secs()),
        };
        gone.into_iter().take(over).map(|row| (row.id, row.incarnation, why(row))).collect()
    }

    fn heard(&self) -> BTreeMap<NodeId, (Incarnation, Level, Duration)> {
        let read = |report: &v1::NodeReport| {
            let last = report.last.as_ref()?;
            let life = Incarnation::try_from(last.incarnation.clone()?).ok()?;
            let ago = Duration::from_millis(report.heartbeat_age_ms).min(self.listening);
            Some((NodeId::from_slice(&report.node).ok()?, (life, Level::announced(last.level), ago)))
        };
        self.reports.iter().filter_map(read).collect()
    }
}

/// How a node stands to a level.
enum Stands {
    /// It reads it.
    Reads,
    /// It was silent for [`GONE`], and nothing would be lost with it.
    Gone,
    /// It is waited for, and why.
    Behind(String),
}

/// For how long this server has been hearing the nodes without a gap: as the leader under one id, and awake.
#[derive(Debug, Clone, Copy)]
struct Ear {
    office: Option<LeaderId>,
    since: Boot,
    looked: Boot,
}

impl Ear {
    /// Called at every look, *behind* reading what the nodes have said: so a pause before that is a gap, and whoever was not
    /// heard in it may have spoken.
    fn listening(&mut self, office: Option<LeaderId>, now: Boot) -> Duration {
        if self.office != office || now.since(self.looked) > GAP {
            self.since = now;
        }
        (self.office, self.looked) = (office, now);
        now.since(self.since)
    }
}

/// Sees to it for as long as this server runs; does nothing while it does not lead.
pub(crate) async fn run(raft: MetaRaft, leases: Arc<Controller>) {
    let mut said = Vec::new();
    let clock = raft.env().clock.clone();
    let mut ear = Ear { office: None, since: clock.boot(), looked: clock.boot() };
    let mut pause = LOOK_EVERY;
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, LOOK_EVERY)).await;
        leases.look_at_ttl(&raft.state());
        let mine = raft.leads();
        let _kept = raft.keep_level().await;
        let reports = mine.and_then(|mine| leases.reports_under(mine));
        let listening = ear.listening(mine, clock.boot());
        let state = raft.state();
        let (Some(mine), Some(reports), Some(_)) = (mine, reports, state.group()) else { continue };
        let census = Census { topology: state.topology(), reports: &reports, listening };
        let body = match census.topology.level < Level::NEWEST {
            true => raise(&raft, census, &mut said).await,
            false => batch(&raft, mine, [settings::initial(&state, &reports), evictions(census)].concat()),
        };
        drop(state);
        if let Some(body) = body {
            let before = raft.level();
            propose(&raft, command(&raft, mine, body)).await;
            let level = raft.level();
            if level > before {
                tracing::info!(
                    "raised the feature level from {before} to {level}: releases that do not support it can no longer join"
                );
                // Settings from nodes' configurations have waited for it.
                pause = Duration::ZERO;
            }
        }
    }
}

/// The highest level that everybody reads, if it is above the present one.
async fn raise(raft: &MetaRaft, census: Census<'_>, said: &mut Vec<String>) -> Option<Body> {
    let present = census.topology.level;
    // The servers are asked only once no node stands in the way.
    let waits = census.nodes_behind(Level(present.0 + 1));
    let members = if waits.is_empty() { members::show(raft).await.members } else { Vec::new() };
    let next = (present.0 + 1..=Level::NEWEST.0).rev().map(Level);
    let next = next.into_iter().find(|next| waits.is_empty() && census.behind(*next, &members).is_empty());
    let Some(level) = next else {
        let behind = if waits.is_empty() { census.behind(Level::NEWEST, &members) } else { waits };
        if *said != behind {
            tracing::info!(waiting_for = behind.join(", "), "the feature level stays at {present}");
            *said = behind;
        }
        return None;
    };
    let (nodes, left) = (census.topology.nodes.len(), census.left_behind(level));
    let evidence = format!("{} meta servers, {nodes} data nodes{left}", members.len());
    Some(Body::Raise { level, evidence })
}

fn evictions(census: Census<'_>) -> Vec<Body> {
    census
        .evictable()
        .into_iter()
        .map(|(node, incarnation, why)| Body::Evict { node, incarnation, why })
        .collect()
}

fn batch(raft: &MetaRaft, mine: LeaderId, bodies: Vec<Body>) -> Option<Body> {
    let commands: Vec<Command> = bodies.into_iter().map(|body| command(raft, mine, body)).collect();
    (!commands.is_empty()).then_some(Body::Batch(commands))
}

/// It rests on reports, so it names the leader that had them (rule `decision-names-leader`), whoever leads by now.
fn command(raft: &MetaRaft, mine: LeaderId, body: Body) -> Command {
    let env = raft.env();
    let mut request = [0; 16];
    env.random.fill(&mut request);
    let author = format!("meta {}", raft.me());
    Command { request: RequestId(request), author, at: env.clock.wall(), leader: Some(mine), body }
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
    use capstan_proto::topology::{Addresses, ProcessPlace, Row};

    fn life(counter: u64) -> Incarnation {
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
            incarnation: life(2),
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
    fn the_level_waits_for_every_server_and_every_life_of_a_node_but_not_for_nodes_that_are_gone() {
        let mut topology = Topology::default();
        (1..=4).for_each(|number| topology.set(row(number, None, number == 4)));
        let (now, second) = (Duration::ZERO, Level::SECOND);
        let behind = |reports: &[v1::NodeReport], listening, members: &[v1::Member]| {
            Census { topology: &topology, reports, listening }.behind(second, members)
        };
        // 1 is new, 2 is old, 3 was new in an earlier life, 4 has ended and may start again as anything.
        let reports = [report(1, life(2), 2, now), report(2, life(2), 0, now), report(3, life(1), 2, now)];
        let waits = behind(&reports, now, &[]);
        assert_eq!(
            waits,
            [
                "node ::1:2 (supports level 1)",
                "node ::1:3 (no heartbeat yet)",
                "node ::1:4 (no heartbeat yet)"
            ]
        );
        // Silent for long, whether heard of once or never.
        let reports = [report(1, life(2), 2, now), report(2, life(2), 0, GONE), report(3, life(2), 2, now)];
        assert_eq!(behind(&reports, GONE, &[]), [""; 0]);
        let server = |id, level, reachable| v1::Member { id, level, reachable, ..v1::Member::default() };
        let waits = behind(&reports, GONE, &[server(1, 2, true), server(2, 0, true), server(3, 0, false)]);
        assert_eq!(waits, ["meta server 2 at  (supports level 1)", "meta server 3 at  (unreachable)"]);
    }

    /// Refused for its level it could give its copy to nobody, and what replaces it starts empty.
    #[test]
    fn the_level_waits_for_a_silent_node_that_may_hold_the_only_copy_until_it_is_declared_lost() {
        let mut topology = Topology::default();
        let member = |number, whole, dead| {
            let Row::Node(node) = row(number, Some(ShardId([1; 20])), dead) else { unreachable!() };
            Row::Node(NodeRow { whole, ..node })
        };
        topology.set(member(1, true, false));
        topology.set(member(2, false, false));
        let reports = [report(1, life(2), 1, GONE), report(2, life(2), 1, GONE)];
        let census = Census { topology: &topology, reports: &reports, listening: GONE };
        let waits = census.behind(Level::NEWEST, &[]);
        assert!(
            waits.len() == 1 && waits[0].contains("::1:1 (unreachable") && waits[0].contains("lost"),
            "{waits:?}"
        );
        topology.set(member(1, true, true));
        let census = Census { topology: &topology, reports: &reports, listening: GONE };
        assert_eq!(census.behind(Level::NEWEST, &[]), [""; 0]);
        let left = census.left_behind(Level::NEWEST);
        assert!(left.contains("::1:1, ::1:2"), "the history names them: {left}");
    }

    /// The leader as it looks once a second, from when it took office until it has heard everybody for longer than [`GONE`].
    fn long_in_office(mine: LeaderId) -> (Ear, Boot) {
        let mut ear = Ear { office: None, since: Boot(0), looked: Boot(0) };
        let (mut now, mut listening) = (Boot(0), Duration::ZERO);
        while listening <= GONE {
            now = now.after(LOOK_EVERY);
            listening = ear.listening(Some(mine), now);
        }
        (ear, now)
    }

    #[test]
    fn a_leader_that_was_paused_takes_nobody_for_gone_whom_it_could_not_hear() {
        let mine = LeaderId { term: 3, node: MetaId(1) };
        let (mut ear, paused) = long_in_office(mine);
        let pause = 6 * GONE;
        let listening = ear.listening(Some(mine), paused.after(pause));
        let mut topology = Topology::default();
        (0..NODES_MAX).for_each(|number| topology.set(row(number, None, false)));
        // All have spoken a moment before the pause, but for those that this leader has never heard.
        let reports: Vec<_> = (9..NODES_MAX).map(|number| report(number, life(2), 1, pause)).collect();
        let census = Census { topology: &topology, reports: &reports, listening };
        assert_eq!(census.behind(Level::SECOND, &[]).len(), NODES_MAX, "the level would leave them behind");
        assert_eq!(census.evictable(), []);
    }

    #[test]
    fn a_leader_in_another_office_has_heard_nobody_yet() {
        let mine = LeaderId { term: 3, node: MetaId(1) };
        let (mut ear, now) = long_in_office(mine);
        let next = LeaderId { term: 5, ..mine };
        assert!(ear.listening(Some(mine), now.after(LOOK_EVERY)) > GONE);
        assert_eq!(ear.listening(Some(next), now.after(2 * LOOK_EVERY)), Duration::ZERO);
    }

    #[test]
    fn a_nearly_full_table_forgets_ended_and_silent_nodes_without_a_shard_and_nobody_else() {
        let mut topology = Topology::default();
        let alive: Vec<_> = (0..NODES_MAX - 1).map(|n| report(n, life(2), 2, Duration::ZERO)).collect();
        (0..NODES_MAX - 1)
            .for_each(|n| topology.set(row(n, Some(ShardId([1; 20])).filter(|_| n < 9), n < 12)));
        let census = Census { topology: &topology, reports: &alive, listening: GONE };
        let evicted =
            |census: Census<'_>| census.evictable().into_iter().map(|(node, ..)| node).collect::<Vec<_>>();
        assert_eq!(evicted(census), [id(9), id(10), id(11)]);
        let silent = Census { reports: &alive[..50], ..census };
        assert_eq!(evicted(silent).len(), ROOM - 1);
        topology.set(Row::NodeGone(id(0)));
        (100..200).for_each(|n| topology.set(Row::NodeGone(id(n))));
        assert!(evicted(Census { topology: &topology, reports: &alive[..50], listening: GONE }).is_empty());
    }
}
