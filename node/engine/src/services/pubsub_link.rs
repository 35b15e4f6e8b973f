//! Opens the peer connections that carry pub/sub messages. Their protocol belongs to a higher layer.

use crate::replication::wire::LinkKind;
use crate::services::Services;
use bytes::BytesMut;
use capstan_proto::env::{BoxFuture, Stream};
use capstan_proto::ids::NodeId;
use std::io;
use std::sync::Arc;

/// Handles the messages that other nodes publish.
pub trait Subscribers: Send + Sync {
    /// Serves an authenticated connection, and returns why it ended. `read` holds the bytes already received
    /// after the first message.
    fn serve(self: Arc<Self>, stream: Stream, read: BytesMut) -> BoxFuture<'static, io::Error>;
}

/// Opens a pub/sub link to `node`.
pub async fn dial(core: &Services, node: NodeId) -> io::Result<Stream> {
    core.replication.dial(node, LinkKind::PubSub).await
}
