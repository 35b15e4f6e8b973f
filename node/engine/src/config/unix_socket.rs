//! The settings of the Unix socket, on which a node serves the clients of its own host.

use super::{Config, Key};
use std::path::PathBuf;

/// Validates `unixsocketperm`, and returns it without leading zeros.
pub(super) fn check_mode(text: &str) -> Result<String, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.map(|mode| format!("{mode:o}"))
        .ok_or_else(|| "argument must be an octal number from 0 to 777".to_owned())
}

impl Config {
    /// The path of the Unix socket, if there is one.
    #[must_use]
    pub fn unix_socket(&self) -> Option<PathBuf> {
        self.path(Key::Unixsocket)
    }

    /// The permissions of the Unix socket, or `None` if the umask decides them.
    #[must_use]
    pub fn unix_socket_mode(&self) -> Option<u32> {
        u32::from_str_radix(&self.text(Key::Unixsocketperm), 8).ok().filter(|mode| *mode != 0)
    }

    /// Whether the node has a Unix socket and no client port.
    #[must_use]
    pub fn has_only_unix_socket(&self) -> bool {
        self.unix_socket().is_some() && self.number(Key::Port) == 0 && self.tls_port().is_none()
    }
}
