//! CLUSTER FAILOVER: asks the meta group to promote this replica.
//!
//! As in Redis, the reply is an immediate OK. The meta group decides, and records the outcome in the history.
//! TAKEOVER is treated as FORCE: writes that this replica lacks are lost, and like every promotion it waits
//! until the old primary has stopped serving (I4).

use super::super::{Args, Ctx, Outcome};
use crate::control::admin::{FailoverKind, MetaRequest};
use crate::control::propose::Proposer;
use capstan_node_engine::config::Mode;
use capstan_node_engine::view::View;
use capstan_node_resp::Error;
use capstan_proto::ids::ShardId;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The longest that CLUSTER FAILOVER delays its request while this replica is still writing its first
/// checkpoint. A planned failover would be refused during that time.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest that a planned CLUSTER FAILOVER delays its request while this replica is building search indexes.
const INDEX_WAIT_MAX: Duration = Duration::from_secs(3600);
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn run(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let kind = match args.len() {
        2 => FailoverKind::Planned,
        3 if args.is(2, "FORCE") || args.is(2, "TAKEOVER") => FailoverKind::Forced,
        _ => return Err(Error::Syntax),
    };
    let view = ctx.core.engine.view_now();
    let shard = validate(&view, kind)?;
    let refused = |why: &dyn std::fmt::Display| Error::err(format!("CLUSTER FAILOVER failed: {why}"));
    if ctx.core.engine.mode == Mode::Emulated {
        return Err(refused(&"this node belongs to no cluster"));
    }
    let Some(admin) = ctx.core.control.admin.get().cloned() else {
        return Err(refused(&"the node has not joined its cluster yet"));
    };
    let runtime = tokio::runtime::Handle::try_current().map_err(|error| refused(&error))?;
    let (log, epoch) = (ctx.core.engine.log.clone(), view.shard().map(|shard| shard.epoch));
    let (name, forced) = (view.topology().shard_name(shard), kind == FailoverKind::Forced);
    let number = admin.failover_requests.fetch_add(1, SeqCst) + 1;
    runtime.spawn(async move {
        if !forced && !await_indexes(&admin, number).await {
            return tracing::info!(shard = %name, "CLUSTER FAILOVER is replaced by a later one");
        }
        let is_ready = log.wal().until(|it| {
            (kind == FailoverKind::Forced || it.gate() > 0 || it.disk_failure().is_some()).then_some(())
        });
        let _ = tokio::time::timeout(CHECKPOINT_WAIT_MAX, is_ready).await;
        if admin.core().is_ok_and(|core| core.engine.view_now().shard().map(|shard| shard.epoch) != epoch) {
            return tracing::warn!(shard = %name, "CLUSTER FAILOVER is dropped: another failover came first");
        }
        match admin.change(MetaRequest::Failover { shard, kind }).await {
            Ok(_) => {
                tracing::info!(shard = %name, forced, "CLUSTER FAILOVER has begun")
            }
            Err(error) => tracing::warn!(shard = %name, forced, %error, "CLUSTER FAILOVER has failed"),
        }
    });
    ctx.out.ok();
    Ok(())
}

/// Waits until this replica has built its search indexes. Returns `false` if a later CLUSTER FAILOVER has
/// taken the place of the one with `number`, so that only one request keeps waiting.
async fn await_indexes(admin: &Proposer, number: u64) -> bool {
    let is_building =
        || admin.core().is_ok_and(|core| core.services.replication.unfinished_index().is_some());
    if !is_building() {
        return true;
    }
    tracing::info!("CLUSTER FAILOVER waits until the search indexes are built");
    let is_latest = || admin.failover_requests.load(SeqCst) == number;
    let built = async {
        while is_latest() && is_building() {
            tokio::time::sleep(INDEX_POLL_INTERVAL).await;
        }
    };
    // After a timeout, the meta group refuses the request, and says why.
    let _ = tokio::time::timeout(INDEX_WAIT_MAX, built).await;
    is_latest()
}

/// Returns the shard that this replica may take over, or the error that Redis would reply with.
fn validate(view: &View, kind: FailoverKind) -> Result<ShardId, Error> {
    let shard = view.shard().filter(|shard| shard.primary != view.me());
    let shard = shard.ok_or_else(|| Error::err("You should send CLUSTER FAILOVER to a replica"))?;
    let primary =
        view.node(shard.primary).ok_or_else(|| Error::err("I'm a replica but my master is unknown to me"))?;
    let gone = primary.is_failed() || primary.incarnation != shard.incarnation;
    match kind {
        FailoverKind::Planned if gone => {
            Err(Error::err("Master is down or failed, please use CLUSTER FAILOVER FORCE"))
        }
        FailoverKind::Planned | FailoverKind::Forced => Ok(shard.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test_harness::TestNode;
    use capstan_node_engine::view::ViewSource;
    use capstan_proto::env::UnixMs;
    use capstan_proto::ids::NodeId;
    use capstan_proto::topology::{Addresses, Row, Topology};
    use std::sync::Arc;

    const PRIMARY: NodeId = NodeId([1; 20]);
    const REPLICA: NodeId = NodeId([2; 20]);

    /// Returns the view that `me` has of a shard with one primary and one replica.
    fn seen_by(me: NodeId, primary_is_dead: bool) -> View {
        let alone = View::alone(PRIMARY, Addresses::default(), UnixMs(0));
        let mut topology = Topology::clone(alone.topology());
        let mut primary = topology.nodes[&PRIMARY].clone();
        topology.set(Row::Node(capstan_proto::topology::NodeRow { id: REPLICA, ..primary.clone() }));
        let mut shard = topology.shards.values().next().expect("one").clone();
        shard.replicas.push(REPLICA);
        topology.set(Row::Shard(shard));
        primary.dead = primary_is_dead;
        topology.set(Row::Node(primary));
        View::new(Arc::new(topology), me, None, ViewSource::Live, UnixMs(0))
    }

    fn text(judged: Result<ShardId, Error>) -> String {
        judged.expect_err("refused").to_string()
    }

    #[test]
    fn failover_is_accepted_on_a_replica_and_refused_on_a_primary() {
        let planned = FailoverKind::Planned;
        assert!(validate(&seen_by(REPLICA, false), planned).is_ok());
        let told = text(validate(&seen_by(PRIMARY, false), planned));
        assert_eq!(told, "ERR You should send CLUSTER FAILOVER to a replica");
    }

    #[test]
    fn failover_from_a_dead_primary_needs_force() {
        let told = text(validate(&seen_by(REPLICA, true), FailoverKind::Planned));
        assert_eq!(told, "ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");
        assert!(validate(&seen_by(REPLICA, true), FailoverKind::Forced).is_ok());
    }

    #[test]
    fn standalone_node_refuses_failover_and_unknown_options() {
        let mut node = TestNode::new();
        for (words, told) in [
            ("cluster failover", "-ERR You should send CLUSTER FAILOVER to a replica"),
            ("cluster failover force", "-ERR You should send CLUSTER FAILOVER to a replica"),
            ("cluster failover now", "-ERR syntax error"),
            ("cluster failover force takeover", "-ERR syntax error"),
        ] {
            assert_eq!(node.run_line(words), format!("{told}\\r\\n"), "{words}");
        }
    }
}
