//! The loop of one client connection: read, run the complete commands, check the lease, and send the replies.
//! One such pass is a *turn*. This is the I/O side of the hot path.
//!
//! Each connection is a task on tokio's workers, and its commands run inline under their lanes' locks. A turn
//! does one read and one write, so a pipeline costs two system calls. Nothing more is read from a client
//! while too many replies wait for its socket, so its pending output is bounded (I12): a turn adds at most
//! [`output::FLUSH_BYTES`] plus one reply. Buffers are borrowed from the worker thread for one turn, so an
//! idle connection owns none.

pub mod accept;
mod paused;

use crate::clients::answer::{IfLeft, Later};
use crate::clients::{Activity, Client, Place};
use crate::commands::framework::session::Session;
use crate::commands::framework::session::sync::Pouring;
use crate::config::{Key, Verdict};
use crate::core::NodeCore;
use crate::dispatch::input::Input;
use crate::dispatch::{self, LongCall, Ran, Scratch, Step, prefetch};
use crate::engine::outbox::{Outbox, Stamp, Trouble, WAITING_MAX};
use crate::engine::{flush, output};
use crate::resp::{Reply, Resp};
use capstan_io::tls;
use capstan_proto::env::Boot;
use rustix::net::RecvFlags;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// A connection yields to the worker's other tasks after this many consecutive turns without waiting for the
/// client.
const TURNS_IN_A_ROW: u32 = 16;
/// Input of more than this many bytes takes long to execute, so the worker first sends the replies that it
/// has buffered.
const LONG_INPUT: usize = 16 * 1024;
/// A read of at most this many bytes is treated as a possible single command, whose key is prefetched.
const SINGLE: usize = 1024;

/// Why a connection ends.
#[derive(Debug)]
enum End {
    /// The client disconnected, or a command closed the connection.
    Closed,
    /// The server disconnected the client, because it exceeded a buffer limit or was killed.
    Cut,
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
    /// Whether the read had to wait, which let the worker's other tasks run.
    waited: bool,
}

struct Connection {
    core: Arc<NodeCore>,
    stream: Arc<TcpStream>,
    place: Place,
    session: Session,
    input: Input,
    /// All output to the client goes through this outbox.
    outbox: Arc<Outbox>,
}

/// Serves a client until its connection ends.
pub async fn serve(core: Arc<NodeCore>, stream: Arc<TcpStream>, place: Place) {
    core.engine.stats.connections.fetch_add(1, Ordering::Relaxed);
    let mut session = Session { client: Some(place.client().clone()), ..Session::default() };
    crate::commands::framework::login::greet(&core, &mut session);
    let outbox = place.client().outbox().cloned().unwrap_or_else(|| Arc::new(Outbox::new(stream.clone())));
    if let Some(tls) = outbox.tls() {
        crate::commands::framework::login::log_in_by_certificate(&core, &mut session, tls);
    }
    let mut connection = Connection { core, stream, place, session, input: Input::default(), outbox };
    match connection.run().await {
        Ok(()) | Err(End::Closed | End::Cut) => {}
        Err(End::LeaseLost) => {
            tracing::debug!(client = connection.place.client().id, "closed: the lease ended")
        }
        Err(End::Failed(error)) => tracing::debug!(client = connection.place.client().id, %error, "closed"),
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.core.lanes().unwatch(&mut self.session.watched);
        self.end_pushes();
        self.outbox.close_tls();
        if self.outbox.has_overflowed() {
            let client = self.place.client();
            tracing::warn!(
                client = client.id,
                from = %client.from,
                "client-output-buffer-limit of class pubsub reached: the connection is closed"
            );
            self.core.gauges.cut_for_output.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Connection {
    async fn run(&mut self) -> Result<(), End> {
        let ended = self.turns().await;
        self.end_pushes();
        if matches!(ended, Ok(()) | Err(End::Closed)) {
            // Send the replies of executed commands once they are released. A client that the server
            // disconnected gets none.
            self.wait_until_at_most(0).await?;
        }
        ended
    }

    /// Ends the client's subscriptions, and accepts no more pushes for it.
    fn end_pushes(&self) {
        self.outbox.close_pushes();
        self.core.pubsub.forget(self.place.client());
    }

    async fn turns(&mut self) -> Result<(), End> {
        let mut turns = 0;
        loop {
            self.wait_until_at_most(WAITING_MAX).await?;
            let read =
                if self.session.listens().is_some() { self.read_or_tell().await } else { self.read().await };
            let Some(read) = read? else { continue };
            if read.len == 0 {
                return Ok(());
            }
            if !read.waited || self.input.pending().len() > LONG_INPUT {
                // Send the buffered replies of other clients, so that a client that sends continuously does
                // not delay them.
                flush::depart();
            }
            if read.waited
                && read.len <= SINGLE
                && prefetch::announce(self.core.lanes(), self.input.pending())
            {
                self.input.set_aside();
                let_others_read().await;
                prefetch::prefetch(self.core.lanes());
            }
            while !self.turn().await? {
                // There is more input to execute. First wait until the pending output is small enough.
                self.wait_until_at_most(WAITING_MAX).await?;
            }
            turns = if read.waited { 0 } else { turns + 1 };
            if turns >= TURNS_IN_A_ROW {
                turns = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Reads the available input, and releases the input buffer while waiting. Returns `None` if the outbox
    /// needs the connection's attention first.
    async fn read(&mut self) -> Result<Option<Read>, End> {
        let Self { stream, input, core, outbox, .. } = self;
        let mut waited = false;
        let len = poll_fn(|context| {
            loop {
                match stream.poll_read_ready(context) {
                    Poll::Pending => {
                        input.idle();
                        waited = true;
                        return outbox.poll_trouble(context).map(|_| Ok(None));
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Ready(Ok(())) => match read_once(stream, outbox.tls(), input.room()) {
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

    /// Like `read`, but sends maintenance notifications while it waits. Returns `None` after sending any.
    async fn read_or_tell(&mut self) -> Result<Option<Read>, End> {
        let Some(mut listening) = self.session.listening.take() else { return Ok(None) };
        let read = tokio::select! {
            biased;
            pushes = listening.unasked() => self.send(pushes, Stamp::default()).await.map(|()| None),
            read = self.read() => read,
        };
        self.session.listening = Some(listening);
        read
    }

    /// Waits until at most `bytes_max` bytes of replies are pending, and writes them to the socket if the
    /// outbox is blocked.
    async fn wait_until_at_most(&mut self, most: usize) -> Result<(), End> {
        let Self { core, stream, place, outbox, .. } = self;
        loop {
            match poll_fn(|context| outbox.poll_at_most(most, context)).await {
                None => return Ok(()),
                Some(Trouble::LeaseLost) => return Err(End::LeaseLost),
                Some(Trouble::Overflow) => return Err(End::Cut),
                Some(Trouble::Failed(kind)) => return Err(End::Failed(kind.into())),
                Some(Trouble::Blocked) => {
                    while !outbox.write(&core.engine) {
                        wait_for_socket(core, stream, place.client(), outbox).await?;
                    }
                    place.client().note_drained(core.now());
                }
            }
        }
    }

    /// Executes the complete commands and sends their replies. Returns whether all input has been processed.
    async fn turn(&mut self) -> Result<bool, End> {
        let mut out = Reply::over(output::borrow(), self.session.resp);
        let mut ran = Ran::default();
        self.outbox.begin_turn();
        let Self { core, session, input, .. } = self;
        let step = flush::gathering_pushes(|| {
            Scratch::with(|scratch| dispatch::run(core, session, input, &mut out, scratch, &mut ran))
        });
        self.note(&ran, &step);
        if !ran.pause.is_zero() {
            tokio::time::sleep(ran.pause).await;
        }
        let last_command = || crate::commands::table().all().get(ran.last_command?).copied();
        if let Some(listening) = self.session.listens()
            && let Some(pushes) = listening.ahead_of(last_command(), matches!(step, Step::Held))
        {
            self.send(pushes, Stamp::default()).await?;
        }
        self.end_turn(out, &ran).await?;
        match step {
            Step::Drained => Ok(true),
            // Yield, because a client that reads its replies as fast as they are produced would otherwise
            // monopolize the worker.
            Step::Flush | Step::GiveWay => {
                tokio::task::yield_now().await;
                // Send the replies that other clients got meanwhile, so that this client does not delay them.
                flush::depart();
                Ok(false)
            }
            Step::Close => Err(End::Closed),
            Step::Busy(busy) => {
                dispatch::turn(&self.core, busy).await;
                Ok(false)
            }
            Step::Held => self.held().await.map(|()| false),
            Step::Moving(way) => {
                way.passed(&*self.core.engine.env.clock).await;
                Ok(false)
            }
            Step::Long(call) => self.long(call).await.map(|()| false),
            Step::Later => self.later().await.map(|()| false),
        }
    }

    /// Updates the client's entry in the client list after a turn.
    fn note(&self, ran: &Ran, step: &Step) {
        let session = &self.session;
        self.place.client().note(&Activity {
            // `ran.at` is unset if nothing ran in this turn: the request is incomplete, or a long command ran
            // before the turn.
            at: if ran.at == Boot::default() { self.core.now() } else { ran.at },
            command: ran.last_command,
            owed: step.owes_an_answer(),
            db: session.db,
            resp: if session.resp == Resp::Two { 2 } else { 3 },
            multi: session.multi.as_ref().map_or(-1, |multi| multi.queue.len() as i32),
            queued: session.multi.as_ref().map_or(0, |multi| multi.size),
            readonly: session.readonly,
            query: self.input.size(),
            waiting: 0,
        });
    }

    /// Runs a potentially long command on a blocking thread.
    async fn long(&mut self, call: Box<LongCall>) -> Result<(), End> {
        let call = Arc::new(call);
        loop {
            // The semaphore is never closed. The permit is held until the thread is done.
            let room = call.room(&self.core, &self.session).acquire().await;
            self.outbox.begin_turn();
            let (core, call) = (self.core.clone(), call.clone());
            let mut session = std::mem::take(&mut self.session);
            let run = move || {
                let mut out = Reply::over(Vec::new(), session.resp);
                let ran = call.run(&core, &mut session, &mut out);
                (session, out, ran)
            };
            let done = tokio::task::spawn_blocking(run).await;
            drop(room);
            let (session, out, ran) = done.map_err(|_| End::Closed)?;
            self.session = session;
            self.end_turn(out, &ran.as_ref().copied().unwrap_or_default()).await?;
            let clock = &*self.core.engine.env.clock;
            match ran {
                Ok(_) if self.session.closing => return Err(End::Closed),
                Ok(_) => return self.later().await,
                Err(Some(way)) => way.passed(clock).await,
                Err(None) => self.held().await?,
            }
        }
    }

    /// Waits for a deferred reply and sends it. If the command is abandoned when its client disconnects, the
    /// socket is read meanwhile to detect that, so that no element is popped for a client that is gone. Input
    /// that arrives meanwhile counts as one request against `client-query-buffer-limit`.
    async fn later(&mut self) -> Result<(), End> {
        if let Some(pouring) = self.session.pouring.take() {
            return self.pour(pouring).await;
        }
        let Some(Later { mut answer, if_left }) = self.session.later.take() else { return Ok(()) };
        self.place.client().note_blocked(true);
        let was_strict = self.core.engine.log.in_sync().is_strict();
        let most = self.core.config().size(Key::ClientQueryBufferLimit);
        let outbox = self.outbox.clone();
        let mut answer = poll_fn(|context| outbox.poll_answer(answer.as_mut(), context));
        let answer = loop {
            if self.input.pending().len() as u64 > most {
                self.core.gauges.cut_for_query.fetch_add(1, Ordering::Relaxed);
                return Err(End::Cut);
            }
            tokio::select! {
                biased;
                answer = &mut answer => break answer,
                read = self.read(), if if_left == IfLeft::GivenUp => match read? {
                    Some(Read { len: 0, .. }) => return Err(End::Closed),
                    Some(_) => {}
                    None => self.wait_until_at_most(WAITING_MAX).await?,
                },
            }
        };
        self.place.client().note_blocked(false);
        let stamp = answer.stamp_on(&self.core.engine, was_strict);
        let mut out = Reply::over(output::borrow(), self.session.resp);
        match answer.reply {
            Ok(Some(bytes)) => out.raw(&bytes),
            Ok(None) => out.null_array(),
            Err(error) => {
                dispatch::count_late_error(&self.core, self.place.client().last_command(), &error);
                out.error(&error);
            }
        }
        if !self.session.wants_late_answer() {
            out.truncate(0);
        }
        self.session.note_written(answer.stamp.tenure.epoch, answer.stamp.batch);
        if outbox.answered(&self.core.engine, out.into_bytes(), stamp) {
            return Ok(());
        }
        self.wait_until_at_most(WAITING_MAX).await
    }

    /// Streams an RDB file as fast as the client reads it, and then closes the connection.
    async fn pour(&mut self, mut pouring: Box<Pouring>) -> Result<(), End> {
        loop {
            // Hold the permit only while producing a piece, because the client may take arbitrarily long to
            // read it.
            let room = self.core.whole_room.acquire().await;
            let next = pouring.next(self.core.clone()).await;
            drop(room);
            let Some((piece, rest)) = next else { return Err(End::Closed) };
            self.wait_until_at_most(0).await?;
            if self.place.client().is_killed() {
                // Deleting the client's ACL user closes only the read side of the socket, so check for a kill
                // here.
                return Err(End::Cut);
            }
            self.send(piece, Stamp::default()).await?;
            pouring = rest;
        }
    }

    /// Sends the replies of a turn, followed by the pushes that arrived during it.
    async fn end_turn(&mut self, out: Reply, ran: &Ran) -> Result<(), End> {
        if self.session.closing || self.session.pouring.is_some() {
            self.end_pushes();
        }
        if std::mem::take(&mut self.session.has_subscribed) {
            Box::pin(self.core.pubsub.announced()).await;
        }
        if self.outbox.end_turn(&self.core.engine, out.into_bytes(), ran.stamp()) {
            return Ok(());
        }
        self.wait_until_at_most(WAITING_MAX).await
    }

    /// Sends `bytes` through the outbox, and waits if too much output is pending.
    async fn send(&mut self, bytes: Vec<u8>, stamp: Stamp) -> Result<(), End> {
        if bytes.is_empty() {
            output::give_back(bytes);
            return Ok(());
        }
        if self.outbox.put(&self.core.engine, bytes, stamp) {
            return Ok(());
        }
        self.wait_until_at_most(WAITING_MAX).await
    }
}

/// Lets the worker's other ready connections run once. Unlike tokio's `yield_now`, this does not poll for new
/// I/O events, which would cost a system call.
async fn let_others_read() {
    let mut they_had_their_turn = false;
    poll_fn(|context| match std::mem::replace(&mut they_had_their_turn, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// Waits until the socket is writable. Fails if the pending output exceeds the client's output buffer limit.
async fn wait_for_socket(
    core: &NodeCore,
    stream: &TcpStream,
    client: &Client,
    outbox: &Outbox,
) -> Result<(), End> {
    let (limits, waiting) = (core.config().output_limits(), outbox.waiting());
    let limit = if client.is_subscriber() { limits.pubsub } else { limits.normal };
    let now = core.now();
    if let Verdict::Over = limit.judge(waiting as u64, None, now) {
        core.gauges.cut_for_output.fetch_add(1, Ordering::Relaxed);
        return Err(End::Cut);
    }
    client.note_waiting(waiting);
    tokio::select! {
        biased;
        () = poll_fn(|context| outbox.poll_unblocked(context)) => Ok(()),
        writable = stream.writable() => Ok(writable?),
    }
}

/// Reads once with recv(2), which is cheaper than read(2) on a socket. After a short read, it marks the
/// socket as not ready in tokio, which saves a read that would return `WouldBlock`.
fn read_once(stream: &TcpStream, tls: Option<&tls::Session>, room: &mut [u8]) -> io::Result<usize> {
    if let Some(tls) = tls {
        return tls.read(stream, room);
    }
    let whole = room.len();
    let mut read = None;
    let outcome = stream.try_io(Interest::READABLE, || {
        let (len, _) =
            rustix::io::retry_on_intr(|| rustix::net::recv(stream, &mut *room, RecvFlags::empty()))?;
        read = Some(len);
        if len > 0 && len < whole { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    match read {
        Some(len) => Ok(len),
        None => outcome.map(|()| 0),
    }
}
