//! Detects a primary whose disk has stalled: writing clients have waited for the disk for `disk-patience`,
//! while a replica fsynced the same batch a while ago. It does no I/O.
//!
//! Elapsed time alone cannot distinguish a hung disk from a brief stall of storage that all nodes share, and
//! a failover helps only with the former. A replica's write to its page cache proves nothing either, so
//! replicas are asked to fsync. A replica must also stay ahead for a while, because after a shared stall one
//! disk is always the first to recover.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use std::time::Duration;

/// The primary's disk counts as stalled only if a replica has fsynced the awaited batch in this many
/// consecutive checks, which must also span a third of `disk-patience`.
const AHEAD_CHECKS_MIN: u32 = 3;

/// The disk operation for which a primary's writers are waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wait {
    /// The oldest batch that cannot be acknowledged yet.
    pub(crate) batch: u64,
    /// When the operation that blocks `batch` began.
    pub(crate) since: BootInstant,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum StallVerdict {
    NoAction,
    /// Ask the replicas to fsync now.
    RequestSync,
    OutrunBy(Vec<NodeId>),
}

/// The observations of the previous checks.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    wait: Option<Wait>,
    /// Since when, and in how many consecutive checks, a replica has had the batch on disk that the primary
    /// is still waiting for.
    ahead: Option<(BootInstant, u32)>,
}

impl StallDetector {
    /// Records one check of the primary's disk and returns what to do. `ahead` lists the replicas that have
    /// already fsynced the batch in `wait`.
    pub(super) fn check(
        &mut self,
        wait: Option<Wait>,
        ahead: Vec<NodeId>,
        patience: Duration,
        now: BootInstant,
    ) -> StallVerdict {
        if std::mem::replace(&mut self.wait, wait) != wait || ahead.is_empty() {
            self.ahead = None;
        }
        let waited = wait.map(|wait| now.since(wait.since)).unwrap_or_default();
        if patience.is_zero() || waited < patience / 3 {
            return StallVerdict::NoAction;
        }
        if !ahead.is_empty() {
            let (since, looks) = self.ahead.get_or_insert((now, 0));
            *looks = looks.saturating_add(1);
            if waited >= patience && *looks >= AHEAD_CHECKS_MIN && now.since(*since) >= patience / 3 {
                return StallVerdict::OutrunBy(ahead);
            }
        }
        StallVerdict::RequestSync
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the check (one per 100 ms) at which the disk is reported as outrun. Each disk operation lasts
    /// `call` checks, and a replica is ahead from check `ahead_from` on.
    fn outrun_at(call: u64, ahead_from: u64, patience_ms: u64) -> Option<u64> {
        let (mut detector, at) = (StallDetector::default(), |look| BootInstant(look * 100_000_000));
        (0..40).find(|look| {
            let wait = Wait { batch: look / call, since: at(look - look % call) };
            let ahead = Vec::from_iter((look % call >= ahead_from).then_some(NodeId([2; 20])));
            matches!(
                detector.check(Some(wait), ahead, Duration::from_millis(patience_ms), at(*look)),
                StallVerdict::OutrunBy(_)
            )
        })
    }

    #[test]
    fn stall_is_reported_only_if_a_replicas_disk_keeps_working() {
        assert_eq!(outrun_at(99, 3, 500), Some(5));
        assert_eq!(outrun_at(99, 99, 500), None, "all hang");
        assert_eq!(outrun_at(30, 28, 500), None, "all have hung, and the replica's is back first");
        assert_eq!(outrun_at(4, 0, 500), None, "it is slow");
        assert_eq!(outrun_at(99, 0, 0), None, "that is switched off");
    }
}
