//! Values and files as Redis writes them: what DUMP, RESTORE, MIGRATE and SYNC speak.
//!
//! Everything that a Redis or Valkey of any age writes for the types that exist here is read ([`decode`]); other types are
//! stepped over where their bytes say where they end ([`skip`]). Written is the oldest format that can hold a value, and
//! none below [`VERSION`], so that as many servers as possible read it ([`encode`]).
//!
//! Pure: bytes in, entries out, and the other way round. Whatever is read may have been made by an enemy: nothing is
//! believed that the bytes do not show, no length is allocated that they cannot fill, and what contradicts itself is a
//! [`Fault`].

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
mod integers;
mod listpack;
mod lzf;
mod output;
pub mod payload;
pub(crate) mod skip;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;

/// The version that is written, unless a payload needs a newer one: Redis 7.0 and all that came later read it.
pub const VERSION: u16 = 10;

/// Why bytes are no value, or none that can be kept here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// They end too early.
    #[error("the bytes end within a value")]
    Short,
    /// They contradict themselves.
    #[error("{0}")]
    Corrupt(&'static str),
    /// A number stands where a type should, that no server writes, or one whose values say nothing of their end.
    #[error("values of type {0} are not known here")]
    Unknown(u8),
    /// A value that can be stepped over, but not kept.
    #[error("{0} cannot be kept here")]
    Foreign(Foreign),
}

/// What other servers have and this one has not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// The value of a module.
    Module,
}

impl std::fmt::Display for Foreign {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Module => "the value of a module",
        })
    }
}

/// Who wrote the bytes: since Valkey 9 some numbers mean two things.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Redis, or a Valkey before 9.
    Redis,
    /// Valkey from 9 on.
    Valkey,
}

impl Origin {
    /// The newest version of Redis' format whose additions are known.
    const REDIS_NEWEST: u16 = 17;
    /// Those of Valkey 9.
    const VALKEY: std::ops::RangeInclusive<u16> = 80..=81;

    /// Who writes a version; nothing if that is nobody known.
    #[must_use]
    pub fn of(version: u16) -> Option<Self> {
        match version {
            1..=Self::REDIS_NEWEST => Some(Self::Redis),
            _ if Self::VALKEY.contains(&version) => Some(Self::Valkey),
            _ => None,
        }
    }
}
