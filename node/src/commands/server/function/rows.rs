//! Command table rows for FUNCTION.

use super::{change, dump, list};
use crate::commands::framework::help;
use crate::commands::server::script;
use crate::commands::{Arg, Flags, Group, Handler, Spec};

const BASE: Spec = Spec {
    container: "function",
    arity: 2,
    flags: Flags::NOSCRIPT,
    group: Group::Scripting,
    since: "7.0.0",
    ..Spec::DEFAULT
};

/// Defaults for the subcommands that change libraries. They run outside the worker threads, because they
/// compile Lua and, on a standalone node, fsync a file.
const CHANGE: Spec = Spec {
    flags: Flags::WRITE.union(Flags::NOSCRIPT).union(Flags::LONG),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    run: Handler::Node(change),
    ..BASE
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "function",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Manages libraries of Lua functions",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "delete",
        arity: 3,
        summary: "Deletes a library and its functions",
        args: &[Arg::string("library-name")],
        ..CHANGE
    },
    Spec {
        name: "dump",
        flags: Flags::NOSCRIPT.union(Flags::LONG),
        complexity: "O(n), n = bytes of all libraries",
        summary: "Returns all libraries as a payload for FUNCTION RESTORE",
        run: Handler::Node(dump),
        ..BASE
    },
    Spec {
        name: "flush",
        arity: -2,
        complexity: "O(n), n = functions",
        summary: "Deletes all libraries",
        args: &[
            Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).optional()
        ],
        ..CHANGE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    script::FUNCTION_KILL,
    Spec {
        name: "list",
        arity: -2,
        flags: Flags::NOSCRIPT.union(Flags::LONG),
        complexity: "O(n), n = functions",
        summary: "Lists the libraries and their functions",
        args: &[
            Arg::string("library-name-pattern").with_token("LIBRARYNAME").optional(),
            Arg::word("withcode", "WITHCODE").optional(),
        ],
        tips: &["nondeterministic_output_order"],
        run: Handler::Node(list),
        ..BASE
    },
    Spec {
        name: "load",
        arity: -3,
        flags: CHANGE.flags.union(Flags::DENYOOM),
        complexity: "O(n), n = bytes given",
        summary: "Loads a library; in a cluster, on every node",
        args: &[Arg::word("replace", "REPLACE").optional(), Arg::string("function-code")],
        ..CHANGE
    },
    Spec {
        name: "restore",
        arity: -3,
        flags: CHANGE.flags.union(Flags::DENYOOM),
        complexity: "O(n), n = bytes given",
        summary: "Loads the libraries in a payload of FUNCTION DUMP",
        args: &[
            Arg::string("serialized-value"),
            Arg::one_of(
                "policy",
                &[
                    Arg::word("flush", "FLUSH"),
                    Arg::word("append", "APPEND"),
                    Arg::word("replace", "REPLACE"),
                ],
            )
            .optional(),
        ],
        ..CHANGE
    },
    script::FUNCTION_STATS,
];
