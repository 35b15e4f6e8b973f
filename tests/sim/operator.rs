//! The actors around the simulated cluster. An operator forms it as `capstan dev` does, changes settings and
//! requests failovers. Supervisors report the exits of data nodes. One observer per meta server follows every
//! version that the server applies.

use crate::deaths::Deaths;
use crate::node::{port, secret};
use crate::stage::Stage;
use bytes::Bytes;
use capstan_meta::planner::witnesses;
use capstan_node::control::client::MetaGroup;
use capstan_node::control::watch::apply_event;
use capstan_proto::env::Env;
use capstan_proto::level::Level;
use capstan_proto::migration::Migration;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::rpc::v1::watch_client::WatchClient;
use capstan_proto::rpc::{transport, v1};
use capstan_proto::slot::SLOTS;
use capstan_proto::topology::{NodeRow, Row, ShardRow, Topology};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tonic::Status;

const PAUSE: Duration = Duration::from_millis(100);
const LIMIT: Duration = Duration::from_secs(6);
/// The history is polled once per this many `PAUSE` intervals.
const HISTORY_EVERY: u32 = 20;
/// `capstan lost` is tried once per this many `PAUSE` intervals.
const LOST_EVERY: u32 = 4;

/// The kind of a promotion, according to the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Requested by an operator, or by a node that is about to stop.
    Planned,
    /// Forced by an operator, who accepted data loss.
    Forced,
    /// The primary's death was proved.
    Dead,
    /// The primary's lease expired.
    LeaseOver,
    /// The primary's next incarnation was promoted without its data.
    NoCopyLeft,
}

impl Kind {
    fn of(why: &str) -> Option<Self> {
        let known = [
            ("planned failover", Self::Planned),
            ("forced failover", Self::Forced),
            ("the primary's process has ended", Self::Dead),
            ("the primary's lease is over", Self::LeaseOver),
            ("the primary's process was replaced", Self::NoCopyLeft),
        ];
        known.into_iter().find(|(begin, _)| why.starts_with(begin)).map(|(_, kind)| kind)
    }

    /// As it is counted.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Forced => "forced",
            Self::Dead => "the end was proved",
            Self::LeaseOver => "the lease was over",
            Self::NoCopyLeft => "no copy was left",
        }
    }
}

/// The operator's pending requests, and the promotions that it has found in the history.
#[derive(Debug, Default)]
pub(crate) struct OperatorTasks {
    /// Settings to change, each with its new value.
    pub(crate) settings: VecDeque<(&'static str, String)>,
    /// The nodes to declare lost, each with whether its machine is powered off. The driver removes a node
    /// before it switches the machine on.
    pub(crate) lost: BTreeMap<usize, bool>,
    /// The shards whose listed processes are to be confirmed as stopped, each by the index of its first node.
    pub(crate) stopped: BTreeSet<usize>,
    /// Failovers to request: the index of the shard's first node, and whether to force it.
    pub(crate) failovers: VecDeque<(usize, bool)>,
    /// The migration to request.
    pub(crate) migration: Option<Migration>,
    /// CLUSTER subcommands to request, in order.
    pub(crate) cluster_commands: VecDeque<v1::Asked>,
    /// Other changes to request, in order.
    pub(crate) verbs: VecDeque<Verb>,
    /// Whether a change was sent whose outcome is not known yet.
    is_waiting: bool,
    /// Promotions by shard number and epoch.
    pub(crate) kinds: BTreeMap<(u32, u64), Kind>,
    /// The promotions for which the history says `possible loss`.
    pub(crate) possible_losses: BTreeSet<(u32, u64)>,
    /// The last event of the history that was read.
    after: u64,
}

/// A change that was sent and whose outcome is not known yet.
struct PendingChange {
    request: [u8; 16],
    verb: Verb,
}

/// Forms the cluster, then looks on and does what the plan wants of an operator.
pub(crate) async fn operate(stage: Stage, env: Env, metas: String) -> Result<(), String> {
    let group = MetaGroup::new(&env, &secret(), &metas).map_err(|error| error.to_string())?;
    let (mut rounds, mut open) = (0u32, None::<PendingChange>);
    loop {
        tokio::time::sleep(PAUSE).await;
        rounds += 1;
        if rounds.is_multiple_of(HISTORY_EVERY) && stage.is_formed() {
            read_history(&stage, &group).await;
        }
        if rounds.is_multiple_of(LOST_EVERY) {
            declare_lost(&stage, &env, &group).await;
            confirm_stopped(&stage, &env, &group).await;
        }
        if stage.is_formed() && open.is_none() && !stage.wishes(|wishes| wishes.wants()) && !has_drain(&stage)
        {
            continue;
        }
        let Ok(topology) = state(&stage, &group).await else { continue };
        let verb = open.take().or_else(|| match next_step(&stage, &topology, &env) {
            Forming::Next(verb) => Some(fresh(&env, verb)),
            Forming::Wait => None,
            Forming::Formed => {
                if !stage.is_formed() {
                    stage.set_formed();
                }
                stage.wishes(|wishes| wishes.next(&topology)).map(|verb| fresh(&env, verb))
            }
        });
        if let Some(change) = verb {
            stage.wishes(|wishes| wishes.is_waiting = true);
            match propose(&group, &change).await {
                Ok(said) => stage.event(&format!("operator: {said}")),
                // Unknown: the same request id asks again.
                Err(_) => open = Some(change),
            }
            stage.wishes(|wishes| wishes.is_waiting = open.is_some());
        }
    }
}

/// Runs `capstan lost` once for each node that is to be declared lost. The operator states that a machine is
/// powered off only if that is true, so not while the recorded incarnation runs on another machine.
async fn declare_lost(stage: &Stage, env: &Env, group: &MetaGroup) {
    for place in stage.wishes(|wishes| wishes.lost.keys().copied().collect::<Vec<_>>()) {
        let Ok(topology) = state(stage, group).await else { return };
        let Some(node) = at(&topology, place).map(|row| row.id) else { continue };
        let Some(is_off) = stage.wishes(|wishes| wishes.lost.get(&place).copied()) else { continue };
        let powered_off = is_off && stage.shared.lock().process_of(node).is_none();
        let change = fresh(env, Verb::Lost(v1::LostVerb { node: node.0.to_vec().into(), powered_off }));
        let Ok(reply) = send(group, change.request, change.verb).await else { return };
        let name = if powered_off { "operator: lost --powered-off" } else { "operator: lost" };
        if reply.done {
            stage.count(&format!("{name}: done"));
            stage.wishes(|wishes| wishes.lost.remove(&place));
        }
        stage.event(&format!("{name} {node}: {}", if reply.done { "done" } else { &reply.rejected_why }));
    }
}

/// Runs `capstan confirm-stopped` once for each shard that needs it.
async fn confirm_stopped(stage: &Stage, env: &Env, group: &MetaGroup) {
    for place in stage.wishes(|wishes| wishes.stopped.clone()) {
        let shard = stage.shared.lock().shard_of(place).cloned();
        let Some(verb) = shard.and_then(|shard| statement(stage, &shard)) else { continue };
        let change = fresh(env, verb);
        let Ok(reply) = send(group, change.request, change.verb).await else { return };
        if reply.done {
            stage.count("operator: confirm-stopped: done");
            stage.wishes(|wishes| wishes.stopped.remove(&place));
        }
        stage.event(&format!(
            "operator: confirm-stopped: {}",
            if reply.done { "done" } else { &reply.rejected_why }
        ));
    }
}

/// Returns the statement that the processes which `shard` lists are gone, or `None` if it would be false.
pub(crate) fn statement(stage: &Stage, shard: &ShardRow) -> Option<Verb> {
    let running: Vec<_> = stage.shared.lock().processes.values().filter_map(|it| it.incarnation()).collect();
    let is_true =
        witnesses::listed(shard).all(|process| !running.contains(&(process.node, process.incarnation)));
    is_true.then(|| Verb::Stopped(witnesses::statement(shard)))
}

/// Returns whether a node is drained. `capstan lost` drains a node, and the operator undoes that, because
/// every node returns.
fn has_drain(stage: &Stage) -> bool {
    stage.shared.lock().checks.newest().is_some_and(|topology| !topology.drained.is_empty())
}

fn fresh(env: &Env, verb: Verb) -> PendingChange {
    let mut request = [0; 16];
    env.random.fill(&mut request);
    PendingChange { request, verb }
}

impl OperatorTasks {
    /// Returns whether every request has been answered.
    pub(crate) fn is_idle(&self) -> bool {
        !self.wants() && !self.is_waiting
    }

    fn wants(&self) -> bool {
        !self.settings.is_empty()
            || !self.verbs.is_empty()
            || self.migration.is_some()
            || !self.failovers.is_empty()
            || !self.cluster_commands.is_empty()
    }

    fn next_setting(&mut self) -> Option<Verb> {
        let (name, value) = self.settings.pop_front()?;
        Some(Verb::SetSetting(v1::Setting { name: name.to_owned(), value }))
    }

    /// What is wanted next.
    fn next(&mut self, topology: &Topology) -> Option<Verb> {
        if let Some(node) = topology.drained.first() {
            return Some(Verb::Drain(v1::DrainVerb { node: node.0.to_vec().into(), end: true }));
        }
        if let Some(verb) = self.verbs.pop_front() {
            return Some(verb);
        }
        if let Some(migration) = self.migration.take() {
            return Some(Verb::BeginMigration((&migration).into()));
        }
        if let Some(command) = self.cluster_commands.pop_front() {
            return Some(Verb::Asked(command));
        }
        let (place, forced) = self.failovers.pop_front()?;
        let shard = at(topology, place)?.shard?;
        let shard = shard.0.to_vec().into();
        Some(Verb::Failover(v1::FailoverVerb { shard, candidate: None, kind: u32::from(forced) }))
    }
}

enum Forming {
    /// The next admin command to send.
    Next(Verb),
    /// A node has not registered yet.
    Wait,
    /// Every slot has an owner, and every shard its nodes.
    Formed,
}

pub(crate) fn at(topology: &Topology, node: usize) -> Option<&NodeRow> {
    topology.nodes.values().find(|row| row.addresses.port == port(node))
}

/// As `capstan dev` forms a cluster: shards in the order of the ports, their slots, then their replicas.
/// Settings come first.
fn next_step(stage: &Stage, topology: &Topology, env: &Env) -> Forming {
    if topology.level < Level::NEWEST {
        return Forming::Wait;
    }
    if let Some(verb) = stage.wishes(OperatorTasks::next_setting) {
        return Forming::Next(verb);
    }
    let join = |node: &NodeRow, shard: Option<Bytes>, new_shard: Bytes| {
        Forming::Next(Verb::Join(v1::JoinVerb { node: node.id.0.to_vec().into(), shard, new_shard }))
    };
    let (layout, shards) = (stage.setup.layout, stage.setup.layout.shards());
    let founders: Option<Vec<&NodeRow>> = (0..shards).map(|place| at(topology, place)).collect();
    let Some(founders) = founders else { return Forming::Wait };
    for (place, node) in founders.iter().enumerate() {
        let Some(shard) = node.shard else {
            let mut shard = [0; 20];
            env.random.fill(&mut shard);
            return join(node, None, shard.to_vec().into());
        };
        if topology.runs_of(shard).is_empty() {
            let bound = |at: usize| (at * usize::from(SLOTS)).div_ceil(shards) as u32;
            let run = v1::SlotRun { first: bound(place), last: bound(place + 1) - 1, owner: None };
            let shard = shard.0.to_vec().into();
            return Forming::Next(Verb::AddSlots(v1::AddSlotsVerb { shard, runs: vec![run] }));
        }
    }
    for place in shards..layout.nodes() {
        let Some(node) = at(topology, place) else { return Forming::Wait };
        if node.shard.is_none() {
            let shard = founders.get(layout.shard_of(place)).and_then(|founder| founder.shard);
            return join(node, shard.map(|shard| shard.0.to_vec().into()), Bytes::new());
        }
    }
    Forming::Formed
}

/// Reads what the history says of promotions since the last look.
async fn read_history(stage: &Stage, group: &MetaGroup) {
    let Ok((address, channel)) = group.pick() else { return };
    let after_index = stage.wishes(|wishes| wishes.after);
    let request = v1::HistoryRequest {
        after_index: after_index.max(1),
        limit: 0,
        shard: String::new(),
        node: String::new(),
        linearizable: true,
    };
    let reply = bounded(AdminClient::new(channel).history(request)).await;
    let Ok(reply) = judge(group, &address, reply) else { return };
    for event in reply.events {
        let index = event.version.map(|version| version.index).unwrap_or_default();
        let promoted = promotion(&event.what);
        stage.wishes(|wishes| {
            wishes.after = wishes.after.max(index);
            if let (Some(promoted), Some(kind)) = (promoted, Kind::of(&event.why)) {
                wishes.kinds.insert(promoted, kind);
                wishes.possible_losses.extend(event.why.contains("possible loss").then_some(promoted));
            }
        });
        if promoted.is_some() {
            stage.event(&format!("history: {}: {}; {}", event.what, event.why, event.evidence));
        }
    }
}

/// The shard number and the epoch in "promoted node N to primary of shard S in epoch E".
fn promotion(what: &str) -> Option<(u32, u64)> {
    let (_, rest) = what.split_once(" to primary of shard ")?;
    let (number, rest) = rest.split_once(" in epoch ")?;
    let epoch: String = rest.chars().take_while(char::is_ascii_digit).collect();
    Some((number.parse().ok()?, epoch.parse().ok()?))
}

/// The data nodes' supervisors: the meta group hears of each end through the very code that they use.
pub(crate) async fn supervise(stage: Stage, env: Env, metas: Vec<String>) -> Result<(), String> {
    let mut supervisors = BTreeMap::new();
    loop {
        for death in stage.take_deaths().await {
            stage.event(&format!("the end of {} in incarnation {} is reported", death.node, death.token));
            let start = || Deaths::start(env.clone(), secret(), metas.clone());
            supervisors.entry(death.node).or_insert_with(start).tell(death).await;
        }
    }
}

async fn state(stage: &Stage, group: &MetaGroup) -> Result<Topology, Status> {
    let (topology, reply) = fetch(group).await?;
    stage.set_leader(reply.leader);
    stage.version("the operator", &topology);
    Ok(topology)
}

/// The present cluster state, and the rest of the reply.
pub(crate) async fn fetch(group: &MetaGroup) -> Result<(Topology, v1::StateReply), Status> {
    let mut reply = fetch_reply(group).await?;
    let mut topology = Topology::default();
    for row in std::mem::take(&mut reply.rows) {
        topology.set(Row::try_from(row).map_err(|error| Status::internal(error.to_string()))?);
    }
    let version = reply.version.and_then(|version| version.try_into().ok());
    topology.version = version.unwrap_or_default();
    Ok((topology, reply))
}

/// Makes one linearizable read of the cluster state.
pub(crate) async fn fetch_reply(group: &MetaGroup) -> Result<v1::StateReply, Status> {
    let (address, channel) = group.pick().map_err(|error| Status::internal(error.to_string()))?;
    let mut client = AdminClient::new(channel);
    judge(group, &address, bounded(client.state(v1::StateRequest { linearizable: true })).await)
}

async fn propose(group: &MetaGroup, change: &PendingChange) -> Result<String, Status> {
    let reply = send(group, change.request, change.verb.clone()).await?;
    Ok(if reply.done { "done".to_owned() } else { format!("rejected: {}", reply.rejected_why) })
}

/// Sends a request once.
pub(crate) async fn send(group: &MetaGroup, id: [u8; 16], verb: Verb) -> Result<v1::ProposeReply, Status> {
    let (address, channel) = group.pick().map_err(|error| Status::internal(error.to_string()))?;
    let mut client = AdminClient::new(channel);
    let request = v1::ProposeRequest {
        request_id: Bytes::copy_from_slice(&id),
        author: "the operator".into(),
        obeys: None,
        verb: Some(v1::Verb { verb: Some(verb) }),
    };
    judge(group, &address, bounded(client.propose(request)).await)
}

async fn bounded<T>(call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(LIMIT, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no answer")),
    }
}

fn judge<T>(group: &MetaGroup, address: &str, answer: Result<T, Status>) -> Result<T, Status> {
    match &answer {
        Ok(_) => group.set_leader(address),
        Err(status) => group.failed(address, status),
    }
    answer
}

/// Follows one meta server for ever: every version that it applies is checked.
pub(crate) async fn observe(stage: Stage, env: Env, meta: String) -> Result<(), String> {
    let mut copy = Topology::default();
    loop {
        tokio::time::sleep(PAUSE).await;
        let channel = transport::channel(&env, &secret(), &meta).map_err(|error| error.to_string())?;
        let mut client = WatchClient::new(channel);
        let from = (copy.version != Default::default()).then(|| (&copy.version).into());
        let request = v1::WatchRequest { from, node: Bytes::new(), level: Level::NEWEST.0, obeys: None };
        let Ok(mut events) = bounded(client.watch(request)).await else { continue };
        while let Ok(Some(event)) = events.message().await {
            // The group is known with the first state that names it.
            let mut named = copy.clone();
            for row in event.rows.iter().cloned().filter_map(|row| Row::try_from(row).ok()) {
                named.set(row);
            }
            let Some(group) = named.group else { continue };
            match apply_event(&copy, event, group) {
                Ok(Some(next)) => {
                    copy = next;
                    stage.version(&format!("the observer of {meta}"), &copy);
                }
                Ok(None) => {}
                Err(error) => {
                    stage.broken(format!("the observer of {meta} cannot follow: {error}"));
                    copy = Topology::default();
                    break;
                }
            }
        }
    }
}

#[test]
fn promotions_are_read_off_the_history() {
    let what = "promoted node 12ab to primary of shard 3 in epoch 17, empty: data lost";
    assert_eq!(promotion(what), Some((3, 17)));
    assert_eq!(promotion("node 12ab died in life 3"), None);
    assert_eq!(Kind::of("planned failover 4"), Some(Kind::Planned));
}
