//! Command table rows for the blocking list commands.

use super::blocking;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::List, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "blmove",
        arity: 6,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
        since: "6.2.0",
        summary: "Blocking form of LMOVE: waits for an element",
        args: &[
            Arg::key("source"),
            Arg::key("destination"),
            Arg::one_of("wherefrom", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            Arg::one_of("whereto", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            Arg::new("timeout", ArgKind::Double),
        ],
        run: Handler::Data(blocking::blmove),
        ..ROW
    },
    Spec {
        name: "blmpop",
        arity: -5,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::counted(2, KeyUse::TAKES)]),
        since: "7.0.0",
        complexity: "O(k+n), k = keys given, n = elements returned",
        summary: "Blocking form of LMPOP: waits for an element",
        args: &[
            Arg::new("timeout", ArgKind::Double),
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            Arg::integer("count").with_token("COUNT").optional(),
        ],
        work: Some(work::counted_last),
        run: Handler::Data(blocking::blmpop),
        ..ROW
    },
    Spec {
        name: "blpop",
        arity: -3,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::run(1, -2, 1, KeyUse::TAKES)]),
        since: "2.0.0",
        complexity: "O(k), k = keys given",
        summary: "Pops the head of the first non-empty list, blocking while all are empty",
        args: &[Arg::key("key").multiple(), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::blpop),
        ..ROW
    },
    Spec {
        name: "brpop",
        arity: -3,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::run(1, -2, 1, KeyUse::TAKES)]),
        since: "2.0.0",
        complexity: "O(k), k = keys given",
        summary: "Pops the tail of the first non-empty list, blocking while all are empty",
        args: &[Arg::key("key").multiple(), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::brpop),
        ..ROW
    },
    Spec {
        name: "brpoplpush",
        deprecated: Some(("6.2.0", "`BLMOVE source destination RIGHT LEFT timeout`")),
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
        since: "2.2.0",
        summary: "Blocking form of RPOPLPUSH: waits for an element",
        args: &[Arg::key("source"), Arg::key("destination"), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::brpoplpush),
        ..ROW
    },
];
