//! Keys that are on their way to another server (MIGRATE): who would change one waits for a while, who reads goes on.
//!
//! Waiting only spares the way from being in vain. That no write is lost rests on nobody's patience: a key is removed at
//! the end of its way only if nothing has changed it since it was sent ([`super::watch`]).

use capstan_base::time::{Boot, Clock};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The way of some keys, from before the first is sent until they are removed here, or stay.
#[derive(Debug)]
pub struct Way {
    /// Nobody waits any longer.
    until: Boot,
    over: watch::Sender<bool>,
}

impl Way {
    /// One that begins.
    #[must_use]
    pub fn new(until: Boot) -> Arc<Self> {
        Arc::new(Self { until, over: watch::Sender::new(false) })
    }

    /// Whoever waits goes on.
    pub fn end(&self) {
        self.over.send_replace(true);
    }

    fn is_waited_for(&self, now: Boot) -> bool {
        now < self.until && !*self.over.borrow()
    }

    /// Returns when the way has ended, or has lasted for too long.
    pub async fn passed(&self, clock: &dyn Clock) {
        let mut over = self.over.subscribe();
        let left = self.until.since(clock.boot());
        // Neither the time nor the sender matters here: the command looks again.
        let _ = tokio::time::timeout(left, over.wait_for(|over| *over)).await;
    }
}

/// The keys of a lane that are on their way. By their hash alone: whoever has another key with the same waits in vain.
#[derive(Debug, Default)]
pub struct Moving {
    /// While none is, a write costs one comparison.
    by_hash: HashMap<u64, Arc<Way>>,
}

impl Moving {
    /// The way that a write to a key has to wait for.
    #[inline]
    #[must_use]
    pub fn way_of(&self, hash: u64, now: Boot) -> Option<&Arc<Way>> {
        self.by_hash.get(&hash).filter(|way| way.is_waited_for(now))
    }

    /// Whether no key is on its way.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_hash.is_empty()
    }

    /// A way that a script has to wait for, which may write to any key.
    #[must_use]
    pub fn any_way(&self, now: Boot) -> Option<&Arc<Way>> {
        self.by_hash.values().find(|way| way.is_waited_for(now))
    }

    /// A key begins its way.
    pub fn add(&mut self, hash: u64, way: &Arc<Way>) {
        self.by_hash.insert(hash, way.clone());
    }

    /// A key has ended it.
    pub fn remove(&mut self, hash: u64, way: &Arc<Way>) {
        // Another one may have begun since this one was waited for in vain.
        if self.by_hash.get(&hash).is_some_and(|there| Arc::ptr_eq(there, way)) {
            self.by_hash.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_waited_for_until_its_way_ends_or_has_lasted_for_too_long() {
        let (way, other) = (Way::new(Boot(10)), Way::new(Boot(10)));
        let mut moving = Moving::default();
        moving.add(1, &way);
        assert!(moving.way_of(1, Boot(9)).is_some() && moving.way_of(2, Boot(9)).is_none());
        assert!(moving.way_of(1, Boot(10)).is_none(), "it has lasted for too long");
        moving.add(1, &other);
        moving.remove(1, &way);
        assert!(moving.way_of(1, Boot(9)).is_some(), "the next one goes on");
        other.end();
        assert!(moving.way_of(1, Boot(9)).is_none());
        moving.remove(1, &other);
        assert!(moving.by_hash.is_empty());
    }
}
