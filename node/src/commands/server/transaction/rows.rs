//! The rows of the transaction family.

use crate::commands::framework::table::{Arg, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};

/// The rows.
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
        group: Group::Transactions,
        since: "2.0.0",
        complexity: "O(n), n = commands queued",
        summary: "Drops what was queued since MULTI",
        run: Handler::Node(super::discard),
        ..Spec::DEFAULT
    },
    Spec {
        name: "exec",
        arity: 1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::SKIP_SLOWLOG)
            .union(Flags::UNQUEUED)
            .union(Flags::EXEC),
        group: Group::Transactions,
        since: "1.2.0",
        complexity: "That of the commands",
        summary: "Runs what was queued since MULTI as one, unless a watched key has changed",
        run: Handler::Node(super::exec),
        ..Spec::DEFAULT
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
        group: Group::Transactions,
        since: "1.2.0",
        summary: "Queues the commands that follow, until EXEC runs them together",
        run: Handler::Node(super::multi),
        ..Spec::DEFAULT
    },
    Spec {
        name: "unwatch",
        arity: 1,
        flags: Flags::NOSCRIPT
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::FAST)
            .union(Flags::ALLOW_BUSY),
        group: Group::Transactions,
        since: "2.2.0",
        summary: "Forgets what WATCH was told",
        run: Handler::Node(super::unwatch),
        ..Spec::DEFAULT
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
        keys: Keys::of(&[KeySpec::from(1, KeyUse::LOOKS)]),
        group: Group::Transactions,
        since: "2.2.0",
        complexity: "O(n), n = keys given",
        summary: "Lets the next EXEC run only if these keys stay as they are",
        args: &[Arg::key("key").multiple()],
        run: Handler::Node(super::watch),
        ..Spec::DEFAULT
    },
];
