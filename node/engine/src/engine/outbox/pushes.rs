//! Pushes: whole RESP values that any thread sends to a client which has not asked for them.
//!
//! A push goes behind everything that the outbox holds. While the client's own commands run, their replies are not in the
//! outbox yet, so pushes are set aside and follow those replies. Nobody waits for the receiver: above the `pubsub` class of
//! `client-output-buffer-limit` it is disconnected. A push does not wait for the log, just as a read does not.

use super::{Inner, Outbox, Stamp, Trouble};
use crate::engine::{Engine, flush, output};
use crate::resp::{Reply, Resp};
use parking_lot::Mutex;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::{Context, Poll};
use std::time::Duration;

/// The sender itself writes once so many bytes wait. That bounds the memory of subscribers that keep up.
const WRITE_AT: usize = 16 * 1024;
/// The fan-out task writes to so many sockets before other tasks of its worker run.
const WRITES_IN_A_ROW: usize = 32;
/// It writes to more in a row if a round would have more steps than this. Busy publishers run between the steps, and would
/// make the last subscriber of a long round wait for seconds.
const STEPS_MAX: usize = 16;
/// The fan-out task rests for so long after a round, so that the next one has more for each socket.
const REST: Duration = Duration::from_millis(1);

/// What an outbox knows about its pushes.
#[derive(Default)]
pub(super) struct Pushes {
    /// They came while the client's commands ran.
    set_aside: Vec<u8>,
    /// At most so many bytes of the outbox's buffer are pushes.
    pub(super) unsent: usize,
    /// How many bytes the last scheduled write had: the room that the next buffer starts with.
    last_round: usize,
    resp: Resp,
    is_subscriber: bool,
    /// A worker or the fan-out task will write.
    is_scheduled: bool,
    is_closed: bool,
    /// The client's blocked command has run, and pushes are set aside until its reply is in the outbox.
    is_held: bool,
}

impl Pushes {
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.set_aside = Vec::new();
    }
}

/// RESP2 has no push type: it gets an array.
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
    /// Sends one RESP value; a leading `>` becomes `*` in RESP2. False if the client is gone or has been cut off.
    pub fn push(self: &Arc<Self>, core: &Arc<Engine>, bytes: &[u8]) -> bool {
        self.push_chosen(core, |_| bytes)
    }

    /// Sends the first value to a RESP3 client, the second to a RESP2 subscriber, and nothing to any other client.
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
        if backlog >= WRITE_AT && (1..=backlog as u64).contains(&core.config.output_limits().pubsub.hard) {
            inner.end(Trouble::Overflow);
            return false;
        }
        if self.is_in_turn.load(Relaxed) || inner.pushes.is_held {
            append(&mut inner.pushes.set_aside, bytes, resp);
            self.has_set_aside.store(true, Relaxed);
            return true;
        }
        let is_direct = bytes.len() >= WRITE_AT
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
            // It leaves with the replies in front of it.
            last.end = inner.buffer.len();
            return true;
        }
        inner.ready = inner.buffer.len();
        if inner.trouble.is_some() {
            // The connection waits for the socket, and writes.
        } else if backlog >= WRITE_AT {
            inner.write(core, self);
        } else if !std::mem::replace(&mut inner.pushes.is_scheduled, true) {
            drop(guard);
            if !flush::enlist_pushes(core, self) {
                core.fan_out.enlist(core, self);
            }
        }
        true
    }

    /// Writes a long push from the sender's bytes, without a copy, and says how much the socket took. The caller holds the
    /// lock of an empty outbox. An error shows again when the rest is written.
    fn write_directly(&self, core: &Engine, bytes: &[u8], resp: Resp) -> usize {
        let (first, rest): (&[u8], _) = match bytes {
            [b'>', rest @ ..] if resp == Resp::Two => (b"*", rest),
            _ => (&[], bytes),
        };
        let written = self.stream.try_write_vectored(&[IoSlice::new(first), IoSlice::new(rest)]).unwrap_or(0);
        core.stats.bytes_out.fetch_add(written as u64, Relaxed);
        written
    }

    /// The scheduled write.
    pub(in crate::engine) fn write_pushes(&self, core: &Engine) {
        let mut inner = self.inner.lock();
        inner.pushes.is_scheduled = false;
        if inner.trouble.is_none() {
            inner.pushes.last_round = inner.pushes.unsent.min(WRITE_AT);
            inner.write(core, self);
        }
    }

    /// The client's commands are about to run: pushes are set aside until [`Self::end_turn`].
    ///
    /// A relaxed store is enough. A sender that knows of one of these commands has taken a lock after it.
    #[inline]
    pub fn begin_turn(&self) {
        self.is_in_turn.store(true, Relaxed);
    }

    /// Whether commands of the client run, or have run and their replies are not in here yet.
    #[must_use]
    pub fn awaits_replies(&self) -> bool {
        self.is_in_turn.load(Relaxed) || self.is_answering.load(Acquire)
    }

    /// Waits for the answer of a command that answers later. Its reply is owed from the poll that ends the wait, until [`Self::answered`].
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

    /// As [`Self::put`], for the reply that [`Self::poll_answer`] has left owed.
    pub fn answered(self: &Arc<Self>, core: &Arc<Engine>, bytes: Vec<u8>, stamp: Stamp) -> bool {
        let has_room = if bytes.is_empty() {
            output::give_back(bytes);
            true
        } else {
            self.put(core, bytes, stamp)
        };
        self.is_answering.store(false, Release);
        self.release_pushes(core) && has_room
    }

    /// Sets pushes aside until [`Self::answered`] or [`Self::release_pushes`]. Called before a blocked command is served.
    pub fn hold_pushes(&self) {
        self.inner.lock().pushes.is_held = true;
    }

    /// Ends [`Self::hold_pushes`], and sends the pushes that were set aside. Returns what [`Self::put`] does.
    pub fn release_pushes(self: &Arc<Self>, core: &Arc<Engine>) -> bool {
        let mut inner = self.inner.lock();
        let was_held = std::mem::take(&mut inner.pushes.is_held);
        if !was_held || self.is_in_turn.load(Relaxed) || inner.pushes.set_aside.is_empty() {
            return true;
        }
        let pushes = self.take(&mut inner);
        inner.pushes.unsent += pushes.len();
        self.put_locked(inner, core, pushes, Stamp::default())
    }

    /// As [`Self::put`], for the replies of a turn. The pushes that were set aside follow them.
    pub fn end_turn(self: &Arc<Self>, core: &Arc<Engine>, mut bytes: Vec<u8>, stamp: Stamp) -> bool {
        let mut inner = self.inner.lock();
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
        self.put_locked(inner, core, bytes, stamp)
    }

    fn take(&self, inner: &mut Inner) -> Vec<u8> {
        if inner.pushes.is_held {
            return Vec::new();
        }
        self.has_set_aside.store(false, Relaxed);
        std::mem::take(&mut inner.pushes.set_aside)
    }

    /// Moves the pushes that were set aside behind the replies of the turn so far, which must be whole.
    #[inline]
    pub fn take_pushes(&self, out: &mut Reply) {
        if self.has_set_aside.load(Relaxed) {
            out.raw(&self.take(&mut self.inner.lock()));
        }
    }

    /// Pushes use this protocol version from now on. Returns those that were set aside in the other one.
    pub fn set_resp(&self, resp: Resp) -> Vec<u8> {
        let mut inner = self.inner.lock();
        inner.pushes.resp = resp;
        self.take(&mut inner)
    }

    /// Records whether the client has any subscription.
    pub fn set_subscriber(&self, is_subscriber: bool) {
        self.inner.lock().pushes.is_subscriber = is_subscriber;
    }

    /// Accepts no more pushes, and drops those that were set aside.
    pub fn close_pushes(&self) {
        self.inner.lock().pushes.close();
    }

    /// Bytes of pushes that have not left.
    #[must_use]
    pub fn unsent_pushes(&self) -> usize {
        let inner = self.inner.lock();
        inner.pushes.unsent + inner.pushes.set_aside.len()
    }

    /// Whether the client was cut off for the pushes that it has not read.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.inner.lock().trouble == Some(Trouble::Overflow)
    }

    /// Returns when the outbox no longer waits for its socket.
    pub fn poll_unblocked(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.inner.lock();
        if inner.trouble != Some(Trouble::Blocked) {
            return Poll::Ready(());
        }
        inner.enlist(context);
        Poll::Pending
    }
}

/// Outboxes whose pushes are written by a task, beside the publishers. The messages that are published during one round
/// share one write per subscriber in the next. An outbox is listed at most once.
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

    /// The outboxes of the next round. Without any, the task has to end.
    fn next_round(&self) -> Option<Vec<Arc<Outbox>>> {
        let mut queue = self.queue.lock();
        queue.is_running = !queue.outboxes.is_empty();
        queue.is_running.then(|| std::mem::take(&mut queue.outboxes))
    }
}

async fn fan_out(core: Arc<Engine>) {
    while let Some(round) = core.fan_out.next_round() {
        for outboxes in round.chunks(WRITES_IN_A_ROW.max(round.len().div_ceil(STEPS_MAX))) {
            tokio::task::yield_now().await;
            // This worker does not park during a round, so its replies leave here.
            flush::depart();
            outboxes.iter().for_each(|outbox| outbox.write_pushes(&core));
        }
        drop(round);
        tokio::time::sleep(REST).await;
    }
}
