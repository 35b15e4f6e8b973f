//! The Sentinel port: the RESP port on which a node of a plain group answers Sentinel clients.

use super::{Config, Key, PEER_PORT_OFFSET};

impl Config {
    /// The Sentinel port, if there is one.
    #[must_use]
    pub fn sentinel_port(&self) -> Option<u16> {
        u16::try_from(self.number(Key::SentinelPort)).ok().filter(|port| *port != 0)
    }

    /// Checks that the node can have a Sentinel port, and that the port differs from the others, because
    /// connections are distinguished by their port.
    pub(super) fn check_sentinel_port(&self) -> Result<(), String> {
        let Some(port) = self.sentinel_port().map(i64::from) else { return Ok(()) };
        let peer_port = self.number(Key::Port) + i64::from(PEER_PORT_OFFSET);
        let others = [Key::Port, Key::TlsPort, Key::AdminPort, Key::MetricsPort].map(|key| self.number(key));
        if !self.in_plain_group() {
            let missing = match (self.is_plain(), self.in_cluster()) {
                (true, _) => "name the meta group with --meta",
                (false, true) => "add --plain, or `cluster-enabled no`",
                (false, false) => "add --plain and --meta",
            };
            Err(format!("only a node of a plain group has a Sentinel port: {missing}"))
        } else if port == peer_port || others.contains(&port) {
            Err(format!("{port} is another port of this node: choose a free one"))
        } else {
            Ok(())
        }
    }
}
