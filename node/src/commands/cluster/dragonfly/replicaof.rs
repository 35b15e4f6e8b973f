//! REPLICAOF on the admin port. It never discards data: a request that would is refused, or turned into a
//! planned failover.
//!
//! If the node to be replicated is in no shard, a new shard without slots is created for it. REPLICAOF from a
//! primary to its own replica, and `REPLICAOF NO ONE` on a replica, swap the roles with a planned failover.
//! The reply is sent when the failover ends.

use super::{is_on_admin_port, later, registered, wait_until};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::propose::{Proposer, fresh_shard};
use crate::core::NodeCore;
use bytes::Bytes;
use capstan_node_engine::config::Mode;
use capstan_node_resp::Error;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::rpc::v1::{self, asked::Ask, verb::Verb as Wire};
use capstan_proto::topology::{ShardRow, Topology};
use std::time::Duration;

/// How long to retry a rejected failover request, and then how long to wait for the failover to finish.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum length of a host name, in bytes.
const HOST_MAX: usize = 255;

/// Returns whether REPLICAOF is accepted on this connection.
pub(in crate::commands) fn is_allowed(ctx: &Ctx<'_>) -> bool {
    ctx.core.engine.mode == Mode::Cluster && is_on_admin_port(ctx)
}

/// `REPLICAOF host port | NO ONE`
pub(in crate::commands) fn run(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let mut primary = None;
    if !args.is(1, "NO") || !args.is(2, "ONE") {
        let port = args.int(2).ok().and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
        let port = port.ok_or_else(|| Error::err("Invalid master port"))?;
        let host = args.at(1);
        if host.is_empty() || host.len() > HOST_MAX || !host.iter().all(u8::is_ascii_graphic) {
            return Err(Error::err("Invalid master host"));
        }
        primary = Some((String::from_utf8_lossy(host).into_owned(), port));
    }
    later(ctx, |core| async move {
        let admin = registered(&core).await?;
        let done = match primary {
            Some((host, port)) => follow(&core, &admin, &host, port).await,
            None => lead(&core, &admin).await,
        };
        done.map(|()| "+OK\r\n".to_owned()).map_err(|error| error.reply("REPLICAOF"))
    })
}

fn refused(why: impl Into<String>) -> AdminError {
    AdminError::Rejected { why: why.into(), redis: None }
}

fn shard_of(topology: &Topology, node: NodeId) -> Option<&ShardRow> {
    topology.shards.get(&topology.nodes.get(&node)?.shard?)
}

async fn follow(core: &NodeCore, admin: &Proposer, host: &str, port: u16) -> Result<(), AdminError> {
    let primary = admin.locate(host, port).await?;
    let view = core.engine.view_now();
    let (me, topology) = (view.me(), view.topology());
    let (own, theirs) = (shard_of(topology, me), shard_of(topology, primary));
    match (own, theirs) {
        _ if primary == me => return Err(refused("a node cannot replicate itself")),
        (Some(own), Some(theirs)) if own.id == theirs.id && own.primary == me => {
            return fail_over(core, admin, own.id, primary).await;
        }
        // The named node is in this node's shard, so this node already replicates that shard's primary.
        // Succeed even if a failover has since made the named node a replica.
        (Some(own), Some(theirs)) if own.id == theirs.id => return Ok(()),
        (_, Some(theirs)) if theirs.primary != primary => {
            let name = topology.node_name(theirs.primary);
            return Err(refused(format!("that node is a replica: name its primary, {name}")));
        }
        (Some(own), _) if own.primary == me && !topology.runs_of(own.id).is_empty() => {
            return Err(refused(
                "this node is a primary with slots: move them away with DFLYCLUSTER CONFIG first",
            ));
        }
        (Some(own), _) if own.primary != me => {}
        // Keys copied from a shard that this node has just left do not count, because they are about to be
        // dropped.
        _ if core.engine.has_keys()
            && (own.is_some() || core.engine.report.snapshot().synced_with.is_none()) =>
        {
            return Err(refused(
                "this node is not empty, and a replica would not serve its keys: flush it first",
            ));
        }
        _ => {}
    }
    let shard = match theirs {
        Some(theirs) => theirs.id,
        None => create_shard(core, admin, primary).await?,
    };
    admin.change(MetaRequest::Replicate { node: me, shard }).await.map(drop)
}

/// Creates a shard for the node `primary`, which is in no shard yet, and returns its id. Also succeeds if the
/// REPLICAOF of another node created the shard concurrently.
async fn create_shard(core: &NodeCore, admin: &Proposer, primary: NodeId) -> Result<ShardId, AdminError> {
    let [node, new_shard] = [primary.0, fresh_shard(&core.control).0].map(|id| Bytes::copy_from_slice(&id));
    let joined =
        admin.change(MetaRequest::Direct(Wire::Join(v1::JoinVerb { node, shard: None, new_shard }))).await;
    let led = || core.engine.view_now().topology().led_by(primary).map(|shard| shard.id);
    wait_until(Duration::from_secs(1), || led().is_some()).await;
    led().ok_or_else(|| joined.err().unwrap_or_else(|| refused("that node has left its shard again")))
}

/// Handles `REPLICAOF NO ONE`: a replica becomes its shard's primary, or leaves the shard if the shard has no
/// slots.
async fn lead(core: &NodeCore, admin: &Proposer) -> Result<(), AdminError> {
    let view = core.engine.view_now();
    let Some(shard) = view.shard().filter(|shard| shard.primary != view.me()) else { return Ok(()) };
    if view.runs_of(shard.id).is_empty() {
        return admin
            .change(MetaRequest::Ask { node: view.me(), ask: Ask::Reset(v1::Nothing {}) })
            .await
            .map(drop);
    }
    fail_over(core, admin, shard.id, view.me()).await
}

/// Requests a planned failover to `to`, retrying until one starts, and waits for it to end. An automatic
/// failover to the same node also counts as success.
async fn fail_over(core: &NodeCore, admin: &Proposer, shard: ShardId, to: NodeId) -> Result<(), AdminError> {
    let leads = || core.engine.view_now().topology().led_by(to).is_some();
    let is_steady = || core.engine.view_now().shard().is_none_or(|own| own.phase.planned().is_none());
    let [wire_shard, candidate] = [shard.0, to.0].map(|id| Bytes::copy_from_slice(&id));
    let verb = Wire::Failover(v1::FailoverVerb { shard: wire_shard, candidate: Some(candidate), kind: 0 });
    let began = core.now();
    loop {
        match admin.change(MetaRequest::Direct(verb.clone())).await {
            Ok(_) => break,
            Err(_) if leads() => return Ok(()),
            Err(AdminError::Rejected { .. }) if core.now().since(began) < FAILOVER_TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
    match wait_until(FAILOVER_TIMEOUT, is_steady).await {
        _ if leads() => Ok(()),
        true => Err(refused("the failover has ended without a promotion: see `capstan history`")),
        false => Err(AdminError::Unknown("the failover is still under way".to_owned())),
    }
}
