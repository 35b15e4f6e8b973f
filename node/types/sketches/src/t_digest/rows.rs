//! The rows of the `TDIGEST.*` commands.

use super::commands;
use super::digest::Digest;
use super::estimate::Order;
use crate::rows::{KEY, STORE};
use capstan_node_datatype::command::{Arg, ArgKind, Args, Command, Flags, KeySpec, KeyUse, Keys, work};

const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
const COMPRESSION: Arg = Arg::integer("compression").with_token("COMPRESSION").optional();
const KEY_AND_VALUES: &[Arg] = &[KEY, Arg::new("value", ArgKind::Double).multiple()];
const KEY_AND_RANKS: &[Arg] = &[KEY, Arg::integer("rank").multiple()];

const BASE: Command = Command { since: "2.4.0", args: &[KEY], ..Command::DEFAULT };
/// Defaults for a command that computes on a compressed copy.
const ESTIMATE: Command = Command {
    arity: -3,
    complexity: "O((c+n)*log(c)), c = centroids, n = arguments",
    args: KEY_AND_VALUES,
    work: Some(|args, value| args.len() + work::all(args, value)),
    ..BASE
};

pub(super) const ROWS: &[Command] = &[
    Command {
        name: "tdigest.add",
        arity: -3,
        flags: STORE,
        keys: Keys::ADDS,
        complexity: "O(n), n = values",
        args: KEY_AND_VALUES,
        work: Some(work_of_add),
        summary: "Adds observations to a t-digest",
        examples: &["TDIGEST.ADD <key> 3 <n> 1e-3"],
        run: commands::add,
        ..BASE
    },
    Command {
        name: "tdigest.byrank",
        args: KEY_AND_RANKS,
        summary: "Returns the estimated values with the given ranks, counted from the least",
        examples: &["TDIGEST.BYRANK <key> 0 1 100"],
        run: |ctx, args| commands::by_rank(ctx, args, Order::Ascending),
        ..ESTIMATE
    },
    Command {
        name: "tdigest.byrevrank",
        args: KEY_AND_RANKS,
        summary: "Returns the estimated values with the given ranks, counted from the greatest",
        examples: &["TDIGEST.BYREVRANK <key> 0 1 100"],
        run: |ctx, args| commands::by_rank(ctx, args, Order::Descending),
        ..ESTIMATE
    },
    Command {
        name: "tdigest.cdf",
        summary: "Returns the estimated fractions of the observations below the given values",
        examples: &["TDIGEST.CDF <key> 1 2 3"],
        run: commands::cdf,
        ..ESTIMATE
    },
    Command {
        name: "tdigest.create",
        arity: -2,
        flags: STORE,
        keys: Keys::CREATES,
        args: &[KEY, COMPRESSION],
        summary: "Creates a t-digest",
        examples: &["TDIGEST.CREATE <key>:new", "TDIGEST.CREATE <key>:new COMPRESSION 50"],
        run: commands::create,
        ..BASE
    },
    Command {
        name: "tdigest.info",
        work: Some(|_, value| value.part(|centroids| centroids / 64)),
        summary: "Returns the parameters and the state of a t-digest",
        examples: &["TDIGEST.INFO <key>"],
        run: commands::info,
        ..BASE
    },
    Command {
        name: "tdigest.max",
        summary: "Returns the greatest observation of a t-digest",
        examples: &["TDIGEST.MAX <key>"],
        run: |ctx, args| commands::extreme(ctx, args, |header| header.max),
        flags: READ_FAST,
        ..BASE
    },
    Command {
        name: "tdigest.merge",
        arity: -4,
        flags: STORE,
        keys: Keys::of(&[KeySpec::at(1, KeyUse::READS_AND_CHANGES), KeySpec::counted(2, KeyUse::READS)]),
        complexity: "O(c*log(c)), c = centroids in all",
        args: &[
            Arg::key("destination"),
            Arg::integer("numkeys"),
            Arg::key("source").multiple(),
            COMPRESSION,
            Arg::word("override", "OVERRIDE").optional(),
        ],
        work: Some(work::all),
        summary: "Merges t-digests into one",
        examples: &[
            "TDIGEST.MERGE <key> 1 <key>:other",
            "TDIGEST.MERGE <key> 2 <key> <key>:other COMPRESSION 20 OVERRIDE",
        ],
        run: commands::merge,
        ..BASE
    },
    Command {
        name: "tdigest.min",
        summary: "Returns the least observation of a t-digest",
        examples: &["TDIGEST.MIN <key>"],
        run: |ctx, args| commands::extreme(ctx, args, |header| header.min),
        flags: READ_FAST,
        ..BASE
    },
    Command {
        name: "tdigest.quantile",
        args: &[KEY, Arg::new("quantile", ArgKind::Double).multiple()],
        summary: "Returns the estimated values at the given quantiles",
        examples: &["TDIGEST.QUANTILE <key> 0 0.5 0.99 1"],
        run: commands::quantile,
        ..ESTIMATE
    },
    Command {
        name: "tdigest.rank",
        summary: "Returns the estimated ranks of values, counted from the least",
        examples: &["TDIGEST.RANK <key> 1 2 3"],
        run: |ctx, args| commands::rank(ctx, args, Order::Ascending),
        ..ESTIMATE
    },
    Command {
        name: "tdigest.reset",
        flags: STORE.union(Flags::FAST),
        keys: Keys::DROPS,
        summary: "Removes all observations from a t-digest",
        examples: &["TDIGEST.RESET <key>"],
        run: commands::reset,
        ..BASE
    },
    Command {
        name: "tdigest.revrank",
        summary: "Returns the estimated ranks of values, counted from the greatest",
        examples: &["TDIGEST.REVRANK <key> 1 2 3"],
        run: |ctx, args| commands::rank(ctx, args, Order::Descending),
        ..ESTIMATE
    },
    Command {
        name: "tdigest.trimmed_mean",
        arity: 4,
        args: &[
            KEY,
            Arg::new("low_cut_quantile", ArgKind::Double),
            Arg::new("high_cut_quantile", ArgKind::Double),
        ],
        summary: "Returns the estimated mean of the observations between two quantiles",
        examples: &["TDIGEST.TRIMMED_MEAN <key> 0.1 0.9"],
        run: commands::trimmed_mean,
        ..ESTIMATE
    },
];

/// Counts the centroids only if the command compresses them.
fn work_of_add(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let full =
        value.view::<Digest>().flatten().filter(|digest| !digest.has_room_for(args.len().saturating_sub(2)));
    args.len() + full.map_or(0, |digest| digest.centroids.len())
}
