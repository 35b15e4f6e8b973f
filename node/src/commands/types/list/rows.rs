//! Command table rows for the non-blocking list commands.

use super::{ends, middle, moves, positions, read};
use crate::commands::framework::table::{Arg, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::List, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "lindex",
        arity: 3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(n), n = elements between it and the nearer end",
        summary: "Reads the element at an index; -1 is the last",
        args: &[Arg::key("key"), Arg::integer("index")],
        run: Handler::Data(read::lindex),
        ..ROW
    },
    Spec {
        name: "linsert",
        arity: 5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::ADDS,
        since: "2.2.0",
        complexity: "O(n), n = elements of the list",
        summary: "Inserts an element before or after a given element of a list",
        args: &[
            Arg::key("key"),
            Arg::one_of("where", &[Arg::word("before", "BEFORE"), Arg::word("after", "AFTER")]),
            Arg::string("pivot"),
            Arg::string("element"),
        ],
        work: Some(work::all),
        run: Handler::Data(middle::linsert),
        ..ROW
    },
    Spec {
        name: "llen",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Counts the elements of a list",
        args: &[Arg::key("key")],
        run: Handler::Data(read::llen),
        ..ROW
    },
    Spec {
        name: "lmove",
        arity: 5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
        since: "6.2.0",
        summary: "Moves an element from either end of one list to either end of another",
        args: &[
            Arg::key("source"),
            Arg::key("destination"),
            Arg::one_of("wherefrom", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            Arg::one_of("whereto", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
        ],
        run: Handler::Data(moves::lmove),
        ..ROW
    },
    Spec {
        name: "lmpop",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::of(&[KeySpec::counted(1, KeyUse::TAKES)]),
        since: "7.0.0",
        complexity: "O(k+n), k = keys given, n = elements returned",
        summary: "Pops elements from the first non-empty list",
        args: &[
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")]),
            Arg::integer("count").with_token("COUNT").optional(),
        ],
        work: Some(work::counted_last),
        run: Handler::Data(ends::lmpop),
        ..ROW
    },
    Spec {
        name: "lpop",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::TAKES,
        complexity: "O(n), n = elements returned",
        summary: "Pops elements from the head of a list",
        args: &[Arg::key("key"), Arg::integer("count").since("6.2.0").optional()],
        history: &[("6.2.0", "count")],
        work: Some(work::counted),
        run: Handler::Data(ends::lpop),
        ..ROW
    },
    Spec {
        name: "lpos",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "6.0.6",
        complexity: "O(n), n = elements looked at",
        summary: "Returns the indexes at which an element occurs in a list",
        args: &[
            Arg::key("key"),
            Arg::string("element"),
            Arg::integer("rank").with_token("RANK").optional(),
            Arg::integer("num-matches").with_token("COUNT").optional(),
            Arg::integer("len").with_token("MAXLEN").optional(),
        ],
        work: Some(work::all),
        run: Handler::Data(positions::lpos),
        ..ROW
    },
    Spec {
        name: "lpush",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        complexity: "O(n), n = elements given",
        summary: "Pushes elements onto the head of a list; the last one given becomes the head",
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        history: &[("2.4.0", "several elements")],
        run: Handler::Data(ends::lpush),
        ..ROW
    },
    Spec {
        name: "lpushx",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        since: "2.2.0",
        complexity: "O(n), n = elements given",
        summary: "Like LPUSH, but only if the list already exists",
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        history: &[("4.0.0", "several elements")],
        run: Handler::Data(ends::lpushx),
        ..ROW
    },
    Spec {
        name: "lrange",
        arity: 4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(s+n), s = elements between them and the nearer end, n = elements returned",
        summary: "Reads the elements between two indices",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("stop")],
        work: Some(read::inside_range),
        run: Handler::Data(read::lrange),
        ..ROW
    },
    Spec {
        name: "lrem",
        arity: 4,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n), n = elements of the list",
        summary: "Removes elements that equal a value, from either end",
        args: &[Arg::key("key"), Arg::integer("count"), Arg::string("element")],
        work: Some(work::all),
        run: Handler::Data(middle::lrem),
        ..ROW
    },
    Spec {
        name: "lset",
        arity: 4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        complexity: "O(n), n = elements between it and the nearer end",
        summary: "Replaces the element at an index",
        args: &[Arg::key("key"), Arg::integer("index"), Arg::string("element")],
        run: Handler::Data(middle::lset),
        ..ROW
    },
    Spec {
        name: "ltrim",
        arity: 4,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n), n = elements removed",
        summary: "Keeps the elements between two indices and drops the others",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("stop")],
        work: Some(read::outside_range),
        run: Handler::Data(middle::ltrim),
        ..ROW
    },
    Spec {
        name: "rpop",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::TAKES,
        complexity: "O(n), n = elements returned",
        summary: "Pops elements from the tail of a list",
        args: &[Arg::key("key"), Arg::integer("count").since("6.2.0").optional()],
        history: &[("6.2.0", "count")],
        work: Some(work::counted),
        run: Handler::Data(ends::rpop),
        ..ROW
    },
    Spec {
        name: "rpoplpush",
        deprecated: Some(("6.2.0", "`LMOVE source destination RIGHT LEFT`")),
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
        since: "1.2.0",
        summary: "Moves the last element of one list to the head of another",
        args: &[Arg::key("source"), Arg::key("destination")],
        run: Handler::Data(moves::rpoplpush),
        ..ROW
    },
    Spec {
        name: "rpush",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        complexity: "O(n), n = elements given",
        summary: "Pushes elements onto the tail of a list in the order given",
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        history: &[("2.4.0", "several elements")],
        run: Handler::Data(ends::rpush),
        ..ROW
    },
    Spec {
        name: "rpushx",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        since: "2.2.0",
        complexity: "O(n), n = elements given",
        summary: "Like RPUSH, but only if the list already exists",
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        history: &[("4.0.0", "several elements")],
        run: Handler::Data(ends::rpushx),
        ..ROW
    },
];
