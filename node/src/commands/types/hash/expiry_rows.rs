//! Command table rows for the hash field expiry commands.

use super::expiry;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, Keys, Spec};
use crate::commands::types::expiring::arguments::Unit;
use crate::commands::types::expiring::{self, CONDITION, EX, EXAT, PX, PXAT};
use capstan_node_store::object::Hash;

const ROW: Spec = Spec { group: Group::Hash, complexity: "O(n), n = fields given", ..Spec::DEFAULT };
const READS: Flags = Flags::READONLY.union(Flags::FAST);
const WRITES: Flags = Flags::WRITE.union(Flags::FAST);

const FIELDS: Arg =
    Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()]).with_token("FIELDS");
const PAIR: Arg = Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple();
const PAIRS: Arg = Arg::block("fields", &[Arg::integer("numfields"), PAIR]).with_token("FIELDS");

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "hexpire",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        since: "7.4.0",
        summary: "Sets the time to live of hash fields in seconds",
        args: &[Arg::key("key"), Arg::integer("seconds"), CONDITION, FIELDS],
        run: Handler::Data(|ctx, args| expiring::expire::<Hash>(ctx, args, Unit::EX)),
        ..ROW
    },
    Spec {
        name: "hexpireat",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        since: "7.4.0",
        summary: "Sets the expiry of hash fields to a Unix time in seconds",
        args: &[Arg::key("key"), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION, FIELDS],
        run: Handler::Data(|ctx, args| expiring::expire::<Hash>(ctx, args, Unit::EXAT)),
        ..ROW
    },
    Spec {
        name: "hexpiretime",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        since: "7.4.0",
        summary: "Returns the expiry of hash fields as a Unix time in seconds",
        args: &[Arg::key("key"), FIELDS],
        run: Handler::Data(|ctx, args| expiring::ttl::<Hash>(ctx, args, Unit::EXAT)),
        ..ROW
    },
    Spec {
        name: "hgetdel",
        arity: -5,
        flags: WRITES,
        keys: Keys::TAKES,
        since: "8.0.0",
        summary: "Reads fields of a hash and removes them",
        args: &[Arg::key("key"), FIELDS],
        run: Handler::Data(expiry::hgetdel),
        ..ROW
    },
    Spec {
        name: "hgetex",
        arity: -5,
        flags: WRITES,
        keys: Keys::READS_AND_CHANGES,
        since: "8.0.0",
        summary: "Reads fields of a hash and sets or removes their expiry",
        args: &[
            Arg::key("key"),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]).optional(),
            FIELDS,
        ],
        run: Handler::Data(expiry::hgetex),
        ..ROW
    },
    Spec {
        name: "hpersist",
        arity: -5,
        flags: WRITES,
        keys: Keys::CHANGES,
        since: "7.4.0",
        summary: "Removes the expiry of hash fields",
        args: &[Arg::key("key"), FIELDS],
        run: Handler::Data(expiring::persist::<Hash>),
        ..ROW
    },
    Spec {
        name: "hpexpire",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        since: "7.4.0",
        summary: "Sets the time to live of hash fields in milliseconds",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION, FIELDS],
        run: Handler::Data(|ctx, args| expiring::expire::<Hash>(ctx, args, Unit::PX)),
        ..ROW
    },
    Spec {
        name: "hpexpireat",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        since: "7.4.0",
        summary: "Sets the expiry of hash fields to a Unix time in milliseconds",
        args: &[Arg::key("key"), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION, FIELDS],
        run: Handler::Data(|ctx, args| expiring::expire::<Hash>(ctx, args, Unit::PXAT)),
        ..ROW
    },
    Spec {
        name: "hpexpiretime",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        since: "7.4.0",
        summary: "Returns the expiry of hash fields as a Unix time in milliseconds",
        args: &[Arg::key("key"), FIELDS],
        run: Handler::Data(|ctx, args| expiring::ttl::<Hash>(ctx, args, Unit::PXAT)),
        ..ROW
    },
    Spec {
        name: "hpttl",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        since: "7.4.0",
        summary: "Returns the remaining time to live of hash fields in milliseconds",
        args: &[Arg::key("key"), FIELDS],
        tips: &["nondeterministic_output"],
        run: Handler::Data(|ctx, args| expiring::ttl::<Hash>(ctx, args, Unit::PX)),
        ..ROW
    },
    Spec {
        name: "hsetex",
        arity: -6,
        flags: WRITES.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        since: "8.0.0",
        summary: "Writes fields of a hash together with their expiry",
        args: &[
            Arg::key("key"),
            Arg::one_of("key-condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")])
                .since("9.1.0")
                .optional(),
            Arg::one_of("condition", &[Arg::word("fnx", "FNX"), Arg::word("fxx", "FXX")]).optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]).optional(),
            PAIRS,
        ],
        run: Handler::Data(expiry::hsetex),
        ..ROW
    },
    Spec {
        name: "httl",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        since: "7.4.0",
        summary: "Returns the remaining time to live of hash fields in seconds",
        args: &[Arg::key("key"), FIELDS],
        tips: &["nondeterministic_output"],
        run: Handler::Data(|ctx, args| expiring::ttl::<Hash>(ctx, args, Unit::EX)),
        ..ROW
    },
];
