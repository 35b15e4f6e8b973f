//! The async runtime that openraft runs on: tokio, without the randomness that a simulation seed cannot
//! reproduce.
//!
//! Election timeouts come from a seed that `Env` supplies. tokio's watch channel wakes its waiters in a
//! random order, so the one here wakes them in the order in which they began to wait.

use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::rt::watch::{RecvError, SendError};
use openraft::rt::{AsyncRuntime, Watch, WatchReceiver, WatchSender};
use openraft_rt_tokio::TokioRuntime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// openraft's runtime. Its tasks must be started within [`DeterministicRng::scope`].
pub(super) type MetaRuntime = DeterministicRng<OrderedTokio>;

/// The tokio runtime with [`OrderedWatch`] as its watch channel.
#[derive(Debug)]
pub struct OrderedTokio(TokioRuntime);

impl AsyncRuntime for OrderedTokio {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <DeterministicRng<TokioRuntime> as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T: Future<Output: Send> + Send + 'static>(future: T) -> Self::JoinHandle<T::Output> {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        DeterministicRng::<TokioRuntime>::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// A watch channel that keeps its value in one of tokio's, and its waiters in a single queue.
pub struct OrderedWatch;

pub struct Sender<T> {
    value: watch::Sender<T>,
    /// Dropped after `value`, so that the waiters find the channel closed.
    waiters: WakeOnDrop,
}

pub struct Receiver<T> {
    value: watch::Receiver<T>,
    waiters: Arc<Notify>,
}

#[derive(Clone)]
struct WakeOnDrop(Arc<Notify>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiters: self.waiters.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiters: Arc::clone(&self.waiters) }
    }
}

impl Watch for OrderedWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(initial: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender { value: watch::Sender::new(initial), waiters: WakeOnDrop(Arc::default()) };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|error| SendError(error.0))?;
        self.waiters.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.waiters.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), waiters: Arc::clone(&self.waiters.0) }
    }
}

impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Subscribe before the checks, so that no change is missed.
            let woken = self.waiters.notified();
            let is_closed = self.value.has_changed().is_err();
            if self.value.borrow_and_update().has_changed() {
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            woken.await;
        }
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Suite = openraft::rt::testing::Suite<OrderedTokio>;

    #[tokio::test(start_paused = true)]
    async fn openrafts_tests_of_a_watch_channel_pass() {
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
    }

    #[tokio::test]
    async fn waiters_wake_in_order_and_see_that_the_last_sender_is_gone() {
        let (sender, receiver) = OrderedWatch::channel(());
        let mut waiters = tokio::task::JoinSet::new();
        for number in 0..16 {
            let mut receiver = receiver.clone();
            waiters.spawn(async move { (number, receiver.changed().await.is_err()) });
        }
        tokio::task::yield_now().await;
        drop(sender);
        assert_eq!(waiters.join_all().await, Vec::from_iter((0..16).map(|number| (number, true))));
    }
}
