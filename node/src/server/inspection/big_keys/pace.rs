//! Divides a worker thread's time between a scan and the clients. It does no I/O.
//!
//! The scan works in turns, and takes up to a tenth of the time. On an idle thread a turn is so short that a
//! client hardly waits for it, and the scan sleeps now and then. On a busy thread a turn is a ninth of what
//! the other tasks took since the last one, so that the scan still advances.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// The scan leaves this many times its own running time to others.
const OTHERS_SHARE: u32 = 9;
const TURN_MIN: Duration = Duration::from_micros(10);
const TURN_MAX: Duration = Duration::from_micros(500);
/// The shortest sleep that the runtime's timer offers. It may last twice as long.
pub(super) const SLEEP: Duration = Duration::from_millis(1);

/// How the scan lets others run after a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    Yield,
    Sleep,
}

#[derive(Debug)]
pub(super) struct Pace {
    /// When the current turn or pause began.
    since: BootInstant,
    turn: Duration,
    /// The time that the scan still has to leave to others.
    owed: Duration,
}

impl Pace {
    pub(super) const fn new(now: BootInstant) -> Self {
        Self { since: now, turn: TURN_MIN, owed: Duration::ZERO }
    }

    /// Returns the pause to make, if the turn is over. Call [`Self::resume`] after it.
    pub(super) fn pause(&mut self, now: BootInstant) -> Option<Pause> {
        let worked = now.since(self.since);
        if worked < self.turn {
            return None;
        }
        // On a busy thread a yield pays for the turn, so only what earlier pauses have left calls for a sleep.
        let pause = if self.owed >= SLEEP { Pause::Sleep } else { Pause::Yield };
        // Cap the turn: a longer one has spent most of its time waiting for a lane or a CPU.
        self.owed += worked.min(2 * TURN_MAX) * OTHERS_SHARE;
        self.since = now;
        Some(pause)
    }

    /// Begins the next turn.
    pub(super) fn resume(&mut self, after: Pause, now: BootInstant) {
        let paused = now.since(std::mem::replace(&mut self.since, now));
        self.owed = self.owed.saturating_sub(paused);
        self.turn = match after {
            Pause::Yield => (paused / OTHERS_SHARE).clamp(TURN_MIN, TURN_MAX),
            Pause::Sleep => TURN_MIN,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_gets_up_to_about_a_tenth_of_an_idle_or_busy_thread() {
        for others_us in [0, 5, 100, 1200] {
            let (mut now, slices) = (BootInstant(0), 10_000);
            let mut pace = Pace::new(now);
            for _ in 0..slices {
                now.0 += 10_000;
                if let Some(pause) = pace.pause(now) {
                    now.0 += if pause == Pause::Sleep { 1_500_000 } else { others_us * 1000 };
                    pace.resume(pause, now);
                }
            }
            let percent = 100 * slices * 10_000 / now.0;
            assert!((6..=12).contains(&percent), "{percent}% beside tasks of {others_us} us");
        }
    }
}
