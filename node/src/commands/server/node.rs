//! Server commands: INFO, LOLWUT, MONITOR, TIME, ROLE, SHUTDOWN.

use super::info::facts::Facts;
use super::info::{self, text};
use super::script::long;
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::session::link::LinkRequest;
use crate::commands::framework::table::Categories;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::core::NodeCore;
use capstan_node_engine::CAPSTAN_VERSION;
use capstan_node_engine::REDIS_VERSION;
use capstan_node_engine::engine::stopping::ShutdownMode;
use capstan_node_engine::persistence::saving::ShutdownSave;
use capstan_node_engine::replication::facts::ReplicationFacts;
use capstan_node_engine::view::role::Role;
use capstan_node_resp::Error;

const BASE: Spec = Spec { group: Group::Server, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "info",
        arity: -1,
        flags: Flags::LOADING.union(Flags::STALE).union(Flags::WHOLE_NODE),
        categories: Some(Categories::DANGEROUS),
        summary: "Reports the server's status and statistics, by section",
        args: &[Arg::string("section").optional().multiple()],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        history: &[("7.0.0", "several sections")],
        run: Handler::Node(show_info),
        ..BASE
    },
    Spec {
        name: "lolwut",
        arity: -1,
        flags: Flags::READONLY.union(Flags::FAST),
        since: "5.0.0",
        summary: "Returns a drawing and the server's version",
        args: &[Arg::integer("version").with_token("VERSION").optional()],
        run: Handler::Node(lolwut),
        ..BASE
    },
    Spec {
        name: "monitor",
        arity: 1,
        flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
        summary: "Streams every command that this node runs",
        run: Handler::Node(monitor),
        ..BASE
    },
    Spec {
        name: "role",
        arity: 1,
        flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST),
        since: "2.8.12",
        categories: Some(Categories::ADMIN.union(Categories::DANGEROUS)),
        summary: "Returns whether this node is a primary or a replica, and its replication state",
        run: Handler::Node(role),
        ..BASE
    },
    Spec {
        name: "shutdown",
        arity: -1,
        flags: Flags::ADMIN
            .union(Flags::NOSCRIPT)
            .union(Flags::LOADING)
            .union(Flags::STALE)
            .union(Flags::NO_MULTI)
            .union(Flags::ALLOW_BUSY),
        summary: "Shuts the server down gracefully",
        args: &[
            Arg::one_of("save-selector", &[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")])
                .optional(),
            Arg::word("now", "NOW").since("7.0.0").optional(),
            Arg::word("force", "FORCE").since("7.0.0").optional(),
            Arg::word("safe", "SAFE").since("9.0.0").optional(),
            Arg::word("failover", "FAILOVER").since("9.0.0").optional(),
            Arg::word("abort", "ABORT").since("7.0.0").optional(),
        ],
        history: &[("7.0.0", "NOW, FORCE and ABORT"), ("9.0.0", "SAFE and FAILOVER")],
        run: Handler::Node(shutdown),
        ..BASE
    },
    Spec {
        name: "time",
        arity: 1,
        flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
        since: "2.6.0",
        summary: "Returns the server's Unix time as seconds and microseconds",
        tips: &["nondeterministic_output"],
        run: Handler::Node(time),
        ..BASE
    },
];

fn show_info(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let mut sections = info::wanted(args.from(1));
    let lanes = ctx.core.lanes();
    let mut facts = Facts::collect(ctx.core, ctx.table, lanes.stats(), lanes.by_database());
    if sections.contains(&info::Section::Latencystats) {
        facts.latencies = super::slow::percentile_fields(ctx.core, ctx.table);
    }
    if ctx.session.is_behind_gateway() {
        facts.pose_as_standalone(ctx.core.config().gateway_port());
    }
    // A client of the gateway gets the key counts of the whole cluster, or none.
    let has_all_keys = |request: &LinkRequest| request.is_internal || !ctx.core.engine.is_sharded;
    if ctx.session.is_behind_gateway() && !ctx.session.link_request().is_some_and(has_all_keys) {
        if sections == [info::Section::Keyspace] && ctx.session.keyspace.is_none() {
            return Err(Error::err(
                "a gateway cannot count the keys of all shards within a transaction or script",
            ));
        }
        sections.retain(|section| *section != info::Section::Keyspace);
    }
    let mut text = text::print(&facts, &sections);
    if let Some(keyspace) = ctx.session.keyspace.take() {
        text.extend([if text.is_empty() { "" } else { "\r\n" }, "# Keyspace\r\n", &keyspace]);
    }
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

/// `LOLWUT [VERSION version]`. The drawing is the same for every `version`. The reply contains `Redis ver.`,
/// because client libraries look for that text.
fn lolwut(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    const DRAWING: &str = r"       _____
o=====[_____]=====o
       \   /
       )===(~~~~~~~~~~~~
       /___\
     _[_____]_
";
    if args.len() >= 3 && args.is(1, "version") {
        args.int(2)?;
    }
    let text = format!("{DRAWING}\nCapstan {CAPSTAN_VERSION}, compatible with Redis ver. {REDIS_VERSION}\n");
    ctx.out.verbatim(*b"txt", text.as_bytes());
    Ok(())
}

fn time(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let micros = long::wall_time(ctx).0 * 1000;
    ctx.out.array(2);
    ctx.out.bulk((micros / 1_000_000).to_string().as_bytes());
    ctx.out.bulk((micros % 1_000_000).to_string().as_bytes());
    Ok(())
}

fn role(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let mut facts = ReplicationFacts::collect(&ctx.core.replication);
    if ctx.session.is_behind_gateway() {
        (facts.role, facts.followers) = (Role::Primary, Vec::new());
    }
    let offset = |batch: u64| i64::try_from(batch).unwrap_or(i64::MAX);
    match &facts.role {
        Role::Primary => {
            ctx.out.array(3);
            ctx.out.bulk(facts.role.legacy_name().as_bytes());
            ctx.out.int(offset(facts.offset));
            ctx.out.array(facts.followers.len());
            for follower in &facts.followers {
                ctx.out.array(3);
                ctx.out.bulk(follower.ip.as_bytes());
                ctx.out.bulk(follower.port.to_string().as_bytes());
                ctx.out.bulk(follower.offset.to_string().as_bytes());
            }
        }
        Role::Replica { host, port } => {
            ctx.out.array(5);
            ctx.out.bulk(facts.role.legacy_name().as_bytes());
            ctx.out.bulk(host.as_bytes());
            ctx.out.int((*port).into());
            ctx.out.bulk(facts.link_state().as_bytes());
            ctx.out.int(offset(facts.offset));
        }
    }
    Ok(())
}

/// Returns whether this node is a primary with slots in a cluster. A standalone node and a plain group stand for
/// servers without cluster mode, in which SHUTDOWN SAFE checks nothing.
fn is_primary_with_slots(core: &NodeCore) -> bool {
    let view = core.engine.view_now();
    let owns_slots =
        view.shard().is_some_and(|shard| shard.primary == view.me() && !view.runs_of(shard.id).is_empty());
    owns_slots && core.engine.config.in_cluster() && !core.engine.config.is_plain()
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]`. A primary hands its shard over by default,
/// so FAILOVER matters only together with NOW.
fn shutdown(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (mut save, mut nosave, mut now, mut force, mut abort) = (false, false, false, false, false);
    let (mut safe, mut failover) = (false, false);
    for at in 1..args.len() {
        match () {
            () if args.is(at, "save") => save = true,
            () if args.is(at, "nosave") => nosave = true,
            () if args.is(at, "now") => now = true,
            () if args.is(at, "force") => force = true,
            () if args.is(at, "safe") => safe = true,
            () if args.is(at, "failover") => failover = true,
            () if args.is(at, "abort") => abort = true,
            () => return Err(Error::Syntax),
        }
    }
    if save && nosave || abort && (save || nosave || now || force || safe || failover) {
        return Err(Error::Syntax);
    }
    if abort {
        return Err(Error::err("No shutdown in progress."));
    }
    if let Some(busy) = long::any_overdue(ctx.core).filter(|_| !nosave) {
        return Err(busy);
    }
    if failover && !ctx.core.engine.config.in_cluster() {
        return Err(Error::err("SHUTDOWN FAILOVER is only supported in cluster mode."));
    }
    if safe && !force && is_primary_with_slots(ctx.core) {
        tracing::warn!(
            "SHUTDOWN SAFE is refused, because this node is a primary with slots: run CLUSTER FAILOVER on a replica first"
        );
        return Err(Error::err("Errors trying to SHUTDOWN. Check logs."));
    }
    tracing::info!(client = ctx.session.client.as_ref().map(|client| client.id), "SHUTDOWN");
    let dump = match (save, nosave) {
        (true, _) => ShutdownSave::Save,
        (_, true) => ShutdownSave::NoSave,
        (false, false) => ShutdownSave::AsConfigured,
    };
    let hurry = if now && !failover { ShutdownMode::Immediate } else { ShutdownMode::Graceful };
    if let Some(core) = ctx.core.me.upgrade().filter(|core| dump.saves(&core.disk) && !force) {
        // Writing the dump must wait for lanes that a script holds. If the script runs past
        // `busy-reply-threshold` meanwhile, give up and reply with BUSY.
        let answer = async move {
            tokio::select! {
                biased;
                answer = super::save::then_shut_down(core.clone(), hurry) => answer,
                busy = long::until_overdue(&core) => Answer::without_data(Err(busy)),
            }
        };
        ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
        return Ok(());
    }
    dump.choose(&ctx.core.disk);
    // As in Redis, there is no reply: the connection just closes.
    ctx.session.closing = true;
    ctx.core.engine.stopping.shut_down(hurry);
    Ok(())
}

/// `MONITOR`
fn monitor(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if !ctx.within.may_wait() {
        return Err(Error::err("MONITOR isn't allowed for DENY BLOCKING client"));
    }
    // As in Redis, a second MONITOR has no reply.
    if ctx.session.monitoring.is_none() {
        let client = super::client::own_client(ctx)?;
        ctx.session.receives_pushes = true;
        ctx.session.monitoring = Some(ctx.core.monitors.add(client));
        ctx.out.ok();
    }
    Ok(())
}
