//! Command table rows for XGROUP and XINFO.

use super::rows::COUNT;
use super::{BASE, group, info};
use crate::commands::framework::help;
use crate::commands::framework::table::{Arg, Flags, Handler, KeySpec, KeyUse, Keys, Spec};

const KEY: Arg = Arg::key("key");
const GROUP: Arg = Arg::string("group");
const CONSUMER: Arg = Arg::string("consumer");
const LAST_ID: Arg = Arg::one_of("id-selector", &[Arg::string("id"), Arg::word("new-id", "$")]);
const ENTRIES_READ: Arg = Arg::integer("entries-read").with_token("ENTRIESREAD").optional();

const ADDS: Keys = Keys::of(&[KeySpec::at(2, KeyUse::ADDS)]);
const DROPS: Keys = Keys::of(&[KeySpec::at(2, KeyUse::DROPS)]);
const READS: Keys = Keys::of(&[KeySpec::at(2, KeyUse::READS)]);

const XGROUP: Spec = Spec { container: "xgroup", flags: Flags::WRITE, ..BASE };
const XINFO: Spec = Spec { container: "xinfo", flags: Flags::READONLY, keys: READS, ..BASE };
const HELP: Spec = Spec {
    name: "help",
    arity: 2,
    flags: Flags::LOADING.union(Flags::STALE),
    summary: "Lists these subcommands",
    run: Handler::Data(help::show),
    ..BASE
};

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "xgroup",
        arity: -2,
        complexity: "That of the subcommand",
        summary: "Creates, changes and removes consumer groups and consumers",
        subcommands: &[
            Spec {
                name: "create",
                arity: -5,
                flags: Flags::WRITE.union(Flags::DENYOOM),
                keys: ADDS,
                summary: "Creates a consumer group that reads after an ID",
                args: &[KEY, GROUP, LAST_ID, Arg::word("mkstream", "MKSTREAM").optional(), ENTRIES_READ],
                history: &[("7.0.0", "ENTRIESREAD")],
                run: Handler::Data(group::create),
                ..XGROUP
            },
            Spec {
                name: "createconsumer",
                arity: 5,
                flags: Flags::WRITE.union(Flags::DENYOOM),
                keys: ADDS,
                since: "6.2.0",
                summary: "Creates a consumer in a group",
                args: &[KEY, GROUP, CONSUMER],
                run: Handler::Data(group::create_consumer),
                ..XGROUP
            },
            Spec {
                name: "delconsumer",
                arity: 5,
                keys: DROPS,
                complexity: "O(p), p = its pending entries",
                summary: "Removes a consumer with its pending entries",
                args: &[KEY, GROUP, CONSUMER],
                work: Some(group::work),
                run: Handler::Data(group::delete_consumer),
                ..XGROUP
            },
            Spec {
                name: "destroy",
                arity: 4,
                keys: DROPS,
                complexity: "O(p), p = its pending entries",
                summary: "Removes a consumer group",
                args: &[KEY, GROUP],
                work: Some(group::work),
                run: Handler::Data(group::destroy),
                ..XGROUP
            },
            Spec { container: "xgroup", ..HELP },
            Spec {
                name: "setid",
                arity: -5,
                keys: Keys::of(&[KeySpec::at(2, KeyUse::CHANGES)]),
                summary: "Sets the ID after which a consumer group reads",
                args: &[KEY, GROUP, LAST_ID, ENTRIES_READ],
                history: &[("7.0.0", "ENTRIESREAD")],
                run: Handler::Data(group::set_id),
                ..XGROUP
            },
        ],
        ..BASE
    },
    Spec {
        name: "xinfo",
        arity: -2,
        complexity: "That of the subcommand",
        summary: "Describes a stream, its consumer groups and their consumers",
        subcommands: &[
            Spec {
                name: "consumers",
                arity: 4,
                complexity: "O(n), n = consumers",
                summary: "Lists the consumers of a group",
                args: &[KEY, GROUP],
                tips: &["nondeterministic_output"],
                history: &[("7.2.0", "the field inactive")],
                run: Handler::Data(info::consumers),
                ..XINFO
            },
            Spec {
                name: "groups",
                arity: 3,
                complexity: "O(n), n = groups",
                summary: "Lists the consumer groups of a stream",
                args: &[KEY],
                history: &[("7.0.0", "the fields entries-read and lag")],
                run: Handler::Data(info::groups),
                ..XINFO
            },
            Spec { container: "xinfo", ..HELP },
            Spec {
                name: "stream",
                arity: -3,
                complexity: "O(1), and O(n) for n items that FULL returns",
                summary: "Describes a stream",
                args: &[KEY, Arg::block("full", &[COUNT]).with_token("FULL").optional()],
                history: &[
                    ("6.0.0", "FULL"),
                    ("7.0.0", "counters and lag"),
                    ("7.2.0", "the field active-time"),
                ],
                work: Some(info::work),
                run: Handler::Data(info::stream),
                ..XINFO
            },
        ],
        ..BASE
    },
];
