//! How this node comes to obey another meta group: by an operator's `capstan adopt`, and in no other way (rule `one-meta-group`).
//!
//! The word is on disk before it counts. It is carried out on the control path's own thread, so once it is answered nothing more of
//! the old group is taken over: the state that the node tells then is the last that it has acted on. Its life and its data go on.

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

/// The meta servers of an adopted node that was started with this `--meta`, for its supervisor. Blocks.
#[must_use]
pub fn servers(env: &Env, dir: &Path, meta: &str) -> Option<String> {
    Some(Folder::unlocked(env, dir).adoption().ok()??.servers(meta).to_owned())
}

/// All that an adoption changes.
pub(super) struct Ties<'a> {
    pub(super) core: &'a Control,
    pub(super) folder: Folder,
    pub(super) groups: [Arc<MetaGroup>; 3],
    pub(super) supervisor: Option<&'a Supervised>,
}

impl Ties<'_> {
    /// Puts an adoption into force that is on disk.
    pub(super) fn turn(&self, adoption: &Adoption) -> Result<(), BadList> {
        let (group, meta) = (adoption.group, self.core.engine.config.text(Key::Meta));
        let servers = adoption.servers(&meta);
        self.groups.iter().try_for_each(|way| way.turn_to(servers))?;
        self.core.engine.allegiance.adopter.send_if_modified(|adopter| adopter.replace(group) != Some(group));
        self.supervisor.iter().for_each(|supervisor| supervisor.say(Word::Adopted));
        tracing::info!(%group, servers, "a new meta group has adopted this node");
        Ok(())
    }

    /// Carries out what operators say, one after the other.
    pub(super) async fn run(&self) {
        let (sender, mut orders) = mpsc::channel(1);
        // One control path a node: nobody was before.
        let _ = self.core.engine.allegiance.orders.set(sender.clone());
        while let Some((adoption, done)) = orders.recv().await {
            // The verb may be gone.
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

/// Watch and heartbeats of a life: with the group that has registered it, and anew with each that adopts it.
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
        // Each a task, so that no heartbeat waits for a busy watch.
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
