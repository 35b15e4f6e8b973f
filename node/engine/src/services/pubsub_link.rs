//! Opens the peer connections that carry pub/sub messages. Their protocol belongs to a higher layer.

use crate::replication::wire::VERSION;
use crate::services::Services;
use bytes::BytesMut;
use capstan_proto::env::{BoxFuture, Stream};
use capstan_proto::ids::NodeId;
use std::io;
use std::sync::Arc;

/// The first message of a pub/sub link between two nodes: a peer message of kind 64, without a body. Requires
/// feature level 6.
pub(super) const OPENING: [u8; 8] = [VERSION, 0xC9, 64, 0, 0, 0, 0, 0];

/// Handles the messages that other nodes publish.
pub trait Subscribers: Send + Sync {
    /// Serves an authenticated connection, and returns why it ended. `read` holds the bytes already received
    /// after the first message (`OPENING`).
    fn serve(self: Arc<Self>, stream: Stream, read: BytesMut) -> BoxFuture<'static, io::Error>;
}

/// Opens a pub/sub link to `node`: connects to its peer port, authenticates, and sends `OPENING`.
pub async fn dial(core: &Services, node: NodeId) -> io::Result<Stream> {
    core.replication.dial(node, &OPENING).await
}
