//! The interpreter of each thread, and the functions that use it.

use crate::interpreter::Interpreter;
use crate::{Error, Host, Library, MEMORY_MAX, Outcome, Script, to_resp};
use capstan_node_resp::Reply;
use capstan_node_resp::args::Args;
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// An interpreter updates the shared `MEMORY` counter only when its usage has changed by this many bytes, so
/// small runs never write it.
const REPORT_STEP_BYTES: usize = 32 << 10;

static FLUSHES: AtomicU64 = AtomicU64::new(0);
static MEMORY: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Caches the interpreter, which is slow to create and cannot move to another thread.
    static RESIDENT: Cell<Option<Box<LocalInterpreter>>> = const { Cell::new(None) };
}

struct LocalInterpreter {
    interpreter: Interpreter,
    flushes: u64,
    reported: usize,
}

impl LocalInterpreter {
    fn report(&mut self, used: usize) {
        MEMORY.fetch_add(used.wrapping_sub(self.reported), Ordering::Relaxed);
        self.reported = used;
    }
}

impl Drop for LocalInterpreter {
    fn drop(&mut self) {
        self.report(0);
    }
}

/// Calls `work` with this thread's interpreter. The interpreter is taken out of the thread-local meanwhile,
/// so a nested call creates another one, and a panic drops it.
fn with_interpreter<R>(work: impl FnOnce(&mut Interpreter) -> R) -> Result<R, Error> {
    let flushes = FLUSHES.load(Ordering::Relaxed);
    let mut resident = match RESIDENT.take().filter(|resident| resident.flushes == flushes) {
        Some(resident) => resident,
        None => {
            Box::new(LocalInterpreter { interpreter: Interpreter::new(MEMORY_MAX)?, flushes, reported: 0 })
        }
    };
    let result = work(&mut resident.interpreter);
    if let Some(used) = resident.interpreter.collect_after_run() {
        if used.abs_diff(resident.reported) >= REPORT_STEP_BYTES {
            resident.report(used);
        }
        RESIDENT.set(Some(resident));
    }
    Ok(result)
}

/// Checks that a script compiles, and keeps the result for this thread.
pub fn compile(script: &Script) -> Result<(), Error> {
    with_interpreter(|interpreter| interpreter.compile(script))?
}

/// Runs a script and writes one reply.
///
/// `args` is the whole command: its first three arguments are skipped, the next `keys` are `KEYS`, and the
/// rest is `ARGV`.
pub fn eval(script: &Script, args: Args<'_>, keys: usize, host: &mut dyn Host, reply: &mut Reply) -> Outcome {
    let result = with_interpreter(|interpreter| interpreter.eval(script, (args, keys), host, reply));
    reply_on_error(result.flatten(), reply)
}

/// Runs the function with this index in [`Library::functions`] and writes one reply. The arguments are those
/// of [`eval`].
pub fn fcall(
    library: &Library,
    function: usize,
    args: Args<'_>,
    keys: usize,
    host: &mut dyn Host,
    reply: &mut Reply,
) -> Outcome {
    let result =
        with_interpreter(|interpreter| interpreter.fcall(library, function, (args, keys), host, reply));
    reply_on_error(result.flatten(), reply)
}

pub(crate) fn reply_on_error(result: Result<Outcome, Error>, reply: &mut Reply) -> Outcome {
    result.unwrap_or_else(|error| {
        to_resp::error(reply, error.0.as_bytes());
        Outcome::Failed
    })
}

/// Drops this thread's interpreter, and that of every other thread at its next use.
pub fn flush() {
    FLUSHES.fetch_add(1, Ordering::Relaxed);
    RESIDENT.take();
}

/// Returns the total bytes that the process's interpreters used after their last runs, to within 32 KiB each.
#[must_use]
pub fn used_memory() -> usize {
    MEMORY.load(Ordering::Relaxed)
}
