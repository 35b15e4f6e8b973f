//! Command table rows for the FT commands. The name of an index is not a key, so any node takes them.

use super::{define, query};
use crate::commands::{Arg, Flags, Group, Handler, Spec};

const INDEX: Arg = Arg::string("index");
const ALIAS: Arg = Arg::string("alias");
const QUERY: Arg = Arg::string("query");
const OPTIONS: Arg = Arg::string("option").optional().multiple();
const SCHEMA: Arg = Arg::word("schema", "SCHEMA");
const FIELDS: Arg = Arg::string("field").multiple();

const READ: Spec = Spec {
    flags: Flags::READONLY.union(Flags::WHOLE_NODE),
    group: Group::Search,
    since: "8.0.0",
    complexity: "O(n), n = matching keys",
    tips: &["dont_cache"],
    ..Spec::DEFAULT
};
const LONG_READ: Spec = Spec { flags: Flags::READONLY.union(Flags::LONG), ..READ };
/// A change runs outside the worker threads, because a standalone node syncs a file for it.
const REMOVE: Spec = Spec {
    flags: Flags::WRITE.union(Flags::NOSCRIPT).union(Flags::LONG),
    complexity: "O(n), n = indexes",
    tips: &[],
    ..READ
};
const ADD: Spec = Spec { flags: REMOVE.flags.union(Flags::DENYOOM), ..REMOVE };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "ft._list",
        arity: 1,
        complexity: "O(n), n = indexes",
        summary: "Lists the search indexes",
        run: Handler::Node(query::list),
        ..LONG_READ
    },
    Spec {
        name: "ft.aggregate",
        arity: -3,
        summary: "Groups, transforms and sorts the keys that match a query",
        args: &[INDEX, QUERY, Arg::string("step").optional().multiple()],
        run: Handler::Node(query::aggregate),
        ..READ
    },
    Spec {
        name: "ft.aliasadd",
        arity: 3,
        summary: "Gives a search index another name",
        args: &[ALIAS, INDEX],
        run: Handler::Node(define::add_alias),
        ..ADD
    },
    Spec {
        name: "ft.aliasdel",
        arity: 2,
        summary: "Deletes an alias of a search index",
        args: &[ALIAS],
        run: Handler::Node(define::delete_alias),
        ..REMOVE
    },
    Spec {
        name: "ft.aliasupdate",
        arity: 3,
        summary: "Adds an alias to a search index, or moves it there",
        args: &[ALIAS, INDEX],
        run: Handler::Node(define::update_alias),
        ..ADD
    },
    Spec {
        name: "ft.alter",
        arity: -5,
        summary: "Adds fields to a search index",
        args: &[INDEX, SCHEMA, Arg::word("add", "ADD"), FIELDS],
        run: Handler::Node(define::alter),
        ..ADD
    },
    Spec {
        name: "ft.create",
        arity: -5,
        summary: "Creates a search index over hashes or JSON documents",
        args: &[INDEX, OPTIONS, SCHEMA, FIELDS],
        run: Handler::Node(define::create),
        ..ADD
    },
    Spec {
        name: "ft.cursor",
        arity: -4,
        complexity: "O(n), n = rows",
        summary: "Reads or deletes a cursor of FT.AGGREGATE",
        args: &[
            Arg::one_of("action", &[Arg::word("read", "READ"), Arg::word("del", "DEL")]),
            INDEX,
            Arg::integer("cursor"),
            Arg::integer("count").with_token("COUNT").optional(),
        ],
        run: Handler::Node(query::cursor),
        ..LONG_READ
    },
    Spec {
        name: "ft.dropindex",
        arity: -2,
        complexity: "O(n), n = indexes, or all keys with DD",
        summary: "Drops a search index, and with DD also deletes its keys",
        args: &[INDEX, Arg::word("delete-keys", "DD").optional()],
        run: Handler::Node(define::drop_index),
        ..REMOVE
    },
    Spec {
        name: "ft.info",
        arity: 2,
        complexity: "O(n), n = shards",
        summary: "Returns the definition, the size and the progress of a search index",
        args: &[INDEX],
        run: Handler::Node(query::info),
        ..READ
    },
    Spec {
        name: "ft.search",
        arity: -3,
        summary: "Returns the keys that match a query",
        args: &[INDEX, QUERY, OPTIONS],
        run: Handler::Node(query::search),
        ..READ
    },
];
