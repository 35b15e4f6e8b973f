//! Redis' replication commands. SYNC and PSYNC let tools and Redis replicas copy from this node. A Capstan node
//! follows only the primary that the cluster state assigns, so REPLICAOF works on the admin port alone.

use crate::commands::cluster::dragonfly::replicaof;
use crate::commands::session::sync::{FeedRequest, Handshake, Protocol, RdbTransfer, parse_filters};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_engine::persistence::dump::Format;
use capstan_node_engine::replication::feed::{self, Contents, Dialect, FeedError};
use capstan_node_engine::view::role::Role;
use capstan_node_resp::Error;
use capstan_node_store::command_stream::Follower;
use capstan_node_store::rdb::Origin;
use std::net::Ipv4Addr;

const BASE: Spec = Spec {
    group: Group::Server,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE),
    ..Spec::DEFAULT
};

const STREAM: Spec = Spec { flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_MULTI), ..BASE };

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
        summary: "Not supported: use CLUSTER FAILOVER or SENTINEL FAILOVER",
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
        dumps_keys: true,
        since: "2.8.0",
        summary: "Sends all data as an RDB file, and then every change as commands",
        args: &[Arg::string("replicationid"), Arg::integer("offset")],
        run: Handler::Node(psync),
        ..STREAM
    },
    Spec {
        name: "replconf",
        arity: -1,
        flags: BASE.flags.union(Flags::LOADING).union(Flags::ALLOW_BUSY).union(Flags::SYSTEM),
        since: "3.0.0",
        summary: "Accepts options for SYNC and PSYNC",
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
        dumps_keys: true,
        since: "1.0.0",
        complexity: "O(n), n = keys of all databases",
        summary: "Sends all data as an RDB file and, to a replica, every later change",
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
    Err(Error::err(match args.is(0, "FAILOVER") {
        true => "FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        false => "REPLICAOF not allowed in cluster mode.",
    }))
}

/// `REPLCONF`: accepts the options that replicas and `redis-cli --rdb` send before SYNC or PSYNC.
fn replconf(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    for at in (1..args.len()).step_by(2) {
        let (value, handshake) = (args.at(at + 1), &mut ctx.session.handshake);
        match &args.at(at).to_ascii_lowercase()[..] {
            b"rdb-filter-only" => ctx.session.sync_contents = parse_filters(value)?,
            b"listening-port" => {
                handshake.listening_port = Some(u16::try_from(args.int(at + 1)?).map_err(|_| Error::Syntax)?)
            }
            b"capa" => {
                handshake.reads_to_end_mark |= value.eq_ignore_ascii_case(b"eof");
                handshake.is_capstan_import |= value.eq_ignore_ascii_case(b"capstan-batches");
            }
            // Only Valkey states its version.
            b"version" => {
                let major = value
                    .split(|byte| *byte == b'.')
                    .next()
                    .and_then(capstan_node_resp::numbers::text::parse_int);
                handshake.reads_valkey_format = major.is_some_and(|major| major >= 9);
            }
            b"rdb-only" => handshake.wants_only_file = value != b"0",
            b"ip-address" | b"rdb-no-compress" | b"rdb-no-checksum" => {}
            other => {
                return Err(Error::err(format!(
                    "Unrecognized REPLCONF option: {}",
                    other[..other.len().min(128)].escape_ascii()
                )));
            }
        }
    }
    ctx.out.ok();
    Ok(())
}

/// `PSYNC replicationid offset`, which always gets a full sync. A refusal closes the connection, because a Redis
/// replica would otherwise fall back to SYNC, and load one RDB file after another.
fn psync(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let handshake = ctx.session.handshake;
    // The import of release 0.3.0 states a version, but unlike Valkey no port. It cannot tell when it has caught up,
    // because the offset in INFO is a batch number. After a refusal it copies with SCAN.
    let is_old_import =
        handshake.reads_valkey_format && handshake.listening_port.is_none() && !handshake.is_capstan_import;
    let request = match is_old_import {
        true => Err(Error::err("PSYNC needs REPLCONF listening-port PORT after REPLCONF version")),
        false => accept_feed(ctx, Protocol::Psync).map_err(|why| Error::from(&why)),
    };
    ctx.session.feed = Some(request.inspect_err(|_| ctx.session.closing = true)?);
    Ok(())
}

fn accept_feed(ctx: &Ctx<'_>, protocol: Protocol) -> Result<Box<FeedRequest>, FeedError> {
    let (handshake, replication) = (ctx.session.handshake, &ctx.core.replication);
    feed::check_available(replication)?;
    let ip = ctx.session.client.as_ref().map_or(Ipv4Addr::UNSPECIFIED.into(), |client| client.from.ip());
    let address = (ip, handshake.listening_port.unwrap_or(0)).into();
    let progress = replication.feeds.add(address).ok_or(FeedError::TooMany)?;
    let Handshake { reads_valkey_format, is_capstan_import, .. } = handshake;
    let origin = if reads_valkey_format { Origin::Valkey } else { Origin::Redis };
    let follower = match ctx.core.config().number(capstan_node_engine::config::Key::FollowerModules) != 0 {
        _ if is_capstan_import => Follower::CapstanImport,
        true => Follower::WithModules,
        false => Follower::Plain,
    };
    // A backup gets every value. An old `redis-cli --rdb` is recognized by SYNC without `listening-port`.
    let is_backup =
        handshake.wants_only_file || protocol == Protocol::Sync && handshake.listening_port.is_none();
    let reader = if is_backup { Format::REDIS.reader } else { follower };
    let format = match protocol {
        Protocol::Psync => Format { origin, keeps_tokens: is_capstan_import, reader },
        Protocol::Sync => Format { reader, ..Format::REDIS },
    };
    replication.feeds.check_not_refused((address, format), ctx.core.now())?;
    let dialect = Dialect { format, contents: ctx.session.sync_contents, follower };
    Ok(Box::new(FeedRequest { protocol, handshake, dialect, progress }))
}

/// `SYNC`. A replica gets a feed. Other clients get the file and a close, because they read to the end.
fn sync(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let Handshake { reads_to_end_mark, listening_port, wants_only_file, .. } = ctx.session.handshake;
    let wants_feed = (reads_to_end_mark || listening_port.is_some()) && !wants_only_file;
    // Older versions of `redis-cli --rdb` do not say that they want only the file.
    let may_want_only_file = listening_port.is_none() && ctx.session.sync_contents != Contents::Nothing;
    match wants_feed.then(|| accept_feed(ctx, Protocol::Sync)) {
        Some(Ok(request)) => {
            ctx.session.feed = Some(request);
            return Ok(());
        }
        Some(Err(why)) if may_want_only_file => tracing::info!("a client of SYNC gets only the file: {why}"),
        Some(Err(why)) => {
            ctx.session.closing = true;
            return Err(Error::from(&why));
        }
        None => {}
    }
    let file = RdbTransfer::accept(ctx.core, ctx.session.sync_contents)?;
    ctx.session.rdb_transfer = Some(Box::new(file));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;
    use capstan_node_datatype::{Descriptor, Samples};
    use capstan_node_engine::config::{Change, Key, Value};
    use capstan_node_engine::persistence::dump::Dump;
    use capstan_node_store::registered::TYPES;

    /// Sends `lines` to a node that has a value of `data_type`. Returns why the feed's file is not sent, or nothing.
    fn refusal_of_file(data_type: &Descriptor, follower_modules: i64, lines: [&str; 2]) -> String {
        let mut node = TestNode::new();
        let value = Value::Number(follower_modules);
        node.core.config().apply(vec![Change { key: Key::FollowerModules, value, raised_from: None }]);
        for line in data_type.samples.create {
            node.run_line(&Samples::words(line, "key", 1).join(" "));
        }
        assert_eq!(lines.map(|line| node.run_line(line)), ["+OK\\r\\n", ""]);
        let format = node.session.feed.take().unwrap().dialect.format;
        let mut dump = Dump::new(node.now, format).with_keys_of(node.core.lanes()).unwrap();
        while !dump.has_ended() {
            dump.piece(node.core.lanes());
        }
        dump.check_loadable().err().map(|why| why.to_string()).unwrap_or_default()
    }

    #[test]
    fn file_with_a_modules_value_is_refused_only_to_a_follower_without_the_module() {
        for data_type in TYPES {
            for request in ["psync ? -1", "sync"] {
                let replica = ["replconf listening-port 1", request];
                let why = refusal_of_file(data_type, 0, replica);
                let is_explained =
                    why.contains(data_type.plural) && why.contains("set follower-modules to yes");
                assert!(if data_type.module().is_some() { is_explained } else { why.is_empty() }, "{why}");
                assert_eq!(refusal_of_file(data_type, 1, replica), "");
            }
            for others in [
                ["replconf capa eof", "sync"],
                ["replconf rdb-only 1", "psync ? -1"],
                ["replconf capa capstan-batches", "psync ? -1"],
            ] {
                assert_eq!(refusal_of_file(data_type, 0, others), "", "{others:?}");
            }
            let why =
                refusal_of_file(data_type, 1, ["replconf listening-port 1 version 9.1.0", "psync ? -1"]);
            let is_named = why.starts_with(&format!("Valkey cannot load {}:", data_type.plural));
            assert!(if data_type.is_known_to_valkey { why.is_empty() } else { is_named }, "{why}");
        }
    }

    #[test]
    fn sync_beyond_the_limit_of_feeds_is_refused_unless_a_file_may_do() {
        for (handshake, is_refused) in [("listening-port 1", true), ("capa eof", false)] {
            let mut node = TestNode::new();
            let feeds = &node.core.replication.feeds;
            let _all_feeds = Vec::from_iter(std::iter::from_fn(|| feeds.add(([127, 0, 0, 1], 1).into())));
            node.run_line(&format!("replconf {handshake}"));
            assert_eq!(node.run_line("sync").starts_with("-NOMASTERLINK"), is_refused, "{handshake}");
            assert_eq!(node.session.rdb_transfer.is_none(), is_refused, "{handshake}");
        }
    }

    #[test]
    fn psync_of_an_old_import_and_replicaof_are_refused() {
        let mut node = TestNode::new();
        assert!(node.run_line("replconf speed 1").starts_with("-ERR Unrecognized REPLCONF option: speed"));
        assert_eq!(node.run_line("replconf capa eof capa psync2 version 9.1.0"), "+OK\\r\\n");
        assert!(node.run_line("psync ? -1").starts_with("-ERR PSYNC needs REPLCONF listening-port"));
        assert!(node.session.closing, "a Redis that wants to follow does not go on with SYNC");
        assert_eq!(node.run_line("replconf capa eof rdb-only 1"), "+OK\\r\\n");
        for words in ["replicaof no one", "slaveof h 1"] {
            assert_eq!(node.run_line(words), "-ERR REPLICAOF not allowed in cluster mode.\\r\\n");
        }
        assert!(
            node.run_line("failover").starts_with("-ERR FAILOVER not allowed in cluster mode. Use CLUSTER")
        );
    }
}
