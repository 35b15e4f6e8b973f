//! The function libraries that are currently loaded on this node.
//!
//! A node in a cluster takes them from the cluster state. A standalone node changes them itself
//! (`persistence/libraries.rs`).

use arc_swap::{ArcSwap, Guard};
use capstan_proto::ids::NodeId;
use capstan_proto::library::Libraries;
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of names of deleted libraries that are remembered.
const DELETED_MAX: usize = 256;

/// This node's current function libraries. Readers take no lock.
#[derive(Debug, Default)]
pub struct LibraryStore {
    current: ArcSwap<Libraries>,
    version: AtomicU64,
    /// The names of libraries that were deleted from the cluster state, and for which no client has sent
    /// FUNCTION DELETE to this node yet, oldest first.
    deleted: Mutex<VecDeque<String>>,
}

impl LibraryStore {
    /// Returns the current libraries.
    #[inline]
    #[must_use]
    pub fn load(&self) -> Guard<Arc<Libraries>> {
        self.current.load()
    }

    /// Returns a counter that increases with every change. A [`Self::load`] after this call sees at least the
    /// changes counted so far.
    #[inline]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Replaces the libraries. The caller must exclude other writers.
    pub fn set(&self, libraries: Libraries) {
        self.current.store(Arc::new(libraries));
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Takes the libraries from the cluster state. A node without a shard gets none, because
    /// `redis-cli --cluster add-node` requires a new node to have no functions.
    pub fn follow(&self, topology: &Topology, me: NodeId) {
        let is_member = topology.nodes.get(&me).is_some_and(|node| node.shard.is_some());
        let next = if is_member { topology.libraries.clone() } else { Libraries::default() };
        let (mut deleted, before) = (self.deleted.lock(), self.current.load_full());
        if next == *before {
            return;
        }
        deleted.extend(before.iter().map(|library| library.name.clone()));
        deleted.retain(|name| is_member && next.get(name).is_none());
        let excess = deleted.len().saturating_sub(DELETED_MAX);
        deleted.drain(..excess);
        self.set(next);
    }

    /// Returns whether library `name` was deleted through another node, and forgets that. A client that sends
    /// FUNCTION DELETE to every primary can thus succeed once on each.
    pub fn take_deleted(&self, name: &str) -> bool {
        let mut deleted = self.deleted.lock();
        let found = deleted.iter().position(|other| other == name);
        found.and_then(|at| deleted.remove(at)).is_some()
    }

    /// Clears the list of deleted libraries. After a FUNCTION FLUSH on this node, no FUNCTION DELETE is
    /// expected for them.
    pub fn forget_deleted(&self) {
        self.deleted.lock().clear();
    }
}
