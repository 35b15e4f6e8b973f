//! Command table rows for the conditional string commands of Redis 8 and Valkey 9.

use super::compare::Comparison;
use super::{compare, increx, write};
use crate::commands::Args;
use crate::commands::framework::table::{
    Arg, ArgKind, Flags, Group, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};
use crate::commands::framework::work::{self, Value};

const ROW: Spec = Spec { group: Group::String, ..Spec::DEFAULT };

pub(super) const IFEQ: Arg = Arg::string("ifeq-value").with_token("IFEQ");
pub(super) const IFNE: Arg = Arg::string("ifne-value").with_token("IFNE");
pub(super) const IFDEQ: Arg = Arg::string("ifdeq-digest").with_token("IFDEQ");
pub(super) const IFDNE: Arg = Arg::string("ifdne-digest").with_token("IFDNE");
const EX: Arg = Arg::integer("seconds").with_token("EX");
const PX: Arg = Arg::integer("milliseconds").with_token("PX");
const EXAT: Arg = Arg::new("unix-time-seconds", ArgKind::UnixTime).with_token("EXAT");
const PXAT: Arg = Arg::new("unix-time-milliseconds", ArgKind::UnixTime).with_token("PXAT");

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "delex",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::DROPS).exactly(use_by_delex)]),
        since: "8.4.0",
        complexity: "O(n), n = bytes compared",
        summary: "Deletes a key, or a string only if its value or digest meets a condition",
        args: &[Arg::key("key"), Arg::one_of("condition", &[IFEQ, IFNE, IFDEQ, IFDNE]).optional()],
        work: Some(delex_work),
        run: Handler::Data(compare::delex),
        ..ROW
    },
    Spec {
        name: "delifeq",
        arity: 3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::REMOVES)]),
        since: "9.0.0",
        complexity: "O(n), n = bytes compared",
        summary: "Deletes a string if it equals the given value",
        args: &[Arg::key("key"), Arg::string("value")],
        run: Handler::Data(compare::delifeq),
        ..ROW
    },
    Spec {
        name: "digest",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::READS,
        since: "8.4.0",
        complexity: "O(n), n = bytes of the string",
        summary: "Returns the XXH3 hash of a string, for IFDEQ and IFDNE",
        args: &[Arg::key("key")],
        work: Some(work::all),
        run: Handler::Data(compare::digest),
        ..ROW
    },
    Spec {
        name: "increx",
        arity: -2,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::READS_AND_CHANGES,
        since: "8.8.0",
        summary: "Adds to a number within bounds, and can set its expiry",
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "increment",
                &[
                    Arg::new("float", ArgKind::Double).with_token("BYFLOAT"),
                    Arg::integer("integer").with_token("BYINT"),
                ],
            )
            .optional(),
            Arg::word("saturate", "SATURATE").optional(),
            Arg::string("lowerbound").with_token("LBOUND").optional(),
            Arg::string("upperbound").with_token("UBOUND").optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]).optional(),
            Arg::word("enx", "ENX").optional(),
        ],
        run: Handler::Data(increx::increx),
        ..ROW
    },
    Spec {
        name: "msetex",
        arity: -4,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::new(KeyPositions::Pairs { count: 1 }, KeyUse::REPLACES)]),
        since: "8.4.0",
        complexity: "O(n), n = keys given",
        summary: "Writes several strings atomically with one expiry",
        args: &[
            Arg::integer("numkeys"),
            Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple(),
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]).optional(),
        ],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        run: Handler::Data(write::msetex),
        ..ROW
    },
];

fn use_by_delex(args: Args<'_>) -> KeyUse {
    if Comparison::named(args, 2).is_some() { KeyUse::DROPS } else { KeyUse::REMOVES }
}

/// Estimates how much work DELEX does on `value`: all of the value if a condition must be compared with it,
/// and otherwise none.
fn delex_work(args: Args<'_>, value: &Value<'_>) -> usize {
    if args.len() > 2 { work::all(args, value) } else { 0 }
}
