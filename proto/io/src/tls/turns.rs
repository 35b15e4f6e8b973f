//! Shares the CPU among the TLS handshakes of one kind of port.
//!
//! A signature can take milliseconds, so the steps of a handshake run on blocking threads, on at most half of
//! the cores. A handshake that has begun goes before those that have not. In a storm, clients therefore get
//! through one after another instead of all at the end. The wait for a turn does not count against a client.

use crate::admission::OwnWork;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The number of steps for which a handshake is favoured. Most need two or three. A client that trickles its
/// bytes needs more, and then queues with the new handshakes. That wait counts against its timeout.
const FAVOURED_STEPS_MAX: u32 = 16;

/// The right to compute a step of a handshake, granted in the order described above.
#[derive(Debug)]
pub(super) struct Turns {
    /// One permit for each step that may be computed at a time.
    computing: Arc<Semaphore>,
    /// A new handshake needs one of these permits to queue for `computing`, which keeps that queue short.
    entering: Semaphore,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self::with_threads(std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)))
    }

    fn with_threads(threads: usize) -> Self {
        Self { computing: Arc::new(Semaphore::new(threads)), entering: Semaphore::new(threads) }
    }

    pub(super) const fn begin(&self) -> Steps<'_> {
        Steps { turns: self, taken: 0 }
    }

    /// Runs `handshake`, polling it only in a turn.
    pub(super) async fn drive<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let (mut steps, mut handshake) = (self.begin(), Box::pin(handshake));
        let readiness = Arc::new(Readiness(Notify::new()));
        loop {
            let waker = Waker::from(Arc::clone(&readiness));
            let step = move || (handshake.as_mut().poll(&mut Context::from_waker(&waker)), handshake);
            match steps.wait_for_turn().await?.compute(step).await? {
                (Poll::Ready(result), _) => return result,
                (Poll::Pending, unfinished) => handshake = unfinished,
            }
            readiness.0.notified().await;
        }
    }
}

/// Signals that a handshake's socket has become ready.
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// The progress of one handshake.
pub(super) struct Steps<'a> {
    turns: &'a Turns,
    taken: u32,
}

impl Steps<'_> {
    /// Waits until the next step may be computed. Call this only when the client has sent something.
    pub(super) async fn wait_for_turn(&mut self) -> io::Result<Turn> {
        let own_work = (self.taken < FAVOURED_STEPS_MAX).then(OwnWork::begin);
        let _entering = match self.taken {
            1..FAVOURED_STEPS_MAX => None,
            _ => Some(self.turns.entering.acquire().await.map_err(io::Error::other)?),
        };
        self.taken = self.taken.saturating_add(1);
        let permit = Arc::clone(&self.turns.computing).acquire_owned().await.map_err(io::Error::other)?;
        Ok(Turn { permit, own_work })
    }
}

/// The right to compute one step.
pub(super) struct Turn {
    permit: OwnedSemaphorePermit,
    own_work: Option<OwnWork>,
}

impl Turn {
    pub(super) async fn compute<T: Send + 'static>(
        self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let Self { permit, own_work: _own_work } = self;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            step()
        });
        task.await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    /// Queues handshakes that have taken these numbers of steps behind one turn, and returns the order in
    /// which they get theirs.
    async fn order_of_turns(taken: [u32; 4]) -> Vec<usize> {
        let (turns, order) = (Turns::with_threads(1), Mutex::new(Vec::new()));
        let busy = turns.begin().wait_for_turn().await.expect("a turn");
        let step = async |index: usize| {
            let _turn = Steps { turns: &turns, taken: taken[index] }.wait_for_turn().await.expect("a turn");
            order.lock().push(index);
        };
        let release = async {
            assert!(order.lock().is_empty(), "one step is computed at a time");
            drop(busy);
        };
        tokio::join!(step(0), step(1), step(2), step(3), release);
        order.into_inner()
    }

    #[tokio::test]
    async fn begun_handshake_goes_before_queued_hellos() {
        assert_eq!(order_of_turns([0, 0, 0, 1]).await, [0, 3, 1, 2]);
    }

    #[tokio::test]
    async fn trickling_client_loses_its_precedence() {
        assert_eq!(order_of_turns([0, 0, 0, FAVOURED_STEPS_MAX]).await, [0, 1, 2, 3]);
    }
}
