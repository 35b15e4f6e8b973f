//! The generated gRPC messages and services, their conversion to domain types, and their transport.
//!
//! Incoming messages are validated once, here. A missing field or a wrong length yields a
//! [`convert::BadMessage`], never a panic (I12).

pub mod authenticator;
pub mod convert;
mod encoded;
pub mod guests;
pub mod login;
pub mod redirect;
pub mod transport;

/// The .proto files as an encoded `FileDescriptorSet`, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Generated from `capstan/v1/*.proto`.
#[allow(
    unreachable_pub,
    clippy::all,
    clippy::disallowed_methods,
    clippy::too_many_lines,
    clippy::unwrap_used
)]
pub mod v1 {
    tonic::include_proto!("capstan.v1");
}

/// The former name of [`authenticator`].
#[deprecated(since = "0.3.0", note = "renamed to `authenticator`")]
pub mod door {
    pub use super::authenticator::*;

    pub type Door = Authenticator;
}
