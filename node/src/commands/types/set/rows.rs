//! Command table rows for the set commands.

use super::{algebra, members, pick};
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work;

const ROW: Spec = Spec { group: Group::Set, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "sadd",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        complexity: "O(n), n = members given",
        summary: "Adds members to a set",
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        history: &[("2.4.0", "several members")],
        run: Handler::Data(members::sadd),
        ..ROW
    },
    Spec {
        name: "scard",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Counts the members of a set",
        args: &[Arg::key("key")],
        run: Handler::Data(members::scard),
        ..ROW
    },
    Spec {
        name: "sdiff",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::from(1, KeyUse::READS)]),
        complexity: "O(n), n = members of all sets",
        summary: "Lists the members of the first set that are in none of the others",
        args: &[Arg::key("key").multiple()],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(algebra::sdiff),
        ..ROW
    },
    Spec {
        name: "sdiffcard",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::counted(1, KeyUse::READS)]),
        since: "8.10.0",
        complexity: "O(n*k), n = members of the first set, k = sets",
        summary: "Counts the members of the first set that are in no other, up to a limit",
        args: &[
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::integer("limit").with_token("LIMIT").optional(),
        ],
        work: Some(work::all),
        run: Handler::Data(algebra::sdiffcard),
        ..ROW
    },
    Spec {
        name: "sdiffstore",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::REPLACES), KeySpec::from(2, KeyUse::READS)]),
        complexity: "O(n), n = members of all sets",
        summary: "Like SDIFF, but stores the result in a key",
        args: &[Arg::key("destination"), Arg::key("key").multiple()],
        work: Some(work::all),
        run: Handler::Data(algebra::sdiffstore),
        ..ROW
    },
    Spec {
        name: "sinter",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::from(1, KeyUse::READS)]),
        complexity: "O(n*k), n = members of the smallest set, k = sets",
        summary: "Lists the members common to all given sets",
        args: &[Arg::key("key").multiple()],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(algebra::sinter),
        ..ROW
    },
    Spec {
        name: "sintercard",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::counted(1, KeyUse::READS)]),
        since: "7.0.0",
        complexity: "O(n*k), n = members of the smallest set, k = sets",
        summary: "Counts the members common to all given sets, up to a limit",
        args: &[
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::integer("limit").with_token("LIMIT").optional(),
        ],
        work: Some(work::all),
        run: Handler::Data(algebra::sintercard),
        ..ROW
    },
    Spec {
        name: "sinterstore",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::CHANGES), KeySpec::from(2, KeyUse::READS)]),
        complexity: "O(n*k), n = members of the smallest set, k = sets",
        summary: "Like SINTER, but stores the result in a key",
        args: &[Arg::key("destination"), Arg::key("key").multiple()],
        work: Some(work::all),
        run: Handler::Data(algebra::sinterstore),
        ..ROW
    },
    Spec {
        name: "sismember",
        arity: 3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Checks whether a set contains a member",
        args: &[Arg::key("key"), Arg::string("member")],
        run: Handler::Data(members::sismember),
        ..ROW
    },
    Spec {
        name: "smembers",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(n), n = members of the set",
        summary: "Lists all members of a set",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(members::smembers),
        ..ROW
    },
    Spec {
        name: "smismember",
        arity: -3,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "6.2.0",
        complexity: "O(n), n = members given",
        summary: "Checks whether a set contains each of several members",
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        run: Handler::Data(members::smismember),
        ..ROW
    },
    Spec {
        name: "smove",
        arity: 4,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::TAKES), KeySpec::at(2, KeyUse::ADDS)]),
        summary: "Moves a member between two sets",
        args: &[Arg::key("source"), Arg::key("destination"), Arg::string("member")],
        run: Handler::Data(members::smove),
        ..ROW
    },
    Spec {
        name: "spop",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::TAKES,
        complexity: "O(n), n = members returned",
        summary: "Removes and returns random members of a set",
        args: &[Arg::key("key"), Arg::integer("count").since("3.2.0").optional()],
        tips: &["nondeterministic_output"],
        history: &[("3.2.0", "count")],
        work: Some(work::counted),
        run: Handler::Data(pick::spop),
        ..ROW
    },
    Spec {
        name: "srandmember",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(n), n = members returned",
        summary: "Returns random members of a set without removing them",
        args: &[Arg::key("key"), Arg::integer("count").since("2.6.0").optional()],
        tips: &["nondeterministic_output"],
        history: &[("2.6.0", "count")],
        work: Some(work::counted),
        run: Handler::Data(pick::srandmember),
        ..ROW
    },
    Spec {
        name: "srem",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        complexity: "O(n), n = members given",
        summary: "Removes members from a set",
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        history: &[("2.4.0", "several members")],
        run: Handler::Data(members::srem),
        ..ROW
    },
    Spec {
        name: "sscan",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.8.0",
        complexity: "O(1) a step, O(n) in all, n = members of the set",
        summary: "Scans the members of a set incrementally with a cursor",
        args: &[
            Arg::key("key"),
            Arg::integer("cursor"),
            Arg::new("pattern", ArgKind::Pattern).with_token("MATCH").optional(),
            Arg::integer("count").with_token("COUNT").optional(),
        ],
        tips: &["nondeterministic_output"],
        run: Handler::Data(pick::sscan),
        ..ROW
    },
    Spec {
        name: "sunion",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::from(1, KeyUse::READS)]),
        complexity: "O(n), n = members of all sets",
        summary: "Lists the members that are in any of the given sets",
        args: &[Arg::key("key").multiple()],
        tips: &["nondeterministic_output_order"],
        work: Some(work::all),
        run: Handler::Data(algebra::sunion),
        ..ROW
    },
    Spec {
        name: "sunioncard",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::counted(1, KeyUse::READS)]),
        since: "8.10.0",
        complexity: "O(n), n = members of all sets",
        summary: "Counts the distinct members of all given sets, up to a limit",
        args: &[
            Arg::integer("numkeys"),
            Arg::key("key").multiple(),
            Arg::word("approx", "APPROX").optional(),
            Arg::integer("limit").with_token("LIMIT").optional(),
        ],
        work: Some(work::all),
        run: Handler::Data(algebra::sunioncard),
        ..ROW
    },
    Spec {
        name: "sunionstore",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::REPLACES), KeySpec::from(2, KeyUse::READS)]),
        complexity: "O(n), n = members of all sets",
        summary: "Like SUNION, but stores the result in a key",
        args: &[Arg::key("destination"), Arg::key("key").multiple()],
        work: Some(work::all),
        run: Handler::Data(algebra::sunionstore),
        ..ROW
    },
];
