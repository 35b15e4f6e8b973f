//! How this node comes to obey another meta group: by an operator's `capstan adopt`, and in no other way (►20).
//!
//! The word is on disk before it counts. It is carried out on the control path's own thread, so once it is answered nothing more of
//! the old group is taken over: the state that the node tells then is the last that it has acted on. Its life and its data go on.

use super::client::{BadList, MetaGroup};
use super::identity::{Folder, FolderError};
use super::life::{Life, Offload};
use super::supervised::{Supervised, Word};
use super::{heartbeat, watch::run as follow};
use crate::config::Key;
use crate::core::NodeCore;
use capstan_proto::env::{Boot, Env};
use capstan_proto::ids::GroupId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot, watch};

/// What the folder keeps of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Adoption {
    pub(crate) group: GroupId,
    /// `HOST:PORT,...`
    pub(crate) servers: String,
    /// What `--meta` said then.
    instead_of: String,
}

impl Adoption {
    /// Whom to ask: a `--meta` that was changed since is the newer word.
    fn servers<'a>(&'a self, meta: &'a str) -> &'a str {
        if self.instead_of == meta { &self.servers } else { meta }
    }
}

/// The meta servers of an adopted node that was started with this `--meta`, for its supervisor. Blocks.
#[must_use]
pub fn servers(env: &Env, dir: &Path, meta: &str) -> Option<String> {
    Some(Folder::unlocked(env, dir).adoption().ok()??.servers(meta).to_owned())
}

/// Why a node stays with its group.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAdopted {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Servers(#[from] BadList),
    #[error("it is starting or stopping, or was started without --meta")]
    NoControl,
}

type Order = (Adoption, oneshot::Sender<Result<(), NotAdopted>>);

/// How a node stands to meta groups, for its peer port as for its control path.
#[derive(Debug, Default)]
pub(crate) struct Allegiance {
    adopter: watch::Sender<Option<GroupId>>,
    orders: OnceLock<mpsc::Sender<Order>>,
    /// The newest state that the watch has brought; none before this life is registered.
    pub(crate) seen: OnceLock<watch::Receiver<Arc<Topology>>>,
    leases_end: AtomicU64,
}

impl Allegiance {
    /// The group that has adopted this node last.
    pub(crate) fn adopter(&self) -> Option<GroupId> {
        *self.adopter.borrow()
    }

    /// Until when anybody's lease may last, by the TTLs that this life has heard of (►10).
    pub(crate) fn leases_end(&self) -> Boot {
        Boot(self.leases_end.load(Relaxed))
    }

    pub(super) fn leases_may_last(&self, until: Boot) {
        self.leases_end.fetch_max(until.0, Relaxed);
    }

    /// What a request says that only this group may answer.
    pub(super) fn obeys(&self, group: GroupId) -> v1::Obeyed {
        v1::Obeyed { group: group.0.to_vec().into(), adopted: self.adopter().is_some() }
    }
}

/// This node obeys that group from now on, in all its lives.
pub(crate) async fn obey(core: &NodeCore, group: GroupId, servers: String) -> Result<(), NotAdopted> {
    let adoption = Adoption { group, servers, instead_of: core.config.text(Key::Meta).to_string() };
    let orders = core.allegiance.orders.get().ok_or(NotAdopted::NoControl)?;
    let (done, outcome) = oneshot::channel();
    orders.send((adoption, done)).await.map_err(|_| NotAdopted::NoControl)?;
    outcome.await.unwrap_or(Err(NotAdopted::NoControl))
}

/// All that an adoption changes.
pub(super) struct Ties<'a> {
    pub(super) core: &'a NodeCore,
    pub(super) folder: Folder,
    pub(super) groups: [Arc<MetaGroup>; 3],
    pub(super) supervisor: Option<&'a Supervised>,
}

impl Ties<'_> {
    /// Puts an adoption into force that is on disk.
    pub(super) fn turn(&self, adoption: &Adoption) -> Result<(), BadList> {
        let (group, meta) = (adoption.group, self.core.config.text(Key::Meta));
        let servers = adoption.servers(&meta);
        self.groups.iter().try_for_each(|way| way.turn_to(servers))?;
        self.core.allegiance.adopter.send_if_modified(|adopter| adopter.replace(group) != Some(group));
        self.supervisor.iter().for_each(|supervisor| supervisor.say(Word::Adopted));
        tracing::info!(%group, servers, "a new meta group has adopted this node");
        Ok(())
    }

    /// Carries out what operators say, one after the other.
    pub(super) async fn run(&self) {
        let (sender, mut orders) = mpsc::channel(1);
        // One control path a node: nobody was before.
        let _ = self.core.allegiance.orders.set(sender.clone());
        while let Some((adoption, done)) = orders.recv().await {
            // The verb may be gone.
            let _ = done.send(self.adopt(adoption).await);
        }
    }

    async fn adopt(&self, adoption: Adoption) -> Result<(), NotAdopted> {
        self.groups[0].read(&adoption.servers)?;
        let (folder, kept) = (self.folder.clone(), adoption.clone());
        let keeping = Offload::of(&self.core.env).run(move || folder.keep_adoption(&kept));
        keeping.await.ok_or(NotAdopted::NoControl)??;
        Ok(self.turn(&adoption)?)
    }
}

/// Watch and heartbeats of a life: with the group that has registered it, and anew with each that adopts it.
pub(super) async fn attend(
    life: Arc<Life>,
    registrar: GroupId,
    mut known: Topology,
    states: watch::Sender<Arc<Topology>>,
) {
    let mut adopter = life.core.allegiance.adopter.subscribe();
    life.core.allegiance.seen.get_or_init(|| states.subscribe());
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
