//! Redis' replication commands. In Capstan the cluster state assigns replicas, and they replicate over a
//! different protocol, so most of these commands only reply with an error. SYNC sends the RDB file that
//! Redis' protocol starts with, for backups. REPLICAOF works on the admin port.

use crate::commands::cluster::dragonfly::replicaof;
use crate::commands::session::sync::{Contents, RdbTransfer};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::resp::Error;
use crate::view::role::Role;

const BASE: Spec = Spec {
    group: Group::Server,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE),
    ..Spec::DEFAULT
};

const STREAM: Spec = Spec {
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    run: Handler::Node(no_stream),
    ..BASE
};

const FOLLOW: Spec = Spec {
    arity: 3,
    args: &[Arg::one_of(
        "primary",
        &[
            Arg::block("address", &[Arg::string("host"), Arg::integer("port")]),
            Arg::block("nobody", &[Arg::word("no", "NO"), Arg::word("one", "ONE")]),
        ],
    )],
    run: Handler::Node(follow),
    ..BASE
};

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "failover",
        arity: -1,
        since: "6.2.0",
        summary: "Not supported: use CLUSTER FAILOVER to promote a replica",
        args: &[
            Arg::block(
                "target",
                &[Arg::string("host"), Arg::integer("port"), Arg::word("force", "FORCE").optional()],
            )
            .with_token("TO")
            .optional(),
            Arg::word("abort", "ABORT").optional(),
            Arg::integer("milliseconds").with_token("TIMEOUT").optional(),
        ],
        run: Handler::Node(not_in_a_cluster),
        ..BASE
    },
    Spec {
        name: "psync",
        arity: -3,
        since: "2.8.0",
        summary: "Fails: Redis' replication protocol is not supported",
        args: &[Arg::string("replicationid"), Arg::integer("offset")],
        run: Handler::Node(psync),
        ..STREAM
    },
    Spec {
        name: "replconf",
        arity: -1,
        flags: BASE.flags.union(Flags::LOADING).union(Flags::ALLOW_BUSY).union(Flags::SYSTEM),
        since: "3.0.0",
        summary: "Accepts options for SYNC; the rest of Redis' replication is not supported",
        run: Handler::Node(replconf),
        ..STREAM
    },
    Spec {
        name: "replicaof",
        since: "5.0.0",
        summary: "Makes this node a replica of another cluster node; on the admin port only",
        ..FOLLOW
    },
    Spec {
        name: "slaveof",
        deprecated: Some(("5.0.0", "`REPLICAOF`")),
        since: "1.0.0",
        summary: "Older name of REPLICAOF",
        ..FOLLOW
    },
    Spec {
        name: "sync",
        arity: 1,
        since: "1.0.0",
        complexity: "O(n), n = keys of all databases",
        summary: "Sends all data as an RDB file, with no replication stream after it",
        run: Handler::Node(sync),
        ..STREAM
    },
];

fn follow(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let is_primary = ctx.core.engine.role() == Role::Primary;
    if ctx.core.config().is_plain() && is_primary && args.is(1, "NO") && args.is(2, "ONE") {
        ctx.out.ok();
        return Ok(());
    }
    if replicaof::is_allowed(ctx) { replicaof::run(ctx, args) } else { not_in_a_cluster(ctx, args) }
}

/// Refuses a replication command with the error that Redis gives in cluster mode. With `cluster-enabled no`,
/// the error explains instead that only nodes of a cluster replicate.
fn not_in_a_cluster(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    if ctx.core.engine.is_in_plain_group() {
        return Err(Error::err(format!(
            "{name} is not supported: the meta group assigns the roles. Use SENTINEL FAILOVER or `capstan failover`"
        )));
    }
    if ctx.core.config().is_plain() {
        return Err(Error::err(format!(
            "{name} is not supported: only nodes of a cluster replicate. `capstan import` copies from a Redis"
        )));
    }
    Err(Error::err(format!("{name} not allowed in cluster mode.")))
}

fn no_stream(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(Error::err(
        "this node does not speak Redis' replication protocol: a replica is a Capstan node of the same cluster",
    ))
}

/// `REPLCONF`: accepts the options that `redis-cli --rdb` and `--functions-rdb` send before SYNC. `capa` and
/// `rdb-only` need no action, because SYNC always sends an EOF-delimited RDB file and no replication stream.
fn replconf(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len() < 3 {
        return no_stream(ctx, args);
    }
    for at in (1..args.len()).step_by(2) {
        if args.is(at, "rdb-filter-only") {
            ctx.session.sync_contents = Contents::parse(args.get(at + 1).ok_or(Error::Syntax)?)?;
        } else if !args.is(at, "capa") && !args.is(at, "rdb-only") {
            return no_stream(ctx, args);
        }
    }
    ctx.out.ok();
    Ok(())
}

/// Refuses PSYNC and closes the connection. A Redis replica would otherwise fall back to SYNC, and load one
/// RDB file after another.
fn psync(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.session.closing = true;
    no_stream(ctx, args)
}

/// `SYNC`
fn sync(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let file = RdbTransfer::begin(ctx.core, ctx.session.sync_contents, ctx.now, ctx.out);
    ctx.session.rdb_transfer = Some(Box::new(file));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn redis_replication_commands_are_known_and_refused() {
        let mut node = TestNode::new();
        for words in ["psync ? -1", "replconf listening-port 1"] {
            let told = node.run_line(words);
            assert!(
                told.starts_with("-ERR this node does not speak Redis\\' replication"),
                "{words}: {told}"
            );
        }
        assert!(node.session.closing, "a Redis that wants to follow does not go on with SYNC");
        assert_eq!(node.run_line("replconf capa eof rdb-only 1"), "+OK\\r\\n");
        for (words, name) in
            [("replicaof no one", "REPLICAOF"), ("slaveof h 1", "SLAVEOF"), ("failover", "FAILOVER")]
        {
            assert_eq!(node.run_line(words), format!("-ERR {name} not allowed in cluster mode.\\r\\n"));
        }
    }
}
