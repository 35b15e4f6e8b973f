//! Limits how many connections a port has accepted but not yet admitted, and how long they may take.
//!
//! Only the time spent waiting for a client counts against it. The time in which its handshake waits for a
//! CPU or is computed ([`OwnWork`]) does not. Neither does a suspension of this process: time is counted in
//! short ticks, and a tick that ends late counts no more than a punctual one.
//!
//! When all places are taken, a new connection evicts one whose client is idle, so silent clients cannot keep
//! others out. If the server itself is the bottleneck, the new connection waits for a place instead, because
//! an eviction would waste the work that has been done.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The first tick of a wait for a client. After it, bytes that had already arrived have been noticed, and the
/// client counts as idle. Each further tick is twice as long, up to [`TICK_MAX`].
const TICK_FIRST: Duration = Duration::from_millis(10);
/// The longest tick, and thus the most that one suspension of this process counts.
const TICK_MAX: Duration = Duration::from_millis(250);
/// A client that has been idle for this long is not merely far away.
const STALLED_AFTER: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// Whether the connection of the current [`Place::run`] is waiting for this server.
    static IS_OWN_WORK: watch::Sender<bool>;
}

/// Sleeps until this process has run for about `duration`.
pub async fn sleep_while_running(duration: Duration) {
    let mut remaining = duration;
    while !remaining.is_zero() {
        let tick = remaining.min(TICK_MAX);
        tokio::time::sleep(tick).await;
        remaining -= tick;
    }
}

/// Returns the output of `work`, or `None` once this process has run for about `limit`.
pub(crate) async fn timeout_while_running<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = sleep_while_running(limit) => None,
    }
}

/// While this exists, the current connection is waiting for this server: it neither times out nor is evicted.
/// It has no effect outside [`Place::run`].
pub(crate) struct OwnWork(Option<watch::Sender<bool>>);

impl OwnWork {
    pub(crate) fn begin() -> Self {
        Self(IS_OWN_WORK.try_with(Clone::clone).ok().inspect(|flag| _ = flag.send_replace(true)))
    }
}

impl Drop for OwnWork {
    fn drop(&mut self) {
        if let Some(flag) = &self.0 {
            flag.send_replace(false);
        }
    }
}

/// Why a connection lost its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Dismissal {
    #[error("the client took too long")]
    TimedOut,
    #[error("the client was idle, and its place was needed")]
    Evicted,
}

/// How long a client has kept its connection waiting. The order is that of eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Idleness {
    Stalled,
    Brief,
}

/// The position of a connection among the idle ones: its idleness, then the order in which it got there.
type IdleRank = (Idleness, u64);

/// The places of one port.
#[derive(Debug)]
pub struct Places(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: usize,
    occupancy: Mutex<Occupancy>,
    /// Signals that a place is free, or that a connection has become idle.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Occupancy {
    taken: usize,
    last_rank: u64,
    /// The idle connections, each with the signal that evicts it.
    idle: BTreeMap<IdleRank, Arc<Notify>>,
    /// The signal of the connection that has been evicted and has not left yet.
    leaving: Option<Arc<Notify>>,
}

impl Occupancy {
    /// Evicts the connection that has been idle longest, if it has stalled or if most connections are idle.
    fn evict(&mut self) {
        let are_most_idle = self.idle.len() > self.taken / 2;
        if self.leaving.is_none()
            && let Some(longest) = self.idle.first_entry()
            && (longest.key().0 == Idleness::Stalled || are_most_idle)
        {
            self.leaving.insert(longest.remove()).notify_one();
        }
    }
}

impl Places {
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Shared {
            capacity: capacity.max(1),
            occupancy: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    /// Waits for a place, evicting an idle connection if necessary.
    pub async fn reserve(&self) -> Place {
        loop {
            let changed = self.0.changed.notified();
            if let Some(place) = self.take_or_evict() {
                return place;
            }
            changed.await;
        }
    }

    fn take_or_evict(&self) -> Option<Place> {
        let mut occupancy = self.0.occupancy.lock();
        if occupancy.taken >= self.0.capacity {
            occupancy.evict();
            return None;
        }
        occupancy.taken += 1;
        Some(Place { shared: Arc::clone(&self.0), eviction: Arc::default(), rank: None })
    }
}

/// The place of one connection. It is freed on drop.
#[derive(Debug)]
pub struct Place {
    shared: Arc<Shared>,
    eviction: Arc<Notify>,
    /// `None` unless the client is idle.
    rank: Option<IdleRank>,
}

impl Place {
    /// Runs `work` until it completes, has waited for its client for about `limit` in all, or is evicted.
    pub async fn run<T>(mut self, limit: Duration, work: impl Future<Output = T>) -> Result<T, Dismissal> {
        let (flag, is_own_work) = watch::channel(false);
        let eviction = Arc::clone(&self.eviction);
        tokio::select! {
            biased;
            output = IS_OWN_WORK.scope(flag, work) => Ok(output),
            () = eviction.notified() => Err(Dismissal::Evicted),
            () = self.until_timed_out(limit, is_own_work) => Err(Dismissal::TimedOut),
        }
    }

    async fn until_timed_out(&mut self, limit: Duration, mut is_own_work: watch::Receiver<bool>) {
        let mut remaining = limit;
        loop {
            self.set_idleness(None);
            let is_waiting_for_client = !*is_own_work.borrow_and_update();
            tokio::select! {
                biased;
                _ = is_own_work.changed() => {}
                () = self.count_down(&mut remaining), if is_waiting_for_client => return,
            }
        }
    }

    /// Counts one wait for the client against `remaining`, and returns when that is used up.
    async fn count_down(&mut self, remaining: &mut Duration) {
        let (mut tick, mut waited) = (TICK_FIRST, Duration::ZERO);
        while !remaining.is_zero() {
            tokio::time::sleep(tick.min(*remaining)).await;
            *remaining = remaining.saturating_sub(tick);
            waited += tick;
            tick = TICK_MAX.min(tick * 2);
            self.set_idleness(Some(if waited < STALLED_AFTER { Idleness::Brief } else { Idleness::Stalled }));
        }
    }

    fn set_idleness(&mut self, idleness: Option<Idleness>) {
        if idleness == self.rank.map(|(current, _)| current) {
            return;
        }
        let mut occupancy = self.shared.occupancy.lock();
        if let Some(rank) = self.rank.take() {
            occupancy.idle.remove(&rank);
        }
        if let Some(idleness) = idleness {
            occupancy.last_rank += 1;
            let rank = *self.rank.insert((idleness, occupancy.last_rank));
            occupancy.idle.insert(rank, Arc::clone(&self.eviction));
            drop(occupancy);
            self.shared.changed.notify_waiters();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.set_idleness(None);
        let mut occupancy = self.shared.occupancy.lock();
        occupancy.taken -= 1;
        occupancy.leaving.take_if(|leaving| Arc::ptr_eq(leaving, &self.eviction));
        drop(occupancy);
        self.shared.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::pin::pin;
    use std::task::{Context, Waker};
    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    const NEVER: Duration = Duration::from_secs(3600);

    async fn silent_client(places: &Places) -> JoinHandle<Result<(), Dismissal>> {
        tokio::spawn(places.reserve().await.run(NEVER, pending()))
    }

    async fn queued_client(places: &Places) -> JoinHandle<Result<(), Dismissal>> {
        tokio::spawn(places.reserve().await.run(NEVER, async {
            let _own_work = OwnWork::begin();
            pending().await
        }))
    }

    #[tokio::test]
    async fn timeout_counts_only_the_wait_for_the_client() {
        let (places, limit) = (Places::new(1), Duration::from_millis(20));
        let computed = async {
            let _own_work = OwnWork::begin();
            sleep(5 * limit).await;
        };
        assert_eq!(places.reserve().await.run(limit, computed).await, Ok(()));
        let silent_afterwards = async {
            drop(OwnWork::begin());
            pending::<()>().await;
        };
        assert_eq!(places.reserve().await.run(limit, silent_afterwards).await, Err(Dismissal::TimedOut));
    }

    #[tokio::test]
    async fn suspension_counts_as_one_tick() {
        let (places, limit) = (Places::new(1), 2 * TICK_MAX);
        let mut connection = pin!(places.reserve().await.run(limit, pending::<()>()));
        let mut timeout = pin!(timeout_while_running(limit, pending::<()>()));
        for _ in 0..2 {
            let mut context = Context::from_waker(Waker::noop());
            assert!(connection.as_mut().poll(&mut context).is_pending());
            assert!(timeout.as_mut().poll(&mut context).is_pending());
            // Neither future is polled during this time.
            sleep(limit + TICK_MAX).await;
        }
        assert_eq!((connection.await, timeout.await), (Err(Dismissal::TimedOut), None));
    }

    #[tokio::test]
    async fn newcomer_evicts_one_silent_client_and_no_queued_one() {
        let places = Places::new(3);
        let queued = queued_client(&places).await;
        let first = silent_client(&places).await;
        while places.0.occupancy.lock().idle.is_empty() {
            sleep(TICK_FIRST).await;
        }
        let second = silent_client(&places).await;
        let _place = places.reserve().await;
        assert_eq!(first.await.expect("no panic"), Err(Dismissal::Evicted));
        assert!(!queued.is_finished() && !second.is_finished());
    }

    #[tokio::test]
    async fn newcomer_waits_while_the_server_is_the_bottleneck() {
        let places = Places::new(2);
        let (queued, silent) = (queued_client(&places).await, silent_client(&places).await);
        while places.0.occupancy.lock().idle.is_empty() {
            tokio::task::yield_now().await;
        }
        assert!(places.take_or_evict().is_none());
        assert!(places.0.occupancy.lock().leaving.is_none(), "a brief wait may be a round trip");
        let _place = places.reserve().await;
        assert_eq!(silent.await.expect("no panic"), Err(Dismissal::Evicted));
        assert_eq!(timeout_while_running(TICK_MAX, places.reserve()).await.map(drop), None);
        queued.abort();
        let _second_place = places.reserve().await;
    }
}
