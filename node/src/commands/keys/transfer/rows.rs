//! The rows of the commands that carry values between servers.

use super::{dump, migrate, restore};
use crate::commands::framework::table::{
    Arg, Categories, Flags, Group, Handler, KeySpec, KeyUse, Keys, Place, Shown, Spec,
};
use crate::commands::framework::work;

/// What RESTORE and its twin have in common.
const RESTORE: Spec = Spec {
    name: "restore",
    arity: -4,
    flags: Flags::WRITE.union(Flags::DENYOOM),
    keys: Keys::REPLACES,
    since: "2.6.0",
    categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
    complexity: "O(n), n = bytes of the value",
    summary: "Makes a key with the value that DUMP has told, here or elsewhere",
    args: &[
        Arg::key("key"),
        Arg::integer("ttl"),
        Arg::string("serialized-value"),
        Arg::word("replace", "REPLACE").since("3.0.0").optional(),
        Arg::word("absttl", "ABSTTL").since("5.0.0").optional(),
        Arg::integer("seconds").with_token("IDLETIME").since("5.0.0").optional(),
        Arg::integer("frequency").with_token("FREQ").since("5.0.0").optional(),
    ],
    history: &[("3.0.0", "REPLACE"), ("5.0.0", "ABSTTL, IDLETIME and FREQ")],
    work: Some(restore::work),
    run: Handler::Node(restore::restore),
    ..Spec::DEFAULT
};

/// The rows.
pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.6.0",
        complexity: "O(n), n = bytes of the value",
        summary: "Tells a value as bytes that RESTORE takes, here and on any Redis from 7.0 on",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        work: Some(work::all),
        run: Handler::Node(dump::dump),
        ..Spec::DEFAULT
    },
    Spec {
        name: "migrate",
        arity: -6,
        flags: Flags::WRITE,
        keys: Keys::of(&[
            KeySpec::new(Place::Chosen { shown: Shown::At(3), find: migrate::single_key }, KeyUse::TAKES),
            KeySpec::new(
                Place::Chosen { shown: Shown::Behind("KEYS"), find: migrate::listed_keys },
                KeyUse::TAKES,
            ),
        ]),
        since: "2.6.0",
        categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
        complexity: "O(n), n = bytes of the values, here, there and on the way",
        summary: "Moves keys to another server, or copies them there",
        args: &[
            Arg::string("host"),
            Arg::integer("port"),
            Arg::one_of("key-or-list", &[Arg::key("key"), Arg::word("list-follows", "\"\"")]),
            Arg::integer("destination-db"),
            Arg::integer("timeout"),
            Arg::word("copy", "COPY").since("3.0.0").optional(),
            Arg::word("replace", "REPLACE").since("3.0.0").optional(),
            Arg::one_of(
                "login",
                &[
                    Arg::string("password").with_token("AUTH").since("4.0.7").optional(),
                    Arg::block("user", &[Arg::string("username"), Arg::string("password")])
                        .with_token("AUTH2")
                        .since("6.0.0")
                        .optional(),
                ],
            )
            .optional(),
            Arg::key("key").with_token("KEYS").since("3.0.6").optional().multiple(),
        ],
        tips: &["nondeterministic_output"],
        history: &[("3.0.0", "COPY and REPLACE"), ("3.0.6", "KEYS"), ("4.0.7", "AUTH"), ("6.0.0", "AUTH2")],
        work: Some(work::all),
        secrets: Some(migrate::secrets),
        run: Handler::Node(migrate::migrate),
        ..Spec::DEFAULT
    },
    RESTORE,
    Spec {
        name: "restore-asking",
        flags: RESTORE.flags.union(Flags::ASKING).union(Flags::SYSTEM),
        group: Group::Server,
        since: "3.0.0",
        summary: "RESTORE into a slot that is on its way here: what MIGRATE sends",
        ..RESTORE
    },
];
