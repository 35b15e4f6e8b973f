//! Batches reply writes: a worker executes the commands of all its ready connections, then writes their
//! replies, then sleeps.
//!
//! A reply that is written immediately wakes its client, whose next command arrives alone and wakes the
//! worker again. When replies are written together, the next commands arrive together, and both sides sleep
//! less often. Redis does the same before it sleeps (`handleClientsWithPendingWrites`).
//!
//! A reply waits in its connection's [`Outbox`] until the worker parks or too many outboxes are waiting. The
//! outbox checks the lease when the reply is sent (rule `reply-under-lease`); this module only affects
//! timing. Only threads whose runtime calls [`flush_gathered`] before parking gather replies. Other threads
//! write them immediately.

use super::outbox::Outbox;
use crate::engine::Engine;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// A thread flushes once this many outboxes have gathered replies.
const GATHERED_OUTBOXES_MAX: usize = 32;
/// Longer replies are written immediately, because copying them would cost more than gathering saves.
const GATHERED_REPLY_BYTES_MAX: usize = 4096;
/// Maximum number of outboxes whose pushes a worker writes itself. Others are left to the fan-out task.
const PUSH_OUTBOXES_MAX: usize = 8;

#[derive(Default)]
struct Gathered {
    /// Whether this thread's runtime calls [`flush_gathered`].
    is_enabled: bool,
    /// Whether the thread may have stopped being a worker; see [`suspend`].
    is_suspended: bool,
    core: Option<Arc<Engine>>,
    outboxes: Vec<Arc<Outbox>>,
    pushed_to: Vec<Arc<Outbox>>,
}

thread_local! {
    static GATHERED: RefCell<Gathered> = RefCell::default();
    /// True while inside [`gathering_pushes`].
    static GATHERS_PUSHES: Cell<bool> = const { Cell::new(false) };
}

/// Enables gathering on this thread. Its runtime must call [`flush_gathered`] whenever the thread is about to
/// park.
pub fn gather_on_this_thread() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_enabled = true);
}

/// Flushes and stops gathering. Called when this thread hands its worker role to another thread, and so will
/// not park as a worker.
pub fn suspend() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = true);
    flush_gathered();
}

/// Undoes [`suspend`], if it was called: this thread is a worker.
#[inline]
pub fn resume() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = false);
}

/// Returns whether a reply of `len` bytes may be gathered on this thread.
#[inline]
#[must_use]
pub fn gathers(len: usize) -> bool {
    len <= GATHERED_REPLY_BYTES_MAX
        && GATHERED.with_borrow(|gathered| gathered.is_enabled && !gathered.is_suspended)
}

/// Defers writing the replies of `outbox` until this thread parks or has gathered too many.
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

/// Runs a step of an async task, and lets its pushes wait until this worker parks. All other pushes go to the
/// fan-out task, because the runtime initializes its blocking threads like workers, but those threads never
/// park.
#[inline]
pub fn gathering_pushes<T>(step: impl FnOnce() -> T) -> T {
    GATHERS_PUSHES.set(true);
    let result = step();
    GATHERS_PUSHES.set(false);
    result
}

/// Defers the pushes of `outbox` until this thread parks. Returns `false` if the thread is not gathering
/// pushes or has reached its limit.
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

/// Writes the pushes and replies gathered on this thread.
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
    // Write pushes first, so that an invalidation is sent before the reply to the write that caused it.
    pushed_to.drain(..).for_each(|outbox| outbox.write_pushes(&core));
    let sent = core.log.reply_gate();
    outboxes.drain(..).for_each(|outbox| outbox.release(&core, sent));
    let _ = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        (gathered.outboxes, gathered.pushed_to) = (outboxes, pushed_to);
    });
}
