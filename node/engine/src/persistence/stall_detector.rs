//! Whether a primary's disk is outrun: writers have waited for it for `disk-patience`, and a replica has long synced what they
//! wait for. Pure.
//!
//! The intuition: time alone cannot tell a disk that hangs from a hiccup of a storage that all share, and a hand-over helps only
//! against the first. Nor does a replica's write to its page cache prove anything. So replicas are asked to sync, and must stay
//! ahead for a while: when a common hiccup ends, one of the disks is first.

use capstan_proto::env::Boot;
use capstan_proto::ids::NodeId;
use std::time::Duration;

/// A replica is ahead at so many looks in a row, and for a third of the patience.
const LOOKS: u32 = 3;

/// What the writers of a primary wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wait {
    /// The oldest batch that may not be acknowledged.
    pub(crate) batch: u64,
    /// When the call of the disk began that keeps it.
    pub(crate) since: Boot,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Open,
    /// Replicas are to sync now.
    Urge,
    OutrunBy(Vec<NodeId>),
}

/// What the last looks have seen.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    wait: Option<Wait>,
    /// Since when a replica is ahead, and at how many looks.
    ahead: Option<(Boot, u32)>,
}

impl StallDetector {
    /// `ahead`: the replicas that have synced the batch.
    pub(super) fn look(
        &mut self,
        wait: Option<Wait>,
        ahead: Vec<NodeId>,
        patience: Duration,
        now: Boot,
    ) -> Verdict {
        if std::mem::replace(&mut self.wait, wait) != wait || ahead.is_empty() {
            self.ahead = None;
        }
        let waited = wait.map(|wait| now.since(wait.since)).unwrap_or_default();
        if patience.is_zero() || waited < patience / 3 {
            return Verdict::Open;
        }
        if !ahead.is_empty() {
            let (since, looks) = self.ahead.get_or_insert((now, 0));
            *looks = looks.saturating_add(1);
            if waited >= patience && *looks >= LOOKS && now.since(*since) >= patience / 3 {
                return Verdict::OutrunBy(ahead);
            }
        }
        Verdict::Urge
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At which look, one in 100 ms, a disk is outrun whose calls each last for so many, if a replica is ahead from that one on.
    fn outrun_at(call: u64, ahead_from: u64, patience_ms: u64) -> Option<u64> {
        let (mut detector, at) = (StallDetector::default(), |look| Boot(look * 100_000_000));
        (0..40).find(|look| {
            let wait = Wait { batch: look / call, since: at(look - look % call) };
            let ahead = Vec::from_iter((look % call >= ahead_from).then_some(NodeId([2; 20])));
            matches!(
                detector.look(Some(wait), ahead, Duration::from_millis(patience_ms), at(*look)),
                Verdict::OutrunBy(_)
            )
        })
    }

    #[test]
    fn only_a_disk_that_hangs_alone_is_outrun() {
        assert_eq!(outrun_at(99, 3, 500), Some(5));
        assert_eq!(outrun_at(99, 99, 500), None, "all hang");
        assert_eq!(outrun_at(30, 28, 500), None, "all have hung, and the replica's is back first");
        assert_eq!(outrun_at(4, 0, 500), None, "it is slow");
        assert_eq!(outrun_at(99, 0, 0), None, "that is switched off");
    }
}
