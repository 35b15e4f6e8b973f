//! Detects a stalled batcher: a primary whose log makes no progress must stop serving
//! (docs/internals/leases.md). This module does no I/O.
//!
//! It samples the batcher once per heartbeat, and computes since when there has been work without progress.
//! The batcher never waits for a lane, so a long command is not a stall.

use capstan_proto::env::BootInstant;

/// Detects a stalled batcher. It remembers the last batch sent while more work was pending, and when that
/// batch was first observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StallDetector {
    seen: Option<(u64, BootInstant)>,
}

impl StallDetector {
    /// Takes a sample. `work` is the newest batch sent, or `None` if the batcher has no more work. Returns
    /// the time since which no progress has been observed, or `None` if the batcher is idle.
    pub(crate) fn observe(&mut self, work: Option<u64>, now: BootInstant) -> Option<BootInstant> {
        self.seen = match (work, self.seen) {
            (None, _) => None,
            (Some(sent), Some((before, since))) if sent == before => Some((sent, since)),
            (Some(sent), Some(_) | None) => Some((sent, now)),
        };
        self.seen.map(|(_, since)| since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pending_work_without_progress_is_a_stall() {
        let mut stall = StallDetector::default();
        assert_eq!(stall.observe(None, BootInstant(1)), None);
        assert_eq!(stall.observe(Some(5), BootInstant(2)), Some(BootInstant(2)));
        assert_eq!(stall.observe(Some(6), BootInstant(3)), Some(BootInstant(3)), "busy, and moving");
        assert_eq!(stall.observe(Some(6), BootInstant(4)), Some(BootInstant(3)));
        assert_eq!(stall.observe(Some(6), BootInstant(9)), Some(BootInstant(3)));
        assert_eq!(stall.observe(None, BootInstant(10)), None);
        assert_eq!(stall.observe(Some(6), BootInstant(11)), Some(BootInstant(11)));
    }
}
