//! Limits shared by a node's migrations: how many run at once, their copy rate, and the memory reserved for
//! them.
//!
//! Outgoing and incoming migrations are counted separately, and a node never waits for one permit while it
//! holds another. So two shards that migrate to each other cannot deadlock.

use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// The most idle time that the rate limiter lets a copy make up for by going faster. It compensates for
/// timers that sleep too long.
const THROTTLE_CREDIT_MAX: Duration = Duration::from_millis(20);

/// The migration limits of one node.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(super) outgoing: Permits,
    pub(super) incoming: Permits,
    pub(super) throttle: Mutex<Throttle>,
}

/// Counts the migrations that are copying in one direction.
#[derive(Debug, Default)]
pub(super) struct Permits {
    used: Mutex<Used>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Used {
    permits: u64,
    /// Bytes reserved for data that has not arrived yet.
    reserved: u64,
}

/// The right to run one migration, released on drop.
pub(super) struct Permit<'a> {
    of: &'a Permits,
    reserved: u64,
}

impl Permits {
    /// Returns a permit if fewer than `limit` are in use.
    pub(super) fn try_acquire(&self, limit: u64) -> Option<Permit<'_>> {
        let mut used = self.used.lock();
        (used.permits < limit).then(|| {
            used.permits += 1;
            Permit { of: self, reserved: 0 }
        })
    }

    /// Waits until a permit is released. The longest waiter is woken first.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }
}

impl Permit<'_> {
    /// Reserves `bytes` of memory for this migration. `free` is the node's free memory, from which existing
    /// reservations are subtracted. If `bytes` do not fit, the error is the number of bytes available.
    pub(super) fn reserve(&mut self, bytes: u64, free: u64) -> Result<(), u64> {
        let mut used = self.of.used.lock();
        let left = free.saturating_sub(used.reserved);
        if bytes > left {
            return Err(left);
        }
        used.reserved += bytes;
        self.reserved += bytes;
        Ok(())
    }

    /// Records that `bytes` of the memory reserved for this migration now hold staged data.
    pub(super) fn consume(&mut self, bytes: u64) {
        let bytes = bytes.min(self.reserved);
        self.reserved -= bytes;
        self.of.used.lock().reserved -= bytes;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.consume(u64::MAX);
        self.of.used.lock().permits -= 1;
        self.of.ended.notify_one();
    }
}

/// A rate limiter that tracks how many bytes were copied ahead of schedule.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    ahead: f64,
    at: BootInstant,
}

impl Throttle {
    /// Records `bytes` as copied and returns how long to sleep to stay under `rate` (bytes per second, 0 for
    /// no limit).
    pub(super) fn record_and_delay(&mut self, bytes: usize, rate: u64, now: BootInstant) -> Duration {
        let passed = now.since(std::mem::replace(&mut self.at, now)).as_secs_f64();
        if rate == 0 {
            self.ahead = 0.0;
            return Duration::ZERO;
        }
        let rate = rate as f64;
        self.ahead =
            (self.ahead - passed * rate).max(-THROTTLE_CREDIT_MAX.as_secs_f64() * rate) + bytes as f64;
        Duration::try_from_secs_f64(self.ahead / rate).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_and_memory_is_reserved_once() {
        let turns = Permits::default();
        let (mut first, mut second) =
            (turns.try_acquire(2).expect("free"), turns.try_acquire(2).expect("free"));
        assert!(turns.try_acquire(2).is_none());
        assert_eq!((first.reserve(70, 100), second.reserve(70, 100)), (Ok(()), Err(30)));
        first.consume(20);
        assert_eq!(second.reserve(70, 80), Err(30));
        drop(first);
        assert!(second.reserve(70, 80).is_ok() && turns.try_acquire(2).is_some());
    }

    #[test]
    fn throttle_has_little_credit_and_follows_rate_changes() {
        let (mut throttle, at) = (Throttle::default(), |s: u64| BootInstant(s * 1_000_000_000));
        assert_eq!(throttle.record_and_delay(3020, 1000, at(60)), Duration::from_secs(3));
        assert_eq!(throttle.record_and_delay(0, 1000, at(61)), Duration::from_secs(2));
        assert_eq!(throttle.record_and_delay(0, 2000, at(61)), Duration::from_secs(1));
        assert_eq!(throttle.record_and_delay(9000, 0, at(61)), Duration::ZERO);
    }
}
