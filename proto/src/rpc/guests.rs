//! Connections to a meta port that have not proved the cluster secret: standard gRPC clients, whose every call is checked.
//!
//! They can take neither the descriptors nor the places of servers. Those that have not logged in and those that have each stand
//! in a line of their own, in which the oldest gives way, so strangers cannot push out an administrator either.

use super::door::Line;
use crate::env::{BoxFuture, RealNet};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

/// A connection on which no call has logged in is closed after this long.
const LOGIN_LIMIT: Duration = Duration::from_secs(30);
/// Connections in each of the two lines.
const PLACES_MAX: usize = 256;
/// Each line gets one in so many of the process' descriptors at most.
const DESCRIPTORS_SHARE: usize = 8;
/// Calls at once on one connection.
pub const CALLS_MAX: usize = 32;

/// One such connection, as its calls see it.
#[derive(Debug)]
pub struct Guest {
    /// The common name of the client certificate, if it presented one of a trusted CA.
    pub certificate: Option<String>,
    calls: Arc<Semaphore>,
    logged_in: Notify,
}

impl Guest {
    /// A place for one call, to be held until its answer has ended; `None` above [`CALLS_MAX`].
    #[must_use]
    pub fn place_for_call(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.calls).try_acquire_owned().ok()
    }

    /// A call has shown a valid credential, so the connection may stay.
    pub fn has_logged_in(&self) {
        self.logged_in.notify_one();
    }
}

/// The guests of one port.
pub(super) struct Guests {
    strangers: Arc<Mutex<Line>>,
    known: Arc<Mutex<Line>>,
}

/// A place in a line, which is given up when this is dropped.
struct Place {
    line: Arc<Mutex<Line>>,
    number: u64,
    pushed_out: oneshot::Receiver<()>,
}

impl Place {
    fn take(line: &Arc<Mutex<Line>>) -> Self {
        let (number, pushed_out) = line.lock().join();
        Self { line: Arc::clone(line), number, pushed_out }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.line.lock().leave(self.number);
    }
}

impl Guests {
    pub(super) fn new() -> Self {
        Self::with_places(PLACES_MAX.min(RealNet::descriptors() / DESCRIPTORS_SHARE))
    }

    fn with_places(places: usize) -> Self {
        let line = || Arc::new(Mutex::new(Line::new(places)));
        Self { strangers: line(), known: line() }
    }

    /// One more, and what is ready when its connection must be closed.
    pub(super) fn add(&self, certificate: Option<String>) -> (Arc<Guest>, BoxFuture<'static, ()>) {
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        let guest = Arc::new(Guest { certificate, calls, logged_in: Notify::new() });
        let (first, known, watched) =
            (Place::take(&self.strangers), Arc::clone(&self.known), Arc::clone(&guest));
        let stay = async move {
            let mut place = first;
            tokio::select! {
                biased;
                () = watched.logged_in.notified() => {}
                _ = &mut place.pushed_out => return,
                () = tokio::time::sleep(LOGIN_LIMIT) => return,
            }
            place = Place::take(&known);
            let _ = (&mut place.pushed_out).await;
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
    async fn strangers_push_out_the_oldest_stranger_and_nobody_who_has_logged_in() {
        let guests = Guests::with_places(2);
        let (admin, mut admin_stays) = guests.add(None);
        admin.has_logged_in();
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
