//! Sends openraft's messages to one other server.
//!
//! A server of release 0.3.0 or earlier answers `Unimplemented` to a message that it does not know. It then
//! gets the older message that comes closest. An unknown pre-vote counts as granted.

use super::bulk::BulkSender;
use super::commit_notices::MergedNotices;
use super::{Links, REQUEST_TIMEOUT};
use crate::raft::types::{MetaNode, Snapshot, SnapshotData, TypeConfig, Vote};
use crate::raft::wire::{
    self, Addressing, Appended, Candidacy, Kind, MemberIdentity, Reply, SnapshotChunk, SnapshotTransfer,
};
use capstan_proto::rpc::v1;
use capstan_proto::timing::ELECTION_MAX_MS;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::Stream;
use tonic::{Code, Status};

/// How long openraft waits before it sends entries or a snapshot to an unreachable server again.
const BACKOFF: Duration = Duration::from_millis(200);
/// The timeout of a Raft heartbeat. A later reply could not extend the leader's lease.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(ELECTION_MAX_MS);
const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;

type Failure = RPCError<TypeConfig>;

/// Creates the links that openraft asks for.
#[derive(Clone)]
pub(in crate::raft) struct Factory {
    links: Links,
    me: MemberIdentity,
    /// The voters that have not answered this server's request for a vote yet.
    pending_voters: Arc<Mutex<BTreeSet<u64>>>,
}

/// openraft's connection to one other server. Heartbeats, entries and snapshots each have their own.
pub(in crate::raft) struct Link {
    factory: Factory,
    ends: Addressing,
    /// The server's address in the membership.
    recorded: String,
    bulk: BulkSender,
}

impl Factory {
    pub(in crate::raft) fn new(links: Links, me: MemberIdentity) -> Self {
        Self { links, me, pending_voters: Arc::default() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &MetaNode) -> Link {
        Link {
            factory: self.clone(),
            ends: Addressing { from: self.me, to: MemberIdentity { id: target, store: node.store } },
            recorded: node.address.clone(),
            bulk: BulkSender::default(),
        }
    }
}

impl Link {
    fn address(&self) -> String {
        self.factory.links.route(self.ends.to.id, &self.recorded)
    }

    /// Sends a small message, and returns the envelope of its reply.
    async fn send(&self, kind: Kind, body: &impl Serialize, limit: Duration) -> Result<v1::Envelope, Status> {
        self.factory.links.call(&self.address(), wire::pack(kind, &(self.ends, body))?, limit).await
    }

    /// Sends a message that the receiver must store, and which may therefore take long.
    async fn send_to_store<A: DeserializeOwned>(
        &mut self,
        kind: Kind,
        body: &impl Serialize,
    ) -> Result<A, Status> {
        let (address, envelope) = (self.address(), wire::pack(kind, &(self.ends, body))?);
        read_reply(&self.bulk.send(&self.factory.links, &address, envelope).await?)
    }

    async fn append(&mut self, rpc: &AppendEntriesRequest<TypeConfig>) -> Result<Appended, Status> {
        if !rpc.entries.is_empty() {
            return self.send_to_store(Kind::Append, rpc).await;
        }
        self.bulk.close();
        read_reply(&self.send(Kind::Append, rpc, HEARTBEAT_TIMEOUT).await?)
    }

    async fn request_vote(&self, rpc: VoteRequest<TypeConfig>) -> Result<v1::Envelope, Status> {
        let candidacy = Candidacy { vote: rpc.vote, last_log_id: rpc.last_log_id };
        if let Some(leader) = rpc.leadership_transfer_from {
            let reply = self.send(Kind::SuccessorVote, &(candidacy, leader), REQUEST_TIMEOUT).await;
            if !is_unknown_kind(&reply) {
                return reply;
            }
        }
        self.send(Kind::Vote, &candidacy, REQUEST_TIMEOUT).await
    }

    /// Sends all chunks of `snapshot`, and returns the receiver's vote. It stops early if that vote is
    /// higher.
    async fn send_snapshot(&mut self, vote: Vote, snapshot: Snapshot) -> Result<Vote, Status> {
        let id = format!("{:016x}", self.factory.links.env.random.u64());
        let transfer = SnapshotTransfer::new(snapshot.meta, id);
        let mut sent = 0;
        loop {
            let end = snapshot.snapshot.len().min(sent + SNAPSHOT_CHUNK_BYTES);
            let (data, is_last) = (snapshot.snapshot[sent..end].to_vec(), end == snapshot.snapshot.len());
            let chunk =
                SnapshotChunk { vote, transfer: transfer.clone(), offset: sent as u64, data, is_last };
            let receivers_vote: Vote = self.send_to_store(Kind::Snapshot, &chunk).await?;
            if is_last || receivers_vote > vote {
                return Ok(receivers_vote);
            }
            sent = end;
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        let result =
            self.append(&rpc).await.map_err(unreachable)?.into_result(rpc.prev_log_id, rpc.last_log_id());
        result.ok_or_else(|| unreachable(Status::internal("the reply does not fit the entries")).into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Failure>>, Failure>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, MergedNotices::new(requests), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.factory.pending_voters.lock().insert(self.ends.to.id);
        let reply = self.request_vote(rpc).await;
        self.factory.pending_voters.lock().remove(&self.ends.to.id);
        Ok(reply.and_then(|envelope| read_reply(&envelope)).map_err(unreachable)?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        // The voter may still be writing its vote to a slow disk. A pre-vote from it would start a new
        // election and cancel the one in progress, on every retry.
        if self.factory.pending_voters.lock().contains(&self.ends.to.id) {
            return Ok(wire::pre_vote_response(false));
        }
        let reply = self.send(Kind::PreVote, &rpc.last_log_id, REQUEST_TIMEOUT).await;
        let is_granted = is_unknown_kind(&reply)
            || reply.and_then(|envelope| wire::unpack(&envelope)).map_err(unreachable)?;
        Ok(wire::pre_vote_response(is_granted))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failure> {
        let successor = *request.to_node_id();
        let body = (request.from_leader(), successor, request.last_log_id());
        let mut reply = self.send(Kind::HandOver, &body, REQUEST_TIMEOUT).await;
        if is_unknown_kind(&reply) && successor == self.ends.to.id {
            reply = self.send(Kind::Campaign, &(), REQUEST_TIMEOUT).await;
        }
        reply.map_err(unreachable)?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot) => Ok(SnapshotResponse::new(sent.map_err(unreachable)?)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

fn read_reply<A: DeserializeOwned>(envelope: &v1::Envelope) -> Result<A, Status> {
    let Ok(reply): Reply<A> = wire::unpack(envelope)?;
    Ok(reply)
}

fn is_unknown_kind(reply: &Result<v1::Envelope, Status>) -> bool {
    reply.as_ref().is_err_and(|status| status.code() == Code::Unimplemented)
}

/// Reports a timeout and a refusal alike, so that openraft backs off after both.
fn unreachable(status: Status) -> Unreachable<TypeConfig> {
    Unreachable::new(&status)
}
