//! Compares COMMAND and COMMAND DOCS for each command that both servers have: numbers, flags, keys,
//! categories and arguments. Summaries, complexities and argument names are Capstan's own, and are not
//! compared.

use crate::pair::{Both, Pair, Protocol};
use capstan_jepsen::resp::{Decoder, Limits, Value};
use std::collections::BTreeMap;

/// Values keyed by command and attribute.
type Facts = BTreeMap<(String, &'static str), String>;

/// Intentional differences: the command, the attribute, Capstan's value, and the reason.
const DIFFERENCES: &[(&str, &str, &str, &str)] = &[
    ("blmove", "flags", "blocking denyoom write", IN_SCRIPTS),
    ("blpop", "flags", "blocking write", IN_SCRIPTS),
    ("brpop", "flags", "blocking write", IN_SCRIPTS),
    ("brpoplpush", "flags", "blocking denyoom write", IN_SCRIPTS),
    ("bzpopmax", "flags", "blocking fast write", IN_SCRIPTS),
    ("bzpopmin", "flags", "blocking fast write", IN_SCRIPTS),
    ("wait", "flags", "blocking", IN_SCRIPTS),
    ("wait", "categories", "@blocking @connection @slow", "Redis 8 says so"),
    ("command|getkeys", "arity", "-3", SHORTEST_LINE),
    ("command|getkeysandflags", "arity", "-3", SHORTEST_LINE),
    ("command|getkeys", "arguments", "string;string multiple optional", SINCE_7_2),
    ("command|getkeysandflags", "arguments", "string;string multiple optional", SINCE_7_2),
    ("bgsave", "arguments", BGSAVE, OF_VALKEY),
    ("client|kill", "arguments", KILL, OF_VALKEY),
    ("client|list", "arguments", LIST, OF_VALKEY),
    ("client|reply", "flags", "loading no_multi noscript stale", "Valkey refuses it inside MULTI"),
    ("cluster|replicate", "arity", "-3", OF_VALKEY),
    ("cluster|replicate", "arguments", REPLICATE, OF_VALKEY),
    ("cluster|setslot", "arguments", SETSLOT, OF_VALKEY),
    ("exec", "arity", "-1", OF_VALKEY_9_2),
    ("exec", "flags", "loading movablekeys noscript skip_slowlog stale", OF_VALKEY_9_2),
    ("exec", "keys", "RO access unknown() unknown()", OF_VALKEY_9_2),
    ("exec", "arguments", EXEC, OF_VALKEY_9_2),
    ("move", "arity", "-3", OF_VALKEY_9_2),
    ("move", "arguments", "key [0];integer;pure-token REPLACE since 9.2.0 optional", OF_VALKEY_9_2),
    ("shutdown", "arguments", SHUTDOWN, OF_VALKEY),
    ("zscan", "arguments", ZSCAN, OF_VALKEY),
    ("geosearch", "arguments", GEOSEARCH, POLYGONS),
    ("geosearchstore", "arguments", GEOSEARCHSTORE, POLYGONS),
    ("hscan", "arguments", HSCAN, SINCE_8),
    ("set", "arguments", SET, SINCE_8),
    ("pfcount", "keys", PFCOUNT, "it caches its count only where it may write, so it is a read"),
    ("migrate", "arguments", MIGRATE, "the empty string is shown as one types it"),
    ("psetex", "instead", "deprecated 2.6.12 SET", SINCE_7_2),
    ("psubscribe", "arguments", "pattern multiple", SINCE_7_2),
    ("quit", "instead", "deprecated 7.2.0 ", SINCE_7_2),
    ("setex", "instead", "deprecated 2.6.12 SET", SINCE_7_2),
    ("setnx", "instead", "deprecated 2.6.12 SET", SINCE_7_2),
    ("xadd", "arguments", XADD, SINCE_8),
    ("xread", "arguments", XREAD, SINCE_8),
    ("xreadgroup", "arguments", XREADGROUP, SINCE_8),
    ("xtrim", "arguments", XTRIM, SINCE_8),
    ("zinter", "arguments", ZUNION, SINCE_8),
    ("zunion", "arguments", ZUNION, SINCE_8),
    ("zinterstore", "arguments", ZUNIONSTORE, SINCE_8),
    ("zunionstore", "arguments", ZUNIONSTORE, SINCE_8),
    ("zrank", "arity", "-3", SINCE_7_2),
    ("zrank", "arguments", "key [0];string;pure-token WITHSCORE since 7.2.0 optional", SINCE_7_2),
    ("zrevrank", "arity", "-3", SINCE_7_2),
    ("zrevrank", "arguments", "key [0];string;pure-token WITHSCORE since 7.2.0 optional", SINCE_7_2),
];

const ZUNION: &str = "integer;key [0] multiple;integer WEIGHTS multiple optional;\
                      oneof AGGREGATE optional(pure-token SUM;pure-token MIN;pure-token MAX;\
                      pure-token COUNT since 8.8.0);pure-token WITHSCORES optional";
const ZUNIONSTORE: &str = "key [0];integer;key [1] multiple;integer WEIGHTS multiple optional;\
                           oneof AGGREGATE optional(pure-token SUM;pure-token MIN;pure-token MAX;\
                           pure-token COUNT since 8.8.0)";
const OF_VALKEY: &str = "the options of Valkey 9.1 are taken too";
const OF_VALKEY_9_2: &str = "the options of Valkey 9.2 are taken too";
const EXEC: &str = "oneof since 9.2.0 multiple optional(block IFEQ(key [0];string);block IFNE(key [0];string);\
                    key NX [0];key XX [0])";
const KILL: &str = "oneof(string;oneof multiple(block ID since 2.8.12 optional(integer multiple);\
                    oneof TYPE since 2.8.12 optional(pure-token NORMAL;pure-token MASTER since 3.2.0;\
                    pure-token PRIMARY since 8.0.0;pure-token SLAVE;pure-token REPLICA since 5.0.0;\
                    pure-token PUBSUB);string USER optional;string ADDR optional;\
                    string LADDR since 6.2.0 optional;oneof SKIPME optional(pure-token YES;\
                    pure-token NO);integer MAXAGE since 7.4.0 optional;\
                    oneof since 9.0.0 optional(string NAME;integer IDLE;string FLAGS;string LIB-NAME;\
                    string LIB-VER;integer DB;string CAPA;string IP;oneof NOT-TYPE(pure-token NORMAL;\
                    pure-token MASTER;pure-token PRIMARY since 8.0.0;pure-token REPLICA;\
                    pure-token PUBSUB);block NOT-ID(integer multiple);string NOT-USER;\
                    string NOT-ADDR;string NOT-LADDR;string NOT-NAME;string NOT-FLAGS;\
                    string NOT-LIB-NAME;string NOT-LIB-VER;integer NOT-DB;string NOT-CAPA;\
                    string NOT-IP)))";
const LIST: &str = "oneof TYPE since 5.0.0 optional(pure-token NORMAL;pure-token MASTER;\
                    pure-token PRIMARY since 8.0.0;pure-token REPLICA;pure-token PUBSUB);\
                    block ID since 6.2.0 optional(integer multiple);string USER since 8.1.0 optional;\
                    string ADDR since 8.1.0 optional;string LADDR since 8.1.0 optional;\
                    oneof SKIPME since 8.1.0 optional(pure-token YES;pure-token NO);\
                    integer MAXAGE since 8.1.0 optional;\
                    oneof since 9.0.0 multiple optional(string NAME;integer IDLE;string FLAGS;\
                    string LIB-NAME;string LIB-VER;integer DB;string CAPA;string IP;\
                    oneof NOT-TYPE(pure-token NORMAL;pure-token MASTER;\
                    pure-token PRIMARY since 8.0.0;pure-token REPLICA;pure-token PUBSUB);\
                    block NOT-ID(integer multiple);string NOT-USER;string NOT-ADDR;string NOT-LADDR;\
                    string NOT-NAME;string NOT-FLAGS;string NOT-LIB-NAME;string NOT-LIB-VER;\
                    integer NOT-DB;string NOT-CAPA;string NOT-IP)";
const BGSAVE: &str = "oneof optional(pure-token SCHEDULE since 3.2.2;pure-token CANCEL since 8.1.0)";
const REPLICATE: &str = "oneof(string;block since 9.0.0(pure-token NO;pure-token ONE))";
const SETSLOT: &str = "integer;oneof(string IMPORTING;string MIGRATING;string NODE;\
                       pure-token STABLE);integer TIMEOUT since 8.0.0 optional";
const SHUTDOWN: &str = "oneof optional(pure-token NOSAVE;pure-token SAVE);\
                        pure-token NOW since 7.0.0 optional;pure-token FORCE since 7.0.0 optional;\
                        pure-token SAFE since 9.0.0 optional;\
                        pure-token FAILOVER since 9.0.0 optional;\
                        pure-token ABORT since 7.0.0 optional";
const ZSCAN: &str = "key [0];integer;pattern MATCH optional;integer COUNT optional;\
                     pure-token NOSCORES since 8.0.0 optional";
const MIGRATE: &str = "string;integer;oneof(key [0];pure-token \"\");integer;integer;\
                       pure-token COPY since 3.0.0 optional;pure-token REPLACE since 3.0.0 optional;\
                       oneof optional(string AUTH since 4.0.7 optional;block AUTH2 since 6.0.0 optional(string;string));\
                       key KEYS since 3.0.6 [1] multiple optional";
const XADD: &str = "key [0];pure-token NOMKSTREAM since 6.2.0 optional;\
                    oneof since 8.2.0 optional(pure-token KEEPREF;pure-token DELREF;pure-token ACKED);\
                    oneof since 8.6.0 optional(string IDMPAUTO;block IDMP(string;string));\
                    block optional(oneof(pure-token MAXLEN;pure-token MINID since 6.2.0);\
                    oneof optional(pure-token =;pure-token ~);string;integer LIMIT since 6.2.0 optional);\
                    oneof(pure-token *;string);block multiple(string;string)";
const XREAD: &str = "integer COUNT optional;integer MAXCOUNT since 8.10.0 optional;\
                     integer MAXSIZE since 8.10.0 optional;integer BLOCK optional;\
                     block STREAMS(key [0] multiple;string multiple)";
const XREADGROUP: &str = "block GROUP(string;string);integer COUNT optional;\
                          integer MAXCOUNT since 8.10.0 optional;integer MAXSIZE since 8.10.0 optional;\
                          integer BLOCK optional;\
                          integer CLAIM since 8.4.0 optional;pure-token NOACK optional;\
                          block STREAMS(key [0] multiple;string multiple)";
const XTRIM: &str = "key [0];block(oneof(pure-token MAXLEN;pure-token MINID since 6.2.0);\
                     oneof optional(pure-token =;pure-token ~);string;integer LIMIT since 6.2.0 optional);\
                     oneof since 8.2.0 optional(pure-token KEEPREF;pure-token DELREF;pure-token ACKED)";
const HSCAN: &str = "key [0];integer;pattern MATCH optional;integer COUNT optional;\
                     pure-token NOVALUES since 7.4.0 optional";
const SINCE_8: &str = "the options of Redis 8 are taken too";
const GEOSEARCH: &str = "key [0];\
                         oneof(string FROMMEMBER;block FROMLONLAT(double;double));\
                         oneof(block(double BYRADIUS;oneof(pure-token M;pure-token KM;pure-token FT;pure-token MI));\
                         block(double BYBOX;double;oneof(pure-token M;pure-token KM;pure-token FT;pure-token MI));\
                         block since 9.0.0(integer BYPOLYGON;block multiple(double;double)));\
                         oneof optional(pure-token ASC;pure-token DESC);block optional(integer COUNT;pure-token ANY optional);\
                         pure-token WITHCOORD optional;pure-token WITHDIST optional;pure-token WITHHASH optional";
const GEOSEARCHSTORE: &str = "key [0];key [1];\
                              oneof(string FROMMEMBER;block FROMLONLAT(double;double));\
                              oneof(block(double BYRADIUS;oneof(pure-token M;pure-token KM;pure-token FT;pure-token MI));\
                              block(double BYBOX;double;oneof(pure-token M;pure-token KM;pure-token FT;pure-token MI));\
                              block since 9.0.0(integer BYPOLYGON;block multiple(double;double)));\
                              oneof optional(pure-token ASC;pure-token DESC);block optional(integer COUNT;pure-token ANY optional);\
                              pure-token STOREDIST optional";
const SET: &str = "key [0];string;oneof since 2.6.12 optional(pure-token NX;pure-token XX;string IFEQ since 8.4.0;\
                   string IFNE since 8.4.0;string IFDEQ since 8.4.0;string IFDNE since 8.4.0);\
                   pure-token GET since 6.2.0 optional;oneof optional(integer EX since 2.6.12;integer PX since 2.6.12;\
                   unix-time EXAT since 6.2.0;unix-time PXAT since 6.2.0;pure-token KEEPTTL since 6.0.0)";
const POLYGONS: &str = "Valkey's BYPOLYGON is taken too";
const PFCOUNT: &str = "RO access index(index=1) range(lastkey=-1 keystep=1 limit=0)";
const SHORTEST_LINE: &str = "7.2 takes a command without arguments too, to say that it has no keys";
const IN_SCRIPTS: &str = "7.2 lets scripts call it";
const SINCE_7_2: &str = "7.2 says so";

/// A flag that Capstan never shows, because a node never loads data in the background while it serves.
const NEVER_SHOWN: &str = "no_async_loading";

#[test]
#[ignore = "needs Redis"]
fn commands_are_described_with_the_facts_of_redis() {
    let pair = Pair::start(&[]);
    let mut both = pair.connect(Protocol::Resp3);
    let (mut redis, mut capstan) = (Facts::new(), Facts::new());
    let (theirs, ours) = ask(&mut both, &["COMMAND"]);
    theirs.items().expect("commands").iter().for_each(|entry| note_entry(entry, &mut redis));
    ours.items().expect("commands").iter().for_each(|entry| note_entry(entry, &mut capstan));
    let (theirs, ours) = ask(&mut both, &["COMMAND", "DOCS"]);
    note_docs(&theirs, &mut redis);
    note_docs(&ours, &mut capstan);

    let mut shared = 0;
    let mut differences = Vec::new();
    for (place, ours) in &capstan {
        let Some(theirs) = redis.get(place) else { continue };
        shared += 1;
        let (command, about) = (&*place.0, place.1);
        let is_meant = |d: &&(&str, &str, &str, &str)| (d.0, d.1, d.2) == (command, about, ours);
        if theirs != ours && !DIFFERENCES.iter().any(|d| is_meant(&d)) {
            differences.push(format!("{command}, {about}\n  redis:   {theirs}\n  capstan: {ours}"));
        }
    }
    assert!(shared > 1000, "only {shared} facts were compared");
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
#[ignore = "needs Redis"]
fn command_keys_and_their_flags_match_redis() {
    let pair = Pair::start(&[]);
    let mut both = pair.connect(Protocol::Resp3);
    for line in [
        "COPY a b",
        "RENAME a b",
        "MSET a 1 b 2",
        "SET a 1 EX 5",
        "SET a 1 GET",
        "BITFIELD a GET u8 0",
        "BITFIELD a GET u8 0 INCRBY u8 0 1",
        "BITOP AND to a b",
        "BLPOP a b 0",
        "ZUNIONSTORE to 2 a b",
        "SORT a BY b* STORE to",
        "GEORADIUS a 0 0 1 m STORE to",
        "GEORADIUSBYMEMBER a store 1 m STOREDIST to",
        "MEMORY USAGE a",
        "XREAD COUNT 1 STREAMS a b 0 0",
        "XREADGROUP GROUP STREAMS STREAMS NOACK STREAMS a >",
        "XGROUP CREATE a g 0",
        "MIGRATE host 1 a 0 5 COPY",
        "MIGRATE host 1  0 5 AUTH KEYS KEYS a b",
    ] {
        let words = ["COMMAND", "GETKEYSANDFLAGS"].into_iter().chain(line.split(' '));
        let (theirs, ours) = ask(&mut both, &words.collect::<Vec<_>>());
        let facts = |value: &Value| -> Vec<String> {
            let keys = value.items().unwrap_or_else(|| panic!("{line}: {value:?}"));
            keys.iter()
                .map(|key| key.items().expect("a key"))
                .map(|key| text(&key[0]) + &words_of(&key[1]))
                .collect()
        };
        assert_eq!(facts(&theirs), facts(&ours), "{line}");
    }
}

/// The reply of Redis, then ours.
fn ask(both: &mut Both, command: &[&str]) -> (Value, Value) {
    let replies = both.ask(command);
    let read = |bytes: &[u8]| {
        let mut decoder = Decoder::new(Limits::default());
        decoder.feed(bytes);
        decoder.decode().expect("a reply").expect("a whole reply")
    };
    (read(&replies.redis), read(&replies.capstan))
}

fn text(value: &Value) -> String {
    value.text().or_else(|| value.integer().map(|n| n.to_string())).unwrap_or_else(|| panic!("{value:?}"))
}

/// A set of words in order.
fn words_of(value: &Value) -> String {
    let mut words: Vec<String> = value.items().expect("words").iter().map(text).collect();
    words.retain(|word| word != NEVER_SHOWN);
    words.sort();
    words.join(" ")
}

fn get<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Map(pairs) = map else { panic!("{map:?} is no map") };
    pairs.iter().find(|(key, _)| text(key) == name).map(|(_, value)| value)
}

/// One entry of COMMAND, and those of its subcommands.
fn note_entry(entry: &Value, facts: &mut Facts) {
    let entry = entry.items().expect("an entry");
    let name = text(&entry[0]);
    let run = entry[3..6].iter().map(text).collect::<Vec<_>>().join(" ");
    let keys = entry[8].items().expect("key specifications").iter().map(keys);
    let about = [
        ("arity", text(&entry[1])),
        ("flags", words_of(&entry[2])),
        ("first key, last key, step", run),
        ("categories", words_of(&entry[6])),
        ("keys", keys.collect::<Vec<_>>().join("; ")),
    ];
    facts.extend(about.map(|(about, fact)| ((name.clone(), about), fact)));
    entry[9].items().expect("subcommands").iter().for_each(|entry| note_entry(entry, facts));
}

/// A key specification in one line.
fn keys(spec: &Value) -> String {
    let part = |name| {
        let part = get(spec, name).expect("a part");
        let Some(Value::Map(numbers)) = get(part, "spec") else { panic!("{part:?}") };
        let numbers: Vec<String> =
            numbers.iter().map(|(name, n)| format!("{}={}", text(name), text(n))).collect();
        format!("{}({})", text(get(part, "type").expect("a type")), numbers.join(" "))
    };
    format!("{} {} {}", words_of(get(spec, "flags").expect("flags")), part("begin_search"), part("find_keys"))
}

/// The map of COMMAND DOCS, or of a container's subcommands in it.
fn note_docs(docs: &Value, facts: &mut Facts) {
    let Value::Map(docs) = docs else { panic!("{docs:?} is no map") };
    for (name, doc) in docs {
        let name = text(name);
        for about in ["since", "group"] {
            facts.insert((name.clone(), about), text(get(doc, about).expect(about)));
        }
        facts.insert((name.clone(), "instead"), instead(doc));
        facts.insert((name, "arguments"), get(doc, "arguments").map(arguments).unwrap_or_default());
        if let Some(subcommands) = get(doc, "subcommands") {
            note_docs(subcommands, facts);
        }
    }
}

/// Whether the command is for servers, or to be replaced: since when, and by which other command.
fn instead(doc: &Value) -> String {
    let flags = get(doc, "doc_flags").map(words_of).unwrap_or_default();
    let since = get(doc, "deprecated_since").map(text).unwrap_or_default();
    let by = get(doc, "replaced_by").map(text).unwrap_or_default();
    let by = by.split('`').nth(1).map(|line| line.split(' ').take_while(|word| word.to_uppercase() == *word));
    format!("{flags} {since} {}", by.into_iter().flatten().next().unwrap_or_default())
}

/// Kinds, tokens and flags of arguments, without their names.
fn arguments(args: &Value) -> String {
    let one = |arg: &Value| {
        let mut line = text(get(arg, "type").expect("a type"));
        let mut add = |before: &str, name: &str, after: &str| {
            if let Some(value) = get(arg, name) {
                line += &format!(" {before}{}{after}", text(value));
            }
        };
        add("", "token", "");
        add("since ", "since", "");
        add("[", "key_spec_index", "]");
        let flags = get(arg, "flags").map(words_of).map(|flags| format!(" {flags}"));
        let parts = get(arg, "arguments").map(|parts| format!("({})", arguments(parts)));
        line + &flags.unwrap_or_default() + &parts.unwrap_or_default()
    };
    args.items().expect("arguments").iter().map(one).collect::<Vec<_>>().join(";")
}
