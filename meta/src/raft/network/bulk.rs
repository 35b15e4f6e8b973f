//! Sends log entries and snapshot chunks, which may take long on a slow link or disk.
//!
//! A large message has its own connection, so that heartbeats and the confirmations of leases do not queue
//! behind it.

use super::Links;
use capstan_proto::rpc::transport::{MESSAGE_MAX, PING_EVERY, bulk_channel};
use capstan_proto::rpc::v1::{self, raft_client::RaftClient};
use std::time::Duration;
use tonic::Status;
use tonic::transport::Channel;

/// The largest message, in bytes, that is sent on the same connection as the Raft heartbeats.
const SHARED_BYTES_MAX: usize = 16 << 10;
/// How long the follower may take to store a message. The time to transmit the message is added.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest transfer rate that the timeout of a message allows for.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// Sends the entries or the snapshot for one follower.
#[derive(Default)]
pub(super) struct BulkSender {
    /// The connection for large messages, and its address.
    connection: Option<(String, RaftClient<Channel>)>,
}

impl BulkSender {
    /// Closes the connection for large messages. Call this when it is idle: it sends no keepalive pings, and
    /// so would not notice a broken link.
    pub(super) fn close(&mut self) {
        self.connection = None;
    }

    /// Sends `envelope` on the connection that suits its size, and returns the reply.
    pub(super) async fn send(
        &mut self,
        links: &Links,
        address: &str,
        envelope: v1::Envelope,
    ) -> Result<v1::Envelope, Status> {
        let bytes = envelope.body.len();
        let limit = STORE_TIMEOUT + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN);
        // Only a large message that succeeds leaves the connection open.
        let connection = self.connection.take().filter(|(connected_to, _)| connected_to == address);
        if bytes <= SHARED_BYTES_MAX {
            return links.call(address, envelope, limit).await;
        }
        let mut client = connection.map_or_else(|| connect(links, address), |(_, client)| Ok(client))?;
        let reply = tokio::select! {
            biased;
            reply = client.call(envelope) => reply?.into_inner(),
            status = until_unreachable(links, address) => return Err(status),
            () = tokio::time::sleep(limit) => {
                let limit_s = limit.as_secs();
                tracing::warn!(address, bytes, limit_s, "a meta server did not store a Raft message in time: check its link and disk");
                return Err(Status::deadline_exceeded(format!("no answer within {limit_s} s")));
            }
        };
        self.connection = Some((address.to_owned(), client));
        Ok(reply)
    }
}

fn connect(links: &Links, address: &str) -> Result<RaftClient<Channel>, Status> {
    let channel = bulk_channel(&links.env, &links.secret, address);
    let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(RaftClient::new(channel).max_encoding_message_size(MESSAGE_MAX))
}

/// Returns the error of the first status query that fails on the regular connection.
async fn until_unreachable(links: &Links, address: &str) -> Status {
    loop {
        tokio::time::sleep(PING_EVERY).await;
        if let Err(status) = links.status(address).await {
            return status;
        }
    }
}
