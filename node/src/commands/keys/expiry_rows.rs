//! Command table rows for the key expiry commands.

use super::expire;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Handler, Keys, Spec};

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.since("7.0.0")
.optional();

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "expire",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        summary: "Sets a key's time to live in seconds",
        args: &[Arg::key("key"), Arg::integer("seconds"), CONDITION],
        history: &[("7.0.0", "NX, XX, GT and LT")],
        run: Handler::Node(expire::expire),
        ..Spec::DEFAULT
    },
    Spec {
        name: "expireat",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "1.2.0",
        summary: "Sets a key's expiry to a Unix time in seconds",
        args: &[Arg::key("key"), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION],
        history: &[("7.0.0", "NX, XX, GT and LT")],
        run: Handler::Node(expire::expireat),
        ..Spec::DEFAULT
    },
    Spec {
        name: "expiretime",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "7.0.0",
        summary: "Returns a key's expiry as a Unix time in seconds",
        args: &[Arg::key("key")],
        run: Handler::Node(expire::expiretime),
        ..Spec::DEFAULT
    },
    Spec {
        name: "persist",
        arity: 2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "2.2.0",
        summary: "Removes a key's expiry, making the key permanent",
        args: &[Arg::key("key")],
        run: Handler::Node(expire::persist),
        ..Spec::DEFAULT
    },
    Spec {
        name: "pexpire",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "2.6.0",
        summary: "Sets a key's time to live in milliseconds",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION],
        history: &[("7.0.0", "NX, XX, GT and LT")],
        run: Handler::Node(expire::pexpire),
        ..Spec::DEFAULT
    },
    Spec {
        name: "pexpireat",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "2.6.0",
        summary: "Sets a key's expiry to a Unix time in milliseconds",
        args: &[Arg::key("key"), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION],
        history: &[("7.0.0", "NX, XX, GT and LT")],
        run: Handler::Node(expire::pexpireat),
        ..Spec::DEFAULT
    },
    Spec {
        name: "pexpiretime",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "7.0.0",
        summary: "Returns a key's expiry as a Unix time in milliseconds",
        args: &[Arg::key("key")],
        run: Handler::Node(expire::pexpiretime),
        ..Spec::DEFAULT
    },
    Spec {
        name: "pttl",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "2.6.0",
        summary: "Returns a key's remaining time to live in milliseconds",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        history: &[("2.8.0", "-2 for a missing key")],
        run: Handler::Node(expire::pttl),
        ..Spec::DEFAULT
    },
    Spec {
        name: "ttl",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        summary: "Returns a key's remaining time to live in seconds",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        history: &[("2.8.0", "-2 for a missing key")],
        run: Handler::Node(expire::ttl),
        ..Spec::DEFAULT
    },
];
