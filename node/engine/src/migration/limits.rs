//! Limits shared by a node's migrations: how many run at once, their copy rate, and the memory reserved for
//! them.
//!
//! Outgoing and incoming migrations are counted separately, and a node never waits for one permit while it
//! holds another. So two shards that migrate to each other cannot deadlock.

use capstan_proto::env::Boot;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// The most unused time that the throttle carries over as credit, to compensate for imprecise timers.
const SAVED_MAX: Duration = Duration::from_millis(20);

/// The migration limits of one node.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(super) giving: Turns,
    pub(super) taking: Turns,
    pub(super) throttle: Mutex<Throttle>,
}

/// Counts the migrations that are copying in one direction.
#[derive(Debug, Default)]
pub(super) struct Turns {
    used: Mutex<Used>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Used {
    turns: u64,
    /// Bytes reserved for data that has not arrived yet.
    promised: u64,
}

/// The right to run one migration, released on drop.
pub(super) struct Turn<'a> {
    of: &'a Turns,
    promised: u64,
}

impl Turns {
    /// Returns a permit if fewer than `limit` are in use.
    pub(super) fn take(&self, most: u64) -> Option<Turn<'_>> {
        let mut used = self.used.lock();
        (used.turns < most).then(|| {
            used.turns += 1;
            Turn { of: self, promised: 0 }
        })
    }

    /// Waits until a permit is released. The longest waiter is woken first.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }
}

impl Turn<'_> {
    /// Reserves `bytes` out of `free`, less the existing reservations. If they do not fit, the error is the
    /// number of bytes available.
    pub(super) fn promise(&mut self, bytes: u64, free: u64) -> Result<(), u64> {
        let mut used = self.of.used.lock();
        let left = free.saturating_sub(used.promised);
        if bytes > left {
            return Err(left);
        }
        used.promised += bytes;
        self.promised += bytes;
        Ok(())
    }

    /// Records that `bytes` of the memory reserved for this migration now hold staged data.
    pub(super) fn came(&mut self, bytes: u64) {
        let bytes = bytes.min(self.promised);
        self.promised -= bytes;
        self.of.used.lock().promised -= bytes;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.came(u64::MAX);
        self.of.used.lock().turns -= 1;
        self.of.ended.notify_one();
    }
}

/// A rate limiter that tracks how many bytes were copied ahead of schedule. Pure.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    ahead: f64,
    at: Boot,
}

impl Throttle {
    /// Records `bytes` as copied and returns how long to pause to stay under `rate` (bytes per second, 0 for
    /// no limit).
    pub(super) fn spent(&mut self, bytes: usize, rate: u64, now: Boot) -> Duration {
        let passed = now.since(std::mem::replace(&mut self.at, now)).as_secs_f64();
        if rate == 0 {
            self.ahead = 0.0;
            return Duration::ZERO;
        }
        let rate = rate as f64;
        self.ahead = (self.ahead - passed * rate).max(-SAVED_MAX.as_secs_f64() * rate) + bytes as f64;
        Duration::try_from_secs_f64(self.ahead / rate).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_limited_and_room_is_promised_once() {
        let turns = Turns::default();
        let (mut first, mut second) = (turns.take(2).expect("free"), turns.take(2).expect("free"));
        assert!(turns.take(2).is_none());
        assert_eq!((first.promise(70, 100), second.promise(70, 100)), (Ok(()), Err(30)));
        first.came(20);
        assert_eq!(second.promise(70, 80), Err(30));
        drop(first);
        assert!(second.promise(70, 80).is_ok() && turns.take(2).is_some());
    }

    #[test]
    fn a_throttle_saves_little_up_and_follows_its_rate_at_once() {
        let (mut throttle, at) = (Throttle::default(), |s: u64| Boot(s * 1_000_000_000));
        assert_eq!(throttle.spent(3020, 1000, at(60)), Duration::from_secs(3));
        assert_eq!(throttle.spent(0, 1000, at(61)), Duration::from_secs(2));
        assert_eq!(throttle.spent(0, 2000, at(61)), Duration::from_secs(1));
        assert_eq!(throttle.spent(9000, 0, at(61)), Duration::ZERO);
    }
}
