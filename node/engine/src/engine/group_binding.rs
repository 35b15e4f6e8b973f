//! Which meta group this node belongs to, and requests to switch to another (rule `one-meta-group`). The
//! control layer executes these requests.

use super::Engine;
use crate::config::Key;
use capstan_proto::env::BootInstant;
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
pub enum AdoptionError {
    /// The directory cannot be written, or the list of servers is malformed.
    #[error(transparent)]
    Failed(#[from] Box<dyn std::error::Error + Send + Sync>),
    /// The control layer is not running.
    #[error("it is starting or stopping, or was started without --meta")]
    NoControl,
}

type AdoptionRequest = (Adoption, oneshot::Sender<Result<(), AdoptionError>>);

/// The node's binding to a meta group, shared by the peer port and the control layer.
#[derive(Debug, Default)]
pub struct GroupBinding {
    /// The group that has adopted this node, if one has.
    pub adopter: watch::Sender<Option<GroupId>>,
    /// The channel for adoption requests, set once the control layer runs.
    pub requests: OnceLock<mpsc::Sender<AdoptionRequest>>,
    /// The newest cluster state received from the meta group. Unset until this incarnation has registered.
    pub seen: OnceLock<watch::Receiver<Arc<Topology>>>,
    leases_end: AtomicU64,
    granted_lately_until: AtomicU64,
}

impl GroupBinding {
    /// Returns the group that last adopted this node.
    pub fn adopter(&self) -> Option<GroupId> {
        *self.adopter.borrow()
    }

    /// Returns the time until which a lease of any node may last, judged by the failure timeouts that this
    /// incarnation has seen. After the duration is lowered, leases of the old length may still be running
    /// (rule `delay-shorter-lease`).
    pub(crate) fn leases_end(&self) -> BootInstant {
        BootInstant(self.leases_end.load(Relaxed))
    }

    /// Records that a lease granted to some node may last until `until`.
    pub fn extend_leases_end(&self, until: BootInstant) {
        self.leases_end.fetch_max(until.0, Relaxed);
    }

    /// Returns whether this node has had a grant within the failure timeout, which shows that its meta group
    /// is working. A primary that serves on promises has not.
    pub(crate) fn was_granted_lately(&self, now: BootInstant) -> bool {
        now.0 < self.granted_lately_until.load(Relaxed)
    }

    /// Records the instant at which the node's newest grant becomes one failure timeout old.
    pub fn set_granted_lately_until(&self, until: BootInstant) {
        self.granted_lately_until.store(until.0, Relaxed);
    }

    /// Builds the gRPC field by which a request demands to be answered only by the meta group `group`, and only if
    /// that group has `seen`, this node's newest cluster state (rule `same-lineage`).
    pub fn expected_group(&self, group: GroupId, seen: &Topology) -> v1::Obeyed {
        let seen = (seen.group == Some(group)).then(|| seen.state_id().into());
        v1::Obeyed { group: group.0.to_vec().into(), adopted: self.adopter().is_some(), seen }
    }
}

/// Binds this node to `group`, for this and all later incarnations.
pub(crate) async fn switch_group(
    core: &Engine,
    group: GroupId,
    servers: String,
) -> Result<(), AdoptionError> {
    let adoption = Adoption { group, servers, instead_of: core.config.text(Key::Meta).to_string() };
    let orders = core.group_binding.requests.get().ok_or(AdoptionError::NoControl)?;
    let (done, outcome) = oneshot::channel();
    orders.send((adoption, done)).await.map_err(|_| AdoptionError::NoControl)?;
    outcome.await.unwrap_or(Err(AdoptionError::NoControl))
}
