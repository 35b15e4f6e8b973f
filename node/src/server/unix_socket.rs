//! Opens the Unix socket of the setting `unixsocket`, and removes its file when the node stops.

use super::listen::ListenError;
use crate::config::{Config, Key};
use socket2::{Domain, SockAddr, Socket, Type};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

/// The file of a socket on which this process listens. It is removed on drop.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next start replaces the file.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Listens on the Unix socket, if one is configured. A failure is an error only for a node that has no port,
/// so that a redis.conf whose paths belong to another server still starts a node.
pub(super) async fn listen(config: &Config) -> Result<Option<(UnixListener, SocketFile)>, ListenError> {
    let Some(path) = config.unix_socket() else { return Ok(None) };
    let backlog = i32::try_from(config.number(Key::TcpBacklog)).unwrap_or(i32::MAX);
    let (owned_path, mode) = (path.clone(), config.unix_socket_mode());
    let bound = tokio::task::spawn_blocking(move || bind(owned_path, mode, backlog)).await;
    let listening = bound
        .unwrap_or_else(|error| Err(error.into()))
        .and_then(|(socket, file)| Ok((UnixListener::from_std(socket.into())?, file)));
    match listening {
        Ok(listening) => {
            tracing::info!(path = %path.display(), "listening on the Unix socket");
            Ok(Some(listening))
        }
        Err(error) if config.has_only_unix_socket() => Err(ListenError::UnixSocket { path, error }),
        Err(error) => {
            tracing::warn!("{}; the node listens on TCP only", ListenError::UnixSocket { path, error });
            Ok(None)
        }
    }
}

fn bind(path: PathBuf, mode: Option<u32>, backlog: i32) -> io::Result<(Socket, SocketFile)> {
    let address = SockAddr::unix(&path)?;
    remove_if_abandoned(&path, &address)?;
    let socket = new_socket()?;
    socket.bind(&address)?;
    let file = SocketFile(path);
    // No client can connect before `listen`, so none gets in under the umask's permissions.
    if let Some(mode) = mode {
        std::fs::set_permissions(&file.0, Permissions::from_mode(mode))?;
    }
    socket.listen(backlog)?;
    Ok((socket, file))
}

/// Removes a socket file that a killed server has left at `path`. Fails if anything else is there.
fn remove_if_abandoned(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(metadata) = std::fs::symlink_metadata(path) else { return Ok(()) };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::other("a file that is not a socket has this name"));
    }
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        Ok(()) | Err(_) => Err(io::Error::other("another server listens there")),
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
