//! Opens the Unix socket of the setting `unixsocket`, and removes its file when the node stops.

use super::listen::ListenError;
use capstan_node_engine::config::{Config, Key};
use socket2::{Domain, SockAddr, Socket, Type};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

/// The file of a socket on which this process listens. It is removed on drop.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    id: Option<FileId>,
}

/// A file's device and inode. The inode of a socket is not reused while the socket is open.
type FileId = (u64, u64);

fn file_id(path: &Path) -> Option<FileId> {
    std::fs::symlink_metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Redis takes over the path of a running server's socket.
        if file_id(&self.path) == self.id {
            // If this fails, the next start replaces the file.
            let _ = std::fs::remove_file(&self.path);
        }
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
    let file = SocketFile { id: file_id(&path), path };
    // No client can connect before `listen`, so none gets in under the umask's permissions.
    if let Some(mode) = mode {
        std::fs::set_permissions(&file.path, Permissions::from_mode(mode))?;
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
