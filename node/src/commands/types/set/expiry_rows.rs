//! Command table rows for the expiry of set members.

use super::expiry;
use crate::commands::framework::table::{Arg, ArgKind, Flags, Group, Handler, Keys, Spec};
use crate::commands::types::expiring::arguments::Unit;
use crate::commands::types::expiring::{self, CONDITION, EX, EXAT, PX, PXAT};
use capstan_node_store::object::Set;

const ROW: Spec =
    Spec { group: Group::Set, since: "8.12.0", complexity: "O(n), n = members given", ..Spec::DEFAULT };
const READS: Flags = Flags::READONLY.union(Flags::FAST);
const WRITES: Flags = Flags::WRITE.union(Flags::FAST);

const MEMBERS: Arg = Arg::block("members", &[Arg::integer("nummembers"), Arg::string("member").multiple()])
    .with_token("MEMBERS");

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "saddex",
        arity: -5,
        flags: WRITES.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        summary: "Adds members to a set and sets their expiry",
        args: &[
            Arg::key("key"),
            Arg::one_of("condition", &[Arg::word("mnx", "MNX"), Arg::word("mxx", "MXX")]).optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]).optional(),
            MEMBERS,
        ],
        run: Handler::Data(expiry::saddex),
        ..ROW
    },
    Spec {
        name: "sexpire",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        summary: "Sets the time to live of set members in seconds",
        args: &[Arg::key("key"), Arg::integer("seconds"), CONDITION, MEMBERS],
        run: Handler::Data(|ctx, args| expiring::expire::<Set>(ctx, args, Unit::EX)),
        ..ROW
    },
    Spec {
        name: "sexpireat",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        summary: "Sets the expiry of set members to a Unix time in seconds",
        args: &[Arg::key("key"), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION, MEMBERS],
        run: Handler::Data(|ctx, args| expiring::expire::<Set>(ctx, args, Unit::EXAT)),
        ..ROW
    },
    Spec {
        name: "sexpiretime",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        summary: "Returns the expiry of set members as a Unix time in seconds",
        args: &[Arg::key("key"), MEMBERS],
        run: Handler::Data(|ctx, args| expiring::ttl::<Set>(ctx, args, Unit::EXAT)),
        ..ROW
    },
    Spec {
        name: "spersist",
        arity: -5,
        flags: WRITES,
        keys: Keys::CHANGES,
        summary: "Removes the expiry of set members",
        args: &[Arg::key("key"), MEMBERS],
        run: Handler::Data(expiring::persist::<Set>),
        ..ROW
    },
    Spec {
        name: "spexpire",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        summary: "Sets the time to live of set members in milliseconds",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION, MEMBERS],
        run: Handler::Data(|ctx, args| expiring::expire::<Set>(ctx, args, Unit::PX)),
        ..ROW
    },
    Spec {
        name: "spexpireat",
        arity: -6,
        flags: WRITES,
        keys: Keys::CHANGES,
        summary: "Sets the expiry of set members to a Unix time in milliseconds",
        args: &[Arg::key("key"), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION, MEMBERS],
        run: Handler::Data(|ctx, args| expiring::expire::<Set>(ctx, args, Unit::PXAT)),
        ..ROW
    },
    Spec {
        name: "spexpiretime",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        summary: "Returns the expiry of set members as a Unix time in milliseconds",
        args: &[Arg::key("key"), MEMBERS],
        run: Handler::Data(|ctx, args| expiring::ttl::<Set>(ctx, args, Unit::PXAT)),
        ..ROW
    },
    Spec {
        name: "spttl",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        summary: "Returns the time to live of set members in milliseconds",
        args: &[Arg::key("key"), MEMBERS],
        tips: &["nondeterministic_output"],
        run: Handler::Data(|ctx, args| expiring::ttl::<Set>(ctx, args, Unit::PX)),
        ..ROW
    },
    Spec {
        name: "sttl",
        arity: -5,
        flags: READS,
        keys: Keys::READS,
        summary: "Returns the time to live of set members in seconds",
        args: &[Arg::key("key"), MEMBERS],
        tips: &["nondeterministic_output"],
        run: Handler::Data(|ctx, args| expiring::ttl::<Set>(ctx, args, Unit::EX)),
        ..ROW
    },
];
