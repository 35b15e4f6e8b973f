//! TLS for every port: loading and reloading certificates, verifying peers, and readable error messages.
//!
//! [`Tls`] holds a server's credentials. [`TlsNet`] uses them for connections between servers, and
//! [`Session`] for a client's socket. [`Connector`] opens outgoing connections.
//!
//! A running cluster must be able to turn TLS on. So between servers, TLS and plain text share a port, and
//! the first byte tells them apart. Certificates do not replace the cluster secret, because one CA often
//! signs clients and servers, and every client could then join the cluster. The secret's proof is not bound
//! to the TLS session, so the holder of an accepted certificate who can divert traffic can relay it. As in
//! Redis, servers check each other's CA but not the dialled address, because certificates rarely name IP
//! addresses.
//!
//! A write counts as done only when the kernel has its records: a reply is released once its batch is in the
//! replica's socket, and bytes in a TLS buffer would die with the process. Replies and frames are written by
//! many threads that cannot wait, so a blocked write is repeated later with the same bytes. A task that owns
//! each client's stream would add a wake-up and a copy to every reply. Kernel TLS needs a module that many
//! hosts and containers lack.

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
mod settings;
mod signatures;
mod stream;
/// The former name of [`MetaProtocol`].
#[deprecated(since = "0.3.0", note = "renamed to `MetaProtocol`")]
pub use self::MetaProtocol as Spoken;

#[cfg(test)]
mod tests;
mod trust;
mod turns;
mod usable;
mod x509;

pub use client::{ClientOptions, Connector, MetaProtocol};
pub use credentials::Tls;
pub use errors::TlsError;
pub use net::{ClusterMode, TlsNet};
pub use session::Session;
pub use settings::{ClientAuth, Settings};
pub(crate) use stream::Encrypted;
pub use x509::common_name;

/// The first byte of every TLS connection: the type of a handshake record.
pub(crate) const FIRST_BYTE: u8 = 0x16;
