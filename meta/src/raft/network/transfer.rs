//! Sends log entries and snapshot chunks that may take longer than one Raft heartbeat interval.
//!
//! openraft cancels every AppendEntries call after one heartbeat interval, whatever its size, and then
//! retries it. A slow link or disk would never complete such a call. So the entries travel in a task that
//! outlives the call, and each retry sends only a heartbeat and collects the task's result. A large message
//! has its own connection, so that heartbeats and the confirmations of leases do not queue behind it.
//!
//! Invariant: openraft treats a successful call as proof that the follower accepted this leader after the
//! call began. A retry therefore succeeds only if its own heartbeat does, never on the task's older reply
//! alone.

use super::{Failure, Link, Links};
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::wire::{self, Kind};
use capstan_proto::rpc::transport::{MESSAGE_MAX, PING_EVERY, bulk_channel};
use capstan_proto::rpc::v1::{self, raft_client::RaftClient};
use capstan_proto::timing::RAFT_HEARTBEAT_MS;
use openraft::error::{
    Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
};
use serde::{Serialize, de::DeserializeOwned};
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

/// The largest message, in bytes, that is sent on the same connection as the Raft heartbeats. A larger one
/// gets its own connection.
const SHARED_BYTES_MAX: usize = 16 << 10;
/// The part of a Raft message's timeout that allows the follower to store it. The time to transmit it is
/// added.
const STORE_LIMIT: Duration = Duration::from_secs(30);
/// The lowest transfer rate that the timeout of a Raft message allows for.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(RAFT_HEARTBEAT_MS);

type AppendResult = Result<AppendEntriesResponse<u64>, Failure<Infallible>>;
type Reply = Result<v1::Envelope, Status>;

/// The state of the transfers to one follower, which a [`Link`] keeps between openraft's calls.
#[derive(Default)]
pub(super) struct Transfers {
    pending: Option<PendingAppend>,
    /// The separate connection for large messages. It is closed when idle, because it sends no keepalive
    /// pings and so would not notice a broken link.
    bulk: Option<RaftClient<Channel>>,
}

/// Entries that are on their way to the follower. Dropping this cancels the transfer.
struct PendingAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: LogId,
    task: JoinHandle<Reply>,
}

impl Drop for PendingAppend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Link {
    /// Sends log entries, or a heartbeat if `rpc` has none. openraft cancels the call after `limit`, but the
    /// entries keep being sent in a background task, whose result a retry collects.
    pub(super) async fn append(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> AppendResult {
        let Some(last) = rpc.entries.last().map(|entry| entry.log_id) else {
            // This is a heartbeat. It can come between two retries of a pending transfer, so keep that
            // transfer. Dropping `bulk` does not disturb it, because it has its own handle to the connection.
            self.transfers.bulk = None;
            return self.call(Kind::Append, &rpc, limit).await;
        };
        let is_retry = |pending: &PendingAppend| {
            pending.vote == rpc.vote && pending.prev == rpc.prev_log_id && pending.last <= last
        };
        if self.transfers.pending.as_ref().is_some_and(is_retry) {
            return self.resume(AppendEntriesRequest { entries: Vec::new(), ..rpc }, limit).await;
        }
        let task = tokio::spawn(self.prepare(Kind::Append, &rpc).map_err(unreachable)?);
        self.transfers.pending = Some(PendingAppend { vote: rpc.vote, prev: rpc.prev_log_id, last, task });
        self.finish_append().await
    }

    /// Handles openraft's retry of entries that are still in transit: sends `heartbeat` instead of repeating
    /// them, and reports how far the follower's log is known to match.
    async fn resume(&mut self, heartbeat: AppendEntriesRequest<TypeConfig>, limit: Duration) -> AppendResult {
        // Start the timer before sending the heartbeat, so that the whole call returns before openraft
        // cancels it after `limit`.
        let deadline = tokio::time::sleep(limit / 2);
        let response =
            self.call::<_, AppendEntriesResponse<u64>, Infallible>(Kind::Append, &heartbeat, limit).await?;
        if !matches!(response, AppendEntriesResponse::Success) {
            self.transfers = Transfers::default();
            return Ok(response);
        }
        let last = self.transfers.pending.as_ref().map(|pending| pending.last);
        let matching = tokio::select! {
            biased;
            result = self.finish_append() => match result {
                Ok(AppendEntriesResponse::Success) => last,
                // The transfer failed, but the heartbeat has succeeded since, so report only the heartbeat's
                // result. The next call sends the entries again.
                Ok(_) | Err(_) => heartbeat.prev_log_id,
            },
            () = deadline => heartbeat.prev_log_id,
        };
        match matching {
            Some(_) => Ok(AppendEntriesResponse::PartialSuccess(matching)),
            // No entry is known to match yet, and openraft accepts no success without one. Return a network
            // error, which it retries without a backoff.
            None => Err(RPCError::Network(NetworkError::new(&Status::unavailable(
                "the first entries are in transit",
            )))),
        }
    }

    /// Waits for the reply to the pending entries. If the wait is cancelled, they stay pending.
    async fn finish_append(&mut self) -> AppendResult {
        let reply = match &mut self.transfers.pending {
            Some(pending) => {
                (&mut pending.task).await.unwrap_or_else(|error| Err(Status::aborted(error.to_string())))
            }
            None => Err(Status::internal("no entries are in transit")),
        };
        self.transfers.pending = None;
        self.decode(reply)
    }

    /// Sends one chunk of a snapshot, and keeps sending heartbeats until it is answered.
    ///
    /// openraft sends no regular heartbeats during a snapshot, and a chunk does not reset the follower's
    /// election timer. Without these heartbeats the follower would start an election, which ends the
    /// transfer.
    pub(super) async fn send_chunk(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
    ) -> Result<InstallSnapshotResponse<u64>, Failure<InstallSnapshotError>> {
        let sending = self.prepare(Kind::Snapshot, &rpc).map_err(unreachable)?;
        let reply = tokio::select! {
            biased;
            reply = sending => reply,
            never = self.send_heartbeats(rpc.vote) => match never {},
        };
        if rpc.done {
            self.transfers.bulk = None;
        }
        self.decode(reply)
    }

    async fn send_heartbeats(&self, vote: Vote) -> std::convert::Infallible {
        let heartbeat = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: None,
            leader_commit: None,
            entries: Vec::new(),
        };
        loop {
            // Ignore the result. A higher vote or a failure also shows in the reply to the snapshot chunk.
            let _: AppendResult = self.call(Kind::Append, &heartbeat, super::REQUEST_TIMEOUT).await;
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Encodes `rpc`, and returns a future that sends it on the connection that suits its size.
    fn prepare<Q: Serialize>(
        &mut self,
        kind: Kind,
        rpc: &Q,
    ) -> Result<impl Future<Output = Reply> + Send + use<Q>, Status> {
        let envelope =
            wire::pack(kind, &(self.ends, rpc)).map_err(|why| Status::internal(why.to_string()))?;
        let (links, address) = (self.links.clone(), self.links.route(self.ends.to.id, &self.address));
        let bulk =
            (envelope.body.len() > SHARED_BYTES_MAX).then(|| self.bulk_client(&address)).transpose()?;
        Ok(async move {
            let limit = time_limit(envelope.body.len());
            match bulk {
                Some(client) => send_bulk(&links, &address, client, envelope, limit).await,
                None => links.call(&address, envelope, limit).await,
            }
        })
    }

    fn bulk_client(&mut self, address: &str) -> Result<RaftClient<Channel>, Status> {
        if let Some(client) = &self.transfers.bulk {
            return Ok(client.clone());
        }
        let channel = bulk_channel(&self.links.env, &self.links.secret, address);
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(self
            .transfers
            .bulk
            .insert(RaftClient::new(channel).max_encoding_message_size(MESSAGE_MAX))
            .clone())
    }

    /// Decodes a reply. After a failure the next large message gets a new connection.
    #[expect(clippy::result_large_err, reason = "openraft defines the error type")]
    fn decode<A: DeserializeOwned, E: std::error::Error + DeserializeOwned>(
        &mut self,
        reply: Reply,
    ) -> Result<A, Failure<E>> {
        if reply.is_err() {
            self.transfers.bulk = None;
        }
        let result: Result<A, RaftError<u64, E>> =
            reply.and_then(|envelope| wire::unpack(&envelope)).map_err(unreachable)?;
        result.map_err(|error| RPCError::RemoteError(RemoteError::new(self.ends.to.id, error)))
    }
}

fn unreachable<E: std::error::Error>(status: Status) -> Failure<E> {
    RPCError::Unreachable(Unreachable::new(&status))
}

/// Returns how long a message of `bytes` may take until its reply.
fn time_limit(bytes: usize) -> Duration {
    STORE_LIMIT + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN)
}

/// Sends a large message on its own connection, `client`. Gives up after `limit`, or when the follower stops
/// answering status queries on the regular connection.
async fn send_bulk(
    links: &Links,
    address: &str,
    mut client: RaftClient<Channel>,
    envelope: v1::Envelope,
    limit: Duration,
) -> Reply {
    let bytes = envelope.body.len();
    let follower_fails = async {
        loop {
            tokio::time::sleep(PING_EVERY).await;
            if let Err(status) = links.status(address).await {
                return status;
            }
        }
    };
    tokio::select! {
        biased;
        reply = client.call(envelope) => reply.map(tonic::Response::into_inner),
        status = follower_fails => Err(status),
        () = tokio::time::sleep(limit) => {
            let limit_s = limit.as_secs();
            tracing::warn!(address, bytes, limit_s, "a meta server did not store a Raft message in time: check its link and disk");
            Err(Status::deadline_exceeded(format!("no answer within {limit_s} s")))
        }
    }
}
