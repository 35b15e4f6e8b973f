//! Makes a meta leader that the data nodes cannot reach hand over to a server that they can.
//!
//! Every server counts the connections on which nodes have recently sent a heartbeat or tried to register. A
//! node that reaches the leader stays with it, and one that cannot keeps returning to a follower for another
//! redirect. So the followers' counts are the nodes that a hand-over would help. Nodes that are down count
//! nowhere, and so never move the leadership. A hand-over whenever no heartbeats arrive would make the
//! leadership circle while all nodes are down.

use super::ask_all;
use crate::raft::MetaRaft;
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::LeaderId;
use capstan_proto::rpc::transport::{DIAL_LIMIT, Origin};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tonic::Request;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A node's connection counts for this long after its last message.
const CALLER_WINDOW: Duration = Duration::from_millis(2500);
/// The maximum number of connections that are counted.
const CALLERS_MAX: usize = 16_384;
/// How long the followers must have more nodes than the leader before it hands over.
const PATIENCE: Duration = Duration::from_secs(3);
/// The shortest time between two hand-overs by one server. It doubles with each, until most nodes reach that
/// server as the leader, so the leadership comes to rest in a partition where no server does better.
const HOLD_OFF_MIN: Duration = Duration::from_secs(10);
const HOLD_OFF_MAX: Duration = Duration::from_secs(600);

const _: () = assert!(CALLER_WINDOW.as_millis() > DIAL_LIMIT.as_millis(), "a node counts while it dials");
const _: () = assert!(PATIENCE.as_millis() > CALLER_WINDOW.as_millis(), "one redirect must move nothing");

/// The connections on which data nodes have recently called this server.
pub(crate) struct Callers {
    clock: Arc<dyn Clock>,
    last_message: Mutex<BTreeMap<SocketAddr, BootInstant>>,
}

impl Callers {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, last_message: Mutex::default() })
    }

    /// Records a node's request. Returns a function that records a further message of that request.
    pub(crate) fn note<T>(self: &Arc<Self>, request: &Request<T>) -> impl Fn() + Send + use<T> {
        let (callers, origin) = (Arc::clone(self), request.extensions().get::<Origin>().map(|it| it.from));
        let note_message = move || {
            let Some(origin) = origin else { return };
            let (now, mut last_message) = (callers.clock.boot(), callers.last_message.lock());
            if last_message.len() < CALLERS_MAX {
                last_message.insert(origin, now);
            }
        };
        note_message();
        note_message
    }

    /// Returns the number of connections with a message within [`CALLER_WINDOW`], and forgets the others.
    pub(crate) fn count(&self) -> u64 {
        let (now, mut last_message) = (self.clock.boot(), self.last_message.lock());
        last_message.retain(|_, last| now.since(*last) <= CALLER_WINDOW);
        last_message.len() as u64
    }
}

/// Decides when the leader hands over. It does no I/O.
#[derive(Debug, Default)]
struct Judge {
    /// This server's leader id, and since when more data nodes have called its followers than this leader.
    outnumbered: Option<(LeaderId, BootInstant)>,
    /// The time of this server's last hand-over, and how long the next must wait.
    held_off: Option<(BootInstant, Duration)>,
}

impl Judge {
    /// Returns the successor if the leader should hand over now. `own` is the leader's count of nodes, and
    /// `followers` has the id and the count of each voter that follows it.
    fn successor(
        &mut self,
        leader: LeaderId,
        own: u64,
        followers: &[(u64, u64)],
        now: BootInstant,
    ) -> Option<u64> {
        // A node that has no leader calls all servers, so the followers count the same nodes.
        let stranded = followers.iter().map(|(_, count)| *count).max().unwrap_or_default();
        let since = self.outnumbered.filter(|(under, _)| *under == leader).map_or(now, |(_, since)| since);
        self.outnumbered = (stranded > own).then_some((leader, since));
        let is_held_off = self.held_off.is_some_and(|(last, wait)| now.since(last) < wait);
        if stranded <= own || now.since(since) < PATIENCE || is_held_off {
            return None;
        }
        let wait = self.held_off.map_or(HOLD_OFF_MIN, |(_, wait)| (2 * wait).min(HOLD_OFF_MAX));
        *self = Self { outnumbered: None, held_off: Some((now, wait)) };
        followers.iter().max_by_key(|(_, count)| *count).map(|(id, _)| *id)
    }
}

/// Hands over whenever this server is the leader, at most half of the data nodes reach it, and more nodes
/// reach only its followers.
pub(crate) async fn run(raft: MetaRaft, callers: Arc<Callers>) {
    let mut judge = Judge::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let own = callers.count();
        let Some(leader) = raft.leads() else {
            judge.outnumbered = None;
            continue;
        };
        let nodes = raft.state().topology().nodes.len() as u64;
        if own * 2 > nodes {
            judge = Judge::default();
            continue;
        }
        let followers = count_at_followers(&raft).await;
        let Some(successor) = judge.successor(leader, own, &followers, raft.env().clock.boot()) else {
            continue;
        };
        tracing::warn!(
            "only {own} of {nodes} data nodes reach this meta leader, so it hands over to meta server \
             {successor}: check that the nodes can resolve and reach this server's address"
        );
        if let Err(error) = raft.hand_over(|id| id == successor).await {
            tracing::warn!("the hand-over has failed: {error}");
        }
    }
}

/// Returns the id and the count of nodes of each voter that follows this server.
async fn count_at_followers(raft: &MetaRaft) -> Vec<(u64, u64)> {
    let voters = raft.members().into_iter().filter(|row| row.voter && row.id != raft.me());
    let answers = ask_all(raft, voters.collect()).await.into_iter();
    let following = answers.filter_map(|(row, status)| Some((row.id.0, status?)));
    following
        .filter(|(_, status)| status.leader == raft.me().0)
        .map(|(id, it)| (id, it.calling_nodes))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::MetaId;

    /// Polls once a second, and returns the second and the successor of each hand-over. `counts` gives the
    /// term, and the counts of the leader and of followers 2 and 3.
    fn hand_overs(seconds: u64, counts: impl Fn(u64) -> (u64, [u64; 3])) -> Vec<(u64, u64)> {
        let mut judge = Judge::default();
        let poll = |second| {
            let (term, [own, two, three]) = counts(second);
            let (leader, now) = (LeaderId { term, node: MetaId(1) }, BootInstant(second * 1_000_000_000));
            Some((second, judge.successor(leader, own, &[(2, two), (3, three)], now)?))
        };
        (0..seconds).filter_map(poll).collect()
    }

    #[test]
    fn the_follower_with_most_nodes_takes_over() {
        assert_eq!(hand_overs(10, |_| (1, [0, 4, 2])), [(3, 2)]);
        assert_eq!(hand_overs(10, |_| (1, [1, 1, 2])), [(3, 3)]);
    }

    #[test]
    fn leader_hands_over_only_if_more_nodes_reach_followers() {
        assert_eq!(hand_overs(100, |_| (1, [0, 0, 0])), [], "no node is running");
        assert_eq!(hand_overs(100, |_| (1, [3, 3, 3])), []);
    }

    #[test]
    fn short_spells_and_those_of_earlier_terms_do_not_add_up() {
        assert_eq!(hand_overs(100, |second| (1, [0, second % 4, 0])), []);
        assert_eq!(hand_overs(100, |second| (second / 3, [0, 6, 0])), []);
    }

    #[test]
    fn hand_overs_that_do_not_help_become_rare() {
        let seconds: Vec<u64> = hand_overs(2000, |_| (1, [2, 4, 4])).into_iter().map(|it| it.0).collect();
        assert_eq!(seconds, [3, 13, 33, 73, 153, 313, 633, 1233, 1833]);
    }
}
