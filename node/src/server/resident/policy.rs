//! Decides from samples of the resident size when to use huge pages, to return free pages, and to compact the
//! heap. Pure.

use capstan_node_store::huge_pages::PageSize;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// The smallest heap that gets huge pages. Their unused parts are about 3 MiB.
const HUGE_HEAP_BYTES_MIN: u64 = 64 << 20;
/// Data that exceeds its former peak by this many bytes between two samples is being loaded. So a queue that
/// fills and drains is no load.
const LOADING_BYTES_MIN: u64 = 256 << 10;
/// A load counts as continuing for this long after the data last grew quickly.
const LOADING_LINGER: Duration = Duration::from_secs(1);
/// A heap that falls by more than `1 / DROP_DIVISOR` between two samples has returned pages, not just a
/// buffer.
const DROP_DIVISOR: u64 = 32;
/// A heap gets no new huge pages while its holes exceed `1 / HOLES_DIVISOR` of it.
const HOLES_DIVISOR: u64 = 8;

/// Free memory is returned to the system when the heap exceeds `maxmemory`, or the data size if that is
/// larger, by more than `1 / SLACK_DIVISOR` of it.
const SLACK_DIVISOR: u64 = 8;
/// The heap may exceed its allowed size by at least this many bytes before free memory is returned, for
/// stacks, buffers and partly used pages.
const SLACK_BYTES_MIN: u64 = 16 << 20;
/// How often free memory is returned while the heap is too large but does not grow.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Compaction waits while the data changes by more than `1 / UNSTEADY_DIVISOR` between two samples.
const UNSTEADY_DIVISOR: u64 = 512;
/// The shortest pause before a compaction is repeated although the waste has not grown.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// How many times the pause before a repeated compaction doubles at most.
const RETRY_DOUBLINGS_MAX: u32 = 12;

/// The node's memory at one moment, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub now: BootInstant,
    /// The resident size without the program's code and the replication log.
    pub heap: u64,
    /// The keys and tables, and deleted values that have not been freed yet.
    pub data: u64,
    /// 0 means no limit.
    pub maxmemory: u64,
}

impl Sample {
    const fn waste(&self) -> u64 {
        self.heap.saturating_sub(self.data)
    }

    /// Returns whether the heap is larger than an operator who has set `maxmemory` would expect.
    pub(super) fn is_far_above_maxmemory(&self) -> bool {
        let allowed = self.maxmemory.max(self.data);
        self.maxmemory != 0
            && self.heap.saturating_sub(allowed) > (allowed / SLACK_DIVISOR).max(SLACK_BYTES_MIN)
    }
}

/// Decides whether the heap gets huge pages.
///
/// A small heap gets none. Nor does one that has returned many pages, because the kernel would fill the holes
/// again to make huge pages of them. New data fills those holes first.
#[derive(Debug, Default)]
pub(super) struct PagePolicy {
    size: PageSize,
    /// The bytes that were returned to the system and not yet refilled, as of the last drop in the heap's
    /// size.
    holes: u64,
    /// The size of the data when the heap last returned pages.
    data_at_drop: u64,
    heap_peak: u64,
    /// The largest size of the data since most of it was deleted.
    data_peak: u64,
    /// When the data last grew quickly.
    loaded_at: Option<BootInstant>,
}

impl PagePolicy {
    /// Takes the next sample, and returns the page size to switch to, if it changes.
    pub(super) fn next_change(&mut self, previous: &Sample, current: &Sample) -> Option<PageSize> {
        self.heap_peak = self.heap_peak.max(current.heap);
        let mut holes = self.holes.saturating_sub(current.data.saturating_sub(self.data_at_drop));
        let dropped = previous.heap.saturating_sub(current.heap);
        if dropped > current.heap / DROP_DIVISOR {
            holes = (holes + dropped).min(self.heap_peak);
            (self.holes, self.data_at_drop) = (holes, current.data);
            if current.data < self.data_peak / 2 {
                self.data_peak = current.data;
            }
        }
        if current.data >= self.data_peak.max(previous.data) + LOADING_BYTES_MIN {
            self.loaded_at = Some(current.now);
        }
        self.data_peak = self.data_peak.max(current.data);
        let is_loading = self.loaded_at.is_some_and(|at| current.now.since(at) < LOADING_LINGER)
            && !current.is_far_above_maxmemory();
        let is_worthwhile =
            current.heap >= HUGE_HEAP_BYTES_MIN && (is_loading || holes <= current.heap / HOLES_DIVISOR);
        let size = if is_worthwhile { PageSize::Huge } else { PageSize::Small };
        (std::mem::replace(&mut self.size, size) != size).then_some(size)
    }
}

/// Decides when free pages are returned without the usual delay of a minute. An operator who sets `maxmemory`
/// has sized the machine by it.
#[derive(Debug, Default)]
pub(super) struct ReleasePolicy {
    released_at: Option<BootInstant>,
    /// The smallest heap since the last release.
    heap_min: u64,
}

impl ReleasePolicy {
    /// Takes the next sample, and returns whether to return free pages now.
    pub(super) fn is_due(&mut self, current: &Sample) -> bool {
        self.heap_min = self.heap_min.min(current.heap);
        let has_grown = current.heap > self.heap_min + SLACK_BYTES_MIN / 4;
        let is_due = current.is_far_above_maxmemory()
            && (has_grown || self.released_at.is_none_or(|at| current.now.since(at) >= RELEASE_INTERVAL));
        if is_due {
            *self = Self { released_at: Some(current.now), heap_min: current.heap };
        }
        is_due
    }
}

/// Decides when the heap is compacted.
///
/// Compaction cannot remove all waste: it does not move client buffers, for example. So unless the waste
/// grows, a compaction is repeated only after a pause, which doubles each time.
#[derive(Debug, Default)]
pub(super) struct CompactionPolicy {
    /// The least waste since the last compaction ended.
    waste_min: u64,
    /// The number of compactions since the waste last grew.
    retries: u32,
    /// When the last compaction started, and when it ended.
    last_run: Option<(BootInstant, BootInstant)>,
}

impl CompactionPolicy {
    /// Takes the next sample, and returns whether a compaction starts now. Waste of up to `tolerated` bytes
    /// is left alone.
    pub(super) fn start_if_due(&mut self, previous: &Sample, current: &Sample, tolerated: u64) -> bool {
        self.waste_min = self.waste_min.min(current.waste());
        if current.waste() <= tolerated {
            *self = Self::default();
            return false;
        }
        // A load fills the sparse pages by itself, and a mass deletion would thin out the compacted ones.
        let is_unsteady = current.data.abs_diff(previous.data) > current.data / UNSTEADY_DIVISOR;
        if is_unsteady && !current.is_far_above_maxmemory() {
            return false;
        }
        if current.waste() > self.waste_min.saturating_add(tolerated) {
            self.retries = 0;
        } else if self.last_run.is_some_and(|(started, ended)| {
            current.now.since(ended) < ended.since(started).max(RETRY_PAUSE_MIN) * (1 << self.retries)
        }) {
            return false;
        } else {
            self.retries = (self.retries + 1).min(RETRY_DOUBLINGS_MAX);
        }
        self.last_run = Some((current.now, current.now));
        true
    }

    /// Records the end of the compaction.
    pub(super) fn finish(&mut self, current: &Sample) {
        self.waste_min = current.waste();
        self.last_run = self.last_run.map(|(started, _)| (started, current.now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PageSize::{Huge, Small};

    /// Turns rows of milliseconds, heap MiB and data MiB into pairs of consecutive samples.
    fn samples(maxmemory_mib: u64, rows: &[(u64, u64, u64)]) -> Vec<(Sample, Sample)> {
        let sample = |(ms, heap, data): (u64, u64, u64)| Sample {
            now: BootInstant(ms * 1_000_000),
            heap: heap << 20,
            data: data << 20,
            maxmemory: maxmemory_mib << 20,
        };
        rows.windows(2).map(|pair| (sample(pair[0]), sample(pair[1]))).collect()
    }

    fn page_changes(rows: &[(u64, u64, u64)]) -> Vec<Option<PageSize>> {
        let mut policy = PagePolicy::default();
        samples(0, rows).iter().map(|(previous, current)| policy.next_change(previous, current)).collect()
    }

    /// Returns the times in milliseconds at which a compaction starts, if each ends at once and frees
    /// nothing.
    fn compactions(maxmemory_mib: u64, rows: &[(u64, u64, u64)]) -> Vec<u128> {
        let (mut policy, mut started) = (CompactionPolicy::default(), Vec::new());
        for (previous, current) in samples(maxmemory_mib, rows) {
            if policy.start_if_due(&previous, &current, 16 << 20) {
                policy.finish(&current);
                started.push(current.now.since(BootInstant(0)).as_millis());
            }
        }
        started
    }

    #[test]
    fn only_a_large_heap_gets_huge_pages() {
        let rows = [(0, 4, 0), (100, 60, 56), (200, 70, 66), (9000, 70, 66), (9100, 5, 0)];
        assert_eq!(page_changes(&rows), [None, Some(Huge), None, Some(Small)]);
    }

    #[test]
    fn a_heap_with_holes_gets_huge_pages_only_during_a_load_or_once_they_are_filled() {
        let shrunk = [(0, 900, 200), (100, 900, 200), (200, 210, 200)];
        let refilled = [(5000, 310, 300), (7000, 310, 300), (8000, 860, 850), (10_000, 860, 850)];
        let expected = [Some(Huge), Some(Small), Some(Huge), Some(Small), Some(Huge), None];
        assert_eq!(page_changes(&[&shrunk[..], &refilled].concat()), expected);
    }

    #[test]
    fn a_queue_that_fills_and_drains_counts_as_a_load_only_once() {
        let shrunk = [(0, 350, 300), (100, 350, 300), (200, 350, 60), (300, 80, 60)];
        let queue = [(2000, 90, 70), (4000, 90, 60), (6000, 90, 70), (8000, 80, 60), (10_000, 90, 70)];
        let expected = [Some(Huge), None, Some(Small), Some(Huge), Some(Small), None, None, None];
        assert_eq!(page_changes(&[&shrunk[..], &queue].concat()), expected);
    }

    #[test]
    fn the_limit_has_a_slack_of_an_eighth_and_more_on_a_small_node() {
        let is_above =
            |(heap, maxmemory)| samples(maxmemory, &[(0, heap, 0); 2])[0].1.is_far_above_maxmemory();
        let judged = [(10, 400), (450, 400), (451, 400), (24, 8), (25, 8), (900, 0)].map(is_above);
        assert_eq!(judged, [false, false, true, false, true, false]);
    }

    #[test]
    fn above_the_limit_pages_are_returned_each_second_and_whenever_the_heap_grows() {
        let rows = [(0, 110), (100, 110), (200, 130), (300, 130), (400, 120), (500, 130), (1500, 130)];
        let mut policy = ReleasePolicy::default();
        let samples = samples(100, &rows.map(|(ms, heap)| (ms, heap, 100)));
        let due: Vec<bool> = samples.iter().map(|(_, current)| policy.is_due(current)).collect();
        assert_eq!(due, [false, true, false, false, true, true]);
    }

    #[test]
    fn futile_compactions_become_rare_until_the_waste_grows() {
        let mut rows: Vec<_> = (0..=200).map(|tick| (tick * 100, 150, 100)).collect();
        rows.push((20_100, 170, 100));
        assert_eq!(compactions(0, &rows), [100, 1100, 3100, 7100, 15_100, 20_100]);
        assert!(compactions(0, &[(0, 116, 100), (100, 116, 100)]).is_empty());
    }

    #[test]
    fn compaction_waits_for_a_mass_deletion_to_end_unless_the_heap_is_above_the_limit() {
        let rows = [(0, 200, 100), (100, 200, 80), (200, 200, 70), (300, 200, 70)];
        assert_eq!((compactions(0, &rows), compactions(100, &rows)), (vec![300], vec![100]));
    }
}
