//! Pushes: complete RESP values that any thread can send to a client without a request.
//!
//! A push is queued after everything in the outbox. While the client's own commands run, their replies are
//! not in the outbox yet, so pushes are held back and follow those replies. A sender never waits for the
//! receiver: a client that exceeds the `pubsub` class of `client-output-buffer-limit` is disconnected. Like a
//! read, a push does not wait for the log.

use super::{Inner, Outbox, OutboxError, ReplyConditions};
use crate::config::OutputLimits;
use crate::engine::{Engine, flush, output};
use capstan_node_resp::{Reply, Resp};
use parking_lot::Mutex;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::{Context, Poll};
use std::time::Duration;

/// Once this many bytes of push messages are pending for a client, the publishing thread writes them to the
/// socket instead of deferring the write. That bounds the memory used for subscribers that keep up.
const WRITE_THRESHOLD_BYTES: usize = 16 * 1024;
/// The number of sockets that the task for push messages writes to between two yields, unless `STEPS_MAX`
/// requires more.
const WRITES_PER_STEP: usize = 32;
/// Maximum number of times that the task for push messages yields in one pass over the subscribers. Busy
/// publishers run at each yield, and could otherwise delay the last of many subscribers by seconds.
const STEPS_MAX: usize = 16;
/// How long the task for push messages sleeps after each pass over the subscribers, so that more data
/// accumulates for each socket.
const ROUND_PAUSE: Duration = Duration::from_millis(1);

/// The push-related state of an outbox.
#[derive(Default)]
pub(super) struct Pushes {
    /// Pushes that arrived while the client's commands ran.
    set_aside: Vec<u8>,
    /// An upper bound on the bytes of pushes in the outbox's buffer.
    pub(super) unsent: usize,
    /// The size in bytes of the last scheduled write, used as the initial capacity of the next buffer.
    last_round: usize,
    resp: Resp,
    is_subscriber: bool,
    /// Whether the connection is a gateway's link, which carries the pushes of many clients.
    is_link: bool,
    /// Whether a worker thread or the `FanOut` task is due to write this outbox.
    is_scheduled: bool,
    is_closed: bool,
    /// Whether push messages are held back because the client's blocked command is being served, and its
    /// reply must go first.
    is_held: bool,
}

impl Pushes {
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.set_aside = Vec::new();
    }
}

/// Appends a push to `buffer`. RESP2 has no push type, so there it becomes an array.
fn append(buffer: &mut Vec<u8>, bytes: &[u8], resp: Resp) {
    let at = buffer.len();
    buffer.extend_from_slice(bytes);
    if resp == Resp::Two
        && let Some(first @ b'>') = buffer.get_mut(at)
    {
        *first = b'*';
    }
}

impl Outbox {
    /// Sends one RESP value; a leading `>` becomes `*` in RESP2. Returns `false` if the client is gone or was
    /// disconnected.
    pub fn push(self: &Arc<Self>, core: &Arc<Engine>, bytes: &[u8]) -> bool {
        self.push_chosen(core, |_| bytes)
    }

    /// Sends the first value to a RESP3 client, the second to a RESP2 subscriber, and nothing to any other
    /// client.
    pub fn push_either(self: &Arc<Self>, core: &Arc<Engine>, resp3: &[u8], resp2_subscriber: &[u8]) -> bool {
        self.push_chosen(core, |pushes| match pushes.resp {
            Resp::Three => resp3,
            Resp::Two if pushes.is_subscriber => resp2_subscriber,
            Resp::Two => &[],
        })
    }

    #[inline]
    fn push_chosen<'b>(
        self: &Arc<Self>,
        core: &Arc<Engine>,
        choose: impl FnOnce(&Pushes) -> &'b [u8],
    ) -> bool {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let (bytes, resp) = (choose(&inner.pushes), inner.pushes.resp);
        if inner.pushes.is_closed || bytes.is_empty() {
            return !inner.pushes.is_closed;
        }
        let backlog = inner.pushes.unsent + inner.pushes.set_aside.len() + bytes.len();
        let limit = |limits: OutputLimits| {
            if inner.pushes.is_link { limits.for_link(limits.pubsub) } else { limits.pubsub }
        };
        if backlog >= WRITE_THRESHOLD_BYTES
            && (1..=backlog as u64).contains(&limit(core.config.output_limits()).hard)
        {
            inner.end(OutboxError::Overflow);
            return false;
        }
        if self.is_in_turn.load(Relaxed) || inner.pushes.is_held {
            append(&mut inner.pushes.set_aside, bytes, resp);
            self.has_set_aside.store(true, Relaxed);
            return true;
        }
        let is_direct = bytes.len() >= WRITE_THRESHOLD_BYTES
            && inner.buffer.is_empty()
            && inner.trouble.is_none()
            && self.tls.is_none();
        let written = if is_direct { self.write_directly(core, bytes, resp) } else { 0 };
        if written == bytes.len() {
            return true;
        }
        if inner.buffer.capacity() == 0 {
            inner.buffer = output::borrow();
            inner.buffer.reserve(inner.pushes.last_round);
        }
        match written {
            0 => append(&mut inner.buffer, bytes, resp),
            _ => inner.buffer.extend_from_slice(&bytes[written..]),
        }
        inner.pushes.unsent += bytes.len() - written;
        if let Some(last) = inner.marks.back_mut() {
            // The push is sent together with the pending replies before it.
            last.end = inner.buffer.len();
            return true;
        }
        inner.ready = inner.buffer.len();
        if inner.trouble.is_some() {
            // The connection's task writes when the socket becomes writable.
        } else if backlog >= WRITE_THRESHOLD_BYTES {
            inner.write(core, self);
        } else if !std::mem::replace(&mut inner.pushes.is_scheduled, true) {
            drop(guard);
            if !flush::enlist_pushes(core, self) {
                core.fan_out.enlist(core, self);
            }
        }
        true
    }

    /// Sends a push message to a RESP3 client ahead of its waiting replies. Does nothing if no reply waits.
    /// Replies can wait through a gap in the lease, but an invalidation of the client's cache must not.
    pub fn push_ahead(&self, core: &Engine, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        if inner.marks.is_empty() || inner.pushes.is_closed || inner.pushes.resp != Resp::Three {
            return;
        }
        let at = inner.ready;
        inner.buffer.splice(at..at, bytes.iter().copied());
        inner.marks.iter_mut().for_each(|mark| mark.end += bytes.len());
        inner.shared.note_inserted(at, bytes.len());
        inner.ready += bytes.len();
        if matches!(inner.trouble, None | Some(OutboxError::AwaitsLease)) {
            inner.write(core, self);
        }
    }

    /// Writes a long push message to the socket without copying it, and returns how many bytes the socket
    /// accepted. The caller holds the outbox's lock, and the outbox is empty. Errors are ignored here because
    /// they recur when the rest is written.
    fn write_directly(&self, core: &Engine, bytes: &[u8], resp: Resp) -> usize {
        let (first, rest): (&[u8], _) = match bytes {
            [b'>', rest @ ..] if resp == Resp::Two => (b"*", rest),
            _ => (&[], bytes),
        };
        let written = self.stream.try_write_vectored(&[IoSlice::new(first), IoSlice::new(rest)]).unwrap_or(0);
        core.stats.bytes_out.fetch_add(written as u64, Relaxed);
        written
    }

    /// Writes the push messages whose write was deferred to a worker thread or the `FanOut` task.
    pub(in crate::engine) fn write_pushes(&self, core: &Engine) {
        let mut inner = self.inner.lock();
        inner.pushes.is_scheduled = false;
        if inner.trouble.is_none() {
            inner.pushes.last_round = inner.pushes.unsent.min(WRITE_THRESHOLD_BYTES);
            inner.write(core, self);
        }
    }

    /// Holds push messages back until [`Self::end_turn`], so that they follow the replies. Called before the
    /// client's commands run.
    ///
    /// A relaxed store is enough. A thread that pushes because of one of these commands has acquired a lock
    /// that the command released after this store, and so sees it.
    #[inline]
    pub fn begin_turn(&self) {
        self.is_in_turn.store(true, Relaxed);
    }

    /// Returns whether the client has commands that are running, or whose replies are not in the outbox yet.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.is_in_turn.load(Relaxed) || self.is_answering.load(Acquire)
    }

    /// Polls `answer`, the result of a command that completes asynchronously. Once it is ready,
    /// [`Self::awaits_replies`] returns `true` until [`Self::answered`] is called.
    pub fn poll_answer<T>(
        &self,
        answer: Pin<&mut (impl Future<Output = T> + ?Sized)>,
        context: &mut Context<'_>,
    ) -> Poll<T> {
        self.is_answering.store(true, Release);
        let polled = answer.poll(context);
        self.is_answering.store(polled.is_ready(), Release);
        polled
    }

    /// Like [`Self::put`], for the reply to a command whose result came from [`Self::poll_answer`]. Push
    /// messages that were held back follow the reply.
    pub fn answered(
        self: &Arc<Self>,
        core: &Arc<Engine>,
        bytes: Vec<u8>,
        conditions: ReplyConditions,
    ) -> bool {
        let has_room = if bytes.is_empty() {
            output::give_back(bytes);
            true
        } else {
            self.put(core, bytes, conditions)
        };
        self.is_answering.store(false, Release);
        self.release_pushes(core) && has_room
    }

    /// Holds push messages back until [`Self::answered`] or [`Self::release_pushes`]. Called before a blocked
    /// command is served, so that its reply goes first.
    pub fn hold_pushes(&self) {
        self.inner.lock().pushes.is_held = true;
    }

    /// Ends [`Self::hold_pushes`], and sends the push messages that were held back, unless the client's
    /// commands are running. Returns `false` if the connection must handle an [`OutboxError`].
    pub fn release_pushes(self: &Arc<Self>, core: &Arc<Engine>) -> bool {
        let mut inner = self.inner.lock();
        let was_held = std::mem::take(&mut inner.pushes.is_held);
        if !was_held || self.is_in_turn.load(Relaxed) || inner.pushes.set_aside.is_empty() {
            return true;
        }
        let pushes = self.take(&mut inner);
        inner.pushes.unsent += pushes.len();
        self.put_locked(inner, core, pushes, ReplyConditions::default())
    }

    /// Like [`Self::put`], for the replies of the commands that ran since [`Self::begin_turn`]. Push messages
    /// that were held back meanwhile follow them.
    pub fn end_turn(
        self: &Arc<Self>,
        core: &Arc<Engine>,
        replies: Reply,
        conditions: ReplyConditions,
    ) -> bool {
        let (mut bytes, shared) = replies.into_parts();
        let mut inner = self.inner.lock();
        if !shared.is_empty() {
            let offset = inner.buffer.len();
            inner.shared.append(shared, offset);
        }
        self.is_in_turn.store(false, Relaxed);
        if !inner.pushes.set_aside.is_empty() {
            let pushes = self.take(&mut inner);
            inner.pushes.unsent += pushes.len();
            bytes.extend_from_slice(&pushes);
        }
        if bytes.is_empty() {
            output::give_back(bytes);
            return true;
        }
        self.put_locked(inner, core, bytes, conditions)
    }

    fn take(&self, inner: &mut Inner) -> Vec<u8> {
        if inner.pushes.is_held {
            return Vec::new();
        }
        self.has_set_aside.store(false, Relaxed);
        std::mem::take(&mut inner.pushes.set_aside)
    }

    /// Appends the push messages that were held back while the client's commands ran to `out`, which must end
    /// with a complete reply.
    #[inline]
    pub fn take_pushes(&self, out: &mut Reply) {
        if self.has_set_aside.load(Relaxed) {
            out.raw(&self.take(&mut self.inner.lock()));
        }
    }

    /// Sets the protocol version for future push messages. Returns those that were held back, which are
    /// encoded in the previous version.
    pub fn set_resp(&self, resp: Resp) -> Vec<u8> {
        let mut inner = self.inner.lock();
        inner.pushes.resp = resp;
        self.take(&mut inner)
    }

    /// Gives this connection the output limit of a gateway's link.
    pub fn mark_as_link(&self) {
        self.inner.lock().pushes.is_link = true;
    }

    /// Records whether the client has any subscription.
    pub fn set_subscriber(&self, is_subscriber: bool) {
        self.inner.lock().pushes.is_subscriber = is_subscriber;
    }

    /// Accepts no more push messages, and drops those that were held back.
    pub fn close_pushes(&self) {
        self.inner.lock().pushes.close();
    }

    /// Returns the number of unsent bytes of pushes.
    #[must_use]
    pub fn unsent_pushes(&self) -> usize {
        let inner = self.inner.lock();
        inner.pushes.unsent + inner.pushes.set_aside.len()
    }

    /// Returns whether the client was disconnected for too many unread pushes.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.inner.lock().trouble == Some(OutboxError::Overflow)
    }

    /// Polls until the outbox is no longer blocked on its socket.
    pub fn poll_unblocked(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.inner.lock();
        if inner.trouble != Some(OutboxError::Blocked) {
            return Poll::Ready(());
        }
        inner.register_waker(context);
        Poll::Pending
    }
}

/// The queue of outboxes whose push messages a background task writes, concurrently with the publishers. The
/// task makes repeated passes over the queue, so a subscriber gets all messages since the last pass in one
/// write. An outbox is listed at most once.
#[derive(Debug, Default)]
pub struct FanOut {
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    outboxes: Vec<Arc<Outbox>>,
    is_running: bool,
}

impl FanOut {
    fn enlist(&self, core: &Arc<Engine>, outbox: &Arc<Outbox>) {
        let mut queue = self.queue.lock();
        queue.outboxes.push(outbox.clone());
        if !std::mem::replace(&mut queue.is_running, true) {
            drop(queue);
            core.spawn(fan_out(core.clone()));
        }
    }

    /// Takes all queued outboxes for the background task's next pass. Returns `None` if there are none; the
    /// task must then exit.
    fn next_round(&self) -> Option<Vec<Arc<Outbox>>> {
        let mut queue = self.queue.lock();
        queue.is_running = !queue.outboxes.is_empty();
        queue.is_running.then(|| std::mem::take(&mut queue.outboxes))
    }
}

async fn fan_out(core: Arc<Engine>) {
    while let Some(round) = core.fan_out.next_round() {
        for outboxes in round.chunks(WRITES_PER_STEP.max(round.len().div_ceil(STEPS_MAX))) {
            tokio::task::yield_now().await;
            // A worker thread writes its deferred replies when it parks. This loop keeps it from parking, so
            // write them here.
            flush::flush_gathered();
            outboxes.iter().for_each(|outbox| outbox.write_pushes(&core));
        }
        drop(round);
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}
