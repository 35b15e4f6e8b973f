//! The part of a meta server that leads: it owns the lease table, runs the rounds that answer heartbeats, and proposes
//! what the planner decides.
//!
//! It decides when a table begins and ends: one belongs to one leader id, is kept while that leader only lacks its
//! quorum for a moment (a proposal of it may still commit, rule `stop-granting-first`), and is dropped when the id changes (rule `new-leader-waits`). Every proposal
//! names the id (rule `decision-names-leader`). It refuses to hold its lock across an await.
//!
//! [`streams`] are the heartbeats' connections, [`rounds`] the quorum-confirmed answers, [`reconcile`] the proposals,
//! `asking` what people ask for, `ends` lives that are to be replaced or declared dead, `book` what is known and owed,
//! `drains` how often a drained primary is asked to hand over, `lowered` when a TTL that was lowered counts no more,
//! `layout` the steps towards a declared layout, `loss` what a promotion may cost,
//! `orphans` primaries without a replica, `pauses` shards that are left alone for a moment,
//! `restarts` which rolling restart has the floor, `spread` the wait until every member has a version,
//! `users` the wait until no node trusts outdated ACL users.

mod drains;
mod fencing;
mod importing;
mod layout;
mod leader_state;
mod leaving;
mod loss;
mod lowered;
mod manual_failover;
mod offsets;
mod orphans;
mod pauses;
pub mod reconcile;
mod restarts;
pub mod rounds;
mod spread;
pub mod streams;
mod users;

pub(crate) use fencing::EndOfLife;
pub(crate) use manual_failover::{Begun, FailoverKind, FailoverWish};
pub(crate) use restarts::{Restarts, Run};

use crate::lease::LeaseTable;
use crate::raft::MetaRaft;
use crate::state::{Rejection, State};
use capstan_proto::env::{Boot, Env, UnixMs};
use capstan_proto::ids::{LeaderId, NodeId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::{redirect, v1};
use leader_state::LeaderState;
use lowered::Lowered;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use streams::{HeartbeatReplies, Heartbeats, Streams};
use tokio::sync::Notify;
use tonic::Status;

/// What this server's wall clock may be ahead of the one that stamped a lowered TTL (rule `delay-shorter-lease`). An hour costs nothing but a
/// longer grace after an election within an hour of such a change.
const WALL_CLOCK_ERROR_MS: u64 = 3_600_000;

/// The leading part of a meta server; idle on the others.
pub struct Controller {
    env: Env,
    raft: MetaRaft,
    book: Mutex<Option<LeaderState>>,
    streams: Mutex<Streams>,
    heartbeat_came: Notify,
    /// A heartbeat came that something waits for.
    stirred: Notify,
    lowered: Mutex<Lowered>,
    me: Weak<Controller>,
}

impl std::fmt::Debug for Controller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Controller").field("me", &self.raft.me()).finish_non_exhaustive()
    }
}

impl Controller {
    /// For this server. Nothing happens before [`Controller::run`].
    #[must_use]
    pub fn new(env: &Env, raft: MetaRaft) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            env: env.clone(),
            raft,
            book: Mutex::new(None),
            streams: Mutex::new(Streams::default()),
            heartbeat_came: Notify::new(),
            stirred: Notify::new(),
            lowered: Mutex::default(),
        })
    }

    /// Leads whenever this server is the leader; ends never by itself.
    pub async fn run(self: Arc<Self>) {
        let mut leader = self.raft.leader();
        loop {
            leader.mark_unchanged();
            if let Some(mine) = self.raft.leads() {
                self.begin(mine);
                tokio::select! {
                    biased;
                    () = self.answer_rounds(mine) => {}
                    () = self.act(mine) => {}
                    () = self.look_after_orphans(mine) => {}
                    () = self.follow_layout(mine) => {}
                    () = lost(&self.raft, &mut leader, mine) => {}
                }
                tracing::info!(term = mine.term, "this server is no longer the meta leader");
                // Nodes find the next leader; the book stays, in case that is this very one.
                self.close_streams();
            } else if leader.changed().await.is_err() {
                return;
            }
        }
    }

    /// rule `new-leader-waits`: a new leader id begins with an empty table. The same one goes on with what it knows.
    fn begin(&self, mine: LeaderId) {
        let mut book = self.book.lock();
        match book.as_mut().filter(|book| book.table.leader() == mine) {
            Some(book) => book.table.abandon_round(),
            None => {
                tracing::debug!(term = mine.term, "the controller has started");
                let table = LeaseTable::new(mine, self.env.clock.boot(), self.env.rules);
                *book = Some(LeaderState::new(table));
            }
        }
    }

    /// Works on the book of this leader id, if it is still the book.
    fn with_book<T>(&self, mine: LeaderId, work: impl FnOnce(&mut LeaderState, Boot) -> T) -> Option<T> {
        let mut book = self.book.lock();
        let book = book.as_mut().filter(|book| book.table.leader() == mine)?;
        Some(work(book, self.env.clock.boot()))
    }

    /// rule `delay-shorter-lease`: the longest TTL of any lease that an earlier leader can have granted.
    fn ttl_max(&self, state: &State) -> Duration {
        if self.lowered.lock().is_over(state.lowered_ttl(), self.env.clock.boot()) {
            return Duration::from_millis(state.topology().lease_ttl_ms());
        }
        let wall = UnixMs(self.env.clock.wall().0.saturating_sub(WALL_CLOCK_ERROR_MS));
        Duration::from_millis(state.lease_ttl_max_ms(wall))
    }

    /// Looks whether the TTL was lowered. To be called all the time, on every server: one of them leads next.
    pub(crate) fn look_at_ttl(&self, state: &State) {
        self.lowered.lock().look(state.lowered_ttl(), self.env.clock.boot());
    }
}

/// Returns when this server does not lead under that id any more.
async fn lost(raft: &MetaRaft, leader: &mut tokio::sync::watch::Receiver<Option<LeaderId>>, mine: LeaderId) {
    while raft.leads() == Some(mine) {
        if leader.changed().await.is_err() {
            return;
        }
    }
}

impl Controller {
    /// One life's heartbeat stream, as long as this server leads.
    pub(crate) fn heartbeat(&self, heartbeats: Heartbeats) -> Result<HeartbeatReplies, Status> {
        let not_leader = || redirect::not_leader(self.raft.leader_address().as_deref());
        let mine = self.raft.leads().ok_or_else(not_leader)?;
        self.with_book(mine, |_, _| ()).ok_or_else(not_leader)?;
        self.open_stream(mine, heartbeats)
    }

    /// What is known of each node beside the cluster state.
    pub(crate) fn reports(&self) -> Vec<v1::NodeReport> {
        self.raft.leads().and_then(|mine| self.reports_under(mine)).unwrap_or_default()
    }

    /// The same, as far as it was heard under this leader id; nothing if that has no book (any more).
    pub(crate) fn reports_under(&self, mine: LeaderId) -> Option<Vec<v1::NodeReport>> {
        self.with_book(mine, |book, now| all_reports(book, &self.raft.state(), now))
    }

    /// Works on what this leader knows of rolling restarts.
    pub(crate) fn restarts<T>(&self, work: impl FnOnce(&mut Restarts, Boot) -> T) -> Result<T, Status> {
        let worked = self
            .raft
            .leads()
            .and_then(|mine| self.with_book(mine, |book, now| work(&mut book.restarts, now)));
        worked.ok_or_else(|| redirect::not_leader(self.raft.leader_address().as_deref()))
    }

    /// Why a migration came to nothing, if this leader has decided so.
    pub(crate) fn why_undone(&self, migration: MigrationId) -> Option<Rejection> {
        let mine = self.raft.leads()?;
        let why = |book: &mut LeaderState, _| {
            let undone = book.undone.iter().rev().find(|(id, _)| *id == migration);
            undone.map(|(_, why)| why.clone())
        };
        self.with_book(mine, why).flatten()
    }

    /// What begins a failover that somebody asks for, and the leader id under which it was decided (rule `decision-names-leader`); or why there can
    /// be none. Nothing if this server does not lead.
    pub(crate) fn failover(&self, wish: &FailoverWish) -> Option<Result<(LeaderId, Begun), Rejection>> {
        let mine = self.raft.leads()?;
        self.with_book(mine, |book, now| self.judge_wish(book, wish, now)).map(|begun| Ok((mine, begun?)))
    }
}

fn all_reports(book: &LeaderState, state: &State, now: Boot) -> Vec<v1::NodeReport> {
    let leads_since = |node| state.topology().led_by(node).map(|shard| shard.epoch).unwrap_or_default();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let report = |(node, report): (&NodeId, &leader_state::Report)| v1::NodeReport {
        node: report.last.node.clone(),
        heartbeat_age_ms: millis(
            book.said.get(node).map(|said| now.since(said.received)).unwrap_or_default(),
        ),
        last: Some(report.last.clone()),
        lease_left_ms: millis(book.table.granted_left(*node, leads_since(*node), now)),
        refused_why: report.refused.clone(),
    };
    book.reports.iter().map(report).collect()
}
