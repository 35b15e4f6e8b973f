//! Cluster-wide settings in this node's own configuration.
//!
//! Heartbeats report those that differ from the cluster's. If the cluster has never set one, the meta leader
//! takes over the node's value. The node warns about the others.

use super::incarnation::IncarnationContext;
use capstan_node_engine::config::Config;
use capstan_node_engine::view::lease::PrimaryRole;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::ShardEpoch;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::shell;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long the first primary of a shard waits for the meta group to take over the cluster-wide settings in
/// its configuration.
const SETTINGS_ADOPTION_WAIT: Duration = Duration::from_secs(3);
/// A new cluster reaches its feature level within this time. A level that is still too low afterwards
/// indicates an unfinished upgrade.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(10);

/// Returns the configured cluster-wide settings whose values differ from the cluster's.
pub(super) fn differing(config: &Config, topology: &Topology) -> Vec<v1::Setting> {
    let all = config.cluster_wide().into_iter();
    let differing = all.filter(|(name, value)| topology.setting(name) != Some(value.as_str()));
    differing.map(|(name, value)| v1::Setting { name: name.to_owned(), value }).collect()
}

/// Returns the next cluster state to apply.
///
/// The first primary of a new shard first waits for the meta group to take over its configured cluster-wide
/// settings, such as `min-replicas-to-write`, so that it does not acknowledge its first writes under weaker
/// rules.
pub(super) async fn next_state(
    incarnation: &IncarnationContext,
    states: &mut watch::Receiver<Arc<Topology>>,
) -> Arc<Topology> {
    let is_decided = |state: &Arc<Topology>| {
        differing(&incarnation.core.engine.config, state)
            .iter()
            .all(|own| state.settings.contains_key(&own.name))
    };
    let state = Arc::clone(&states.borrow_and_update());
    let founds = PrimaryRole::of(&state, incarnation.node, incarnation.id)
        .is_some_and(|primary_role| primary_role.epoch == ShardEpoch(1));
    if !founds || incarnation.duty.borrow().primary_role().is_some() || is_decided(&state) {
        return state;
    }
    // During an upgrade the meta group takes over no settings yet, so this times out and the node serves
    // without them.
    let _ = tokio::time::timeout(SETTINGS_ADOPTION_WAIT, async { states.wait_for(is_decided).await.is_ok() })
        .await;
    Arc::clone(&states.borrow_and_update())
}

/// Warns once about each cluster-wide setting in this node's configuration whose value the cluster does not
/// use.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    warned: Vec<String>,
}

impl Conflicts {
    /// Compares the configuration with the current cluster state, and logs new conflicts.
    pub(super) fn check(&mut self, incarnation: &IncarnationContext, now: BootInstant) {
        let topology = incarnation.core.engine.topology();
        let is_upgrading = topology.level < Level::INITIAL_SETTINGS
            && now.since(incarnation.core.engine.started()) >= FEATURE_LEVEL_WAIT;
        let warning = |v1::Setting { name, value }| match topology.settings.get(&name) {
            Some(set) => Some(format!(
                "{name} is {value} in this node's configuration, but the cluster's value {set} applies: \
                 remove it from the configuration, or run `capstan settings set {name} {quoted}`",
                quoted = shell::word(&value)
            )),
            None => is_upgrading.then(|| {
                format!(
                    "{name} {value} in this node's configuration has no effect below feature level 6: \
                 finish the upgrade, or run `capstan settings set {name} {quoted}`",
                    quoted = shell::word(&value)
                )
            }),
        };
        let warnings: Vec<String> =
            differing(&incarnation.core.engine.config, &topology).into_iter().filter_map(warning).collect();
        for warning in warnings.iter().filter(|warning| !self.warned.contains(warning)) {
            tracing::warn!("{warning}");
        }
        self.warned = warnings;
    }
}
