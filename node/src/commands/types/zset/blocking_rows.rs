//! The rows of the sorted set family that wait for elements.

use super::blocking;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

/// The rows.
pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bzmpop",
        arity: -5,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::counted(2, KeyUse::TAKES)]),
        group: Group::SortedSet,
        since: "7.0.0",
        complexity: "O(k+m*log(n)), k = keys given, m = members returned, n = members of the set",
        summary: "ZMPOP that waits for a member",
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
        summary: "Takes the highest member of the first set that has one, and waits if none has",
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
        summary: "Takes the lowest member of the first set that has one, and waits if none has",
        args: &[Arg::key("key").multiple(), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "fractions of a second")],
        run: Handler::Data(blocking::bzpopmin),
        ..Spec::DEFAULT
    },
];
