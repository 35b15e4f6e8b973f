//! The rows of CLUSTER's subcommands and of READONLY, READWRITE and ASKING.

use super::super::{Arg, Flags, Group, Spec};
use super::moving::{redis, valkey};
use crate::commands::Handler;
use crate::commands::framework::help;
use crate::commands::framework::table::{ArgKind, Categories};

const STALE: Flags = Flags::STALE;
const ADMIN: Flags = Flags::STALE.union(Flags::ADMIN);
/// Looks into one slot that no argument names as a key.
const PEEK: Flags = Flags::STALE.union(Flags::WHOLE_NODE);
const VARIES: &[&str] = &["nondeterministic_output"];
const NODE_ID: &[Arg] = &[Arg::string("node-id")];
const SLOT_LIST: &[Arg] = &[Arg::integer("slot").multiple()];
const RANGES: Arg = Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple();
const RANGE_LIST: &[Arg] = &[RANGES];
const ID_OR_ALL: &[Arg] = &[Arg::string("task-id").with_token("ID"), Arg::word("all", "ALL")];

const BASE: Spec = Spec {
    container: "cluster",
    arity: 2,
    flags: STALE,
    group: Group::Cluster,
    since: "3.0.0",
    ..Spec::DEFAULT
};

/// A verb that changes the cluster.
const CHANGE: Spec = Spec { flags: ADMIN, run: Handler::Node(super::change::run), ..BASE };

const WORD: Spec = Spec {
    container: "",
    arity: 1,
    flags: Flags::FAST,
    group: Group::Cluster,
    categories: Some(Categories::CONNECTION),
    since: "3.0.0",
    ..Spec::DEFAULT
};

/// The family.
pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "asking",
        summary: "Lets the next command into a slot that is still moving here",
        run: Handler::Node(super::asking),
        ..WORD
    },
    Spec {
        name: "cluster",
        container: "",
        arity: -2,
        flags: Flags::empty(),
        complexity: "That of the subcommand",
        summary: "Shows and changes the cluster: nodes, shards and who has which slot",
        subcommands: SUBCOMMANDS,
        ..BASE
    },
    Spec {
        name: "readonly",
        flags: Flags::FAST.union(Flags::LOADING).union(Flags::STALE),
        summary: "Lets this connection read from a replica",
        run: Handler::Node(super::readonly),
        ..WORD
    },
    Spec {
        name: "readwrite",
        flags: Flags::FAST.union(Flags::LOADING).union(Flags::STALE),
        summary: "Takes READONLY back",
        run: Handler::Node(super::readwrite),
        ..WORD
    },
];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "addslots",
        arity: -3,
        complexity: "O(n), n = slots",
        summary: "Gives this node slots that nobody has",
        args: SLOT_LIST,
        ..CHANGE
    },
    Spec {
        name: "addslotsrange",
        arity: -4,
        since: "7.0.0",
        complexity: "O(n), n = slots",
        summary: "Gives this node ranges of slots that nobody has",
        args: RANGE_LIST,
        ..CHANGE
    },
    Spec {
        name: "bumpepoch",
        summary: "Raises this node's config epoch above all others",
        tips: VARIES,
        ..CHANGE
    },
    Spec {
        name: "cancelslotmigrations",
        since: "9.0.0",
        complexity: "O(n), n = moves",
        summary: "Gives up all moves of slots away from this node",
        run: Handler::Node(valkey::cancel_all),
        ..CHANGE
    },
    Spec {
        name: "count-failure-reports",
        arity: 3,
        flags: ADMIN,
        summary: "Counts who reports a node as failed: nobody, as the meta group judges",
        args: NODE_ID,
        tips: VARIES,
        run: Handler::Node(super::count_failure_reports),
        ..BASE
    },
    Spec {
        name: "countkeysinslot",
        arity: 3,
        flags: PEEK,
        summary: "Counts the keys of a slot on this node",
        args: &[Arg::integer("slot")],
        run: Handler::Node(super::keys::count),
        ..BASE
    },
    Spec {
        name: "delslots",
        arity: -3,
        complexity: "O(n), n = slots",
        summary: "Leaves slots of this node without an owner; their keys stay here",
        args: SLOT_LIST,
        ..CHANGE
    },
    Spec {
        name: "delslotsrange",
        arity: -4,
        since: "7.0.0",
        complexity: "O(n), n = slots",
        summary: "Leaves ranges of slots without an owner; their keys stay here",
        args: RANGE_LIST,
        ..CHANGE
    },
    Spec {
        name: "failover",
        arity: -2,
        summary: "Makes this replica the primary of its shard",
        args: &[Arg::one_of("options", &[Arg::word("force", "FORCE"), Arg::word("takeover", "TAKEOVER")])
            .optional()],
        run: Handler::Node(super::failover::run),
        ..CHANGE
    },
    Spec {
        name: "flushslot",
        arity: -3,
        flags: Flags::WRITE.union(Flags::ADMIN).union(Flags::WHOLE_NODE).union(Flags::LONG),
        categories: Some(Categories::KEYSPACE),
        since: "9.0.0",
        complexity: "O(n), n = keys of the slot",
        summary: "Deletes all keys of a slot on this node",
        args: &[
            Arg::integer("slot"),
            Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).optional(),
        ],
        run: Handler::Node(super::keys::flush),
        ..BASE
    },
    Spec {
        name: "flushslots",
        summary: "Leaves all slots of a node without data without an owner",
        ..CHANGE
    },
    Spec {
        name: "forget",
        arity: 3,
        summary: "Takes a node out of the cluster; it can join again at once",
        args: NODE_ID,
        ..CHANGE
    },
    Spec {
        name: "getkeysinslot",
        arity: 4,
        flags: PEEK,
        complexity: "O(n), n = keys returned",
        summary: "Names some keys of a slot on this node",
        args: &[Arg::integer("slot"), Arg::integer("count")],
        tips: VARIES,
        run: Handler::Node(super::keys::get),
        ..BASE
    },
    Spec {
        name: "getslotmigrations",
        flags: ADMIN,
        since: "9.0.0",
        complexity: "O(n), n = moves",
        summary: "Shows the moves of slots from and to this shard, and how the last ones ended",
        run: Handler::Node(valkey::list),
        ..BASE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        since: "5.0.0",
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "info",
        summary: "Says whether the cluster serves, and how large it is",
        tips: VARIES,
        run: Handler::Node(super::info),
        ..BASE
    },
    Spec {
        name: "keyslot",
        arity: 3,
        complexity: "O(n), n = bytes of the key",
        summary: "Tells which slot a key belongs to",
        args: &[Arg::string("key")],
        run: Handler::Node(super::keyslot),
        ..BASE
    },
    Spec {
        name: "links",
        since: "7.0.0",
        summary: "Lists links between nodes: none, as nodes do not gossip",
        tips: VARIES,
        run: Handler::Node(super::links),
        ..BASE
    },
    Spec {
        name: "meet",
        arity: -4,
        summary: "Brings two nodes of the same meta group into one cluster",
        args: &[
            Arg::string("ip"),
            Arg::integer("port"),
            Arg::integer("cluster-bus-port").since("4.0.0").optional(),
        ],
        history: &[("4.0.0", "the port of the cluster bus")],
        ..CHANGE
    },
    Spec {
        name: "migrateslots",
        arity: -4,
        since: "9.0.0",
        complexity: "O(n), n = slots",
        summary: "Begins to move slots of this node to other primaries, with their keys",
        args: &[Arg::block(
            "move",
            &[RANGES.with_token("SLOTSRANGE"), Arg::string("node-id").with_token("NODE")],
        )
        .multiple()],
        run: Handler::Node(valkey::migrate),
        ..CHANGE
    },
    Spec {
        name: "migration",
        arity: -4,
        since: "8.4.0",
        complexity: "O(n), n = slots or moves",
        summary: "Begins to move slots here with their keys; gives up or shows moves",
        args: &[Arg::one_of(
            "action",
            &[
                RANGES.with_token("IMPORT"),
                Arg::one_of("cancel", ID_OR_ALL).with_token("CANCEL"),
                Arg::one_of("status", ID_OR_ALL).with_token("STATUS"),
            ],
        )],
        run: Handler::Node(redis::migration),
        ..CHANGE
    },
    Spec { name: "myid", summary: "Tells this node's id", run: Handler::Node(super::myid), ..BASE },
    Spec {
        name: "myshardid",
        since: "7.2.0",
        summary: "Tells the id of this node's shard",
        tips: VARIES,
        run: Handler::Node(super::myshardid),
        ..BASE
    },
    Spec {
        name: "nodes",
        complexity: "O(n), n = nodes",
        summary: "Shows every node, a line each, with its role and slots",
        tips: VARIES,
        run: Handler::Node(super::nodes),
        ..BASE
    },
    Spec {
        name: "replicas",
        arity: 3,
        flags: ADMIN,
        since: "5.0.0",
        complexity: "O(n), n = replicas",
        summary: "Shows the replicas of a primary, a line each",
        args: NODE_ID,
        tips: VARIES,
        run: Handler::Node(super::replicas),
        ..BASE
    },
    Spec {
        name: "replicate",
        arity: 3,
        summary: "Makes this node a replica of another",
        args: NODE_ID,
        ..CHANGE
    },
    Spec {
        name: "reset",
        arity: -2,
        flags: ADMIN.union(Flags::NOSCRIPT),
        complexity: "O(n), n = nodes",
        summary: "Takes this node out of its cluster; it keeps its id",
        args: &[Arg::one_of("reset-type", &[Arg::word("hard", "HARD"), Arg::word("soft", "SOFT")]).optional()],
        ..CHANGE
    },
    Spec {
        name: "saveconfig",
        flags: ADMIN,
        summary: "Answers OK: what a node must remember is on disk already",
        run: Handler::Node(super::ok),
        ..BASE
    },
    Spec {
        name: "set-config-epoch",
        arity: 3,
        summary: "Names the config epoch that this node joins with",
        args: &[Arg::integer("config-epoch")],
        ..CHANGE
    },
    Spec {
        name: "setslot",
        arity: -4,
        summary: "Opens a slot so that its keys can move one by one, closes it, or names its owner",
        args: &[
            Arg::integer("slot"),
            Arg::one_of(
                "subcommand",
                &[
                    Arg::string("node-id").with_token("IMPORTING"),
                    Arg::string("node-id").with_token("MIGRATING"),
                    Arg::string("node-id").with_token("NODE"),
                    Arg::new("stable", ArgKind::PureToken).with_token("STABLE"),
                ],
            ),
        ],
        ..CHANGE
    },
    Spec {
        name: "shards",
        since: "7.0.0",
        complexity: "O(n), n = nodes",
        summary: "Lists the shards with their slots and nodes",
        tips: VARIES,
        run: Handler::Node(super::shards),
        ..BASE
    },
    Spec {
        name: "slaves",
        instead: Some(("5.0.0", "`CLUSTER REPLICAS`")),
        arity: 3,
        flags: ADMIN,
        complexity: "O(n), n = replicas",
        summary: "Older name of CLUSTER REPLICAS",
        args: NODE_ID,
        tips: VARIES,
        run: Handler::Node(super::replicas),
        ..BASE
    },
    Spec {
        name: "slot-stats",
        arity: -4,
        flags: PEEK.union(Flags::LONG),
        since: "8.2.0",
        complexity: "O(n log n), n = slots of this node",
        summary: "Tells how much is in slots of this node",
        args: &[Arg::one_of(
            "filter",
            &[
                Arg::block(
                    "slotsrange",
                    &[Arg::integer("start-slot").with_token("SLOTSRANGE"), Arg::integer("end-slot")],
                ),
                Arg::block(
                    "orderby",
                    &[
                        Arg::string("metric").with_token("ORDERBY"),
                        Arg::integer("limit").with_token("LIMIT").optional(),
                        Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")])
                            .optional(),
                    ],
                ),
            ],
        )],
        tips: VARIES,
        run: Handler::Node(super::keys::stats),
        ..BASE
    },
    Spec {
        name: "slots",
        instead: Some(("7.0.0", "`CLUSTER SHARDS`")),
        complexity: "O(n), n = nodes",
        summary: "Lists ranges of slots with the nodes that have them",
        tips: VARIES,
        history: &[("4.0.0", "ids of nodes"), ("7.0.0", "other addresses of nodes")],
        run: Handler::Node(super::owners),
        ..BASE
    },
];
