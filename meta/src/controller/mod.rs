//! The controller: the part of a meta server that runs while the server is the leader. It owns the lease
//! table, answers heartbeats, and proposes the planner's decisions.
//!
//! A lease table belongs to one leader id. It is kept if that leader briefly loses its quorum, because its
//! proposals may still commit (rule `stop-granting-first`). It is dropped when the leader id changes (rule
//! `new-leader-waits`). Every proposal names the leader id (rule `decision-names-leader`). The controller
//! never holds its lock across an await.
//!
//! * [`streams`] receives heartbeats, and [`rounds`] answers them once a quorum has confirmed the leader.
//! * [`reconcile`] runs the planner and proposes its decisions.
//! * [`watchdog`] makes a leader hand over that answers no heartbeats.
//! * `pace` spaces the work in a large cluster, and `lateness` notices that the leader cannot keep up.
//! * `leader_state` holds everything that belongs to one leader id.
//! * `fencing` stops incarnations that are to be replaced or declared dead.
//! * `manual_failover`, `importing`, `leaving` and `restarts` check requests against what the nodes have
//!   reported.
//! * `layout` works towards a declared layout, and `orphans` finds replicas for primaries without one.
//! * `autopilot` works towards the wanted shape.
//! * `announcements` stops the source of a slot before its migration is proposed.
//! * `nodes_ahead` refuses the nodes that have seen a cluster state which the group lacks.
//! * `acknowledged` commits how far the primaries have acknowledged writes.
//! * `drains` and `backoffs` delay retries.
//! * `lowered` tracks a lowered TTL, `loss` estimates the writes that a promotion may lose, and `offsets`
//!   distributes replication offsets.
//! * `propagation` and `users` wait until a change is in force, and `old_config` judges the primaries that
//!   lack it.

mod acknowledged;
mod announcements;
mod autopilot;
mod backoffs;
mod drains;
mod fencing;
mod heartbeat;
mod importing;
#[cfg(debug_assertions)]
mod injected_hang;
mod lateness;
mod layout;
mod leader_state;
mod leaving;
mod loss;
mod lowered_ttl;
mod manual_failover;
mod nodes_ahead;
mod offsets;
mod old_config;
mod orphans;
mod pace;
mod propagation;
pub mod reconcile;
mod restarts;
pub mod rounds;
pub mod streams;
mod users;
pub mod watchdog;

pub(crate) use autopilot::RoundSummary;
pub(crate) use fencing::FenceResult;
pub(crate) use manual_failover::{FailoverCommands, FailoverKind, ManualFailover};
pub(crate) use propagation::ConfigChange;
pub(crate) use restarts::{Restarts, Run};

use crate::lease::LeaseTable;
use crate::raft::MetaRaft;
use crate::state::{Rejection, State};
use capstan_proto::env::{BootInstant, Env, UnixMs};
use capstan_proto::ids::{LeaderId, NodeId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::timing::failure_timeout_ms;
use leader_state::LeaderState;
use lowered_ttl::Lowered;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use streams::{HeartbeatReplies, Heartbeats, Streams};
use tokio::sync::Notify;
use tonic::Status;

/// How far this server's wall clock is assumed to be ahead, at most, of the clock that timestamped a
/// reduction of the lease TTL (rule `delay-shorter-lease`). The bound is generous. Its only cost is that a
/// leader elected within an hour of the reduction waits for the old TTL before a failover.
const WALL_CLOCK_ERROR_MS: u64 = 3_600_000;

/// The leader's side of a meta server. It is idle on followers.
pub struct Controller {
    env: Env,
    raft: MetaRaft,
    leader_state: Mutex<Option<LeaderState>>,
    streams: Mutex<Streams>,
    heartbeat_arrived: Notify,
    vitals: watchdog::Vitals,
    /// Wakes the reconcile loop when a heartbeat brings news for the planner.
    planner_wakeup: Notify,
    /// Signalled by each heartbeat that reports a pause for an announced migration.
    announcement_reported: tokio::sync::watch::Sender<()>,
    lowered: Mutex<Lowered>,
    nodes_ahead: Mutex<nodes_ahead::NodesAhead>,
    /// When this server has known a leader. It is kept on followers too.
    pub(crate) leader_contact: Mutex<crate::maintenance::outages::LeaderContact>,
    /// The servers that have offered to join the group. They are kept on followers too.
    pub(crate) offers: crate::members::survey::Offers,
    me: Weak<Controller>,
}

impl std::fmt::Debug for Controller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Controller").field("me", &self.raft.me()).finish_non_exhaustive()
    }
}

impl Controller {
    /// Creates the controller. It does nothing until [`Controller::run`] is called.
    #[must_use]
    pub fn new(env: &Env, raft: MetaRaft) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            env: env.clone(),
            raft,
            leader_state: Mutex::new(None),
            streams: Mutex::new(Streams::default()),
            heartbeat_arrived: Notify::new(),
            vitals: watchdog::Vitals::default(),
            planner_wakeup: Notify::new(),
            announcement_reported: tokio::sync::watch::Sender::new(()),
            lowered: Mutex::default(),
            nodes_ahead: Mutex::default(),
            leader_contact: Mutex::default(),
            offers: Default::default(),
        })
    }

    /// Runs the leader's tasks whenever this server is the leader, and starts them afresh when the watchdog
    /// asks for that. Returns only when Raft has shut down.
    pub async fn run(self: Arc<Self>) {
        loop {
            let leading = self.lead_when_elected();
            #[cfg(debug_assertions)]
            let leading = injected_hang::around(&self.raft, leading);
            tokio::select! {
                biased;
                () = self.vitals.restart_requested() => self.close_streams(),
                () = leading => return,
            }
        }
    }

    async fn lead_when_elected(&self) {
        // Test only the value whose change is awaited. `MetaRaft::leads` also reads the clock, so it can be
        // `None` for a moment without any change to wake this loop afterwards.
        let mut leader = self.raft.leader();
        loop {
            let mine = leader.borrow_and_update().filter(|leader| leader.node == self.raft.me());
            if let Some(leader_id) = mine {
                self.begin(leader_id);
                tokio::select! {
                    biased;
                    () = self.answer_rounds(leader_id) => {}
                    () = self.reconcile(leader_id) => {}
                    () = self.migrate_replicas(leader_id) => {}
                    () = self.record_acknowledged(leader_id) => {}
                    () = self.follow_layout(leader_id) => {}
                    () = self.run_autopilot(leader_id) => {}
                    () = async { drop(leader.wait_for(|leader| *leader != mine).await) } => {}
                }
                tracing::info!(term = leader_id.term, "this server is no longer the meta leader");
                // Redirect the nodes to the next leader. Keep the `LeaderState`, in case this server regains
                // its quorum in the same term.
                self.close_streams();
            } else if leader.changed().await.is_err() {
                return;
            }
        }
    }

    /// Prepares the `LeaderState` for leading under `leader_id`. A new leader id starts with an empty lease
    /// table (rule `new-leader-waits`). If the id is unchanged, the existing state is kept.
    fn begin(&self, leader_id: LeaderId) {
        let mut guard = self.leader_state.lock();
        match guard.as_mut().filter(|state| state.table.leader() == leader_id) {
            Some(state) => state.table.abandon_round(),
            None => {
                tracing::debug!(term = leader_id.term, "the controller has started");
                let table = LeaseTable::new(leader_id, self.env.clock.boot(), self.env.rules);
                *guard = Some(LeaderState::new(table));
            }
        }
    }

    /// Calls `work` with the leader state and the current time. Returns `None` if the state does not belong
    /// to leader id `leader_id`.
    fn with_leader<T>(
        &self,
        leader_id: LeaderId,
        work: impl FnOnce(&mut LeaderState, BootInstant) -> T,
    ) -> Option<T> {
        let mut guard = self.leader_state.lock();
        let state = guard.as_mut().filter(|state| state.table.leader() == leader_id)?;
        Some(work(state, self.env.clock.boot()))
    }

    /// Returns the longest TTL of any lease that an earlier leader may have granted (rule
    /// `delay-shorter-lease`).
    fn ttl_max(&self, state: &State) -> Duration {
        if self.lowered.lock().is_over(state.lowered_ttl(), self.env.clock.boot()) {
            return Duration::from_millis(state.topology().lease_ttl_ms());
        }
        let wall = UnixMs(self.env.clock.wall().0.saturating_sub(WALL_CLOCK_ERROR_MS));
        Duration::from_millis(state.lease_ttl_max_ms(wall))
    }

    /// Returns the longest time for which a node may trust its ACL users after a heartbeat: the longest
    /// failure timeout that may still apply.
    fn users_ttl_max(&self, state: &State) -> Duration {
        let longest_ms = u64::try_from(self.ttl_max(state).as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(failure_timeout_ms(longest_ms).max(state.topology().failure_timeout_ms()))
    }

    /// Records when this server first sees that the lease TTL was lowered, to time the expiry of the longer
    /// leases. Every server must call this regularly, because any of them may become the next leader.
    pub(crate) fn observe_ttl(&self, state: &State) {
        self.lowered.lock().observe(state.lowered_ttl(), self.env.clock.boot());
    }
}

impl Controller {
    /// Serves one incarnation's heartbeat stream for as long as this server is the leader.
    pub(crate) fn heartbeat(&self, heartbeats: Heartbeats) -> Result<HeartbeatReplies, Status> {
        let not_leader = || redirect::not_leader(self.raft.leader_address().as_deref());
        let leader_id = self.raft.leads().ok_or_else(not_leader)?;
        if self.with_leader(leader_id, |_, _| ()).is_none() {
            self.vitals.note_heartbeat();
            return Err(not_leader());
        }
        self.open_stream(leader_id, heartbeats)
    }

    /// Returns each node's last heartbeat and lease status. The result is empty if this server is not the
    /// leader.
    pub(crate) fn reports(&self) -> Vec<v1::NodeReport> {
        self.raft.leads().and_then(|leader_id| self.reports_under(leader_id)).unwrap_or_default()
    }

    /// Like `reports`, for leader id `leader_id`. Returns `None` if the leader state does not belong to that
    /// id.
    pub(crate) fn reports_under(&self, leader_id: LeaderId) -> Option<Vec<v1::NodeReport>> {
        self.with_leader(leader_id, |leader, now| all_reports(leader, &self.raft.state(), now))
    }

    /// Calls `work` with the lock that allows one rolling restart at a time. Fails with a redirect if this
    /// server is not the leader.
    pub(crate) fn restarts<T>(
        &self,
        work: impl FnOnce(&mut Restarts, BootInstant) -> T,
    ) -> Result<T, Status> {
        let worked = self
            .raft
            .leads()
            .and_then(|leader_id| self.with_leader(leader_id, |leader, now| work(&mut leader.restarts, now)));
        worked.ok_or_else(|| redirect::not_leader(self.raft.leader_address().as_deref()))
    }

    /// Returns why a migration was aborted, if this leader aborted it.
    pub(crate) fn why_undone(&self, migration: MigrationId) -> Option<Rejection> {
        let leader_id = self.raft.leads()?;
        let why = |leader: &mut LeaderState, _| {
            let undone = leader.undone.iter().rev().find(|(id, _)| *id == migration);
            undone.map(|(_, why)| why.clone())
        };
        self.with_leader(leader_id, why).flatten()
    }

    /// Plans a requested failover. Returns the commands that begin it and the leader id that made the
    /// decision (rule `decision-names-leader`), or a rejection. Returns `None` if this server is not the
    /// leader.
    pub(crate) fn failover(
        &self,
        request: &ManualFailover,
    ) -> Option<Result<(LeaderId, FailoverCommands), Rejection>> {
        let leader_id = self.raft.leads()?;
        self.with_leader(leader_id, |leader, now| self.plan_manual_failover(leader, request, now))
            .map(|begun| Ok((leader_id, begun?)))
    }
}

fn all_reports(leader: &LeaderState, state: &State, now: BootInstant) -> Vec<v1::NodeReport> {
    let leads_since = |node| state.topology().led_by(node).map(|shard| shard.epoch).unwrap_or_default();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let report = |(node, report): (&NodeId, &leader_state::Report)| v1::NodeReport {
        node: report.last.node.clone(),
        heartbeat_age_ms: millis(
            leader.heartbeats.get(node).map(|heartbeat| now.since(heartbeat.received)).unwrap_or_default(),
        ),
        last: Some(report.last.clone()),
        lease_left_ms: millis(leader.table.granted_left(*node, leads_since(*node), now)),
        refused_why: report.refused.clone(),
    };
    leader.reports.iter().map(report).collect()
}
