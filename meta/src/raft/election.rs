//! The election timer, which replaces openraft's own: it starts an election only after a quorum has granted a
//! pre-vote. `pre_vote` has the rules.

use super::leader_tracker::{LeaderTracker, QUORUM_WINDOW};
use super::network::Links;
use super::pre_vote::{self, Contact};
use super::types::{LogId, MetaNode, Raft};
use super::wire::{Addressing, MemberIdentity};
use capstan_proto::env::Env;
use capstan_proto::timing::{ELECTION_BASE_MS, RAFT_HEARTBEAT_MS, election_window_ms};
use openraft::error::Fatal;
use openraft::{Membership, ServerState, TokioInstant};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::task::JoinSet;

/// The longest interval between two readings of openraft's state.
const POLL_INTERVAL: Duration = Duration::from_millis(2 * RAFT_HEARTBEAT_MS);
/// The shortest such interval, which keeps the timer from spinning.
const TIMER_TICK: Duration = Duration::from_millis(1);
/// How long the pre-votes of one round are collected. A round ends earlier with a quorum, so a lost host
/// whose connection hangs does not delay it.
const ROUND_TIMEOUT: Duration = Duration::from_millis(ELECTION_BASE_MS);
/// The delay before a voter that has refused, or has not answered, is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(RAFT_HEARTBEAT_MS);

/// The part of openraft's state that elections depend on.
struct Standing {
    contact: Contact,
    /// When the vote was last changed or confirmed, on openraft's clock.
    vote_touched: Option<TokioInstant>,
    role: ServerState,
    membership: Membership<u64, MetaNode>,
}

/// This server's part in elections, as a candidate and as a voter.
#[derive(Clone)]
pub(super) struct Elections {
    pub(super) env: Env,
    pub(super) me: MemberIdentity,
    pub(super) raft: Raft,
    pub(super) links: Links,
    pub(super) lead: LeaderTracker,
}

impl Elections {
    /// Starts an election whenever one is due. Fails when openraft has stopped.
    pub(super) async fn run(self) -> Result<Infallible, Fatal<u64>> {
        let (mut timeout, mut elections) = (self.draw_timeout(), 0);
        loop {
            let standing = self.standing().await?;
            if standing.contact.vote.committed {
                elections = 0;
            }
            self.lead.set_silent(standing.contact.silent_leader());
            let wait = self.until_election(&standing, timeout + pre_vote::backoff(elections));
            if !wait.is_zero() {
                // Also wake when the leader turns silent, so that no node is redirected to it afterwards.
                let until_silent = QUORUM_WINDOW.checked_sub(standing.contact.silence).unwrap_or(wait);
                tokio::time::sleep(wait.min(until_silent).clamp(TIMER_TICK, POLL_INTERVAL)).await;
                continue;
            }
            let granted = tokio::time::timeout(ROUND_TIMEOUT, self.collect_pre_votes(&standing.membership));
            // A leader or another candidate may have been heard during the round.
            if granted.await == Ok(true) && self.standing().await?.vote_touched == standing.vote_touched {
                self.raft.trigger().elect().await?;
                (timeout, elections) = (self.draw_timeout(), elections.saturating_add(1));
            }
            tokio::time::sleep(TIMER_TICK).await;
        }
    }

    /// Returns whether this server grants a pre-vote to a candidate whose log ends at `candidate_log`.
    pub(super) async fn grants(&self, candidate_log: Option<LogId>) -> Result<bool, Fatal<u64>> {
        let contact = self.standing().await?.contact;
        Ok(self.lead.mine().is_none() && contact.grants(self.last_log(), candidate_log))
    }

    fn draw_timeout(&self) -> Duration {
        let (min_ms, max_ms) = election_window_ms(self.me.id);
        Duration::from_millis(min_ms + self.env.random.u64() % (max_ms - min_ms))
    }

    fn last_log(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow().last_log
    }

    async fn standing(&self) -> Result<Standing, Fatal<u64>> {
        let reading = self.raft.with_raft_state(|state| {
            let vote_touched = state.vote_last_modified();
            let silence = vote_touched.map_or(Duration::MAX, |at| openraft::Instant::elapsed(&at));
            Standing {
                contact: Contact { vote: *state.vote_ref(), silence },
                vote_touched,
                role: state.server_state,
                membership: state.membership_state.effective().membership().clone(),
            }
        });
        reading.await
    }

    /// Returns the time until this server should ask for pre-votes, if nothing changes meanwhile.
    fn until_election(&self, standing: &Standing, timeout: Duration) -> Duration {
        let voters: BTreeSet<u64> = standing.membership.voter_ids().collect();
        if standing.role == ServerState::Leader || !voters.contains(&self.me.id) {
            Duration::MAX
        } else if voters.len() == 1 && standing.role == ServerState::Follower {
            Duration::ZERO
        } else {
            standing.contact.until_election(timeout)
        }
    }

    /// Asks all other voters at once, and returns `true` as soon as a quorum has granted its pre-vote.
    async fn collect_pre_votes(&self, membership: &Membership<u64, MetaNode>) -> bool {
        let mut asking = JoinSet::new();
        for id in membership.voter_ids().filter(|id| *id != self.me.id) {
            let Some(node) = membership.get_node(&id).cloned() else { continue };
            let ends = Addressing { from: self.me, to: MemberIdentity { id, store: node.store } };
            let (links, last_log) = (self.links.clone(), self.last_log());
            asking.spawn(async move {
                while !links.pre_vote(ends, &node.address, last_log).await.unwrap_or(false) {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                id
            });
        }
        let mut granted = BTreeSet::from([self.me.id]);
        while !pre_vote::is_quorum(membership.get_joint_config(), &granted) {
            let Some(voter) = asking.join_next().await else { return false };
            granted.extend(voter);
        }
        true
    }
}
