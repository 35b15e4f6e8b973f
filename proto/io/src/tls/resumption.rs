//! The cache of resumable client sessions. Resumption skips the check of the client's certificate, so
//! sessions expire.

use crate::env::{Clock, RealClock};
use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of cached TLS sessions. A larger configured size is reduced to this, because the cache
/// allocates its whole table up front.
const SESSIONS_MAX: usize = 1 << 18;

#[derive(Debug)]
pub(super) struct Sessions {
    /// The cached sessions. Each stored value has its expiry time appended.
    cache: Arc<ServerSessionMemoryCache>,
    lifetime: Duration,
}

impl Sessions {
    /// Creates a cache of `size` sessions. A size of 0 means [`SESSIONS_MAX`].
    pub(super) fn new(size: usize, lifetime: Duration) -> Self {
        let size = if size == 0 { SESSIONS_MAX } else { size.min(SESSIONS_MAX) };
        Self { cache: ServerSessionMemoryCache::new(size), lifetime }
    }
}

fn unless_expired(stored: Vec<u8>) -> Option<Vec<u8>> {
    let (value, deadline) = stored.split_last_chunk()?;
    (RealClock.boot().0 < u64::from_le_bytes(*deadline)).then(|| value.to_vec())
}

impl StoresServerSessions for Sessions {
    fn put(&self, key: Vec<u8>, mut value: Vec<u8>) -> bool {
        value.extend(RealClock.boot().after(self.lifetime).0.to_le_bytes());
        self.cache.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.get(key).and_then(unless_expired)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.cache.take(key).and_then(unless_expired)
    }

    fn can_cache(&self) -> bool {
        true
    }
}
