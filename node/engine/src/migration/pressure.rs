//! Writers of slots that move are slowed down a little while they write faster than the slots can be copied.
//!
//! The intuition: a copy that follows a log gets to its end only if it follows faster than others write. So the source works in
//! rounds: it sends what was written since the last one began, and waits until the target has it for good. While rounds get
//! shorter all is well. If they do not, writes to these slots, and to no others, get a price in time that rises and rises.
//! All writers pay it in one line, each by waiting for its replies: so it bounds what is written, however many connections and
//! however long pipelines there are. A transaction pays as it is queued.
//!
//! A round that is short enough is the last: what is left then can
//! be sent while clients wait. What counts as short grows with the number of rounds, so there always is a last one.

use crate::key::KeyAt;
use crate::resp::args::Args;
use crate::store::slot_set::SlotSet;
use capstan_proto::env::Boot;
use capstan_proto::migration::MigrationId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The shortest round after which clients may wait for the rest.
const SHORT: Duration = Duration::from_millis(2);
/// A round of fewer bytes was not made long by writers.
const FEW_BYTES: u64 = 16 * 1024;
/// The first price of a write, which leaves 250,000 a second; doubled each time.
const PRICE_FIRST: Duration = Duration::from_micros(4);
/// The highest: a thousand a second.
pub(super) const PRICE_MAX: Duration = Duration::from_millis(1);
/// Each so many bytes of a command count as one more write.
const WRITE_BYTES: usize = 256;
/// No timer is shorter: less is paid with the next write.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// No reply waits for longer.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What follows from a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The rest is sent while clients wait.
    Level,
    /// Another round, with this price of a write.
    Again(Duration),
}

/// The rounds so far. Pure.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    count: u32,
    last: Option<Duration>,
    price: Duration,
}

impl Rounds {
    /// Another round has taken so long, for so many bytes.
    pub(super) fn took(&mut self, took: Duration, bytes: u64) -> Verdict {
        // 13 ms are enough after ten rounds, 37 after twenty, a second after eighty.
        if took <= SHORT + Duration::from_millis(1) * (self.count + self.count.saturating_pow(3) / 512) {
            return Verdict::Level;
        }
        // A third shorter each time is good progress.
        if bytes >= FEW_BYTES && self.last.is_some_and(|last| took * 3 > last * 2) {
            self.price = (self.price * 2).clamp(PRICE_FIRST, PRICE_MAX);
        }
        (self.count, self.last) = (self.count + 1, Some(took));
        Verdict::Again(self.price)
    }

    /// What a write costs at present.
    pub(super) const fn price(&self) -> Duration {
        self.price
    }
}

/// Whose replies wait, and for how long: one for a node.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Some do. Hardly ever changes, and is all that is looked at otherwise.
    on: AtomicBool,
    slowed: Mutex<BTreeMap<MigrationId, Slowed>>,
}

/// The line in which the writers of some slots pay.
#[derive(Debug)]
struct Slowed {
    slots: Arc<SlotSet>,
    price: Duration,
    /// What was written so far is paid for then.
    paid: Boot,
}

impl Slowed {
    /// How long the replies of so many more writes wait.
    fn charge(&mut self, writes: usize, now: Boot) -> Duration {
        let cost = self.price.saturating_mul(u32::try_from(writes).unwrap_or(u32::MAX));
        let pause = (self.paid.since(now) + cost).min(PAUSE_MAX);
        self.paid = now.after(pause);
        if pause < PAUSE_MIN { Duration::ZERO } else { pause }
    }
}

impl Pressure {
    /// A write to the slots of a migration has this price from now on.
    pub fn set(&self, id: MigrationId, slots: &Arc<SlotSet>, price: Duration) {
        let mut slowed = self.slowed.lock();
        let paid = slowed.remove(&id).map(|before| before.paid).unwrap_or_default();
        if !price.is_zero() {
            slowed.insert(id, Slowed { slots: Arc::clone(slots), price, paid });
        }
        self.on.store(!slowed.is_empty(), Relaxed);
    }

    /// How long the replies of these commands wait.
    #[inline]
    #[must_use]
    pub fn on<'c>(&self, writes: impl Iterator<Item = (&'c [KeyAt], Args<'c>)>, now: Boot) -> Duration {
        if self.on.load(Relaxed) { self.longest(writes, now) } else { Duration::ZERO }
    }

    #[cold]
    fn longest<'c>(&self, writes: impl Iterator<Item = (&'c [KeyAt], Args<'c>)>, now: Boot) -> Duration {
        let mut slowed = self.slowed.lock();
        let pauses = writes.filter_map(|(keys, args)| {
            // In a cluster all its keys are in one slot.
            let slot = keys.first()?.slot;
            let line = slowed.values_mut().find(|line| line.slots.has(slot))?;
            Some(line.charge(1 + args.from(1).map(<[u8]>::len).sum::<usize>() / WRITE_BYTES, now))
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
    fn rounds_that_get_shorter_slow_nobody_down_nor_do_those_of_a_long_way() {
        let mut rounds = Rounds::default();
        let verdicts = [900, 300, 90, 20, 5].map(|took| rounds.took(ms(took), 1 << 20));
        assert_eq!(verdicts[..4], [Verdict::Again(Duration::ZERO); 4]);
        assert_eq!(verdicts[4], Verdict::Level);
        assert_eq!([30; 3].map(|took| rounds.took(ms(took), 100)), [Verdict::Again(Duration::ZERO); 3]);
    }

    #[test]
    fn writers_are_slowed_more_and_more_while_rounds_do_not_get_shorter_and_there_is_a_last_round() {
        let mut rounds = Rounds::default();
        let mut prices = Vec::new();
        while let Verdict::Again(price) = rounds.took(ms(900), 1 << 20) {
            prices.push(price);
        }
        assert_eq!(prices[..5], [0, 4, 8, 16, 32].map(Duration::from_micros));
        assert!(prices.len() < 80 && prices.last() == Some(&PRICE_MAX), "{}", prices.len());
    }

    #[test]
    fn a_price_bounds_the_writes_of_a_second_whatever_connections_and_pipelines_there_are() {
        for (connections, pipeline) in [(1, 1), (1, 1000), (1000, 1), (50, 64)] {
            let mut line = Slowed { slots: Arc::default(), price: Duration::from_micros(20), paid: Boot(0) };
            let mut ready: std::collections::VecDeque<Boot> = vec![Boot(0); connections].into();
            let mut writes = 0;
            while let Some(now) = ready.pop_front().filter(|now| now.0 < 1_000_000_000) {
                ready.push_back(now.after(line.charge(pipeline, now)));
                writes += pipeline;
            }
            assert!((49_000..55_000).contains(&writes), "{connections} x {pipeline}: {writes}");
        }
    }
}
