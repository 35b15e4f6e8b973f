//! Redis' RDB format for values and files, as used by DUMP, RESTORE, MIGRATE and SYNC.
//!
//! [`decode`] reads the supported types in every encoding that any version of Redis, Valkey or Dragonfly writes.
//! [`skip`] steps over other types if their encoding shows where they end. [`encode`] writes the oldest
//! format that can hold a value, but none below [`VERSION`], so that as many servers as possible can read it.
//!
//! This module opens no files. Its input is untrusted: it never allocates more than the input can fill, except for a
//! bitmap of limited size, and reports inconsistent input as a [`FormatError`].

mod bitmap;
pub mod decode;
mod dialect;
mod dragonfly;
pub(crate) mod encode;
#[cfg(test)]
mod field_tests;
pub mod file;
pub mod form;
pub mod functions;
mod index_names;
mod intset;
mod listpack;
#[cfg(test)]
mod newer_tests;
pub mod payload;
pub mod redis_indexes;
pub(crate) mod skip;
mod stream;
mod supplement;
mod templates;
#[cfg(test)]
mod tests;
mod ziplist;

pub use capstan_node_datatype::rdb::{Foreign, FormatError, crc64};
pub(crate) use capstan_node_datatype::rdb::{input, output};

/// The RDB version that is written, unless a payload needs a newer one. Redis 7.0 and later can read it.
pub const VERSION: u16 = 10;

/// The server that wrote the data. Since Valkey 9, some type bytes and opcodes mean different things in Redis
/// and Valkey.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Redis, or a Valkey before 9.
    Redis,
    /// Valkey 9 or later.
    Valkey,
}

impl Origin {
    /// The newest RDB version of Redis that this code understands.
    const REDIS_NEWEST: u16 = 17;
    /// The RDB versions of Valkey 9.
    const VALKEY: std::ops::RangeInclusive<u16> = 80..=81;

    /// Returns the server that writes RDB version `version`, or `None` if the version is unknown.
    #[must_use]
    pub fn of(version: u16) -> Option<Self> {
        match version {
            1..=Self::REDIS_NEWEST => Some(Self::Redis),
            _ if Self::VALKEY.contains(&version) => Some(Self::Valkey),
            _ => None,
        }
    }
}
