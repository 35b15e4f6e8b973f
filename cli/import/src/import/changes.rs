//! Determines which keys a command of a replication stream may have changed.
//!
//! Reporting too many keys is harmless, since each is then read from the source. So for the rarer commands,
//! every argument counts as a key. Delivery counts of pending stream entries can change without a replicated
//! command; `pending.rs` handles them.

use super::series::Touch;
use crate::resp::number;
use capstan_node_resp::args::Args;
use capstan_node_resp::key::Span;
use capstan_node_resp::numbers::text::parse_float;
use capstan_node_store::registered::TYPES;
use capstan_proto::slot::SLOTS;
use std::ops::RangeInclusive;

/// No keyword or count among a command's arguments is this long.
const KEYWORD_BYTES_MAX: usize = 32;

/// What a command in the source's replication stream may have changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change<'a> {
    /// These keys, each with its database.
    Keys(Vec<(u8, &'a [u8])>),
    /// The old and the new name of a key, each with its database.
    Renamed(Vec<(u8, &'a [u8])>),
    /// One key, changed by a command that can be replayed at the target: it has the same result on any server
    /// with the same value.
    Replayable(&'a [u8]),
    /// Samples of these time series, and of their destinations.
    Samples(Vec<(&'a [u8], Touch)>),
    /// The expiry time of this key.
    Expiry(&'a [u8]),
    /// A compaction rule with this destination was created.
    NewRule(&'a [u8]),
    /// Later commands apply to this database. `None` if its number is above 255.
    Select(Option<u8>),
    /// Keys were deleted without being named.
    Flush,
    /// Any key of these slots.
    Slots(Vec<RangeInclusive<u16>>),
    Functions,
    /// Search indexes, their aliases or their synonyms.
    Indexes,
    /// The command is not one of Redis or Valkey, or is a script without keys (`unknown.rs`).
    Unknown,
    Nothing,
}

/// Returns the change made by a command that was executed in database `db`.
pub(super) fn of<'a>(words: &[&'a [u8]], db: u8) -> Change<'a> {
    let Some((name, args)) = words.split_first() else { return Change::Nothing };
    let keys = |skip: usize, step: usize, count: usize| {
        Change::Keys(args.iter().skip(skip).step_by(step).take(count).map(|key| (db, *key)).collect())
    };
    let is = |at: usize, word: &str| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let replayable = |at: usize| args.get(at).map_or(Change::Nothing, |key| Change::Replayable(key));
    let has = |word: &str| (1..args.len()).any(|at| is(at, word));
    let name = name.to_ascii_uppercase();
    if let Some(samples) = Touch::of(&name, args) {
        return Change::Samples(samples);
    }
    match &name[..] {
        // Copying the destination brings the rule up to date. Copying the rule's source would lose the state of its
        // other rules.
        b"TS.CREATERULE" => args.get(1).map_or(Change::Nothing, |key| Change::NewRule(key)),
        b"TS.DELETERULE" => keys(1, 1, 1),
        // With ACKED, Redis may stop at a chunk that has pending entries. And it replicates `MINID ~ ID` as `MINID =` with
        // another id, which with DELREF does not trim the same entries.
        b"XADD" | b"XTRIM" if has("ACKED") || has("MINID") && has("=") && has("DELREF") => keys(0, 1, 1),
        b"APPEND" | b"SETRANGE" | b"SETBIT" | b"BITFIELD" | b"HSET" | b"HMSET" | b"HSETNX" | b"HDEL"
        | b"HINCRBY" | b"LPUSH" | b"RPUSH" | b"LPUSHX" | b"RPUSHX" | b"LPOP" | b"RPOP" | b"LSET"
        | b"LREM" | b"LTRIM" | b"LINSERT" | b"SADD" | b"SREM" | b"ZADD" | b"ZINCRBY" | b"ZREM"
        | b"ZPOPMIN" | b"ZPOPMAX" | b"ZREMRANGEBYRANK" | b"ZREMRANGEBYSCORE" | b"XADD" | b"XDEL"
        | b"XTRIM" | b"XACK" | b"XCLAIM" => replayable(0),
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"PERSIST" => {
            args.first().map_or(Change::Nothing, |key| Change::Expiry(key))
        }
        b"XGROUP" => replayable(1),
        // The other writes of modules are not replayed. A top-k draws random numbers, Redis compresses a t-digest
        // on reads, CF.INSERT reports a full filter as -1, and JSON's paths and numbers differ between servers.
        b"BF.ADD" | b"BF.MADD" | b"BF.INSERT" | b"CF.ADD" | b"CF.ADDNX" | b"CF.DEL" | b"CMS.INCRBY"
        | b"VADD" | b"VREM" | b"VSETATTR" => replayable(0),
        // Releases differ on a score of 0, and on whether FT.SUGDEL deletes the key with its last suggestion.
        b"FT.SUGADD" if has_exact_suggestion(args) && !has_zero_score(args) => replayable(0),
        b"FT.SUGADD" | b"FT.SUGDEL" => keys(0, 1, 1),
        // Capstan replicates scripts that have one key. Redis 6 can be set to replicate any script.
        b"EVAL" if is(1, "1") => keys(2, 1, 1),
        b"EVAL" | b"EVALSHA" if !is(1, "0") => keys(2, 1, usize::MAX),
        b"SET" | b"SETNX" | b"SETEX" | b"PSETEX" | b"GETSET" | b"INCR" | b"DECR" | b"INCRBY" | b"DECRBY"
        | b"RESTORE" | b"RESTORE-ASKING" | b"PFADD" | b"GEOADD" | b"HSETEX" | b"HPEXPIREAT" | b"HPERSIST"
        | b"XSETID" | b"ZREMRANGEBYLEX" => keys(0, 1, 1),
        b"SADDEX" | b"SEXPIRE" | b"SPEXPIRE" | b"SEXPIREAT" | b"SPEXPIREAT" | b"SPERSIST" | b"BITCONVERT"
        | b"PHSET" | b"PHMSET" | b"PHDEL" | b"PHPATHDEL" => keys(0, 1, 1),
        b"BITROAROP" | b"BLESS" | b"HIMPORT" => keys(1, 1, 1),
        b"MSET" | b"MSETNX" => keys(0, 2, usize::MAX),
        b"RENAME" | b"RENAMENX" => Change::Renamed(args.iter().take(2).map(|key| (db, *key)).collect()),
        b"SMOVE" | b"LMOVE" | b"RPOPLPUSH" | b"LMOVEM" | b"BLMOVEM" | b"ZMOVE" | b"BZMOVE"
        | b"ZMOVEMEMBER" => keys(0, 1, 2),
        b"MOVE" => {
            let dbs = [Some(db), args.get(1).and_then(|text| number(text))];
            Change::Renamed(dbs.into_iter().filter_map(|db| db.zip(args.first().copied())).collect())
        }
        b"COPY" => {
            let named = (2..args.len()).rfind(|at| is(*at, "DB"));
            let to = named.map_or(Some(db), |at| number(args.get(at + 1)?));
            Change::Keys(to.zip(args.get(1).copied()).into_iter().collect())
        }
        b"SELECT" => Change::Select(args.first().and_then(|text| number(text))),
        b"FLUSHALL" | b"FLUSHDB" => Change::Flush,
        b"SWAPDB" => Change::Slots(vec![RangeInclusive::new(0, SLOTS - 1)]),
        // TRIMSLOTS deletes the keys of slots that an atomic slot migration has moved away from this primary.
        b"TRIMSLOTS" => slots(args.get(2..).unwrap_or_default()),
        b"SFLUSH" => slots(args),
        b"CLUSTER" if is(0, "FLUSHSLOT") => slots(&[args.get(1).copied().unwrap_or_default(); 2]),
        b"FUNCTION" => Change::Functions,
        b"PING" | b"MULTI" | b"EXEC" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" | b"CLUSTER" => {
            Change::Nothing
        }
        b"BITOP" | b"BLMOVE" | b"BLMPOP" | b"BLPOP" | b"BRPOP" | b"BRPOPLPUSH" | b"BZMPOP" | b"BZPOPMAX"
        | b"BZPOPMIN" | b"DEL" | b"DELEX" | b"DELIFEQ" | b"GEORADIUS" | b"GEORADIUSBYMEMBER"
        | b"GEOSEARCHSTORE" | b"GETDEL" | b"GETEX" | b"HEXPIRE" | b"HEXPIREAT" | b"HGETDEL" | b"HGETEX"
        | b"HINCRBYFLOAT" | b"HPEXPIRE" | b"INCRBYFLOAT" | b"INCREX" | b"LMPOP" | b"MSETEX" | b"PFCOUNT"
        | b"PFDEBUG" | b"PFMERGE" | b"SDIFFSTORE" | b"SINTERSTORE" | b"SORT" | b"SPOP" | b"SUNIONSTORE"
        | b"UNLINK" | b"XACKDEL" | b"XAUTOCLAIM" | b"XCFGSET" | b"XDELEX" | b"XIDMPRECORD" | b"XNACK"
        | b"XREADGROUP" | b"ZDIFFSTORE" | b"ZINTERSTORE" | b"ZMPOP" | b"ZRANGESTORE" | b"ZUNIONSTORE" => {
            keys(0, 1, usize::MAX)
        }
        [b'F', b'T', b'.', name @ ..] | [b'_', b'F', b'T', b'.', name @ ..] => of_search(name),
        _ => match registered_keys(words) {
            keys if keys.is_empty() => Change::Unknown,
            keys => Change::Keys(keys.into_iter().map(|key| (db, key)).collect()),
        },
    }
}

/// Returns whether Redis stores the suggestion in `args` unchanged. It alters invalid UTF-8, and cuts each character to 16 bits.
fn has_exact_suggestion(args: &[&[u8]]) -> bool {
    args.get(1)
        .and_then(|text| str::from_utf8(text).ok())
        .is_some_and(|text| text.chars().all(|letter| letter.len_utf16() == 1))
}

fn has_zero_score(args: &[&[u8]]) -> bool {
    args.get(2).and_then(|text| parse_float(text)).is_none_or(|score| score as f32 == 0.0)
}

/// Returns the change made by the command `FT.<name>`, which Redis 8.8 prefixes with `_`. The keys that DD
/// deletes arrive as DEL.
fn of_search(name: &[u8]) -> Change<'static> {
    match name {
        b"CREATE" | b"_CREATEIFNX" | b"ALTER" | b"_ALTERIFNX" | b"_RESTOREIFNX" | b"SYNUPDATE" => {
            Change::Indexes
        }
        b"DROPINDEX" | b"_DROPINDEXIFX" | b"DROP" | b"_DROPIFX" => Change::Indexes,
        b"ALIASADD" | b"_ALIASADDIFNX" | b"ALIASUPDATE" | b"ALIASDEL" | b"_ALIASDELIFX" => Change::Indexes,
        // A cluster of Valkey replicates every change of an index in this form.
        b"INTERNAL_UPDATE" => Change::Indexes,
        // Neither settings nor the dictionaries of FT.SPELLCHECK are copied.
        b"CONFIG" | b"DICTADD" | b"DICTDEL" => Change::Nothing,
        _ => Change::Unknown,
    }
}

/// Returns the keys of a command of a registered data type, and none for any other command.
fn registered_keys<'a>(words: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut commands = TYPES.iter().flat_map(|data_type| data_type.commands);
    let Some(command) = commands.find(|command| command.name.as_bytes().eq_ignore_ascii_case(words[0]))
    else {
        return Vec::new();
    };
    let (mut bytes, mut spans, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for word in words {
        // A key specification reads only counts and keywords, so a long argument need not be copied.
        let start = &word[..word.len().min(KEYWORD_BYTES_MAX)];
        spans.push(Span { at: bytes.len() as u32, len: start.len() as u32 });
        bytes.extend_from_slice(start);
    }
    command.keys.find(Args::new(&bytes, &spans, &[]), &mut positions);
    positions.into_iter().filter_map(|at| words.get(at as usize).copied()).collect()
}

/// Parses pairs of a first and a last slot.
fn slots(args: &[&[u8]]) -> Change<'static> {
    let pairs = args.as_chunks::<2>().0.iter();
    Change::Slots(pairs.filter_map(|[first, last]| Some(number(first)?..=number(last)?)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(line: &str) -> Change<'_> {
        of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), 1)
    }

    #[test]
    fn every_key_that_a_command_may_change_is_named() {
        for (line, keys) in [
            ("set a b", &[(1, "a")][..]),
            ("MSET a 1 b 2", &[(1, "a"), (1, "b")]),
            ("LMOVE a b LEFT RIGHT", &[(1, "a"), (1, "b")]),
            ("LMOVEM a b LEFT RIGHT EXACTLY 2 OBO", &[(1, "a"), (1, "b")]),
            ("ZMOVEMEMBER a b m", &[(1, "a"), (1, "b")]),
            ("BITCONVERT a", &[(1, "a")]),
            ("BITROAROP AND a b c", &[(1, "a")]),
            ("BLESS SET a NO-EVICT", &[(1, "a")]),
            ("SPEXPIREAT a 5 MEMBERS 1 m", &[(1, "a")]),
            ("SADDEX a PXAT 5 MEMBERS 1 m", &[(1, "a")]),
            ("PHSET a path FIELDS 1 f v", &[(1, "a")]),
            ("COPY a db", &[(1, "db")]),
            ("COPY a b REPLACE db 4", &[(4, "b")]),
            ("SORT a STORE b", &[(1, "a"), (1, "STORE"), (1, "b")]),
            ("RESTORE a 0 ", &[(1, "a")]),
            ("ARMSET a 0 x 1 y", &[(1, "a")]),
            ("JSON.SET a $.b 1", &[(1, "a")]),
            ("json.mset a $ 1 b $ 2", &[(1, "a"), (1, "b")]),
            ("TS.DELETERULE a b", &[(1, "b")]),
            ("TS.ALTER a RETENTION 5", &[(1, "a")]),
            ("TOPK.ADD a x", &[(1, "a")]),
            ("TDIGEST.ADD a 1", &[(1, "a")]),
            ("XTRIM s MINID = 1-0 ACKED", &[(1, "s")]),
            ("XTRIM s MAXLEN = 5 ACKED", &[(1, "s")]),
            ("XADD s ACKED MAXLEN = 5 9-0 f v", &[(1, "s")]),
            ("FT.SUGDEL key a", &[(1, "key")]),
            ("FT.SUGADD key a 0.0", &[(1, "key")]),
            ("XADD s DELREF MINID = 1-0 9-0 f v", &[(1, "s")]),
        ] {
            let keys = keys.iter().map(|(db, key)| (*db, key.as_bytes())).collect();
            assert_eq!(change(line), Change::Keys(keys), "{line}");
        }
        assert_eq!(change("MOVE"), Change::Renamed(Vec::new()));
        assert_eq!(change("RENAME a b"), Change::Renamed(vec![(1, &b"a"[..]), (1, b"b")]));
        for line in ["MOVE a 3", "MOVE a 3 REPLACE"] {
            assert_eq!(change(line), Change::Renamed(vec![(1, &b"a"[..]), (3, b"a")]));
        }
        assert_eq!(change("XGROUP CREATE s g 0"), Change::Replayable(b"s"));
        assert_eq!(change("XTRIM s MAXLEN = 5 DELREF"), Change::Replayable(b"s"));
        assert_eq!(change("TRIMSLOTS RANGES 2 0 1 7 9"), Change::Slots(vec![0..=1, 7..=9]));
        assert_eq!(change("CLUSTER FLUSHSLOT 5 ASYNC"), Change::Slots(vec![RangeInclusive::new(5, 5)]));
        assert_eq!([change("wipe"), change("EVAL script 0 a")], [Change::Unknown, Change::Unknown]);
        assert_eq!(change("FT.SUGADD key a 1"), Change::Replayable(b"key"));
        assert_eq!(change("FT.SUGADD key 😀 1"), Change::Keys(vec![(1, &b"key"[..])]));
        assert_eq!(change("SELECT 256"), Change::Select(None));
        assert_eq!(
            [change("bf.madd f a b"), change("GRAPH.QUERY g q")],
            [Change::Replayable(b"f"), Change::Unknown]
        );
    }

    #[test]
    fn search_commands_of_redis_and_valkey_are_known() {
        for line in [
            "FT._DROPINDEXIFX i _FORCEKEEPDOCS",
            "_FT._ALIASADDIFNX a i",
            "FT.SYNUPDATE i g a b",
            "FT.DROPINDEX i",
            "FT.INTERNAL_UPDATE i entry header",
        ] {
            assert_eq!(change(line), Change::Indexes, "{line}");
        }
        for line in ["FT.DICTADD d a", "_FT.DICTDEL d a", "FT.CONFIG SET TIMEOUT 1"] {
            assert_eq!(change(line), Change::Nothing, "{line}");
        }
        assert_eq!(change("FT.NEW i"), Change::Unknown);
    }

    #[test]
    fn every_write_of_a_registered_type_names_a_key() {
        let writes = TYPES
            .iter()
            .flat_map(|data_type| data_type.commands)
            .filter(|command| command.keys.specs().iter().any(|spec| spec.usage.writes()));
        for example in writes.flat_map(|command| command.examples) {
            let line = example.replace("<n>", "1");
            let named = match change(&line) {
                Change::Replayable(key) | Change::NewRule(key) => vec![(1, key)],
                Change::Samples(samples) => samples.into_iter().map(|(key, _)| (1, key)).collect(),
                Change::Keys(keys) => keys,
                other => panic!("{line}: {other:?}"),
            };
            assert!(named.iter().any(|(_, key)| key.windows(4).any(|part| part == b"<key")), "{line}");
        }
    }
}
