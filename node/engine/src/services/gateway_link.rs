//! Opens the peer connections on which a gateway forwards its clients' commands. Their protocol belongs to a higher
//! layer.

use crate::replication::wire::LinkKind;
use crate::services::Services;
use capstan_proto::env::{BoxFuture, Stream};
use capstan_proto::ids::NodeId;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;

/// Serves the links of gateways.
pub trait LinkAcceptor: Send + Sync {
    /// Turns an authenticated connection into a client of this node, which goes on after the future has completed.
    fn accept(self: Arc<Self>, stream: Stream, from: SocketAddr) -> BoxFuture<'static, io::Result<()>>;
}

/// Opens a link to `node`, which may be this node.
pub async fn dial(core: &Services, node: NodeId) -> io::Result<Stream> {
    let mut stream = core.replication.dial(node, LinkKind::Gateway).await?;
    stream.flush().await?;
    Ok(stream)
}
