//! Command table rows for the blocking sorted set commands.

use super::blocking;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bzmpop",
        arity: -5,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::counted(2, KeyUse::TAKES)]),
        group: Group::SortedSet,
        since: "7.0.0",
        complexity: "O(k+m*log(n)), k = keys given, m = members returned, n = members of the set",
        summary: "Blocking form of ZMPOP: waits for a member",
        args: &[
            Arg::new("timeout", ArgKind::Double),
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", &[Arg::word("min", "MIN"), Arg::word("max", "MAX")]),
            Arg::integer("count").with_token("COUNT").optional(),
        ],
        work: Some(work::counted_last),
        run: Handler::Data(blocking::bzmpop),
        ..Spec::DEFAULT
    },
    Spec {
        name: "bzpopmax",
        arity: -3,
        flags: Flags::WRITE.union(Flags::BLOCKING).union(Flags::FAST),
        keys: Keys::of(&[KeySpec::run(1, -2, 1, KeyUse::TAKES)]),
        group: Group::SortedSet,
        since: "5.0.0",
        complexity: "O(k+log(n)), k = keys given, n = members of the set",
        summary: "Pops the highest-scored member of the first non-empty sorted set, or blocks",
        args: &[Arg::key("key").multiple(), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::bzpopmax),
        ..Spec::DEFAULT
    },
    Spec {
        name: "bzpopmin",
        arity: -3,
        flags: Flags::WRITE.union(Flags::BLOCKING).union(Flags::FAST),
        keys: Keys::of(&[KeySpec::run(1, -2, 1, KeyUse::TAKES)]),
        group: Group::SortedSet,
        since: "5.0.0",
        complexity: "O(k+log(n)), k = keys given, n = members of the set",
        summary: "Pops the lowest-scored member of the first non-empty sorted set, or blocks",
        args: &[Arg::key("key").multiple(), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::bzpopmin),
        ..Spec::DEFAULT
    },
];
