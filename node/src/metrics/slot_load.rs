//! The load on each slot, for CLUSTER SLOT-STATS, the usage report and `capstan rebalance --by load`.
//!
//! The totals come from the commands that `sampled.rs` selects, so they cost nothing for the others. They are
//! exact under a light load, and estimates under a heavy one.

use capstan_proto::slot::Slot;
use capstan_proto::usage::{RANGE_SLOTS, SLOT_RANGES};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What the commands on one slot have cost. A command counts for the slot of its first key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) commands: u64,
    pub(crate) execution_nanos: u64,
    pub(crate) request_bytes: u64,
    pub(crate) reply_bytes: u64,
}

impl Load {
    /// Returns the load that was added after `earlier`, or all of it if the totals were reset meanwhile.
    pub(crate) fn since(self, earlier: Self) -> Self {
        if self.commands < earlier.commands {
            return self;
        }
        let (now, before) = (self.to_array(), earlier.to_array());
        Self::from_array(std::array::from_fn(|at| now[at].saturating_sub(before[at])))
    }

    const fn to_array(self) -> [u64; 4] {
        [self.commands, self.execution_nanos, self.request_bytes, self.reply_bytes]
    }

    const fn from_array([commands, execution_nanos, request_bytes, reply_bytes]: [u64; 4]) -> Self {
        Self { commands, execution_nanos, request_bytes, reply_bytes }
    }
}

#[derive(Debug, Default)]
struct Counters {
    totals: [AtomicU64; 4],
    /// The commands since the last [`SlotLoads::take_recent_commands`].
    recent_commands: AtomicU64,
}

/// The load of all slots. The counters of a range of slots are allocated with its first command.
#[derive(Debug)]
pub struct SlotLoads {
    ranges: Box<[OnceLock<Box<[Counters; RANGE_SLOTS]>>]>,
    /// The calls and the nanoseconds of the commands without keys, by command id.
    keyless: Box<[[AtomicU64; 2]]>,
}

impl SlotLoads {
    /// Creates the counters for a table of `commands` commands.
    pub(crate) fn new(commands: usize) -> Self {
        let ranges = (0..SLOT_RANGES).map(|_| OnceLock::new()).collect();
        Self { ranges, keyless: (0..commands).map(|_| Default::default()).collect() }
    }

    /// Counts a call without keys, `weight` times.
    pub(crate) fn record_keyless(&self, command: usize, nanos: u64, weight: u64) {
        let [calls, total_nanos] = &self.keyless[command];
        calls.fetch_add(weight, Relaxed);
        total_nanos.fetch_add(nanos.saturating_mul(weight), Relaxed);
    }

    /// Returns the load of each command that was called without keys since the node started, by command id.
    pub(crate) fn keyless(&self) -> impl Iterator<Item = (usize, Load)> {
        let load = |[calls, nanos]: &[AtomicU64; 2]| {
            Load::from_array([calls.load(Relaxed), nanos.load(Relaxed), 0, 0])
        };
        self.keyless.iter().map(load).enumerate().filter(|(_, load)| load.commands > 0)
    }

    /// Adds `load` to the totals of `slot`, `weight` times.
    pub(crate) fn record(&self, slot: Slot, load: Load, weight: u64) {
        let counters =
            &self.ranges[slot.index() / RANGE_SLOTS].get_or_init(Box::default)[slot.index() % RANGE_SLOTS];
        for (total, amount) in counters.totals.iter().zip(load.to_array()) {
            total.fetch_add(amount.saturating_mul(weight), Relaxed);
        }
        counters.recent_commands.fetch_add(load.commands * weight, Relaxed);
    }

    /// Returns the load of `slot` since the node started, since CONFIG RESETSTAT, or since the slot arrived.
    pub(crate) fn of(&self, slot: Slot) -> Load {
        let read = |counters: &Counters| {
            Load::from_array(counters.totals.each_ref().map(|total| total.load(Relaxed)))
        };
        self.counters(slot).map(read).unwrap_or_default()
    }

    /// Returns the slots that had commands since the previous call, with their number.
    pub(crate) fn take_recent_commands(&self) -> impl Iterator<Item = (Slot, u64)> {
        let used = self.all().filter(|(_, counters)| counters.recent_commands.load(Relaxed) > 0);
        used.map(|(slot, counters)| (slot, counters.recent_commands.swap(0, Relaxed)))
    }

    /// Sets the totals of the slots that `is_reset` accepts to 0.
    pub(crate) fn reset(&self, is_reset: impl Fn(Slot) -> bool) {
        let used =
            self.all().filter(|(slot, counters)| counters.totals[0].load(Relaxed) > 0 && is_reset(*slot));
        used.flat_map(|(_, counters)| &counters.totals).for_each(|total| total.store(0, Relaxed));
    }

    fn counters(&self, slot: Slot) -> Option<&Counters> {
        Some(&self.ranges[slot.index() / RANGE_SLOTS].get()?[slot.index() % RANGE_SLOTS])
    }

    fn all(&self) -> impl Iterator<Item = (Slot, &Counters)> {
        Slot::all().filter_map(|slot| Some((slot, self.counters(slot)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: Load = Load { commands: 1, execution_nanos: 300, request_bytes: 20, reply_bytes: 7 };

    #[test]
    fn a_sample_counts_as_often_as_its_weight_until_its_slot_is_reset() {
        let (loads, [first, last]) = (SlotLoads::new(0), [0, 16383].map(|it| Slot::new(it).unwrap()));
        loads.record(first, GET, 1);
        loads.record(last, GET, 1);
        let earlier = loads.of(last);
        loads.record(last, GET, 8);
        let eight = Load { commands: 8, execution_nanos: 2400, request_bytes: 160, reply_bytes: 56 };
        assert_eq!(loads.of(last).since(earlier), eight);
        assert_eq!(Vec::from_iter(loads.take_recent_commands()), [(first, 1), (last, 9)]);
        assert_eq!(loads.take_recent_commands().count(), 0);

        let earlier = loads.of(last);
        loads.reset(|slot| slot == last);
        loads.record(last, GET, 1);
        assert_eq!((loads.of(first), loads.of(last).since(earlier)), (GET, GET));
    }
}
