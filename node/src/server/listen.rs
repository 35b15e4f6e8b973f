//! Opens the listening sockets for clients: every address in `bind`, all on the same port. Errors tell the
//! operator what to do.

use capstan_node_engine::config::{BindPolicy, Config, Key};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::TcpListener;

/// Why an address cannot be listened on.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another socket is listening on the address.
    #[error("{0} is in use: another server listens there. Choose another --port, or stop that one")]
    InUse(SocketAddr),
    /// Listening on the address needs privileges.
    #[error("{0}: this user may not listen there. Ports below 1024 need privileges: choose another --port")]
    Forbidden(SocketAddr),
    /// The machine has no such address.
    #[error("{0} is not an address of this host: correct --bind, or put a '-' before it to go on without it")]
    NotHere(SocketAddr),
    /// A host name cannot be resolved.
    #[error("bind: '{name}' cannot be resolved: {error}")]
    Name {
        name: String,
        /// The resolver's error.
        error: io::Error,
    },
    /// Every address in `bind` is marked as optional, and none of them is available.
    #[error("bind: this host has none of the addresses '{0}'")]
    Nothing(String),
    /// An error on the admin port.
    #[error(
        "the admin port cannot be opened (read --admin-port for --port, and --admin-bind for --bind): {0}"
    )]
    Admin(Box<ListenError>),
    /// An error on the Sentinel port.
    #[error("the Sentinel port cannot be opened: {}", .0.to_string().replace("--port", "--sentinel-port"))]
    Sentinel(Box<ListenError>),
    /// An error on the gateway port.
    #[error("the gateway port cannot be opened: {}", .0.to_string().replace("--port", "--gateway-port"))]
    Gateway(Box<ListenError>),
    /// An error on the Unix socket.
    #[error("unixsocket {} cannot be opened: {error}", path.display())]
    UnixSocket { path: std::path::PathBuf, error: io::Error },
    /// Any other error.
    #[error("{address}: {error}")]
    Other { address: SocketAddr, error: io::Error },
}

/// Listens on the admin port, if one is configured.
pub(super) async fn admin(config: &Config) -> Result<Vec<TcpListener>, ListenError> {
    let Some(port) = config.admin_port() else { return Ok(Vec::new()) };
    let listeners = on(config, port, config.admin_addresses()).await;
    let listeners = listeners.map_err(|error| ListenError::Admin(Box::new(error)))?;
    for address in listeners.iter().filter_map(|listener| listener.local_addr().ok()) {
        tracing::info!(%address, "listening on the admin port");
    }
    Ok(listeners)
}

/// Listens on the Sentinel port, if one is configured.
pub(super) async fn sentinel(config: &Config) -> Result<Vec<TcpListener>, ListenError> {
    let Some(port) = config.sentinel_port() else { return Ok(Vec::new()) };
    let listeners = on(config, port, config.bind_addresses()).await;
    let listeners = listeners.map_err(|error| ListenError::Sentinel(Box::new(error)))?;
    for address in listeners.iter().filter_map(|listener| listener.local_addr().ok()) {
        tracing::info!(%address, "listening on the Sentinel port");
    }
    Ok(listeners)
}

/// Listens on the gateway port, if one is configured.
pub(super) async fn gateway(config: &Config) -> Result<Vec<TcpListener>, ListenError> {
    let Some(port) = config.gateway_port() else { return Ok(Vec::new()) };
    let listeners = on(config, port, config.bind_addresses()).await;
    let listeners = listeners.map_err(|error| ListenError::Gateway(Box::new(error)))?;
    for address in listeners.iter().filter_map(|listener| listener.local_addr().ok()) {
        tracing::info!(%address, "listening on the gateway port");
    }
    Ok(listeners)
}

/// Listens on all addresses, first for plain text and then for TLS. With port 0 the first address picks the
/// port and the others follow.
pub(super) async fn all(config: &Config) -> Result<Vec<TcpListener>, ListenError> {
    let plaintext_port = (config.has_plaintext_port() && !config.has_only_unix_socket())
        .then(|| u16::try_from(config.number(Key::Port)).unwrap_or(0));
    let mut listeners = Vec::new();
    for port in plaintext_port.into_iter().chain(config.tls_port()) {
        listeners.extend(on(config, port, config.bind_addresses()).await?);
    }
    Ok(listeners)
}

async fn on(
    config: &Config,
    wanted_port: u16,
    addresses: Vec<(String, BindPolicy)>,
) -> Result<Vec<TcpListener>, ListenError> {
    let backlog = i32::try_from(config.number(Key::TcpBacklog)).unwrap_or(i32::MAX);
    let mut listeners: Vec<TcpListener> = Vec::new();
    for (name, needed) in addresses {
        for ip in resolve(&name).await? {
            let port = listeners
                .first()
                .and_then(|first| first.local_addr().ok())
                .map_or(wanted_port, |at| at.port());
            let address = SocketAddr::new(ip, port);
            match bind_listener(address, backlog) {
                Ok(listener) => listeners.push(listener),
                // Skip an optional address that fails. A port that is in use is still an error, unless the
                // system picked it for the first address: it may happen to be taken on this one.
                Err(error) if needed == BindPolicy::Optional && (wanted_port == 0 || !is_in_use(&error)) => {
                    tracing::debug!(%address, %error, "not listened on");
                }
                Err(error) => return Err(explain(address, error)),
            }
        }
    }
    if listeners.is_empty() {
        return Err(ListenError::Nothing(config.text(Key::Bind).as_ref().clone()));
    }
    Ok(listeners)
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

fn explain(address: SocketAddr, error: io::Error) -> ListenError {
    match error.kind() {
        io::ErrorKind::AddrInUse => ListenError::InUse(address),
        io::ErrorKind::PermissionDenied => ListenError::Forbidden(address),
        io::ErrorKind::AddrNotAvailable => ListenError::NotHere(address),
        _ => ListenError::Other { address, error },
    }
}

/// Resolves an element of `bind`. `*` is every IPv4 address, `::*` and `::` are every IPv6 address, and a
/// host name is looked up.
async fn resolve(name: &str) -> Result<Vec<IpAddr>, ListenError> {
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    match bare {
        "*" => return Ok(vec![Ipv4Addr::UNSPECIFIED.into()]),
        "::*" => return Ok(vec![Ipv6Addr::UNSPECIFIED.into()]),
        _ => {}
    }
    if let Ok(ip) = bare.parse() {
        return Ok(vec![ip]);
    }
    let failed = |error| ListenError::Name { name: name.into(), error };
    let mut found: Vec<IpAddr> =
        tokio::net::lookup_host((bare, 0)).await.map_err(failed)?.map(|address| address.ip()).collect();
    found.sort();
    found.dedup();
    if found.is_empty() {
        return Err(failed(io::ErrorKind::NotFound.into()));
    }
    Ok(found)
}

fn bind_listener(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A restart must not wait for old connections in TIME_WAIT. Two servers still cannot share a port.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    TcpListener::from_std(socket.into())
}
