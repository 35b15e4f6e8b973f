//! Reports this process's state to a service manager, using systemd's notification protocol on the socket in
//! `NOTIFY_SOCKET`.
//!
//! Only the process that the manager started sends notifications. Its children are started without the
//! variable and report to their parent. The `sd-notify` crate is not used because it does not support
//! abstract sockets, and blocks when the manager does not read.

use capstan_node::server::ServiceState;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Once;
use std::time::Duration;

/// The line that a meta server prints for its keeper when it starts or re-executes.
pub(crate) const BEGUN: &str = "begun";
/// The line that a data node prints for its keeper every second while it loads its data.
pub(crate) const LOADING: &str = "loading";

/// The environment variable with the manager's socket.
pub(crate) const SOCKET: &str = "NOTIFY_SOCKET";
/// How much each report that data is still loading extends the service manager's start timeout. Reports are
/// sent every second.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Reports that startup is complete.
pub(crate) fn ready() {
    send("READY=1\nSTATUS=ready\n");
}

/// Reports that data is being loaded, and extends the start timeout.
pub(crate) fn loading() {
    send(&format!("STATUS=loading data\nEXTEND_TIMEOUT_USEC={}\n", TIMEOUT_EXTENSION.as_micros()));
}

/// Reports that the process is about to exit. Must not be called before a re-exec, because the manager would
/// kill the process.
pub(crate) fn stopping() {
    send("STOPPING=1\nSTATUS=stopping\n");
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(text: &str) {
    send(&format!("STATUS={}\n", text.replace('\n', " ")));
}

/// Forwards a data node's state to the service manager.
pub(crate) fn node(state: ServiceState) {
    match state {
        ServiceState::Loading => loading(),
        ServiceState::Registering => status("waiting for the meta group"),
        ServiceState::Ready => ready(),
        ServiceState::Stopping => stopping(),
    }
}

fn send(message: &str) {
    static WARNING: Once = Once::new();
    let Some(name) = std::env::var_os(SOCKET).filter(|name| !name.is_empty()) else { return };
    if let Err(error) = send_to(&name, message) {
        let socket = name.display();
        WARNING.call_once(|| tracing::warn!(%socket, %error, "the service manager cannot be notified"));
    }
}

fn send_to(name: &OsStr, message: &str) -> io::Result<()> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}
