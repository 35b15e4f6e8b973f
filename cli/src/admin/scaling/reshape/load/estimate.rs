//! Estimates the load of each slot from several windows of measurement. It does no I/O.
//!
//! A slot's load is the work that its commands cause, in nanoseconds per second. Execution time alone would
//! miss most of it, because reading a request and sending its reply cost far more than a GET does. So each
//! command and each byte of traffic add a fixed cost. The searches of an index count for the slots of its keys.
//!
//! Execution time is elapsed time. If a node is preempted during a sampled command, milliseconds land on one
//! slot, multiplied by the sampling scale. So a slot's time per command is its median over the windows: a
//! preemption spoils one window, while a slow script shows in most of them.
//!
//! The same command also takes longer on one node than on another, for example if that node's CPU caches are
//! colder. Such a difference would not move with a slot. So a time close to the cluster's median counts as
//! that median.

use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;

/// The cost of a command besides its execution. The real cost is higher without a pipeline and lower in one,
/// and the nodes do not report which of the two a slot's clients use.
const COMMAND_NS: f64 = 5000.0;
/// The cost of one byte of a request or reply.
const BYTE_NS: f64 = 1.0;
/// A slot needs commands in this many windows for a median that one outlier cannot move.
const MEDIAN_WINDOWS_MIN: usize = 3;
/// In a slot with fewer windows, a command counts as no slower than this percentile of the whole cluster.
const RARE_SLOT_PERCENTILE: usize = 90;

/// What is known of one slot.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct SlotEstimate {
    /// Nanoseconds of work per second.
    pub(super) load: f64,
    pub(super) commands_per_second: f64,
    pub(super) keys: u64,
    /// With the share of the search indexes.
    pub(super) memory_bytes: u64,
}

/// The work of a shard's primary that stays when slots move, in nanoseconds per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct ShardEstimate {
    /// The load of the commands without keys.
    pub(super) keyless_load: f64,
    /// The CPU time of the whole process.
    pub(super) cpu: f64,
}

impl ShardEstimate {
    /// Adds the answer for one of `windows` windows.
    pub(super) fn add_window(&mut self, answer: &v1::SlotLoadAnswer, windows: u64) {
        let Some(other) = &answer.other else { return };
        let seconds = answer.duration_ms.max(1) as f64 / 1000.0 * windows as f64;
        let work = other.work.iter().map(|work| work.calls as f64 * COMMAND_NS + work.time_ns as f64);
        self.keyless_load += work.sum::<f64>() / seconds;
        self.cpu += other.cpu_ns as f64 / seconds;
    }
}

/// The sums of one slot over the windows so far.
#[derive(Default)]
struct Sums {
    commands_per_second: f64,
    bytes_per_second: f64,
    search_ns_per_second: f64,
    /// The execution time per command in each window that had a command.
    command_times_ns: Vec<f64>,
    keys: u64,
    memory_bytes: u64,
}

/// A measurement in progress.
#[derive(Default)]
pub(super) struct Measurement {
    windows: u32,
    slots: BTreeMap<Slot, Sums>,
}

impl Measurement {
    /// Adds the answers of all primaries for one window.
    pub(super) fn add_window(&mut self, answers: &[v1::SlotLoadAnswer]) {
        self.windows += 1;
        for answer in answers {
            let seconds = answer.duration_ms.max(1) as f64 / 1000.0;
            for reported in &answer.slots {
                let Some(slot) = u16::try_from(reported.slot).ok().and_then(Slot::new) else { continue };
                let sums = self.slots.entry(slot).or_default();
                sums.commands_per_second += reported.commands as f64 / seconds;
                sums.bytes_per_second +=
                    (reported.request_bytes as f64 + reported.reply_bytes as f64) / seconds;
                if reported.commands > 0 {
                    sums.command_times_ns.push(reported.execution_ns as f64 / reported.commands as f64);
                }
                (sums.keys, sums.memory_bytes) =
                    (reported.keys, reported.memory_bytes.saturating_add(reported.index_bytes));
                sums.search_ns_per_second += reported.search_ns as f64 / seconds;
            }
        }
    }

    /// Returns the estimate for each slot that has keys or load.
    pub(super) fn finish(self) -> BTreeMap<Slot, SlotEstimate> {
        let windows = f64::from(self.windows.max(1));
        let all_times = self.slots.values().flat_map(|sums| sums.command_times_ns.iter().copied());
        let all_times = Vec::from_iter(all_times);
        let typical_ns = percentile(all_times.clone(), 50);
        let rare_ns_max = percentile(all_times, RARE_SLOT_PERCENTILE);
        let tolerance_ns = (2.0 * typical_ns).min(COMMAND_NS);
        let estimate = |sums: Sums| {
            let is_rare = sums.command_times_ns.len() < MEDIAN_WINDOWS_MIN;
            let median_ns = percentile(sums.command_times_ns, 50);
            let measured_ns = if is_rare { median_ns.min(rare_ns_max) } else { median_ns };
            let execution_ns = typical_ns.clamp(measured_ns - tolerance_ns, measured_ns + tolerance_ns);
            let work = sums.commands_per_second * (COMMAND_NS + execution_ns)
                + sums.bytes_per_second * BYTE_NS
                + sums.search_ns_per_second;
            SlotEstimate {
                load: work / windows,
                commands_per_second: sums.commands_per_second / windows,
                keys: sums.keys,
                memory_bytes: sums.memory_bytes,
            }
        };
        self.slots.into_iter().map(|(slot, sums)| (slot, estimate(sums))).collect()
    }
}

/// Returns the value at `percent` of `values`, rounding its rank down, or 0 if there are none.
fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) * percent / 100).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preemption_is_discarded_but_slow_scripts_and_traffic_count() {
        let mut measurement = Measurement::default();
        for window in 0..5 {
            let slot =
                |slot, execution_ns| v1::SlotLoad { slot, commands: 50, execution_ns, ..Default::default() };
            let mut slots = Vec::from_iter((10..40).map(|number| slot(number, 50_000)));
            slots.push(slot(0, if window == 2 { 500_000_000 } else { 50_000 }));
            slots.push(slot(1, 50_000_000));
            slots.push(v1::SlotLoad { reply_bytes: 1_000_000, ..slot(2, 50_000) });
            slots.extend((window == 2).then(|| slot(3, 500_000_000)));
            slots.push(slot(70_000, 1));
            measurement.add_window(&[v1::SlotLoadAnswer { duration_ms: 500, slots, ..Default::default() }]);
        }
        let loads = Vec::from_iter(measurement.finish().values().map(|slot| slot.load.round() as u64));
        assert_eq!(loads[..5], [600_000, 100_300_000, 2_600_000, 120_000, 600_000]);
        assert_eq!(loads.len(), 34);
    }

    #[test]
    fn same_commands_on_a_slower_node_are_the_same_load() {
        let mut measurement = Measurement::default();
        let node = |slots: std::ops::Range<u32>, execution_ns| {
            let slots =
                slots.map(|slot| v1::SlotLoad { slot, commands: 100, execution_ns, ..Default::default() });
            v1::SlotLoadAnswer { duration_ms: 1000, slots: slots.collect(), ..Default::default() }
        };
        (0..5).for_each(|_| measurement.add_window(&[node(0..10, 100_000), node(10..20, 250_000)]));
        assert!(measurement.finish().values().all(|slot| slot.load.round() == 600_000.0));
    }
}
