//! Command table rows for the hash commands.

use super::{pick, read, write};
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::Hash, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "hdel",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        since: "2.0.0",
        complexity: "O(n), n = fields given",
        summary: "Removes fields from a hash",
        args: &[Arg::key("key"), Arg::string("field").multiple()],
        history: &[("2.4.0", "several fields")],
        run: Handler::Data(write::hdel),
        ..ROW
    },
    Spec {
        name: "hexists",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        since: "2.0.0",
        summary: "Checks whether a hash contains a field",
        args: &[Arg::key("key"), Arg::string("field")],
        run: Handler::Data(read::hexists),
        ..ROW
    },
    Spec {
        name: "hget",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "2.0.0",
        summary: "Reads one field of a hash",
        args: &[Arg::key("key"), Arg::string("field")],
        run: Handler::Data(read::hget),
        ..ROW
    },
    Spec {
        name: "hgetall",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.0.0",
        complexity: "O(n), n = fields of the hash",
        summary: "Reads all fields and values of a hash",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(read::hgetall),
        ..ROW
    },
    Spec {
        name: "hincrby",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        since: "2.0.0",
        summary: "Adds an integer to a hash field; a missing field counts as 0",
        args: &[Arg::key("key"), Arg::string("field"), Arg::integer("increment")],
        run: Handler::Data(write::hincrby),
        ..ROW
    },
    Spec {
        name: "hincrbyfloat",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        since: "2.6.0",
        summary: "Adds a floating-point number to a hash field; a missing field counts as 0",
        args: &[Arg::key("key"), Arg::string("field"), Arg::new("increment", ArgKind::Double)],
        run: Handler::Data(write::hincrbyfloat),
        ..ROW
    },
    Spec {
        name: "hkeys",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.0.0",
        complexity: "O(n), n = fields of the hash",
        summary: "Lists the field names of a hash",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(read::hkeys),
        ..ROW
    },
    Spec {
        name: "hlen",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        since: "2.0.0",
        summary: "Counts the fields of a hash",
        args: &[Arg::key("key")],
        run: Handler::Data(read::hlen),
        ..ROW
    },
    Spec {
        name: "hmget",
        arity: -3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "2.0.0",
        complexity: "O(n), n = fields given",
        summary: "Reads several fields of a hash",
        args: &[Arg::key("key"), Arg::string("field").multiple()],
        run: Handler::Data(read::hmget),
        ..ROW
    },
    Spec {
        name: "hmset",
        deprecated: Some(("4.0.0", "`HSET key field value ...`")),
        arity: -4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "2.0.0",
        complexity: "O(n), n = fields given",
        summary: "Older form of HSET; returns OK instead of a count",
        args: &[
            Arg::key("key"),
            Arg::block("field_value", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        run: Handler::Data(write::hmset),
        ..ROW
    },
    Spec {
        name: "hrandfield",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "6.2.0",
        complexity: "O(n), n = fields returned",
        summary: "Returns random fields of a hash",
        args: &[
            Arg::key("key"),
            Arg::block("options", &[Arg::integer("count"), Arg::word("withvalues", "WITHVALUES").optional()])
                .optional(),
        ],
        tips: &["nondeterministic_output"],
        work: Some(work::counted),
        run: Handler::Data(pick::hrandfield),
        ..ROW
    },
    Spec {
        name: "hscan",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.8.0",
        complexity: "O(1) a step, O(n) in all, n = fields of the hash",
        summary: "Scans the fields of a hash incrementally with a cursor",
        args: &[
            Arg::key("key"),
            Arg::integer("cursor"),
            Arg::new("pattern", ArgKind::Pattern).with_token("MATCH").optional(),
            Arg::integer("count").with_token("COUNT").optional(),
            Arg::word("novalues", "NOVALUES").since("7.4.0").optional(),
        ],
        tips: &["nondeterministic_output"],
        run: Handler::Data(pick::hscan),
        ..ROW
    },
    Spec {
        name: "hset",
        arity: -4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "2.0.0",
        complexity: "O(n), n = fields given",
        summary: "Writes fields of a hash",
        args: &[
            Arg::key("key"),
            Arg::block("field_value", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        history: &[("4.0.0", "several fields")],
        run: Handler::Data(write::hset),
        ..ROW
    },
    Spec {
        name: "hsetnx",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        since: "2.0.0",
        summary: "Writes a field of a hash unless the field already exists",
        args: &[Arg::key("key"), Arg::string("field"), Arg::string("value")],
        run: Handler::Data(write::hsetnx),
        ..ROW
    },
    Spec {
        name: "hstrlen",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        since: "3.2.0",
        summary: "Returns the length of a hash field's value in bytes",
        args: &[Arg::key("key"), Arg::string("field")],
        run: Handler::Data(read::hstrlen),
        ..ROW
    },
    Spec {
        name: "hvals",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.0.0",
        complexity: "O(n), n = fields of the hash",
        summary: "Lists the values of a hash without their fields",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(read::hvals),
        ..ROW
    },
];
