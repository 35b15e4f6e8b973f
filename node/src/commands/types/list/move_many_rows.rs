//! Command table rows for LMOVEM and BLMOVEM.

use super::move_many;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};

const ROW: Spec = Spec {
    keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
    group: Group::List,
    since: "8.10.0",
    complexity: "O(n), n = elements moved",
    work: Some(move_many::work),
    ..Spec::DEFAULT
};
const ENDS: &[Arg] = &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")];
const HOW_MANY: Arg = Arg::block(
    "how-many",
    &[
        Arg::one_of(
            "selector",
            &[Arg::integer("count").with_token("COUNT"), Arg::integer("exactly").with_token("EXACTLY")],
        ),
        Arg::one_of("ordering", &[Arg::word("obo", "OBO"), Arg::word("bulk", "BULK")]),
    ],
)
.optional();

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "blmovem",
        arity: -6,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::BLOCKING),
        summary: "Blocking form of LMOVEM: waits for enough elements",
        args: &[
            Arg::key("source"),
            Arg::key("destination"),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            Arg::new("timeout", ArgKind::Double),
            HOW_MANY,
        ],
        run: Handler::Data(move_many::blmovem),
        ..ROW
    },
    Spec {
        name: "lmovem",
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        summary: "Moves several elements from an end of one list to an end of another",
        args: &[
            Arg::key("source"),
            Arg::key("destination"),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            HOW_MANY,
        ],
        run: Handler::Data(move_many::lmovem),
        ..ROW
    },
];
