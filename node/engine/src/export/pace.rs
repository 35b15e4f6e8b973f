//! Paces a copy, so that it leaves CPU time for clients. Without that the copy would finish sooner, but would delay them.

use crate::engine::{Engine, flush};
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The longest that a copy sleeps between two periods of work.
const REST_MAX: Duration = Duration::from_millis(4);

/// Yields between two pieces of a copy, so that other clients on this worker thread can run. Also writes
/// their deferred replies, which would otherwise wait until the thread parks.
pub(crate) async fn yield_to_clients() {
    // Yield twice: the first yield only lets the runtime find out which connections are ready.
    for _ in 0..2 {
        tokio::task::yield_now().await;
        flush::flush_gathered();
    }
    // Yield the CPU core too. Otherwise the OS scheduler would keep other threads waiting for milliseconds.
    std::thread::yield_now();
}

/// Decides when one job sleeps. All time between two rests counts as work, also the job's waits.
pub(crate) struct Pace<'a> {
    engine: &'a Engine,
    /// How long the job works before it may sleep.
    work_slice: Duration,
    /// When the job last had the chance to rest.
    since: BootInstant,
    /// The number of commands that the node had processed at `since`.
    processed: u64,
}

impl<'a> Pace<'a> {
    /// A full sync has larger pieces than an export of slots, and a write waits for up to three in a row.
    pub(crate) fn for_full_sync(engine: &'a Engine) -> Self {
        Self::new(engine, Duration::from_micros(400))
    }

    pub(crate) fn for_slots(engine: &'a Engine) -> Self {
        Self::new(engine, Duration::from_millis(1))
    }

    fn new(engine: &'a Engine, work_slice: Duration) -> Self {
        Self {
            engine,
            work_slice,
            since: engine.env.clock.boot(),
            processed: engine.stats.processed.load(Relaxed),
        }
    }

    /// Sleeps for twice the time worked, up to `REST_MAX`, once the job has worked for its slice and if clients ran
    /// commands meanwhile.
    pub(crate) async fn rest(&mut self) {
        // A worker thread writes its deferred replies when it parks, which the copy keeps it from.
        flush::flush_gathered();
        let worked = self.engine.env.clock.boot().since(self.since);
        if worked < self.work_slice {
            return;
        }
        if self.engine.stats.processed.load(Relaxed) != self.processed {
            tokio::time::sleep((2 * worked).min(REST_MAX)).await;
        }
        *self = Self::new(self.engine, self.work_slice);
    }
}
