//! The rows of the commands that select series by their labels.

use super::{last_samples, names, ranges};
use crate::commands::arguments::{self, AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, TO};
use crate::samples::Direction;
use capstan_node_datatype::command::{Arg, Command, Flags, Keys};

const SELECTION: Command = Command {
    flags: Flags::READONLY.union(Flags::WHOLE_NODE),
    keys: Keys::NONE,
    complexity: "O(n), n = series that have the rarest of the required labels",
    ..Command::DEFAULT
};

const LATEST: Arg = arguments::LATEST.since("1.8.0");
const FILTER: Arg = Arg::string("filter-expression").with_token("FILTER").multiple();
const SHOWN_LABELS: Arg = Arg::one_of(
    "labels",
    &[Arg::word("withlabels", "WITHLABELS"), Arg::string("label").with_token("SELECTED_LABELS").multiple()],
)
.optional();
const RANGE_ARGS: &[Arg] = &[
    FROM,
    TO,
    LATEST,
    FILTER_BY_TS,
    FILTER_BY_VALUE,
    SHOWN_LABELS,
    COUNT,
    AGGREGATION,
    Arg::word("excludeempty", "EXCLUDEEMPTY").since("8.10.0").optional(),
    FILTER,
    Arg::block(
        "group",
        &[Arg::string("label").with_token("GROUPBY"), Arg::string("reducer").with_token("REDUCE")],
    )
    .optional(),
];

pub(crate) const MGET: Command = Command {
    name: "ts.mget",
    arity: -3,
    summary: "Returns the newest sample of each time series that matches a filter",
    args: &[LATEST, SHOWN_LABELS, FILTER],
    examples: &["TS.MGET LATEST WITHLABELS FILTER room=(hall,study)"],
    select: Some(last_samples::mget),
    ..SELECTION
};

pub(crate) const MRANGE: Command = Command {
    name: "ts.mrange",
    arity: -4,
    complexity: "O(n + m), n = series that have the rarest of the required labels, m = samples in the ranges",
    summary: "Returns a range of samples of each time series that matches a filter",
    args: RANGE_ARGS,
    examples: &[
        "TS.MRANGE - + WITHLABELS COUNT 100 FILTER room=hall",
        "TS.MRANGE - + AGGREGATION avg 1000 FILTER room=(hall,study) GROUPBY room REDUCE max",
    ],
    select: Some(|args| ranges::parse(args, Direction::Forward)),
    ..SELECTION
};

pub(crate) const MREVRANGE: Command = Command {
    name: "ts.mrevrange",
    since: "1.4.0",
    summary: "Returns samples of each time series that matches a filter, newest first",
    examples: &["TS.MREVRANGE - + SELECTED_LABELS room COUNT 10 EXCLUDEEMPTY FILTER room=hall"],
    select: Some(|args| ranges::parse(args, Direction::Backward)),
    ..MRANGE
};

pub(crate) const QUERYINDEX: Command = Command {
    name: "ts.queryindex",
    arity: -2,
    summary: "Lists the keys of the time series that match a filter",
    args: &[Arg::string("filter-expression").multiple()],
    examples: &["TS.QUERYINDEX room=hall floor="],
    select: Some(names::query_index),
    ..SELECTION
};

pub(crate) const QUERYLABELS: Command = Command {
    name: "ts.querylabels",
    arity: -2,
    since: "8.10.0",
    summary: "Lists the labels of the matching time series, or the values of one label",
    args: &[
        Arg::one_of("listed", &[Arg::word("labels", "LABELS"), Arg::string("label").with_token("VALUES")]),
        FILTER.optional(),
    ],
    examples: &["TS.QUERYLABELS LABELS", "TS.QUERYLABELS VALUES room FILTER room=(hall,study)"],
    select: Some(names::query_labels),
    ..SELECTION
};
