//! Command table rows for the string commands.

use super::compare::Comparison;
use super::conditional_rows::{IFDEQ, IFDNE, IFEQ, IFNE};
use super::{counter, longest, range, read, write};
use crate::commands::Args;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::String, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "append",
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        since: "2.0.0",
        complexity: "O(n), n = bytes added",
        summary: "Adds text to the end of a string",
        args: &[Arg::key("key"), Arg::string("value")],
        work: Some(work::appended),
        run: Handler::Data(range::append),
        ..ROW
    },
    Spec {
        name: "decr",
        arity: 2,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        summary: "Subtracts one from an integer; a missing key counts as 0",
        args: &[Arg::key("key")],
        run: Handler::Data(counter::decr),
        ..ROW
    },
    Spec {
        name: "decrby",
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        summary: "Subtracts a given amount from an integer; a missing key counts as 0",
        args: &[Arg::key("key"), Arg::integer("decrement")],
        run: Handler::Data(counter::decrby),
        ..ROW
    },
    Spec {
        name: "get",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        summary: "Reads a string",
        args: &[Arg::key("key")],
        run: Handler::Data(read::get),
        ..ROW
    },
    Spec {
        name: "getdel",
        arity: 2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::TAKES,
        since: "6.2.0",
        summary: "Reads a string and deletes it",
        args: &[Arg::key("key")],
        run: Handler::Data(write::getdel),
        ..ROW
    },
    Spec {
        name: "getex",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        since: "6.2.0",
        summary: "Reads a string and changes when it expires",
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").with_token("EX"),
                    Arg::integer("milliseconds").with_token("PX"),
                    Arg::new("unix-time-seconds", ArgKind::UnixTime).with_token("EXAT"),
                    Arg::new("unix-time-milliseconds", ArgKind::UnixTime).with_token("PXAT"),
                    Arg::word("persist", "PERSIST"),
                ],
            )
            .optional(),
        ],
        run: Handler::Data(write::getex),
        ..ROW
    },
    Spec {
        name: "getrange",
        arity: 4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.4.0",
        complexity: "O(n), n = bytes returned",
        summary: "Reads the bytes between two offsets; -1 is the last",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
        run: Handler::Data(read::getrange),
        ..ROW
    },
    Spec {
        name: "getset",
        deprecated: Some(("6.2.0", "`SET key value GET`")),
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        summary: "Older form of SET with GET",
        args: &[Arg::key("key"), Arg::string("value")],
        run: Handler::Data(write::getset),
        ..ROW
    },
    Spec {
        name: "incr",
        arity: 2,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        summary: "Adds one to an integer; a missing key counts as 0",
        args: &[Arg::key("key")],
        run: Handler::Data(counter::incr),
        ..ROW
    },
    Spec {
        name: "incrby",
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        summary: "Adds a given amount to an integer; a missing key counts as 0",
        args: &[Arg::key("key"), Arg::integer("increment")],
        run: Handler::Data(counter::incrby),
        ..ROW
    },
    Spec {
        name: "incrbyfloat",
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        since: "2.6.0",
        summary: "Adds a floating-point amount to a number; a missing key counts as 0",
        args: &[Arg::key("key"), Arg::new("increment", ArgKind::Double)],
        run: Handler::Data(counter::incrbyfloat),
        ..ROW
    },
    Spec {
        name: "lcs",
        arity: -3,
        flags: Flags::READONLY.union(Flags::LONG),
        keys: Keys::of(&[KeySpec::run(1, 2, 1, KeyUse::READS)]),
        since: "7.0.0",
        complexity: "O(n*m), n and m = bytes of the two strings",
        summary: "Computes the longest common subsequence of two strings",
        args: &[
            Arg::key("key1"),
            Arg::key("key2"),
            Arg::word("len", "LEN").optional(),
            Arg::word("idx", "IDX").optional(),
            Arg::integer("len").with_token("MINMATCHLEN").optional(),
            Arg::word("withmatchlen", "WITHMATCHLEN").optional(),
        ],
        run: Handler::Data(longest::lcs),
        ..ROW
    },
    Spec {
        name: "mget",
        arity: -2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::from(1, KeyUse::READS)]),
        complexity: "O(n), n = keys given",
        summary: "Reads several strings at once",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard"],
        work: Some(work::all),
        run: Handler::Data(read::mget),
        ..ROW
    },
    Spec {
        name: "mset",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::run(1, -1, 2, KeyUse::REPLACES)]),
        since: "1.0.1",
        complexity: "O(n), n = keys given",
        summary: "Writes several strings at once",
        args: &[Arg::block("key_value", &[Arg::key("key"), Arg::string("value")]).multiple()],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        run: Handler::Data(write::mset),
        ..ROW
    },
    Spec {
        name: "msetnx",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::run(1, -1, 2, KeyUse::CREATES)]),
        since: "1.0.1",
        complexity: "O(n), n = keys given",
        summary: "Writes several strings, or none if any of the keys exists",
        args: &[Arg::block("key_value", &[Arg::key("key"), Arg::string("value")]).multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_min"],
        run: Handler::Data(write::msetnx),
        ..ROW
    },
    Spec {
        name: "psetex",
        deprecated: Some(("2.6.12", "`SET key value PX milliseconds`")),
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::REPLACES,
        since: "2.6.0",
        summary: "Older form of SET with PX",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), Arg::string("value")],
        run: Handler::Data(write::psetex),
        ..ROW
    },
    Spec {
        name: "set",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::READS_AND_CHANGES).exactly(use_by_set)]),
        summary: "Writes a string, replacing a value of any type, with optional conditions",
        args: &[
            Arg::key("key"),
            Arg::string("value"),
            Arg::one_of(
                "condition",
                &[
                    Arg::word("nx", "NX"),
                    Arg::word("xx", "XX"),
                    IFEQ.since("8.4.0"),
                    IFNE.since("8.4.0"),
                    IFDEQ.since("8.4.0"),
                    IFDNE.since("8.4.0"),
                ],
            )
            .since("2.6.12")
            .optional(),
            Arg::word("get", "GET").since("6.2.0").optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").with_token("EX").since("2.6.12"),
                    Arg::integer("milliseconds").with_token("PX").since("2.6.12"),
                    Arg::new("unix-time-seconds", ArgKind::UnixTime).with_token("EXAT").since("6.2.0"),
                    Arg::new("unix-time-milliseconds", ArgKind::UnixTime).with_token("PXAT").since("6.2.0"),
                    Arg::word("keepttl", "KEEPTTL").since("6.0.0"),
                ],
            )
            .optional(),
        ],
        history: &[
            ("2.6.12", "EX, PX, NX and XX"),
            ("6.0.0", "KEEPTTL"),
            ("6.2.0", "GET, EXAT and PXAT"),
            ("7.0.0", "NX together with GET"),
        ],
        run: Handler::Data(write::set),
        ..ROW
    },
    Spec {
        name: "setex",
        deprecated: Some(("2.6.12", "`SET key value EX seconds`")),
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::REPLACES,
        since: "2.0.0",
        summary: "Older form of SET with EX",
        args: &[Arg::key("key"), Arg::integer("seconds"), Arg::string("value")],
        run: Handler::Data(write::setex),
        ..ROW
    },
    Spec {
        name: "setnx",
        deprecated: Some(("2.6.12", "`SET key value NX`")),
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CREATES,
        summary: "Older form of SET with NX",
        args: &[Arg::key("key"), Arg::string("value")],
        run: Handler::Data(write::setnx),
        ..ROW
    },
    Spec {
        name: "setrange",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        since: "2.2.0",
        complexity: "O(n), n = bytes given",
        summary: "Overwrites a string starting at an offset, padding with zero bytes if needed",
        args: &[Arg::key("key"), Arg::integer("offset"), Arg::string("value")],
        work: Some(work::from_byte),
        run: Handler::Data(range::setrange),
        ..ROW
    },
    Spec {
        name: "strlen",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        since: "2.2.0",
        summary: "Returns the length of a string in bytes",
        args: &[Arg::key("key")],
        run: Handler::Data(read::strlen),
        ..ROW
    },
    Spec {
        name: "substr",
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        arity: 4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(n), n = bytes returned",
        summary: "Older name of GETRANGE",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
        run: Handler::Data(read::getrange),
        ..ROW
    },
];

/// Returns the key access flags of this SET call. It reveals the old value only with GET, and a comparison
/// such as IFEQ makes it an update instead of an overwrite.
fn use_by_set(args: Args<'_>) -> KeyUse {
    if args.from(3).any(|word| word.eq_ignore_ascii_case(b"GET")) {
        KeyUse::READS_AND_CHANGES
    } else if (3..args.len()).any(|at| Comparison::named(args, at).is_some()) {
        KeyUse::CHANGES
    } else {
        KeyUse::REPLACES
    }
}
