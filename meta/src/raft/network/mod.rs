//! Connections to the other meta servers: one reconnecting channel per server, with a timeout on every call.
//!
//! This module makes no Raft decisions. It logs once when a server becomes unreachable and once when it is
//! reachable again. openraft's own log line for every failed heartbeat is disabled by the server's
//! default log filter.

mod bulk;
mod commit_notices;
mod link;
mod routes;

pub(super) use link::Factory;
pub(crate) use routes::Detours;

use super::wire::{self, Addressing, Kind};
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::rpc::redirect;
use capstan_proto::rpc::transport::{MESSAGE_MAX, channel};
use capstan_proto::rpc::v1::{self, raft_client::RaftClient};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use routes::Routes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout for small messages, such as status queries and requests for votes.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);

/// The channels to the other servers.
#[derive(Clone)]
pub(crate) struct Links {
    env: Env,
    secret: Secret,
    open: Arc<Mutex<BTreeMap<String, Arc<Peer>>>>,
    routes: Arc<Mutex<Routes>>,
    /// Set when another member reports that this server was removed from the group.
    removed: watch::Sender<bool>,
}

struct Peer {
    client: RaftClient<Channel>,
    reachable: AtomicBool,
}

/// The error message sent to a member that was removed. A server that receives it stops.
pub(crate) const REMOVED: &str = "this server was removed from the group";

impl Links {
    pub(crate) fn new(env: Env, secret: Secret) -> Self {
        Self { env, secret, open: Arc::default(), routes: Arc::default(), removed: watch::channel(false).0 }
    }

    /// Returns a channel that becomes `true` when another member reports that this server was removed.
    pub(crate) fn removed(&self) -> watch::Receiver<bool> {
        self.removed.subscribe()
    }

    fn peer(&self, address: &str) -> Result<Arc<Peer>, Status> {
        let mut open = self.open.lock();
        if let Some(peer) = open.get(address) {
            return Ok(Arc::clone(peer));
        }
        let channel = channel(&self.env, &self.secret, address);
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX);
        let peer = Arc::new(Peer { client, reachable: AtomicBool::new(true) });
        open.insert(address.to_owned(), Arc::clone(&peer));
        Ok(peer)
    }

    /// Locks the table of the addresses at which members answer.
    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock()
    }

    /// Returns the address for messages to member `id`, whose address in the membership is `recorded`.
    pub(crate) fn route(&self, id: u64, recorded: &str) -> String {
        self.routes().address_of(id, recorded)
    }

    /// Returns `false` if the last call to `address` got no answer.
    pub(crate) fn is_reachable(&self, address: &str) -> bool {
        self.open.lock().get(address).is_none_or(|peer| peer.reachable.load(Ordering::Relaxed))
    }

    /// Drops the channel to `address`. A later call opens a new one.
    pub(crate) fn close(&self, address: &str) {
        self.open.lock().remove(address);
    }

    /// Drops the channels to all addresses that are not in `addresses`.
    pub(crate) fn keep_only(&self, addresses: &[String]) {
        self.open.lock().retain(|address, _| addresses.contains(address));
    }

    async fn call(
        &self,
        address: &str,
        envelope: v1::Envelope,
        limit: Duration,
    ) -> Result<v1::Envelope, Status> {
        let peer = self.peer(address)?;
        let mut client = peer.client.clone();
        let answer = match tokio::time::timeout(limit, client.call(envelope)).await {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded(format!("no answer within {} ms", limit.as_millis()))),
        };
        self.note(address, &peer, &answer);
        answer
    }

    fn note(&self, address: &str, peer: &Peer, answer: &Result<v1::Envelope, Status>) {
        let reached = answer.as_ref().err().is_none_or(|status| !redirect::try_the_next(status));
        if peer.reachable.swap(reached, Ordering::Relaxed) != reached {
            match answer {
                Err(status) if !reached => {
                    tracing::warn!(address, why = %redirect::reason(status), "meta server unreachable");
                }
                Ok(_) | Err(_) => tracing::info!(address, "meta server reachable again"),
            }
        }
        if let Err(status) = answer
            && status.code() == Code::PermissionDenied
            && status.message() == REMOVED
        {
            self.removed.send_replace(true);
        }
    }

    /// Queries the status of the server at `address`.
    pub(crate) async fn status(&self, address: &str) -> Result<v1::ServerStatus, Status> {
        let asked = wire::envelope(Kind::Status, bytes::Bytes::new());
        read_status(self.call(address, asked, REQUEST_TIMEOUT).await?)
    }

    /// Invites the server at `address` to join the group under the id in the invitation.
    pub(crate) async fn invite(
        &self,
        address: &str,
        invitation: v1::Invitation,
    ) -> Result<v1::ServerStatus, Status> {
        let asked = wire::envelope(Kind::Invite, invitation.encode_to_vec().into());
        read_status(self.call(address, asked, REQUEST_TIMEOUT).await?)
    }

    /// Tells the server at `address` that the one at `spare` could join its group.
    pub(crate) async fn offer(&self, address: &str, spare: &str) -> Result<(), Status> {
        self.call(address, wire::pack(Kind::Offer, &spare)?, REQUEST_TIMEOUT).await.map(drop)
    }

    /// Asks the server at `address` which addresses it has learned for other members.
    pub(crate) async fn detours(&self, address: &str) -> Result<Detours, Status> {
        let asked = wire::envelope(Kind::Detours, bytes::Bytes::new());
        wire::unpack(&self.call(address, asked, REQUEST_TIMEOUT).await?)
    }

    /// Asks the leader for the index of its last applied entry, once a quorum has confirmed that it leads.
    pub(crate) async fn read_index(&self, ends: Addressing, recorded: &str) -> Result<u64, Status> {
        let asked = wire::pack(Kind::ReadIndex, &ends)?;
        wire::unpack(&self.call(&self.route(ends.to.id, recorded), asked, REQUEST_TIMEOUT).await?)
    }

    /// Asks another server to restart by executing the binary that is now at its path.
    pub(crate) async fn renew(&self, ends: Addressing, recorded: &str) -> Result<(), Status> {
        let asked = wire::pack(Kind::Renew, &ends)?;
        self.call(&self.route(ends.to.id, recorded), asked, REQUEST_TIMEOUT).await.map(drop)
    }
}

fn read_status(envelope: v1::Envelope) -> Result<v1::ServerStatus, Status> {
    v1::ServerStatus::decode(envelope.body).map_err(|why| Status::internal(format!("status: {why}")))
}
