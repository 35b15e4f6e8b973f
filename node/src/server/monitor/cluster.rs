//! The node's cluster metrics: slots, its shard, the lease, migrations and replication.

use crate::commands::server::info::facts::StandbyFacts;
use crate::core::NodeCore;
use capstan_io::metrics::Page;
use capstan_node_engine::config::Mode;
use capstan_node_engine::replication::facts::{FollowerFacts, ReplicationFacts};
use capstan_node_engine::view::moves::{MoveState, Side};
use capstan_node_engine::view::render::info::{self, Lease};
use capstan_node_engine::view::render::lease::LeaseFacts;
use capstan_proto::pairing::PairRole;
use capstan_proto::refusal::{Refusal, Refusals};
use capstan_proto::rpc::v1;
use std::time::Duration;

/// Fields of CLUSTER INFO, with the name and the help of their metrics.
const CLUSTER_INFO: [(&str, &str, &str); 5] = [
    ("cluster_slots_assigned", "capstan_cluster_slots_assigned", "Slots that have an owner"),
    ("cluster_slots_ok", "capstan_cluster_slots_ok", "Slots whose shard has a node that can serve them"),
    ("cluster_slots_fail", "capstan_cluster_slots_fail", "Slots whose shard has no node that can serve them"),
    (
        "cluster_known_nodes",
        "capstan_cluster_known_nodes",
        "Nodes that belong to a shard, always counting this node",
    ),
    ("cluster_size", "capstan_cluster_size", "Shards that own slots"),
];

pub(super) fn identity(page: &mut Page, core: &NodeCore) {
    let id = core.engine.id().map(ToString::to_string).unwrap_or_default();
    let mode = if core.engine.mode == Mode::Cluster { "cluster" } else { "standalone" };
    let view = core.engine.view();
    let shard =
        view.shard().filter(|_| core.engine.mode == Mode::Cluster).map(|shard| shard.number.to_string());
    page.gauges(
        "capstan_node_info",
        "Always 1. The shard label is empty if the node is not in a shard",
        ["id", "mode", "shard", "version"],
        [(
            [id, mode.to_owned(), shard.unwrap_or_default(), capstan_node_engine::CAPSTAN_VERSION.to_owned()],
            true,
        )],
    );
    page.gauge("capstan_feature_level", "The active feature level", core.lanes().open_batch().level().0);
}

/// Adds the cluster state and slot metrics. They are parsed from the text of CLUSTER INFO, so that the two
/// cannot differ.
pub(super) fn state(page: &mut Page, core: &NodeCore) {
    let lease = if core.engine.serving.covers(core.now()) { Lease::Valid } else { Lease::Expired };
    let text = info::text(&core.engine.view(), lease);
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let help = "1 if CLUSTER INFO says cluster_state:ok";
    page.gauge("capstan_cluster_state", help, field("cluster_state") == Some("ok"));
    for (source, name, help) in CLUSTER_INFO {
        if let Some(value) = field(source).and_then(|value| value.parse::<u64>().ok()) {
            page.gauge(name, help, value);
        }
    }
}

pub(super) fn refusals(page: &mut Page, refusals: Refusals) {
    let samples = Refusal::ALL.map(|refusal| ([refusal.name().to_owned()], refusals.contains(refusal)));
    page.gauges("capstan_refusing", "1 while the node refuses clients for this reason", ["reason"], samples);
}

/// Adds the role of the node's cluster in its pair, the node's links, and the standby's lag.
pub(super) fn standby(page: &mut Page, core: &NodeCore, facts: Option<StandbyFacts>) {
    let roles = [PairRole::Active, PairRole::Demoting, PairRole::Standby, PairRole::Fenced];
    let samples = roles.map(|role| ([role.name().to_owned()], facts.is_some_and(|facts| facts.role == role)));
    let help = "1 for the role of this node's cluster in its pair; all are 0 if it is not paired";
    page.gauges("capstan_standby_role", help, ["role"], samples);
    let mut links = crate::control::standby::status::links(&core.control);
    links.retain(|link| link.is_up);
    page.gauge(
        "capstan_standby_links",
        "Links between this node and the other cluster of its pair that are up",
        links.len(),
    );
    let (view, topology) = (core.engine.view(), core.engine.topology());
    // A shard without slots has no links, and nothing to follow.
    let shard = view.shard().filter(|shard| facts.is_some() && !topology.runs_of(shard.id).is_empty());
    let lag = match facts.zip(shard) {
        Some((facts, _)) if !facts.role.is_source() => facts.lag,
        Some((_, shard)) if shard.primary == view.me() => slowest(&links),
        Some(_) | None => Some(Duration::ZERO),
    };
    let help = "How far the standby is behind, on its nodes and on the source's primaries; +Inf if that is unknown, and 0 on other nodes";
    page.gauge("capstan_standby_lag_seconds", help, lag.map_or(f64::INFINITY, |lag| lag.as_secs_f64()));
}

/// Returns the greatest lag of `links`, or `None` if there is no link or a lag is unknown.
fn slowest(links: &[v1::LinkStatus]) -> Option<Duration> {
    let lags_ms = links.iter().map(|link| link.lag_ms).collect::<Option<Vec<u64>>>()?;
    lags_ms.into_iter().max().map(Duration::from_millis)
}

/// Adds the metrics of the node's shard. A standalone node, or a node without a shard, has none.
pub(super) fn shard(page: &mut Page, core: &NodeCore) {
    let view = core.engine.view();
    let Some(shard) = view.shard().filter(|_| core.engine.mode == Mode::Cluster) else { return };
    let is_primary = shard.primary == view.me();
    page.gauge("capstan_primary", "1 for the primary of a shard, 0 for a replica", is_primary);
    page.gauge("capstan_shard_epoch", "The epoch of this node's shard; each failover adds 1", shard.epoch.0);
    page.gauge("capstan_shard_replicas", "Number of replicas in this node's shard", shard.replicas.len());
    if is_primary {
        let left = core.engine.serving.until().since(core.now());
        page.gauge("capstan_lease_remaining_seconds", "Time until this primary's lease expires", left);
        let lease =
            LeaseFacts::collect(&core.engine.serving, core.engine.log.replica_lag(), &view, core.now());
        let help = "How long this primary has been serving without a grant; 0 if it is not";
        page.gauge("capstan_serving_on_promises_seconds", help, lease.on_promises);
        let help = "Witnesses of this primary; -1 if it serves only under grants";
        page.gauge("capstan_witnesses", help, f64::from(lease.witness_count()));
    }
    let ttl = Duration::from_millis(view.topology().lease_ttl_ms());
    page.gauge("capstan_lease_ttl_seconds", "The length of a new lease", ttl);
    let moves = core.engine.moves().matching(|it| it.state == MoveState::Running);
    let count = |side| moves.iter().filter(|it| it.side == side).count();
    page.gauges(
        "capstan_shard_migrations",
        "Running slot migrations into and out of this node's shard",
        ["direction"],
        [(["in".to_owned()], count(Side::Target)), (["out".to_owned()], count(Side::Source))],
    );
}

/// Adds the metrics of a primary's replicas. Given the batch that a replica has acknowledged, `lag` returns
/// the age of the first batch that it lacks.
pub(super) fn replicas(page: &mut Page, facts: &ReplicationFacts, lag: impl Fn(u64) -> Duration) {
    let followers = &facts.followers;
    let label = |it: &FollowerFacts| match it.ip.contains(':') {
        true => [format!("[{}]:{}", it.ip, it.port)],
        false => [format!("{}:{}", it.ip, it.port)],
    };
    page.counter(
        "capstan_log_batches_total",
        "The number of the newest batch in this node's log",
        facts.offset,
    );
    page.gauge("capstan_connected_replicas", "Replicas that are connected to this node", followers.len());
    let following = || followers.iter().filter(|it| !it.copying);
    page.gauges(
        "capstan_replication_lag_batches",
        "Batches that a connected replica has not acknowledged; absent during its full sync",
        ["replica"],
        following().map(|it| (label(it), facts.offset.saturating_sub(it.offset))),
    );
    page.gauges(
        "capstan_replication_lag_seconds",
        "Age of the oldest batch that a connected replica has not acknowledged, to within 0.1 s",
        ["replica"],
        following().map(|it| (label(it), lag(it.offset))),
    );
    let (full, partial, _) = facts.sync_counts;
    page.counters(
        "capstan_replication_syncs_total",
        "Full and partial syncs that this node has served",
        ["kind"],
        [(["full".to_owned()], full), (["partial".to_owned()], partial)],
    );
}

/// Adds the metrics of a replica's link to its primary.
pub(super) fn link(page: &mut Page, facts: &ReplicationFacts) {
    if facts.is_replica {
        let help = "1 if this replica follows its primary with a complete copy";
        page.gauge("capstan_replication_link_up", help, facts.link_up);
        page.gauge(
            "capstan_replication_syncing",
            "1 during this replica's full sync",
            facts.copying.is_some(),
        );
        let help =
            "Upper bound on the age of any acknowledged write that this replica lacks; infinite if unknown";
        let lag = facts.lag.map_or(f64::INFINITY, |lag| lag.as_secs_f64());
        page.gauge("capstan_replica_staleness_seconds", help, lag);
        let help = "1 while this replica redirects reads because of replica-max-lag";
        page.gauge("capstan_replica_too_stale", help, facts.is_too_stale);
    }
}
