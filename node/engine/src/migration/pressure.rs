//! Slows down writers of migrating slots while they write faster than the slots can be copied.
//!
//! A copy that follows the log finishes only if it is faster than the writers. So the source works in rounds:
//! it sends what was written since the previous round began, and waits until the target has stored it safely.
//! If rounds stop getting shorter, each write to these slots is charged a delay (its *price*), which keeps
//! rising.
//!
//! All writers share one queue of delays, and pay by waiting for their replies. That bounds the write rate
//! for any number of connections and any pipeline depth. A transaction pays as its commands are queued.
//!
//! A sufficiently short round is the last: the remainder is sent while clients are paused. The threshold
//! grows with the number of rounds, so the migration always finishes.

use capstan_node_resp::args::Args;
use capstan_node_resp::key::KeyAt;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::migration::MigrationId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A migration relays new writes in rounds. Once a round takes no longer than this, clients are paused and
/// the remainder is sent. The threshold starts at this value and grows with each round.
const SHORT_ROUND: Duration = Duration::from_millis(2);
/// A catch-up round that sent fewer bytes was not slow because of clients' writes, so it does not raise the
/// delay imposed on them.
const FEW_BYTES: u64 = 16 * 1024;
/// The first delay imposed on each write to migrating slots, which allows 250,000 writes per second. It
/// doubles whenever the copy fails to gain on the writers.
const WRITE_DELAY_FIRST: Duration = Duration::from_micros(4);
/// The maximum delay imposed on each write to migrating slots, which allows 1,000 writes per second.
pub(super) const WRITE_DELAY_MAX: Duration = Duration::from_millis(1);
/// A write to a migrating slot is charged one delay, plus one more for every this many bytes of its
/// arguments.
const BYTES_PER_WRITE: usize = 256;
/// The shortest delay that is imposed on a reply, which is the timer resolution. A shorter one is carried
/// over to the next write.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest that a reply is delayed to slow down writes to migrating slots.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What a migration's source does after one round of relaying clients' new writes to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundVerdict {
    /// Pause the clients and send the remainder.
    CaughtUp,
    /// Run another round, with this delay per write.
    Again(Duration),
}

/// The state of a migration's catch-up rounds, each of which relays the writes made during the previous one.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    count: u32,
    last: Option<Duration>,
    write_delay: Duration,
}

impl Rounds {
    /// Records a round that sent `bytes` in the time `took`, and decides what comes next.
    pub(super) fn took(&mut self, took: Duration, bytes: u64) -> RoundVerdict {
        // Finish if the round was short enough. The threshold grows so that the migration always ends: it is
        // 13 ms after ten rounds, 37 ms after twenty, and one second after eighty.
        if took <= SHORT_ROUND + Duration::from_millis(1) * (self.count + self.count.saturating_pow(3) / 512)
        {
            return RoundVerdict::CaughtUp;
        }
        // Slow the writers down further, unless this round was at least a third shorter than the last, or
        // sent little data.
        if bytes >= FEW_BYTES && self.last.is_some_and(|last| took * 3 > last * 2) {
            self.write_delay = (self.write_delay * 2).clamp(WRITE_DELAY_FIRST, WRITE_DELAY_MAX);
        }
        (self.count, self.last) = (self.count + 1, Some(took));
        RoundVerdict::Again(self.write_delay)
    }

    /// Returns the current delay per write.
    pub(super) const fn write_delay(&self) -> Duration {
        self.write_delay
    }
}

/// The write delays of all outgoing migrations of a node.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Whether any migration is slowing writers. Normally none is, and a write then only reads this flag
    /// instead of locking `slowed`.
    on: AtomicBool,
    slowed: Mutex<BTreeMap<MigrationId, Slowed>>,
}

/// The throttle for one migration's slots. The delays of all their writers add up, as if they stood in one
/// queue.
#[derive(Debug)]
struct Slowed {
    slots: Arc<SlotSet>,
    write_delay: Duration,
    /// The time at which all delays charged so far have elapsed.
    paid_until: BootInstant,
}

impl Slowed {
    /// Adds the delay for `writes` more writes, and returns how long their replies must wait.
    fn charge(&mut self, writes: usize, now: BootInstant) -> Duration {
        let cost = self.write_delay.saturating_mul(u32::try_from(writes).unwrap_or(u32::MAX));
        let pause = (self.paid_until.since(now) + cost).min(PAUSE_MAX);
        self.paid_until = now.after(pause);
        if pause < PAUSE_MIN { Duration::ZERO } else { pause }
    }
}

impl Pressure {
    /// Sets the delay per write for the slots of a migration. Zero removes it.
    pub fn set(&self, id: MigrationId, slots: &Arc<SlotSet>, write_delay: Duration) {
        let mut slowed = self.slowed.lock();
        let paid = slowed.remove(&id).map(|before| before.paid_until).unwrap_or_default();
        if !write_delay.is_zero() {
            slowed.insert(id, Slowed { slots: Arc::clone(slots), write_delay, paid_until: paid });
        }
        self.on.store(!slowed.is_empty(), Relaxed);
    }

    /// Returns how long the replies to the commands `writes` must wait because they write to migrating slots,
    /// and counts them against the allowed write rate.
    #[inline]
    #[must_use]
    pub fn delay_for<'c>(
        &self,
        writes: impl Iterator<Item = (&'c [KeyAt], Args<'c>)>,
        now: BootInstant,
    ) -> Duration {
        if self.on.load(Relaxed) { self.longest(writes, now) } else { Duration::ZERO }
    }

    #[cold]
    fn longest<'c>(
        &self,
        writes: impl Iterator<Item = (&'c [KeyAt], Args<'c>)>,
        now: BootInstant,
    ) -> Duration {
        let mut slowed = self.slowed.lock();
        let pauses = writes.filter_map(|(keys, args)| {
            // In a cluster, all keys of a command are in one slot.
            let slot = keys.first()?.slot;
            let line = slowed.values_mut().find(|line| line.slots.has(slot))?;
            Some(line.charge(1 + args.from(1).map(<[u8]>::len).sum::<usize>() / BYTES_PER_WRITE, now))
        });
        pauses.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn shrinking_or_latency_bound_rounds_do_not_slow_writers() {
        let mut rounds = Rounds::default();
        let verdicts = [900, 300, 90, 20, 5].map(|took| rounds.took(ms(took), 1 << 20));
        assert_eq!(verdicts[..4], [RoundVerdict::Again(Duration::ZERO); 4]);
        assert_eq!(verdicts[4], RoundVerdict::CaughtUp);
        assert_eq!([30; 3].map(|took| rounds.took(ms(took), 100)), [RoundVerdict::Again(Duration::ZERO); 3]);
    }

    #[test]
    fn price_rises_while_rounds_do_not_shrink_and_rounds_end() {
        let mut rounds = Rounds::default();
        let mut delays = Vec::new();
        while let RoundVerdict::Again(write_delay) = rounds.took(ms(900), 1 << 20) {
            delays.push(write_delay);
        }
        assert_eq!(delays[..5], [0, 4, 8, 16, 32].map(Duration::from_micros));
        assert!(delays.len() < 80 && delays.last() == Some(&WRITE_DELAY_MAX), "{}", delays.len());
    }

    #[test]
    fn price_bounds_the_write_rate_for_any_connections_and_pipelines() {
        for (connections, pipeline) in [(1, 1), (1, 1000), (1000, 1), (50, 64)] {
            let mut line = Slowed {
                slots: Arc::default(),
                write_delay: Duration::from_micros(20),
                paid_until: BootInstant(0),
            };
            let mut ready: std::collections::VecDeque<BootInstant> = vec![BootInstant(0); connections].into();
            let mut writes = 0;
            while let Some(now) = ready.pop_front().filter(|now| now.0 < 1_000_000_000) {
                ready.push_back(now.after(line.charge(pipeline, now)));
                writes += pipeline;
            }
            assert!((49_000..55_000).contains(&writes), "{connections} x {pipeline}: {writes}");
        }
    }
}
