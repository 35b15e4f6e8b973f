//! The commands of the generator, by the type of key that they expect.

use crate::{generated, random, random_collections};

/// Patterns as in `generated.rs`, and the family of keys that `<key>` stands for in them.
pub(super) type Group = (&'static [&'static str], &'static str);

/// Keys are named `FAMILY:N`. A command mostly gets a key of its own family.
pub(super) const FAMILIES: [&str; 9] =
    ["key", "hll", "hash", "list", "set", "zset", "flat", "stream", "unwatched"];

/// The commands that are compared with Redis 8.8.
pub(super) const REDIS: &[Group] = &[
    (random::PATTERNS, "key"),
    (random_collections::PATTERNS, "key"),
    (random_collections::PATTERNS, "key"),
    (generated::STRINGS, "key"),
    (generated::HYPERLOGLOG, "hll"),
    (generated::GEO, "zset"),
    (FIELDS, "hash"),
    (STREAMS, "stream"),
    (STREAMS, "stream"),
    (ANY_TYPE, "key"),
];

/// The commands that are compared with Valkey 9.1: its own commands, mixed with others that create keys of
/// every type.
pub(super) const VALKEY: &[Group] = &[(generated::POLYGONS, "key"), (MAKERS, "key"), (ANY_TYPE, "key")];

const FIELDS: &[&str] = &[
    "HSET <key> <member> <value> <member> <number>",
    "HPEXPIREAT <key> <deadline>000 [NX|XX|GT|LT||] <fields>",
    "HEXPIREAT <key> <deadline> [NX|XX|GT|LT||] <fields>",
    "[HEXPIRE|HPEXPIRE] <key> [0|-1|x] <fields>",
    "[HEXPIRETIME|HPEXPIRETIME|HTTL|HPTTL|HPERSIST|HGETDEL] <key> <fields>",
    "HGETEX <key> [EXAT <deadline>|PXAT <deadline>000|PERSIST|] <fields>",
    "HSETEX <key> [FNX|FXX||] [EXAT <deadline>|KEEPTTL|] FIELDS [1|2 <member> <number>] <member> <value>",
    "[HINCRBY|HINCRBYFLOAT] <key> <member> <number>",
];

const STREAMS: &[&str] = &[
    "XADD <key> <next> [a|b] <value>",
    "XADD <key> <next> a <number> b <member>",
    "XADD <key> <next> a b",
    "XADD <key> [NOMKSTREAM|] <references> [MAXLEN 30|MINID <id>|] <next> a b",
    "XTRIM <key> [MAXLEN 20|MAXLEN <count>|MINID <id>] <references>",
    "XDEL <key> <id> <id>",
    "XDELEX <key> <references> IDS 2 <id> <id>",
    "XLEN <key>",
    "[XRANGE|XREVRANGE] <key> <edge> <edge> [COUNT <count>|]",
    "XREAD COUNT 3 STREAMS <key> <key> <id> [<id>|+|$]",
    "XGROUP CREATE <key> <group> [0|$|<id>] [MKSTREAM|] [ENTRIESREAD <count>||]",
    "XGROUP [CREATECONSUMER|DELCONSUMER] <key> <group> <consumer>",
    "XGROUP [SETID <key> <group> <id>|SETID <key> <group> 0|DESTROY <key> <group>]",
    "XREADGROUP GROUP <group> <consumer> COUNT [1|4] [NOACK|||] STREAMS <key> [>|>|>|<id>]",
    "XREADGROUP GROUP <group> <consumer> STREAMS <key> >",
    "XACK <key> <group> <id> <id> <id>",
    "XACKDEL <key> <group> <references> IDS 2 <id> <id>",
    "XNACK <key> <group> [SILENT|FAIL|FATAL] IDS 2 <id> <id> [RETRYCOUNT <count>|FORCE||]",
    "XPENDING <key> <group>",
    "XPENDING <key> <group> <edge> <edge> <count> [<consumer>|]",
    "XCLAIM <key> <group> <consumer> [0|3600000] <id> <id> [FORCE|] [JUSTID|] [RETRYCOUNT <count>|LASTID <id>||]",
    "XAUTOCLAIM <key> <group> <consumer> [0|3600000] <edge> COUNT <count> [JUSTID|]",
    "XINFO GROUPS <key>",
    "XSETID <key> <id> [ENTRIESADDED 500|MAXDELETEDID <id>|]",
];

const ANY_TYPE: &[&str] = &[
    "[TYPE|PERSIST|DEL|EXISTS|PEXPIRETIME] <any>",
    "[RENAME|RENAMENX|COPY] <any> <any>",
    "COPY <any> <any> REPLACE",
    "EXPIREAT <any> <deadline> [NX|XX|GT|LT|]",
];

const MAKERS: &[&str] = &[
    "HSET <hash> <member> <value>",
    "RPUSH <list> <value>",
    "SADD <set> <member>",
    "XADD stream:0 <next> a b",
    "PFADD hll:0 <member>",
    "SET <any> <number> IFEQ <number> [GET|] [KEEPTTL|EXAT <deadline>|]",
    "DELIFEQ <any> <number>",
];
