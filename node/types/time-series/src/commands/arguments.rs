//! The arguments that several commands share, for COMMAND DOCS.

use capstan_node_datatype::command::{Arg, ArgKind};

const POLICIES: &[Arg] = &[
    Arg::word("block", "BLOCK"),
    Arg::word("first", "FIRST"),
    Arg::word("last", "LAST"),
    Arg::word("min", "MIN"),
    Arg::word("max", "MAX"),
    Arg::word("sum", "SUM"),
];

pub(crate) const KEY: Arg = Arg::key("key");
pub(crate) const TIMESTAMP: Arg = Arg::string("timestamp");
pub(crate) const VALUE: Arg = Arg::new("value", ArgKind::Double);
pub(crate) const RETENTION: Arg = Arg::integer("retentionPeriod").with_token("RETENTION").optional();
pub(crate) const ENCODING: Arg =
    Arg::one_of("enc", &[Arg::word("compressed", "COMPRESSED"), Arg::word("uncompressed", "UNCOMPRESSED")])
        .with_token("ENCODING")
        .optional();
pub(crate) const CHUNK_SIZE: Arg = Arg::integer("size").with_token("CHUNK_SIZE").optional();
pub(crate) const DUPLICATE_POLICY: Arg =
    Arg::one_of("policy", POLICIES).with_token("DUPLICATE_POLICY").optional();
pub(crate) const ON_DUPLICATE: Arg = Arg::one_of("override", POLICIES).with_token("ON_DUPLICATE").optional();
pub(crate) const IGNORE: Arg =
    Arg::block("ignore", &[Arg::integer("maxTimeDiff"), Arg::new("maxValDiff", ArgKind::Double)])
        .with_token("IGNORE")
        .optional();
pub(crate) const LABELS: Arg = Arg::block("labels", &[Arg::string("label"), Arg::string("value")])
    .with_token("LABELS")
    .multiple()
    .optional();

pub(crate) const FROM: Arg = Arg::string("fromTimestamp");
pub(crate) const TO: Arg = Arg::string("toTimestamp");
pub(crate) const LATEST: Arg = Arg::word("latest", "LATEST").optional();
pub(crate) const FILTER_BY_TS: Arg = Arg::integer("ts").with_token("FILTER_BY_TS").multiple().optional();
pub(crate) const FILTER_BY_VALUE: Arg =
    Arg::block("fbv", &[Arg::new("min", ArgKind::Double), Arg::new("max", ArgKind::Double)])
        .with_token("FILTER_BY_VALUE")
        .optional();
pub(crate) const COUNT: Arg = Arg::integer("count").with_token("COUNT").optional();
pub(crate) const AGGREGATION: Arg = Arg::block(
    "aggregation",
    &[
        Arg::string("align").with_token("ALIGN").optional(),
        Arg::string("aggregators").with_token("AGGREGATION"),
        Arg::integer("bucketDuration"),
        Arg::string("bt").with_token("BUCKETTIMESTAMP").optional(),
        Arg::word("empty", "EMPTY").optional(),
    ],
)
.optional();
