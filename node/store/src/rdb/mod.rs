//! Redis' RDB format for values and files, as used by DUMP, RESTORE, MIGRATE and SYNC.
//!
//! [`decode`] reads the supported types in every encoding that any version of Redis or Valkey writes.
//! [`skip`] steps over other types if their encoding shows where they end. [`encode`] writes the oldest
//! format that can hold a value, but none below [`VERSION`], so that as many servers as possible can read it.
//!
//! This module does no I/O. Its input is untrusted: it never allocates more than the input can fill, and
//! reports inconsistent input as a [`FormatError`].

pub(crate) mod array;
pub mod crc64;
pub mod decode;
pub(crate) mod encode;
#[cfg(test)]
mod field_tests;
pub mod file;
pub mod form;
pub mod functions;
pub(crate) mod input;
mod intset;
mod listpack;
mod lzf;
mod output;
pub mod payload;
pub(crate) mod skip;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;

/// The RDB version that is written, unless a payload needs a newer one. Redis 7.0 and later can read it.
pub const VERSION: u16 = 10;

/// Why a value cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The input ends too early.
    #[error("unexpected end of data within a value")]
    Truncated,
    /// The input is malformed or inconsistent.
    #[error("{0}")]
    Corrupt(&'static str),
    /// The type byte is unknown, or names a type whose values cannot be skipped because their end cannot be
    /// found.
    #[error("unknown value type {0}")]
    UnknownType(u8),
    /// The value can be skipped, but Capstan cannot store it.
    #[error("{0} cannot be kept here")]
    Foreign(Foreign),
}

/// A kind of value that other servers support and Capstan does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// A value of a module's data type.
    Module,
}

impl std::fmt::Display for Foreign {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Module => "the value of a module",
        })
    }
}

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
