//! How a client has connected to this node, which determines the addresses in its replies.

use std::borrow::Cow;

/// The local end of a client's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalEndpoint<'a> {
    /// The address that the client connected to. It is used if the node has announced no address of its own.
    pub ip: Cow<'a, str>,
    /// The connection uses TLS, so replies give the TLS ports.
    pub is_tls: bool,
}

/// A plain connection to this address.
impl<'a> From<&'a str> for LocalEndpoint<'a> {
    fn from(ip: &'a str) -> Self {
        Self { ip: ip.into(), is_tls: false }
    }
}

impl<'a> From<&'a LocalEndpoint<'_>> for LocalEndpoint<'a> {
    fn from(other: &'a LocalEndpoint<'_>) -> Self {
        Self { ip: Cow::Borrowed(&other.ip), is_tls: other.is_tls }
    }
}
