//! TLS for every port: loading and reloading certificates, verifying peers, and readable error messages.
//!
//! [`Tls`] holds a server's credentials. [`TlsNet`] uses them for connections between servers, and
//! [`Session`] for a client's socket. [`Connector`] opens outgoing connections.

mod adapter;
mod authorities;
mod chain;
mod client;
mod constraints;
mod credentials;
mod errors;
mod files;
mod net;
mod protocols;
mod resumption;
mod session;
mod signatures;
mod stream;
/// The former name of [`MetaProtocol`].
#[deprecated(since = "0.3.0", note = "renamed to `MetaProtocol`")]
pub use self::MetaProtocol as Spoken;

#[cfg(test)]
mod tests;
mod trust;
mod turns;
mod x509;

pub use client::{ClientOptions, Connector, MetaProtocol};
pub use credentials::{ClientAuth, Settings, Tls};
pub use errors::TlsError;
pub use net::{ClusterMode, TlsNet};
pub use session::Session;
pub use x509::common_name;

/// The first byte of every TLS connection: the type of a handshake record.
pub(crate) const FIRST_BYTE: u8 = 0x16;
