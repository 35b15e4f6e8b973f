//! Dragonfly's cluster commands, which are accepted only on the admin port: DFLYCLUSTER, and REPLICAOF in a
//! cluster.
//!
//! `DFLYCLUSTER CONFIG` validates its JSON here and proposes it to the meta group, which keeps one plan for
//! the whole cluster.

pub(crate) mod replicaof;
mod slots;

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::help;
use crate::commands::framework::table::Categories;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::control::admin::MetaRequest;
use crate::control::propose::Proposer;
use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::view::ViewSource;
use capstan_node_resp::Error;
use capstan_proto::layout::json;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::time::Duration;

/// How long a command waits for this node to register with the meta group. A new node answers PING before it
/// has registered.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long DFLYCLUSTER CONFIG waits for a new configuration to take effect before it replies anyway. Shorter
/// than typical client timeouts.
const CONFIG_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);

const BASE: Spec = Spec {
    container: "dflycluster",
    arity: 2,
    flags: ADMIN.union(Flags::STALE),
    group: Group::Cluster,
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "dflycluster",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    summary: "Dragonfly's cluster commands, on the admin port",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "config",
        arity: 3,
        flags: BASE.flags.union(Flags::NO_MULTI).union(Flags::LOADING),
        complexity: "O(n), n = length of the text",
        summary: "Declares the shards of the cluster; changed slot ranges move with their keys",
        args: &[Arg::string("json")],
        run: Handler::Node(config),
        ..BASE
    },
    Spec {
        name: "flushslots",
        arity: -4,
        flags: ADMIN.union(Flags::WRITE).union(Flags::WHOLE_NODE).union(Flags::LONG),
        categories: Some(Categories::KEYSPACE),
        complexity: "O(n), n = keys of the slots",
        summary: "Deletes the keys of the slots that this node serves in some ranges",
        args: &[Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple()],
        run: Handler::Node(slots::flush),
        ..BASE
    },
    Spec {
        name: "getslotinfo",
        arity: -4,
        flags: BASE.flags.union(Flags::WHOLE_NODE),
        complexity: "O(n), n = slots",
        summary: "Returns the number of keys and the memory of slots on this node",
        args: &[Arg::string("slot-or-range").with_token("SLOTS").multiple()],
        run: Handler::Node(slots::info),
        ..BASE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "myid",
        flags: BASE.flags.union(Flags::LOADING),
        summary: "Returns the id of this node",
        run: Handler::Node(myid),
        ..BASE
    },
    Spec {
        name: "slot-migration-status",
        arity: -2,
        flags: BASE.flags.union(Flags::WHOLE_NODE),
        complexity: "O(n), n = slots that move",
        summary: "Returns the state of this shard's slot migrations from the last configuration",
        args: &[Arg::string("node-id").optional()],
        tips: &["nondeterministic_output"],
        run: Handler::Node(slots::migrations),
        ..BASE
    },
];

/// Returns whether the command arrived on the admin port. A session without a connection is internal to the
/// node, and also qualifies.
fn is_on_admin_port(ctx: &Ctx<'_>) -> bool {
    ctx.session.client.as_ref().is_none_or(|client| Some(client.to.port()) == ctx.core.config().admin_port())
}

fn require_admin_port(ctx: &Ctx<'_>) -> Outcome {
    if is_on_admin_port(ctx) {
        return Ok(());
    }
    let remedy = match ctx.core.config().admin_port() {
        Some(port) => format!("connect to port {port}"),
        None => "start the node with --admin-port".to_owned(),
    };
    Err(Error::err(format!("DFLYCLUSTER commands require the admin port: {remedy}")))
}

/// Defers the reply until the future returned by `work` completes with the encoded reply. The future keeps
/// running if the client disconnects.
fn later<F>(ctx: &mut Ctx<'_>, work: impl FnOnce(Arc<NodeCore>) -> F) -> Outcome
where
    F: Future<Output = Result<String, Error>> + Send + 'static,
{
    let work = work(ctx.core.me.upgrade().ok_or_else(|| Error::err("the node is stopping"))?);
    let answer = async move { Answer::without_data(work.await.map(|reply| Some(reply.into_bytes()))) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

/// Polls until `holds` returns true or `limit` has passed. Returns whether the condition was met.
async fn wait_until(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let waiting = async move {
        while !holds() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, waiting).await.is_ok()
}

/// Returns the `Proposer`, which sends changes to the meta group. Waits up to `REGISTRATION_TIMEOUT` for the
/// node to load its data and receive the cluster state, and fails otherwise.
async fn registered(core: &NodeCore) -> Result<Arc<Proposer>, Error> {
    let has_heard =
        || core.control.admin.get().is_some() && core.engine.view_now().source() != ViewSource::Saved;
    let is_ready = wait_until(REGISTRATION_TIMEOUT, has_heard).await;
    let admin = core.control.admin.get().filter(|_| is_ready).cloned();
    admin.ok_or_else(|| {
        Error::err("this node is still loading its data, or has not reached its meta group: try again")
    })
}

/// `DFLYCLUSTER MYID`. May have to wait, because a cluster node starts listening before it reads its id from
/// its data directory.
fn myid(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    require_admin_port(ctx)?;
    if let Some(id) = ctx.core.engine.id() {
        ctx.out.bulk(id.to_string().as_bytes());
        return Ok(());
    }
    later(ctx, |core| async move {
        wait_until(REGISTRATION_TIMEOUT, || core.engine.id().is_some()).await;
        let id =
            core.engine.id().ok_or_else(|| Error::err("this node has no id yet: try again"))?.to_string();
        Ok(format!("${}\r\n{id}\r\n", id.len()))
    })
}

/// `DFLYCLUSTER CONFIG json`
fn config(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    require_admin_port(ctx)?;
    if ctx.core.engine.mode != Mode::Cluster {
        return Err(Error::err("Cluster is disabled. Use --cluster_mode=yes and --meta to enable."));
    }
    // Copy at most one byte more than the limit, which is enough for the parser to reject an oversized text.
    let text = args.at(2)[..args.at(2).len().min(json::TEXT_MAX + 1)].to_vec();
    later(ctx, |core| async move {
        let read = tokio::task::spawn_blocking(move || json::read(&text)).await;
        let layout = read.map_err(|why| Error::err(format!("DFLYCLUSTER CONFIG failed: {why}")))?;
        let layout = layout.map_err(|why| Error::err(format!("Invalid cluster configuration: {why}")))?;
        let admin = registered(&core).await?;
        let number = || core.engine.view_now().topology().layout.as_ref().map(|plan| plan.number);
        let before = number();
        let verb = MetaRequest::Direct(v1::verb::Verb::Layout((&layout).into()));
        admin.change(verb).await.map_err(|error| error.reply("DFLYCLUSTER CONFIG"))?;
        if number() != before {
            let is_over =
                || core.engine.view_now().topology().layout.as_ref().is_none_or(|plan| !plan.is_active());
            wait_until(CONFIG_WAIT_MAX, is_over).await;
        } else if has_drifted(core.engine.view_now().topology()) {
            tracing::warn!(
                "DFLYCLUSTER CONFIG repeats the last configuration and changes nothing, although slots were moved since: \
                 `capstan apply --export --format dragonfly` prints the present one"
            );
        }
        Ok("+OK\r\n".to_owned())
    })
}

/// Returns whether slots were moved by other means after the last DFLYCLUSTER CONFIG or other layout was
/// carried out.
fn has_drifted(topology: &Topology) -> bool {
    let finished = topology.layout.as_deref().filter(|plan| !plan.is_active());
    finished.is_some_and(|plan| !plan.misplaced(topology).is_empty())
}
