//! Measures a replica's lag using only its own clock. Used for `replica-max-lag`, and for the range of writes
//! that a failover may lose.
//!
//! A replica sends its clock with each acknowledgement. While its lease is valid, the primary echoes a
//! received clock value, after all batches that it had sent by then. So a replica that receives the echo of
//! `t` has applied every write that was acknowledged before `t` on its own clock. An echo is answered with an
//! acknowledgement, which keeps the cycle going on an idle shard.

use super::ECHO_INTERVAL;
use crate::config::Key;
use crate::engine::Engine;
use crate::log::Follower;
use crate::replication::Replication;
use capstan_proto::env::BootInstant;
use capstan_proto::level::Level;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

/// The number of echoes that a replica requests per `replica-max-lag`. An idle replica measures a lag of one
/// to two echo intervals, so at least half of the limit is left for the network and for applying batches.
const ECHOES_PER_BOUND: u64 = 4;
/// The shortest interval between echoes that a replica can request.
const ECHO_INTERVAL_MS_MIN: u64 = 2;
/// The interval between echoes unless a replica requests a shorter one.
pub(super) const ECHO_INTERVAL_MS_DEFAULT: u64 = ECHO_INTERVAL.as_millis() as u64;

/// The timer for a primary's echoes to one replica.
#[derive(Debug)]
pub(super) struct EchoTimer {
    interval_ms: AtomicU64,
    changed: Notify,
}

impl Default for EchoTimer {
    fn default() -> Self {
        Self { interval_ms: AtomicU64::new(ECHO_INTERVAL_MS_DEFAULT), changed: Notify::new() }
    }
}

impl EchoTimer {
    /// Sets the interval that the replica has requested, clamped to the allowed range.
    pub(super) fn set(&self, interval_ms: u64) {
        self.interval_ms.store(interval_ms.clamp(ECHO_INTERVAL_MS_MIN, ECHO_INTERVAL_MS_DEFAULT), SeqCst);
        self.changed.notify_one();
    }

    /// Waits until the next echo is due.
    pub(super) async fn due(&self) {
        let pause = Duration::from_millis(self.interval_ms.load(SeqCst));
        let _ = tokio::time::timeout(pause, self.changed.notified()).await;
    }
}

/// A clock reading received from a replica, in milliseconds, and the newest batch of the primary's log that
/// had been sent when the primary looked at that reading.
type ClockSample = (u64, u64);

/// Chooses the clock values that a primary echoes to one replica.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    /// A clock reading that cannot be echoed yet, because the replica is catching up and has not been sent
    /// the batch that goes with it.
    waiting: Option<ClockSample>,
}

impl Echoes {
    /// Returns the clock value to echo now, or 0 if there is none.
    pub(super) fn next(&mut self, core: &Engine, follower: &Follower) -> u64 {
        // Read the replica's clock value first. Its echo promises all writes acknowledged before that time,
        // so the lease and the log must be read afterwards.
        let clock_ms = follower.clock_ms();
        let sample = core.serving.covers(core.env.clock.boot()).then(|| (clock_ms, core.log.sent()));
        self.choose(sample, follower.queued_up_to().0)
    }

    fn choose(&mut self, sample: Option<ClockSample>, queued: u64) -> u64 {
        let is_due = |heard: &ClockSample| heard.1 <= queued;
        let waited = self.waiting.take_if(|waiting| is_due(waiting));
        self.waiting = self.waiting.or(sample.filter(|heard| !is_due(heard)));
        sample.filter(is_due).or(waited).map_or(0, |(clock_ms, _)| clock_ms)
    }
}

impl Replication {
    /// Returns whether echoes can be used to measure lag. Below feature level 6 the primary may run older
    /// software, which sends echoes ahead of earlier batches and at a fixed interval.
    fn trusts_echoes(&self) -> bool {
        self.engine.lanes.open_batch().level() >= Level::ORDERED_ECHOES
    }

    /// Records that the primary has echoed this node's clock reading `clock_ms`. Everything received before
    /// the echo must already be applied to the data that clients see.
    pub(super) fn echoed(&self, clock_ms: u64) {
        if self.trusts_echoes() && clock_ms <= super::status::clock_ms(&self.engine) {
            self.echoed_ms.fetch_max(clock_ms, SeqCst);
        }
    }

    /// Makes the lag unknown until the next echo. Call it when the log starts over, because earlier echoes
    /// then say nothing about the data.
    pub(super) fn forget_echoes(&self) {
        self.echoed_ms.store(0, SeqCst);
    }

    /// Returns the echo interval that this replica's `replica-max-lag` requires.
    pub(super) fn wanted_echo_interval_ms(&self) -> u64 {
        match self.engine.config.size(Key::ReplicaMaxLag) {
            bound @ 1.. if self.trusts_echoes() => (bound / ECHOES_PER_BOUND).min(ECHO_INTERVAL_MS_DEFAULT),
            _ => ECHO_INTERVAL_MS_DEFAULT,
        }
    }

    /// Returns an upper bound for the lag, or `None` if it is unknown. This replica has every write that was
    /// acknowledged longer ago than that.
    #[must_use]
    pub fn lag(&self, now: BootInstant) -> Option<Duration> {
        let echoed_ms = Some(self.echoed_ms.load(SeqCst)).filter(|ms| *ms != 0)?;
        Some(now.since(BootInstant(echoed_ms * 1_000_000)))
    }

    /// Returns whether a replica that has the writes up to the time `reached` lags by at most `limit`. Below
    /// feature level 6 the lag is unknown, and the answer is yes.
    pub(super) fn lags_at_most(&self, limit: Duration, reached: BootInstant) -> bool {
        let now = self.engine.now();
        now.since(reached) <= limit || !self.trusts_echoes() || self.lag(now).is_some_and(|lag| lag <= limit)
    }

    /// Returns whether `replica-max-lag` or a rewind forbids reads. Costs two atomic loads while the setting is off.
    #[inline]
    #[must_use]
    pub fn is_too_stale(&self, now: BootInstant) -> bool {
        let bound = self.engine.config.size(Key::ReplicaMaxLag);
        self.engine.readers.completed_rewinds().is_none()
            || bound != 0 && self.lag(now).is_none_or(|lag| lag > Duration::from_millis(bound))
    }

    /// Returns the lag to report in a heartbeat: this node's log has every write that was acknowledged at
    /// least this many milliseconds ago. Call it before reading the log position for the same heartbeat, so
    /// that the position includes those writes.
    ///
    /// A primary reports 0 while it holds its lease and logs its writes, and `None` otherwise.
    #[must_use]
    pub fn log_lag_ms(&self, now: BootInstant) -> Option<u64> {
        if self.engine.log.primary_epoch().0 == 0 {
            return self.lag(now).map(|lag| lag.as_millis() as u64 + 1);
        }
        let logs = self.engine.log.wal().is_on() || !self.engine.log.followers().is_empty();
        (logs && self.engine.serving.covers(now)).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_stays_behind_the_batches_that_precede_its_clock_reading() {
        let mut echoes = Echoes::default();
        assert_eq!(echoes.choose(Some((100, 7)), 7), 100, "level");
        assert_eq!(echoes.choose(Some((200, 20)), 10), 0, "behind");
        assert_eq!(echoes.choose(Some((300, 30)), 19), 0);
        assert_eq!(echoes.choose(Some((400, 40)), 20), 200, "one that stays behind hears older clocks");
        assert_eq!(echoes.choose(Some((500, 50)), 50), 500);
        assert_eq!(echoes.choose(None, 50), 0, "without a lease");
    }
}
