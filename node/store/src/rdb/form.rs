//! The type bytes of RDB values, here called forms. Each names a type and its encoding. Redis and Valkey
//! agree on those below [`HASH_EXPIRING_AMBIGUOUS`]. A registered type declares its own.

use crate::registered;
use capstan_node_datatype::Provider;

/// A string.
pub const TEXT: u8 = 0;
/// A list as a plain sequence of elements.
pub(crate) const LIST: u8 = 1;
/// A set as a plain sequence of members.
pub(crate) const SET: u8 = 2;
/// A sorted set with scores as decimal text.
pub(crate) const ZSET_DIGITS: u8 = 3;
/// A hash as a plain sequence of fields and values.
pub(crate) const HASH: u8 = 4;
/// A sorted set with scores as binary doubles.
pub(crate) const ZSET: u8 = 5;
/// A small hash as a zipmap, as in Redis 2.2.
pub(crate) const HASH_ZIPMAP: u8 = 9;
/// A list as a single ziplist, up to Redis 6.
pub(crate) const LIST_ZIPLIST: u8 = 10;
/// A set as an intset: sorted integers.
pub(crate) const SET_INTEGERS: u8 = 11;
/// A sorted set as a ziplist of members and scores.
pub(crate) const ZSET_ZIPLIST: u8 = 12;
/// A hash as a ziplist of fields and values.
pub(crate) const HASH_ZIPLIST: u8 = 13;
/// A list as a quicklist of ziplists.
pub(crate) const LIST_ZIPLISTS: u8 = 14;
/// The original stream encoding.
pub(crate) const STREAM_1: u8 = 15;
/// A hash as a listpack of fields and values, added in Redis 7.
pub(crate) const HASH_LISTPACK: u8 = 16;
/// A sorted set as a listpack of members and scores, added in Redis 7.
pub(crate) const ZSET_LISTPACK: u8 = 17;
/// A list as a quicklist of listpacks, with plain nodes for elements too long for a listpack. Added in
/// Redis 7.
pub(crate) const LIST_LISTPACKS: u8 = 18;
/// A stream that also records how many entries were ever added.
pub(crate) const STREAM_2: u8 = 19;
/// A listpack of set members, from RDB version 11 on.
pub(crate) const SET_LISTPACK: u8 = 20;
/// A stream whose consumers have both a seen time and an active time.
pub(crate) const STREAM_3: u8 = 21;
/// A hash with expiring fields, in one of two formats. Valkey 9 writes each expiry after its field and value.
/// A release candidate of Redis 7.4 wrote the expiry first, with 0 for none.
pub(crate) const HASH_EXPIRING_AMBIGUOUS: u8 = 22;
/// A listpack of fields, values and expiries, written by a release candidate of Redis 7.4.
pub(crate) const HASH_EXPIRING_LISTPACK_EARLY: u8 = 23;
/// A hash with expiring fields: the earliest expiry, then the fields, each with its expiry as an offset from
/// the earliest.
pub(crate) const HASH_EXPIRING: u8 = 24;
/// A small hash with expiring fields: the earliest expiry, then a listpack of fields, values and expiries.
pub(crate) const HASH_EXPIRING_LISTPACK: u8 = 25;
/// A stream that also records its producers' idempotency tokens.
pub(crate) const STREAM_4: u8 = 26;
/// A stream that can also have pending entries without a consumer, as XNACK leaves them.
pub(crate) const STREAM_5: u8 = 27;
/// A small set with expiring members: the earliest expiry, then a listpack of members and expiries.
pub(crate) const SET_EXPIRING_LISTPACK: u8 = 34;
/// A set with expiring members. It is like [`HASH_EXPIRING`], without values.
pub(crate) const SET_EXPIRING: u8 = 35;
/// A hash in a payload of Redis 8.10: the names of its template, then a listpack of a number and the values.
pub(crate) const HASH_NAMES_LISTPACK: u8 = 29;
/// A hash in a file of Redis 8.10: a listpack of its template's number and the values.
pub(crate) const HASH_TEMPLATE_LISTPACK: u8 = 30;
/// A hash in a payload of Redis 8.10: the names of its template, then the values.
pub(crate) const HASH_NAMES: u8 = 31;
/// A hash in a file of Redis 8.10: its template's number, then the values.
pub(crate) const HASH_TEMPLATE: u8 = 32;
/// Not a value type. From Redis 8.6 on, the metadata that modules attach to a key precedes the key's type
/// byte, in files and in payloads.
pub(crate) const KEY_METADATA: u8 = 243;

/// Returns whether a value of Redis with this type byte can be decoded only with the templates of its file.
#[must_use]
pub const fn needs_template(form: u8) -> bool {
    matches!(form, HASH_TEMPLATE_LISTPACK | HASH_TEMPLATE)
}

/// Returns the RDB version for a payload that begins with the type byte `form`: the oldest version that has
/// this type, but at least [`super::VERSION`].
pub(crate) fn version(form: u8) -> u16 {
    match form {
        HASH_EXPIRING => 12,
        STREAM_4 => 13,
        STREAM_5 => 14,
        SET_EXPIRING => 17,
        _ => registered_version(form).unwrap_or(super::VERSION),
    }
}

fn registered_version(wanted: u8) -> Option<u16> {
    registered::TYPES.iter().find_map(|data_type| match data_type.provider {
        Provider::Server { form, rdb_version, .. } => (form == wanted).then_some(rdb_version),
        Provider::Module { .. } => None,
    })
}
