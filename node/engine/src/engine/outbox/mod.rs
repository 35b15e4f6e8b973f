//! The one door through which a connection's bytes leave.
//!
//! Whatever a client is told is put into its [`Outbox`]: whole replies, in the order in which they come, from whichever thread. Only
//! the outbox writes to the socket, and it ends what it has begun before it begins anything else: nothing can land inside a reply that
//! is half written. When replies leave is a matter of what they depend on (their [`Stamp`]) and of who else is answered: at once,
//! when the worker parks (`flush.rs`), or when their batch was sent to the replicas (`release.rs`). Each time the lease is
//! looked at once more (rule `reply-under-lease`): replies to commands that executed under a lease that has ended never leave, though the next one is
//! held, and their connection is closed, since their outcome must stay unknown. A socket that takes no more is left to its connection, which reads nothing
//! meanwhile (I12). An outbox that is empty takes over the buffer of a reply as it is: that costs one lock that nobody else wants.

mod pushes;

pub use pushes::FanOut;

use super::output::FLUSH_BYTES;
use super::{flush, output};
use crate::engine::Engine;
use crate::view::serving::Tenure;
use capstan_io::tls::Session;
use capstan_proto::rules::Rule;
use parking_lot::{Mutex, MutexGuard};
use pushes::Pushes;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use tokio::net::TcpStream;

/// While so many bytes of replies wait, nothing more is read from the client.
pub const WAITING_MAX: usize = 2 * FLUSH_BYTES;

/// What replies depend on when they leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stamp {
    /// The batch that must have been sent; 0: none.
    pub batch: u64,
    /// Some command touched data under the lease (rule `reply-under-lease`).
    pub under_lease: bool,
    /// The lease under which they executed, without a break since.
    pub tenure: Tenure,
}

impl Stamp {
    /// In strict mode a reply also waits for every write that its commands may have seen (I8, rule `primary-expires-keys`).
    #[inline]
    fn with_reads(self, core: &Engine) -> Self {
        if !(self.under_lease
            && core.log.in_sync().is_strict()
            && core.env.rules.on(Rule::ReadsWaitForInSync))
        {
            return self;
        }
        let seen = core.lanes.tagging().newest();
        if seen > core.log.leaves_up_to() { Self { batch: self.batch.max(seen), ..self } } else { self }
    }

    /// Whether these replies may leave now, as far as lease and epoch go (rule `reply-under-lease`).
    #[must_use]
    pub fn may_leave(&self, core: &Engine) -> bool {
        let serving = &core.serving;
        !self.under_lease
            || !core.env.rules.on(Rule::CheckBeforeReply)
            || serving.still_covers(self.tenure, serving.now(&*core.env.clock))
    }
}

/// Why an outbox needs its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The socket takes no more: wait for it, then [`Outbox::write`].
    Blocked,
    /// Replies may not leave any more (rule `reply-under-lease`): close.
    LeaseLost,
    /// The client has left too many pushes unread: close.
    Overflow,
    /// The socket failed.
    Failed(io::ErrorKind),
}

struct Mark {
    stamp: Stamp,
    /// The newest batch that holds a write of these commands. The stamp's batch also covers what they have read.
    wrote: u64,
    /// Behind the last of its bytes, counted from the beginning of the buffer.
    end: usize,
}

#[derive(Default)]
struct Inner {
    buffer: Vec<u8>,
    /// So many of its bytes have left.
    gone: usize,
    /// So many may leave.
    ready: usize,
    marks: VecDeque<Mark>,
    trouble: Option<Trouble>,
    waker: Option<Waker>,
    /// The newest batch for which the outbox stands in the node's queue.
    queued_for: u64,
    /// The connection waits for no more than this to wait.
    wanted_most: Option<usize>,
    pushes: Pushes,
}

/// The replies of one connection that have not left yet.
pub struct Outbox {
    stream: Arc<TcpStream>,
    /// Encrypts what leaves, if the client speaks TLS.
    tls: Option<Box<Session>>,
    inner: Mutex<Inner>,
    /// The client's commands run, and their replies are not in here yet.
    is_in_turn: AtomicBool,
    /// The connection may have taken the answer of a command that answers later.
    is_answering: AtomicBool,
    /// Pushes have come meanwhile.
    has_set_aside: AtomicBool,
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").field("waiting", &self.waiting()).finish_non_exhaustive()
    }
}

impl Outbox {
    /// For a connection.
    #[must_use]
    pub fn new(stream: Arc<TcpStream>) -> Self {
        Self::with_tls(stream, None)
    }

    /// For a connection that may have finished a TLS handshake.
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

    /// The TLS state of the connection, which also reads through it.
    #[inline]
    #[must_use]
    pub fn tls(&self) -> Option<&Session> {
        self.tls.as_deref()
    }

    /// Tells a TLS client that nothing follows.
    pub fn close_tls(&self) {
        if let Some(tls) = &self.tls {
            tls.close(&self.stream);
        }
    }

    /// After `WouldBlock`, the next call must begin with the same bytes: TLS has encrypted them already.
    #[inline]
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.stream.try_write(bytes),
            Some(tls) => tls.write(&self.stream, bytes),
        }
    }

    /// Bytes that have not left.
    #[must_use]
    pub fn waiting(&self) -> usize {
        let inner = self.inner.lock();
        inner.buffer.len() - inner.gone
    }

    /// Takes over whole replies. Whether all is well; if not, the connection has to see to it before it goes on.
    pub fn put(self: &Arc<Self>, core: &Arc<Engine>, bytes: Vec<u8>, stamp: Stamp) -> bool {
        self.put_locked(self.inner.lock(), core, bytes, stamp)
    }

    #[inline]
    fn put_locked(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        core: &Arc<Engine>,
        bytes: Vec<u8>,
        stamp: Stamp,
    ) -> bool {
        let (is_first, len) = (inner.buffer.is_empty(), bytes.len());
        let wrote = stamp.batch;
        let stamp = stamp.with_reads(core);
        let is_new = inner.add(bytes, stamp, wrote);
        let is_well = inner.trouble.is_none();
        if stamp.batch > 0 {
            drop(inner);
            core.releases.enlist(core, self, stamp.batch, is_new);
        } else if is_first && flush::gathers(len) {
            drop(inner);
            flush::enlist(core, self);
        } else {
            inner.release(core, self, core.log.leaves_up_to());
            return inner.trouble.is_none();
        }
        is_well
    }

    /// Lets the replies go whose batch is not above `batch`.
    pub fn release(&self, core: &Engine, batch: u64) {
        self.inner.lock().release(core, self, batch);
    }

    /// What waits was executed under an epoch that is over: closes the connection if anything does.
    /// Says whether it did.
    pub(super) fn sweep(&self, core: &Engine) -> bool {
        let mut inner = self.inner.lock();
        let swept = inner.marks.iter().any(|mark| !mark.stamp.may_leave(core));
        if swept {
            inner.end(Trouble::LeaseLost);
        }
        swept
    }

    /// What cannot leave now never will.
    pub(super) fn abandon(&self, core: &Engine) {
        let mut inner = self.inner.lock();
        inner.release(core, self, core.log.leaves_up_to());
        if !inner.marks.is_empty() {
            inner.end(Trouble::Failed(io::ErrorKind::ConnectionAborted));
        }
    }

    /// Writes what may leave, after [`Trouble::Blocked`]. Whether the socket took it all.
    pub fn write(&self, core: &Engine) -> bool {
        let mut inner = self.inner.lock();
        if inner.trouble == Some(Trouble::Blocked) {
            inner.trouble = None;
        }
        if inner.trouble.is_none() {
            inner.write(core, self);
        }
        inner.trouble != Some(Trouble::Blocked)
    }

    /// Returns when the outbox needs its connection, or when no more than `most` bytes wait.
    pub fn poll_at_most(&self, most: usize, context: &mut Context<'_>) -> Poll<Option<Trouble>> {
        let mut inner = self.inner.lock();
        match inner.trouble {
            Some(trouble) => return Poll::Ready(Some(trouble)),
            None if inner.buffer.len() - inner.gone <= most => return Poll::Ready(None),
            None => {}
        }
        inner.wanted_most = Some(most);
        inner.enlist(context);
        Poll::Pending
    }

    /// Returns when the outbox needs its connection.
    pub fn poll_trouble(&self, context: &mut Context<'_>) -> Poll<Trouble> {
        let mut inner = self.inner.lock();
        if let Some(trouble) = inner.trouble {
            return Poll::Ready(trouble);
        }
        inner.enlist(context);
        Poll::Pending
    }
}

impl Inner {
    /// Says whether the outbox has to be put into the node's queue for the batch, if that was not sent yet.
    fn add(&mut self, bytes: Vec<u8>, stamp: Stamp, wrote: u64) -> bool {
        if self.buffer.is_empty() {
            output::give_back(std::mem::replace(&mut self.buffer, bytes));
        } else {
            self.buffer.extend_from_slice(&bytes);
            output::give_back(bytes);
        }
        self.marks.push_back(Mark { stamp, wrote, end: self.buffer.len() });
        let is_new = stamp.batch > self.queued_for;
        self.queued_for = self.queued_for.max(stamp.batch);
        is_new
    }

    fn release(&mut self, core: &Engine, outbox: &Outbox, batch: u64) {
        while let Some(mark) = self.marks.front().filter(|mark| mark.stamp.batch <= batch) {
            if !mark.stamp.may_leave(core) {
                return self.end(Trouble::LeaseLost);
            }
            if !core.log.in_sync().has_enough_copies(mark.wrote) {
                // The write has run and is on too few replicas: its outcome stays unknown.
                return self.end(Trouble::Failed(io::ErrorKind::ConnectionAborted));
            }
            self.ready = mark.end;
            self.marks.pop_front();
        }
        if self.marks.is_empty() {
            // It needs no place in the queue, and the numbers of a new epoch may begin lower.
            self.queued_for = 0;
        }
        if self.trouble.is_none() {
            self.write(core, outbox);
        }
    }

    fn enlist(&mut self, context: &Context<'_>) {
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
        }
    }

    fn end(&mut self, trouble: Trouble) {
        self.trouble = Some(trouble);
        self.marks.clear();
        self.pushes.close();
        self.pushes.unsent = 0;
        (self.buffer, self.gone, self.ready) = (Vec::new(), 0, 0);
        self.wake();
    }

    fn wake(&mut self) {
        self.wanted_most = None;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn write(&mut self, core: &Engine, outbox: &Outbox) {
        while self.gone < self.ready {
            match outbox.try_write(self.buffer.get(self.gone..self.ready).unwrap_or_default()) {
                Ok(taken) => self.gone += taken,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.trouble = Some(Trouble::Blocked);
                    self.pushes.unsent = self.pushes.unsent.min(self.buffer.len() - self.gone);
                    // Pushes keep coming, so the buffer of a slow reader may never run empty.
                    if self.pushes.unsent > 0 && self.gone > self.buffer.len() / 2 {
                        self.drop_sent(core);
                    }
                    return self.wake();
                }
                Err(error) => return self.end(Trouble::Failed(error.kind())),
            }
        }
        self.drop_sent(core);
        if self.wanted_most.is_some_and(|most| self.buffer.len() <= most) {
            self.wake();
        }
    }

    /// Counts the bytes that have left, and takes them out of the buffer.
    #[inline]
    fn drop_sent(&mut self, core: &Engine) {
        core.stats.bytes_out.fetch_add(self.gone as u64, Relaxed);
        if self.gone == self.buffer.len() && self.marks.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            output::give_back(buffer);
        } else if self.gone > 0 {
            self.buffer.drain(..self.gone);
            self.marks.iter_mut().for_each(|mark| mark.end -= self.gone);
        }
        (self.gone, self.ready) = (0, self.ready - self.gone);
        self.pushes.unsent = self.pushes.unsent.min(self.buffer.len());
    }
}

#[cfg(test)]
mod tests;
