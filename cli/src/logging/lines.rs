//! The queue between a server's logging threads and the thread that writes the log.
//!
//! Logging never waits for the reader and never fails the process. If the disk is full, or the reader stalls
//! or goes away, lines are dropped. The number of dropped lines is logged once writing works again.

use parking_lot::{Condvar, Mutex};
use std::io::{self, Write};
use std::time::Duration;

/// Maximum bytes of queued lines. Further lines are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// How long an exiting process waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the log's writer thread wakes while idle, to run its periodic callback.
const TICK: Duration = Duration::from_secs(5);

/// A bounded queue of log lines.
#[derive(Debug, Default)]
pub(crate) struct LineQueue {
    state: Mutex<State>,
    more: Condvar,
    written: Condvar,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Vec<u8>>,
    bytes: usize,
    /// Whether the writer thread is writing lines that it has taken from the queue.
    writing: bool,
    /// Total number of lines that were dropped or could not be written.
    lost: u64,
    /// The value of `lost` that was last logged.
    lost_reported: u64,
}

impl LineQueue {
    /// Writes queued lines to `out` in order, forever. Each line is a separate write, because several
    /// processes may share the output. `tick` is called at least every [`TICK`], and may log. `reopen` is
    /// called as often and before each group of lines, and may return another output.
    pub(crate) fn write_to<W: Write>(&self, mut out: W, tick: impl Fn(), reopen: impl Fn() -> Option<W>) {
        let mut is_writable = true;
        loop {
            tick();
            let (lines, lost) = self.next(is_writable);
            if let Some(lost) = lost {
                // The warning is queued after the lines just taken, which are older than the lines that were
                // dropped.
                tracing::warn!(lost, "the log could not be written for a while: lines are missing here");
            }
            out = reopen().unwrap_or(out);
            for line in lines {
                is_writable = out.write_all(&line).is_ok();
                self.state.lock().lost += u64::from(!is_writable);
            }
        }
    }

    /// Waits up to `TICK` for queued lines, and takes them. Also returns the total number of lost lines if it
    /// has grown since it was last reported, and `is_writable` says that the last write succeeded.
    fn next(&self, is_writable: bool) -> (Vec<Vec<u8>>, Option<u64>) {
        let mut state = self.state.lock();
        state.writing = false;
        if state.waiting.is_empty() {
            self.written.notify_all();
        }
        let is_idle = |state: &mut State| {
            state.waiting.is_empty() && !(is_writable && state.lost > state.lost_reported)
        };
        self.more.wait_while_for(&mut state, is_idle, TICK);
        (state.writing, state.bytes) = (true, 0);
        let news = is_writable && state.lost > state.lost_reported;
        if news {
            state.lost_reported = state.lost;
        }
        (std::mem::take(&mut state.waiting), news.then_some(state.lost))
    }

    /// Queues a line, or drops it if the queue is full.
    pub(crate) fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        // A panic message is always queued.
        if state.bytes + line.len() > QUEUED_BYTES_MAX && !std::thread::panicking() {
            state.lost += 1;
        } else {
            state.bytes += line.len();
            state.waiting.push(line.to_vec());
            self.more.notify_one();
        }
    }

    /// Waits until all queued lines are written, for at most `FLUSH_TIMEOUT`.
    pub(crate) fn wait_until_written(&self) {
        let mut state = self.state.lock();
        let waits = |state: &mut State| state.writing || !state.waiting.is_empty();
        self.written.wait_while_for(&mut state, waits, FLUSH_TIMEOUT);
    }
}

/// Each `write` queues one line and never fails.
impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
