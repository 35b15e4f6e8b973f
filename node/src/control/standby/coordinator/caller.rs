//! The caller's side of `STANDBY CALL`: a connection whose calls have a time limit, and whose replies are
//! validated.

use super::peer::{Peer, quote};
use crate::control::Control;
use crate::control::standby::dial::PeerConnection;
use crate::control::standby::summary;
use bytes::Bytes;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::peer_call::Request;
use std::time::Duration;

/// The time limit for connecting, and for a call that carries no definitions. It is short, so that a dead node
/// does not hide its cluster.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to a node of the other cluster. Drop it after an error, because a reply may be outstanding.
pub(crate) struct Caller {
    pub(crate) address: String,
    connection: PeerConnection,
}

/// A validated reply.
pub(crate) struct Reply {
    pub(crate) peer: Peer,
    /// Why the request has had no effect.
    pub(crate) refused: Option<String>,
    pub(crate) definitions: Vec<v1::Row>,
    pub(crate) node: Option<v1::NodeCheck>,
}

impl Caller {
    pub(crate) async fn open(core: &Control, address: &str) -> Result<Self, String> {
        let connection = within(CALL_TIMEOUT, address, PeerConnection::open(core, address)).await?;
        Ok(Self { address: address.to_owned(), connection })
    }

    /// Sends this cluster's summary with `request`, and waits up to `limit` for the reply.
    pub(crate) async fn call(
        &mut self,
        core: &Control,
        request: Option<Request>,
        limit: Duration,
    ) -> Result<Reply, String> {
        let address = &self.address;
        let call =
            summary::call(core, request).await.map_err(|why| format!("cannot call {address}: {why}"))?;
        let reply = within(limit, address, self.connection.call(&call)).await?;
        let refused = Some(quote(&reply.refused)).filter(|why| !why.is_empty());
        let Some(summary) = reply.summary else {
            return Err(format!("{address} has refused the call: {}", refused.unwrap_or_default()));
        };
        let peer =
            Peer::read(summary).map_err(|bad| format!("{address} has sent an invalid reply: {bad}"))?;
        Ok(Reply { peer, refused, definitions: reply.definitions, node: reply.node })
    }

    /// Like [`Self::call`], but fails unless the node belongs to the other cluster of the pairing `own`.
    pub(crate) async fn call_peer(
        &mut self,
        core: &Control,
        own: &Pairing,
        request: Option<Request>,
        limit: Duration,
    ) -> Result<Reply, String> {
        let reply = self.call(core, request, limit).await?;
        let (address, group) = (&self.address, reply.peer.group);
        if core.engine.topology().group == Some(group) {
            Err(format!("{address} leads to this cluster itself: check `standby-address-map`"))
        } else if reply.peer.side_of(own).is_some() {
            Ok(reply)
        } else if group == own.peer_group {
            Err(format!(
                "the cluster at {address} is not paired with this one: it was detached, or has not begun to follow. \
                 `capstan standby detach` ends the pairing here too"
            ))
        } else {
            Err(format!(
                "{address} belongs to another cluster (meta group {group}), which is not paired with this one. If the \
                 other cluster was replaced, run `capstan standby detach`, which keeps this cluster's data"
            ))
        }
    }

    /// Returns the reply to `INFO memory`.
    pub(crate) async fn memory_info(&mut self) -> Result<Bytes, String> {
        let words: [&[u8]; 2] = [b"INFO", b"memory"];
        within(CALL_TIMEOUT, &self.address, self.connection.command(&words)).await
    }
}

async fn within<T, E: std::fmt::Display>(
    limit: Duration,
    address: &str,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("{address} has not answered within {} s", limit.as_secs())),
    }
}
