//! Rate-limits identical log lines. The first few in a window are written, and the rest are counted and
//! summarized in one line.

use capstan_proto::env::{BootInstant, Clock};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Number of identical lines that are written per [`WINDOW`].
const BURST: u64 = 5;
const WINDOW: Duration = Duration::from_secs(30);
/// Maximum number of distinct lines tracked at once. Further lines are not rate-limited.
const TRACKED_LINES_MAX: usize = 1024;

/// A tracing layer that suppresses repeated lines.
#[derive(Clone)]
pub(super) struct Repeats {
    clock: Arc<dyn Clock>,
    counts: Arc<Mutex<Counts>>,
}

/// The count of each line in its current window, keyed by the line's hash.
#[derive(Default)]
struct Counts(HashMap<u64, Count>);

struct Count {
    since: BootInstant,
    seen: u64,
    level: Level,
    message: String,
}

impl Counts {
    /// Counts a line, and returns whether it should be written.
    fn admit(&mut self, hash: u64, level: Level, message: String, now: BootInstant) -> bool {
        if self.0.len() >= TRACKED_LINES_MAX && !self.0.contains_key(&hash) {
            return true;
        }
        let count = self.0.entry(hash).or_insert(Count { since: now, seen: 0, level, message });
        count.seen += 1;
        count.seen <= BURST
    }

    /// Forgets the lines whose rate-limit window has ended, and returns the counts of those that had repeats
    /// suppressed.
    fn close(&mut self, now: BootInstant) -> Vec<Count> {
        let over = self.0.extract_if(|_, count| now.since(count.since) >= WINDOW);
        over.map(|(_, count)| count).filter(|count| count.seen > BURST).collect()
    }
}

impl Repeats {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, counts: Arc::default() }
    }

    /// Logs how many repeats were suppressed, for each line whose rate-limit window has ended.
    pub(super) fn report(&self) {
        let closed = self.counts.lock().close(self.clock.boot());
        for Count { seen, level, message, .. } in closed {
            let summary = format!("suppressed {} repeats of: {message}", seen - BURST);
            match level {
                Level::INFO => tracing::info!("{summary}"),
                _ => tracing::warn!("{summary}"),
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let level = *event.metadata().level();
        // Debug output is enabled deliberately, so it is never suppressed.
        if level > Level::INFO {
            return true;
        }
        let (mut hasher, mut message) = (DefaultHasher::new(), String::new());
        event.metadata().callsite().hash(&mut hasher);
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // This visitor receives every value as `Debug`.
            let text = format!("{value:?}");
            text.hash(&mut hasher);
            if field.name() == "message" {
                message = text;
            }
        });
        self.counts.lock().admit(hasher.finish(), level, message, self.clock.boot())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_counted_per_line_and_written_again_in_the_next_window() {
        let mut counts = Counts::default();
        let mut written = |hash, times| {
            (0..times).filter(|_| counts.admit(hash, Level::WARN, "full".into(), BootInstant(0))).count()
        };
        assert_eq!((written(1, 200), written(2, 3)), (5, 3));
        assert!(counts.close(BootInstant(1)).is_empty());
        let later = BootInstant(0).after(WINDOW);
        assert_eq!(Vec::from_iter(counts.close(later).iter().map(|count| count.seen)), [200]);
        assert!(counts.admit(1, Level::WARN, "full".into(), later));
    }
}
