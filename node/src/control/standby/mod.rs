//! The control path between the two clusters of a pair (`docs/internals/standby.md`). All traffic goes to the
//! other cluster's client ports, as the command STANDBY.
//!
//! * `dial.rs` opens a connection to the other cluster.
//! * `coordinator` exchanges summaries (`summary`) with it, and drives a switchover. `calls` answers at the
//!   other end, and `questions` calls on an administrator's behalf.
//! * `tokens.rs` recognises the other cluster's calls.
//! * `links.rs` keeps the links of a standby's primary, and reports their progress to the meta group. `link.rs`
//!   runs one link, and `clock_line.rs` defines what it sends back to the source.
//! * `lineage.rs` keeps the links and the coordinator from following a source that was rolled back.
//! * `status.rs` reports on all of this, and `node_check.rs` on the nodes before a switchover.

pub(crate) mod calls;
pub(crate) mod clock_line;
pub(crate) mod coordinator;
pub(crate) mod dial;
mod lineage;
mod link;
pub(super) mod links;
mod node_check;
pub(crate) mod questions;
pub(crate) mod status;
pub(crate) mod summary;
pub(crate) mod tokens;

use capstan_proto::pairing::{PairGeneration, Pairing};
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::watch;

/// A connection between the clusters ends if an expected message makes no progress for this long.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// A part of a node's work for its pair, which can fail independently of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Calling the other cluster.
    Calls,
    /// Mirroring the source's function libraries, search indexes and ACL users.
    Definitions,
    /// Following the source's data, apart from the failures of single links.
    Following,
}

/// What a node knows of the other cluster of its pair, and of its connections to that cluster.
#[derive(Debug, Default)]
pub(crate) struct State {
    peer: watch::Sender<Option<Arc<v1::ClusterSummary>>>,
    /// The generation in which this cluster is the source, if the other one has become the source of a later one.
    superseded: watch::Sender<Option<PairGeneration>>,
    troubles: Mutex<BTreeMap<Part, String>>,
    digest: summary::DigestCache,
    mirrored: watch::Sender<coordinator::mirror::Progress>,
    /// This node has seen the definitions mirrored as the source had them at this Unix time, or later. 0 if it has not.
    mirrored_as_of_ms: AtomicU64,
    /// Whether the last connection to the other cluster has succeeded only without this node's certificate.
    omits_certificate: AtomicBool,
    pub(crate) links: status::LinkRecords,
}

impl State {
    /// Records why `part` fails, or with `None` that it works.
    pub(crate) fn set_trouble(&self, part: Part, trouble: Option<String>) {
        let mut troubles = self.troubles.lock();
        match trouble {
            Some(trouble) => troubles.insert(part, trouble),
            None => troubles.remove(&part),
        };
    }

    /// Records the newest summary of the other cluster. The links follow it at once.
    pub(crate) fn set_peer(&self, summary: v1::ClusterSummary) {
        self.peer.send_replace(Some(Arc::new(summary)));
    }

    /// Records that the other cluster is the source in a later generation than that of the source `own`.
    fn supersede(&self, own: &Pairing) {
        if self.superseded.send_if_modified(|known| known.replace(own.generation) != Some(own.generation)) {
            tracing::info!("the other cluster has become the source: this node refuses writes");
        }
    }

    /// Returns whether a cluster with the pairing `own` must refuse writes, although it has not committed its fence.
    /// Once it has another pairing, what was recorded is forgotten.
    pub(crate) fn is_superseded(&self, own: Option<&Pairing>) -> bool {
        let generation = own.filter(|own| own.role.is_source()).map(|own| own.generation);
        self.superseded.send_if_modified(|known| {
            known.take_if(|known| Some(*known) != generation);
            false
        });
        self.superseded.borrow().is_some()
    }

    /// Returns a receiver that is notified when [`Self::is_superseded`] begins to hold.
    pub(crate) fn supersessions(&self) -> watch::Receiver<Option<PairGeneration>> {
        self.superseded.subscribe()
    }

    /// Returns the feature level of the other cluster of the pairing `own`, if this node has heard from it.
    pub(crate) fn peer_level(&self, own: Option<&Pairing>) -> Option<u32> {
        let peer = self.peer()?;
        (peer.pairing.as_ref()?.id == own?.generation.pair).then_some(peer.level)
    }

    /// Returns the newest summary of the other cluster. It may be from an earlier pair.
    pub(crate) fn peer(&self) -> Option<Arc<v1::ClusterSummary>> {
        self.peer.borrow().clone()
    }
}
