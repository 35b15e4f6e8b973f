//! The clients that have sent MONITOR.

use super::Client;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// All monitors of a node.
#[derive(Debug, Default)]
pub struct Monitors {
    /// Whether `list` is non-empty. Commands read only this flag while there is no monitor.
    any: AtomicBool,
    list: RwLock<Vec<Arc<Client>>>,
}

/// A guard that keeps a client registered as a monitor until it is dropped.
#[derive(Debug)]
pub struct Monitoring {
    monitors: Arc<Monitors>,
    client: Arc<Client>,
}

impl Monitors {
    /// Returns whether there is any monitor.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Makes a client a monitor.
    #[must_use]
    pub fn add(self: &Arc<Self>, client: Arc<Client>) -> Monitoring {
        client.monitor.store(true, Relaxed);
        let mut list = self.list.write();
        list.push(client.clone());
        self.any.store(true, Relaxed);
        Monitoring { monitors: self.clone(), client }
    }

    /// Visits each monitor.
    pub fn each(&self, mut visit: impl FnMut(&Client)) {
        self.list.read().iter().for_each(|client| visit(client));
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        self.client.monitor.store(false, Relaxed);
        let mut list = self.monitors.list.write();
        list.retain(|client| client.id != self.client.id);
        self.monitors.any.store(!list.is_empty(), Relaxed);
    }
}
