//! How a client has reached this node. The addresses that it is told depend on that.

use std::borrow::Cow;

/// The local end of a client's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reached<'a> {
    /// The address that it dialled, for a node that knows no other of its own.
    pub ip: Cow<'a, str>,
    /// It speaks TLS, and so is told the TLS ports.
    pub is_tls: bool,
}

/// A plain connection to this address.
impl<'a> From<&'a str> for Reached<'a> {
    fn from(ip: &'a str) -> Self {
        Self { ip: ip.into(), is_tls: false }
    }
}

impl<'a> From<&'a Reached<'_>> for Reached<'a> {
    fn from(other: &'a Reached<'_>) -> Self {
        Self { ip: Cow::Borrowed(&other.ip), is_tls: other.is_tls }
    }
}
