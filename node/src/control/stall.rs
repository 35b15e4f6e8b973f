//! Detects a stalled batcher: a primary whose log makes no progress must stop serving
//! (docs/internals/leases.md). Pure.
//!
//! It samples the batcher once per heartbeat, and computes since when there has been work without progress.
//! The batcher never waits for a lane, so a long command is not a stall.

use capstan_proto::env::Boot;

/// Remembers the last batch sent while more work was pending, and when that batch was first observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Stall {
    seen: Option<(u64, Boot)>,
}

impl Stall {
    /// Takes a sample. `work` is the newest batch sent, or `None` if the batcher has no more work. Returns
    /// the time since which no progress has been observed, or `None` if the batcher is idle.
    pub(crate) fn look(&mut self, work: Option<u64>, now: Boot) -> Option<Boot> {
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
    fn only_work_that_does_not_move_from_look_to_look_is_a_stall() {
        let mut stall = Stall::default();
        assert_eq!(stall.look(None, Boot(1)), None);
        assert_eq!(stall.look(Some(5), Boot(2)), Some(Boot(2)));
        assert_eq!(stall.look(Some(6), Boot(3)), Some(Boot(3)), "busy, and moving");
        assert_eq!(stall.look(Some(6), Boot(4)), Some(Boot(3)));
        assert_eq!(stall.look(Some(6), Boot(9)), Some(Boot(3)));
        assert_eq!(stall.look(None, Boot(10)), None);
        assert_eq!(stall.look(Some(6), Boot(11)), Some(Boot(11)));
    }
}
