//! Which meta group this node belongs to, and requests to switch to another (rule `one-meta-group`). The
//! control layer executes these requests.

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

/// The record of an adoption, stored in the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The adopting group.
    pub group: GroupId,
    /// The group's servers, as `HOST:PORT,...`.
    pub servers: String,
    /// The value of `--meta` at the time of the adoption.
    instead_of: String,
}

impl Adoption {
    /// Returns the meta servers to contact: those of the adoption, unless `--meta` has changed since.
    pub fn servers<'a>(&'a self, meta: &'a str) -> &'a str {
        if self.instead_of == meta { &self.servers } else { meta }
    }
}

/// Why an adoption failed.
#[derive(Debug, thiserror::Error)]
pub enum NotAdopted {
    /// The directory cannot be written, or the list of servers is malformed.
    #[error(transparent)]
    Failed(#[from] Box<dyn std::error::Error + Send + Sync>),
    /// The control layer is not running.
    #[error("it is starting or stopping, or was started without --meta")]
    NoControl,
}

type Order = (Adoption, oneshot::Sender<Result<(), NotAdopted>>);

/// The node's binding to a meta group, shared by the peer port and the control layer.
#[derive(Debug, Default)]
pub struct Allegiance {
    /// The group that has adopted this node, if one has.
    pub adopter: watch::Sender<Option<GroupId>>,
    /// The channel for adoption requests, set once the control layer runs.
    pub orders: OnceLock<mpsc::Sender<Order>>,
    /// The newest cluster state from the watch stream. Unset until this incarnation has registered.
    pub seen: OnceLock<watch::Receiver<Arc<Topology>>>,
    leases_end: AtomicU64,
}

impl Allegiance {
    /// Returns the group that last adopted this node.
    pub fn adopter(&self) -> Option<GroupId> {
        *self.adopter.borrow()
    }

    /// Returns the latest time at which any node's lease may expire, based on the lease durations that this
    /// incarnation has seen (rule `delay-shorter-lease`).
    pub(crate) fn leases_end(&self) -> Boot {
        Boot(self.leases_end.load(Relaxed))
    }

    /// Records that a lease granted to some node may last until `until`.
    pub fn leases_may_last(&self, until: Boot) {
        self.leases_end.fetch_max(until.0, Relaxed);
    }

    /// Builds the request field that restricts a request to the meta group `group`.
    pub fn obeys(&self, group: GroupId) -> v1::Obeyed {
        v1::Obeyed { group: group.0.to_vec().into(), adopted: self.adopter().is_some() }
    }
}

/// Binds this node to `group`, for this and all later incarnations.
pub(crate) async fn obey(core: &Engine, group: GroupId, servers: String) -> Result<(), NotAdopted> {
    let adoption = Adoption { group, servers, instead_of: core.config.text(Key::Meta).to_string() };
    let orders = core.allegiance.orders.get().ok_or(NotAdopted::NoControl)?;
    let (done, outcome) = oneshot::channel();
    orders.send((adoption, done)).await.map_err(|_| NotAdopted::NoControl)?;
    outcome.await.unwrap_or(Err(NotAdopted::NoControl))
}
