//! The nodes' heartbeat streams, one per incarnation. Both the number of streams and the replies queued on
//! each are bounded.
//!
//! A stream is closed if a message is invalid, its incarnation opens another stream, it stays idle, or this
//! server loses leadership, in which case the node is redirected. The lease table, not this module, decides
//! how a heartbeat is answered.

use super::Controller;
use super::heartbeat::{ParsedHeartbeat, parse_heartbeat};
use super::leader_state::{LeaderState, Report};
use crate::lease::StreamId;
use crate::planner::LastHeartbeat;
use crate::services::version_if_ahead;
use crate::state::NODES_MAX;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId, ShardId, SpawnToken};
use capstan_proto::level::Level;
use capstan_proto::rpc::{redirect, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

/// The maximum number of heartbeat streams: one per node, plus some for unregistered senders.
const STREAMS_MAX: usize = NODES_MAX + 256;
/// The maximum number of replies queued for one node.
const REPLIES_MAX: usize = 8;
/// A heartbeat stream is closed after this long without a heartbeat. A running node sends at least two per
/// second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

type Reply = Result<v1::HeartbeatReply, Status>;
/// The replies on a heartbeat stream.
pub type HeartbeatReplies = Pin<Box<dyn Stream<Item = Reply> + Send>>;
/// The heartbeats of one incarnation of a node.
pub type Heartbeats = Pin<Box<dyn Stream<Item = Result<v1::HeartbeatRequest, Status>> + Send>>;

struct OpenStream {
    incarnation: Option<(NodeId, Incarnation)>,
    replies: mpsc::Sender<Reply>,
    /// Dropping this stops the stream's reader task.
    _reader: oneshot::Sender<()>,
}

/// All open streams of this server.
#[derive(Default)]
pub(super) struct Streams {
    last_id: u64,
    open: BTreeMap<StreamId, OpenStream>,
    /// The stream of each incarnation.
    by_incarnation: BTreeMap<(NodeId, Incarnation), StreamId>,
}

impl Streams {
    fn add(&mut self, replies: mpsc::Sender<Reply>, reader: oneshot::Sender<()>) -> Option<StreamId> {
        if self.open.len() >= STREAMS_MAX {
            return None;
        }
        self.last_id += 1;
        let stream = StreamId(self.last_id);
        self.open.insert(stream, OpenStream { incarnation: None, replies, _reader: reader });
        Some(stream)
    }

    /// Binds `stream` to an incarnation, and closes that incarnation's previous stream. Returns `false` if
    /// the stream is closed or bound to another incarnation.
    fn bind(&mut self, stream: StreamId, incarnation: (NodeId, Incarnation)) -> bool {
        let Some(open) = self.open.get_mut(&stream) else { return false };
        match open.incarnation {
            Some(known) => known == incarnation,
            None => {
                open.incarnation = Some(incarnation);
                if let Some(earlier) = self.by_incarnation.insert(incarnation, stream) {
                    self.open.remove(&earlier);
                }
                true
            }
        }
    }

    /// Sends a reply. If the stream's queue is full, the stream is closed and its node reconnects.
    pub(super) fn reply(&mut self, stream: StreamId, reply: v1::HeartbeatReply) {
        let taken = self.open.get(&stream).is_some_and(|open| open.replies.try_send(Ok(reply)).is_ok());
        if !taken {
            self.close(stream, None);
        }
    }

    /// Sends `ask`, a request for an immediate heartbeat, on the streams of `nodes`. A stream whose queue is
    /// full is skipped: the queued replies show that its node is sending heartbeats anyway.
    pub(super) fn ask(&mut self, nodes: &BTreeSet<NodeId>, ask: &v1::HeartbeatReply) {
        for open in self.open.values() {
            if open.incarnation.is_some_and(|(node, _)| nodes.contains(&node)) {
                let _ = open.replies.try_send(Ok(ask.clone()));
            }
        }
    }

    /// Sends the restart request `renew` to the incarnation whose spawn token is `token`. Returns whether the
    /// request was queued.
    fn request_restart(&self, token: SpawnToken, renew: &v1::HeartbeatReply) -> bool {
        let mut theirs =
            self.open.values().filter(|open| open.incarnation.is_some_and(|(_, own)| own.token == token));
        theirs.any(|open| open.replies.try_send(Ok(renew.clone())).is_ok())
    }

    /// Closes a stream, first sending the error `why` if there is one.
    pub(super) fn close(&mut self, stream: StreamId, why: Option<Status>) {
        let Some(open) = self.open.remove(&stream) else { return };
        if let Some(incarnation) = open.incarnation {
            self.by_incarnation.remove(&incarnation);
        }
        if let Some(why) = why {
            // If the queue is full, the stream is closed without the error.
            let _ = open.replies.try_send(Err(why));
        }
    }
}

impl Controller {
    /// Accepts a node's heartbeat stream, and spawns a task that reads it.
    pub(super) fn open_stream(
        &self,
        leader_id: LeaderId,
        heartbeats: Heartbeats,
    ) -> Result<HeartbeatReplies, Status> {
        let (replies, answers) = mpsc::channel(REPLIES_MAX);
        let (reader, closed) = oneshot::channel();
        let stream = self.streams.lock().add(replies, reader);
        let stream =
            stream.ok_or_else(|| Status::resource_exhausted("too many heartbeat streams are open"))?;
        let me = self.me.clone();
        tokio::spawn(async move {
            let reading = read(&me, leader_id, stream, heartbeats);
            let why = tokio::select! {
                biased;
                why = reading => why,
                // This server closed the stream, and has already sent any reason.
                _ = closed => None,
            };
            if let Some(controller) = me.upgrade() {
                controller.streams.lock().close(stream, why);
                controller.with_leader(leader_id, |leader, _| leader.table.stream_closed(stream));
            }
        });
        Ok(Box::pin(ReceiverStream::new(answers)))
    }

    /// Asks `nodes` for an immediate heartbeat. A node without an open stream will send one soon anyway.
    pub(super) fn request_heartbeats(&self, leader_id: LeaderId, nodes: &BTreeSet<NodeId>) {
        if nodes.is_empty() {
            return;
        }
        let ttl_ms = self.raft.state().topology().lease_ttl_ms();
        let ask = v1::HeartbeatReply { ask: true, ttl_ms, ..v1::HeartbeatReply::default() };
        if self.raft.leads() == Some(leader_id) {
            self.streams.lock().ask(nodes, &ask);
        }
    }

    /// Asks the incarnation whose spawn token is `token` to hand over and exit, and its supervisor to
    /// re-execute its binary. Returns whether the request could be sent.
    pub(crate) fn renew(&self, token: SpawnToken) -> bool {
        let (ttl_ms, renew) = (self.raft.state().topology().lease_ttl_ms(), token.0.to_vec().into());
        let renew = v1::HeartbeatReply { ask: true, ttl_ms, renew, ..v1::HeartbeatReply::default() };
        self.streams.lock().request_restart(token, &renew)
    }

    /// Closes all streams with a redirect to the new leader, after this server has lost leadership.
    pub(super) fn close_streams(&self) {
        let leader = self.raft.leader_address();
        let mut streams = self.streams.lock();
        streams.by_incarnation.clear();
        for (_, open) in std::mem::take(&mut streams.open) {
            let _ = open.replies.try_send(Err(redirect::not_leader(leader.as_deref())));
        }
    }

    fn receive_heartbeat(
        &self,
        leader_id: LeaderId,
        stream: StreamId,
        request: v1::HeartbeatRequest,
    ) -> Result<(), Status> {
        let beat =
            parse_heartbeat(stream, request).map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        let sender = (beat.heartbeat.node, beat.heartbeat.incarnation);
        if !self.streams.lock().bind(stream, sender) {
            return Err(Status::invalid_argument("another incarnation is using this heartbeat stream"));
        }
        let not_leader = || redirect::not_leader(self.raft.leader_address().as_deref());
        if self.raft.leads() != Some(leader_id) {
            return Err(not_leader());
        }
        if beat.last.obeys.is_some() {
            self.nodes_ahead.lock().forget(sender.0);
        }
        if let Some(why) = self.raft.level().refuses(Level::announced(beat.last.level)) {
            // The node's software does not support the cluster's feature level, so it must not hold a lease
            // or be promoted. Reply with the reason, and keep the heartbeat only for status output.
            let (sequence, refused_why) = (beat.last.sequence, why.clone());
            let report = Report { last: beat.last, refused: why };
            self.with_leader(leader_id, |leader, _| leader.reports.insert(sender.0, report));
            let ttl_ms = self.raft.state().topology().lease_ttl_ms();
            let reply = v1::HeartbeatReply {
                sequence,
                refused_why,
                ttl_ms,
                is_node_ahead: Some(false),
                ..v1::HeartbeatReply::default()
            };
            self.streams.lock().reply(stream, reply);
            return Ok(());
        }
        self.vitals.note_heartbeat();
        let reports_announcement = !beat.last.announced.is_empty();
        let taken = self.with_leader(leader_id, |leader, now| {
            let users = beat.last.users.and_then(|version| version.try_into().ok()).unwrap_or_default();
            leader.users.record(sender, users, self.users_ttl_max(&self.raft.state()), now);
            let known = self.raft.state().topology().nodes.get(&sender.0).map(|row| (row.shard, row.reach));
            let mut wakes_planner = false;
            if let Some((shard, reach)) = known {
                let ParsedHeartbeat { reported, last, .. } = beat;
                leader.heartbeat_count += 1;
                leader.drains.record_position(sender.0, reported.position.unwrap_or_default(), now);
                let reached = reported.reached.or_else(|| leader.heartbeats.get(&sender.0)?.reached);
                let seen = last.version.and_then(|version| version.try_into().ok()).unwrap_or_default();
                let synced_with =
                    reported.synced_with.filter(|_| self.raft.state().believes_copy(sender.0, seen));
                let reported = LastHeartbeat {
                    received: now,
                    number: leader.heartbeat_count,
                    reached,
                    synced_with,
                    ..reported
                };
                wakes_planner = reach.unreachable || is_awaited(leader, sender.0, shard, &reported);
                leader.marks.record(&reported, &last);
                leader.heartbeats.insert(sender.0, reported);
                leader.reports.entry(sender.0).or_default().last = last;
            }
            leader.table.arrived(beat.heartbeat, now);
            wakes_planner
        });
        if reports_announcement {
            self.announcement_reported.send_replace(());
        }
        self.heartbeat_arrived.notify_one();
        if taken.ok_or_else(not_leader)? {
            self.planner_wakeup.notify_one();
        }
        Ok(())
    }
}

async fn read(
    me: &std::sync::Weak<Controller>,
    leader_id: LeaderId,
    stream: StreamId,
    mut heartbeats: Heartbeats,
) -> Option<Status> {
    loop {
        let request = match tokio::time::timeout(IDLE_TIMEOUT, heartbeats.next()).await {
            Ok(Some(Ok(request))) => request,
            Ok(Some(Err(_)) | None) => return None,
            Err(_) => return Some(Status::deadline_exceeded("no heartbeat arrived")),
        };
        let controller = me.upgrade()?;
        let received = match version_if_ahead(&controller.raft, request.obeys.as_ref()).await {
            Ok(None) => controller.receive_heartbeat(leader_id, stream, request),
            Ok(Some(seen)) => controller
                .refuse_node_ahead(stream, request, seen)
                .map_err(|bad| Status::invalid_argument(bad.to_string())),
            Err(why) => Err(why),
        };
        if let Err(why) = received {
            return Some(why);
        }
    }
}

/// Returns whether a heartbeat should wake the planner: it differs from the node's previous one in a way that
/// matters, or a failover of the node's shard is waiting for the members' positions.
fn is_awaited(leader: &LeaderState, node: NodeId, shard: Option<ShardId>, heartbeat: &LastHeartbeat) -> bool {
    shard.is_some_and(|shard| leader.asked.contains_key(&shard))
        || leader.heartbeats.get(&node).is_none_or(|old| differs(old, heartbeat))
}

/// Returns whether `new` differs from `old` in a way that the planner should see immediately.
fn differs(old: &LastHeartbeat, new: &LastHeartbeat) -> bool {
    old.incarnation != new.incarnation
        || old.handed_over != new.handed_over
        || old.synced_with != new.synced_with
        || old.wants_handover != new.wants_handover
        || old.disk != new.disk
        || old.outrun_by != new.outrun_by
        || old.disconnected != new.disconnected
        || old.lag_counter != new.lag_counter
        || old.in_sync != new.in_sync
        || old.witness_proposal != new.witness_proposal
        || old.witnessed != new.witnessed
        || old.client_pause != new.client_pause
        || old.stopped_serving != new.stopped_serving
        || old.broken_links != new.broken_links
        || old.imports != new.imports
        || old.first_served.map(|(epoch, _)| epoch) != new.first_served.map(|(epoch, _)| epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::heartbeat::TEXT_MAX;
    use crate::lease::LeaseTable;
    use crate::planner::scene::{REPLICA, SHARD, Scene};
    use crate::planner::{PositionQuery, holder};
    use bytes::Bytes;
    use capstan_proto::env::BootInstant;
    use capstan_proto::ids::MetaId;
    use capstan_proto::rules::Rules;

    #[test]
    fn only_heartbeats_of_the_asked_shard_wake_the_planner() {
        let mut leader = LeaderState::new(LeaseTable::new(
            LeaderId { term: 1, node: MetaId(1) },
            BootInstant(0),
            Rules::ALL,
        ));
        let mut scene = Scene::new(&[REPLICA]);
        let heartbeat = scene.heartbeat(REPLICA).clone();
        leader.heartbeats.insert(REPLICA, heartbeat.clone());
        leader
            .asked
            .insert(SHARD, PositionQuery { old: holder(scene.shard()), at: BootInstant(0), after: 0 });
        assert!(is_awaited(&leader, REPLICA, Some(SHARD), &heartbeat));
        assert!(!is_awaited(&leader, REPLICA, Some(ShardId([77; 20])), &heartbeat));
    }

    #[test]
    fn incomplete_or_oversized_heartbeat_is_refused() {
        let whole = v1::HeartbeatRequest {
            sequence: 1,
            node: Bytes::from_static(&[1; 20]),
            incarnation: Some(v1::Incarnation { counter: 1, token: Bytes::from_static(&[1; 16]) }),
            ..v1::HeartbeatRequest::default()
        };
        assert!(parse_heartbeat(StreamId(1), whole.clone()).is_ok());
        let health = v1::Health { busy_command: "x".repeat(TEXT_MAX + 1), ..v1::Health::default() };
        for broken in [
            v1::HeartbeatRequest { node: Bytes::from_static(b"short"), ..whole.clone() },
            v1::HeartbeatRequest { incarnation: None, ..whole.clone() },
            v1::HeartbeatRequest { shard: Bytes::from_static(b"short"), ..whole.clone() },
            v1::HeartbeatRequest { health: Some(health), ..whole.clone() },
        ] {
            assert!(parse_heartbeat(StreamId(1), broken).is_err());
        }
    }

    #[test]
    fn incarnations_and_streams_are_bound_one_to_one() {
        let mut streams = Streams::default();
        let mut open = || {
            let (replies, answers) = mpsc::channel(1);
            let (reader, closed) = oneshot::channel();
            (streams.add(replies, reader).expect("there is room"), answers, closed)
        };
        let (first, _answers, mut closed) = open();
        let (second, _others, _closed) = open();
        let incarnation = |counter| {
            let token = capstan_proto::ids::SpawnToken([counter as u8; 16]);
            (NodeId([1; 20]), Incarnation { counter, token })
        };
        assert!(streams.bind(first, incarnation(1)) && streams.bind(first, incarnation(1)));
        assert!(!streams.bind(first, incarnation(2)));
        assert!(streams.bind(second, incarnation(1)));
        assert!(!streams.bind(first, incarnation(1)));
        assert!(closed.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Closed));
    }
}
