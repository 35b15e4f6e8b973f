//! Command table rows for the commands that add, read and remove stream entries.

use super::{BASE, add, delete, idempotent, range, read, trim};
use crate::commands::framework::table::{
    Advertised, Arg, Flags, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};

const STRATEGY: Arg =
    Arg::one_of("strategy", &[Arg::word("maxlen", "MAXLEN"), Arg::word("minid", "MINID").since("6.2.0")]);
const OPERATOR: Arg = Arg::one_of("operator", &[Arg::word("equal", "="), Arg::word("approximately", "~")]);
const TRIM: Arg = Arg::block(
    "trim",
    &[
        STRATEGY,
        OPERATOR.optional(),
        Arg::string("threshold"),
        Arg::integer("count").with_token("LIMIT").since("6.2.0").optional(),
    ],
);
const IDEMPOTENCY: Arg = Arg::one_of(
    "idempotency",
    &[
        Arg::string("producer").with_token("IDMPAUTO"),
        Arg::block("idmp", &[Arg::string("producer"), Arg::string("idempotent-id")]).with_token("IDMP"),
    ],
);
pub(super) const REFERENCES: Arg = Arg::one_of(
    "references",
    &[Arg::word("keepref", "KEEPREF"), Arg::word("delref", "DELREF"), Arg::word("acked", "ACKED")],
)
.optional();
pub(super) const IDS: Arg =
    Arg::block("ids", &[Arg::integer("numids"), Arg::string("id").multiple()]).with_token("IDS");
pub(super) const COUNT: Arg = Arg::integer("count").with_token("COUNT").optional();
pub(super) const MAX_COUNT: Arg = Arg::integer("maxcount").with_token("MAXCOUNT").since("8.10.0").optional();
pub(super) const MAX_SIZE: Arg = Arg::integer("maxsize").with_token("MAXSIZE").since("8.10.0").optional();
pub(super) const BLOCK: Arg = Arg::integer("milliseconds").with_token("BLOCK").optional();
pub(super) const STREAMS: Arg =
    Arg::block("streams", &[Arg::key("key").multiple(), Arg::string("id").multiple()]).with_token("STREAMS");

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "xadd",
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(1), and O(n) for n entries trimmed",
        summary: "Appends an entry to a stream, and trims the stream if asked to",
        args: &[
            Arg::key("key"),
            Arg::word("nomkstream", "NOMKSTREAM").since("6.2.0").optional(),
            REFERENCES.since("8.2.0"),
            IDEMPOTENCY.since("8.6.0").optional(),
            TRIM.optional(),
            Arg::one_of("id-selector", &[Arg::word("auto-id", "*"), Arg::string("id")]),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        tips: &["nondeterministic_output"],
        history: &[
            ("6.2.0", "NOMKSTREAM, MINID and LIMIT"),
            ("7.0.0", "IDs of the form ms-*"),
            ("8.2.0", "KEEPREF, DELREF and ACKED"),
            ("8.6.0", "IDMP and IDMPAUTO"),
        ],
        run: Handler::Data(add::xadd),
        ..BASE
    },
    Spec {
        name: "xcfgset",
        arity: -2,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "8.6.0",
        summary: "Sets how many idempotent IDs a stream keeps, and for how long",
        args: &[
            Arg::key("key"),
            Arg::integer("seconds").with_token("IDMP-DURATION").optional(),
            Arg::integer("count").with_token("IDMP-MAXSIZE").optional(),
        ],
        run: Handler::Data(idempotent::xcfgset),
        ..BASE
    },
    Spec {
        name: "xdel",
        arity: -3,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        complexity: "O(log n) for each ID, n = entries",
        summary: "Deletes entries of a stream",
        args: &[Arg::key("key"), Arg::string("id").multiple()],
        run: Handler::Data(delete::xdel),
        ..BASE
    },
    Spec {
        name: "xdelex",
        arity: -5,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        since: "8.2.0",
        complexity: "O(g log n) for each ID, g = groups, n = entries",
        summary: "Deletes entries of a stream, with options for handling pending entries",
        args: &[Arg::key("key"), REFERENCES, IDS],
        run: Handler::Data(delete::xdelex),
        ..BASE
    },
    Spec {
        name: "xidmprecord",
        arity: 5,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "8.6.2",
        summary: "Records a producer's idempotent ID for an existing entry",
        args: &[Arg::key("key"), Arg::string("producer"), Arg::string("idempotent-id"), Arg::string("id")],
        run: Handler::Data(idempotent::xidmprecord),
        ..BASE
    },
    Spec {
        name: "xlen",
        arity: 2,
        flags: Flags::READONLY.union(Flags::FAST),
        keys: Keys::INSPECTS,
        summary: "Counts the entries of a stream",
        args: &[Arg::key("key")],
        run: Handler::Data(range::xlen),
        ..BASE
    },
    Spec {
        name: "xrange",
        arity: -4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(log n + m), n = entries, m = entries returned",
        summary: "Returns the entries of a stream between two IDs",
        args: &[Arg::key("key"), Arg::string("start"), Arg::string("end"), COUNT],
        history: &[("6.2.0", "exclusive bounds")],
        work: Some(range::work),
        run: Handler::Data(range::xrange),
        ..BASE
    },
    Spec {
        name: "xread",
        arity: -4,
        flags: Flags::READONLY.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::new(
            KeyPositions::Chosen { advertised: Advertised::FirstHalf("STREAMS", 1), find: read::keys },
            KeyUse::READS,
        )]),
        complexity: "O(log n + m) for each stream, n = entries, m = entries returned",
        summary: "Returns the entries of streams after given IDs, and can wait for them",
        args: &[COUNT, MAX_COUNT, MAX_SIZE, BLOCK, STREAMS],
        history: &[("7.4.0", "the ID +"), ("8.10.0", "MAXCOUNT and MAXSIZE")],
        work: Some(read::work),
        run: Handler::Data(read::xread),
        ..BASE
    },
    Spec {
        name: "xrevrange",
        arity: -4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(log n + m), n = entries, m = entries returned",
        summary: "Returns the entries of a stream between two IDs, newest first",
        args: &[Arg::key("key"), Arg::string("end"), Arg::string("start"), COUNT],
        history: &[("6.2.0", "exclusive bounds")],
        work: Some(range::work),
        run: Handler::Data(range::xrevrange),
        ..BASE
    },
    Spec {
        name: "xsetid",
        arity: -3,
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
        keys: Keys::CHANGES,
        summary: "Sets the last ID and the counters of a stream",
        complexity: "O(1), or O(p) for the ID 0-0, p = pending entries",
        args: &[
            Arg::key("key"),
            Arg::string("last-id"),
            Arg::integer("entries-added").with_token("ENTRIESADDED").since("7.0.0").optional(),
            Arg::string("max-deleted-id").with_token("MAXDELETEDID").since("7.0.0").optional(),
        ],
        history: &[("7.0.0", "ENTRIESADDED and MAXDELETEDID")],
        work: Some(add::xsetid_work),
        run: Handler::Data(add::xsetid),
        ..BASE
    },
    Spec {
        name: "xtrim",
        arity: -4,
        flags: Flags::WRITE,
        keys: Keys::DROPS,
        complexity: "O(n), n = entries removed",
        summary: "Removes the oldest entries of a stream",
        args: &[Arg::key("key"), TRIM, REFERENCES.since("8.2.0")],
        tips: &["nondeterministic_output"],
        history: &[("6.2.0", "MINID and LIMIT"), ("8.2.0", "KEEPREF, DELREF and ACKED")],
        work: Some(trim::work),
        run: Handler::Data(trim::xtrim),
        ..BASE
    },
];
