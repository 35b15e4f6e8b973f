//! Switches this node to another meta group. Only an operator's `capstan adopt` can do that (rule
//! `one-meta-group`).
//!
//! An adoption is written to disk before it takes effect. It is applied on the control path's own thread, so
//! once it is acknowledged, the node accepts nothing more from the old group. The cluster state that the node
//! reports afterwards is the last one that it acted on. The node keeps its incarnation and its data.

use super::client::{BadList, MetaGroup};
use super::heartbeat;
use super::life::Life;
use super::supervised::{Supervised, Word};
use super::watch::run as follow;
use crate::config::Key;
use crate::control::Control;
use crate::engine::allegiance::{Adoption, NotAdopted};
use crate::engine::offload::Offload;
use crate::persistence::identity::Folder;
use capstan_proto::env::Env;
use capstan_proto::ids::GroupId;
use capstan_proto::topology::Topology;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Returns the meta servers for the supervisor of an adopted node that was started with `--meta` set to
/// `meta`. Returns `None` if no adoption can be read from `dir`. Blocking.
#[must_use]
pub fn servers(env: &Env, dir: &Path, meta: &str) -> Option<String> {
    Some(Folder::unlocked(env, dir).adoption().ok()??.servers(meta).to_owned())
}

/// The parts of the node that an adoption updates.
pub(super) struct Ties<'a> {
    pub(super) core: &'a Control,
    pub(super) folder: Folder,
    pub(super) groups: [Arc<MetaGroup>; 3],
    pub(super) supervisor: Option<&'a Supervised>,
}

impl Ties<'_> {
    /// Applies an adoption that is already on disk.
    pub(super) fn turn(&self, adoption: &Adoption) -> Result<(), BadList> {
        let (group, meta) = (adoption.group, self.core.engine.config.text(Key::Meta));
        let servers = adoption.servers(&meta);
        self.groups.iter().try_for_each(|way| way.turn_to(servers))?;
        self.core.engine.allegiance.adopter.send_if_modified(|adopter| adopter.replace(group) != Some(group));
        self.supervisor.iter().for_each(|supervisor| supervisor.say(Word::Adopted));
        tracing::info!(%group, servers, "a new meta group has adopted this node");
        Ok(())
    }

    /// Processes operators' adoption requests one at a time.
    pub(super) async fn run(&self) {
        let (sender, mut orders) = mpsc::channel(1);
        // A node has only one control path, so this is not set yet.
        let _ = self.core.engine.allegiance.orders.set(sender.clone());
        while let Some((adoption, done)) = orders.recv().await {
            // The requester may have disconnected.
            let _ = done.send(self.adopt(adoption).await);
        }
    }

    async fn adopt(&self, adoption: Adoption) -> Result<(), NotAdopted> {
        self.groups[0].read(&adoption.servers).map_err(Box::from)?;
        let (folder, kept) = (self.folder.clone(), adoption.clone());
        let keeping = Offload::of(&self.core.engine.env).run(move || folder.keep_adoption(&kept));
        keeping.await.ok_or(NotAdopted::NoControl)?.map_err(Box::from)?;
        Ok(self.turn(&adoption).map_err(Box::from)?)
    }
}

/// Runs the watch and the heartbeats: first with the group that registered this incarnation, and then with
/// each group that adopts the node.
pub(super) async fn attend(
    life: Arc<Life>,
    registrar: GroupId,
    mut known: Topology,
    states: watch::Sender<Arc<Topology>>,
) {
    let mut adopter = life.core.engine.allegiance.adopter.subscribe();
    life.core.engine.allegiance.seen.get_or_init(|| states.subscribe());
    loop {
        let group = adopter.borrow_and_update().unwrap_or(registrar);
        // Use separate tasks, so that a busy watch does not delay heartbeats.
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(until_adopted(adopter.clone(), follow(Arc::clone(&life), group, known, states.clone())));
        tasks.spawn(until_adopted(
            adopter.clone(),
            heartbeat::run(Arc::clone(&life), group, states.subscribe()),
        ));
        tasks.join_next().await;
        if !adopter.has_changed().unwrap_or_default() {
            return;
        }
        life.with_lease(|lease, _| lease.give_up());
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
