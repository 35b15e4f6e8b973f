//! RDB files: a header with the version, then the keys, each preceded by its metadata, then a checksum.
//!
//! A record that begins with a byte of 241 or more is an opcode. A smaller byte is the type of a key's value
//! ([`super::form`]). Dragonfly has its own opcodes from 200 on.

mod compressed;
mod dragonfly;
mod inline;
mod read;
mod shards;
mod write;

pub use compressed::{COMPRESSED_MAGIC, Decompressed};
pub use dragonfly::{DRAGONFLY_FIELD, SearchDefinition};
pub use read::{RdbFileError, RdbItem, RdbReader, aux_field, read};
pub use write::RdbWriter;

/// The magic strings. Redis follows its magic with four version digits, and Valkey 9 and later with three.
const REDIS: &[u8] = b"REDIS";
const VALKEY: &[u8] = b"VALKEY";
/// The length of the magic string and the version together.
const HEADER_BYTES: usize = 9;

/// Redis only: the definition of a hash template.
const HASH_TEMPLATE: u8 = 242;
/// Valkey only: a command that changes the keys before it.
const INLINE_UPDATE: u8 = 242;
/// Valkey only: the name and the slots of a slot import in progress. Redis uses this byte for
/// [`super::form::KEY_METADATA`].
const SLOT_IMPORT: u8 = 243;
/// Redis only: the next key is protected from eviction.
const NO_EVICT: u8 = 241;
/// Slot statistics: three numbers.
const SLOT_INFO: u8 = 244;
/// The auxiliary field with the definitions of search indexes. Redis and Valkey ignore it.
const SEARCH_INDEXES_FIELD: &[u8] = b"capstan-search-indexes";
/// The source of a function library.
pub(super) const FUNCTIONS: u8 = 245;
/// A module's auxiliary data, which belongs to no key.
pub(super) const MODULE_AUX: u8 = 247;
/// The idle time of the next key, in seconds.
const IDLE: u8 = 248;
/// The access frequency of the next key.
const FREQUENCY: u8 = 249;
/// An auxiliary field: a name and a value.
const AUX: u8 = 250;
/// The number of keys in the database, and the number of keys with an expiry.
const SIZES: u8 = 251;
/// The expiry time of the next key, in milliseconds.
const EXPIRES: u8 = 252;
/// The expiry time of the next key, in seconds.
const EXPIRES_SECONDS: u8 = 253;
/// Selects the database of the following keys.
const DATABASE: u8 = 254;
/// The end of the file. Only the checksum follows.
const END: u8 = 255;
