//! Switches this node to another meta group. Only an operator's `capstan adopt` can do that (rule
//! `one-meta-group`).
//!
//! An adoption is written to disk before it takes effect. It is applied on the control path's own thread, so
//! once it is acknowledged, the node accepts nothing more from the old group. The cluster state that the node
//! reports afterwards is the last one that it acted on. The node keeps its incarnation and its data.

use super::client::{BadList, MetaGroup};
use super::heartbeat;
use super::incarnation::IncarnationContext;
use super::supervised::{Supervised, WorkerMessage};
use super::watch::run as follow;
use crate::control::Control;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::group_binding::{Adoption, AdoptionError};
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::persistence::identity::DataDir;
use capstan_proto::env::Env;
use capstan_proto::ids::GroupId;
use capstan_proto::topology::Topology;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Returns the meta servers that the supervisor must contact if the node in `dir` has been adopted. `meta` is
/// the value of `--meta`. Returns `None` if no adoption can be read from `dir`. This blocks on disk I/O.
#[must_use]
pub fn servers(env: &Env, dir: &Path, meta: &str) -> Option<String> {
    Some(DataDir::unlocked(env, dir).adoption().ok()??.servers(meta).to_owned())
}

/// The parts of the node that an adoption updates.
pub(super) struct AdoptionHandler<'a> {
    pub(super) core: &'a Control,
    pub(super) dir: DataDir,
    pub(super) groups: [Arc<MetaGroup>; 3],
    pub(super) supervisor: Option<&'a Supervised>,
}

impl AdoptionHandler<'_> {
    /// Applies an adoption that is already on disk.
    pub(super) fn apply(&self, adoption: &Adoption) -> Result<(), BadList> {
        let (group, meta) = (adoption.group, self.core.engine.config.text(Key::Meta));
        let servers = adoption.servers(&meta);
        self.groups.iter().try_for_each(|group| group.set_servers(servers))?;
        self.core
            .engine
            .group_binding
            .adopter
            .send_if_modified(|adopter| adopter.replace(group) != Some(group));
        self.supervisor.iter().for_each(|supervisor| supervisor.send(WorkerMessage::Adopted));
        tracing::info!(%group, servers, "a new meta group has adopted this node");
        Ok(())
    }

    /// Processes operators' adoption requests one at a time.
    pub(super) async fn run(&self) {
        let (sender, mut orders) = mpsc::channel(1);
        // Setting this cannot fail, because a node has only one control path.
        let _ = self.core.engine.group_binding.requests.set(sender.clone());
        while let Some((adoption, done)) = orders.recv().await {
            // The requester may have disconnected.
            let _ = done.send(self.adopt(adoption).await);
        }
    }

    async fn adopt(&self, adoption: Adoption) -> Result<(), AdoptionError> {
        self.groups[0].parse_list(&adoption.servers).map_err(Box::from)?;
        let (dir, kept) = (self.dir.clone(), adoption.clone());
        let keeping = Offload::of(&self.core.engine.env).run(move || dir.save_adoption(&kept));
        keeping.await.ok_or(AdoptionError::NoControl)?.map_err(Box::from)?;
        Ok(self.apply(&adoption).map_err(Box::from)?)
    }
}

/// Follows the cluster state and sends heartbeats: first with `registrar`, the meta group that registered
/// this incarnation, and then with each group that adopts the node.
pub(super) async fn run_watch_and_heartbeats(
    incarnation: Arc<IncarnationContext>,
    registrar: GroupId,
    mut known: Topology,
    states: watch::Sender<Arc<Topology>>,
) {
    let mut adopter = incarnation.core.engine.group_binding.adopter.subscribe();
    incarnation.core.engine.group_binding.seen.get_or_init(|| states.subscribe());
    loop {
        let group = adopter.borrow_and_update().unwrap_or(registrar);
        // Use separate tasks, so that a burst of cluster state updates does not delay heartbeats.
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(until_adopted(
            adopter.clone(),
            follow(Arc::clone(&incarnation), group, known, states.clone()),
        ));
        tasks.spawn(until_adopted(
            adopter.clone(),
            heartbeat::run(Arc::clone(&incarnation), group, states.subscribe()),
        ));
        tasks.join_next().await;
        if !adopter.has_changed().unwrap_or_default() {
            return;
        }
        incarnation.with_lease(|lease, _| lease.leave_group());
        incarnation.discard_waiting_replies();
        known = Topology::clone(&states.borrow());
    }
}

async fn until_adopted(mut adopter: watch::Receiver<Option<GroupId>>, task: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        _ = adopter.changed() => {}
        () = task => {}
    }
}
