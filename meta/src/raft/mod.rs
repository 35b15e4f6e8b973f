//! Runs the pure cluster state on openraft, and provides `MetaRaft`, the handle that the rest of a meta
//! server uses.
//!
//! This module makes no decisions about the cluster. It guarantees that:
//!
//! * within a bounded time, a proposal is applied once, rejected, or reported as having an unknown outcome;
//! * a leader that has lost contact with its quorum is not treated as the leader;
//! * every acknowledged entry is on the disks of a quorum.
//!
//! `config`, `types` and `runtime` set openraft up. `journal` and `log_store` write to disk. `state_machine`
//! and `feed` hold the applied state and serve its watchers. `wire`, `network` and `incoming` connect to the
//! other servers. `hand_over` changes the leader, `leader_tracker` tracks it, and `propose` submits commands
//! to the log, after `timeline` has marked the leader's changes as its own. `catch_up` brings a follower up to date for a read.
//!
//! openraft runs all elections and hand-overs, and ties their timers together: a leader that stalls for 570
//! ms falls silent and is replaced, although its followers would have waited 820 ms. A leader never removes
//! itself, so that a restart cannot leave the newest log with a server that has no vote. The log stays in
//! sled, because earlier releases could not open a log file of our own after a rollback.

mod catch_up;
mod config;
mod feed;
mod hand_over;
mod incoming;
mod journal;
mod leader_tracker;
mod log_store;
mod network;
mod propose;
mod runtime;
mod stall;
mod state_machine;
#[cfg(test)]
mod store_tests;
mod timeline;
mod types;
pub(crate) mod wire;

pub use feed::{Change, Follow, Start};
pub use leader_tracker::QUORUM_WINDOW;
pub use log_store::LogStore;
pub use propose::{PROPOSE_TIMEOUT, ProposeError, Proposed};
pub use state_machine::{Machine, StateMachine};
pub use types::{MetaNode, Raft, Reply, StoreToken, TypeConfig};

pub(crate) use hand_over::HandOverError;
pub(crate) use leader_tracker::LeaderTracker;
pub(crate) use log_store::{Identity, LoadedRecords, REPLACE_SERVER};
pub(crate) use network::{Detours, Links, REMOVED};
pub(crate) use types::{LogId, Vote};

use crate::state::{Command, Outcome, State};
use capstan_proto::env::Env;
use capstan_proto::ids::{LeaderId, MetaId, Version};
use capstan_proto::level::Level;
use capstan_proto::rpc::transport::is_loopback;
use incoming::IncomingSnapshot;
use network::Factory;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{ConfigError, ReadPolicy};
use parking_lot::{Mutex, MutexGuard};
use propose::Proposals;
use runtime::MetaRuntime;
use stall::StallDetector;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use types::Metrics;
use wire::{Addressing, MemberIdentity};

/// How long a linearizable read waits for a quorum's confirmation.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A snapshot is taken early when the Raft log exceeds this many bytes.
const LOG_BYTES_MAX: usize = 64 << 20;
/// How often to check the size of the Raft log and whether the disk is stalled.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a linearizable read was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This server is not the leader, or has lost contact with its quorum.
    #[error("this meta server is not the leader{}", leader.as_deref().map(|at| format!("; the leader is {at}")).unwrap_or_default())]
    NotLeader {
        /// The leader's HOST:PORT, if it is known and is another server.
        leader: Option<String>,
    },
    /// No quorum confirmed the leader in time.
    #[error("no quorum of the meta group confirms the leader")]
    NoQuorum,
    #[error("this meta server is stopping")]
    Stopping,
}

/// A member of the meta group, as recorded in the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRow {
    pub id: MetaId,
    /// The member's address and the token that identifies its data directory.
    pub node: MetaNode,
    /// `true` for a voter, `false` for a learner.
    pub voter: bool,
    /// The last log index known to be replicated to the member. Only the leader knows it.
    pub matched: Option<u64>,
}

/// The voters of the meta group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Voters {
    /// The voters after the membership change in progress, or the current voters if there is no change.
    pub(crate) wanted: BTreeSet<u64>,
    /// A membership change is in progress (joint consensus), so a majority of the old voters is needed too.
    pub(crate) joint: bool,
}

/// The handle to this server's Raft node. Cheap to clone.
#[derive(Clone)]
pub struct MetaRaft {
    shared: Arc<Shared>,
}

struct Shared {
    env: Env,
    me: MemberIdentity,
    raft: Raft,
    machine: Arc<Machine>,
    log: LogStore,
    lead: LeaderTracker,
    links: Links,
    /// The vote under which this server last handed over, and its successor.
    successor: Mutex<Option<(Vote, MetaId)>>,
    incoming_snapshot: Mutex<IncomingSnapshot>,
    proposals: Proposals,
    timeline: Arc<timeline::OwnTimeline>,
    /// Serializes raising the feature level with joins; see [`MetaRaft::lock_level`].
    level_lock: tokio::sync::Mutex<()>,
    /// Has one permit, which is held during a change of the members.
    member_change: Arc<Semaphore>,
    /// How long the disk has been stalled, in milliseconds.
    stall_ms: AtomicU64,
}

impl MetaRaft {
    /// Starts Raft on an opened store, as the member `me` that the data directory belongs to.
    pub(crate) async fn start(
        env: &Env,
        me: MemberIdentity,
        log: LogStore,
        machine: Arc<Machine>,
        links: Links,
    ) -> Result<Self, RaftError<TypeConfig, ConfigError>> {
        machine.inject_bugs(env.rules);
        let (config, factory) = (Arc::new(config::for_server(me.id)), Factory::new(links.clone(), me));
        let state_machine = StateMachine::new(Arc::clone(&machine), &log);
        let starting = Raft::new(me.id, config, factory, log.clone(), state_machine);
        let raft = MetaRuntime::scope(env.random.u64(), starting).await?;
        let lead = LeaderTracker::new(MetaId(me.id), Arc::clone(&env.clock));
        tokio::spawn(lead.clone().run(raft.clone()));
        let timeline = Arc::new(timeline::OwnTimeline::new(Arc::clone(&machine)));
        let proposals = Proposals::start(env, raft.clone(), lead.clone(), Arc::clone(&timeline));
        let shared = Shared {
            env: env.clone(),
            me,
            raft,
            machine,
            log,
            lead,
            links,
            successor: Mutex::default(),
            incoming_snapshot: Mutex::default(),
            proposals,
            timeline,
            level_lock: tokio::sync::Mutex::default(),
            member_change: Arc::new(Semaphore::new(1)),
            stall_ms: AtomicU64::new(0),
        };
        let this = Self { shared: Arc::new(shared) };
        tokio::spawn(monitor_log(Arc::downgrade(&this.shared)));
        Ok(this)
    }

    /// Returns this server's id in the meta group.
    #[must_use]
    pub fn me(&self) -> MetaId {
        MetaId(self.shared.me.id)
    }

    /// Proposes a command and waits at most [`PROPOSE_TIMEOUT`] for its outcome. A rejected command is an
    /// `Ok` outcome.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.submit(command).await.map(|proposed| proposed.outcome)
    }

    /// Like [`MetaRaft::propose`], but also reports whether the command had already been applied, so that the
    /// outcome is the one remembered from that earlier proposal.
    pub async fn submit(&self, command: Command) -> Result<Proposed, ProposeError> {
        let not_leader = |_| ProposeError::NotLeader { leader: self.leader_address() };
        self.leads().ok_or(()).map_err(not_leader)?;
        let bytes_max = propose::size_limit(&command);
        // Convert the command to the format of the current feature level. A command that has no such format
        // is rejected here. It never enters the Raft log, so a retry is evaluated afresh.
        let command = match command.for_log(self.level()) {
            Ok(command) => command,
            Err(why) => return Ok(Proposed { outcome: Outcome::Rejected(why), repeated: false }),
        };
        match self.shared.proposals.propose(command, bytes_max).await {
            Err(ProposeError::NotLeader { .. }) => Err(not_leader(())),
            answer => answer,
        }
    }

    /// Confirms with a quorum that this server is the leader, and returns the applied version. On return,
    /// [`MetaRaft::state`] includes everything that was committed before the call.
    pub async fn read_index(&self) -> Result<Version, ReadError> {
        let not_leader = || ReadError::NotLeader { leader: self.leader_address() };
        self.leads().ok_or_else(not_leader)?;
        match tokio::time::timeout(READ_TIMEOUT, self.shared.raft.ensure_linearizable(ReadPolicy::ReadIndex))
            .await
        {
            Ok(Ok(_)) => Ok(self.shared.machine.state().version()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => Err(not_leader()),
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                Err(ReadError::NoQuorum)
            }
            Ok(Err(RaftError::Fatal(_))) => Err(ReadError::Stopping),
        }
    }

    /// Returns the state applied on this server. This is cheap, but drop the result soon: while it is held,
    /// applying the next change has to copy the state.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.shared.machine.state()
    }

    /// Returns the feature level applied on this server, which every server in the cluster can read.
    #[must_use]
    pub fn level(&self) -> Level {
        self.shared.machine.level()
    }

    /// Takes the lock that keeps this server from raising the feature level while it handles a server's
    /// request to join. Each of the two decisions depends on the result of the other.
    pub(crate) async fn lock_level(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.level_lock.lock().await
    }

    /// Takes the permit to change the members, so that only one change runs at a time.
    pub(crate) fn try_lock_members(&self) -> Result<OwnedSemaphorePermit, tonic::Status> {
        let busy =
            |_| tonic::Status::unavailable("another change of the meta servers is under way: try again");
        Arc::clone(&self.shared.member_change).try_acquire_owned().map_err(busy)
    }

    /// Returns the changes after version `from` (or the full state), and a subscription to all later changes.
    #[must_use]
    pub fn follow(&self, from: Option<Version>) -> Follow {
        self.shared.machine.follow(from)
    }

    /// Subscribes to all changes of the cluster state from now on.
    #[must_use]
    pub fn watch(&self) -> tokio::sync::broadcast::Receiver<Change> {
        self.follow(Some(self.state().version())).live
    }

    /// Subscribes to the current leader. The value is `None` if no leader is known, or if this server is the
    /// leader but no quorum has acknowledged it within [`QUORUM_WINDOW`].
    ///
    /// A loop that waits for a change must test this value, not [`MetaRaft::leads`], which also depends on
    /// the clock and can change and change back unannounced.
    #[must_use]
    pub fn leader(&self) -> watch::Receiver<Option<LeaderId>> {
        self.shared.lead.watch()
    }

    /// Returns this server's leader id if it is the leader right now.
    #[must_use]
    pub fn leads(&self) -> Option<LeaderId> {
        self.shared.lead.mine()
    }

    /// Returns the leader right now, and how long this server has known that leader.
    #[must_use]
    pub fn leader_now(&self) -> (Option<LeaderId>, Duration) {
        (self.shared.lead.now(), self.shared.lead.age())
    }

    /// Returns the leader's address, if the leader is known and is not this server. While the leader does not
    /// answer at its recorded address, this is the address at which this server reaches it.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        let leader = self.shared.lead.now().filter(|leader| leader.node != self.me())?;
        let membership = self.metrics().membership_config;
        let recorded = &membership.membership().get_node(&leader.node.0)?.address;
        let route = self.shared.links.route(leader.node.0, recorded);
        // A loopback address would lead a client on another host astray.
        Some(if is_loopback(&route) && !is_loopback(recorded) { recorded.clone() } else { route })
    }

    /// Locks the part of a snapshot that has arrived from the leader.
    pub(crate) fn incoming_snapshot(&self) -> MutexGuard<'_, IncomingSnapshot> {
        self.shared.incoming_snapshot.lock()
    }

    /// Returns the members, ordered by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberRow> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let matched = |id: &u64| metrics.replication.as_ref()?.get(id)?.map(|log| log.index);
        let row = |(id, node): (&u64, &MetaNode)| MemberRow {
            id: MetaId(*id),
            node: node.clone(),
            voter: voters.contains(id),
            matched: matched(id),
        };
        membership.nodes().map(row).collect()
    }

    /// Returns the voters that the newest membership in the Raft log aims at, and whether the change to them
    /// is still in progress (joint consensus).
    pub(crate) fn voters(&self) -> Voters {
        let metrics = self.metrics();
        let configs = metrics.membership_config.membership().get_joint_config();
        Voters { wanted: configs.last().cloned().unwrap_or_default(), joint: configs.len() > 1 }
    }

    /// Returns whether this server votes, and did so before any change of the voters that is in progress.
    pub(crate) fn is_settled_voter(&self) -> bool {
        let metrics = self.metrics();
        let configs = metrics.membership_config.membership().get_joint_config();
        !configs.is_empty() && configs.iter().all(|voters| voters.contains(&self.me().0))
    }

    /// Returns how many voters the group had when this server was last one of them, if its store records that.
    pub(crate) fn last_voter_count(&self) -> Option<usize> {
        let Shared { log, machine, me, .. } = &*self.shared;
        log.last_voter_count_including(me.id).or_else(|| machine.voter_count_including(me.id))
    }

    /// Returns whether `id` was once a member and no longer is. This uses the applied membership, because
    /// openraft reports the newest one in the log, which another leader may still overwrite.
    pub(crate) fn was_removed(&self, id: u64) -> bool {
        self.shared.machine.used_ids().contains(&id) && !self.shared.machine.is_member(id)
    }

    /// Returns how long this server's disk has been stalled, in milliseconds.
    pub(crate) fn disk_stall_ms(&self) -> u64 {
        self.shared.stall_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.shared.raft.metrics().borrow_watched().clone()
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.shared.raft
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.shared.machine
    }

    pub(crate) fn links(&self) -> &Links {
        &self.shared.links
    }

    pub(crate) fn env(&self) -> &Env {
        &self.shared.env
    }

    /// Initializes the meta group with `members`. Only called on a data directory that has no Raft log and no
    /// vote.
    pub(crate) async fn initialize(&self, members: BTreeMap<u64, MetaNode>) -> Result<(), String> {
        self.shared.raft.initialize(members).await.map_err(|error| error.to_string())
    }

    /// Waits until openraft has stopped, and returns the reason.
    pub(crate) async fn stopped(&self) -> String {
        let mut metrics = self.shared.raft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_and_update().running_state {
                return fatal.to_string();
            }
            if metrics.changed().await.is_err() {
                return "Raft has stopped".to_owned();
            }
        }
    }

    /// Stops Raft. A leader first tries to transfer its leadership, so that the group is not left without a
    /// leader.
    pub(crate) async fn stop(&self) {
        match self.hand_over(|_| true).await {
            Ok(()) | Err(HandOverError::NotLeader | HandOverError::NoSuccessor) => {}
            Err(error) => tracing::warn!("this server stops without a successor: {error}"),
        }
        if let Err(error) = self.shared.raft.shutdown().await {
            tracing::warn!(%error, "openraft did not stop cleanly");
        }
        self.shared.log.flush_commit_index().await;
    }

    /// Asks `member` to restart by executing the binary that is now at its path.
    pub(crate) async fn renew(&self, member: &MemberRow) -> Result<(), tonic::Status> {
        let to = MemberIdentity { id: member.id.0, store: member.node.store };
        self.shared.links.renew(Addressing { from: self.shared.me, to }, &member.node.address).await
    }
}

/// Triggers a snapshot when the log exceeds `LOG_BYTES_MAX`, detects a stalled disk, and flushes the commit
/// index. openraft only counts entries, and does not report stalls.
async fn monitor_log(shared: std::sync::Weak<Shared>) {
    let mut hang = StallDetector::default();
    loop {
        tokio::time::sleep(LOG_CHECK_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        let hangs = hang.poll(shared.log.journal().progress(), shared.env.clock.boot());
        let hangs_ms = u64::try_from(hangs.as_millis()).unwrap_or(u64::MAX);
        if hangs_ms != 0 && shared.stall_ms.load(Ordering::Relaxed) == 0 {
            tracing::error!(hangs_ms, "the disk is stalled");
        }
        shared.stall_ms.store(hangs_ms, Ordering::Relaxed);
        shared.log.flush_commit_index().await;
        if shared.log.bytes() > LOG_BYTES_MAX && shared.raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}
