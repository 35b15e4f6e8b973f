//! Command table rows for DUMP, RESTORE and MIGRATE.

use super::{dump, migrate, restore};
use crate::commands::framework::table::{
    Advertised, Arg, Categories, Flags, Group, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};
use crate::commands::framework::work;

/// The row of RESTORE, which is also the base for RESTORE-ASKING.
const RESTORE: Spec = Spec {
    name: "restore",
    arity: -4,
    flags: Flags::WRITE.union(Flags::DENYOOM),
    keys: Keys::REPLACES,
    since: "2.6.0",
    categories: Some(Categories::KEYSPACE.union(Categories::DANGEROUS)),
    complexity: "O(n), n = bytes of the value",
    summary: "Creates a key from a value serialized by DUMP on this or another server",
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

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "2.6.0",
        complexity: "O(n), n = bytes of the value",
        summary: "Serializes a value for RESTORE on Capstan or on Redis 7.0 and later",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        work: Some(work::all),
        run: Handler::Node(dump::dump),
        ..Spec::DEFAULT
    },
    Spec {
        name: "migrate",
        arity: -6,
        flags: Flags::WRITE.union(Flags::LINKED),
        keys: Keys::of(&[
            KeySpec::new(
                KeyPositions::Chosen { advertised: Advertised::At(3), find: migrate::single_key },
                KeyUse::TAKES,
            ),
            KeySpec::new(
                KeyPositions::Chosen { advertised: Advertised::AllAfter("KEYS"), find: migrate::listed_keys },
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
        summary: "Like RESTORE, for a slot that this node is importing; sent by MIGRATE",
        ..RESTORE
    },
];
