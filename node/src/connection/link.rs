//! Turns a gateway's connection to the peer port into a client of this node.
//!
//! The peer port has authenticated the gateway, so no client port needs a command with which one can act as any ACL
//! user. From then on a link is an ordinary connection, for which leases, strict mode and blocking work unchanged.
//!
//! A connection needs a socket of its own. With `tls-cluster` it gets one end of a socket pair, and a task copies
//! between the other end and the encrypted stream.

use super::accept;
use crate::clients::endpoints::Endpoints;
use crate::core::NodeCore;
use crate::gateway::wire::GREETING;
use capstan_node_engine::config::Key;
use capstan_node_engine::services::gateway_link::LinkAcceptor;
use capstan_proto::env::{BoxFuture, Stream};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};

const COPY_BUFFER_BYTES: usize = 16 << 10;
/// This end of a cut link fails this much earlier than the gateway's end.
const SILENCE_MARGIN: Duration = Duration::from_secs(2);
/// The user of a link in CLIENT LIST, as Redis shows a connection that has none. A link runs the commands of many
/// users, so CLIENT KILL USER must not match it.
const SHOWN_USER: &str = "(superuser)";

impl LinkAcceptor for NodeCore {
    fn accept(self: Arc<Self>, stream: Stream, from: SocketAddr) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            // A gateway abandons its links to a silent node. A command that stayed blocked here would take an element
            // that nobody receives.
            let silence = self.config().gateway_timeout().saturating_sub(SILENCE_MARGIN);
            capstan_io::env::fail_after_silence(&stream, silence)?;
            let socket = Arc::new(into_socket(stream)?);
            // A new socket can buffer one line, once tokio knows that it is writable.
            socket.writable().await?;
            let peer_port = SocketAddr::from((Ipv4Addr::UNSPECIFIED, self.engine.peer_port().unwrap_or(0)));
            let endpoints = Endpoints::of_link(from, socket.local_addr().unwrap_or(peer_port));
            let (clients_max, descriptor) = (self.config().size(Key::Maxclients), socket.as_raw_fd());
            let added = self.clients.add(
                Some((socket.clone(), None)),
                endpoints,
                descriptor,
                clients_max,
                self.now(),
            );
            // A stopping node closes the clients that it has, so this check must come after the client is added.
            let guard = match added {
                Ok(_) if self.engine.stopping.has_begun() => {
                    return socket.try_write(b"-it is stopping\r\n").map(drop);
                }
                Ok(guard) => guard,
                Err(_) => {
                    return socket.try_write(b"-it has too many clients: raise maxclients\r\n").map(drop);
                }
            };
            guard
                .client()
                .rename(|names| (names.name, names.user) = ("gateway-link".into(), SHOWN_USER.into()));
            guard.client().set_push_resp(capstan_node_resp::Resp::Three);
            // The gateway sends nothing before the greeting, so no input has waited yet.
            let connected_in_tenure = self.engine.serving.tenure_count();
            socket.try_write(GREETING)?;
            tokio::spawn(super::serve(self, socket, guard, connected_in_tenure));
            Ok(())
        })
    }
}

fn into_socket(stream: Stream) -> io::Result<TcpStream> {
    let mut stream = match capstan_io::env::into_socket(stream) {
        Ok(socket) => return socket.set_nodelay(true).map(|()| socket),
        Err(stream) => stream,
    };
    let (socket, mut other_end) = UnixStream::pair()?;
    tokio::spawn(async move {
        let size = COPY_BUFFER_BYTES;
        tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut other_end, size, size).await
    });
    accept::into_client_stream(socket)
}
