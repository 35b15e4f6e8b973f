//! Command table rows for the commands that work on keys of any type or on whole databases.

use super::{database, object, rename, scan, single};
use crate::commands::framework::table::{
    Arg, ArgKind, Categories, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec,
};
use crate::commands::framework::{help, work};

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::READS), KeySpec::at(2, KeyUse::REPLACES)]),
        since: "6.2.0",
        complexity: "O(n), n = elements of the value",
        summary: "Copies a key's value to another key",
        args: &[
            Arg::key("source"),
            Arg::key("destination"),
            Arg::integer("destination-db").with_token("DB").optional(),
            Arg::word("replace", "REPLACE").optional(),
        ],
        work: Some(work::all),
        run: Handler::Node(rename::copy),
        ..Spec::DEFAULT
    },
    Spec {
        name: "del",
        arity: -2,
        flags: Flags::WRITE,
        keys: Keys::of(&[KeySpec::from(1, KeyUse::REMOVES)]),
        complexity: "O(n), n = keys given",
        summary: "Deletes keys of any type",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        run: Handler::Node(single::del),
        ..Spec::DEFAULT
    },
    Spec {
        name: "exists",
        arity: -2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::from(1, KeyUse::INSPECTS)]),
        complexity: "O(n), n = keys given",
        summary: "Counts how many of the given keys exist",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        history: &[("3.0.3", "several keys")],
        run: Handler::Node(single::exists),
        ..Spec::DEFAULT
    },
    Spec {
        name: "keys",
        arity: 2,
        flags: Flags::READONLY.union(Flags::LONG).union(Flags::WHOLE_NODE),
        complexity: "O(n), n = keys in the database",
        categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
        summary: "Lists all keys that match a pattern; SCAN does so without blocking for long",
        args: &[Arg::new("pattern", ArgKind::Pattern)],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        run: Handler::Node(scan::keys),
        ..Spec::DEFAULT
    },
    Spec {
        name: "move",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        complexity: "O(n), n = elements of the value",
        summary: "Moves a key to the database with the given number",
        args: &[
            Arg::key("key"),
            Arg::integer("db"),
            Arg::word("replace", "REPLACE").since("9.2.0").optional(),
        ],
        history: &[("9.2.0", "REPLACE, as in Valkey")],
        work: Some(work::all),
        run: Handler::Node(rename::move_key),
        ..Spec::DEFAULT
    },
    Spec {
        name: "object",
        arity: -2,
        since: "2.2.3",
        complexity: "That of the subcommand",
        summary: "Inspects how a key's value is stored",
        subcommands: &[
            Spec {
                name: "encoding",
                container: "object",
                arity: 3,
                flags: Flags::READONLY,
                keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
                since: "2.2.3",
                summary: "Returns the encoding of a key's value",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
                run: Handler::Node(object::encoding),
                ..Spec::DEFAULT
            },
            Spec {
                name: "freq",
                container: "object",
                arity: 3,
                flags: Flags::READONLY,
                keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
                since: "4.0.0",
                summary: "Returns a key's access frequency counter; requires an LFU eviction policy",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
                run: Handler::Node(object::freq),
                ..Spec::DEFAULT
            },
            Spec {
                name: "help",
                container: "object",
                arity: 2,
                flags: Flags::LOADING.union(Flags::STALE),
                since: "6.2.0",
                summary: "Lists these subcommands",
                run: Handler::Data(help::show),
                ..Spec::DEFAULT
            },
            Spec {
                name: "idletime",
                container: "object",
                arity: 3,
                flags: Flags::READONLY,
                keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
                since: "2.2.3",
                summary: "Returns the number of seconds since a key was last accessed",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
                run: Handler::Node(object::idletime),
                ..Spec::DEFAULT
            },
            Spec {
                name: "refcount",
                container: "object",
                arity: 3,
                flags: Flags::READONLY,
                keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
                since: "2.2.3",
                summary: "Returns 1 for an existing key, because values are never shared",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
                run: Handler::Node(object::refcount),
                ..Spec::DEFAULT
            },
        ],
        ..Spec::DEFAULT
    },
    Spec {
        name: "randomkey",
        arity: 1,
        flags: Flags::READONLY.union(Flags::WHOLE_NODE),
        summary: "Returns a random key of the current database",
        tips: &["request_policy:all_shards", "nondeterministic_output"],
        run: Handler::Node(scan::randomkey),
        ..Spec::DEFAULT
    },
    Spec {
        name: "rename",
        arity: 3,
        flags: Flags::WRITE.union(Flags::LINKED),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::REPLACES)]),
        complexity: "O(n), n = elements of the value",
        summary: "Renames a key, overwriting any key that has the new name",
        args: &[Arg::key("key"), Arg::key("newkey")],
        work: Some(work::all),
        run: Handler::Node(rename::rename),
        ..Spec::DEFAULT
    },
    Spec {
        name: "renamenx",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST).union(Flags::LINKED),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::CREATES)]),
        complexity: "O(n), n = elements of the value",
        summary: "Renames a key unless the new name already exists",
        args: &[Arg::key("key"), Arg::key("newkey")],
        history: &[("3.2.0", "the same name twice is no error")],
        work: Some(work::all),
        run: Handler::Node(rename::renamenx),
        ..Spec::DEFAULT
    },
    Spec {
        name: "scan",
        arity: -2,
        flags: Flags::READONLY.union(Flags::WHOLE_NODE),
        since: "2.8.0",
        complexity: "O(1) a step, O(n) in all, n = keys in the database",
        summary: "Scans the keys of the database incrementally with a cursor",
        args: &[
            Arg::integer("cursor"),
            Arg::new("pattern", ArgKind::Pattern).with_token("MATCH").optional(),
            Arg::integer("count").with_token("COUNT").optional(),
            Arg::string("type").with_token("TYPE").since("6.0.0").optional(),
        ],
        tips: &["nondeterministic_output", "request_policy:special"],
        history: &[("6.0.0", "TYPE")],
        run: Handler::Node(scan::scan),
        ..Spec::DEFAULT
    },
    Spec {
        name: "touch",
        arity: -2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::from(1, KeyUse::INSPECTS)]),
        since: "3.2.1",
        complexity: "O(n), n = keys given",
        summary: "Marks keys as recently accessed and counts those that exist",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        run: Handler::Node(single::touch),
        ..Spec::DEFAULT
    },
    Spec {
        name: "type",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Returns the data type of a key",
        args: &[Arg::key("key")],
        run: Handler::Node(single::kind),
        ..Spec::DEFAULT
    },
    Spec {
        name: "unlink",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::from(1, KeyUse::REMOVES)]),
        since: "4.0.0",
        complexity: "O(n), n = keys given",
        summary: "Deletes keys; the memory of large values is freed in the background",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        run: Handler::Node(single::unlink),
        ..Spec::DEFAULT
    },
    Spec {
        name: "dbsize",
        arity: 1,
        flags: Flags::READONLY.union(Flags::FAST).union(Flags::WHOLE_NODE),
        group: Group::Server,
        categories: Some(Categories::KEYSPACE),
        summary: "Counts the keys in the current database",
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        run: Handler::Node(database::dbsize),
        ..Spec::DEFAULT
    },
    Spec {
        name: "flushall",
        arity: -1,
        flags: Flags::WRITE.union(Flags::WHOLE_NODE),
        group: Group::Server,
        complexity: "O(n), n = keys in all databases",
        categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
        summary: "Empties every database",
        args: &[Arg::one_of(
            "async",
            &[Arg::word("async", "ASYNC").since("4.0.0"), Arg::word("sync", "SYNC").since("6.2.0")],
        )
        .optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        history: &[("4.0.0", "ASYNC"), ("6.2.0", "SYNC")],
        run: Handler::Node(database::flushall),
        ..Spec::DEFAULT
    },
    Spec {
        name: "flushdb",
        arity: -1,
        flags: Flags::WRITE.union(Flags::LONG).union(Flags::WHOLE_NODE),
        group: Group::Server,
        complexity: "O(n), n = keys in the database",
        categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
        summary: "Empties the current database",
        args: &[Arg::one_of(
            "async",
            &[Arg::word("async", "ASYNC").since("4.0.0"), Arg::word("sync", "SYNC").since("6.2.0")],
        )
        .optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        history: &[("4.0.0", "ASYNC"), ("6.2.0", "SYNC")],
        run: Handler::Node(database::flushdb),
        ..Spec::DEFAULT
    },
    Spec {
        name: "swapdb",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST).union(Flags::LONG).union(Flags::WHOLE_NODE),
        group: Group::Server,
        since: "4.0.0",
        complexity: "O(n), n = keys in both databases",
        categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
        summary: "Swaps the contents of two databases for all clients",
        args: &[Arg::integer("index1"), Arg::integer("index2")],
        run: Handler::Node(database::swapdb),
        ..Spec::DEFAULT
    },
];
