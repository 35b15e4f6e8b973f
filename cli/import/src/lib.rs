//! Copies a running Redis or Valkey into Capstan, and compares two servers or clusters.
//!
//! [`import`] and [`compare`] are the two jobs. The other modules are the client that both use: it speaks
//! RESP2 to a single server or a cluster, and knows nothing of Capstan's meta group.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

mod client;
pub mod compare;
mod connection;
mod endpoint;
mod gateway;
mod id;
pub mod import;
mod layout;
mod renames;
mod resp;
mod search;
mod selection;
mod series;
mod values;
mod walk;

pub use endpoint::{Address, Endpoint};
pub use renames::Renames;
pub use selection::Selection;

use capstan_proto::env::{BootInstant, Clock, RealClock};

/// Why an import or a comparison, or one of its steps, failed. No message contains a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A server did not answer, or cannot serve at the moment. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A permanent failure: retrying would fail in the same way.
    #[error("{0}")]
    Refused(String),
}

type Result<T> = std::result::Result<T, Error>;

/// The boxed future of an import or a comparison. A plain `async fn` would be compiled in the caller's crate,
/// with that crate's optimisation level.
pub type Work<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + 'a>>;

fn now() -> BootInstant {
    RealClock.boot()
}

fn unix_ms() -> u64 {
    RealClock.wall().0
}
