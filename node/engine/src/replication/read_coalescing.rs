//! Decides when a replica lets its socket fill up instead of waking for every batch. It does no I/O.
//!
//! This works like interrupt moderation in a network card. If clients send one command at a time, batches are
//! tiny, and a wake-up per batch costs more than applying it. After a series of small reads in quick
//! succession, the replica sleeps for a millisecond between reads. The data waits in the replica's own
//! socket, so it survives the primary's failure, and the replica reads it before it is promoted.
//!
//! Clients that wait for acknowledgements must not be delayed, so the replica does not sleep for a second
//! after an acknowledgement was requested. In return, reads from a replica can be one or two milliseconds
//! staler.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// A socket read of at most this many bytes counts as small: waking up for it costs more than applying it.
const SMALL_READ_BYTES: usize = 2048;
/// Socket reads count as quick if they are at most this far apart, so that one sleep would combine several of
/// them.
const QUICK_READ_GAP: Duration = READ_DELAY;
/// After this many consecutive quick, small socket reads, the replica starts to sleep between reads.
const READS_BEFORE_PAUSE: u32 = 16;
/// After the primary requests an acknowledgement, the replica does not sleep between reads for this long.
const NO_PAUSE_AFTER_REQUEST: Duration = Duration::from_secs(1);
/// How long the replica sleeps between socket reads, to let several small batches accumulate.
pub(super) const READ_DELAY: Duration = Duration::from_millis(1);
/// A replica that sleeps between socket reads stops doing so if two reads are further apart than this.
const PAUSED_READ_GAP: Duration = Duration::from_millis(5);

/// Tracks a replica's recent socket reads, to decide whether it should sleep between them.
#[derive(Debug, Default)]
pub(super) struct Moderation {
    in_a_row: u32,
    last: Option<BootInstant>,
    asked: Option<BootInstant>,
}

impl Moderation {
    /// Records a socket read of `bytes`, and returns whether to sleep before the next one. `asked` is whether
    /// an acknowledgement was requested.
    pub(super) fn sleeps_after(&mut self, now: BootInstant, bytes: usize, asked: bool) -> bool {
        if asked {
            self.asked = Some(now);
        }
        let paused = self.in_a_row >= READS_BEFORE_PAUSE;
        let since = self.last.replace(now).map(|last| now.since(last));
        // A read after a sleep is later, and includes everything that arrived meanwhile, so the limits are
        // wider.
        let (quick, small) = if paused {
            (PAUSED_READ_GAP, 16 * SMALL_READ_BYTES)
        } else {
            (QUICK_READ_GAP, SMALL_READ_BYTES)
        };
        let goes_on = bytes <= small && since.is_some_and(|since| since <= quick);
        let attentive = self.asked.is_some_and(|asked| now.since(asked) < NO_PAUSE_AFTER_REQUEST);
        self.in_a_row = if goes_on && !attentive { (self.in_a_row + 1).min(READS_BEFORE_PAUSE) } else { 0 };
        self.in_a_row == READS_BEFORE_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: u64 = 1_000;

    /// Simulates `count` reads of `bytes`, `apart` microseconds apart. Returns whether each is followed by a
    /// pause.
    fn reads(moderation: &mut Moderation, at: &mut u64, count: u32, bytes: usize, apart: u64) -> Vec<bool> {
        let read = |_| {
            *at += apart * US;
            moderation.sleeps_after(BootInstant(*at), bytes, false)
        };
        (0..count).map(read).collect()
    }

    #[test]
    fn quick_small_reads_pause_after_a_while_and_go_on_pausing() {
        let (mut moderation, mut at) = (Moderation::default(), 0);
        assert_eq!(reads(&mut moderation, &mut at, 17, 100, 50).iter().filter(|pauses| **pauses).count(), 1);
        // Reads after a pause are larger and further apart.
        assert!(reads(&mut moderation, &mut at, 100, 4000, 1500).iter().all(|pauses| *pauses));
        assert_eq!(reads(&mut moderation, &mut at, 1, 100, 6000), [false], "the primary has less to do");
    }

    #[test]
    fn rare_or_large_reads_never_pause() {
        let (mut moderation, mut at) = (Moderation::default(), 0);
        assert!(!reads(&mut moderation, &mut at, 100, 100, 1100).contains(&true));
        assert!(!reads(&mut moderation, &mut at, 100, 5000, 50).contains(&true));
    }

    #[test]
    fn ack_request_disables_pauses_for_a_second() {
        let (mut moderation, mut at) = (Moderation::default(), 0);
        assert!(reads(&mut moderation, &mut at, 40, 100, 50).contains(&true));
        assert!(!moderation.sleeps_after(BootInstant(at + US), 100, true));
        assert!(!reads(&mut moderation, &mut at, 15_000, 100, 60).contains(&true));
        assert!(reads(&mut moderation, &mut at, 2_500, 100, 60).contains(&true));
    }
}
