//! The measurements of `capstan keys --hot`. They rank keys as a HOTKEYS session does, but are independent of
//! that session and of each other.

use super::{Cost, HotKeys, Ranking, SHARDS};
use capstan_node_resp::key::Key;
use capstan_proto::key_tally::shortened;
use capstan_proto::rpc::v1::{self, HotKeyOrder};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The maximum number of measurements at the same time. Each slows every command down a little.
pub(crate) const MEASUREMENTS_MAX: usize = 4;

pub(super) struct Measurement {
    order: HotKeyOrder,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Default)]
#[repr(align(64))]
struct Shard {
    commands: u64,
    /// The `name` of each `HotKey` stays empty until `finish` copies it from the counter.
    ranking: Ranking<v1::HotKey>,
}

impl Measurement {
    fn add(&self, database: u8, cost: Cost, keys: &[Key<'_>]) {
        let shares = keys.len() as u64;
        if shares == 0 {
            self.shards[0].lock().commands += 1;
        }
        for (index, key) in keys.iter().enumerate() {
            let (nanos, bytes) = (cost.nanos / shares, cost.bytes / shares);
            let amount = match self.order {
                HotKeyOrder::Commands => 1,
                HotKeyOrder::Time => nanos,
                HotKeyOrder::Traffic => bytes,
            };
            // The same name in another database is another key.
            let key = Key { hash: key.hash ^ u64::from(database), ..*key };
            let mut shard = self.shards[key.hash as usize % SHARDS].lock();
            shard.commands += u64::from(index == 0);
            let hot = shard.ranking.add(key, amount);
            (hot.name_length, hot.database) = (key.bytes.len() as u64, database.into());
            hot.slot = key.slot.number().into();
            hot.commands += 1;
            hot.time_ns += nanos;
            hot.traffic_bytes += bytes;
        }
    }
}

/// A measurement in progress. Dropping it ends the measurement.
pub(crate) struct RunningMeasurement<'a> {
    hotkeys: &'a HotKeys,
    measurement: Arc<Measurement>,
}

impl RunningMeasurement<'_> {
    /// Returns the number of all commands, and the ranked keys, busiest first.
    pub(crate) fn finish(self) -> (u64, Vec<v1::HotKey>) {
        let (mut commands, mut counters) = (0, Vec::new());
        for shard in &self.measurement.shards {
            let shard = std::mem::take(&mut *shard.lock());
            commands += shard.commands;
            counters.extend(shard.ranking.0);
        }
        counters.sort_unstable_by_key(|counter| Reverse(counter.own));
        let keys = counters.into_iter().map(|it| v1::HotKey { name: shortened(&it.name), ..it.details });
        (commands, keys.collect())
    }
}

impl Drop for RunningMeasurement<'_> {
    fn drop(&mut self) {
        let _changing = self.hotkeys.changing.lock();
        let mut running = Vec::clone(&self.hotkeys.measurements.load());
        running.retain(|other| !Arc::ptr_eq(other, &self.measurement));
        self.hotkeys.measurements.store(Arc::new(running));
        self.hotkeys.trackers.fetch_sub(1, Relaxed);
    }
}

impl HotKeys {
    /// Starts a measurement, or returns `None` if [`MEASUREMENTS_MAX`] are running.
    pub(crate) fn measure(&self, order: HotKeyOrder) -> Option<RunningMeasurement<'_>> {
        let _changing = self.changing.lock();
        let mut running = Vec::clone(&self.measurements.load());
        if running.len() >= MEASUREMENTS_MAX {
            return None;
        }
        let measurement = Arc::new(Measurement { order, shards: Default::default() });
        running.push(Arc::clone(&measurement));
        self.measurements.store(Arc::new(running));
        self.trackers.fetch_add(1, Relaxed);
        Some(RunningMeasurement { hotkeys: self, measurement })
    }

    /// Counts a command in each running measurement. Its keys share its cost evenly, and a key that it
    /// names several times counts once.
    pub(crate) fn add_to_measurements<'k>(
        &self,
        database: u8,
        cost: Cost,
        keys: impl Iterator<Item = Key<'k>>,
    ) {
        let measurements = self.measurements.load();
        if measurements.is_empty() {
            return;
        }
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable_by_key(|key| (key.hash, key.bytes));
        keys.dedup_by_key(|key| key.bytes);
        measurements.iter().for_each(|measurement| measurement.add(database, cost, &keys));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Options, Reading};
    use super::*;
    use capstan_proto::env::{BootInstant, UnixMs};
    use capstan_proto::slot::Slot;
    use std::time::Duration;

    fn run(hotkeys: &HotKeys, name: &str, hash: u64, nanos: u64) {
        let key = Key { bytes: name.as_bytes(), slot: Slot::of_key(name.as_bytes()), hash };
        hotkeys.add_to_measurements(0, Cost { nanos, bytes: 10 }, std::iter::once(key));
    }

    #[test]
    fn each_measurement_finds_its_hottest_key_among_many_cold_ones() {
        let hotkeys = HotKeys::default();
        let running = [HotKeyOrder::Commands, HotKeyOrder::Time].map(|order| hotkeys.measure(order));
        for number in 2..5002 {
            run(&hotkeys, "cold", number, 100);
            run(&hotkeys, "frequent", 0, 100);
        }
        run(&hotkeys, "slow", 1, 1_000_000);
        let [(commands, by_commands), (_, by_time)] = running.map(|it| it.expect("started").finish());
        assert_eq!((commands, &by_time[0].name[..]), (10_001, &b"slow"[..]));
        let hot = &by_commands[0];
        assert_eq!((&hot.name[..], hot.commands, hot.traffic_bytes), (&b"frequent"[..], 5000, 50_000));
        assert!(by_commands[1..].iter().all(|key| key.commands == 1));
    }

    #[test]
    fn key_that_a_command_repeats_counts_once() {
        let hotkeys = HotKeys::default();
        let running = hotkeys.measure(HotKeyOrder::Commands).expect("started");
        let key = |name: &'static [u8]| Key { bytes: name, slot: Slot::of_key(name), hash: name[0].into() };
        hotkeys.add_to_measurements(
            0,
            Cost { nanos: 100, bytes: 10 },
            [b"a", b"b", b"a"].map(|name| key(name)).into_iter(),
        );
        let (commands, keys) = running.finish();
        assert_eq!(
            (commands, Vec::from_iter(keys.iter().map(|key| (key.commands, key.time_ns)))),
            (1, vec![(1, 50); 2])
        );
    }

    #[test]
    fn tracking_lasts_until_the_session_and_all_measurements_have_ended() {
        let hotkeys = HotKeys::default();
        let running = Vec::from_iter((0..10).map_while(|_| hotkeys.measure(HotKeyOrder::Commands)));
        assert_eq!(running.len(), MEASUREMENTS_MAX);
        let options = Options { by_cpu: true, by_net: true, count: 1, duration: None, ratio: 1, slots: None };
        let reading = Reading { at: BootInstant(0), user: Duration::ZERO, system: Duration::ZERO };
        assert!(hotkeys.reset() && hotkeys.start(options, UnixMs(0), reading));
        drop(running);
        assert!(hotkeys.is_active() && !hotkeys.reset());
        assert!(hotkeys.session().as_ref().is_some_and(|session| hotkeys.stop(session, reading)));
        assert!(!hotkeys.is_active());
    }
}
