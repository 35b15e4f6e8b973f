//! Command table rows for HOTKEYS.

use crate::commands::framework::help;
use crate::commands::framework::table::{Arg, Flags, Group, Handler, Spec};

const BASE: Spec = Spec {
    container: "hotkeys",
    arity: 2,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    group: Group::Server,
    since: "8.6.0",
    tips: &["request_policy:special"],
    ..Spec::DEFAULT
};
const METRICS: &[Arg] =
    &[Arg::integer("count"), Arg::word("cpu", "CPU").optional(), Arg::word("net", "NET").optional()];
const SLOTS: &[Arg] = &[Arg::integer("count"), Arg::integer("slot").multiple()];

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "hotkeys",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Finds the keys that take the most CPU time or network bytes on this node",
    tips: &[],
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "get",
        summary: "Shows the hottest keys of the current or the last session",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        run: Handler::Node(super::report::get),
        ..BASE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists the subcommands",
        tips: &[],
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "reset",
        summary: "Discards the results of the last session",
        run: Handler::Node(super::reset),
        ..BASE
    },
    Spec {
        name: "start",
        arity: -2,
        summary: "Starts tracking hot keys",
        args: &[
            Arg::block("metrics", METRICS).with_token("METRICS"),
            Arg::integer("k").with_token("COUNT").optional(),
            Arg::integer("seconds").with_token("DURATION").optional(),
            Arg::integer("ratio").with_token("SAMPLE").optional(),
            Arg::block("slots", SLOTS).with_token("SLOTS").optional(),
        ],
        run: Handler::Node(super::start),
        ..BASE
    },
    Spec {
        name: "stop",
        summary: "Stops tracking, and keeps the results",
        run: Handler::Node(super::stop),
        ..BASE
    },
];
