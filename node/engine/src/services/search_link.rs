//! Opens the peer connections on which one node asks another for its part of a search. Their protocol belongs to
//! a higher layer.

use crate::replication::wire::LinkKind;
use crate::services::Services;
use bytes::BytesMut;
use capstan_proto::env::{BoxFuture, Stream};
use capstan_proto::ids::NodeId;
use std::io;
use std::sync::Arc;

/// Answers the searches of other nodes.
pub trait Searcher: Send + Sync {
    /// Serves an authenticated connection, and returns why it ended. `received` holds the bytes after the first message.
    fn serve(self: Arc<Self>, stream: Stream, received: BytesMut) -> BoxFuture<'static, io::Error>;
}

/// Opens a search link to `node`.
pub async fn dial(core: &Services, node: NodeId) -> io::Result<Stream> {
    core.replication.dial(node, LinkKind::Search).await
}
