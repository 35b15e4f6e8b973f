//! Whole files: a head with the version, then keys one after the other with what belongs to each before it, then a checksum.
//!
//! What stands between keys begins with a number from 241 on, what begins a key with a smaller one ([`super::form`]).

mod read;
mod write;

pub use read::{Found, Reading, Trouble, read, stated};
pub use write::Writing;

/// What a file of Redis begins with, before four digits of its version; one of Valkey from 9 on, before three.
const REDIS: &[u8] = b"REDIS";
const VALKEY: &[u8] = b"VALKEY";
/// Head and version together.
const HEAD: usize = 9;

/// Of Valkey: the name of an import that is under way, and its slots. Redis has [`super::form::KEY_METADATA`] here.
const SLOT_IMPORT: u8 = 243;
/// Three numbers about a slot.
const SLOT: u8 = 244;
/// A library of functions.
pub(super) const FUNCTIONS: u8 = 245;
/// What a module keeps beside its keys.
const MODULE_ASIDE: u8 = 247;
/// For how many seconds nobody has used the next key.
const IDLE: u8 = 248;
/// How often the next key is used.
const FREQUENCY: u8 = 249;
/// A name and what it says about the file.
const ABOUT: u8 = 250;
/// How many keys the database has, and how many of them expire.
const SIZES: u8 = 251;
/// When the next key expires, in milliseconds.
const EXPIRES: u8 = 252;
/// The same in seconds.
const EXPIRES_SECONDS: u8 = 253;
/// Which database the next keys are in.
const DATABASE: u8 = 254;
/// There is no more but the checksum.
const END: u8 = 255;
