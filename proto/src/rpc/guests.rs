//! Guests: standard gRPC connections to a meta port that have not proved the cluster secret. Each of their
//! calls is authorised separately.
//!
//! Guests are limited so that they cannot use up the file descriptors or connection capacity that servers
//! need. Guests that have logged in and guests that have not are kept in separate queues, each of which
//! evicts its oldest connection when full. Unauthenticated clients therefore cannot evict an administrator. Viewers
//! have a third queue, so that they cannot evict a higher role.

use crate::env::{BoxFuture, RealNet};
use capstan_io::admission::sleep_while_running;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

/// A standard gRPC connection is closed if none of its calls has presented a valid token or certificate
/// within this time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of standard gRPC connections that have logged in. The same limit applies separately to
/// those of viewers, and to those that have not logged in.
const QUEUE_CONNECTIONS_MAX: usize = 256;
/// Each of the three queues of `Guests` may use at most the process's file descriptor limit divided by this
/// number.
const FD_SHARE_DIVISOR: usize = 8;
/// The maximum number of concurrent calls on one connection.
pub const CALLS_MAX: usize = 32;

/// The state of a standard gRPC connection that has not proved the cluster secret, shared by its calls.
#[derive(Debug)]
pub struct Guest {
    /// The common name of the client certificate, if the client presented one from a trusted CA.
    pub certificate: Option<String>,
    calls: Arc<Semaphore>,
    logged_in: Notify,
    is_viewer: AtomicBool,
}

impl Guest {
    /// Acquires a permit for one call, to be held until the response ends. Returns `None` if [`CALLS_MAX`]
    /// calls are running.
    #[must_use]
    pub fn place_for_call(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.calls).try_acquire_owned().ok()
    }

    /// Records that a call has presented a valid credential, so the connection may stay open.
    pub fn mark_logged_in(&self) {
        self.logged_in.notify_one();
    }

    /// Like [`Self::mark_logged_in`], for the credential of a viewer.
    pub fn mark_logged_in_as_viewer(&self) {
        self.is_viewer.store(true, SeqCst);
        self.mark_logged_in();
    }

    /// The former name of [`Self::mark_logged_in`].
    #[deprecated(since = "0.4.0", note = "renamed to `mark_logged_in`")]
    pub fn has_logged_in(&self) {
        self.mark_logged_in();
    }
}

/// The connections of one meta port that have not proved the cluster secret. Those that have logged in have
/// their own queue, so that anonymous ones cannot evict them.
pub(super) struct Guests {
    anonymous: Arc<Mutex<EvictionQueue>>,
    authenticated: Arc<Mutex<EvictionQueue>>,
    viewers: Arc<Mutex<EvictionQueue>>,
}

/// A bounded set of connections in arrival order. When it is full, a new connection evicts the oldest.
struct EvictionQueue {
    capacity: usize,
    last_number: u64,
    /// The connections by number. Dropping a sender evicts its connection.
    entries: BTreeMap<u64, oneshot::Sender<()>>,
}

impl EvictionQueue {
    const fn new(places: usize) -> Self {
        Self { capacity: places, last_number: 0, entries: BTreeMap::new() }
    }

    fn leave(&mut self, number: u64) {
        self.entries.remove(&number);
    }

    /// Adds a connection. Returns its number, and a receiver that completes when the connection is evicted.
    fn join(&mut self) -> (u64, oneshot::Receiver<()>) {
        if self.entries.len() >= self.capacity {
            self.entries.pop_first();
        }
        let (stays, pushed_out) = oneshot::channel();
        self.last_number += 1;
        self.entries.insert(self.last_number, stays);
        (self.last_number, pushed_out)
    }
}

/// An entry in a queue of connections. It is removed on drop.
struct QueueEntry {
    queue: Arc<Mutex<EvictionQueue>>,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl QueueEntry {
    fn take(line: &Arc<Mutex<EvictionQueue>>) -> Self {
        let (number, pushed_out) = line.lock().join();
        Self { queue: Arc::clone(line), number, evicted: pushed_out }
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.queue.lock().leave(self.number);
    }
}

impl Guests {
    pub(super) fn new() -> Self {
        Self::with_capacity(QUEUE_CONNECTIONS_MAX.min(RealNet::descriptors() / FD_SHARE_DIVISOR))
    }

    fn with_capacity(places: usize) -> Self {
        let line = || Arc::new(Mutex::new(EvictionQueue::new(places)));
        Self { anonymous: line(), authenticated: line(), viewers: line() }
    }

    /// Registers a new connection as not yet logged in. Returns its state, and a future that completes when
    /// it must be closed because it was evicted or did not log in in time.
    pub(super) fn add(&self, certificate: Option<String>) -> (Arc<Guest>, BoxFuture<'static, ()>) {
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        let guest = Arc::new(Guest {
            certificate,
            calls,
            logged_in: Notify::new(),
            is_viewer: AtomicBool::new(false),
        });
        let viewers = Arc::clone(&self.viewers);
        let (first, known, watched) =
            (QueueEntry::take(&self.anonymous), Arc::clone(&self.authenticated), Arc::clone(&guest));
        let stay = async move {
            let mut place = first;
            tokio::select! {
                biased;
                () = watched.logged_in.notified() => {}
                _ = &mut place.evicted => return,
                () = sleep_while_running(LOGIN_TIMEOUT) => return,
            }
            place = QueueEntry::take(if watched.is_viewer.load(SeqCst) { &viewers } else { &known });
            let _ = (&mut place.evicted).await;
        };
        (guest, Box::pin(stay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    fn is_closed(stay: &mut BoxFuture<'static, ()>) -> bool {
        stay.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn viewers_evict_no_higher_role() {
        let guests = Guests::with_capacity(1);
        let logins =
            [Guest::mark_logged_in, Guest::mark_logged_in_as_viewer, Guest::mark_logged_in_as_viewer];
        let mut stays = logins.map(|log_in| {
            let (guest, mut stay) = guests.add(None);
            log_in(&guest);
            assert!(!is_closed(&mut stay));
            stay
        });
        assert_eq!(stays.each_mut().map(is_closed), [false, true, false]);
    }

    #[tokio::test]
    async fn anonymous_guests_evict_only_the_oldest_anonymous_guest() {
        let guests = Guests::with_capacity(2);
        let (admin, mut admin_stays) = guests.add(None);
        admin.mark_logged_in();
        assert!(!is_closed(&mut admin_stays));
        let mut oldest = guests.add(None).1;
        (0..10).for_each(|_| drop(guests.add(None)));
        assert!(!is_closed(&mut oldest), "whoever has left takes no place");
        let mut later = [(); 2].map(|()| guests.add(None).1);
        assert!(is_closed(&mut oldest) && !later.iter_mut().any(is_closed) && !is_closed(&mut admin_stays));
        let calls = Vec::from_iter(std::iter::from_fn(|| admin.place_for_call()).take(2 * CALLS_MAX));
        assert_eq!(calls.len(), CALLS_MAX);
    }
}
