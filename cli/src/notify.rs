//! Tells a service manager how far this process is: systemd's notification protocol, on the socket that `NOTIFY_SOCKET` names.
//!
//! Only the process that the manager started speaks. Its children are started without the variable and report to their parent.
//! The `sd-notify` crate is not used because it knows no abstract sockets, and blocks when the manager does not read.

use capstan_node::server::ServiceState;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Once;
use std::time::Duration;

/// What a meta server says to its keeper when a program begins in it.
pub(crate) const BEGUN: &str = "begun";
/// What a data node says to its keeper every second while it loads its data.
pub(crate) const LOADING: &str = "loading";

/// The environment variable with the manager's socket.
pub(crate) const SOCKET: &str = "NOTIFY_SOCKET";
/// Each report of loading asks for so much more time. Reports come every second.
const EXTENSION: Duration = Duration::from_secs(30);

/// The start is complete.
pub(crate) fn ready() {
    send("READY=1\nSTATUS=ready\n");
}

/// Data is being loaded: the start must not time out.
pub(crate) fn loading() {
    send(&format!("STATUS=loading data\nEXTEND_TIMEOUT_USEC={}\n", EXTENSION.as_micros()));
}

/// The process is about to exit. Not for one that goes on as a newer program: the manager would kill it.
pub(crate) fn stopping() {
    send("STOPPING=1\nSTATUS=stopping\n");
}

/// The line that `systemctl status` shows.
pub(crate) fn status(text: &str) {
    send(&format!("STATUS={}\n", text.replace('\n', " ")));
}

/// Passes on what a data node reports.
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
