//! Command table rows for the commands that move members between sorted sets.

use super::moves;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec {
    flags: Flags::WRITE.union(Flags::DENYOOM),
    keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::CHANGES)]),
    group: Group::SortedSet,
    since: "8.12.0",
    complexity: "O(m*log(n)), m = members moved, n = members of the larger set",
    ..Spec::DEFAULT
};
const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination");
const MIN: Arg = Arg::word("min", "MIN");
const MAX: Arg = Arg::word("max", "MAX");
const COUNT: Arg = Arg::integer("count").with_token("COUNT").optional();
const BY_SCORE: Arg = Arg::block(
    "score-range",
    &[Arg::new("score-min", ArgKind::Double), Arg::new("score-max", ArgKind::Double)],
)
.with_token("BYSCORE");

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bzmove",
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
        summary: "Blocking form of ZMOVE: waits for a member",
        args: &[
            SOURCE,
            DESTINATION,
            Arg::one_of("where", &[MIN, MAX]),
            Arg::new("timeout", ArgKind::Double),
            COUNT,
        ],
        work: Some(work::counted_last),
        run: Handler::Data(moves::bzmove),
        ..ROW
    },
    Spec {
        name: "zmove",
        arity: -4,
        summary: "Moves the lowest or highest members, or a score range, to another sorted set",
        args: &[SOURCE, DESTINATION, Arg::one_of("selection", &[MIN, MAX, BY_SCORE]), COUNT],
        work: Some(moves::zmove_work),
        run: Handler::Data(moves::zmove),
        ..ROW
    },
    Spec {
        name: "zmovemember",
        arity: -6,
        complexity: "O(m*log(n)), m = members given, n = members of the larger set",
        summary: "Moves the given members to another sorted set",
        args: &[
            SOURCE,
            DESTINATION,
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
            Arg::block("members", &[Arg::integer("num-members"), Arg::string("member").multiple()])
                .with_token("MEMBERS"),
        ],
        run: Handler::Data(moves::zmovemember),
        ..ROW
    },
];
