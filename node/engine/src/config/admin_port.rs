//! The admin port: a second RESP port, and the only one that accepts Dragonfly's cluster commands. The rules
//! of the client port apply to it too.

use super::{BindPolicy, Config, Key, PEER_PORT_OFFSET};

impl Config {
    /// The admin port, if there is one.
    #[must_use]
    pub fn admin_port(&self) -> Option<u16> {
        u16::try_from(self.number(Key::AdminPort)).ok().filter(|port| *port != 0)
    }

    /// The addresses that the admin port listens on: those of `admin-bind`, or else those of `bind`.
    #[must_use]
    pub fn admin_addresses(&self) -> Vec<(String, BindPolicy)> {
        match self.admin_port().map(|_| self.addresses_of(Key::AdminBind)) {
            None => Vec::new(),
            Some(own) if own.is_empty() => self.bind_addresses(),
            Some(own) => own,
        }
    }

    /// Returns whether a RESP port uses TLS. The admin, Sentinel and gateway ports do if the node has no plain-text
    /// port, since they would otherwise bypass TLS.
    #[must_use]
    pub fn uses_tls_on(&self, port: u16) -> bool {
        Some(port) == self.tls_port()
            || [self.admin_port(), self.sentinel_port(), self.gateway_port()].contains(&Some(port))
                && !self.has_plaintext_port()
    }

    /// The former name of [`Self::uses_tls_on`].
    #[deprecated(since = "0.3.0", note = "renamed to `uses_tls_on`")]
    pub fn speaks_tls_on(&self, port: u16) -> bool {
        self.uses_tls_on(port)
    }

    /// Checks that the admin port differs from the client and peer ports, because connections are
    /// distinguished by their port.
    pub(super) fn check_admin_port(&self) -> Result<(), String> {
        let (admin, port) = (self.number(Key::AdminPort), self.number(Key::Port));
        let is_peer_port = self.in_cluster() && port != 0 && admin == port + i64::from(PEER_PORT_OFFSET);
        match admin {
            0 => Ok(()),
            _ if admin == port || admin == self.number(Key::TlsPort) => {
                Err(format!("{admin} is a client port: choose another"))
            }
            _ if is_peer_port => {
                Err(format!("{admin} is the peer port (port + {PEER_PORT_OFFSET}): choose another"))
            }
            _ => Ok(()),
        }
    }
}
