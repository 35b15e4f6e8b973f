//! The gateway port: the RESP port on which a node of a cluster or a plain group looks like a standalone primary.

use super::{Config, Key, PEER_PORT_OFFSET};
use std::time::Duration;

impl Config {
    /// The gateway port, if there is one.
    #[must_use]
    pub fn gateway_port(&self) -> Option<u16> {
        u16::try_from(self.number(Key::GatewayPort)).ok().filter(|port| *port != 0)
    }

    /// Returns for how long the gateway retries a command that no node can run.
    #[must_use]
    pub fn gateway_timeout(&self) -> Duration {
        Duration::from_millis(self.size(Key::GatewayTimeout))
    }

    /// Returns whether the gateway runs commands and pipelines on several slots at the same time.
    #[must_use]
    pub fn gateway_splits(&self) -> bool {
        self.number(Key::GatewayCrossSlot) == 0
    }

    /// Checks that the node can have a gateway port, and that the port differs from the others, because
    /// connections are distinguished by their port.
    pub(super) fn check_gateway_port(&self) -> Result<(), String> {
        let Some(port) = self.gateway_port().map(i64::from) else { return Ok(()) };
        let peer_port = self.number(Key::Port) + i64::from(PEER_PORT_OFFSET);
        let others = [Key::Port, Key::TlsPort, Key::AdminPort, Key::MetricsPort, Key::SentinelPort];
        if !self.in_cluster() {
            Err("a standalone node needs no gateway, because any client can use its client port with --plain: remove \
                 the setting, or name the meta group with --meta"
                .into())
        } else if port == peer_port || others.iter().any(|key| self.number(*key) == port) {
            Err(format!("{port} is another port of this node: choose a free one"))
        } else {
            Ok(())
        }
    }
}
