//! Decides where a gateway client's command runs. It does no I/O.

use super::merge::Merge;
use crate::commands::framework::invoke::call::no_cluster_support;
use crate::commands::{Args, Flags, Group, Spec};
use capstan_node_resp::Error;
use capstan_proto::slot::Slot;

/// The facts on which a route depends, apart from the command.
#[derive(Debug, Clone, Copy)]
pub(super) struct RouteContext {
    pub(super) is_sharded: bool,
    pub(super) is_pinned: bool,
    /// Whether commands on several slots are allowed (`gateway-cross-slot`).
    pub(super) splits: bool,
}

/// Where a command runs.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Route {
    /// On this node, because it concerns the connection or this node's process.
    Local,
    /// On this node. Inside a transaction, on the node that runs the transaction.
    Anywhere,
    /// INFO, whose key counts come from all shards.
    Info,
    /// MULTI, EXEC, DISCARD, WATCH or UNWATCH.
    Transaction,
    /// On the primary of this slot. In a plain group, all keys count as being in one slot.
    Slot(Slot),
    /// On the primary of the client's default slot.
    AnyPrimary,
    /// As one command for each slot of its keys.
    Split(Merge),
    /// Here, on copies of its keys.
    Algebra,
    /// On all shards, each for its slots of database 0.
    Database,
    AllPrimaries(Merge),
    AllNodes(Merge),
    /// WAIT or WAITAOF, on the shards to which the client has written.
    Wait,
    Refused(Error),
}

pub(super) fn cross_slot() -> Error {
    let remedy = "give them one hash tag, or use a pinned database by adding /1 to the URL";
    Error::Custom(format!("{}: {remedy}", Error::CrossSlot).into())
}

/// Returns the route of a command whose number of arguments is valid.
pub(super) fn of(spec: &Spec, args: Args<'_>, context: RouteContext) -> Route {
    if spec.group == Group::Transactions {
        return Route::Transaction;
    }
    if spec.group == Group::Cluster {
        return Route::Refused(no_cluster_support());
    }
    let is_exceptional = spec.flags.intersects(Flags::ADMIN.union(Flags::ASKING)) || spec.name == "migrate";
    match args.key_count() {
        1.. if is_exceptional => Route::Refused(of_one_node(spec)),
        1.. => with_keys(spec, args, context),
        0 => without_keys(spec, args, context),
    }
}

/// Returns the slot of all keys of a command, or `None` if they are in several.
pub(super) fn common_slot(args: Args<'_>, context: RouteContext) -> Option<Slot> {
    let first = args.keys().next()?.slot;
    match context.is_sharded {
        true => args.keys().all(|key| key.slot == first).then_some(first),
        false => Some(Slot::FIRST),
    }
}

fn with_keys(spec: &Spec, args: Args<'_>, context: RouteContext) -> Route {
    if context.is_sharded && spec.name == "move" {
        return Route::Refused(between_databases(spec));
    }
    if let Some(slot) = common_slot(args, context) {
        return Route::Slot(slot);
    }
    // A move between slots is not offered, because a crash between its halves would lose or duplicate data.
    match spec.name {
        _ if !context.splits => Route::Refused(cross_slot()),
        "mget" | "json.mget" => Route::Split(Merge::Values(Vec::new())),
        "exists" | "touch" => Route::Split(Merge::Count),
        "del" | "unlink" => Route::Split(Merge::DeletedCount),
        "mset" if args.len().is_multiple_of(2) => Route::Refused(Error::WrongArity(spec.name.into())),
        "mset" => Route::Split(Merge::AllWritten),
        "ts.madd" if args.len() % 3 != 1 => Route::Refused(Error::WrongArity(spec.name.into())),
        "ts.madd" => Route::Split(Merge::Results(Vec::new())),
        "sunion" | "sinter" | "sdiff" | "pfcount" => Route::Algebra,
        "sunioncard" | "sintercard" | "sdiffcard" => Route::Algebra,
        "zunion" | "zinter" | "zdiff" | "zintercard" => Route::Algebra,
        _ => Route::Refused(cross_slot()),
    }
}

fn without_keys(spec: &Spec, args: Args<'_>, context: RouteContext) -> Route {
    let spans_shards = context.is_sharded && !context.is_pinned;
    let names_ids = || (2..args.len()).any(|at| args.is(at, "ID"));
    match (spec.container, spec.name) {
        (_, "help") => Route::Anywhere,
        ("", "ping" | "echo" | "time" | "role" | "lolwut" | "lastsave" | "publish" | "command") => {
            Route::Anywhere
        }
        ("command", _) | ("config", "get") | ("module", "list") => Route::Anywhere,
        ("", "select") if !context.is_sharded => Route::Anywhere,
        ("", "info") => Route::Info,
        ("", "wait" | "waitaof") => Route::Wait,
        ("", "spublish") if context.is_sharded => Route::Slot(Slot::of_key(args.at(1))),

        ("", "flushall") if context.is_sharded => Route::Database,
        ("", "dbsize" | "keys" | "randomkey" | "scan" | "flushdb") if spans_shards => Route::Database,
        ("bless", "scan") if spans_shards => Route::Database,
        ("", "swapdb") if context.is_sharded => Route::Refused(between_databases(spec)),
        ("", "dbsize" | "flushall" | "flushdb" | "swapdb" | "spublish") => Route::AnyPrimary,

        ("script", "load") if spans_shards => Route::AllPrimaries(Merge::First),
        ("script", "exists") if spans_shards => Route::AllPrimaries(Merge::Maximum),
        ("script", "flush") if context.is_sharded => Route::AllPrimaries(Merge::First),
        ("script" | "function", "kill") if spans_shards => Route::AllPrimaries(Merge::Killed),
        ("function", "stats") if spans_shards => Route::AllPrimaries(Merge::RunningFunction),

        ("client", "list") if !names_ids() => Route::AllNodes(Merge::Lines),
        ("pubsub", "channels" | "shardchannels") => Route::AllNodes(Merge::Union),
        ("pubsub", _) => Route::AllNodes(Merge::Count),

        ("client", "kill" | "unblock" | "pause" | "unpause" | "maint_notifications") | ("", "migrate") => {
            Route::Refused(of_one_node(spec))
        }
        ("acl" | "slowlog" | "commandlog" | "latency" | "memory" | "module", _) => Route::Local,
        ("config", "set") | ("script", "debug") => Route::Local,
        ("himport", "prepare" | "discard" | "discardall") => Route::Local,
        _ if matches!(spec.group, Group::Connection | Group::Pubsub) => Route::Local,
        _ if spec.group == Group::Server => Route::Refused(of_one_node(spec)),
        _ => Route::AnyPrimary,
    }
}

fn of_one_node(spec: &Spec) -> Error {
    Error::err(format!(
        "Command '{}' concerns one node, so the gateway refuses it: send it to that node's client port",
        spec.full_name()
    ))
}

fn between_databases(spec: &Spec) -> Error {
    Error::err(format!(
        "Command '{}' is not allowed in a sharded cluster, whose databases are on different nodes: copy keys with DUMP \
         and RESTORE",
        spec.full_name()
    ))
}

/// Returns whether a command may be sent again although it may have run.
pub(super) fn is_repeatable(spec: &Spec) -> bool {
    spec.flags.contains(Flags::READONLY) && spec.name != "ft.cursor" && spec.container != "ft.cursor"
}

/// Returns whether a command may block until one of its keys changes.
pub(super) fn may_block(spec: &Spec, args: Args<'_>) -> bool {
    spec.flags.contains(Flags::BLOCKING)
        && (!matches!(spec.group, Group::Stream | Group::Registered(_))
            || (1..args.len()).any(|at| args.is(at, "BLOCK")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;
    use capstan_node_resp::key::{KeyAt, Span};

    const DATABASE_0: RouteContext = RouteContext { is_sharded: true, is_pinned: false, splits: true };

    fn route(line: &str, context: RouteContext) -> Route {
        let span = |word: &str| Span {
            at: (word.as_ptr().addr() - line.as_ptr().addr()) as u32,
            len: word.len() as u32,
        };
        let spans = Vec::from_iter(line.split(' ').map(span));
        let args = Args::new(line.as_bytes(), &spans, &[]);
        let command = table().command(args.at(0)).unwrap();
        let spec = table().subcommand(command, args.at(1)).unwrap_or(command).spec;
        let mut found = Vec::new();
        spec.keys.find(args, &mut found);
        let keys =
            found.into_iter().map(|arg| KeyAt { arg, slot: Slot::of_key(args.at(arg as usize)), hash: 0 });
        of(spec, args.with_keys(&Vec::from_iter(keys)), context)
    }

    #[test]
    fn commands_that_promise_atomicity_are_never_split() {
        for line in
            ["rename a b", "smove a b c", "msetnx a 1 b 2", "sunionstore a b", "blpop a b 0", "eval x 2 a b"]
        {
            assert_eq!(route(line, DATABASE_0), Route::Refused(cross_slot()), "{line}");
        }
        assert_eq!(route("mset a 1 b 2", DATABASE_0), Route::Split(Merge::AllWritten));
        assert_eq!(
            route("mset a 1 b 2", RouteContext { splits: false, ..DATABASE_0 }),
            Route::Refused(cross_slot())
        );
        assert_eq!(route("mset a 1 b", DATABASE_0), Route::Refused(Error::WrongArity("mset".into())));
    }

    #[test]
    fn plain_group_takes_any_keys_together() {
        assert_eq!(
            route("rename a b", RouteContext { is_sharded: false, ..DATABASE_0 }),
            Route::Slot(Slot::FIRST)
        );
    }

    #[test]
    fn no_command_on_data_runs_locally_and_none_for_a_whole_database_on_one_shard() {
        for command in table().all().iter().filter(|command| command.spec.subcommands.is_empty()) {
            let (spec, name) = (command.spec, command.spec.full_name());
            let route = route(&name.replace('|', " "), DATABASE_0);
            let uses_data = spec.flags.intersects(Flags::WRITE | Flags::READONLY | Flags::SCRIPT)
                && !matches!(name.as_str(), "lolwut" | "memory|usage");
            assert!(!uses_data || !matches!(route, Route::Local | Route::Anywhere), "{name}");
            if spec.flags.contains(Flags::WHOLE_NODE) && !spec.asks_all_shards() {
                assert!(matches!(route, Route::Database | Route::Info | Route::Refused(_)), "{name}");
            }
        }
    }

    #[test]
    fn commands_for_one_node_are_refused() {
        for line in [
            "shutdown",
            "psync ? -1",
            "monitor",
            "save",
            "client kill id 1",
            "migrate h 1 k 0 1",
            "cluster info",
        ] {
            assert!(matches!(route(line, DATABASE_0), Route::Refused(_)), "{line}");
        }
    }
}
