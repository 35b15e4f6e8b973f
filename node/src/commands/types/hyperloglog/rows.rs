//! Command table rows for the HyperLogLog commands.

use super::{IN_PLACE_MAX, pfadd, pfcount, pfdebug, pfmerge, pfselftest, view};
use crate::commands::Args;
use crate::commands::framework::table::{Arg, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};
use crate::commands::framework::work::Value;

const ROW: Spec = Spec { group: Group::Hyperloglog, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "pfadd",
        arity: -2,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::ADDS,
        since: "2.8.9",
        complexity: "O(n), n = elements given",
        summary: "Adds elements to a HyperLogLog",
        args: &[Arg::key("key"), Arg::string("element").optional().multiple()],
        work: Some(work_of_add),
        run: Handler::Data(pfadd),
        ..ROW
    },
    Spec {
        name: "pfcount",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::of(&[KeySpec::from(1, KeyUse::READS)]),
        since: "2.8.9",
        complexity: "O(n), n = keys given",
        summary: "Estimates how many distinct elements were added to one or more HyperLogLogs",
        args: &[Arg::key("key").multiple()],
        work: Some(work_of_merge),
        run: Handler::Data(pfcount),
        ..ROW
    },
    Spec {
        name: "pfdebug",
        arity: 3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::ADMIN).union(Flags::SYSTEM),
        keys: Keys::of(&[KeySpec::at(2, KeyUse::CONVERTS)]),
        since: "2.8.9",
        summary: "Shows the registers or the encoding of a HyperLogLog, or makes it dense",
        args: &[Arg::string("subcommand"), Arg::key("key")],
        run: Handler::Data(pfdebug),
        ..ROW
    },
    Spec {
        name: "pfmerge",
        arity: -2,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::MERGES), KeySpec::from(2, KeyUse::READS)]),
        since: "2.8.9",
        complexity: "O(n), n = keys given",
        summary: "Merges HyperLogLogs into the first one",
        args: &[Arg::key("destkey"), Arg::key("sourcekey").multiple()],
        work: Some(work_of_merge),
        run: Handler::Data(pfmerge),
        ..ROW
    },
    Spec {
        name: "pfselftest",
        flags: Flags::ADMIN.union(Flags::SYSTEM).union(Flags::LONG),
        since: "2.8.9",
        summary: "Checks the encodings and the estimator of HyperLogLog",
        run: Handler::Data(pfselftest),
        ..ROW
    },
];

/// Estimates the work of PFADD. It matters only for a sparse HyperLogLog, whose run-length encoding is
/// scanned for each added element.
fn work_of_add(args: Args<'_>, value: &Value<'_>) -> usize {
    let is_dense = || matches!(view(value.entry()), Ok(Some(value)) if value.is_dense());
    if args.len() < IN_PLACE_MAX || is_dense() { 0 } else { args.len() * 32 }
}

/// Estimates the work per key of PFCOUNT and PFMERGE. One pass over the registers costs about as much as 128
/// element lookups.
fn work_of_merge(_: Args<'_>, _: &Value<'_>) -> usize {
    128
}
