//! Command table rows for the transaction commands.

use super::conditions;
use crate::commands::framework::table::{
    Arg, Flags, Group, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};

const ROW: Spec = Spec { group: Group::Transactions, ..Spec::DEFAULT };
const COMPARISON: &[Arg] = &[Arg::key("key"), Arg::string("value")];
const CONDITIONS: Arg = Arg::one_of(
    "condition",
    &[
        Arg::block("ifeq", COMPARISON).with_token("IFEQ"),
        Arg::block("ifne", COMPARISON).with_token("IFNE"),
        Arg::key("key").with_token("NX"),
        Arg::key("key").with_token("XX"),
    ],
);

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "discard",
        arity: 1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::FAST)
            .union(Flags::ALLOW_BUSY)
            .union(Flags::UNQUEUED),
        since: "2.0.0",
        complexity: "O(n), n = commands queued",
        summary: "Discards the commands queued since MULTI",
        run: Handler::Node(super::discard),
        ..ROW
    },
    Spec {
        name: "exec",
        arity: -1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::SKIP_SLOWLOG)
            .union(Flags::UNQUEUED)
            .union(Flags::EXEC),
        keys: Keys::of(&[KeySpec::new(KeyPositions::Listed(conditions::find_keys), KeyUse::READS)]),
        since: "1.2.0",
        complexity: "That of the commands",
        summary: "Runs the queued commands, unless a watched key changed or a condition fails",
        args: &[CONDITIONS.since("9.2.0").optional().multiple()],
        history: &[("9.2.0", "conditions, as in Valkey")],
        run: Handler::Node(super::exec),
        ..ROW
    },
    Spec {
        name: "multi",
        arity: 1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::FAST)
            .union(Flags::ALLOW_BUSY)
            .union(Flags::UNQUEUED),
        since: "1.2.0",
        summary: "Queues the commands that follow, until EXEC runs them together",
        run: Handler::Node(super::multi),
        ..ROW
    },
    Spec {
        name: "unwatch",
        arity: 1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::FAST)
            .union(Flags::ALLOW_BUSY),
        since: "2.2.0",
        summary: "Stops watching all keys that this connection watches",
        run: Handler::Node(super::unwatch),
        ..ROW
    },
    Spec {
        name: "watch",
        arity: -2,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::FAST)
            .union(Flags::ALLOW_BUSY)
            .union(Flags::UNQUEUED),
        keys: Keys::of(&[KeySpec::from(1, KeyUse::INSPECTS)]),
        since: "2.2.0",
        complexity: "O(n), n = keys given",
        summary: "Watches keys, so that the next EXEC aborts if any of them changes",
        args: &[Arg::key("key").multiple()],
        run: Handler::Node(super::watch),
        ..ROW
    },
];
