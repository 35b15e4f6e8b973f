//! Command table rows for SORT and SORT_RO.

use super::sort;
use crate::commands::framework::table::{
    Arg, ArgKind, Categories, Flags, Group, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};

/// The ACL categories of SORT. It is `@dangerous` because its patterns can read any key in the database.
const LISTS_AND_SETS: Categories =
    Categories::LIST.union(Categories::SET).union(Categories::SORTED_SET).union(Categories::DANGEROUS);

const BY: Arg = Arg::new("pattern", ArgKind::Pattern).with_token("BY").optional();
const LIMIT: Arg = Arg::block("offset_count", &[Arg::integer("offset"), Arg::integer("count")])
    .with_token("LIMIT")
    .optional();
const GET: Arg = Arg::new("pattern", ArgKind::Pattern).with_token("GET").optional().multiple_with_token();
const ORDER: Arg = Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).optional();
const ALPHA: Arg = Arg::word("sorting", "ALPHA").optional();

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "sort",
        arity: -2,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::LONG),
        keys: Keys::of(&[
            KeySpec::at(1, KeyUse::READS),
            KeySpec::new(KeyPositions::Hidden, KeyUse::READS),
            KeySpec::new(KeyPositions::Searched(sort::destination), KeyUse::REPLACES),
        ]),
        group: Group::Generic,
        complexity: "O(n*log(n)), n = elements of the value",
        categories: Some(LISTS_AND_SETS),
        summary: "Sorts a list or set by its elements or by other keys, and can store the result",
        args: &[
            Arg::key("key"),
            BY,
            LIMIT,
            GET,
            ORDER,
            ALPHA,
            Arg::key("destination").with_token("STORE").optional(),
        ],
        run: Handler::Node(sort::sort),
        ..Spec::DEFAULT
    },
    Spec {
        name: "sort_ro",
        arity: -2,
        flags: Flags::READONLY.union(Flags::LONG),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::READS), KeySpec::new(KeyPositions::Hidden, KeyUse::READS)]),
        group: Group::Generic,
        since: "7.0.0",
        complexity: "O(n*log(n)), n = elements of the value",
        categories: Some(LISTS_AND_SETS),
        summary: "SORT without STORE, so that replicas can serve it",
        args: &[Arg::key("key"), BY, LIMIT, GET, ORDER, ALPHA],
        run: Handler::Node(sort::sort_ro),
        ..Spec::DEFAULT
    },
];
