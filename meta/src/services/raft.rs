//! The Raft service, which receives messages from the other meta servers.
//!
//! Every Raft message names the data directory that it is meant for, and a message for another directory is
//! refused before openraft sees it. A request for a vote or a pre-vote from a removed server is refused with
//! an error that informs it of its removal.

use crate::host::Host;
use crate::raft::wire::{self, Addressing, Kind, MemberIdentity};
use crate::raft::{LogId, MetaRaft, REMOVED, TypeConfig};
use capstan_proto::rpc::transport::Origin;
use capstan_proto::rpc::v1;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use prost::Message;
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The maximum size of a snapshot. A cluster state at all its limits is far smaller.
const SNAPSHOT_BYTES_MAX: u64 = 256 << 20;

pub(crate) struct RaftService(pub(crate) Arc<Host>);

#[tonic::async_trait]
impl v1::raft_server::Raft for RaftService {
    async fn call(&self, request: Request<v1::Envelope>) -> Result<Response<v1::Envelope>, Status> {
        let origin = request.extensions().get::<Origin>().map(|origin| origin.from);
        let envelope = request.into_inner();
        let kind = Kind::of(&envelope)?;
        let answer = match kind {
            Kind::Status => self.status().await,
            Kind::Invite => self.invite(&envelope).await?,
            Kind::Append => self.append(&envelope, origin).await?,
            Kind::Vote => self.vote(&envelope, origin).await?,
            Kind::PreVote => self.pre_vote(&envelope, origin).await?,
            Kind::Snapshot => self.snapshot(&envelope).await?,
            Kind::Campaign => self.campaign(&envelope).await?,
            Kind::Renew => self.renew(&envelope).await?,
        };
        Ok(Response::new(answer))
    }
}

fn packed<T: serde::Serialize>(kind: Kind, body: &T) -> Result<v1::Envelope, Status> {
    wire::pack(kind, body).map_err(|why| Status::internal(why.to_string()))
}

/// Refuses a candidate only if it is known to be removed or replaced. A new member may not be known here yet,
/// and may be needed as the leader.
fn check_candidate(raft: &MetaRaft, candidate: MemberIdentity) -> Result<(), Status> {
    let known = raft.members().into_iter().find(|row| row.id.0 == candidate.id);
    match known.is_some_and(|row| row.node.store != candidate.store) || raft.was_removed(candidate.id) {
        true => Err(Status::permission_denied(REMOVED)),
        false => Ok(()),
    }
}

impl RaftService {
    async fn status(&self) -> v1::Envelope {
        wire::envelope(Kind::Status, self.0.status().await.encode_to_vec().into())
    }

    async fn invite(&self, envelope: &v1::Envelope) -> Result<v1::Envelope, Status> {
        let bad = |why: &str| Status::invalid_argument(format!("invitation: {why}"));
        let seat = v1::Invitation::decode(envelope.body.clone()).map_err(|why| bad(&why.to_string()))?;
        if seat.id == 0 {
            return Err(bad("meta servers are numbered from 1"));
        }
        if self.0.identity().await.store.0[..] != seat.store[..] {
            return Err(bad("it is for another directory"));
        }
        self.0
            .accept_member_id(seat.id)
            .await
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(self.status().await)
    }

    /// Checks that a message is addressed to this server, and records where it came from.
    async fn receive(&self, ends: Addressing, origin: Option<SocketAddr>) -> Result<&MetaRaft, Status> {
        self.0.is_for_me(ends.to).await?;
        if let Some(origin) = origin {
            self.0.links.routes().note_origin(ends.from, origin);
        }
        Ok(&self.0.member()?.raft)
    }

    async fn append(
        &self,
        envelope: &v1::Envelope,
        origin: Option<SocketAddr>,
    ) -> Result<v1::Envelope, Status> {
        let (ends, rpc): (Addressing, AppendEntriesRequest<TypeConfig>) = wire::unpack(envelope)?;
        let raft = self.receive(ends, origin).await?;
        packed(Kind::Append, &raft.raft().append_entries(rpc).await)
    }

    async fn vote(
        &self,
        envelope: &v1::Envelope,
        origin: Option<SocketAddr>,
    ) -> Result<v1::Envelope, Status> {
        let (ends, rpc): (Addressing, VoteRequest<u64>) = wire::unpack(envelope)?;
        let raft = self.receive(ends, origin).await?;
        check_candidate(raft, ends.from)?;
        packed(Kind::Vote, &raft.raft().vote(rpc).await)
    }

    async fn pre_vote(
        &self,
        envelope: &v1::Envelope,
        origin: Option<SocketAddr>,
    ) -> Result<v1::Envelope, Status> {
        let (ends, last_log): (Addressing, Option<LogId>) = wire::unpack(envelope)?;
        let raft = self.receive(ends, origin).await?;
        check_candidate(raft, ends.from)?;
        let granted = raft.grants_pre_vote(last_log).await;
        packed(Kind::PreVote, &granted.map_err(|error| Status::unavailable(error.to_string()))?)
    }

    async fn snapshot(&self, envelope: &v1::Envelope) -> Result<v1::Envelope, Status> {
        let (ends, rpc): (Addressing, InstallSnapshotRequest<TypeConfig>) = wire::unpack(envelope)?;
        self.0.is_for_me(ends.to).await?;
        if rpc.offset.saturating_add(rpc.data.len() as u64) > SNAPSHOT_BYTES_MAX {
            return Err(Status::invalid_argument("the snapshot is larger than any cluster state can be"));
        }
        packed(Kind::Snapshot, &self.0.member()?.raft.raft().install_snapshot(rpc).await)
    }

    /// Checks that the message comes from the leader and is addressed to this server.
    async fn require_from_leader(&self, envelope: &v1::Envelope) -> Result<&MetaRaft, Status> {
        let ends: Addressing = wire::unpack(envelope)?;
        self.0.is_for_me(ends.to).await?;
        let raft = &self.0.member()?.raft;
        // The leader may count as silent here, because it pauses its heartbeats for a hand-over.
        match raft.metrics().current_leader == Some(ends.from.id) {
            true => Ok(raft),
            false => Err(Status::failed_precondition("only the meta leader may send this message")),
        }
    }

    async fn renew(&self, envelope: &v1::Envelope) -> Result<v1::Envelope, Status> {
        self.require_from_leader(envelope).await?;
        self.0.request_restart();
        Ok(wire::envelope(Kind::Renew, bytes::Bytes::new()))
    }

    async fn campaign(&self, envelope: &v1::Envelope) -> Result<v1::Envelope, Status> {
        let raft = self.require_from_leader(envelope).await?;
        let triggered = raft.raft().trigger().elect().await;
        triggered.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(wire::envelope(Kind::Campaign, bytes::Bytes::new()))
    }
}
