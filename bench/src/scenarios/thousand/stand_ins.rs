//! Stand-ins for data nodes, so that two cores can run a thousand of them beside the meta group.
//!
//! To the meta group a stand-in is an idle node: it has its own connections, on which it registers, sends
//! heartbeats at the real rate, watches and reports usage. It has no keys, log or peers, and all stand-ins
//! share one copy of the cluster state.

use bytes::Bytes;
use capstan_node::control::client::MetaGroup;
use capstan_node::control::watch::apply_event;
use capstan_proto::auth::Secret;
use capstan_proto::env::{BootInstant, Clock, Env, Random, RealClock, RealRandom};
use capstan_proto::ids::{GroupId, NodeId};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::v1::watch_client::WatchClient;
use capstan_proto::timing::{
    LEASE_TTL_DEFAULT_MS, PROMISE_MS, heartbeat_every_ms, replica_heartbeat_every_ms,
};
use capstan_proto::topology::{NodeRow, ShardRow, Topology};
use capstan_proto::usage::RANGE_SLOTS;
use capstan_proto::witness::FenceStage;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The number of stand-ins that announce the same IP address.
pub(super) const NODES_PER_HOST: u32 = 10;
/// The keys, their size and the commands per second that a primary claims for each range of its slots.
const RANGE_KEYS: u64 = 2000;
const KEY_BYTES: u64 = 120;
const RANGE_COMMANDS: u64 = 20;

/// What all stand-ins share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) state: watch::Sender<Arc<Topology>>,
    /// The nodes that have been stopped, and when.
    pub(super) lost: OnceLock<(BTreeSet<NodeId>, BootInstant)>,
    /// How often a running node was marked as failed.
    pub(super) wrong_marks: AtomicUsize,
}

impl Shared {
    fn lost_at(&self, node: NodeId) -> Option<BootInstant> {
        self.lost.get().filter(|(nodes, _)| nodes.contains(&node)).map(|(_, time)| *time)
    }

    fn replace_state(&self, next: Topology) {
        let next = Arc::new(next);
        let before = self.state.send_replace(Arc::clone(&next));
        let marked = next
            .nodes
            .written_since(&before.nodes)
            .filter(|row| row.is_failed() && !before.nodes.get(&row.id).is_some_and(NodeRow::is_failed));
        self.wrong_marks.fetch_add(marked.filter(|row| self.lost_at(row.id).is_none()).count(), Relaxed);
    }
}

/// One stand-in.
pub(super) struct StandIn {
    pub(super) id: NodeId,
    addresses: v1::Addresses,
    /// The meta group's id.
    group: GroupId,
    /// The connection for heartbeats, and that for the watch and the usage reports.
    leader: MetaGroup,
    watched: MetaGroup,
    shared: Arc<Shared>,
}

/// Calls `attempt` again and again, with the server that `group` chooses after each failure.
async fn retry<F: Future<Output = Result<(), Status>>>(
    group: &MetaGroup,
    attempt: impl Fn(Channel) -> F,
) -> ! {
    loop {
        if let Ok((address, channel)) = group.pick() {
            group.keep_only(&address);
            if let Err(status) = attempt(channel).await {
                group.failed(&address, &status);
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn open_watch(
    channel: Channel,
    node: NodeId,
    from: Option<v1::Version>,
) -> Result<tonic::Streaming<v1::WatchEvent>, Status> {
    let request =
        v1::WatchRequest { from, node: node.0.to_vec().into(), level: Level::NEWEST.0, obeys: None };
    Ok(WatchClient::new(channel).watch(request).await?.into_inner())
}

/// Keeps the shared copy of the cluster state up to date.
pub(super) async fn follow_state(metas: MetaGroup, group: GroupId, shared: Arc<Shared>) -> ! {
    let follow = async |channel| {
        let mut events = open_watch(channel, NodeId([0; 20]), None).await?;
        while let Some(event) = events.message().await? {
            let next = apply_event(&shared.state.borrow(), event, group)
                .map_err(|why| Status::internal(why.to_string()))?;
            next.into_iter().for_each(|next| shared.replace_state(next));
        }
        Ok(())
    };
    retry(&metas, follow).await
}

impl StandIn {
    /// Creates the stand-in with this `number`. Its address is reserved for benchmarks, and is never dialled.
    pub(super) fn new(number: u32, metas: &str, group: GroupId, shared: Arc<Shared>) -> io::Result<Self> {
        let (mut id, port) = ([0; 20], 7000 + number % NODES_PER_HOST);
        RealRandom.fill(&mut id);
        let ip = format!("198.18.0.{}", 1 + number / NODES_PER_HOST);
        let addresses = v1::Addresses { ip, port, peer_port: port + 10_000, ..Default::default() };
        let client = || MetaGroup::new(&Env::real(), &Secret::NONE, metas).map_err(io::Error::other);
        let (leader, watched) = (client()?, client()?);
        watched.randomize();
        Ok(Self { id: NodeId(id), addresses, group, leader, watched, shared })
    }

    /// Registers, and then acts as a node until the future is dropped.
    pub(super) async fn run(self) -> ! {
        let beating = retry(&self.leader, |channel| self.register_and_beat(channel));
        let watching = retry(&self.watched, |channel| self.watch_and_report(channel));
        tokio::select! { biased; never = beating => never, never = watching => never }
    }

    async fn register(&self, server: &mut NodesClient<Channel>) -> Result<(), Status> {
        let request = v1::RegisterRequest {
            node: self.id.0.to_vec().into(),
            token: self.id.0[..16].to_vec().into(),
            place: Some(v1::ProcessPlace { machine: self.addresses.ip.clone(), ..Default::default() }),
            addresses: Some(self.addresses.clone()),
            software: capstan_node::CAPSTAN_VERSION.to_owned(),
            level: Level::NEWEST.0,
            ..Default::default()
        };
        let reply = server.register(request).await?.into_inner();
        if reply.incarnation.is_none() {
            return Err(Status::unavailable(reply.rejected_why + &reply.wait_why));
        }
        Ok(())
    }

    fn heartbeat_interval(&self) -> Duration {
        let state = self.shared.state.borrow();
        Duration::from_millis(match state.led_by(self.id) {
            Some(_) => heartbeat_every_ms(LEASE_TTL_DEFAULT_MS),
            None => replica_heartbeat_every_ms(LEASE_TTL_DEFAULT_MS, state.nodes.len()),
        })
    }

    async fn register_and_beat(&self, channel: Channel) -> Result<(), Status> {
        let mut server = NodesClient::new(channel);
        if !self.shared.state.borrow().nodes.contains_key(&self.id) {
            self.register(&mut server).await?;
        }
        let (sender, heartbeats) = mpsc::channel(4);
        let mut replies = server.heartbeat(ReceiverStream::new(heartbeats)).await?.into_inner();
        // Real nodes have started at different times, so their heartbeats do not arrive together.
        let mut due = Box::pin(tokio::time::sleep(
            self.heartbeat_interval().mul_f64((RealRandom.u64() % 1000) as f64 / 1000.0),
        ));
        for sequence in 1.. {
            loop {
                tokio::select! {
                    biased;
                    () = &mut due => break due = Box::pin(tokio::time::sleep(self.heartbeat_interval())),
                    reply = replies.message() => match reply? {
                        Some(reply) if reply.ask => break,
                        Some(_) => {}
                        None => return Ok(()),
                    },
                }
            }
            let heartbeat = self.heartbeat(sequence);
            heartbeat.into_iter().for_each(|heartbeat| drop(sender.try_send(heartbeat)));
        }
        Ok(())
    }

    /// Returns the next heartbeat, or `None` if the shared state does not have this node yet.
    fn heartbeat(&self, sequence: u64) -> Option<v1::HeartbeatRequest> {
        let state = Arc::clone(&self.shared.state.borrow());
        let (row, version) = (state.nodes.get(&self.id)?, Some((&state.version).into()));
        let plain = v1::HeartbeatRequest {
            sequence,
            node: self.id.0.to_vec().into(),
            incarnation: Some((&row.incarnation).into()),
            version,
            confirmed: version,
            in_force: version,
            users: version,
            health: Some(v1::Health {
                wall_ms: RealClock.wall().0,
                password_tag: Some(0),
                lag_ms: Some(0),
                ..Default::default()
            }),
            addresses: Some(self.addresses.clone()),
            level: Level::NEWEST.0,
            obeys: Some(v1::Obeyed { group: self.group.0.to_vec().into(), ..Default::default() }),
            ..Default::default()
        };
        let Some(shard) = row.shard.and_then(|id| state.shards.get(&id)) else { return Some(plain) };
        let (id, epoch) = (Bytes::copy_from_slice(&shard.id.0), shard.epoch.0);
        let member = v1::HeartbeatRequest {
            position: Some(v1::Position { epoch, batch: 1 }),
            disk: Some(v1::DiskLog { shard: id.clone(), intact: true, ..Default::default() }),
            ..plain
        };
        if shard.primary == self.id {
            return Some(v1::HeartbeatRequest {
                role: 1,
                shard: id,
                epoch,
                witnesses: proposal(&state, shard),
                ..member
            });
        }
        let (revision, stopped) = (shard.witness_set.revision, shard.witness_set.stage != FenceStage::Open);
        let silent = self
            .shared
            .lost_at(shard.primary)
            .is_some_and(|lost| RealClock.boot().since(lost) >= Duration::from_millis(PROMISE_MS));
        let report = v1::WitnessReport { shard: id.clone(), epoch, revision, silent, stopped };
        let witnessed = Vec::from_iter(shard.witness_set.lists(self.id, row.incarnation).then_some(report));
        Some(v1::HeartbeatRequest { role: 2, whole_of: id, whole_epoch: epoch, witnessed, ..member })
    }

    async fn watch_and_report(&self, channel: Channel) -> Result<(), Status> {
        let mut state = self.shared.state.subscribe();
        let registered = state
            .wait_for(|state| state.nodes.contains_key(&self.id))
            .await
            .map(|state| (&state.version).into());
        let mut events = open_watch(channel.clone(), self.id, registered.ok()).await?;
        let reading = async {
            while events.message().await?.is_some() {}
            Ok(())
        };
        let reporting = async {
            loop {
                let receipt =
                    NodesClient::new(channel.clone()).report_usage(self.usage()).await?.into_inner();
                tokio::time::sleep(Duration::from_millis(receipt.next_ms)).await;
            }
        };
        tokio::select! { biased; ended = reading => ended, ended = reporting => ended }
    }

    /// Returns a made-up usage report of the usual size.
    fn usage(&self) -> v1::NodeUsage {
        let state = Arc::clone(&self.shared.state.borrow());
        let runs = state.led_by(self.id).map(|shard| state.runs_of(shard.id)).unwrap_or_default();
        let slots = runs.iter().flat_map(|run| run.first.index()..=run.last.index());
        let range = |first: usize| {
            let (keys, commands) =
                (RANGE_KEYS + first as u64 % 700, RANGE_COMMANDS + RealRandom.u64() % RANGE_COMMANDS);
            v1::SlotUsage { first: first as u32, keys, bytes: keys * KEY_BYTES, commands }
        };
        let ranges = Vec::from_iter(slots.filter(|slot| slot.is_multiple_of(RANGE_SLOTS)).map(range));
        let keys = ranges.iter().map(|range| range.keys).sum();
        let sample = v1::UsageSample {
            time_ms: RealClock.wall().0,
            commands: ranges.iter().map(|range| range.commands).sum(),
            keys,
            memory_bytes: keys * KEY_BYTES,
            ..Default::default()
        };
        v1::NodeUsage {
            node: self.id.0.to_vec().into(),
            current: Some(sample),
            samples: vec![sample],
            ranges,
            ..Default::default()
        }
    }
}

/// Returns the proposal that makes a shard's running replicas its witnesses, unless they are already.
fn proposal(state: &Topology, shard: &ShardRow) -> Option<v1::WitnessProposal> {
    let replicas = shard.replicas.iter().filter_map(|id| state.nodes.get(id)).filter(|row| !row.is_failed());
    let witness = |row: &NodeRow| v1::Witness {
        node: row.id.0.to_vec().into(),
        incarnation: Some((&row.incarnation).into()),
        status: 0,
    };
    let is_missing = shard.witness_set.witnesses.is_none() && replicas.clone().next().is_some();
    is_missing.then(|| v1::WitnessProposal {
        epoch: shard.epoch.0,
        revision: shard.witness_set.revision,
        witnesses: Some(v1::WitnessList { members: replicas.map(witness).collect() }),
    })
}
