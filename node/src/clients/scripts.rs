//! The registry of long-running scripts, for BUSY, SCRIPT KILL and FUNCTION STATS, and the gate for scripts
//! that lock lanes on demand.
//!
//! A short script is never registered. Two scripts that each hold a lane and want the other's would deadlock,
//! so only the holder of the [`Gate`] may wait for a lane while it holds another.

use capstan_node_resp::args::OwnedArgs;
use capstan_node_store::{Busy, WaitPolicy};
use capstan_proto::env::BootInstant;
use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The pseudo lane number that stands for the scripts' gate, in [`Busy`] and among the lanes of a
/// [`LongScript`].
pub(crate) const GATE: usize = usize::MAX;
/// How long a worker thread blocks on the scripts' gate before it checks again whether a long script has
/// taken it.
const PARKED_MAX: Duration = Duration::from_micros(100);

/// The kind of command that started a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// EVAL and EVALSHA.
    Eval,
    /// FCALL.
    Function,
}

/// A script that has run long enough to be listed for BUSY replies, SCRIPT KILL and FUNCTION STATS.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(crate) kind: Kind,
    /// The script's SHA-1 or the function's name, for messages.
    pub(crate) name: String,
    pub(crate) began: BootInstant,
    /// The arguments of the FCALL, for FUNCTION STATS.
    pub(crate) call: Option<OwnedArgs>,
    /// The lanes that the script holds, including [`GATE`] if it holds the gate.
    pub(crate) holds: Mutex<Vec<usize>>,
    state: AtomicU8,
}

impl LongScript {
    const CLEAN: u8 = 0;
    const WROTE: u8 = 1;
    const KILLED: u8 = 2;

    pub(crate) fn new(
        kind: Kind,
        name: String,
        began: BootInstant,
        call: Option<OwnedArgs>,
        wrote: bool,
    ) -> Self {
        let state = AtomicU8::new(if wrote { Self::WROTE } else { Self::CLEAN });
        Self { kind, name, began, call, holds: Mutex::default(), state }
    }

    /// Moves from `CLEAN` to `state`, and returns whether the script is now in `state`. Writing and being
    /// killed exclude each other; the first wins.
    fn settle(&self, state: u8) -> bool {
        let before = self.state.compare_exchange(Self::CLEAN, state, Ordering::AcqRel, Ordering::Acquire);
        before.err().is_none_or(|before| before == state)
    }

    /// Records that the script is about to write. Returns `false` if it has been killed.
    pub(crate) fn begin_writing(&self) -> bool {
        self.settle(Self::WROTE)
    }

    /// Asks the script to stop. Returns `false` if it has already written.
    pub(crate) fn kill(&self) -> bool {
        self.settle(Self::KILLED)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.state.load(Ordering::Acquire) == Self::KILLED
    }
}

/// The long scripts of a node.
#[derive(Debug, Default)]
pub(crate) struct RunningScripts {
    pub(crate) gate: Gate,
    long: Mutex<Vec<Arc<LongScript>>>,
    count: AtomicUsize,
}

impl RunningScripts {
    pub(crate) fn add(&self, script: Arc<LongScript>) {
        self.long.lock().push(script);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, script: &Arc<LongScript>) {
        self.long.lock().retain(|there| !Arc::ptr_eq(there, script));
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the number of long scripts.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the long scripts, oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<LongScript>> {
        let mut all = self.long.lock().clone();
        all.sort_by_key(|script| script.began);
        all
    }

    /// Returns the oldest long script that holds the gate, or that holds a lane which the script with the
    /// gate is waiting for.
    pub(crate) fn gate_blocker(&self) -> Option<Arc<LongScript>> {
        self.holder(|lane| lane == GATE || self.gate.awaits(|awaited| awaited == lane))
    }

    /// Returns the oldest script that holds a lane which `is_wanted` selects.
    pub(crate) fn holder(&self, is_wanted: impl Fn(usize) -> bool) -> Option<Arc<LongScript>> {
        if self.count() == 0 {
            return None;
        }
        self.list().into_iter().find(|script| script.holds.lock().iter().any(|lane| is_wanted(*lane)))
    }
}

/// The lock that a script must hold to wait for a lane out of order while it holds another. Allowing only one
/// such script prevents deadlock.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Reentrant, so that a thread can hold it for a whole pipeline, and can ask whether it is the holder.
    lock: ReentrantMutex<()>,
    /// Whether the script that has the gate may keep it for a long time.
    long: AtomicBool,
    /// The lanes that the script with the gate last had to wait for. It may have locked them since.
    awaited: Mutex<Vec<usize>>,
    turn: Notify,
}

/// Releases the gate on drop.
#[derive(Debug)]
pub(crate) struct GateGuard<'a> {
    gate: &'a Gate,
    _lock: ReentrantMutexGuard<'a, ()>,
}

impl Drop for GateGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.gate.long.load(Ordering::Relaxed) {
            self.gate.set_awaited(None);
            self.gate.long.store(false, Ordering::Release);
            self.gate.turn.notify_waiters();
        }
    }
}

impl Gate {
    /// Locks the gate, which must be done before locking any lane. A caller that may not block gets `Busy` if
    /// the current owner has announced that it may keep the gate for long.
    #[inline]
    pub(crate) fn claim(&self, wait_policy: WaitPolicy) -> Result<GateGuard<'_>, Busy> {
        if wait_policy == WaitPolicy::Blocks {
            let guard = GateGuard { gate: self, _lock: self.lock.lock() };
            self.mark_long_hold();
            return Ok(guard);
        }
        loop {
            if self.long.load(Ordering::Acquire) {
                return Err(Busy { lane: GATE });
            }
            if let Some(guard) = self.lock_within(PARKED_MAX) {
                return Ok(guard);
            }
        }
    }

    /// Locks the gate if it becomes free within `limit`.
    #[inline]
    pub(crate) fn lock_within(&self, limit: Duration) -> Option<GateGuard<'_>> {
        self.lock.try_lock_for(limit).map(|lock| GateGuard { gate: self, _lock: lock })
    }

    /// Returns whether the current thread holds the gate.
    #[inline]
    pub(crate) fn is_held_by_this_thread(&self) -> bool {
        self.lock.is_owned_by_current_thread()
    }

    /// Announces that the script that has the gate may keep it for a long time.
    pub(crate) fn mark_long_hold(&self) {
        self.long.store(true, Ordering::Release);
    }

    /// Publishes the lanes that the script with the gate waits for.
    pub(crate) fn set_awaited(&self, lanes: impl IntoIterator<Item = usize>) {
        *self.awaited.lock() = lanes.into_iter().collect();
    }

    /// Returns whether the script with the gate is waiting for a lane for which `is_held` is true.
    pub(crate) fn awaits(&self, is_held: impl Fn(usize) -> bool) -> bool {
        self.awaited.lock().iter().copied().any(is_held)
    }

    /// Waits until the gate is released, if its owner has announced that it may keep it for long. Otherwise
    /// returns at once.
    pub(crate) async fn turn(&self) {
        let mut turn = std::pin::pin!(self.turn.notified());
        turn.as_mut().enable();
        if self.long.load(Ordering::Acquire) {
            turn.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn killing_a_script_and_its_first_write_exclude_each_other() {
        let script = || LongScript::new(Kind::Eval, String::new(), BootInstant(0), None, false);
        let (writer, victim) = (script(), script());
        assert!(writer.begin_writing() && !writer.kill() && writer.begin_writing() && !writer.is_killed());
        assert!(victim.kill() && !victim.begin_writing() && victim.kill() && victim.is_killed());
    }
}
