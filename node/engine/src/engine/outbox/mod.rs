//! The outbox: the only writer to a client's socket.
//!
//! Any thread may put complete replies into a client's [`Outbox`]. They are written in order, and a partly
//! written reply is finished first, so nothing can be interleaved with it. Depending on its
//! [`ReplyConditions`], a reply is sent immediately, when the worker thread parks (`flush.rs`), or when its
//! batch has been sent to the replicas (`release.rs`).
//!
//! The lease is checked again before each reply is sent (rule `reply-under-lease`). Without a lease, the
//! reply waits for a limited time. If the lease does not return in time and in the same epoch, the reply is
//! never sent. The connection is closed instead, because the outcome must remain unknown.
//!
//! When the socket is full, the connection's task takes over writing, and reads nothing meanwhile (I12). An
//! empty outbox takes over a reply's buffer without copying, so the common case costs one uncontended lock.
//! Large strings are not in that buffer: `shared.rs` writes them from their entries.

mod pushes;
mod shared;

pub use pushes::FanOut;

use super::output::FLUSH_BYTES;
use super::{flush, output};
use crate::engine::Engine;
use crate::view::serving::{ReplyAction, Tenure};
use capstan_io::tls::Session;
use capstan_node_resp::shared::SharedValues;
use capstan_proto::rules::Rule;
use parking_lot::{Mutex, MutexGuard};
use pushes::Pushes;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use tokio::net::TcpStream;

/// The connection stops reading from the client while this many bytes of replies are pending.
pub const PENDING_BYTES_MAX: usize = 2 * FLUSH_BYTES;

/// The conditions under which replies may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplyConditions {
    /// The batch that must pass the log's gate before the replies are sent, or 0 if there is none.
    pub batch: u64,
    /// Whether any of the commands accessed data as the primary. If so, the replies may be sent only under
    /// a lease of the same epoch (rule `reply-under-lease`).
    pub under_lease: bool,
    /// The uninterrupted lease period in which the commands ran.
    pub tenure: Tenure,
}

impl ReplyConditions {
    /// In strict mode, makes the replies also wait for the newest batch, because their commands may have read
    /// its writes. A client must not see a write that the in-sync set lacks (I8, rule
    /// `primary-expires-keys`).
    #[inline]
    #[must_use]
    pub fn with_reads(self, core: &Engine) -> Self {
        if !(self.under_lease
            && core.log.in_sync().is_strict()
            && core.env.rules.on(Rule::ReadsWaitForInSync))
        {
            return self;
        }
        let seen = core.lanes.open_batch().newest();
        if seen > core.log.reply_gate() { Self { batch: self.batch.max(seen), ..self } } else { self }
    }

    /// Decides whether these replies may be sent now, as far as the lease is concerned (rule
    /// `reply-under-lease`).
    #[inline]
    #[must_use]
    pub fn action(&self, core: &Engine) -> ReplyAction {
        let (serving, clock) = (&core.serving, &*core.env.clock);
        let may_send = !self.under_lease
            || !core.env.rules.on(Rule::CheckBeforeReply)
            || serving.still_covers(self.tenure, serving.now(clock));
        if may_send { ReplyAction::Send } else { serving.reply_action(self.tenure, clock.boot()) }
    }
}

/// A condition of the outbox that the connection's task must handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutboxError {
    /// The socket is full. Wait until it is writable, then call [`Outbox::write`].
    Blocked,
    /// Replies wait for the lease to return. Wait until the gap ends, then call [`Outbox::write`].
    AwaitsLease,
    /// The lease of pending replies has ended (rule `reply-under-lease`). Close the connection.
    LeaseLost,
    /// The client has too many unread pushes. Close the connection.
    Overflow,
    /// The socket failed.
    Failed(io::ErrorKind),
}

struct PendingReplies {
    conditions: ReplyConditions,
    /// The newest batch that contains a write by these commands. `conditions.batch` can be newer, because it
    /// also covers writes that they may have read.
    wrote: u64,
    /// The offset in the buffer at which these replies end.
    end: usize,
}

#[derive(Default)]
struct Inner {
    buffer: Vec<u8>,
    /// The large values that belong between the bytes of `buffer`.
    shared: SharedValues,
    /// Bytes at the start of `buffer` that were written to the socket.
    sent: usize,
    /// Bytes at the start of `buffer` that are cleared for sending, including those already sent.
    ready: usize,
    marks: VecDeque<PendingReplies>,
    trouble: Option<OutboxError>,
    waker: Option<Waker>,
    /// The newest batch for which this outbox has an entry in the `ReleaseQueue`, or 0 if it needs none.
    queued_for: u64,
    /// If set, the connection's task is woken once at most this many bytes are unsent.
    wake_below_bytes: Option<usize>,
    pushes: Pushes,
}

/// The unsent replies and pushes of one connection.
pub struct Outbox {
    stream: Arc<TcpStream>,
    /// The TLS session, if the client uses TLS.
    tls: Option<Box<Session>>,
    inner: Mutex<Inner>,
    /// Whether the client's commands are running, and their replies are not in the outbox yet.
    is_in_turn: AtomicBool,
    /// Whether the connection may have taken the result of a command that completes asynchronously, and has
    /// not yet put its reply in the outbox.
    is_answering: AtomicBool,
    /// Whether push messages are being held back in `Pushes::set_aside`. It can be read without the lock.
    has_set_aside: AtomicBool,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("waiting", &self.waiting()).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Creates an outbox for a plain-text connection.
    #[must_use]
    pub fn new(stream: Arc<TcpStream>) -> Self {
        Self::with_tls(stream, None)
    }

    /// Creates an outbox for a connection, with its TLS session if it has one.
    #[must_use]
    pub fn with_tls(stream: Arc<TcpStream>, tls: Option<Box<Session>>) -> Self {
        Self {
            stream,
            tls,
            inner: Mutex::default(),
            is_in_turn: false.into(),
            is_answering: false.into(),
            has_set_aside: false.into(),
        }
    }

    /// Returns the TLS session, which the connection also reads through.
    #[inline]
    #[must_use]
    pub fn tls(&self) -> Option<&Session> {
        self.tls.as_deref()
    }

    /// Notifies a TLS client that no more data follows.
    pub fn close_tls(&self) {
        if let Some(tls) = &self.tls {
            tls.close(&self.stream);
        }
    }

    /// Writes to the socket without waiting. After `WouldBlock`, the next call must begin with the same
    /// bytes, because TLS may have encrypted them already.
    #[inline]
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            // A socket usually has room, so it is tried without consulting tokio, whose record of the socket
            // is rarely in the CPU cache. After a failure, the call through tokio updates that record.
            None => send(&*self.stream, bytes, SendFlags::NOSIGNAL).or_else(|error| match error {
                Errno::AGAIN | Errno::INTR => self.stream.try_write(bytes),
                _ => Err(error.into()),
            }),
            Some(tls) => tls.write(&self.stream, bytes),
        }
    }

    /// Returns the number of unsent bytes.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.inner.lock().unsent()
    }

    /// Queues complete replies. Returns `false` if the connection must handle an [`OutboxError`] before it
    /// continues.
    pub fn put(self: &Arc<Self>, core: &Arc<Engine>, bytes: Vec<u8>, conditions: ReplyConditions) -> bool {
        self.put_locked(self.inner.lock(), core, bytes, conditions)
    }

    #[inline]
    fn put_locked(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        core: &Arc<Engine>,
        bytes: Vec<u8>,
        conditions: ReplyConditions,
    ) -> bool {
        let (is_first, len) = (inner.buffer.is_empty(), bytes.len());
        let wrote = conditions.batch;
        let conditions = conditions.with_reads(core);
        let is_new = inner.add(bytes, conditions, wrote);
        let is_well = inner.trouble.is_none();
        if conditions.batch > 0 {
            drop(inner);
            core.releases.enlist(core, self, conditions.batch, is_new);
        } else if is_first && flush::gathers(len, inner.shared.len()) {
            drop(inner);
            flush::enlist(core, self);
        } else {
            inner.release(core, self, core.log.reply_gate());
            return inner.trouble.is_none();
        }
        is_well
    }

    /// Sends the pending replies, in order, up to the first that waits for a batch newer than `batch`.
    pub fn release(&self, core: &Engine, batch: u64) {
        self.inner.lock().release(core, self, batch);
    }

    /// Closes the connection if any pending reply can no longer be sent. Returns whether it did.
    pub(super) fn close_if_lease_lost(&self, core: &Engine) -> bool {
        let mut inner = self.inner.lock();
        let swept = inner.marks.iter().any(|mark| mark.conditions.action(core) == ReplyAction::Discard);
        if swept {
            inner.end(OutboxError::LeaseLost);
        }
        swept
    }

    /// Sends the replies that can be sent now, and closes the connection if any remain.
    pub fn abandon(&self, core: &Engine) {
        let mut inner = self.inner.lock();
        inner.release(core, self, core.log.reply_gate());
        if !inner.marks.is_empty() {
            inner.end(OutboxError::Failed(io::ErrorKind::ConnectionAborted));
        }
    }

    /// Resumes writing after [`OutboxError::Blocked`] or [`OutboxError::AwaitsLease`]. Returns `false` if the
    /// socket is full.
    pub fn write(&self, core: &Engine) -> bool {
        let mut inner = self.inner.lock();
        if matches!(inner.trouble, Some(OutboxError::Blocked | OutboxError::AwaitsLease)) {
            inner.trouble = None;
        }
        if inner.trouble.is_none() {
            inner.release(core, self, core.log.reply_gate());
        }
        inner.trouble != Some(OutboxError::Blocked)
    }

    /// Polls until at most `most` bytes are unsent, which yields `None`, or until the outbox has an error.
    pub fn poll_at_most(&self, most: usize, context: &mut Context<'_>) -> Poll<Option<OutboxError>> {
        let mut inner = self.inner.lock();
        match inner.trouble {
            Some(trouble) => return Poll::Ready(Some(trouble)),
            None if inner.unsent() <= most => return Poll::Ready(None),
            None => {}
        }
        inner.wake_below_bytes = Some(most);
        inner.register_waker(context);
        Poll::Pending
    }

    /// Polls until the outbox has an error.
    pub fn poll_error(&self, context: &mut Context<'_>) -> Poll<OutboxError> {
        let mut inner = self.inner.lock();
        if let Some(trouble) = inner.trouble {
            return Poll::Ready(trouble);
        }
        inner.register_waker(context);
        Poll::Pending
    }
}

impl Inner {
    #[inline]
    fn unsent(&self) -> usize {
        self.buffer.len() - self.sent + self.shared.len()
    }

    /// Appends replies. Returns `true` if they wait for a newer batch than `queued_for`, so that the outbox
    /// needs a new entry in the `ReleaseQueue`.
    fn add(&mut self, bytes: Vec<u8>, conditions: ReplyConditions, wrote: u64) -> bool {
        if self.buffer.is_empty() {
            output::give_back(std::mem::replace(&mut self.buffer, bytes));
        } else {
            self.buffer.extend_from_slice(&bytes);
            output::give_back(bytes);
        }
        self.marks.push_back(PendingReplies { conditions, wrote, end: self.buffer.len() });
        let is_new = conditions.batch > self.queued_for;
        self.queued_for = self.queued_for.max(conditions.batch);
        is_new
    }

    fn release(&mut self, core: &Engine, outbox: &Outbox, batch: u64) {
        while let Some(mark) = self.marks.front().filter(|mark| mark.conditions.batch <= batch) {
            match mark.conditions.action(core) {
                ReplyAction::Send => {}
                ReplyAction::Wait => return self.await_lease(core, outbox),
                ReplyAction::Discard => return self.end(OutboxError::LeaseLost),
            }
            if !core.log.in_sync().has_enough_copies(mark.wrote) {
                // The write has run, but is on fewer than `min-in-sync` replicas. Neither success nor failure
                // may be reported, so close the connection.
                return self.end(OutboxError::Failed(io::ErrorKind::ConnectionAborted));
            }
            self.ready = mark.end;
            self.marks.pop_front();
        }
        if self.marks.is_empty() {
            // No reply waits for a batch any more. Reset the number, because a new epoch may use lower batch
            // numbers.
            self.queued_for = 0;
        }
        if self.trouble.is_none() {
            self.write(core, outbox);
        }
    }

    /// Sends what is cleared for sending, and leaves the rest to the connection's task. If the socket is
    /// full, that task tries the rest again once it is writable.
    #[cold]
    fn await_lease(&mut self, core: &Engine, outbox: &Outbox) {
        if self.trouble.is_none() {
            self.write(core, outbox);
        }
        self.trouble.get_or_insert(OutboxError::AwaitsLease);
        self.wake();
    }

    fn register_waker(&mut self, context: &Context<'_>) {
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
        }
    }

    fn end(&mut self, trouble: OutboxError) {
        self.trouble = Some(trouble);
        self.marks.clear();
        self.pushes.close();
        self.pushes.unsent = 0;
        (self.buffer, self.sent, self.ready) = (Vec::new(), 0, 0);
        self.shared = SharedValues::default();
        self.wake();
    }

    fn wake(&mut self) {
        self.wake_below_bytes = None;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn write(&mut self, core: &Engine, outbox: &Outbox) {
        while self.sent < self.ready {
            let written = if self.shared.is_empty() {
                outbox.try_write(self.buffer.get(self.sent..self.ready).unwrap_or_default())
            } else {
                self.write_with_shared(core, outbox)
            };
            match written {
                Ok(taken) => self.sent += taken,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.trouble = Some(OutboxError::Blocked);
                    self.pushes.unsent = self.pushes.unsent.min(self.buffer.len() - self.sent);
                    // Remove the sent bytes now: while push messages keep arriving, a slow reader's buffer
                    // may never become empty.
                    if self.pushes.unsent > 0 && self.sent > self.buffer.len() / 2 {
                        self.drop_sent(core);
                    }
                    return self.wake();
                }
                Err(error) => return self.end(OutboxError::Failed(error.kind())),
            }
        }
        self.drop_sent(core);
        if self.wake_below_bytes.is_some_and(|most| self.unsent() <= most) {
            self.wake();
        }
    }

    /// Adds the sent bytes to the statistics, and removes them from the buffer.
    #[inline]
    fn drop_sent(&mut self, core: &Engine) {
        core.stats.bytes_out.fetch_add(self.sent as u64, Relaxed);
        if self.sent == self.buffer.len() && self.marks.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            output::give_back(buffer);
        } else if self.sent > 0 {
            self.buffer.drain(..self.sent);
            self.marks.iter_mut().for_each(|mark| mark.end -= self.sent);
            self.shared.note_removed(self.sent);
        }
        (self.sent, self.ready) = (0, self.ready - self.sent);
        self.pushes.unsent = self.pushes.unsent.min(self.buffer.len());
    }
}

#[cfg(test)]
mod tests;
