//! Reports the indexes that cannot answer yet, so that the control plane and the probes can wait for them.

use crate::Indexes;
use crate::live::LiveIndex;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::rpc::v1;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// A build counts as paused once it has waited for memory for this long. Eviction ends shorter waits.
const PAUSED_AFTER: Duration = Duration::from_secs(3);

/// Tells a rebuild of all indexes from the build of a new one.
pub(crate) struct Rebuilds {
    /// How often all indexes had to be built: at the start, and for each database that replaced the indexed one.
    begun: AtomicU64,
    /// The value of `begun` when all indexes were last seen complete.
    finished: AtomicU64,
}

impl Rebuilds {
    pub(crate) fn new() -> Self {
        Self { begun: AtomicU64::new(1), finished: AtomicU64::new(0) }
    }

    pub(crate) fn begin(&self) {
        self.begun.fetch_add(1, SeqCst);
    }
}

impl Indexes {
    /// Returns the least advanced of the indexes that are being built for `slots`. Those that wait for memory do not
    /// count, because that wait may never end. Waits for no lane and no search.
    ///
    /// Call this only once the node has its keys and the definitions: finding nothing ends a rebuild.
    pub fn unfinished_build(&self, slots: &SlotSet) -> Option<v1::IndexBuild> {
        let rebuild = self.rebuilds.begun.load(SeqCst);
        let (catalog, registry, is_paused) =
            (self.catalog(), self.registry.load(), self.paused_build().is_some());
        let uncreated = registry.first_missing(&catalog).map(|name| (false, 0.0, name));
        let unfinished = registry.all.iter().filter_map(|index| {
            Some((index.is_deferred(), index.build_fraction(slots, is_paused)?, index.name()))
        });
        // A deferred index would show no progress while the others are built.
        let least_advanced =
            unfinished.chain(uncreated).min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let Some((_, fraction, name)) = least_advanced else {
            self.rebuilds.finished.fetch_max(rebuild, SeqCst);
            return None;
        };
        Some(v1::IndexBuild {
            name: name.to_owned(),
            done_millionths: (fraction * 1e6) as u32,
            rebuild: self.rebuilds.finished.load(SeqCst) < rebuild,
        })
    }

    /// Returns the name of the largest index whose build waits for room within `maxmemory`.
    pub fn paused_build(&self) -> Option<String> {
        let (name, since) = self.builder.lock().paused.clone()?;
        (self.clock.boot().since(since) >= PAUSED_AFTER).then_some(name)
    }
}

impl LiveIndex {
    /// Returns how far the build is, or `None` if there is nothing to wait for. With a graph, reading the keys counts
    /// as the first half, and linking their vectors as the second.
    fn build_fraction(&self, slots: &SlotSet, is_paused: bool) -> Option<f64> {
        let linked = self.link_queue.build_fraction();
        if self.progress.lock().is_complete() {
            return linked.map(|linked| f64::midpoint(1.0, linked));
        }
        let slots = slots.intersection(self.slots());
        let scanned = if slots.is_empty() { 1.0 } else { self.indexed_fraction(&slots) };
        (!is_paused && (scanned < 1.0 || linked.is_some()))
            .then(|| scanned * f64::midpoint(1.0, linked.unwrap_or(1.0)))
    }
}
