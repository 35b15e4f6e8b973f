//! Measures the time in which this process was awake: not suspended, and not waiting for a CPU.
//!
//! A timeout that blames a peer, a disk or a client must count their delay, not this node's own. Both tools
//! here check at short intervals, and do not count the time by which a check is late. Limits that safety
//! rests on must not use them (docs/internals/leases.md).
//!
//! These timeouts count time awake:
//!
//! * The silence of a replication, migration, pub/sub or backup link, and a migration without progress.
//! * The wait of clients through a gap in the lease (`view/serving.rs`).
//! * An idle client (`timeout`), and the soft limits of `client-output-buffer-limit`.
//! * A client of PSYNC that does not read. One that sends nothing is timed in real time.
//! * `disk-timeout` and `disk-failover-timeout`. A write gets one more timeout for each 32 MiB of its largest
//!   frame.
//!
//! These count real time:
//!
//! * Leases, promises, the trust in ACL users, and rule `isolation-withholds-replies`.
//! * A replica's lag: `replica-max-lag`, `min-replicas-max-lag`, and the report that it misses writes. The
//!   acknowledgement that a busy replica repeats keeps its link open, but neither shortens its lag nor ends
//!   an isolation.
//! * Times that a client chose: expiry, and the timeouts of blocking commands, WAIT and MIGRATE.
//! * `stalled-member-timeout`, which restarts after a suspension and while the worker threads are late.
//! * The meta leader's failure timeout, which restarts whenever the leader is stalled or late.
//!
//! A handshake counts only its wait for the client, and the watchdog of WAL writes counts checks, not time.

use capstan_proto::env::BootInstant;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::error::Elapsed;

/// [`timeout`] waits in this many steps. A suspension uses up one of them, however long it lasts.
const TIMEOUT_STEPS: u32 = 10;
/// The number of absences that an [`AwakeClock`] remembers. Older ones count as time awake.
const ABSENCES_MAX: usize = 1024;

/// Like `tokio::time::timeout`, but counts only the time in which the calling task could run.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    let (mut future, mut steps_left) = (std::pin::pin!(future), TIMEOUT_STEPS);
    loop {
        steps_left -= 1;
        let result = tokio::time::timeout(limit / TIMEOUT_STEPS, &mut future).await;
        if result.is_ok() || steps_left == 0 {
            return result;
        }
    }
}

/// A period in which a check was overdue.
#[derive(Debug, Clone, Copy)]
struct Absence {
    start: BootInstant,
    end: BootInstant,
    /// The total length of all earlier absences.
    earlier: Duration,
}

/// Records when the checks of a periodic task were overdue, so that the task can leave that time out of the
/// delays that it measures. It does no I/O.
#[derive(Debug)]
pub struct AwakeClock {
    gap_max: Duration,
    last_tick: BootInstant,
    absences: VecDeque<Absence>,
    /// The total length of all absences.
    absent: Duration,
}

impl AwakeClock {
    /// Creates a clock for a task whose checks are normally at most `gap_max` apart.
    #[must_use]
    pub const fn new(gap_max: Duration, now: BootInstant) -> Self {
        Self { gap_max, last_tick: now, absences: VecDeque::new(), absent: Duration::ZERO }
    }

    /// Records a check.
    pub fn tick(&mut self, now: BootInstant) {
        let due = std::mem::replace(&mut self.last_tick, now).after(self.gap_max);
        if now > due {
            if self.absences.len() == ABSENCES_MAX {
                self.absences.pop_front();
            }
            self.absences.push_back(Absence { start: due, end: now, earlier: self.absent });
            self.absent += now.since(due);
        }
    }

    /// Returns the time of the last check.
    #[must_use]
    pub const fn now(&self) -> BootInstant {
        self.last_tick
    }

    /// Moves `since` forward by the absences after it. The time from the result to [`Self::now`] is the time
    /// awake.
    #[must_use]
    pub fn discount(&self, since: BootInstant) -> BootInstant {
        let next = self.absences.get(self.absences.partition_point(|absence| absence.end <= since));
        next.map_or(since, |next| since.after(self.absent - next.earlier - since.since(next.start)))
    }

    /// Returns the time awake from `since` to the last check.
    #[must_use]
    pub fn elapsed(&self, since: BootInstant) -> Duration {
        self.last_tick.since(self.discount(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    fn at(second: u64) -> BootInstant {
        BootInstant(0).after(Duration::from_secs(second))
    }

    #[test]
    fn time_by_which_checks_are_late_does_not_count() {
        let mut clock = AwakeClock::new(Duration::from_secs(1), at(0));
        [1, 2, 50, 51, 60, 61].into_iter().for_each(|second| clock.tick(at(second)));
        let elapsed = [0, 2, 30, 50, 55, 61, 70].map(|second| clock.elapsed(at(second)).as_secs());
        assert_eq!(elapsed, [6, 4, 3, 3, 1, 0, 0]);
    }

    #[test]
    fn clock_that_is_always_late_advances_in_bounded_memory() {
        let mut clock = AwakeClock::new(Duration::from_secs(1), at(0));
        (1..=5000).for_each(|check| clock.tick(at(10 * check)));
        assert_eq!((clock.absences.len(), clock.elapsed(at(49_000)).as_secs()), (ABSENCES_MAX, 100));
    }

    #[tokio::test]
    async fn timeout_outlasts_a_blocked_thread_but_not_a_silent_peer() {
        const LIMIT: Duration = Duration::from_millis(100);
        let (answer, answered) = oneshot::channel();
        tokio::spawn(async move {
            // Block the runtime's only thread, as a suspension would.
            let (_open, never) = std::sync::mpsc::sync_channel::<()>(0);
            let _ = never.recv_timeout(3 * LIMIT);
            tokio::time::sleep(LIMIT / 10).await;
            answer.send(())
        });
        assert_eq!(timeout(LIMIT, answered).await, Ok(Ok(())));
        assert!(timeout(LIMIT, std::future::pending::<()>()).await.is_err());
    }
}
