//! How stale a replica is, measured on its own clock alone: `replica-max-lag`, and the range that a failover may lose.
//!
//! A replica sends its clock with each acknowledgement. The primary echoes a clock that it has heard while its lease is valid,
//! behind every batch that it had sent by then. So a replica that takes in the echo of `t` has applied every write that was
//! acknowledged before its own `t`. An echo is answered with an acknowledgement, which keeps this going on an idle shard.

use super::ECHO_EVERY;
use crate::config::Key;
use crate::engine::Engine;
use crate::log::Follower;
use crate::replication::Replication;
use capstan_proto::env::Boot;
use capstan_proto::level::Level;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

/// An idle replica lags by one to two pauses between echoes. The rest of its bound is for the network and for applying.
const ECHOES_PER_BOUND: u64 = 4;
/// The shortest pause between echoes, whatever a replica asks for.
const PAUSE_MIN_MS: u64 = 2;
/// The pause unless a replica asks for another.
pub(super) const PAUSE_USUAL_MS: u64 = ECHO_EVERY.as_millis() as u64;

/// How often a primary echoes to one replica.
#[derive(Debug)]
pub(super) struct Pace {
    pause_ms: AtomicU64,
    changed: Notify,
}

impl Default for Pace {
    fn default() -> Self {
        Self { pause_ms: AtomicU64::new(PAUSE_USUAL_MS), changed: Notify::new() }
    }
}

impl Pace {
    /// The replica has asked for this pause.
    pub(super) fn set(&self, pause_ms: u64) {
        self.pause_ms.store(pause_ms.clamp(PAUSE_MIN_MS, PAUSE_USUAL_MS), SeqCst);
        self.changed.notify_one();
    }

    /// Returns when the next echo is due.
    pub(super) async fn due(&self) {
        let pause = Duration::from_millis(self.pause_ms.load(SeqCst));
        let _ = tokio::time::timeout(pause, self.changed.notified()).await;
    }
}

/// A replica's clock, and the newest batch that was sent when the primary had heard it.
type Heard = (u64, u64);

/// What a primary echoes to one replica.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    /// It waits until a replica that is catching up was sent its batch.
    waiting: Option<Heard>,
}

impl Echoes {
    /// The clock to echo now; 0 if there is none.
    pub(super) fn next(&mut self, core: &Engine, follower: &Follower) -> u64 {
        // In this order: lease and log are looked at after the replica's clock has shown this.
        let clock_ms = follower.clock_ms();
        let heard = core.serving.covers(core.env.clock.boot()).then(|| (clock_ms, core.log.sent()));
        self.choose(heard, follower.queued_up_to().0)
    }

    fn choose(&mut self, heard: Option<Heard>, queued: u64) -> u64 {
        let is_due = |heard: &Heard| heard.1 <= queued;
        let waited = self.waiting.take_if(|waiting| is_due(waiting));
        self.waiting = self.waiting.or(heard.filter(|heard| !is_due(heard)));
        heard.filter(is_due).or(waited).map_or(0, |(clock_ms, _)| clock_ms)
    }
}

impl Replication {
    /// Below the sixth level a primary may be of a release whose echoes overtake batches, and which cannot be asked for more.
    fn trusts_echoes(&self) -> bool {
        self.engine.lanes.tagging().level() >= Level::SIXTH
    }

    /// An echo has come, and everything before it is applied to the data that is in force.
    pub(super) fn echoed(&self, clock_ms: u64) {
        if self.trusts_echoes() && clock_ms <= super::status::clock_ms(&self.engine) {
            self.echoed_ms.fetch_max(clock_ms, SeqCst);
        }
    }

    /// The data is no longer what the echoes spoke of.
    pub(super) fn forget_echoes(&self) {
        self.echoed_ms.store(0, SeqCst);
    }

    /// The pause between echoes that this replica's bound needs.
    pub(super) fn wanted_pause_ms(&self) -> u64 {
        match self.engine.config.size(Key::ReplicaMaxLag) {
            bound @ 1.. if self.trusts_echoes() => (bound / ECHOES_PER_BOUND).min(PAUSE_USUAL_MS),
            _ => PAUSE_USUAL_MS,
        }
    }

    /// This replica has every write that was acknowledged longer ago than this; nothing if that is not known.
    #[must_use]
    pub fn lag(&self, now: Boot) -> Option<Duration> {
        let echoed_ms = Some(self.echoed_ms.load(SeqCst)).filter(|ms| *ms != 0)?;
        Some(now.since(Boot(echoed_ms * 1_000_000)))
    }

    /// Whether `replica-max-lag` forbids reads. One load while it is off.
    #[inline]
    #[must_use]
    pub fn is_too_stale(&self, now: Boot) -> bool {
        let bound = self.engine.config.size(Key::ReplicaMaxLag);
        bound != 0 && self.lag(now).is_none_or(|lag| lag > Duration::from_millis(bound))
    }

    /// For the heartbeat, before its position is read: this node's log holds every write that was acknowledged so many
    /// milliseconds ago. A primary knows that only under its lease, and while it logs.
    #[must_use]
    pub fn log_lag_ms(&self, now: Boot) -> Option<u64> {
        if self.engine.log.leads().0 == 0 {
            return self.lag(now).map(|lag| lag.as_millis() as u64 + 1);
        }
        let logs = self.engine.log.journal().is_on() || !self.engine.log.followers().is_empty();
        (logs && self.engine.serving.covers(now)).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_echo_never_overtakes_a_batch_that_was_sent_before_its_clock_was_heard() {
        let mut echoes = Echoes::default();
        assert_eq!(echoes.choose(Some((100, 7)), 7), 100, "level");
        assert_eq!(echoes.choose(Some((200, 20)), 10), 0, "behind");
        assert_eq!(echoes.choose(Some((300, 30)), 19), 0);
        assert_eq!(echoes.choose(Some((400, 40)), 20), 200, "one that stays behind hears older clocks");
        assert_eq!(echoes.choose(Some((500, 50)), 50), 500);
        assert_eq!(echoes.choose(None, 50), 0, "without a lease");
    }
}
