//! Decides when a primary's replicas begin and cease to lag, and whether replies must wait for the record of
//! that (rule `record-lag-first`). It does no I/O.
//!
//! The replicas lag if a batch has waited too long for the fastest of them. Every change increments a
//! counter, which heartbeats report. The primary relies on the record only while it equals that counter, so
//! it stops relying on it before it reports the end of a lag.

use capstan_proto::env::BootInstant;
use capstan_proto::holding::LagCounter;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::topology::Topology;
use std::time::Duration;

/// The replicas lag if no socket has accepted a batch for this long. Its replies wait meanwhile.
pub(super) const UNSENT_MAX: Duration = Duration::from_millis(20);
/// The replicas lag if none has acknowledged a batch for this long. A socket's buffers can hold megabytes,
/// which a stall of the whole host would keep from the replica.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_millis(300);
/// A lag ends when the replicas have kept up for this long.
const RECOVERY_MIN: Duration = Duration::from_millis(500);
/// The recovery time doubles, up to this limit, for each lag that begins sooner than this after the previous
/// one has ended. That limits the commits under a load that the replicas barely keep up with.
const RECOVERY_MAX: Duration = Duration::from_secs(8);

/// What a failover would do with this node's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Candidates {
    /// No lag is reported: this node is no primary, has no running in-sync replica, is strict, or the feature
    /// level is below 8.
    #[default]
    None,
    /// Every in-sync replica was dropped as a witness, so a failover waits in any case.
    Dropped,
    /// A replica would be promoted at once.
    Ready,
}

/// What the cluster state says about a node's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LagParams {
    candidates: Candidates,
    recorded: LagCounter,
}

impl LagParams {
    /// Reads the parameters of `node` from `topology`.
    #[must_use]
    pub fn of(topology: &Topology, node: NodeId) -> Self {
        let shard = topology.led_by(node).filter(|_| topology.level >= Level::REPLICA_LAG);
        let Some((shard, primary)) = shard.zip(topology.nodes.get(&node)) else { return Self::default() };
        let replicas = shard.replicas.iter().filter_map(|id| topology.nodes.get(id));
        let mut in_sync = replicas.filter(|replica| replica.whole && !replica.dead).peekable();
        let candidates = if in_sync.peek().is_none() || topology.is_strict(shard) {
            Candidates::None
        } else if in_sync.all(|replica| shard.has_dropped(replica)) {
            Candidates::Dropped
        } else {
            Candidates::Ready
        };
        Self { candidates, recorded: primary.holding.lag_counter }
    }
}

/// The end of the log, and the newest batch that any replica was sent and has acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    pub(super) newest: u64,
    pub(super) written: u64,
    pub(super) acked: u64,
}

/// Times how long the replicas take to reach one batch after another.
#[derive(Debug, Clone, Copy, Default)]
struct BatchTimer {
    /// The newest batch that a replica has ever reached.
    reached: u64,
    /// The batch that is being timed, and since when.
    awaited: Option<(u64, BootInstant)>,
}

impl BatchTimer {
    /// Records the replicas' progress, and returns how long the timed batch has been waiting.
    fn update(&mut self, reached: u64, newest: u64, now: BootInstant) -> Duration {
        self.reached = self.reached.max(reached);
        let pending = self.awaited.filter(|(batch, _)| *batch > self.reached);
        self.awaited = pending.or((newest > self.reached).then_some((newest, now)));
        self.awaited.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }
}

/// The state behind a primary's lag counter.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    params: LagParams,
    counter: LagCounter,
    unsent: BatchTimer,
    unacknowledged: BatchTimer,
    /// The last review at which the replicas lagged.
    last_lagged: Option<BootInstant>,
    /// How long the replicas must keep up to end the current or latest lag.
    recovery: Duration,
}

impl Tracker {
    pub(super) const fn counter(&self) -> LagCounter {
        self.counter
    }

    /// Returns whether the cluster state, as last followed, records a lag.
    pub(super) const fn has_record_of_lag(&self) -> bool {
        self.params.recorded.is_lagging()
    }

    /// Returns whether the replies to a batch that no replica was sent must wait.
    pub(super) fn withholds(&self) -> bool {
        let is_recorded = self.counter.is_lagging() && self.params.recorded == self.counter;
        self.params.candidates == Candidates::Ready && !is_recorded
    }

    /// Returns whether replies wait for a batch that is not yet late enough to be reported.
    pub(super) fn is_timing_unsent(&self) -> bool {
        self.withholds() && !self.counter.is_lagging() && self.unsent.awaited.is_some()
    }

    /// Forgets the previous epoch. Batches up to `newest` need not reach a replica.
    pub(super) fn begin_epoch(&mut self, newest: u64) {
        let timer = BatchTimer { reached: newest, awaited: None };
        let counter = if self.counter.is_lagging() { self.counter.toggled() } else { self.counter };
        *self =
            Self { params: self.params, counter, unsent: timer, unacknowledged: timer, ..Self::default() };
    }

    pub(super) fn follow(&mut self, params: LagParams) {
        // A cluster state that was restored from a backup can have the counter of an earlier incarnation.
        (self.params, self.counter) = (params, self.counter.max(params.recorded));
    }

    /// Begins or ends a lag if that is due. Returns whether the counter has changed.
    pub(super) fn review(&mut self, progress: Progress, now: BootInstant) -> bool {
        let Progress { newest, written, acked } = progress;
        let unsent_for = self.unsent.update(written, newest, now);
        let unacknowledged_for = self.unacknowledged.update(acked, newest, now);
        let lags = self.params.candidates != Candidates::None
            && (unsent_for >= UNSENT_MAX || unacknowledged_for >= UNACKNOWLEDGED_MAX);
        let kept_up_for = self.last_lagged.map_or(Duration::MAX, |at| now.since(at));
        let changes = if self.counter.is_lagging() { !lags && kept_up_for >= self.recovery } else { lags };
        if changes && lags {
            let is_relapse = kept_up_for < self.recovery + RECOVERY_MAX;
            self.recovery = if is_relapse { RECOVERY_MAX.min(2 * self.recovery) } else { RECOVERY_MIN };
        }
        if changes {
            self.counter = self.counter.toggled();
        }
        self.last_lagged = lags.then_some(now).or(self.last_lagged);
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(recorded: u64) -> LagParams {
        LagParams { candidates: Candidates::Ready, recorded: LagCounter(recorded) }
    }

    fn primary() -> Tracker {
        let mut tracker = Tracker::default();
        tracker.follow(ready(0));
        tracker.begin_epoch(10);
        tracker
    }

    /// Reviews at time `ms`, and returns the counter.
    fn review(tracker: &mut Tracker, ms: u64, [newest, written, acked]: [u64; 3]) -> u64 {
        tracker.review(Progress { newest, written, acked }, BootInstant(ms * 1_000_000));
        tracker.counter().0
    }

    #[test]
    fn unsent_batch_is_withheld_until_its_lag_is_recorded() {
        let mut tracker = primary();
        assert_eq!(review(&mut tracker, 1000, [11, 10, 10]), 0);
        assert!(tracker.is_timing_unsent());
        assert_eq!(review(&mut tracker, 1020, [12, 10, 10]), 1);
        assert!(tracker.withholds());
        tracker.follow(ready(1));
        assert!(!tracker.withholds());
    }

    #[test]
    fn record_of_an_earlier_lag_releases_nothing() {
        let mut tracker = primary();
        review(&mut tracker, 1000, [11, 10, 10]);
        review(&mut tracker, 1020, [11, 10, 10]);
        tracker.follow(ready(1));
        assert_eq!(review(&mut tracker, 1519, [11, 11, 11]), 1);
        assert_eq!(review(&mut tracker, 1520, [11, 11, 11]), 2);
        assert!(tracker.withholds(), "the end of the lag may be committed at any time");
        review(&mut tracker, 1600, [12, 11, 11]);
        assert_eq!(review(&mut tracker, 1620, [12, 11, 11]), 3);
        assert!(tracker.withholds());
    }

    #[test]
    fn replicas_that_are_always_a_few_batches_behind_do_not_lag() {
        let mut tracker = primary();
        for step in 1..100 {
            assert_eq!(review(&mut tracker, step * 50, [step * 100, step * 100 - 1, step * 100 - 5]), 0);
        }
    }

    #[test]
    fn batch_in_a_socket_lags_when_it_stays_unacknowledged() {
        let mut tracker = primary();
        assert_eq!([1000, 1299, 1300].map(|ms| review(&mut tracker, ms, [11, 11, 10])), [0, 0, 1]);
    }

    #[test]
    fn disconnected_replica_does_not_lag_without_writes() {
        let mut tracker = primary();
        review(&mut tracker, 0, [11, 11, 11]);
        assert_eq!([1000, 60_000].map(|ms| review(&mut tracker, ms, [11, 11, 0])), [0, 0]);
    }

    #[test]
    fn repeated_lags_cause_few_changes() {
        let mut tracker = primary();
        // Every second, a batch waits 20 ms for a socket.
        for second in 1..=60 {
            let batch = 10 + second;
            for ms in (0..1000).step_by(20) {
                let reached = if ms <= 20 { batch - 1 } else { batch };
                review(&mut tracker, second * 1000 + ms, [batch, reached, reached]);
            }
        }
        assert_eq!(tracker.counter(), LagCounter(3));
    }

    #[test]
    fn nothing_is_withheld_for_replicas_that_cannot_take_over_at_once() {
        for (candidates, counter) in [(Candidates::None, 0), (Candidates::Dropped, 1)] {
            let mut tracker = primary();
            tracker.follow(LagParams { candidates, recorded: LagCounter(0) });
            review(&mut tracker, 1000, [11, 10, 10]);
            assert_eq!(review(&mut tracker, 2000, [11, 10, 10]), counter);
            assert!(!tracker.withholds());
        }
    }

    #[test]
    fn restored_record_of_a_lag_is_ended() {
        let mut tracker = primary();
        tracker.follow(ready(7));
        assert_eq!(review(&mut tracker, 1000, [10, 10, 10]), 8);
    }
}
