//! The state of CLIENT PAUSE: which commands wait, and until when.
//!
//! The deadline and the mode share one word, so a command checks for a pause with one relaxed load. Commands
//! check while they hold their lanes, and CLIENT PAUSE takes every lane once before it replies: no paused
//! command runs after that reply.

use capstan_proto::env::{BootInstant, Clock};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// The bit of `Pause::word` that is set for [`Mode::All`]. The other bits are the deadline.
const ALL: u64 = 1;
/// A paused client retries at least this often, because a less strict pause may have replaced the one that
/// stopped it.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Which commands CLIENT PAUSE stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Commands that may change data or publish a message.
    Write,
    /// All commands.
    All,
}

/// The node's CLIENT PAUSE state.
#[derive(Debug, Default)]
pub struct Pause {
    word: AtomicU64,
    lifted: Notify,
    waiting: AtomicU64,
}

/// A guard that counts a client as waiting for the end of CLIENT PAUSE, until the guard is dropped.
struct Waiting<'a>(&'a AtomicU64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Pause {
    /// Returns whether a pause of either mode is in force. During a pause, keys neither expire nor are
    /// evicted.
    #[inline]
    #[must_use]
    pub fn is_on(&self, now: BootInstant) -> bool {
        self.word.load(Relaxed) > (now.0 | ALL)
    }

    /// Returns the mode and the remaining time of the current pause, if there is one.
    #[must_use]
    pub fn current(&self, now: BootInstant) -> Option<(Mode, Duration)> {
        let word = self.word.load(Relaxed);
        let mode = if word & ALL == 0 { Mode::Write } else { Mode::All };
        (word > (now.0 | ALL)).then(|| (mode, BootInstant(word & !ALL).since(now)))
    }

    /// Starts a pause. If one is in force, the later deadline and the stricter mode apply.
    pub fn begin(&self, mode: Mode, milliseconds: u64, now: BootInstant) {
        let until = now.0.saturating_add(milliseconds.saturating_mul(1_000_000)) & !ALL;
        let all = u64::from(mode == Mode::All);
        let merged = |old: u64| match old > (now.0 | ALL) {
            true => Some(until.max(old & !ALL) | all | (old & ALL)),
            false => Some(until | all),
        };
        // This cannot fail, because the closure always returns `Some`.
        let _ = self.word.try_update(Relaxed, Relaxed, merged);
    }

    /// Ends the pause and wakes the clients that wait.
    pub fn lift(&self) {
        self.word.store(0, Relaxed);
        self.lifted.notify_waiters();
    }

    /// Returns the number of clients that are waiting for the pause to end.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.waiting.load(Relaxed)
    }

    /// Waits until a paused command should be retried: at the end of the pause, or earlier. Cancel safe.
    pub async fn wait(&self, clock: &dyn Clock) {
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        // Register for the notification before checking the pause, so that a call of `lift` in between is not
        // missed.
        let lifted = self.lifted.notified();
        if let Some((_, left)) = self.current(clock.boot()) {
            // The caller retries its command whether the pause was lifted or the time ran out.
            let _ = tokio::time::timeout(left.min(SLEEP_MAX), lifted).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(milliseconds: u64) -> BootInstant {
        BootInstant(milliseconds * 1_000_000)
    }

    #[test]
    fn overlapping_pauses_take_the_later_deadline_and_the_stricter_mode() {
        let pause = Pause::default();
        pause.begin(Mode::Write, 100, at(1));
        pause.begin(Mode::All, 10, at(2));
        pause.begin(Mode::Write, 10, at(3));
        assert_eq!(pause.current(at(51)), Some((Mode::All, Duration::from_millis(50))));
        assert!(pause.is_on(at(100)) && !pause.is_on(at(101)));
        pause.begin(Mode::Write, 10, at(101));
        assert_eq!(pause.current(at(101)), Some((Mode::Write, Duration::from_millis(10))));
    }

    #[test]
    fn zero_timeout_pauses_nothing_and_the_maximum_lasts_until_unpause() {
        let pause = Pause::default();
        pause.begin(Mode::All, 0, at(1));
        assert!(!pause.is_on(at(1)));
        pause.begin(Mode::Write, u64::MAX, at(1));
        assert!(pause.is_on(at(1 << 40)));
        pause.lift();
        assert_eq!(pause.current(at(2)), None);
    }
}
