//! The address and credentials of a server or cluster. Every connection is opened by [`Endpoint::connect`].

use crate::client::unless_transient;
use crate::connection::{Connection, decoder};
use crate::layout::Route;
use crate::resp::Reply;
use crate::{Error, Renames, Result};
use capstan_io::tls::Connector;
use capstan_proto::env::RealNet;
use capstan_resp_connection as wire;
use std::time::Duration;

const DEFAULT_PORT: u16 = 6379;
/// The longest wait for a connection. A host that is down must not use up the whole timeout, because its
/// replica may have taken over.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// An address as users write it: `HOST[:PORT]`, or `redis://[USER@]HOST[:PORT]`, or the same with `rediss`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// `HOST:PORT`.
    pub server: String,
    /// The ACL user.
    pub user: Option<String>,
    /// Whether the scheme asks for TLS.
    pub is_tls: bool,
}

impl std::str::FromStr for Address {
    /// The error does not repeat the text, which may contain a password.
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let (is_tls, rest) = match text.split_once("://") {
            None => (false, text),
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            Some(_) => return Err("has an unknown scheme; use redis:// or rediss://"),
        };
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if user.contains(':') {
            return Err(
                "contains a password, which other users of this machine could read; use --source-password-file or --target-password-file",
            );
        }
        let (server, path) = rest.split_once('/').unwrap_or((rest, ""));
        if !path.is_empty() {
            return Err("has a path; name a database with --db");
        }
        let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| "has no valid port; write HOST:PORT")?),
            None => (server, DEFAULT_PORT),
        };
        if server.is_empty() || host.contains(':') && !host.starts_with('[') {
            return Err("has no valid host; write HOST:PORT, or [ADDRESS]:PORT for IPv6");
        }
        let host = if host.is_empty() { "127.0.0.1" } else { host };
        let user = (!user.is_empty()).then(|| user.to_owned());
        Ok(Self { server: format!("{host}:{port}"), user, is_tls })
    }
}

/// A server, or a cluster identified by one of its nodes. It does not implement `Debug`, because it holds a
/// password.
#[derive(Clone)]
pub struct Endpoint {
    /// The endpoint's name in messages: `source` or `target`.
    pub name: &'static str,
    /// `HOST:PORT`.
    pub address: String,
    /// The ACL user.
    pub user: Option<String>,
    /// The password of that user, or of the default user.
    pub password: Option<Vec<u8>>,
    /// Set if connections use TLS.
    pub tls: Option<Connector>,
    /// How long a server may be unresponsive or unavailable.
    pub timeout: Duration,
    /// The commands that the servers have renamed.
    pub renames: Renames,
}

impl Endpoint {
    /// Opens a connection to `address`, without authenticating.
    async fn dial(&self, address: &str) -> Result<Connection> {
        let label = format!("the {} {address}", self.name);
        let open = wire::Connection::open(&RealNet, address, self.tls.as_ref(), decoder());
        let with_tls = if self.tls.is_some() { " with TLS" } else { "" };
        let opened = tokio::time::timeout(self.timeout.min(CONNECT_TIMEOUT_MAX), open)
            .await
            .unwrap_or_else(|_| Err(wire::Error::Connect(std::io::ErrorKind::TimedOut.into())))
            .map_err(|why| Error::Unavailable(format!("cannot connect to {label}{with_tls}: {why}")))?;
        Ok(Connection::new(opened, label, self.timeout, self.renames.clone()))
    }

    /// Returns whether a server answers at the endpoint's own address, even if only with an error.
    pub(crate) async fn answers(&self) -> bool {
        let ping = async { self.dial(&self.address).await?.call(&["PING"]).await };
        matches!(tokio::time::timeout(self.timeout.min(CONNECT_TIMEOUT_MAX), ping).await, Ok(Ok(_)))
    }

    /// Connects to the first address of `route`, or to the second if that fails, and authenticates.
    pub(crate) async fn connect(&self, route: &Route) -> Result<Connection> {
        let mut connection = match (self.dial(&route.first).await, &route.second) {
            (Err(first), Some(second)) => {
                self.dial(second).await.map_err(|second| Error::Unavailable(format!("{first}; {second}")))?
            }
            (dialed, _) => dialed?,
        };
        if self.password.is_some() || self.user.is_some() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(self.user.as_deref().map(str::as_bytes));
            words.push(self.password.as_deref().unwrap_or_default());
            // Keep the reply out of the error message: a server that does not know AUTH repeats its
            // arguments, including the password.
            let reply = connection.call(&words).await?;
            if let Reply::Error(_) = unless_transient(reply, "AUTH", &connection.reader.label)? {
                return Err(Error::Refused(format!(
                    "{} does not accept the user or password; check them, or give none if it needs none",
                    connection.reader.label
                )));
            }
        }
        Ok(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_users_write_them() {
        for (text, server, user, is_tls) in [
            ("db", "db:6379", None, false),
            (":7000", "127.0.0.1:7000", None, false),
            ("redis://ann@db:1/", "db:1", Some("ann"), false),
            ("rediss://[::1]", "[::1]:6379", None, true),
            ("[::1]:2", "[::1]:2", None, false),
        ] {
            assert_eq!(
                text.parse(),
                Ok(Address { server: server.into(), user: user.map(Into::into), is_tls })
            );
        }
        for text in ["", "db:x", "db:70000", "::1", "http://db", "redis://db/3", "redis://:secret@db"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
