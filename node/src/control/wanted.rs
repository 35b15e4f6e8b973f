//! Applies the cluster's wanted settings to this node, and keeps a copy of them in the data directory.
//!
//! The next start applies that copy before it loads any data, because `appendonly`
//! decides which files it loads. The cached cluster state is written too late for that.

use super::Control;
use super::incarnation::IncarnationContext;
use capstan_node_engine::config::{Config, Key, Row};
use capstan_node_engine::persistence;
use capstan_node_engine::persistence::identity::{DataDir, DataDirError};
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::level::Level;
use capstan_proto::topology::Topology;
use capstan_proto::wanted::Values;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long a stalled disk may delay a cluster state that has new values, or the answer to a change.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Changes one setting as CONFIG SET does, or returns why it cannot. Blocking.
type Setter = Box<dyn Fn(&'static Row, &str, MemoryRisk) -> Result<(), String> + Send + Sync>;

/// Whether a wanted value may make this node evict its keys or refuse writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemoryRisk {
    /// The command that changed the value has seen the keys of the node's shard, and has asked the operator if necessary.
    Allowed,
    /// The wanted value may not have been checked against the node's keys: the node is in no shard, or has just started.
    Forbidden,
}

/// The state of a node's wanted settings, apart from what its `Config` has.
pub(crate) struct WantedFollower {
    set: Setter,
    /// False if `rename-command` has removed CONFIG, so that the node refuses every wanted value.
    pub(super) is_enabled: bool,
    /// The values that the data directory has, or `None` if it has none or they are being replaced.
    saved: watch::Sender<Option<Values>>,
    /// Notified when the accepted values may have changed.
    save_requested: Notify,
    /// The version of the newest cluster state whose values are applied, if one lists this incarnation.
    applied_version: Mutex<Option<Version>>,
    must_fetch_appendonly: AtomicBool,
}

impl WantedFollower {
    pub(crate) fn new(
        is_enabled: bool,
        set: impl Fn(&'static Row, &str, MemoryRisk) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let (saved, save_requested, applied_version, must_fetch_appendonly) = Default::default();
        Self { set: Box::new(set), is_enabled, saved, save_requested, applied_version, must_fetch_appendonly }
    }

    pub(crate) fn applied_version(&self) -> Option<Version> {
        *self.applied_version.lock()
    }

    /// Has the accepted values of `config` written to the data directory, and waits for that until `SAVE_TIMEOUT`.
    pub(crate) async fn save(&self, config: &Config) {
        self.save_requested.notify_one();
        let mut saved = self.saved.subscribe();
        let saving = saved.wait_for(|saved| saved.as_ref() == Some(&config.accepted_values()));
        // The write goes on after the timeout.
        let _ = tokio::time::timeout(SAVE_TIMEOUT, saving).await;
    }
}

/// Writes the accepted values whenever they have changed. After a failure, the next cluster state causes another try.
/// Never returns.
pub(super) async fn run_saves(incarnation: Arc<IncarnationContext>) {
    let core = &incarnation.core;
    loop {
        core.wanted.save_requested.notified().await;
        let values = core.engine.config.accepted_values();
        if core.wanted.saved.borrow().as_ref() == Some(&values) {
            continue;
        }
        core.wanted.saved.send_replace(None);
        let dir = incarnation.dir.clone();
        match incarnation.offload.run(move || dir.save_wanted_settings(&values).map(|()| values)).await {
            Some(Ok(values)) => _ = core.wanted.saved.send_replace(Some(values)),
            Some(Err(error)) => {
                tracing::error!(%error, "cannot write the wanted settings to disk: a restart would begin with older ones");
            }
            None => {}
        }
    }
}

/// Applies the values that are saved in `dir`. `cached` is the cached cluster state of `node`. Blocking.
pub(super) fn load(
    core: &Control,
    dir: &DataDir,
    cached: &Topology,
    node: NodeId,
) -> Result<(), DataDirError> {
    let (saved, is_member) =
        (dir.wanted_settings()?, cached.nodes.get(&node).is_some_and(|row| row.shard.is_some()));
    core.wanted.saved.send_replace(saved.clone());
    if saved.is_none() {
        let ignores_wal =
            core.engine.config.number(Key::Appendonly) == 0 && persistence::has_data(&core.services.disk);
        if ignores_wal && is_member && cached.level >= Level::WANTED_SETTINGS {
            tracing::warn!(
                "the file wanted-settings is missing: the data is loaded once the meta group has said whether to read the WAL"
            );
            core.wanted.must_fetch_appendonly.store(true, Relaxed);
        }
    }
    let mut values = saved.unwrap_or_default();
    // A node in no shard may have got files with keys since, so these settings wait until the keys are loaded.
    let is_in_no_shard = cached.nodes.contains_key(&node) && !is_member;
    values.retain(|name, _| {
        !is_in_no_shard || ![Key::Maxmemory, Key::MaxmemoryPolicy].iter().any(|key| key.row().name == name)
    });
    apply_before_loading(core, &values);
    Ok(())
}

fn apply_before_loading(core: &Control, values: &Values) {
    core.engine.config.follow_wanted(values, |row, value| (core.wanted.set)(row, value, MemoryRisk::Allowed));
}

/// Returns whether the node has a WAL that its own settings ignore, and has lost its copy of the wanted ones. It must then
/// call [`apply_appendonly`] before it loads its data.
pub(super) fn must_fetch_appendonly(core: &Control) -> bool {
    core.wanted.must_fetch_appendonly.load(Relaxed)
}

/// Applies the value of `appendonly` that `topology` has for `node`.
pub(super) fn apply_appendonly(core: &Control, topology: &Topology, node: NodeId) {
    let mut values = topology.wanted_for(node);
    values.retain(|name, _| name == Key::Appendonly.row().name);
    apply_before_loading(core, &values);
}

/// Applies and saves the values that `topology` has for this node.
pub(super) async fn follow(incarnation: &IncarnationContext, topology: &Topology) {
    let (core, values) = (&incarnation.core, topology.wanted_for(incarnation.node));
    if !core.engine.config.is_following(&values) {
        let shared = Arc::clone(core);
        let is_starting = core.wanted.applied_version().is_none();
        let is_member = topology.nodes.get(&incarnation.node).is_some_and(|row| row.shard.is_some());
        let risk = if is_member && !is_starting { MemoryRisk::Allowed } else { MemoryRisk::Forbidden };
        let following = move || {
            shared.engine.config.follow_wanted(&values, |row, value| (shared.wanted.set)(row, value, risk));
        };
        incarnation.offload.run(following).await;
        incarnation.heartbeat_now.notify_one();
        core.wanted.save(&core.engine.config).await;
    } else {
        core.wanted.save_requested.notify_one();
    }
    *core.wanted.applied_version.lock() = Some(topology.version);
}
