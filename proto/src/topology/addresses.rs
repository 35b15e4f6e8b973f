//! The addresses that a node announces.

use super::Location;
use crate::rpc::convert::{BadMessage, narrow};
use crate::rpc::v1;
use serde::{Deserialize, Serialize};

/// The number of databases of a plain group.
pub const PLAIN_GROUP_DATABASES: u8 = 16;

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
    /// Whether the node serves as a Redis without cluster support, in a plain group. From feature level 8 on.
    #[serde(skip)]
    pub is_plain: bool,
    /// The Sentinel port of a plain node; 0 if there is none.
    #[serde(skip)]
    pub sentinel_port: u16,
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

impl From<&Addresses> for v1::Addresses {
    fn from(addresses: &Addresses) -> Self {
        Self {
            ip: addresses.ip.clone(),
            port: addresses.port.into(),
            peer_port: addresses.peer_port.into(),
            tls_port: addresses.tls_port.into(),
            hostname: addresses.hostname.clone(),
            location: addresses.location.to_wire(),
            plain: addresses.is_plain,
            sentinel_port: addresses.sentinel_port.into(),
            preferred: match addresses.preferred {
                EndpointType::Ip => 0,
                EndpointType::Hostname => 1,
                EndpointType::UnknownEndpoint => 2,
            },
        }
    }
}

impl TryFrom<v1::Addresses> for Addresses {
    type Error = BadMessage;

    fn try_from(wire: v1::Addresses) -> Result<Self, BadMessage> {
        Ok(Self {
            ip: wire.ip,
            port: narrow("port", wire.port)?,
            peer_port: narrow("peer port", wire.peer_port)?,
            tls_port: narrow("TLS port", wire.tls_port)?,
            hostname: wire.hostname,
            location: Location::from_wire(wire.location),
            is_plain: wire.plain,
            sentinel_port: narrow("Sentinel port", wire.sentinel_port)?,
            preferred: match wire.preferred {
                1 => EndpointType::Hostname,
                2 => EndpointType::UnknownEndpoint,
                // 0, or a value added by a later version.
                _ => EndpointType::Ip,
            },
        })
    }
}

impl super::Topology {
    /// Returns whether the cluster is a plain group: one shard whose nodes serve as a Redis without cluster
    /// support. A cluster without a shard is not.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        let primary = self.shards.values().next().and_then(|shard| self.nodes.get(&shard.primary));
        primary.is_some_and(|primary| primary.addresses.is_plain)
    }

    /// Returns the number of databases that SELECT accepts on the nodes' client ports.
    #[must_use]
    pub fn databases(&self) -> u8 {
        if self.is_plain() { PLAIN_GROUP_DATABASES } else { 1 }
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
