//! The numbers that say in which form a value follows. Redis and Valkey agree on those below [`HASH_OF_TWO`].

/// Text.
pub const TEXT: u8 = 0;
/// Elements.
pub(crate) const LIST: u8 = 1;
/// Members.
pub(crate) const SET: u8 = 2;
/// Members with scores in digits.
pub(crate) const ZSET_DIGITS: u8 = 3;
/// Fields and values.
pub(crate) const HASH: u8 = 4;
/// Members with scores as doubles.
pub(crate) const ZSET: u8 = 5;
/// A module's value in marked parts.
pub(crate) const MODULE: u8 = 7;
/// A hash as Redis 2.2 kept small ones.
pub(crate) const HASH_ZIPMAP: u8 = 9;
/// A ziplist, up to Redis 6.
pub(crate) const LIST_ZIPLIST: u8 = 10;
/// Sorted integers.
pub(crate) const SET_INTEGERS: u8 = 11;
/// A ziplist of members and scores.
pub(crate) const ZSET_ZIPLIST: u8 = 12;
/// A ziplist of fields and values.
pub(crate) const HASH_ZIPLIST: u8 = 13;
/// Several ziplists.
pub(crate) const LIST_ZIPLISTS: u8 = 14;
/// The oldest stream.
pub(crate) const STREAM_1: u8 = 15;
/// A listpack of fields and values, from Redis 7 on like the next two.
pub(crate) const HASH_LISTPACK: u8 = 16;
/// A listpack of members and scores.
pub(crate) const ZSET_LISTPACK: u8 = 17;
/// Listpacks, and single elements too long for one.
pub(crate) const LIST_LISTPACKS: u8 = 18;
/// A stream that counts its entries.
pub(crate) const STREAM_2: u8 = 19;
/// A listpack of members, from version 11 on.
pub(crate) const SET_LISTPACK: u8 = 20;
/// A stream whose consumers have two times.
pub(crate) const STREAM_3: u8 = 21;
/// Of Valkey 9: a hash, each field with its expiry. Of a candidate of Redis 7.4: the expiry first, and 0 for none.
pub(crate) const HASH_OF_TWO: u8 = 22;
/// Of the same candidate: a listpack of fields, values and expiries.
pub(crate) const HASH_EXPIRING_LISTPACK_EARLY: u8 = 23;
/// A hash with the earliest expiry of a field, and each field's distance from it.
pub(crate) const HASH_EXPIRING: u8 = 24;
/// The earliest expiry, and a listpack of fields, values and expiries.
pub(crate) const HASH_EXPIRING_LISTPACK: u8 = 25;
/// A stream that remembers what its producers have sent.
pub(crate) const STREAM_4: u8 = 26;
/// A stream with entries that were given back.
pub(crate) const STREAM_5: u8 = 27;
/// The sparse array of Redis 8.8.
pub(crate) const ARRAY: u8 = 28;
/// Not a form: from Redis 8.6 on, what modules have attached to a key stands before its form, in files and in payloads.
pub(crate) const KEY_METADATA: u8 = 243;

/// The version of a payload that begins with this form: the oldest that has it, and none below [`super::VERSION`].
pub(crate) const fn version(form: u8) -> u16 {
    match form {
        HASH_EXPIRING => 12,
        STREAM_4 => 13,
        STREAM_5 | ARRAY => 14,
        _ => super::VERSION,
    }
}
