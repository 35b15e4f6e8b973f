//! The connection that STANDBY LINK has taken over, on a primary of the source. It runs no more commands.
//! `control/standby/link.rs` is the other end, and describes the protocol.
//!
//! A slow standby only blocks this connection: the link produces no further message until the earlier ones are
//! in the socket. The socket's buffers are left to the kernel, which sizes them for the round trip.

use super::socket::read_once;
use super::{Connection, End};
use crate::clients::Client;
use crate::control::standby::SILENCE_TIMEOUT;
use crate::control::standby::clock_line::ClockLine;
use crate::control::standby::dial::LOST_DATA_CODE;
use crate::control::standby::status::{LinkRecord, SERVED_LINKS_MAX, SharedRecord};
use crate::control::standby::{calls, summary};
use bytes::Bytes;
use capstan_node_engine::engine::outbox::{Outbox, ReplyConditions};
use capstan_node_engine::engine::{Engine, awake, flush};
use capstan_node_engine::standby::source::{self, SourceError};
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::pairing::read_slots;
use capstan_proto::rpc::v1;
use prost::Message;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The messages that may wait for the socket.
const QUEUED_UPDATES_MAX: usize = 2;
/// How long the standby has to read the last error. Closing a socket with unread input discards unsent output.
const LINGER_TIME: Duration = Duration::from_secs(2);

/// The receiving side of a link, which works while a send is blocked.
struct ClockReader {
    engine: Arc<Engine>,
    stream: Arc<TcpStream>,
    outbox: Arc<Outbox>,
    client: Arc<Client>,
}

impl ClockReader {
    /// Stores the standby's readings in `clock_ms`, and its lag in `record`, until the connection must end.
    async fn run(&self, clock_ms: &AtomicU64, record: &SharedRecord) -> Result<!, End> {
        let (mut input, mut buffer) = (Vec::new(), [0; 1024]);
        loop {
            let read = awake::timeout(SILENCE_TIMEOUT, self.read(&mut buffer)).await;
            let len = read.map_err(|_| {
                io::Error::other(format!("it has sent nothing for {} s", SILENCE_TIMEOUT.as_secs()))
            })??;
            if self.client.is_killed() {
                return Err(End::Killed);
            }
            if len == 0 {
                return Err(End::Closed);
            }
            self.engine.stats.bytes_in.fetch_add(len as u64, Ordering::Relaxed);
            input.extend_from_slice(&buffer[..len]);
            let line = ClockLine::take_newest(&mut input);
            if let Some(line) = line.map_err(|_| io::Error::other("it has sent an invalid line"))? {
                clock_ms.store(line.clock_ms, Ordering::SeqCst);
                let now_ms = self.engine.wall_time().0;
                record.lock().as_of_ms = line.lag_ms.map(|lag_ms| now_ms.saturating_sub(lag_ms));
            }
        }
    }

    async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            poll_fn(|context| self.stream.poll_read_ready(context)).await?;
            match read_once(&self.stream, self.outbox.tls(), buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
        }
    }
}

impl Connection {
    /// Serves a link, until it or the connection ends.
    pub(super) async fn serve_link(&mut self, request: Box<v1::LinkRequest>) -> Result<(), End> {
        let (core, client) = (Arc::clone(&self.core), Arc::clone(self.client_guard.client()));
        let (standby, source_shard) =
            (client.from, core.engine.view().shard().map_or(0, |shard| shard.number));
        let status = v1::LinkStatus { peer: standby.to_string(), source_shard, ..Default::default() };
        let Some(record) = core.control.standby.links.add_served(status) else {
            let why =
                format!("this node serves {SERVED_LINKS_MAX} links already: use a standby with fewer shards");
            self.send_now(|out| out.error(&Error::err(why))).await?;
            return Err(End::Closed);
        };
        {
            let mut record = record.lock();
            (record.wanted, record.followed) = (slot_set(&request.wanted), slot_set(&request.followed));
        }
        client.note_feed();
        let (engine, stream, outbox) = (core.engine.clone(), self.stream.clone(), self.outbox.clone());
        let (reader, clock_ms) = (ClockReader { engine, stream, outbox, client }, AtomicU64::new(0));
        let Err(end) = tokio::select! {
            biased;
            ended = reader.run(&clock_ms, &record) => ended,
            ended = self.send_updates(&request, &clock_ms, &record) => ended,
        };
        // A refused standby tries again and again, and logs the reason itself.
        let status = record.lock().status.clone();
        if status.bytes > 0 {
            let why = match end {
                _ if !status.trouble.is_empty() => status.trouble,
                End::Failed(error) => error.to_string(),
                End::Closed => "the standby has closed it".to_owned(),
                End::Killed | End::LeaseLost => "this node has closed it".to_owned(),
            };
            tracing::info!(%standby, %why, "a standby's link has ended");
        }
        Err(End::Killed)
    }

    /// Sends the messages of the link, and then the error that has ended it.
    async fn send_updates(
        &mut self,
        request: &v1::LinkRequest,
        clock_ms: &AtomicU64,
        record: &SharedRecord,
    ) -> Result<!, End> {
        self.send_now(|out| out.bulk(b"")).await?;
        let standby = Arc::clone(&self.core.control.services.standby);
        let (sender, mut updates) = mpsc::channel::<v1::LinkUpdate>(QUEUED_UPDATES_MAX);
        // The sender is dropped with this future, which ends `sending`.
        let serving = async move { Ok::<_, End>(source::serve(&standby, request, clock_ms, &sender).await) };
        let control = Arc::clone(&self.core.control);
        let sending = async {
            let mut sent_digest = Bytes::new();
            while let Some(mut update) = updates.recv().await {
                if let Some(commit) = &mut update.commit {
                    let digest = summary::own_digest(&control).await.ok_or(End::Closed)?;
                    if digest != sent_digest {
                        (commit.definitions_digest, sent_digest) = (digest.clone(), digest);
                    }
                }
                note_update(record, &update);
                self.send_bytes_now(encode_as_bulk(&update)).await?;
            }
            Ok::<_, End>(())
        };
        let (why, ()) = tokio::try_join!(biased; serving, sending)?;
        note_error(record, &why);
        if matches!(why, SourceError::UncountedLoss) {
            calls::count_loss(&control, request).await;
        }
        let code = if matches!(why, SourceError::LostData) { LOST_DATA_CODE } else { "ERR" };
        let error = Error::Custom(format!("{code} {why}").into());
        self.send_now(|out| out.error(&error)).await?;
        tokio::time::sleep(LINGER_TIME).await;
        Err(End::Closed)
    }

    /// Sends the reply that `write` produces, and waits until it is in the socket.
    async fn send_now(&mut self, write: impl FnOnce(&mut Reply)) -> Result<(), End> {
        let mut out = Reply::over(Vec::new(), Resp::Two);
        write(&mut out);
        self.send_bytes_now(out.into_bytes()).await
    }

    async fn send_bytes_now(&mut self, bytes: Vec<u8>) -> Result<(), End> {
        self.send(bytes, ReplyConditions::default()).await?;
        flush::flush_gathered();
        self.drain_output_to(0).await
    }
}

/// Encodes `update` directly into a bulk string, which saves a copy of its effects.
fn encode_as_bulk(update: &v1::LinkUpdate) -> Vec<u8> {
    let len = update.encoded_len();
    let mut bytes = format!("${len}\r\n").into_bytes();
    bytes.reserve_exact(len + 2);
    // This cannot fail: a `Vec` always has room.
    let _ = update.encode(&mut bytes);
    bytes.extend_from_slice(b"\r\n");
    bytes
}

/// Returns the slots in `runs`, or none if they are invalid. The link then ends with an error.
fn slot_set(runs: &[v1::SlotRun]) -> SlotSet {
    SlotSet::of(&read_slots(runs).unwrap_or_default())
}

fn note_update(record: &SharedRecord, update: &v1::LinkUpdate) {
    let LinkRecord { status, followed, .. } = &mut *record.lock();
    status.bytes += update.encoded_len() as u64;
    if let Some(commit) = update.commit.as_ref().filter(|it| !(it.left.is_empty() && it.joined.is_empty())) {
        let joined = slot_set(&commit.joined);
        status.copied_slots += u64::from(joined.count());
        followed.remove_all(&slot_set(&commit.left));
        followed.add_all(&joined);
    }
    if !std::mem::replace(&mut status.is_up, true) {
        tracing::info!(standby = %status.peer, "a standby follows this node");
    }
}

fn note_error(record: &SharedRecord, why: &SourceError) {
    let status = &mut record.lock().status;
    (status.is_up, status.trouble) = (false, why.to_string());
}
