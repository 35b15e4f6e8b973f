//! The rows of the `TS.*` commands.

mod add;
pub(crate) mod arguments;
pub(crate) mod definition;
mod delete;
mod info;
mod joined;
mod read;
mod read_blocking;
pub(crate) mod rules;
mod write_work;

use crate::samples::Direction;
use arguments::{
    AGGREGATION, CHUNK_SIZE, COUNT, DUPLICATE_POLICY, ENCODING, FILTER_BY_TS, FILTER_BY_VALUE, FROM, IGNORE,
    KEY, LABELS, LATEST, ON_DUPLICATE, RETENTION, TIMESTAMP, TO, VALUE,
};
use capstan_node_datatype::command::{Arg, Command, Flags, KeySpec, KeyUse, Keys};

pub(crate) const ROWS: &[Command] = &[
    CREATE,
    ALTER,
    ADD,
    MADD,
    INCRBY,
    DECRBY,
    DEL,
    CREATERULE,
    DELETERULE,
    GET,
    INFO,
    RANGE,
    REVRANGE,
    read_blocking::READ,
    joined::NRANGE,
    joined::NREVRANGE,
    crate::select::MGET,
    crate::select::MRANGE,
    crate::select::MREVRANGE,
    crate::select::QUERYINDEX,
    crate::select::QUERYLABELS,
];

const GROWS: Flags = Flags::WRITE.union(Flags::DENYOOM);
const LINKED_READ: Flags = Flags::READONLY.union(Flags::LINKED);
const RULE_KEYS: Keys = Keys::of(&[KeySpec::run(1, 2, 1, KeyUse::READS_AND_CHANGES)]);

const CREATE: Command = Command {
    name: "ts.create",
    arity: -2,
    flags: GROWS,
    keys: Keys::ADDS,
    summary: "Creates a time series",
    args: &[KEY, RETENTION, ENCODING, CHUNK_SIZE, DUPLICATE_POLICY, IGNORE, LABELS],
    examples: &["TS.CREATE <key>:new RETENTION 60000 ENCODING UNCOMPRESSED LABELS room hall"],
    run: definition::create,
    ..Command::DEFAULT
};

const ALTER: Command = Command {
    name: "ts.alter",
    arity: -2,
    flags: GROWS,
    keys: Keys::CHANGES,
    summary: "Changes the settings or the labels of a time series",
    args: &[KEY, RETENTION, CHUNK_SIZE, DUPLICATE_POLICY, IGNORE, LABELS],
    examples: &["TS.ALTER <key> RETENTION 1000000000<n> CHUNK_SIZE 128 LABELS room hall sensor <n>"],
    run: definition::alter,
    work: Some(write_work::alter),
    ..Command::DEFAULT
};

const ADD: Command = Command {
    name: "ts.add",
    arity: -4,
    flags: GROWS.union(Flags::LINKED),
    keys: Keys::CHANGES,
    complexity: "O(r), r = rules of the series",
    summary: "Adds a sample to a time series, which it creates if necessary",
    args: &[
        KEY,
        TIMESTAMP,
        VALUE,
        RETENTION,
        ENCODING,
        CHUNK_SIZE,
        DUPLICATE_POLICY,
        ON_DUPLICATE,
        IGNORE,
        LABELS,
    ],
    examples: &["TS.ADD <key> <n>500 21.5 ON_DUPLICATE LAST", "TS.ADD <key> 1000 0.25 ON_DUPLICATE SUM"],
    work: Some(write_work::add),
    run: add::add,
    ..Command::DEFAULT
};

const MADD: Command = Command {
    name: "ts.madd",
    arity: -4,
    flags: GROWS.union(Flags::LINKED),
    keys: Keys::of(&[KeySpec::run(1, -1, 3, KeyUse::CHANGES)]),
    complexity: "O(n*r), n = samples, r = rules of a series",
    summary: "Adds samples to existing time series",
    args: &[Arg::block("ktv", &[KEY, TIMESTAMP, VALUE]).multiple()],
    examples: &["TS.MADD <key> <n>250 1.5 <key>:other <n>250 -2"],
    total_work: Some(write_work::add_many),
    run: add::add_many,
    ..Command::DEFAULT
};

const INCRBY: Command = Command {
    name: "ts.incrby",
    arity: -3,
    keys: Keys::READS_AND_CHANGES,
    summary: "Adds a sample whose value is the newest value plus an amount",
    args: &[
        KEY,
        VALUE,
        TIMESTAMP.with_token("TIMESTAMP").optional(),
        RETENTION,
        ENCODING,
        CHUNK_SIZE,
        DUPLICATE_POLICY,
        IGNORE,
        LABELS,
    ],
    examples: &["TS.INCRBY <key> 2.5 TIMESTAMP 900000000"],
    work: Some(write_work::step),
    run: add::increment,
    ..ADD
};

const DECRBY: Command = Command {
    name: "ts.decrby",
    summary: "Adds a sample whose value is the newest value minus an amount",
    examples: &["TS.DECRBY <key> 1 TIMESTAMP 900000000"],
    run: add::decrement,
    ..INCRBY
};

const DEL: Command = Command {
    name: "ts.del",
    arity: 4,
    flags: Flags::WRITE.union(Flags::LINKED),
    keys: Keys::DROPS,
    since: "1.6.0",
    complexity: "O(n), n = samples removed",
    summary: "Removes the samples in a range of time",
    args: &[KEY, FROM, TO],
    examples: &["TS.DEL <key> 2000 5000"],
    work: Some(delete::work),
    run: delete::delete,
    ..Command::DEFAULT
};

const CREATERULE: Command = Command {
    name: "ts.createrule",
    arity: -6,
    flags: GROWS.union(Flags::LINKED),
    keys: RULE_KEYS,
    summary: "Creates a rule that aggregates the new samples of one time series into another",
    args: &[
        Arg::key("sourceKey"),
        Arg::key("destKey"),
        Arg::string("aggregator").with_token("AGGREGATION"),
        Arg::integer("bucketDuration"),
        Arg::integer("alignTimestamp").optional(),
    ],
    examples: &["TS.CREATERULE <key> <key>:other AGGREGATION avg 10000"],
    run: rules::create,
    ..Command::DEFAULT
};

const DELETERULE: Command = Command {
    name: "ts.deleterule",
    arity: 3,
    flags: Flags::WRITE.union(Flags::LINKED),
    keys: RULE_KEYS,
    summary: "Deletes a compaction rule",
    args: &[Arg::key("sourceKey"), Arg::key("destKey")],
    examples: &["TS.DELETERULE <key> <key>:other"],
    example_setup: CREATERULE.examples,
    run: rules::delete,
    ..Command::DEFAULT
};

const GET: Command = Command {
    name: "ts.get",
    arity: -2,
    flags: LINKED_READ,
    summary: "Returns the newest sample of a time series",
    args: &[KEY, LATEST],
    examples: &["TS.GET <key>", "TS.GET <key> LATEST"],
    run: read::get,
    ..Command::DEFAULT
};

const INFO: Command = Command {
    name: "ts.info",
    arity: -2,
    flags: LINKED_READ,
    summary: "Returns the settings, labels, rules and size of a time series",
    args: &[KEY, Arg::word("debug", "DEBUG").optional()],
    examples: &["TS.INFO <key>", "TS.INFO <key> DEBUG"],
    work: Some(info::work),
    run: info::info,
    ..Command::DEFAULT
};

const RANGE: Command = Command {
    name: "ts.range",
    arity: -4,
    flags: LINKED_READ,
    complexity: "O(log n + k), n = samples of the series, k = samples in the range",
    summary: "Returns or aggregates the samples in a range of time, oldest first",
    args: &[KEY, FROM, TO, LATEST, FILTER_BY_TS, FILTER_BY_VALUE, COUNT, AGGREGATION],
    examples: &["TS.RANGE <key> - +", "TS.RANGE <key> 0 9000 LATEST AGGREGATION min,twa 500 EMPTY"],
    work: Some(read::range_work),
    run: |ctx, args| read::range(ctx, args, Direction::Forward),
    ..Command::DEFAULT
};

const REVRANGE: Command = Command {
    name: "ts.revrange",
    since: "1.4.0",
    summary: "Returns or aggregates the samples in a range of time, newest first",
    examples: &["TS.REVRANGE <key> - + FILTER_BY_VALUE 0 100 COUNT 2 AGGREGATION avg 1000"],
    run: |ctx, args| read::range(ctx, args, Direction::Backward),
    ..RANGE
};
