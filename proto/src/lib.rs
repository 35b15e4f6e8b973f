//! The contract between the parts of Capstan: the rows of the cluster state, the RPC messages and the gRPC
//! client.
//!
//! This crate only defines what the meta server (`meta`) and the data node (`node`) share. It makes no
//! decisions about the cluster.
//!
//! Ids, slots and timing come from `capstan-base`, and `Env` and the handshake from `capstan-io`. Those two
//! crates are internal: other programs use the re-exports here.
#![forbid(unsafe_code)]

pub mod access;
pub mod autopilot;
pub mod backups;
pub mod balance;
pub mod call_token;
pub mod codec;
pub mod copy_state;
pub mod epoch_ends;
pub mod event;
pub mod holding;
pub mod in_sync;
pub mod inspection;
#[doc(hidden)]
pub mod key_tally;
pub mod layout;
pub mod library;
pub mod lineage;
pub mod migration;
mod names;
pub mod pairing;
pub mod reach;
pub mod refusal;
pub mod rpc;
pub mod search_index;
pub mod settings;
pub mod shell;
pub mod topology;
pub mod usage;
pub mod users;
pub mod wanted;
pub mod witness;

pub use capstan_base::{ids, level, rules, slot, slot_set, timing};
pub use capstan_io::{auth, env};

// The modules below keep the paths of release 0.2.0 working. The compiler warns about a deprecated alias but
// not about a re-export, so structs are aliases. Enums and tuple structs stay re-exports, because an alias
// cannot replace them in every position.

/// The former path of `capstan_io::metrics`.
#[deprecated(since = "0.3.0", note = "moved to `capstan_io::metrics`")]
pub mod metrics {
    pub use capstan_io::metrics::*;

    pub type Endpoint = capstan_io::metrics::Endpoint;
    pub type Page = capstan_io::metrics::Page;
    pub type Reason = capstan_io::metrics::Reason;
}

/// The former path of `capstan_io::panics`.
#[deprecated(since = "0.3.0", note = "moved to `capstan_io::panics`")]
pub mod panics {
    pub use capstan_io::panics::*;
}

/// The former path of `capstan_io::tls`.
#[deprecated(since = "0.3.0", note = "moved to `capstan_io::tls`; gRPC clients use `rpc::login::Connector`")]
pub mod tls {
    pub use capstan_io::tls::*;

    pub type ClientOptions = capstan_io::tls::ClientOptions;
    pub type Connector = capstan_io::tls::Connector;
    pub type Session = capstan_io::tls::Session;
    pub type Settings = capstan_io::tls::Settings;
    pub type Tls = capstan_io::tls::Tls;
    pub type TlsNet = capstan_io::tls::TlsNet;
}
