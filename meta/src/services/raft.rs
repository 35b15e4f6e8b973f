//! The Raft service, which receives messages from the other meta servers, of this release or an earlier one.
//!
//! Every Raft message names the data directory that it is meant for, and a message for another directory is
//! refused before openraft sees it. A request for a vote or a pre-vote from a removed server is refused with
//! an error that informs it of its removal.

use crate::host::Host;
use crate::raft::wire::{self, Addressing, Appended, Candidacy, Kind, MemberIdentity, Reply, SnapshotChunk};
use crate::raft::{LogId, MetaRaft, REMOVED, TypeConfig, Vote};
use capstan_proto::rpc::transport::Origin;
use capstan_proto::rpc::v1;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use prost::Message;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub(crate) struct RaftService(pub(crate) Arc<Host>);

/// A message, and the remote address of the connection on which it arrived.
struct Received {
    envelope: v1::Envelope,
    origin: Option<SocketAddr>,
}

#[tonic::async_trait]
impl v1::raft_server::Raft for RaftService {
    async fn call(&self, request: Request<v1::Envelope>) -> Result<Response<v1::Envelope>, Status> {
        let origin = request.extensions().get::<Origin>().map(|origin| origin.from);
        let message = Received { envelope: request.into_inner(), origin };
        let kind = Kind::of(&message.envelope)?;
        let answer = match kind {
            Kind::Status => self.status().await,
            Kind::Invite => self.invite(&message.envelope).await?,
            Kind::Append => self.append(&message).await?,
            Kind::Vote | Kind::SuccessorVote => self.vote(kind, &message).await?,
            Kind::PreVote => self.pre_vote(&message).await?,
            Kind::Snapshot => self.snapshot(&message).await?,
            Kind::HandOver => self.hand_over(&message).await?,
            Kind::Campaign => self.campaign(&message).await?,
            Kind::Renew => self.renew(&message).await?,
            Kind::Offer => self.offer(&message.envelope)?,
            Kind::ReadIndex => self.read_index(&message).await?,
            Kind::Detours => wire::pack(kind, &self.0.links.routes().learned)?,
        };
        Ok(Response::new(answer))
    }
}

/// Returns the status for an error with which openraft has stopped.
fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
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
        let invitation =
            v1::Invitation::decode(envelope.body.clone()).map_err(|why| bad(&why.to_string()))?;
        if invitation.id == 0 {
            return Err(bad("meta servers are numbered from 1"));
        }
        if self.0.identity().await.store.0[..] != invitation.store[..] {
            return Err(bad("it is for another directory"));
        }
        self.0
            .accept_member_id(invitation.id)
            .await
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(self.status().await)
    }

    fn offer(&self, envelope: &v1::Envelope) -> Result<v1::Envelope, Status> {
        self.0.member()?.controller.offers.note(wire::unpack(envelope)?, self.0.env.clock.boot());
        Ok(wire::envelope(Kind::Offer, bytes::Bytes::new()))
    }

    /// Decodes a message, checks that it is addressed to this server, and records where it came from. Returns
    /// its sender and its body.
    async fn open<T: DeserializeOwned>(
        &self,
        message: &Received,
    ) -> Result<(&MetaRaft, MemberIdentity, T), Status> {
        let (ends, body): (Addressing, T) = wire::unpack(&message.envelope)?;
        self.0.is_for_me(ends.to).await?;
        if let Some(origin) = message.origin {
            self.0.links.routes().note_origin(ends.from, origin);
        }
        Ok((&self.0.member()?.raft, ends.from, body))
    }

    async fn append(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, _, request) = self.open::<AppendEntriesRequest<TypeConfig>>(message).await?;
        let last = request.last_log_id();
        let result = raft.raft().append_entries(request).await.map_err(stopped)?;
        wire::pack(Kind::Append, &Reply::Ok(Appended::from_result(result, last)))
    }

    async fn vote(&self, kind: Kind, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, candidate, request) = if kind == Kind::SuccessorVote {
            let (raft, candidate, (candidacy, leader)) = self.open::<(Candidacy, Vote)>(message).await?;
            (raft, candidate, candidacy.into_request(Some(leader)))
        } else {
            let (raft, candidate, candidacy) = self.open::<Candidacy>(message).await?;
            (raft, candidate, candidacy.into_request(raft.handed_over_to(candidate.id)))
        };
        check_candidate(raft, candidate)?;
        wire::pack(kind, &Reply::Ok(raft.raft().vote(request).await.map_err(stopped)?))
    }

    async fn pre_vote(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, candidate, last_log_id) = self.open::<Option<LogId>>(message).await?;
        check_candidate(raft, candidate)?;
        let response = raft.raft().pre_vote(wire::pre_vote_request(candidate.id, last_log_id)).await;
        wire::pack(Kind::PreVote, &response.map_err(stopped)?.vote_granted)
    }

    async fn snapshot(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, _, chunk) = self.open::<SnapshotChunk>(message).await?;
        let leader = chunk.vote;
        let mut vote = raft.raft().with_raft_state(|state| *state.vote_ref()).await.map_err(stopped)?;
        // A deposed leader must not disturb the transfer of its successor.
        if leader >= vote {
            let snapshot = raft.incoming_snapshot().add(chunk);
            if let Some(snapshot) = snapshot.map_err(|why| Status::failed_precondition(why.to_string()))? {
                vote = raft.raft().install_full_snapshot(leader, snapshot).await.map_err(stopped)?.vote;
            }
        }
        wire::pack(Kind::Snapshot, &Reply::Ok(vote))
    }

    async fn hand_over(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, _, (leader, successor, last_log_id)) = self.open(message).await?;
        let request = TransferLeaderRequest::new(leader, successor, last_log_id);
        let accepted = raft.raft().handle_transfer_leader(request).await.map_err(stopped)?;
        accepted.map_err(|why| Status::failed_precondition(why.to_string()))?;
        Ok(wire::envelope(Kind::HandOver, bytes::Bytes::new()))
    }

    async fn read_index(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let (raft, _, ()) = self.open(message).await?;
        wire::pack(Kind::ReadIndex, &raft.confirmed_index().await.map_err(super::read_status)?)
    }

    /// Checks that a message without a body comes from the leader and is addressed to this server.
    async fn require_from_leader(&self, message: &Received) -> Result<&MetaRaft, Status> {
        let (raft, sender, ()) = self.open(message).await?;
        // The leader may count as silent here, because it pauses its heartbeats for a hand-over.
        match raft.metrics().current_leader == Some(sender.id) {
            true => Ok(raft),
            false => Err(Status::failed_precondition("only the meta leader may send this message")),
        }
    }

    async fn renew(&self, message: &Received) -> Result<v1::Envelope, Status> {
        self.require_from_leader(message).await?;
        self.0.request_restart();
        Ok(wire::envelope(Kind::Renew, bytes::Bytes::new()))
    }

    async fn campaign(&self, message: &Received) -> Result<v1::Envelope, Status> {
        let raft = self.require_from_leader(message).await?;
        let asks_for_pre_votes = false;
        raft.raft().trigger().elect(asks_for_pre_votes).await.map_err(stopped)?;
        Ok(wire::envelope(Kind::Campaign, bytes::Bytes::new()))
    }
}
