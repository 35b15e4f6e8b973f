//! Replies leave together: a worker executes what all its ready connections have sent, then writes their replies, then
//! sleeps.
//!
//! The intuition: a reply that is written at once wakes its client, whose next command arrives alone and wakes the worker
//! for itself; written together, the replies bring the next commands together, and both sides sleep once for many. Redis
//! does the same before it sleeps (`handleClientsWithPendingWrites`). A reply waits in its connection's
//! [`Outbox`], which looks at the lease when it leaves (rule `reply-under-lease`), until its worker parks, or until so many wait that the first
//! should not wait longer. Only threads whose runtime calls [`depart`] before it parks them
//! gather replies; on all others they are written at once. It decides nothing about what may leave.

use super::outbox::Outbox;
use crate::engine::Engine;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// So many replies wait at most.
const TOGETHER: usize = 32;
/// Longer ones are written at once: their copies would cost more than is saved.
const LONGEST: usize = 4096;
/// A worker writes the pushes of so many outboxes itself. More are left to the fan-out task.
const PUSHED_TO: usize = 8;

#[derive(Default)]
struct Gathered {
    /// This thread's runtime calls [`depart`].
    on: bool,
    /// It may have stopped being a worker: see [`suspend`].
    is_suspended: bool,
    core: Option<Arc<Engine>>,
    outboxes: Vec<Arc<Outbox>>,
    pushed_to: Vec<Arc<Outbox>>,
}

thread_local! {
    static GATHERED: RefCell<Gathered> = RefCell::default();
    /// Inside [`gathering_pushes`].
    static GATHERS_PUSHES: Cell<bool> = const { Cell::new(false) };
}

/// For the workers of a runtime that calls [`depart`] whenever such a thread is about to park.
pub fn gather_on_this_thread() {
    GATHERED.with_borrow_mut(|gathered| gathered.on = true);
}

/// This thread hands its worker over, and will not park as one: it writes what it has gathered, and gathers no more.
pub fn suspend() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = true);
    depart();
}

/// This thread is a worker, whether or not it was suspended before.
#[inline]
pub fn resume() {
    GATHERED.with_borrow_mut(|gathered| gathered.is_suspended = false);
}

/// Whether a reply of this length may wait for others on this thread.
#[inline]
#[must_use]
pub fn gathers(len: usize) -> bool {
    len <= LONGEST && GATHERED.with_borrow(|gathered| gathered.on && !gathered.is_suspended)
}

/// The replies of an outbox wait for this thread to park.
pub fn enlist(core: &Arc<Engine>, outbox: &Arc<Outbox>) {
    let (full, stranger) = GATHERED.with_borrow_mut(|gathered| {
        let stranger = gathered.core.as_ref().is_some_and(|of| !Arc::ptr_eq(of, core));
        if !stranger {
            gathered.core.get_or_insert_with(|| core.clone());
            gathered.outboxes.push(outbox.clone());
        }
        (gathered.outboxes.len() >= TOGETHER, stranger)
    });
    if full || stranger {
        depart();
    }
    if stranger {
        outbox.release(core, core.log.leaves_up_to());
    }
}

/// Runs a step of an async task, whose pushes may wait for this worker to park. Any other push is left to the fan-out task:
/// a runtime starts its blocking threads as it does its workers, but they never park.
#[inline]
pub fn gathering_pushes<T>(step: impl FnOnce() -> T) -> T {
    GATHERS_PUSHES.set(true);
    let result = step();
    GATHERS_PUSHES.set(false);
    result
}

/// The pushes of an outbox wait for this thread to park, if it gathers and has room. Says whether they do.
pub(super) fn enlist_pushes(core: &Arc<Engine>, outbox: &Arc<Outbox>) -> bool {
    let enlisted = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        let has_room = gathered.on
            && !gathered.is_suspended
            && GATHERS_PUSHES.get()
            && gathered.pushed_to.len() < PUSHED_TO;
        let fits = has_room && Arc::ptr_eq(gathered.core.get_or_insert_with(|| core.clone()), core);
        if fits {
            gathered.pushed_to.push(outbox.clone());
        }
        fits
    });
    enlisted.unwrap_or(false)
}

/// Writes what has been gathered on this thread.
pub fn depart() {
    // Nothing is borrowed while replies are written: buffers and wakers may lead anywhere.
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
    // Pushes first: an invalidation is on its way before its writer is answered.
    pushed_to.drain(..).for_each(|outbox| outbox.write_pushes(&core));
    let sent = core.log.leaves_up_to();
    outboxes.drain(..).for_each(|outbox| outbox.release(&core, sent));
    let _ = GATHERED.try_with(|gathered| {
        let mut gathered = gathered.borrow_mut();
        (gathered.outboxes, gathered.pushed_to) = (outboxes, pushed_to);
    });
}
