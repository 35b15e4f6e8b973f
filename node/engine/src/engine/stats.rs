//! Counters of the node and of each command, cheap enough for the hot path.
//!
//! Consecutive calls of the same command in a pipeline are counted in one update. Only one group of commands
//! in [`SAMPLE_EVERY`] is timed, and its time is divided among its commands, because reading the clock twice
//! would cost more than a typical command does.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// For the command statistics, one in this many groups of commands is timed. A group is commands that are
/// executed together.
pub const SAMPLE_EVERY: u32 = 16;

/// The counters of one command.
#[derive(Debug, Default)]
pub struct CommandStats {
    writes: bool,
    /// The number of calls, including those inside EXEC.
    pub calls: AtomicU64,
    /// Total run time in nanoseconds, estimated from samples.
    pub nanos: AtomicU64,
    /// Calls that were refused without running, because of arity, authentication, OOM or a redirect.
    pub rejected: AtomicU64,
    /// Calls that ran and returned an error.
    pub failed: AtomicU64,
}

/// The node's command and connection counters.
#[derive(Debug)]
pub struct Stats {
    commands: Box<[CommandStats]>,
    /// Commands processed. Includes queued and rejected commands, but not those that EXEC ran.
    pub processed: AtomicU64,
    /// Connections accepted.
    pub connections: AtomicU64,
    /// Connections refused (maxclients).
    pub connections_rejected: AtomicU64,
    /// Bytes read from clients.
    pub bytes_in: AtomicU64,
    /// Bytes written to clients.
    pub bytes_out: AtomicU64,
    /// Error replies.
    pub errors: AtomicU64,
}

thread_local! {
    /// Counts groups of commands to choose the timed ones. A shared counter would bounce between the CPU caches.
    static BATCHES: Cell<u32> = const { Cell::new(0) };
}

impl Stats {
    /// Creates zeroed counters. `writes` yields, for each command in id order, whether it is a write.
    #[must_use]
    pub fn new(writes: impl IntoIterator<Item = bool>) -> Self {
        let commands =
            writes.into_iter().map(|writes| CommandStats { writes, ..Default::default() }).collect();
        Self {
            commands,
            processed: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            connections_rejected: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            errors: AtomicU64::new(0),
        }
    }

    /// The counters of a command, by its id.
    #[must_use]
    pub fn command(&self, id: usize) -> &CommandStats {
        &self.commands[id]
    }

    /// Returns the total number of command calls.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.commands.iter().map(|command| command.calls.load(Ordering::Relaxed)).sum()
    }

    /// Returns the total number of calls of write commands.
    pub(crate) fn write_calls(&self) -> u64 {
        self.commands.iter().filter(|it| it.writes).map(|it| it.calls.load(Ordering::Relaxed)).sum()
    }

    /// Returns whether to time the next group of commands on this thread, which is so once in
    /// [`SAMPLE_EVERY`] calls.
    #[inline]
    #[must_use]
    pub fn samples_now(&self) -> bool {
        BATCHES.with(|batches| {
            let n = batches.get().wrapping_add(1);
            batches.set(n);
            n.is_multiple_of(SAMPLE_EVERY)
        })
    }

    /// Resets the counters for CONFIG RESETSTAT.
    pub fn reset(&self) {
        for command in &self.commands {
            for counter in [&command.calls, &command.nanos, &command.rejected, &command.failed] {
                counter.store(0, Ordering::Relaxed);
            }
        }
        for counter in [
            &self.processed,
            &self.connections,
            &self.connections_rejected,
            &self.bytes_in,
            &self.bytes_out,
            &self.errors,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
    }
}
