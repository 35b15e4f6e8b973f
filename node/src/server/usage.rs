//! Measures a cluster node for its usage report, in small steps on the housekeeping tick. It never waits for
//! a lane.
//!
//! The measurement adds up to 0.2 s to a replica's lag under load, and up to 0.6 s in an idle shard.

use crate::core::NodeCore;
use crate::metrics::gauges::TICK;
use crate::metrics::slow::LogKind;
use crate::metrics::usage::{Reading, RecentCount, slow_command};
use capstan_node_engine::config::Key;
use capstan_node_engine::view::role::Role;
use capstan_proto::env::BootInstant;
use capstan_proto::rpc::v1;
use capstan_proto::slot::{PINNED_DATABASE_MAX, Slot};
use capstan_proto::usage::{HOT_SLOTS_MAX, RANGE_SLOTS, SLOT_RANGES, SLOW_COMMANDS_MAX};
use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The number of `TICK`s between two readings of the counters, which is one second.
const READING_TICKS: usize = (1000 / TICK.as_millis()) as usize;
/// The number of `TICK`s over which one count of all slots is spread.
const COUNT_TICKS: usize = 2 * READING_TICKS;

/// The state of the measurements between two ticks.
pub(super) struct Meter {
    ticks: usize,
    /// The lowest lag since the last reading. The bound on the lag grows between two echoes of the primary,
    /// so its lowest value is the closest to the truth.
    lag: Option<Duration>,
    /// The keys and bytes of each range, in the lanes before `next_lane`.
    partial_sizes: Vec<(u64, u64)>,
    next_lane: usize,
    /// The result of the last complete count.
    last_sizes: Vec<(u64, u64)>,
    calls_taken_at: BootInstant,
    gateway_timeouts: RecentCount,
    gateway_unknown_outcomes: RecentCount,
}

impl Meter {
    pub(super) fn new(now: BootInstant) -> Self {
        let ranges = vec![(0, 0); SLOT_RANGES];
        Self {
            ticks: 0,
            lag: None,
            partial_sizes: ranges.clone(),
            next_lane: 0,
            last_sizes: ranges,
            calls_taken_at: now,
            gateway_timeouts: RecentCount::default(),
            gateway_unknown_outcomes: RecentCount::default(),
        }
    }

    /// Must be called every `TICK`.
    pub(super) fn tick(&mut self, core: &NodeCore) {
        let is_replica = matches!(core.engine.role(), Role::Replica { .. });
        let lag = core.replication.lag(core.now());
        self.lag = self.lag.into_iter().chain(lag).min().filter(|_| is_replica);
        self.count_some_lanes(core);
        if self.ticks.is_multiple_of(COUNT_TICKS) {
            self.publish_slots(core);
            publish_homes(core);
            reset_departed_slots(core);
        }
        if self.ticks.is_multiple_of(READING_TICKS) {
            self.publish_reading(core);
        }
        self.ticks = self.ticks.wrapping_add(1);
    }

    /// Counts the keys and bytes of the next lanes, and stops at one that is in use.
    fn count_some_lanes(&mut self, core: &NodeCore) {
        let (lanes, is_own) = (core.lanes(), own_slots(core));
        for _ in 0..lanes.count().div_ceil(COUNT_TICKS) {
            let Some(lane) = lanes.try_lock(self.next_lane) else { return };
            for (slot, table) in lane.slots().filter(|(slot, table)| !table.is_empty() && is_own(*slot)) {
                let (keys, bytes) = &mut self.partial_sizes[slot.index() / RANGE_SLOTS];
                (*keys, *bytes) = (*keys + table.len() as u64, *bytes + table.bytes() as u64);
            }
            self.next_lane = (self.next_lane + 1) % lanes.count();
            if self.next_lane == 0 {
                std::mem::swap(&mut self.last_sizes, &mut self.partial_sizes);
                self.partial_sizes.fill((0, 0));
            }
        }
    }

    fn publish_slots(&mut self, core: &NodeCore) {
        let now = core.now();
        let elapsed = now.since(std::mem::replace(&mut self.calls_taken_at, now)).max(TICK);
        let per_second = |calls: u64| (calls as f64 / elapsed.as_secs_f64()).ceil() as u64;
        let (mut range_calls, mut hottest) = (vec![0; SLOT_RANGES], Vec::with_capacity(HOT_SLOTS_MAX + 1));
        for (slot, calls) in core.slot_loads.take_recent_commands() {
            range_calls[slot.index() / RANGE_SLOTS] += calls;
            let entry = (Reverse(calls), slot);
            if hottest.get(HOT_SLOTS_MAX - 1).is_none_or(|coolest| entry < *coolest) {
                hottest.insert(hottest.partition_point(|hotter| *hotter < entry), entry);
                hottest.truncate(HOT_SLOTS_MAX);
            }
        }
        let ranges = self.last_sizes.iter().zip(range_calls).zip((0..).step_by(RANGE_SLOTS));
        let ranges = ranges.filter(|(((keys, _), calls), _)| *keys > 0 || *calls > 0);
        let ranges = ranges.map(|((&(keys, bytes), calls), first)| v1::SlotUsage {
            first,
            keys,
            bytes,
            commands: per_second(calls),
        });
        let hot_before = core.control.usage.lock().latest.hot.clone();
        let size_before = |slot: Slot| {
            let usage = hot_before.iter().find(|usage| usage.first == u32::from(slot.number()))?;
            Some((usage.keys, usage.bytes))
        };
        let hot = hottest.into_iter().map(|(Reverse(calls), slot)| {
            let (keys, bytes) = size_of_slot(core, slot).or_else(|| size_before(slot)).unwrap_or_default();
            v1::SlotUsage { first: slot.number().into(), keys, bytes, commands: per_second(calls) }
        });
        let (ranges, hot) = (ranges.collect(), hot.collect());
        let latest = &mut core.control.usage.lock().latest;
        (latest.ranges, latest.hot) = (ranges, hot);
    }

    fn publish_reading(&mut self, core: &NodeCore) {
        let stats = core.lanes().stats();
        let reading = Reading {
            at: core.now(),
            wall: core.engine.wall_time(),
            commands: core.engine.stats.processed.load(Relaxed),
            times: core.sampled_times.totals(),
            errors: core.gauges.errors_without_redirects(),
            hits: stats.hits,
            misses: stats.misses,
            evictions: stats.evicted,
            cpu_time: core.engine.env.clock.cpu_time(),
            memory_bytes: core.lanes().memory() as u64,
            keys: core.lanes().by_database().iter().map(|database| database.keys).sum(),
            clients: core.clients.count().into(),
            lag: self.lag.take(),
            disk_call: core.engine.log.wal().take_longest_call(),
        };
        let slow = core.slow.newest(LogKind::Slow, SLOW_COMMANDS_MAX).into_iter().map(slow_command).collect();
        let memory_max_bytes = core.config().size(Key::Maxmemory);
        let serving = core.engine.serving.covers(reading.at);
        let (refusals, indexes) = (core.control.refusals(), core.engine.indexes.usage_report());
        let settings = core.config().failover_values();
        let gateway = self.gateway_usage(core);
        let compression_saved_bytes = core.lanes().compression().stats().saved_bytes as u64;
        let mut usage = core.control.usage.lock();
        (usage.latest.gateway, usage.latest.compression_saved_bytes) = (gateway, compression_saved_bytes);
        usage.latest.settings = settings;
        usage.latest.refusals = Some(refusals.to_wire());
        usage.latest.indexes = indexes;
        usage.add(reading);
        let latest = &mut usage.latest;
        (latest.slow, latest.memory_max_bytes, latest.serving) = (slow, memory_max_bytes, serving);
    }

    fn gateway_usage(&mut self, core: &NodeCore) -> Option<v1::GatewayUsage> {
        let port = core.config().gateway_port()?.into();
        let (facts, now) = (core.gateway.facts(&core.clients), core.now());
        Some(v1::GatewayUsage {
            port,
            clients: facts.clients,
            commands: facts.commands,
            retries: facts.retries,
            timeouts: facts.timeouts,
            unknown_outcomes: facts.unknown_outcomes,
            partial_writes: facts.partial_writes,
            refusals: facts.refusals,
            recent_timeouts: self.gateway_timeouts.update(facts.timeouts, now),
            recent_unknown_outcomes: self.gateway_unknown_outcomes.update(facts.unknown_outcomes, now),
        })
    }
}

/// Reports the sizes of this primary's occupied homes. A home whose lane is in use keeps its last size.
fn publish_homes(core: &NodeCore) {
    let (lanes, is_own) = (core.lanes(), own_slots(core));
    let before = core.control.usage.lock().latest.homes.clone();
    let measure = |home: Slot| {
        let first = u32::from(home.number());
        let last_size = || before.iter().find(|it| it.first == first).map(|it| (it.keys, it.bytes));
        let (keys, bytes) = size_of_slot(core, home).or_else(last_size).unwrap_or_default();
        v1::SlotUsage { first, keys, bytes, commands: 0 }
    };
    let homes = (1..=PINNED_DATABASE_MAX).filter_map(|db| lanes.home(db));
    let homes = homes.filter(|home| is_own(*home) && lanes.occupant(*home).is_some()).map(measure).collect();
    core.control.usage.lock().latest.homes = homes;
}

/// Forgets the load of the slots that this node's shard does not own, in case one of them returns.
fn reset_departed_slots(core: &NodeCore) {
    let view = core.engine.view();
    let shard = view.shard().map(|shard| shard.id);
    core.slot_loads.reset(|slot| view.topology().owner(slot) != shard);
}

/// Returns a function that tells whether this node is the primary of a slot.
fn own_slots(core: &NodeCore) -> impl Fn(Slot) -> bool {
    let view = core.engine.view();
    let led = view.shard().filter(|shard| view.leads(shard)).map(|shard| shard.id);
    move |slot| led.is_some() && view.topology().owner(slot) == led
}

/// Returns the keys and the bytes of `slot`, or `None` if its lane is in use.
fn size_of_slot(core: &NodeCore, slot: Slot) -> Option<(u64, u64)> {
    let lane = core.lanes().try_lock(core.lanes().of(slot))?;
    let table = lane.slots().find(|(other, _)| *other == slot);
    Some(table.map_or((0, 0), |(_, table)| (table.len() as u64, table.bytes() as u64)))
}
