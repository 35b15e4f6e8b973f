//! Groups the writes of replies: a worker thread executes the commands of all its ready connections, then
//! writes their replies, then sleeps.
//!
//! A reply that is written immediately wakes its client, whose next command arrives alone and wakes the
//! thread again. With deep pipelines, sending between commands also pushes the hash tables out of the CPU
//! caches. When replies are written together, the next commands arrive together, and both sides sleep less
//! often. Redis does the same before it sleeps (`handleClientsWithPendingWrites`).
//!
//! A *gathered* reply waits in its connection's [`Outbox`] until the thread parks or too many outboxes are
//! waiting. The outbox checks the lease when the reply is sent (rule `reply-under-lease`); this module only
//! affects timing. Only threads whose runtime calls [`flush_gathered`] before parking gather replies. Other
//! threads write them immediately.
//!
//! Without pipelining, most of a command's cost is in the kernel, much of it for wake-ups. Gathering delays a
//! reply by a few microseconds for each other ready connection. The other ways to save wake-ups are worse:
//!
//! * Polling at most every 100 us saves 4 to 16% of the CPU time, but raises the median latency of
//!   independent requests from 22 to 110 us. Flushing on a timer also adds latency when there is nothing to
//!   batch.
//! * A pause of 10 or 30 us before polling, and a single-threaded runtime, gave no measurable gain.
//! * Busy polling takes a core. io_uring is often unavailable, and the kernel's share remains.
//!
//! Revisit the gathering if latency at half load suffers.

use super::outbox::Outbox;
use crate::engine::Engine;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// A worker thread defers writing replies until it parks, or until this many outboxes are waiting. Tokio's run
/// queue of a thread holds as many tasks, so the replies of all its ready connections are written together.
pub(super) const GATHERED_OUTBOXES_MAX: usize = 256;
/// The longest reply whose write is deferred until the worker thread parks. A longer one is written
/// immediately, because copying it would cost more than deferring saves.
const GATHERED_REPLY_BYTES_MAX: usize = 4096;
/// The same limit for the shared values of a reply, which take no room in its buffer.
const GATHERED_SHARED_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of outboxes whose push messages a worker thread writes itself before it parks. Further
/// outboxes are left to the background task of `FanOut`.
const PUSH_OUTBOXES_MAX: usize = 8;

#[derive(Default)]
struct Gathered {
    /// Whether this thread may defer replies, because its runtime calls [`flush_gathered`] before it parks.
    is_enabled: bool,
    /// Whether replies must be written immediately, because this thread may no longer be a worker thread; see
    /// [`suspend`].
    is_suspended: bool,
    core: Option<Arc<Engine>>,
    outboxes: Vec<Arc<Outbox>>,
    pushed_to: Vec<Arc<Outbox>>,
}

thread_local! {
    /// The outboxes that this worker thread flushes before it parks. The runtime's callback for that takes no argument.
    static GATHERED: RefCell<Gathered> = RefCell::default();
    /// True while inside [`gathering_pushes`]. It describes the thread, which tokio cannot be asked about.
    static GATHERS_PUSHES: Cell<bool> = const { Cell::new(false) };
}

/// Lets this thread defer the writing of replies, so as to write them together. Its runtime must call
/// [`flush_gathered`] whenever the thread is about to park.
pub fn gather_on_this_thread() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_enabled = true);
}

/// Writes this thread's deferred replies and stops deferring. Called before a worker thread hands its tasks
/// to another thread, after which tokio's park hook would no longer write them.
pub fn suspend() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = true);
    flush_gathered();
}

/// Lets this thread defer replies again after [`suspend`]. Call it only on a worker thread.
#[inline]
pub fn resume() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = false);
}

/// Returns whether writing a reply may be deferred until this thread parks. It has `len` bytes in its buffer,
/// and `shared_len` bytes in shared values.
#[inline]
#[must_use]
pub fn gathers(len: usize, shared_len: usize) -> bool {
    len <= GATHERED_REPLY_BYTES_MAX
        && shared_len <= GATHERED_SHARED_BYTES_MAX
        && GATHERED.with_borrow(|gathered| gathered.is_enabled && !gathered.is_suspended)
}

/// Defers writing the replies of `outbox` until this thread parks, or has `GATHERED_OUTBOXES_MAX` outboxes
/// waiting.
pub fn enlist(core: &Arc<Engine>, outbox: &Arc<Outbox>) {
    let (full, other_engine) = GATHERED.with_borrow_mut(|gathered| {
        let other_engine = gathered.core.as_ref().is_some_and(|of| !Arc::ptr_eq(of, core));
        if !other_engine {
            gathered.core.get_or_insert_with(|| core.clone());
            gathered.outboxes.push(outbox.clone());
        }
        (gathered.outboxes.len() >= GATHERED_OUTBOXES_MAX, other_engine)
    });
    if full || other_engine {
        flush_gathered();
    }
    if other_engine {
        outbox.release(core, core.log.reply_gate());
    }
}

/// Runs `step`, which must be part of an async task, and lets the push messages that it sends wait until this
/// worker thread parks. Pushes sent outside such a call go to the `FanOut` task instead, because their thread
/// could be one of tokio's blocking threads, which are initialized like worker threads but never park.
#[inline]
pub fn gathering_pushes<T>(step: impl FnOnce() -> T) -> T {
    GATHERS_PUSHES.set(true);
    let result = step();
    GATHERS_PUSHES.set(false);
    result
}

/// Defers writing the push messages of `outbox` until this thread parks. Returns `false` if this thread
/// cannot defer them, for example outside [`gathering_pushes`] or with too many outboxes waiting.
pub(super) fn enlist_pushes(core: &Arc<Engine>, outbox: &Arc<Outbox>) -> bool {
    let enlisted = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        let has_room = gathered.is_enabled
            && !gathered.is_suspended
            && GATHERS_PUSHES.get()
            && gathered.pushed_to.len() < PUSH_OUTBOXES_MAX;
        let fits = has_room && Arc::ptr_eq(gathered.core.get_or_insert_with(|| core.clone()), core);
        if fits {
            gathered.pushed_to.push(outbox.clone());
        }
        fits
    });
    enlisted.unwrap_or(false)
}

/// Writes the push messages and replies that this thread has deferred.
pub fn flush_gathered() {
    // Release the thread-local borrow before writing, because buffers and wakers may re-enter this module.
    let Ok((core, mut outboxes, mut pushed_to)) = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        (
            gathered.core.take(),
            std::mem::take(&mut gathered.outboxes),
            std::mem::take(&mut gathered.pushed_to),
        )
    }) else {
        return;
    };
    let Some(core) = core else { return };
    // Write pushes first, so that a client-side cache gets its invalidation before the write that caused it
    // is answered.
    pushed_to.drain(..).for_each(|outbox| outbox.write_pushes(&core));
    let sent = core.log.reply_gate();
    outboxes.drain(..).for_each(|outbox| outbox.release(&core, sent));
    let _ = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        (gathered.outboxes, gathered.pushed_to) = (outboxes, pushed_to);
    });
}
