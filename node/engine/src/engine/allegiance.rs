//! Which meta group this node obeys, and the order to obey another (rule `one-meta-group`). The control path carries that order out.

use super::Engine;
use crate::config::Key;
use capstan_proto::env::Boot;
use capstan_proto::ids::GroupId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Topology;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot, watch};

/// What the folder keeps of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The group that is obeyed from now on.
    pub group: GroupId,
    /// `HOST:PORT,...`
    pub servers: String,
    /// What `--meta` said then.
    instead_of: String,
}

impl Adoption {
    /// Whom to ask: a `--meta` that was changed since is the newer word.
    pub fn servers<'a>(&'a self, meta: &'a str) -> &'a str {
        if self.instead_of == meta { &self.servers } else { meta }
    }
}

/// Why a node stays with its group.
#[derive(Debug, thiserror::Error)]
pub enum NotAdopted {
    /// The directory cannot be written, or the list of servers is malformed.
    #[error(transparent)]
    Failed(#[from] Box<dyn std::error::Error + Send + Sync>),
    /// No control path runs.
    #[error("it is starting or stopping, or was started without --meta")]
    NoControl,
}

type Order = (Adoption, oneshot::Sender<Result<(), NotAdopted>>);

/// How a node stands to meta groups, for its peer port as for its control path.
#[derive(Debug, Default)]
pub struct Allegiance {
    /// The group that has adopted this node, if one has.
    pub adopter: watch::Sender<Option<GroupId>>,
    /// Where orders go, once the control path runs.
    pub orders: OnceLock<mpsc::Sender<Order>>,
    /// The newest state that the watch has brought; none before this life is registered.
    pub seen: OnceLock<watch::Receiver<Arc<Topology>>>,
    leases_end: AtomicU64,
}

impl Allegiance {
    /// The group that has adopted this node last.
    pub fn adopter(&self) -> Option<GroupId> {
        *self.adopter.borrow()
    }

    /// Until when anybody's lease may last, by the TTLs that this life has heard of (rule `delay-shorter-lease`).
    pub(crate) fn leases_end(&self) -> Boot {
        Boot(self.leases_end.load(Relaxed))
    }

    /// Notes that a lease granted to any node may last until then.
    pub fn leases_may_last(&self, until: Boot) {
        self.leases_end.fetch_max(until.0, Relaxed);
    }

    /// What a request says that only this group may answer.
    pub fn obeys(&self, group: GroupId) -> v1::Obeyed {
        v1::Obeyed { group: group.0.to_vec().into(), adopted: self.adopter().is_some() }
    }
}

/// This node obeys that group from now on, in all its lives.
pub(crate) async fn obey(core: &Engine, group: GroupId, servers: String) -> Result<(), NotAdopted> {
    let adoption = Adoption { group, servers, instead_of: core.config.text(Key::Meta).to_string() };
    let orders = core.allegiance.orders.get().ok_or(NotAdopted::NoControl)?;
    let (done, outcome) = oneshot::channel();
    orders.send((adoption, done)).await.map_err(|_| NotAdopted::NoControl)?;
    outcome.await.unwrap_or(Err(NotAdopted::NoControl))
}
