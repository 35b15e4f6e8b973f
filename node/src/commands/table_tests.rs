//! Tests over the whole command table: a write's changes can be rebuilt from its effects alone, and a read
//! records no effects. A new row fails these tests until it has an example here.

use super::framework::invoke::call::Within;
use super::framework::lookup::Command;
use super::test_harness::TestNode;
use super::{Flags, Group};
use crate::commands::table;
use capstan_node_store::NodeWide;
use capstan_proto::level::Level;

/// The commands that create the data that every example starts with.
const SETUP: &[&str] = &[
    "SET text hello",
    "SET number 41",
    "SET float 1.5",
    "SET brief bye EX 1000",
    "SET bits abc",
    "SET {t}from one EX 1000",
    "SET {t}to two",
    "HSET hash f v g 7 h 1.5",
    "HSET lone f v",
    "HIMPORT PREPARE pair f new",
    "HSETEX timed EX 9000 FIELDS 2 f v g w",
    "RPUSH list a b c a d",
    "RPUSH {t}list x y z",
    "RPUSH {t}last only",
    "SADD ints 1 2 3",
    "SADD {t}set a b c",
    "SADD {t}other b c d",
    "SADD {t}one a",
    "SADDEX {t}brief EX 9000 MEMBERS 2 a b",
    "SET blessed v",
    "BLESS SET blessed NO-EVICT",
    "ZADD zset 1 a 2 b 3 c 3 d",
    "ZADD {t}z 1 a 2 b",
    "ZADD {t}y 5 b 6 e",
    "ZADD {t}zone 1 a",
    "XADD stream 1-1 f v",
    "XADD stream 2-1 f w",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group ann COUNT 1 STREAMS stream >",
    "PFADD {t}hll a b c",
    "GEOADD {t}geo 13.4 38.1 a 15.1 37.5 b",
];

/// RESTORE commands whose RDB version 8 payloads contain no whitespace: a string, and a list of two elements.
const RESTORE_TEXT: &str = "RESTORE new 0 \x00\x04aanx\x08\x00S:2FE)<K";
const RESTORE_LIST: &str = "RESTORE text 5000 \x01\x02\x01a\x04buia\x08\x00~oz4d=G. REPLACE";

/// Examples for each command that accesses keys, by full name. Every example of a write changes something.
const EXAMPLES: &[(&str, &[&str])] = &[
    ("append", &["APPEND text world", "APPEND new x", "APPEND brief x"]),
    ("bitcount", &["BITCOUNT bits", "BITCOUNT nokey"]),
    ("bitfield", &["BITFIELD bits SET u8 5 200 INCRBY i5 99 3 GET u4 0"]),
    ("bitfield_ro", &["BITFIELD_RO bits GET u8 3"]),
    ("bitop", &["BITOP OR {t}dest {t}from {t}to", "BITOP AND {t}to {t}nokey {t}nokey2"]),
    ("bitrangeintarray", &["BITRANGEINTARRAY bits 0 -1"]),
    ("bitpos", &["BITPOS bits 1"]),
    (
        "copy",
        &[
            "COPY {t}from {t}new",
            "COPY {t}from {t}to REPLACE",
            "COPY text text DB 3",
            "COPY {t}list {t}to REPLACE",
            "COPY {t}z {t}y REPLACE",
        ],
    ),
    ("cluster|flushslot", &["CLUSTER FLUSHSLOT 15891"]),
    ("dflycluster|flushslots", &["DFLYCLUSTER FLUSHSLOTS 15000 16383 15891 15891"]),
    ("clusterscan", &["CLUSTERSCAN 0-{t}-0"]),
    ("dbsize", &["DBSIZE"]),
    ("decr", &["DECR number", "DECR new"]),
    ("decrby", &["DECRBY number 7"]),
    ("del", &["DEL text nokey", "DEL list hash"]),
    ("delex", &["DELEX text IFEQ hello", "DELEX list"]),
    ("delifeq", &["DELIFEQ text hello"]),
    ("digest", &["DIGEST text"]),
    ("dump", &["DUMP text", "DUMP list", "DUMP nokey"]),
    ("eval_ro", &["EVAL_RO return(redis.call('GET',KEYS[1])) 1 text"]),
    ("evalsha_ro", &["EVALSHA_RO 0000000000000000000000000000000000000000 1 text"]),
    ("fcall_ro", &["FCALL_RO unknown 1 text"]),
    ("exists", &["EXISTS text nokey"]),
    ("expire", &["EXPIRE text 100", "EXPIRE brief -1", "EXPIRE hash 100"]),
    ("expireat", &["EXPIREAT text 4000000000", "EXPIREAT brief 1"]),
    ("expiretime", &["EXPIRETIME brief"]),
    ("flushall", &["FLUSHALL"]),
    ("flushdb", &["FLUSHDB"]),
    ("geoadd", &["GEOADD {t}geo 1 2 a 3 4 c", "GEOADD fresh NX 1 2 a"]),
    ("geodist", &["GEODIST {t}geo a b km"]),
    ("geohash", &["GEOHASH {t}geo a x"]),
    ("geopos", &["GEOPOS {t}geo a x"]),
    ("georadius", &["GEORADIUS {t}geo 15 37 99 km STORE {t}to", "GEORADIUS {t}geo 0 0 1 m STOREDIST {t}to"]),
    ("georadius_ro", &["GEORADIUS_RO {t}geo 15 37 99 km"]),
    ("georadiusbymember", &["GEORADIUSBYMEMBER {t}geo a 1 km STORE {t}geo"]),
    ("georadiusbymember_ro", &["GEORADIUSBYMEMBER_RO {t}geo a 1 km"]),
    ("geosearch", &["GEOSEARCH {t}geo FROMMEMBER a BYBOX 9 9 km"]),
    ("geosearchstore", &["GEOSEARCHSTORE {t}to {t}geo BYPOLYGON 3 10 30 20 30 13 45 STOREDIST"]),
    ("get", &["GET text", "GET nokey"]),
    ("getbit", &["GETBIT bits 3"]),
    ("getdel", &["GETDEL text"]),
    ("getex", &["GETEX text EX 100", "GETEX brief PERSIST", "GETEX text PXAT 1"]),
    ("getrange", &["GETRANGE text 0 -1"]),
    ("getset", &["GETSET brief other"]),
    ("incr", &["INCR number", "INCR new"]),
    ("incrby", &["INCRBY number 7"]),
    ("incrbyfloat", &["INCRBYFLOAT float 0.1"]),
    ("increx", &["INCREX number UBOUND 7 SATURATE EX 5", "INCREX float BYFLOAT 2", "INCREX number PXAT 1"]),
    ("keys", &["KEYS *"]),
    ("lcs", &["LCS {t}from {t}to"]),
    ("lolwut", &["LOLWUT"]),
    ("memory|usage", &["MEMORY USAGE text", "MEMORY USAGE list"]),
    ("mget", &["MGET text nokey number"]),
    ("move", &["MOVE text 2", "MOVE hash 2 REPLACE"]),
    ("mset", &["MSET text a new b"]),
    ("msetex", &["MSETEX 2 text a new b EX 5", "MSETEX 1 brief a XX KEEPTTL"]),
    ("msetnx", &["MSETNX new1 a new2 b"]),
    ("object|encoding", &["OBJECT ENCODING text"]),
    ("object|freq", &["OBJECT FREQ text"]),
    ("object|idletime", &["OBJECT IDLETIME text"]),
    ("object|refcount", &["OBJECT REFCOUNT text"]),
    ("persist", &["PERSIST brief"]),
    ("pexpire", &["PEXPIRE text 100000", "PEXPIRE brief -1"]),
    ("pexpireat", &["PEXPIREAT text 4000000000000"]),
    ("pexpiretime", &["PEXPIRETIME brief"]),
    ("pfadd", &["PFADD {t}hll d", "PFADD fresh"]),
    // With one key, PFCOUNT caches the count. `hyperloglog/tests.rs` tests the replay of that.
    ("pfcount", &["PFCOUNT {t}hll {t}nokey"]),
    ("pfdebug", &["PFDEBUG TODENSE {t}hll"]),
    ("pfmerge", &["PFMERGE {t}fresh {t}hll"]),
    ("psetex", &["PSETEX text 5000 v"]),
    ("pttl", &["PTTL brief"]),
    ("randomkey", &["RANDOMKEY"]),
    (
        "rename",
        &["RENAME {t}from {t}to", "RENAME {t}from {t}new", "RENAME {t}list {t}set", "RENAME {t}to {t}z"],
    ),
    ("renamenx", &["RENAMENX {t}from {t}new"]),
    ("restore", &[RESTORE_TEXT, RESTORE_LIST]),
    ("restore-asking", &["RESTORE-ASKING new 0 \x00\x04aanx\x08\x00S:2FE)<K"]),
    ("scan", &["SCAN 0"]),
    ("bless|clear", &["BLESS CLEAR blessed NO-EVICT"]),
    ("bless|get", &["BLESS GET blessed"]),
    ("bless|scan", &["BLESS SCAN 0 NO-EVICT"]),
    ("bless|set", &["BLESS SET text NO-EVICT", "BLESS SET stream NO-EVICT"]),
    (
        "saddex",
        &["SADDEX ints EX 9 MEMBERS 2 1 x", "SADDEX {t}brief MEMBERS 1 a", "SADDEX new PX 9 MEMBERS 1 a"],
    ),
    ("sexpire", &["SEXPIRE ints 9 MEMBERS 1 1", "SEXPIRE {t}one 0 MEMBERS 1 a"]),
    ("sexpireat", &["SEXPIREAT ints 4000000000 MEMBERS 1 1"]),
    ("sexpiretime", &["SEXPIRETIME {t}brief MEMBERS 1 a"]),
    ("spersist", &["SPERSIST {t}brief MEMBERS 1 a"]),
    ("spexpire", &["SPEXPIRE {t}set 9 MEMBERS 1 a"]),
    ("spexpireat", &["SPEXPIREAT {t}set 4000000000000 MEMBERS 1 a"]),
    ("spexpiretime", &["SPEXPIRETIME {t}brief MEMBERS 1 a"]),
    ("spttl", &["SPTTL {t}brief MEMBERS 1 a"]),
    ("sttl", &["STTL {t}brief MEMBERS 1 a"]),
    (
        "set",
        &[
            "SET text v",
            "SET brief v KEEPTTL",
            "SET text v PX 77 XX GET",
            "SET new v NX EXAT 4000000000",
            "SET list v",
        ],
    ),
    ("setbit", &["SETBIT bits 3 1", "SETBIT new 100 1"]),
    ("setex", &["SETEX text 5 v"]),
    ("setnx", &["SETNX new v"]),
    ("setrange", &["SETRANGE text 10 v", "SETRANGE brief 0 v"]),
    ("strlen", &["STRLEN text"]),
    ("substr", &["SUBSTR text 0 -1"]),
    ("swapdb", &["SWAPDB 0 1"]),
    ("touch", &["TOUCH text"]),
    ("ttl", &["TTL brief"]),
    ("type", &["TYPE text"]),
    ("unlink", &["UNLINK text number"]),
];

/// More examples, for the collection commands.
const COLLECTIONS: &[(&str, &[&str])] = &[
    ("blmove", &["BLMOVE {t}list {t}last LEFT RIGHT 0"]),
    ("blmovem", &["BLMOVEM {t}list {t}last LEFT RIGHT 0 EXACTLY 3 BULK"]),
    ("blmpop", &["BLMPOP 0 1 {t}list LEFT"]),
    ("blpop", &["BLPOP list 0", "BLPOP {t}last 0"]),
    ("brpop", &["BRPOP list 0"]),
    ("brpoplpush", &["BRPOPLPUSH {t}list {t}last 0"]),
    ("bzmove", &["BZMOVE {t}z {t}y MAX 0"]),
    ("bzmpop", &["BZMPOP 0 1 {t}z MAX"]),
    ("bzpopmax", &["BZPOPMAX zset 0"]),
    ("bzpopmin", &["BZPOPMIN zset 0", "BZPOPMIN {t}zone 0"]),
    ("hdel", &["HDEL hash f nofield", "HDEL lone f"]),
    ("hexists", &["HEXISTS hash f"]),
    ("hexpire", &["HEXPIRE hash 9 FIELDS 1 f"]),
    ("hexpireat", &["HEXPIREAT hash 1 FIELDS 1 f"]),
    ("hexpiretime", &["HEXPIRETIME timed FIELDS 1 f"]),
    ("hgetdel", &["HGETDEL timed FIELDS 2 f g"]),
    ("hgetex", &["HGETEX timed PERSIST FIELDS 1 f"]),
    ("hpersist", &["HPERSIST timed FIELDS 1 f"]),
    ("hpexpire", &["HPEXPIRE timed 9 LT FIELDS 1 f"]),
    ("hpexpireat", &["HPEXPIREAT hash 1800000000000 FIELDS 1 f"]),
    ("hpexpiretime", &["HPEXPIRETIME timed FIELDS 1 f"]),
    ("hpttl", &["HPTTL timed FIELDS 1 f"]),
    ("hsetex", &["HSETEX hash EX 9 FIELDS 1 f w"]),
    ("httl", &["HTTL timed FIELDS 1 f"]),
    ("hget", &["HGET hash f"]),
    ("hgetall", &["HGETALL hash"]),
    ("himport|set", &["HIMPORT SET hash pair 1 2", "HIMPORT SET timed pair 1 2"]),
    ("hincrby", &["HINCRBY hash g 5", "HINCRBY fresh f 1"]),
    ("hincrbyfloat", &["HINCRBYFLOAT hash h 0.25"]),
    ("hkeys", &["HKEYS hash"]),
    ("hlen", &["HLEN hash"]),
    ("hmget", &["HMGET hash f nofield"]),
    ("hmset", &["HMSET hash f w g x"]),
    ("hrandfield", &["HRANDFIELD hash", "HRANDFIELD hash -5 WITHVALUES"]),
    ("hscan", &["HSCAN hash 0"]),
    ("hset", &["HSET hash f w new x", "HSET fresh f v"]),
    ("hsetnx", &["HSETNX hash new v", "HSETNX fresh f v"]),
    ("hstrlen", &["HSTRLEN hash f"]),
    ("hvals", &["HVALS hash"]),
    ("lindex", &["LINDEX list -1"]),
    ("linsert", &["LINSERT list BEFORE c x", "LINSERT list AFTER d x"]),
    ("llen", &["LLEN list"]),
    (
        "lmove",
        &[
            "LMOVE {t}list {t}last LEFT RIGHT",
            "LMOVE {t}list {t}list LEFT RIGHT",
            "LMOVE {t}last {t}fresh RIGHT LEFT",
        ],
    ),
    ("lmovem", &["LMOVEM {t}list {t}last LEFT LEFT COUNT 2 OBO", "LMOVEM list list LEFT LEFT COUNT 9 OBO"]),
    ("lmpop", &["LMPOP 2 {t}nokey {t}list RIGHT COUNT 2", "LMPOP 1 {t}last LEFT"]),
    ("lpop", &["LPOP list", "LPOP list 2", "LPOP list 99", "LPOP {t}last"]),
    ("lpos", &["LPOS list a RANK -1", "LPOS list a COUNT 0"]),
    ("lpush", &["LPUSH list x y", "LPUSH fresh x"]),
    ("lpushx", &["LPUSHX list x"]),
    ("lrange", &["LRANGE list 0 -1"]),
    ("lrem", &["LREM list 0 a", "LREM list -1 a", "LREM list 1 b", "LREM {t}last 0 only"]),
    ("lset", &["LSET list 1 x", "LSET list -1 y"]),
    ("ltrim", &["LTRIM list 1 2", "LTRIM list 5 9", "LTRIM list -2 -1"]),
    ("rpop", &["RPOP list", "RPOP list 3", "RPOP {t}last 1"]),
    ("rpoplpush", &["RPOPLPUSH {t}list {t}list", "RPOPLPUSH {t}last {t}list"]),
    ("rpush", &["RPUSH list x y", "RPUSH fresh x"]),
    ("rpushx", &["RPUSHX list x y"]),
    ("sadd", &["SADD ints 4 text", "SADD fresh a b"]),
    ("scard", &["SCARD ints"]),
    ("sdiff", &["SDIFF {t}set {t}other"]),
    ("sdiffcard", &["SDIFFCARD 2 {t}set {t}other"]),
    ("sdiffstore", &["SDIFFSTORE {t}set {t}set {t}other"]),
    ("sinter", &["SINTER {t}set {t}other"]),
    ("sintercard", &["SINTERCARD 2 {t}set {t}other"]),
    ("sinterstore", &["SINTERSTORE {t}fresh {t}set {t}other", "SINTERSTORE {t}set {t}set {t}nokey"]),
    ("sismember", &["SISMEMBER ints 1"]),
    ("smembers", &["SMEMBERS ints"]),
    ("smismember", &["SMISMEMBER ints 1 9"]),
    ("smove", &["SMOVE {t}set {t}other a", "SMOVE {t}one {t}fresh a"]),
    ("sort", &["SORT ints STORE fresh", "SORT {t}list ALPHA DESC STORE {t}list"]),
    ("sort_ro", &["SORT_RO ints DESC"]),
    ("spop", &["SPOP ints", "SPOP ints 2", "SPOP ints 9", "SPOP {t}one"]),
    ("srandmember", &["SRANDMEMBER ints", "SRANDMEMBER ints -4"]),
    ("srem", &["SREM ints 1 9", "SREM {t}one a"]),
    ("sscan", &["SSCAN ints 0"]),
    ("sunion", &["SUNION {t}set {t}other"]),
    ("sunioncard", &["SUNIONCARD 2 {t}set {t}other"]),
    ("sunionstore", &["SUNIONSTORE {t}to {t}set {t}other"]),
    ("zadd", &["ZADD zset 9 a 1 new", "ZADD zset XX GT CH 9 a", "ZADD zset INCR 2 a", "ZADD fresh 1 a"]),
    ("zcard", &["ZCARD zset"]),
    ("zcount", &["ZCOUNT zset 1 2"]),
    ("zdiff", &["ZDIFF 2 {t}z {t}y"]),
    ("zdiffstore", &["ZDIFFSTORE {t}to 2 {t}z {t}y"]),
    ("zincrby", &["ZINCRBY zset 1.5 a", "ZINCRBY zset 1 new"]),
    ("zinter", &["ZINTER 2 {t}z {t}y"]),
    ("zintercard", &["ZINTERCARD 2 {t}z {t}set"]),
    ("zinterstore", &["ZINTERSTORE {t}z 2 {t}z {t}y", "ZINTERSTORE {t}z 2 {t}z {t}nokey"]),
    ("zlexcount", &["ZLEXCOUNT zset - +"]),
    ("zmove", &["ZMOVE {t}z {t}y MIN", "ZMOVE {t}z {t}fresh BYSCORE -inf +inf"]),
    ("zmovemember", &["ZMOVEMEMBER {t}z {t}y XX MEMBERS 2 a b"]),
    ("zmpop", &["ZMPOP 2 {t}nokey {t}z MAX COUNT 2", "ZMPOP 1 {t}y MIN"]),
    ("zmscore", &["ZMSCORE zset a x"]),
    ("zpopmax", &["ZPOPMAX zset 2"]),
    ("zpopmin", &["ZPOPMIN zset", "ZPOPMIN zset 9", "ZPOPMIN {t}zone"]),
    ("zrandmember", &["ZRANDMEMBER zset", "ZRANDMEMBER zset 2 WITHSCORES"]),
    ("zrange", &["ZRANGE zset 0 -1", "ZRANGE zset 1 2 BYSCORE"]),
    ("zrangebylex", &["ZRANGEBYLEX zset - +"]),
    ("zrangebyscore", &["ZRANGEBYSCORE zset 1 2"]),
    ("zrangestore", &["ZRANGESTORE {t}fresh {t}z 0 -1", "ZRANGESTORE {t}z {t}z 5 9"]),
    ("zrank", &["ZRANK zset b WITHSCORE"]),
    ("zrem", &["ZREM zset a nomember", "ZREM {t}zone a"]),
    ("zremrangebylex", &["ZREMRANGEBYLEX zset - [b"]),
    ("zremrangebyrank", &["ZREMRANGEBYRANK zset 0 1", "ZREMRANGEBYRANK zset 0 -1"]),
    ("zremrangebyscore", &["ZREMRANGEBYSCORE zset (1 3"]),
    ("zrevrange", &["ZREVRANGE zset 0 -1"]),
    ("zrevrangebylex", &["ZREVRANGEBYLEX zset + -"]),
    ("zrevrangebyscore", &["ZREVRANGEBYSCORE zset 2 1"]),
    ("zrevrank", &["ZREVRANK zset b"]),
    ("zscan", &["ZSCAN zset 0"]),
    ("zscore", &["ZSCORE zset a"]),
    ("zunion", &["ZUNION 2 {t}z {t}y"]),
    (
        "zunionstore",
        &["ZUNIONSTORE {t}fresh 2 {t}z {t}set WEIGHTS 2 3", "ZUNIONSTORE {t}z 2 {t}z {t}y AGGREGATE MAX"],
    ),
];

/// Commands that change data only after another server has replied. They have their own tests.
const NEED_ANOTHER_SERVER: &[&str] = &["migrate"];

/// Iterates over all rows but those of the registered types, which `registered_tests.rs` covers.
fn built_in_rows() -> impl Iterator<Item = &'static Command> {
    table().all().iter().filter(|row| !matches!(row.spec.group, Group::Registered(_)))
}

/// Returns a node with the data of [`SETUP`] and no recorded effects.
fn prepared() -> TestNode {
    let mut node = TestNode::new();
    for command in SETUP {
        node.run_line(command);
    }
    node.take_effects();
    node
}

/// Returns the log record of a command that flushes or swaps databases. It is a batch of its own rather than
/// an effect on a key.
fn node_wide(name: &str) -> Option<NodeWide> {
    match name {
        "flushall" => Some(NodeWide::FlushAll),
        "flushdb" => Some(NodeWide::FlushDb(0)),
        "swapdb" => Some(NodeWide::SwapDb(0, 1)),
        _ => None,
    }
}

#[test]
#[ignore = "slow"]
fn the_effects_of_every_write_rebuild_its_data_and_no_read_records_any() {
    for row in built_in_rows() {
        let (name, flags) = (row.spec.full_name(), row.spec.flags);
        // Libraries are not keys and have no effects. Their examples are in `function/tests.rs`.
        if NEED_ANOTHER_SERVER.contains(&&*name) || name.starts_with("function|") {
            continue;
        }
        // Nor are search indexes, which the next test covers.
        if row.spec.group == Group::Search {
            continue;
        }
        let examples = EXAMPLES
            .iter()
            .chain(COLLECTIONS)
            .chain(crate::commands::types::stream::tests::EXAMPLES)
            .find(|(there, _)| *there == name)
            .map(|(_, examples)| *examples);
        if !flags.intersects(Flags::WRITE.union(Flags::READONLY)) {
            continue;
        }
        // Long or whole-node commands of other families may need a full server. Commands with keys never do.
        let Some(examples) = examples else {
            panic!("{name}: give the new command an example in {}", file!());
        };
        let levels = [Level::FIRST, Level::SECOND];
        for (example, level) in examples.iter().flat_map(|example| levels.map(|level| (example, level))) {
            let mut node = prepared();
            let copy = prepared();
            node.core.lanes().open_batch().raise_level(level);
            assert_eq!(node.content(), copy.content());
            let reply = node.run_line(example);
            let recorded = node.take_effects();
            let applied = copy.replay(&recorded);
            match node_wide(&name) {
                Some(record) => {
                    assert_eq!(applied, 0, "{example}");
                    copy.core.lanes().apply_node_wide(record);
                }
                None if flags.contains(Flags::WRITE) => {
                    assert!(applied > 0, "{example} changed nothing: {reply}")
                }
                None => assert_eq!(applied, 0, "{example} is a read"),
            }
            assert_eq!(node.content(), copy.content(), "{example}");
            assert_ne!(
                flags.contains(Flags::WRITE),
                node.content() == prepared().content(),
                "{example}: {reply}"
            );
        }
    }
}

#[test]
fn search_commands_change_no_key_and_only_their_writes_change_the_definitions() {
    let examples = [
        "ft.create books SCHEMA f TAG",
        "ft.alter books SCHEMA ADD g NUMERIC",
        "ft.aliasadd first books",
        "ft.aliasupdate second books",
        "ft.aliasdel first",
        "ft.aliaslist books",
        "ft.synupdate books group first second",
        "ft.syndump books",
        "ft.config GET *",
        "ft.explain books *",
        "ft.explaincli books *",
        "ft.hybrid books SEARCH * VSIM @f $vector",
        "ft.tagvals books f",
        "ft._list",
        "ft.info books",
        "ft.search books *",
        "ft.profile books SEARCH QUERY *",
        "ft.aggregate books *",
        "ft.cursor DEL books 1",
        "ft.dropindex books",
    ];
    assert_eq!(built_in_rows().filter(|row| row.spec.group == Group::Search).count(), examples.len());
    let mut node = prepared();
    node.within = Within::Exec;
    let definitions = |node: &TestNode| Vec::from_iter(node.core.engine.indexes.catalog().iter().cloned());
    for example in examples {
        let row =
            built_in_rows().find(|row| example.split(' ').next() == Some(row.spec.name)).expect(example);
        let before = definitions(&node);
        let reply = node.run_line(example);
        assert_eq!(definitions(&node) != before, row.spec.flags.contains(Flags::WRITE), "{example}: {reply}");
        assert!(node.take_effects().is_empty(), "{example}");
        assert_eq!(node.content(), prepared().content(), "{example}");
    }
}

#[test]
fn every_row_with_keys_is_flagged_write_or_readonly() {
    for row in table().all() {
        let says = row.spec.flags.intersects(Flags::WRITE.union(Flags::READONLY));
        let has_keys = row.spec.keys.any();
        let excused = ["exec", "watch"].contains(&row.spec.name) || row.spec.flags.contains(Flags::SCRIPT);
        assert!(says || !has_keys || excused, "{}", row.spec.full_name());
        let both = row.spec.flags.contains(Flags::WRITE) && row.spec.flags.contains(Flags::READONLY);
        assert!(!both, "{}", row.spec.full_name());
    }
}

#[test]
fn an_expired_key_is_deleted_by_an_effect_before_a_write_and_on_a_read() {
    for command in ["GET brief", "INCR brief", "APPEND brief x", "EXISTS brief", "RENAME brief brief"] {
        let mut node = prepared();
        let copy = prepared();
        node.now.0 += 2_000_000;
        node.run_line(command);
        let recorded = node.take_effects();
        assert!(copy.replay(&recorded) > 0, "primary-expires-keys: {command} logs the deletion");
        assert_eq!(node.content(), copy.content(), "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn commands_on_a_value_of_another_type_are_refused_and_change_nothing() {
    for row in built_in_rows() {
        let (name, flags) = (row.spec.full_name(), row.spec.flags);
        // These commands accept a key of any type, or overwrite it.
        let family = row.spec.group;
        let any = !row.spec.keys.any()
            || matches!(family, Group::Generic | Group::Server | Group::Scripting)
            || ["mset", "msetex", "msetnx", "mget", "set", "setnx", "setex", "psetex"].contains(&&*name);
        if any || !flags.intersects(Flags::WRITE.union(Flags::READONLY)) {
            continue;
        }
        let examples = EXAMPLES
            .iter()
            .chain(COLLECTIONS)
            .chain(crate::commands::types::stream::tests::EXAMPLES)
            .find(|(there, _)| *there == name);
        let example = examples.map(|(_, examples)| examples[0]).expect("every row has an example");
        let mut node = prepared();
        // Replace every key of the example with a value of a type that the command does not accept.
        let other = if matches!(family, Group::Hash) { "LPUSH" } else { "HSET" };
        for word in example.split_whitespace().skip(1) {
            if node.content().keys().any(|(_, key)| key == word.as_bytes()) || word.ends_with("nokey") {
                node.run_line(&format!("DEL {word}"));
                node.run_line(&if other == "LPUSH" {
                    format!("LPUSH {word} x")
                } else {
                    format!("HSET {word} f v")
                });
            }
        }
        node.take_effects();
        let before = node.content();
        let reply = node.run_line(example);
        let refused = reply.starts_with("-WRONGTYPE")
            || reply.starts_with("-ERR The specified keys must contain")
            || reply.starts_with("-ERR Key should be of string type");
        assert!(refused, "{example}: {reply}");
        assert_eq!((node.take_effects().len(), node.content()), (0, before), "{example}");
    }
}
