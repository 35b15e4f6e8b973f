//! The addresses that a node announces.

use super::Location;
use serde::{Deserialize, Serialize};

/// Where a node can be reached, as it announces itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// The IP address that clients connect to; empty while unknown.
    pub ip: String,
    /// The plain client port, or the TLS port if the node has no plain one.
    pub port: u16,
    /// The peer port, shown to clients as the cluster bus.
    pub peer_port: u16,
    /// `cluster-announce-hostname`; empty if unset.
    pub hostname: String,
    /// `cluster-preferred-endpoint-type`.
    pub preferred: EndpointType,
    /// The client port for TLS, from feature level 6 on; 0 if there is none.
    #[serde(skip)]
    pub tls_port: u16,
    /// The node's zone and physical host. The cluster state has them from feature level 8 on.
    #[serde(skip)]
    pub location: Location,
}

impl Addresses {
    /// Returns the port to which a client is redirected: the TLS port for a TLS client, if the node has one.
    #[must_use]
    pub const fn port_for(&self, is_tls: bool) -> u16 {
        if is_tls && self.tls_port != 0 { self.tls_port } else { self.port }
    }

    /// Returns whether `port` is one of the node's client ports.
    #[must_use]
    pub const fn has_port(&self, port: u16) -> bool {
        port == self.port || port == self.port_for(true)
    }
}

/// Which form of its address a node wants clients to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum EndpointType {
    /// The IP address.
    #[default]
    Ip,
    /// The announced host name.
    Hostname,
    /// No address: the client reuses the host that it connected to.
    UnknownEndpoint,
}
