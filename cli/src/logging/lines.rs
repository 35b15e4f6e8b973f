//! Where the lines of a server's log wait for the thread that writes them.
//!
//! Whoever has something to say waits for no reader, and no line is worth the process: a disk that is full, a reader that
//! hangs or has gone cost lines and nothing else. They are counted, and the count is said once lines can be written again.
//! What is said, and how it looks, is not decided here.

use parking_lot::{Condvar, Mutex};
use std::io::{self, Write};
use std::time::Duration;

/// So many bytes of lines wait at most.
const WAITING_MAX: usize = 1 << 20;
/// Whoever ends the process waits no longer than this for what was said before.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// How often an idle writer wakes.
const TICK: Duration = Duration::from_secs(5);

/// The lines of a log.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    state: Mutex<State>,
    more: Condvar,
    written: Condvar,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Vec<u8>>,
    bytes: usize,
    /// The thread writes what it took.
    writing: bool,
    /// So many lines nobody will ever read.
    lost: u64,
    /// How many of them the log itself tells of.
    told: u64,
}

impl Lines {
    /// Writes what is said, in its order, for ever. One call a line: several processes may share what is written to.
    /// `tick` is called at least every [`TICK`], and may log.
    pub(crate) fn write_to(&self, mut out: impl Write, tick: impl Fn()) {
        let mut flows = true;
        loop {
            tick();
            let (lines, lost) = self.next(flows);
            if let Some(lost) = lost {
                // It stands behind the lines that were taken, which are older than those that did not fit.
                tracing::warn!(lost, "the log could not be written for a while: lines are missing here");
            }
            for line in lines {
                flows = out.write_all(&line).is_ok();
                self.state.lock().lost += u64::from(!flows);
            }
        }
    }

    /// What waits, once something does; and how many lines were lost in all, if that is news and can be written.
    fn next(&self, flows: bool) -> (Vec<Vec<u8>>, Option<u64>) {
        let mut state = self.state.lock();
        state.writing = false;
        if state.waiting.is_empty() {
            self.written.notify_all();
        }
        let is_idle = |state: &mut State| state.waiting.is_empty() && !(flows && state.lost > state.told);
        self.more.wait_while_for(&mut state, is_idle, TICK);
        (state.writing, state.bytes) = (true, 0);
        let news = flows && state.lost > state.told;
        if news {
            state.told = state.lost;
        }
        (std::mem::take(&mut state.waiting), news.then_some(state.lost))
    }

    /// A line that is to be written.
    pub(crate) fn say(&self, line: &[u8]) {
        let mut state = self.state.lock();
        // Why the process ends is said in any case.
        if state.bytes + line.len() > WAITING_MAX && !std::thread::panicking() {
            state.lost += 1;
        } else {
            state.bytes += line.len();
            state.waiting.push(line.to_vec());
            self.more.notify_one();
        }
    }

    /// Returns when everything that was said is written, or soon.
    pub(crate) fn settle(&self) {
        let mut state = self.state.lock();
        let waits = |state: &mut State| state.writing || !state.waiting.is_empty();
        self.written.wait_while_for(&mut state, waits, FLUSH_MAX);
    }
}

/// A line each time; it never fails.
impl Write for &Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.say(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
