//! Keeps the node within `maxmemory` by deciding when keys are evicted and for how long.
//! `engine/memory/mod.rs` defines which memory counts and how much is allowed, and the store's `eviction`
//! module chooses the keys.
//!
//! A command that may need memory evicts first, before it locks its lanes. If its time runs out, the command
//! runs anyway and a background task evicts the rest. Until that task has caught up, each command evicts only
//! the memory added since the previous one. So lowering `maxmemory` slows no client down, and writers cannot
//! outrun eviction.

use crate::core::NodeCore;
use capstan_node_engine::config::memory::policy;
use capstan_node_engine::config::{Config, Key};
use capstan_node_engine::engine::{Engine, flush};
use capstan_node_store::eviction::{Evictor, Order, Policy, Progress, Request};
use capstan_node_store::usage::{Measure, Usage};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// The longest time that a thread evicts without a break, regardless of `maxmemory-eviction-tenacity`.
const TIME_SLICE_MAX: Duration = Duration::from_millis(20);
/// When memory is far above the limit and another thread is already evicting, a write waits this long for its
/// own turn to evict.
const WAIT_MAX: Duration = TIME_SLICE_MAX.saturating_mul(2);
/// Memory is far above the limit when the excess is more than the limit divided by this number.
const FAR_EXCESS_DIVISOR: usize = 32;
/// Eviction frees an extra margin of the limit divided by this number, so that the next few writes need no
/// eviction.
const MARGIN_DIVISOR: usize = 1024;
/// The most bytes that eviction frees beyond what is needed to get below the limit.
const MARGIN_BYTES_MAX: usize = 8 * 1024;
/// Memory is returned to the operating system after the background task has freed at least this many bytes,
/// and at least an eighth of the data.
const RELEASE_BYTES_MIN: usize = 16 << 20;

/// Evicts keys for a command that may need more memory, and returns whether the command can run. The caller
/// should hold no lane.
#[inline]
pub(crate) fn make_room(core: &NodeCore) -> bool {
    core.engine.memory.limit().is_none() || make_room_within_limit(core)
}

#[inline(never)]
fn make_room_within_limit(core: &NodeCore) -> bool {
    let Some(policy) = policy(core.config()) else { return !core.engine.memory.refuses_writes() };
    let (state, limit, used) =
        (&core.eviction, core.engine.memory.eviction_threshold(), core.engine.memory.counted());
    let goal = limit.max(state.timed_out_at_bytes.load(Relaxed));
    if used <= goal {
        return true;
    }
    if !may_evict(core) {
        // Whatever prevents eviction, such as a missing lease or a pause, will also redirect, pause or refuse
        // the command. That is more useful to the client than OOM.
        return true;
    }
    let is_far = used - goal > limit / FAR_EXCESS_DIVISOR;
    let evictor = if is_far { state.evictor.try_lock_for(WAIT_MAX) } else { state.evictor.try_lock() };
    let Some(mut evictor) = evictor else { return true };
    // Read the value again: the thread that held the evictor's lock may have changed it.
    let level = state.timed_out_at_bytes.load(Relaxed);
    let stretch = if level == 0 { time_slice(core.config()) } else { TIME_SLICE_MAX };
    let progress = evict(core, &mut evictor, policy, limit.max(level), stretch);
    drop(evictor);
    match progress {
        Progress::Done => true,
        Progress::More => {
            state.wake.notify_one();
            true
        }
        Progress::Blocked => !may_evict(core) || !core.engine.memory.refuses_writes(),
        Progress::Exhausted => !core.engine.memory.refuses_writes(),
    }
}

/// Returns whether the node may change data at this moment.
fn may_evict(core: &NodeCore) -> bool {
    let now = core.now();
    core.engine.serving.covers(now)
        && !core.engine.is_following()
        && !core.pause.is_on(now)
        && !core.disk.is_loading()
        && !core.disk.has_disk_failed()
        && !core.engine.log.lacks_replicas()
}

/// Returns how long one eviction may take, on Redis' scale: 50 us for each point of tenacity up to 10, then
/// 15% more for each further point.
fn time_slice(config: &Config) -> Duration {
    let tenacity = config.size(Key::MaxmemoryEvictionTenacity).min(100) as u32;
    let linear = Duration::from_micros(50) * tenacity.min(10);
    (10..tenacity).fold(linear, |time, _| time * 23 / 20).min(TIME_SLICE_MAX)
}

/// Evicts until the data fits into `goal` bytes or `stretch` has elapsed, and records the progress in the
/// shared state.
fn evict(
    core: &NodeCore,
    evictor: &mut Option<Evictor>,
    policy: Policy,
    goal: usize,
    stretch: Duration,
) -> Progress {
    core.engine.memory.begin_eviction();
    let evictor = evictor.get_or_insert_with(|| Evictor::new(core.lanes()));
    let (clock, began) = (&core.engine.env.clock, core.now());
    let samples = core.config().size(Key::MaxmemorySamples) as usize;
    let mut request = Request { policy, samples, target: 0, wall: clock.wall(), boot: began };
    let progress = loop {
        // The threshold rises when another thread adds a dictionary of compression.
        let goal = goal.max(core.engine.memory.eviction_threshold());
        request.target = goal - (goal / MARGIN_DIVISOR).min(MARGIN_BYTES_MAX);
        // Called for each key under its lane's lock. It checks the lease against the current time, which
        // needs no clock read if the lease has no end.
        let may_write = || {
            core.engine.serving.covers(core.engine.serving.now(clock.as_ref()))
                && !core.pause.is_on(request.boot)
        };
        let progress = evictor.step(core.lanes(), &request, may_write);
        if progress != Progress::More {
            break progress;
        }
        request.boot = clock.boot();
        if request.boot.since(began) >= stretch {
            break progress;
        }
    };
    if matches!(progress, Progress::Done | Progress::More) {
        core.engine.memory.withdraw_room_for_edits();
    }
    let (state, used) = (&core.eviction, core.engine.memory.counted());
    // Returns the lower of `used` and the value in `noted`, where 0 means unset. So the recorded level only
    // falls until it is reset, and writers cannot push it up.
    let lowest =
        |noted: &AtomicUsize| Some(noted.load(Relaxed)).filter(|it| *it != 0).map_or(used, |it| it.min(used));
    match progress {
        Progress::More => state.timed_out_at_bytes.store(lowest(&state.timed_out_at_bytes), Relaxed),
        Progress::Blocked => {}
        Progress::Done if used > core.engine.memory.eviction_threshold() => {}
        Progress::Done | Progress::Exhausted => state.timed_out_at_bytes.store(0, Relaxed),
    }
    let blocked_at = if progress == Progress::Blocked { lowest(&state.blocked_at_bytes) } else { 0 };
    state.blocked_at_bytes.store(blocked_at, Relaxed);
    let is_stuck = match progress {
        Progress::Done | Progress::More => false,
        Progress::Blocked => used.saturating_sub(blocked_at) > core.engine.memory.excess_max(),
        Progress::Exhausted => true,
    };
    core.engine.memory.set_eviction_stuck(is_stuck);
    progress
}

/// Applies the memory and eviction settings to the store, and advances the clock with which it timestamps key
/// accesses for LRU and LFU.
pub(crate) fn follow_settings(engine: &Engine) {
    let config = &engine.config;
    let number = |key| u32::try_from(config.size(key)).unwrap_or(u32::MAX);
    let measure = match counts_frequency(config) {
        true => Measure::Frequency {
            log_factor: number(Key::LfuLogFactor),
            decay_minutes: number(Key::LfuDecayTime),
        },
        false if policy(config).is_some_and(|policy| policy.order == Order::Lrm) => Measure::Modification,
        false => Measure::Recency,
    };
    engine.lanes.usage().set(engine.now().since(engine.started()), measure);
    engine.memory.follow_compression_setting(engine.topology().level);
    engine.lanes.settle_memory(config.size(Key::Maxmemory));
}

/// Returns whether the policy is one of the two LFU policies.
#[must_use]
pub(crate) fn counts_frequency(config: &Config) -> bool {
    policy(config).is_some_and(|policy| policy.order == Order::Lfu)
}

/// Runs the background eviction task. Never returns.
pub(crate) async fn run(core: Arc<NodeCore>) {
    loop {
        follow_settings(&core.engine);
        let (mut ticked, before) = (core.now(), core.engine.memory.counted());
        while catch_up(&core) {
            core.eviction.note_exceeded(true, ticked);
            tokio::task::yield_now().await;
            flush::flush_gathered();
            if core.now().since(ticked) >= Usage::TICK {
                ticked = core.now();
                follow_settings(&core.engine);
            }
        }
        if before.saturating_sub(core.engine.memory.counted()) >= RELEASE_BYTES_MIN.max(before / 8)
            && core.engine.memory.limit().is_some()
        {
            core.lanes().give_memory_back();
        }
        core.eviction.note_exceeded(core.engine.memory.is_above_threshold(), core.now());
        // Check again after either a notification or the timeout.
        let _ = tokio::time::timeout(Usage::TICK, core.eviction.wake.notified()).await;
    }
}

/// Evicts for one time slice if the node is above its limit. Returns whether there is more to evict.
fn catch_up(core: &NodeCore) -> bool {
    let is_due = core.engine.memory.needs_background_eviction() && may_evict(core);
    let Some(policy) = policy(core.config()).filter(|_| is_due) else {
        core.eviction.timed_out_at_bytes.store(0, Relaxed);
        core.eviction.blocked_at_bytes.store(0, Relaxed);
        core.engine.memory.set_eviction_stuck(false);
        return false;
    };
    // If a command holds the evictor's lock for longer than a time slice, give up until the background task
    // next wakes.
    let Some(mut evictor) = core.eviction.evictor.try_lock_for(time_slice(core.config())) else {
        return false;
    };
    evict(core, &mut evictor, policy, core.engine.memory.eviction_threshold(), time_slice(core.config()))
        == Progress::More
}
