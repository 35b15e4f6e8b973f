//! A machine in the host list of `capstan machine`: an IP address or a host name.

use capstan_proto::topology::Addresses;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// The longest name that DNS allows.
const NAME_MAX: usize = 253;

/// A machine's address or name. IP addresses sort by value and before names, and this order determines the
/// machines' numbers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Ip(IpAddr),
    /// A host name, in lower case.
    Name(String),
}

impl Host {
    /// Formats `HOST:PORT`.
    pub(crate) fn at(&self, port: u16) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
            Self::Name(name) => format!("{name}:{port}"),
        }
    }

    pub(crate) fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(ip) => ip.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        matches!(self, Self::Ip(ip) if ip.is_unspecified())
    }

    /// Returns whether a node with these `addresses` announces this host.
    pub(crate) fn is_in(&self, addresses: &Addresses) -> bool {
        match self {
            Self::Ip(ip) => addresses.ip.parse() == Ok(*ip),
            Self::Name(name) => addresses.hostname == *name,
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        match is_plain && text.len() <= NAME_MAX && text.bytes().any(|byte| byte.is_ascii_alphabetic()) {
            true => Ok(Self::Name(text.to_ascii_lowercase())),
            false => Err("expected a host name or an IP address, without a port".to_owned()),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_with_a_port_or_a_malformed_address_is_rejected() {
        for text in ["", "one:7000", "10.0.0.1:7000", "10.0.0.256", "10.0.1", "one two", "1@one"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
        assert_eq!("Db_1.Example".parse(), Ok(Host::Name("db_1.example".to_owned())));
    }
}
