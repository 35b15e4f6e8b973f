//! Keeps the resident size close to the size of the data. A background task compares the two ten times a
//! second, and does what [`policy`] decides: it switches huge pages, has free pages returned, and compacts
//! the heap.
//!
//! Compaction runs on a worker thread, in short slices. A thread of low priority could be preempted while it
//! holds a lane. Returning pages takes longer, and is left to the `Reclaimer`'s thread.

mod policy;

use crate::core::NodeCore;
use crate::metrics::process::resident_heap;
use capstan_node_engine::config::Key;
use capstan_node_store::compaction::{Pass, Progress};
use capstan_node_store::huge_pages::{self, PageSize};
use capstan_node_store::raw::Heap;
use policy::{CompactionPolicy, PagePolicy, ReleasePolicy, Sample};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// The interval between two samples of the resident size.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The interval while the heap is far above `maxmemory`. Writers can add tens of MiB in the usual interval.
const URGENT_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// The longest time that compaction runs without a pause.
const SLICE: Duration = Duration::from_millis(1);
/// The pause after each region that becomes a huge page, in which workers catch up with their clients.
const CONVERSION_PAUSE: Duration = Duration::from_millis(10);
/// After compression has converted the keys, the heap is compacted if that frees this fraction of it.
const COMPRESSION_WASTE_DIVISOR: usize = 64;

/// Runs the task. Never returns.
pub(super) async fn run(core: Arc<NodeCore>) {
    if !Heap::is_global_allocator() {
        return std::future::pending().await;
    }
    let mut previous = sample(&core, 0);
    let (mut pages, mut releases) = (PagePolicy::default(), ReleasePolicy::default());
    let (mut compactions, mut pass) = (CompactionPolicy::default(), None);
    loop {
        let interval =
            if previous.is_far_above_maxmemory() { URGENT_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL };
        match &mut pass {
            None => tokio::time::sleep(interval).await,
            Some(running) => {
                if compact(&core, running, interval).await == Progress::Done {
                    pass = None;
                    compactions.finish(&sample(&core, previous.heap));
                }
            }
        }
        let current = sample(&core, previous.heap);
        if releases.is_due(&current) {
            release(&core);
        }
        if pass.is_none()
            && let Some(tolerated) = tolerated_waste(&core, current.data)
            && compactions.start_if_due(&previous, &current, tolerated)
        {
            pass = Some(Pass::new(current.heap as usize, tolerated as usize / 2));
        }
        if pass.is_none() && core.lanes().compression().take_compaction_request() {
            pass = Some(Pass::new(current.heap as usize, current.heap as usize / COMPRESSION_WASTE_DIVISOR));
        }
        let percent = pass.as_ref().map_or(0, |_| cpu_percent(&core));
        core.gauges.compaction.cpu_percent.store(percent, Relaxed);
        if let Some(size) = pages.next_change(&previous, &current) {
            switch_pages(size).await;
        }
        previous = current;
    }
}

/// Makes the heap use pages of `size`.
async fn switch_pages(size: PageSize) {
    // A blocking task fails only while the runtime shuts down.
    for region in spawn_blocking(move || huge_pages::use_pages(size)).await.unwrap_or_default() {
        let _ = spawn_blocking(move || region.convert()).await;
        tokio::time::sleep(CONVERSION_PAUSE).await;
    }
}

/// Takes a sample. It repeats `previous_heap` if the size of the heap cannot be read.
fn sample(core: &NodeCore, previous_heap: u64) -> Sample {
    let backlog_bytes = core.engine.log.backlog().1 as u64;
    Sample {
        now: core.now(),
        heap: resident_heap().map_or(previous_heap, |bytes| bytes.saturating_sub(backlog_bytes)),
        data: (core.lanes().memory() + core.lanes().memory_pending()) as u64,
        maxmemory: core.config().size(Key::Maxmemory),
    }
}

/// Returns by how many bytes the heap may exceed `data_bytes` before it is compacted, or `None` if compaction
/// is turned off.
fn tolerated_waste(core: &NodeCore, data_bytes: u64) -> Option<u64> {
    let config = core.config();
    let share = (data_bytes / 100).saturating_mul(config.size(Key::ActiveDefragThresholdLower));
    (config.number(Key::Activedefrag) != 0).then(|| share.max(config.size(Key::ActiveDefragIgnoreBytes)))
}

/// Returns the percentage of a worker thread's time that compaction may use.
fn cpu_percent(core: &NodeCore) -> u64 {
    core.config().size(Key::ActiveDefragCycleMax).clamp(1, 99)
}

/// Has free pages returned to the system, including those that this thread still owns.
fn release(core: &NodeCore) {
    Heap::collect_own_pages();
    core.lanes().give_memory_back();
}

/// Continues `pass` until it is done or `interval` has passed, within the share of time that
/// `active-defrag-cycle-max` allows.
async fn compact(core: &NodeCore, pass: &mut Pass, interval: Duration) -> Progress {
    let began = core.now();
    while core.now().since(began) < interval {
        let (slice_began, before) = (core.now(), pass.counts());
        let mut progress =
            if core.config().number(Key::Activedefrag) == 0 { Progress::Done } else { Progress::More };
        while progress == Progress::More && core.now().since(slice_began) < SLICE {
            progress = pass.step(core.lanes());
        }
        let (worked, after) = (core.now().since(slice_began), pass.counts());
        core.gauges.compaction.record(before, after, worked);
        if progress == Progress::Done {
            // Memory that is merely free stays for a while, because a node that was emptied is often
            // refilled.
            if after.moved > 0 {
                release(core);
            }
            return Progress::Done;
        }
        let percent = cpu_percent(core) as u32;
        tokio::time::sleep(worked.min(2 * SLICE) * (100 - percent) / percent).await;
    }
    Progress::More
}
