//! Accessors of the engine's private state: the clocks, the node's identity, and its view of the cluster.

use super::Engine;
use crate::view::View;
use crate::view::moves::Moves;
use arc_swap::Guard;
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::ids::NodeId;
use capstan_proto::topology::Topology;
use parking_lot::MutexGuard;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

impl Engine {
    /// Reads the monotonic clock, which leases and timeouts use.
    #[inline]
    pub fn now(&self) -> BootInstant {
        self.env.clock.boot()
    }

    /// Reads the wall clock, which the deadlines of keys use.
    #[inline]
    pub fn wall_time(&self) -> UnixMs {
        self.env.clock.wall()
    }

    /// Returns when this incarnation started.
    pub fn started(&self) -> BootInstant {
        self.started
    }

    /// Returns the random id of this incarnation: `run_id` in INFO.
    pub fn run_id(&self) -> &str {
        &self.run_id
    }

    /// Returns the node's id, or `None` until it is set.
    #[inline]
    pub fn id(&self) -> Option<&NodeId> {
        self.id.get()
    }

    /// Sets the node's id unless it has one, and returns the id that it has now.
    pub fn set_id(&self, id: NodeId) -> NodeId {
        *self.id.get_or_init(|| id)
    }

    /// Returns the client port, or `None` until it is bound.
    pub fn port(&self) -> Option<u16> {
        self.port.get().copied()
    }

    /// Records the client port. Only the first call has an effect.
    pub fn set_port(&self, port: u16) {
        let _ = self.port.set(port);
    }

    /// Returns the peer port, or `None` until it is bound.
    pub fn peer_port(&self) -> Option<u16> {
        self.peer_port.get().copied()
    }

    /// Records the peer port. Only the first call has an effect.
    pub(crate) fn set_peer_port(&self, port: u16) {
        let _ = self.peer_port.set(port);
    }

    /// Sets the runtime on which [`spawn`](Self::spawn) starts tasks. Only the first call has an effect.
    pub(crate) fn set_runtime(&self, runtime: tokio::runtime::Handle) {
        let _ = self.runtime.set(runtime);
    }

    /// Borrows the newest cluster state that this node knows. To keep it, use [`Self::topology_snapshot`].
    #[inline]
    pub fn topology(&self) -> Guard<Arc<Topology>> {
        self.topology.load()
    }

    /// Returns the newest cluster state as a value that can be stored or held across an `await`.
    pub fn topology_snapshot(&self) -> Arc<Topology> {
        self.topology.load_full()
    }

    /// Replaces only the cluster state. Outside of tests, use [`install`](Self::install).
    pub fn replace_topology(&self, topology: Arc<Topology>) {
        self.topology.store(topology);
    }

    /// Borrows this node's view of the cluster. To keep it, use [`Self::view_snapshot`].
    #[inline]
    pub fn view(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// Returns the view as a value that can be stored or held across an `await`.
    pub fn view_snapshot(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Replaces only the view, without waking the task in `view_changed`. Outside of tests, use
    /// [`install`](Self::install).
    pub fn replace_view(&self, view: Arc<View>) {
        let is_following = view.is_following();
        self.view.store(view);
        self.is_following.store(is_following, SeqCst);
    }

    /// Returns [`View::is_following`] of the current view, at the cost of one load.
    #[inline]
    pub fn is_following(&self) -> bool {
        self.is_following.load(SeqCst)
    }

    /// Waits until a new view is installed. Each change wakes only one waiting task.
    pub async fn view_changed(&self) {
        self.view_changed.notified().await;
    }

    /// Locks the record of the slot migrations from and to this node's shard.
    pub fn moves(&self) -> MutexGuard<'_, Moves> {
        self.moves.lock()
    }
}
