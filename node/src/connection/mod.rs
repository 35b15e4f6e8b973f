//! The loop of one client connection: read, run the complete commands, check the lease, and send the replies.
//! One such pass is a *turn*. This module does the I/O, and `dispatch` executes the commands.
//!
//! Each connection is a task on tokio's worker threads, and its commands run inline under their lanes' locks.
//! A turn does one read and one write, so a pipeline costs two system calls. Nothing more is read from a
//! client while too many replies wait for its socket, so its pending output is bounded (I12): a turn adds at
//! most [`output::FLUSH_BYTES`] plus one reply. Buffers are borrowed from the worker thread for one turn, so
//! an idle connection owns none.
//!
//! Without a pipeline, a GET costs two system calls, and about three quarters of its time is in the kernel. The
//! ready connections of a worker thread already move in step: all read (`dispatch/prefetch.rs`), all execute, and
//! all send (`engine/flush.rs`). One loop with its own epoll for all of them, in place of the tasks, took 12 to
//! 16% less CPU time in a prototype. That prototype had no outbox, client list, TLS or second thread. A real one
//! needs them, and must hand a socket back to a task whenever a command waits or the socket is full. So every
//! connection would have two owners and two paths, and no idle thread could take over a busy one's clients.
//! Revisit that if tokio gets a way to poll many sockets from one task.

pub mod accept;
mod deferred;
mod gateway;
mod link;
mod paused;
mod replication;
mod socket;
mod standby;

use crate::clients::{Activity, ClientGuard, ClientKind};
use crate::commands::framework::session::Session;
use crate::core::NodeCore;
use crate::dispatch::input::Input;
use crate::dispatch::{self, LongCall, NextStep, Postponed, RunSummary, Scratch, prefetch};
use capstan_node_engine::engine::outbox::{Outbox, OutboxError, PENDING_BYTES_MAX, ReplyConditions};
use capstan_node_engine::engine::{flush, output};
use capstan_node_resp::{Reply, Resp};
use capstan_proto::env::BootInstant;
use socket::{read_once, wait_for_socket};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::net::TcpStream;

/// A connection yields to the other tasks of its worker thread after this many consecutive reads that found
/// input without waiting.
const CONSECUTIVE_TURNS_MAX: u32 = 16;
/// Input of more than this many bytes takes long to execute, so the worker thread first sends the replies
/// that it has buffered for other clients.
const LONG_INPUT_BYTES: usize = 16 * 1024;
/// Input of at most this many bytes is checked for being exactly one command, so that its key can be
/// prefetched while other connections are read.
const SINGLE_COMMAND_BYTES_MAX: usize = 1024;

/// Why a connection ends.
#[derive(Debug)]
enum End {
    /// The client disconnected, or a command closed the connection.
    Closed,
    /// The server disconnected the client, because it exceeded a buffer limit or was killed.
    Killed,
    /// The lease ended after commands had executed. Their outcome must stay unknown to the client (rule
    /// `reply-under-lease`).
    LeaseLost,
    Failed(io::Error),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

/// The result of one read from the socket.
struct Read {
    /// The number of bytes read, or 0 at the end of the stream.
    len: usize,
    /// Whether the read had to wait for input, which let the other tasks of the worker thread run.
    waited: bool,
}

struct Connection {
    core: Arc<NodeCore>,
    stream: Arc<TcpStream>,
    client_guard: ClientGuard,
    session: Session,
    /// The state of a gateway client.
    forwarding: crate::forwarding::ClientState,
    input: Input,
    /// All output to the client goes through this outbox.
    outbox: Arc<Outbox>,
    /// The number of tenures (uninterrupted leases) when the client was last known to be connected.
    connected_in_tenure: u64,
}

/// Serves a client until its connection ends. `connected_in_tenure` is the tenure count from before the
/// client connected.
pub async fn serve(
    core: Arc<NodeCore>,
    stream: Arc<TcpStream>,
    client_guard: ClientGuard,
    connected_in_tenure: u64,
) {
    core.engine.stats.connections.fetch_add(1, Ordering::Relaxed);
    let is_sentinel = Some(client_guard.client().to.port()) == core.config().sentinel_port();
    let (client, kind) = (Some(client_guard.client().clone()), client_guard.client().kind);
    let mut session = Session { client, is_sentinel, kind, ..Session::default() };
    if kind == ClientKind::Link {
        (session.link, session.authenticated) = (Some(Box::default()), true);
    } else {
        crate::commands::framework::login::reset_to_default_user(&core, &mut session);
    }
    let outbox =
        client_guard.client().outbox().cloned().unwrap_or_else(|| Arc::new(Outbox::new(stream.clone())));
    if kind == ClientKind::Link {
        outbox.mark_as_link();
    }
    if let Some(tls) = outbox.tls() {
        crate::commands::framework::login::log_in_by_certificate(&core, &mut session, tls);
    }
    let (input, forwarding) = Default::default();
    let mut connection =
        Connection { core, stream, client_guard, session, forwarding, input, outbox, connected_in_tenure };
    match connection.run().await {
        Ok(()) | Err(End::Closed | End::Killed) => {}
        Err(End::LeaseLost) => {
            tracing::debug!(client = connection.client_guard.client().id, "closed: the lease ended")
        }
        Err(End::Failed(error)) => {
            tracing::debug!(client = connection.client_guard.client().id, %error, "closed")
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.core.lanes().unwatch(&mut self.session.watched);
        self.end_pushes();
        self.outbox.close_tls();
        if self.outbox.has_overflowed() {
            let client = self.client_guard.client();
            tracing::warn!(
                client = client.id,
                from = %client.from,
                "client-output-buffer-limit of class pubsub reached: the connection is closed"
            );
            self.core.gauges.output_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Connection {
    async fn run(&mut self) -> Result<(), End> {
        let ended = self.turns().await;
        self.end_pushes();
        if matches!(ended, Ok(()) | Err(End::Closed)) {
            // Send the replies of executed commands, which may still be waiting for the log. A client that
            // the server disconnected gets none.
            self.drain_output_to(0).await?;
        }
        ended
    }

    /// Ends the client's subscriptions, and accepts no more pushes for it.
    fn end_pushes(&self) {
        self.outbox.close_pushes();
        self.session.channels(&self.core).forget(self.client_guard.client());
    }

    async fn turns(&mut self) -> Result<(), End> {
        let mut turns = 0;
        loop {
            self.drain_output_to(PENDING_BYTES_MAX).await?;
            if self.has_waited_through_gap() {
                // Check now, so that input that the client sends after the gap is not taken for abandoned.
                self.run_input().await?;
                continue;
            }
            let read = if self.session.active_notices().is_some() {
                self.read_or_notify().await
            } else {
                self.read().await
            };
            let Some(read) = read? else { continue };
            if read.len == 0 {
                return Ok(());
            }
            if read.waited {
                self.note_fresh_input();
            }
            if !read.waited || self.input.pending().len() > LONG_INPUT_BYTES {
                // Send the buffered replies of other clients, so that a client that sends continuously does
                // not delay them.
                flush::flush_gathered();
            }
            if read.waited
                && read.len <= SINGLE_COMMAND_BYTES_MAX
                && self.session.kind == ClientKind::Direct
                && prefetch::announce(self.core.lanes(), self.input.pending())
            {
                self.input.release_buffer();
                let_others_read().await;
                prefetch::prefetch(self.core.lanes());
            }
            self.run_input().await?;
            turns = if read.waited { 0 } else { turns + 1 };
            if turns >= CONSECUTIVE_TURNS_MAX {
                turns = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Executes all complete commands in the input, unless their client has left during a gap in the lease.
    async fn run_input(&mut self) -> Result<(), End> {
        loop {
            if let Some(until) = self.session.throttled_until.take() {
                // The timer counts milliseconds. The remainder is added to the next delay.
                let millis = until.since(self.core.now()).as_millis() as u64;
                if millis > 0 {
                    tokio::time::sleep(std::time::Duration::from_millis(millis)).await;
                }
            }
            if self.has_waited_through_gap() {
                Box::pin(self.check_after_gap()).await?;
            }
            let is_drained = match self.session.kind {
                ClientKind::Direct | ClientKind::Link => self.turn(None).await?,
                ClientKind::Gateway => Box::pin(self.forward()).await?,
            };
            if is_drained {
                return Ok(());
            }
            // There is more input to execute. First wait until the pending output is small enough.
            self.limit_output().await?;
        }
    }

    /// Reads the available input, and releases the input buffer while waiting. Returns `None` if the outbox
    /// reports a full socket or an error first, which `drain_output_to` then handles.
    async fn read(&mut self) -> Result<Option<Read>, End> {
        let Self { stream, input, core, outbox, .. } = self;
        let mut waited = false;
        let len = poll_fn(|context| {
            loop {
                match stream.poll_read_ready(context) {
                    Poll::Pending => {
                        input.idle();
                        waited = true;
                        return outbox.poll_error(context).map(|_| Ok(None));
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Ready(Ok(())) => match read_once(stream, outbox.tls(), input.free_space()) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        done => return Poll::Ready(done.map(Some)),
                    },
                }
            }
        })
        .await?;
        let Some(len) = len else { return Ok(None) };
        input.filled(len);
        core.engine.stats.bytes_in.fetch_add(len as u64, Ordering::Relaxed);
        Ok(Some(Read { len, waited }))
    }

    /// Like `read`, but also sends this client's maintenance notifications (pushes about failovers and
    /// migrations) while it waits. Returns `None` after sending any.
    async fn read_or_notify(&mut self) -> Result<Option<Read>, End> {
        let Some(mut listening) = self.session.notices.take() else { return Ok(None) };
        let read = tokio::select! {
            biased;
            pushes = listening.idle_pushes() => self.send(pushes, ReplyConditions::default()).await.map(|()| None),
            read = self.read() => read,
        };
        self.session.notices = Some(listening);
        read
    }

    /// Waits until at most `bytes_max` bytes of replies are unsent. If the outbox has found the socket full,
    /// this task writes the rest as the socket becomes writable.
    async fn drain_output_to(&mut self, bytes_max: usize) -> Result<(), End> {
        let Self { core, stream, client_guard, outbox, .. } = self;
        loop {
            match poll_fn(|context| outbox.poll_at_most(bytes_max, context)).await {
                None => return Ok(()),
                Some(OutboxError::LeaseLost) => return Err(End::LeaseLost),
                Some(OutboxError::Overflow) => return Err(End::Killed),
                Some(OutboxError::Failed(kind)) => return Err(End::Failed(kind.into())),
                Some(OutboxError::AwaitsLease) => {
                    Box::pin(core.engine.serving.until_gap_ends(&*core.engine.env.clock)).await;
                    outbox.write(&core.engine);
                }
                Some(OutboxError::Blocked) => {
                    while !outbox.write(&core.engine) {
                        wait_for_socket(core, stream, client_guard.client(), outbox).await?;
                    }
                    client_guard.client().note_drained(core.now());
                }
            }
        }
    }

    /// Waits until the pending output is small enough for more commands to run.
    ///
    /// A client may send a pipeline and close its connection at once. A direct client's pipeline runs in one turn,
    /// but a gateway client's takes several, so it goes on although its replies can no longer be sent.
    async fn limit_output(&mut self) -> Result<(), End> {
        match self.drain_output_to(PENDING_BYTES_MAX).await {
            Err(End::Failed(error))
                if self.session.kind == ClientKind::Gateway
                    && matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
                    && self.outbox.waiting() <= PENDING_BYTES_MAX =>
            {
                Ok(())
            }
            drained => drained,
        }
    }

    /// Executes the complete commands and sends their replies. Returns whether all input has been processed.
    /// A gateway client's turn has only the next `count` commands.
    async fn turn(&mut self, count: Option<usize>) -> Result<bool, End> {
        let mut out = self.outbox.reply_writer(output::borrow(), self.session.resp);
        let mut ran = RunSummary::default();
        self.outbox.begin_turn();
        let Self { core, session, input, .. } = self;
        let step = flush::gathering_pushes(|| {
            Scratch::with(|scratch| match count {
                None => dispatch::run(core, session, input, &mut out, scratch, &mut ran),
                Some(count) => dispatch::run_next(core, session, input, &mut out, scratch, &mut ran, count),
            })
        });
        if ran.batch > 0 {
            core.engine.publish_if_full();
        }
        // A command that continues on another thread has not used its wait yet.
        session.transfer_wait_timed_out &= matches!(step, NextStep::Long(_) | NextStep::Busy(_));
        self.record_activity(&ran, &step);
        if !matches!(step, NextStep::Drained | NextStep::Close)
            && self.input.pending().len() <= LONG_INPUT_BYTES
        {
            // Other connections run before this one continues, and each would allocate a buffer.
            self.input.release_buffer();
        }
        if !ran.reply_delay.is_zero() {
            tokio::time::sleep(ran.reply_delay).await;
        }
        let last_command = || crate::commands::table().all().get(ran.last_command?).copied();
        if let Some(listening) = self.session.active_notices()
            && let Some(pushes) =
                listening.pushes_before_replies(last_command(), matches!(step, NextStep::Paused))
        {
            self.send(pushes, ReplyConditions::default()).await?;
        }
        self.end_turn(out, &ran).await?;
        match step {
            NextStep::Drained => Ok(true),
            // Yield, because a client that reads its replies as fast as they are produced would otherwise
            // monopolize the worker thread.
            NextStep::Flush | NextStep::Yield => {
                tokio::task::yield_now().await;
                // Send the replies that other clients got meanwhile, so that this client does not delay them.
                flush::flush_gathered();
                Ok(false)
            }
            NextStep::Close => Err(End::Closed),
            NextStep::Busy(busy) => {
                dispatch::wait_for_lane(&self.core, busy).await;
                Ok(false)
            }
            NextStep::Paused => self.wait_while_paused().await.map(|()| false),
            NextStep::Moving(transfer) => {
                self.session.transfer_wait_timed_out = !transfer.wait(&*self.core.engine.env.clock).await;
                Ok(false)
            }
            NextStep::Long(call) => self.run_long_command(call).await.map(|()| false),
            NextStep::Later => self.await_deferred_reply().await.map(|()| false),
        }
    }

    /// Updates what CLIENT LIST shows for this client, after `dispatch::run` has returned.
    fn record_activity(&self, ran: &RunSummary, step: &NextStep) {
        let session = &self.session;
        self.client_guard.client().note(&Activity {
            // `ran.at` is unset if no command ran just now: the request is incomplete, or a long command has
            // already run on another thread.
            at: if ran.at == BootInstant::default() { self.core.now() } else { ran.at },
            command: ran.last_command,
            awaits_reply: step.is_reply_pending(),
            db: session.db,
            resp: if session.resp == Resp::Two { 2 } else { 3 },
            multi: session.multi.as_ref().map_or(-1, |multi| multi.queue.len() as i32),
            queued: session.multi.as_ref().map_or(0, |multi| multi.size),
            fieldset_bytes: session.fieldsets.bytes(),
            readonly: session.readonly,
            query: self.input.size(),
            waiting: 0,
        });
    }

    /// Runs a potentially long command on a blocking thread.
    async fn run_long_command(&mut self, call: Box<LongCall>) -> Result<(), End> {
        let call = Arc::new(call);
        loop {
            // `acquire` cannot fail, because the semaphore is never closed. The permit is held until the
            // blocking thread is done.
            let permit = call.semaphore(&self.core, &self.session).acquire().await;
            self.outbox.begin_turn();
            let (core, call, outbox) = (self.core.clone(), call.clone(), self.outbox.clone());
            let mut session = std::mem::take(&mut self.session);
            let run = move || {
                let mut out = outbox.reply_writer(Vec::new(), session.resp);
                let ran = call.run(&core, &mut session, &mut out);
                (session, out, ran)
            };
            let done = tokio::task::spawn_blocking(run).await;
            drop(permit);
            let (session, out, ran) = done.map_err(|_| End::Closed)?;
            self.session = session;
            self.session.transfer_wait_timed_out = false;
            self.end_turn(out, &ran.as_ref().copied().unwrap_or_default()).await?;
            let clock = &*self.core.engine.env.clock;
            match ran {
                Ok(_) if self.session.closing => return Err(End::Closed),
                Ok(_) => return self.await_deferred_reply().await,
                Err(Postponed::KeyIsMoving(transfer)) => {
                    self.session.transfer_wait_timed_out = !transfer.wait(clock).await
                }
                Err(Postponed::Paused) => self.wait_while_paused().await?,
            }
        }
    }

    /// Sends the replies in `out`, followed by the pushes that arrived while their commands were running.
    async fn end_turn(&mut self, out: Reply, ran: &RunSummary) -> Result<(), End> {
        if self.session.closing || self.session.is_taken_over() {
            self.end_pushes();
        }
        if std::mem::take(&mut self.session.has_subscribed) {
            Box::pin(self.core.pubsub.wait_until_announced()).await;
            if self.session.kind == ClientKind::Gateway {
                Box::pin(self.core.relay().until_subscribed()).await;
            }
        }
        if let Some(request) = self.session.link_request_mut() {
            request.reply_bytes += out.total_len() as isize;
        }
        if self.outbox.end_turn(&self.core.engine, out, ran.reply_conditions()) {
            return Ok(());
        }
        self.limit_output().await
    }

    /// Sends `bytes` through the outbox, and waits if too much output is pending.
    async fn send(&mut self, bytes: Vec<u8>, conditions: ReplyConditions) -> Result<(), End> {
        if bytes.is_empty() {
            output::give_back(bytes);
            return Ok(());
        }
        if self.outbox.put(&self.core.engine, bytes, conditions) {
            return Ok(());
        }
        self.limit_output().await
    }
}

/// Lets the other ready connections of this worker thread run once. Unlike tokio's `yield_now`, this does not
/// poll for new I/O events, which would cost a system call.
async fn let_others_read() {
    let mut has_yielded = false;
    poll_fn(|context| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}
