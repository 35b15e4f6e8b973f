//! Active expiry: decides when to remove expired keys and hash fields that no command has accessed.
//! `node/store/src/expiry/mod.rs` performs the removal.
//!
//! * A write removes expired data from its lanes in proportion to the deadlines that it sets:
//!   [`after_write`].
//! * A node at `maxmemory` removes expired data before it evicts a key or refuses a write: [`make_room`].
//! * A background sweep removes the rest, ten times a second, using up to a quarter of one worker's time:
//!   [`run`].
//!
//! Removals are logged as ordinary effects, and happen only in slots for which this node is the primary (rule
//! `primary-expires-keys`).

use crate::core::NodeCore;
use crate::eviction;
use capstan_node_engine::engine::flush;
use capstan_node_store::Data;
use capstan_node_store::expiry::Reclaimed;
use capstan_proto::env::BootInstant;
use std::sync::Arc;
use std::time::Duration;

/// The interval between sweeps over all lanes.
const ROUND: Duration = Duration::from_millis(100);
/// The expiry sweep leaves this many times its own running time to the other tasks of its worker thread.
const OTHERS_SHARE: u32 = 3;
/// Maximum time that the sweep runs without yielding, however long the other tasks have run.
const SLICE_MAX: Duration = Duration::from_millis(1);
/// How much the background sweep removes each time it locks a lane, in the steps that `Lane::remove_expired`
/// counts.
const STEPS_PER_LOCK: usize = 128;
/// Maximum time that a write spends on removing expired data before it evicts keys.
const BEFORE_EVICTION: Duration = Duration::from_millis(1);
/// Maximum time that a write spends on removing expired data before it is refused. If expired data remains
/// after that, the write is allowed.
const BEFORE_REFUSAL: Duration = Duration::from_millis(20);
/// While expired data cannot be removed because its lanes are busy, writes are allowed until memory exceeds
/// the limit by `limit / BUSY_EXCESS_DIVISOR`.
const BUSY_EXCESS_DIVISOR: usize = 32;

/// Returns whether the node may delete expired data now. A primary whose lease has expired must not change
/// anything (rule `check-under-lane-lock`).
fn may_expire(core: &NodeCore) -> bool {
    let clock = core.engine.env.clock.as_ref();
    !core.disk.is_loading()
        && core.engine.serving.covers(core.engine.serving.now(clock))
        && !core.pause.is_on(clock.boot())
}

/// Removes expired data after a write, while the command still holds its lanes. The more expiry times it has
/// set, the more is removed, so that removal keeps up with writers.
#[inline]
pub(crate) fn after_write(core: &NodeCore, data: &mut Data<'_>) {
    data.pay_expiry_debt(|| may_expire(core));
}

/// Frees memory if needed, first by removing expired data and then by evicting. Returns whether a command
/// that may allocate can run. The caller should hold no lane.
#[inline]
pub(crate) fn make_room(core: &NodeCore) -> bool {
    core.engine.memory.limit().is_none() || make_room_within_limit(core)
}

#[inline(never)]
fn make_room_within_limit(core: &NodeCore) -> bool {
    if core.engine.is_following() {
        // No key may be removed. A write waits or gets READONLY, which is a more useful error than OOM.
        return true;
    }
    let limit = core.engine.memory.eviction_threshold();
    if core.engine.memory.counted() > limit {
        reclaim(core, limit, BEFORE_EVICTION);
    }
    eviction::make_room(core)
        || match reclaim(core, limit, BEFORE_REFUSAL) {
            Reclaimed::Enough | Reclaimed::More => true,
            Reclaimed::Busy => {
                core.engine.memory.counted().saturating_sub(limit) <= limit / BUSY_EXCESS_DIVISOR
            }
            Reclaimed::All => false,
        }
}

/// Removes expired data until the data fits in `limit` bytes, or until `time_max` has passed.
fn reclaim(core: &NodeCore, limit: usize, time_max: Duration) -> Reclaimed {
    let (clock, mut began) = (&core.engine.env.clock, None);
    loop {
        let reclaimed = core.lanes().reclaim_expired(clock.wall(), limit, || may_expire(core));
        if reclaimed != Reclaimed::More {
            return reclaimed;
        }
        let now = clock.boot();
        if now.since(*began.get_or_insert(now)) >= time_max {
            return reclaimed;
        }
    }
}

/// Runs the background sweep until the future is dropped.
pub(crate) async fn run(core: Arc<NodeCore>) {
    let clock = &core.engine.env.clock;
    loop {
        let mut pace = Pace::new(clock.boot());
        let mut lanes: Vec<usize> = (0..core.lanes().count()).collect();
        while !lanes.is_empty() && pace.has_time() {
            for number in std::mem::take(&mut lanes) {
                if sweep_lane(&core, number) {
                    lanes.push(number);
                }
                if pace.record_work(clock.boot()) {
                    // A worker thread normally sends its buffered replies when it goes idle, which it does
                    // not during the sweep. So yield, and send them here.
                    tokio::task::yield_now().await;
                    flush::flush_gathered();
                    pace.resume(clock.boot());
                }
            }
        }
        tokio::time::sleep(pace.rest(clock.boot())).await;
    }
}

/// Removes some expired data from a lane, locking it once, and returns whether more remains. Skips a lane
/// that a long command holds.
fn sweep_lane(core: &NodeCore, number: usize) -> bool {
    let now = core.engine.wall_time();
    // Lock the lane even if nothing has expired, because locking updates which of its slots this node may
    // serve, for example after a promotion.
    let lane = match core.lanes().may_have_expired(number, now) {
        true => core.lanes().enter(number).ok(),
        false => core.lanes().try_lock(number),
    };
    let Some(mut lane) = lane else { return false };
    let may_write = may_expire(core) && !lane.is_stale();
    lane.remove_expired(now, if may_write { STEPS_PER_LOCK } else { 0 });
    may_write && lane.may_have_expired(now)
}

/// Divides the time of one expiry sweep over all lanes between the sweep and the other tasks of its worker
/// thread.
#[derive(Debug)]
struct Pace {
    round_began: BootInstant,
    /// When the sweep last recorded its work or resumed.
    last: BootInstant,
    /// The sweep's own time in this round.
    worked: Duration,
    /// How much longer the sweep may run before it yields.
    slice: Duration,
}

impl Pace {
    const fn new(now: BootInstant) -> Self {
        Self { round_began: now, last: now, worked: Duration::ZERO, slice: Duration::ZERO }
    }

    fn has_time(&self) -> bool {
        self.worked * (OTHERS_SHARE + 1) < ROUND
    }

    /// Counts the time up to `now` as the sweep's, and returns whether it must yield.
    fn record_work(&mut self, now: BootInstant) -> bool {
        let time = now.since(std::mem::replace(&mut self.last, now));
        self.worked += time;
        self.slice = self.slice.saturating_sub(time);
        self.slice.is_zero()
    }

    /// Counts the time up to `now` as that of other tasks, which earns the sweep its next slice.
    fn resume(&mut self, now: BootInstant) {
        self.slice = (now.since(std::mem::replace(&mut self.last, now)) / OTHERS_SHARE).min(SLICE_MAX);
    }

    /// Returns how long to sleep before the next round.
    fn rest(&self, now: BootInstant) -> Duration {
        ROUND.max(self.worked * (OTHERS_SHARE + 1)).saturating_sub(now.since(self.round_began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a round in which each lock is held for 50 us and other tasks take `others_us` at each yield.
    /// Returns the sweep's share of the time, in percent.
    fn share_of_a_round(others_us: u64) -> u128 {
        let mut now = BootInstant(0);
        let mut pace = Pace::new(now);
        while pace.has_time() {
            now.0 += 50_000;
            if pace.record_work(now) {
                now.0 += others_us * 1000;
                pace.resume(now);
            }
        }
        100 * pace.worked.as_nanos() / (now.since(BootInstant(0)) + pace.rest(now)).as_nanos()
    }

    #[test]
    fn a_sweep_with_a_backlog_gets_a_quarter_of_an_idle_or_busy_worker() {
        for others_us in [0, 30, 600, 3000] {
            let share = share_of_a_round(others_us);
            assert!((24..=25).contains(&share), "{share}% beside tasks of {others_us} us");
        }
    }
}
