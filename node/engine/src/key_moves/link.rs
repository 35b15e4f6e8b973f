//! The peer connections on which the sender of a key-by-key move asks its receiver.
//!
//! A connection carries one request at a time, and is kept for the next. Closing it cancels the request. A message is
//! its length as a little-endian `u32`, followed by versioned bincode.

use super::ticket::Ticket;
use super::verdict::Verdict;
use super::{KeyMoves, receiver};
use crate::replication::wire::LinkKind;
use bytes::BytesMut;
use capstan_node_store::digest::Digest;
use capstan_proto::codec;
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::{NodeId, Position, ShardEpoch};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The format of the messages. Another one needs a feature level.
const FORMAT: u8 = 1;
const PREFIX_BYTES: usize = size_of::<u32>();
/// The maximum number of idle connections, and how long the sender keeps each.
const IDLE_LINKS_MAX: usize = 64;
const IDLE_MAX: Duration = Duration::from_secs(10);
/// How long the receiver waits for a request, or for its reply to be read.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) ticket: Ticket,
    pub(super) slot: Slot,
    /// The epoch of the primary that is asked. Any other primary refuses the request.
    pub(super) receiver_epoch: ShardEpoch,
    pub(super) step: Step,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    /// Reply once the keys that have arrived would survive a crash and a failover.
    Store,
    /// The sender has deleted the move's keys before this position of its log.
    HandOver(Position),
    /// The same for the moves of the sender's earlier primaries.
    HandOverEarlierMoves(Position),
    /// Decide about these keys. If any of them was sent, accept no more keys of the move.
    Reconcile(Vec<DoubtfulKey>),
    /// Confirm that the slot's owner, which asks, need not wait for any more keys. Otherwise the reply is `Unavailable`.
    ConfirmEmpty,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct DoubtfulKey {
    pub(super) name: Box<[u8]>,
    /// The digest of the sender's copy, if the copies are to be compared.
    pub(super) digest: Option<Digest>,
    /// Whether the move has yet to send the key.
    pub(super) is_unsent: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// One verdict for each key of the request.
    Done(Vec<Verdict>),
    /// The node is not the primary that was meant, or cannot write at present.
    Unavailable,
}

struct Link {
    stream: Stream,
    received: BytesMut,
}

impl Link {
    async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let body = codec::encode(FORMAT, message).map_err(io::Error::other)?;
        let len = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.stream.write_all(&[&len.to_le_bytes(), &body[..]].concat()).await?;
        self.stream.flush().await
    }

    /// Returns the next message. Cancel safe.
    async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            let len = self.received.first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize);
            match len {
                Some(len) if len > codec::DECODE_LIMIT => return Err(io::ErrorKind::InvalidData.into()),
                Some(len) if self.received.len() >= PREFIX_BYTES + len => {
                    let message = self.received.split_to(PREFIX_BYTES + len).split_off(PREFIX_BYTES);
                    return codec::decode(FORMAT, &message).map_err(io::Error::other);
                }
                Some(_) | None => {}
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    async fn exchange(mut self, request: &Request) -> io::Result<(Self, Reply)> {
        self.send(request).await?;
        let reply = self.receive().await?;
        Ok((self, reply))
    }
}

/// The idle connections, each with its peer and the time of its last use.
#[derive(Default)]
pub(super) struct IdleLinks(Mutex<Vec<(NodeId, Link, BootInstant)>>);

impl IdleLinks {
    fn take(&self, node: NodeId) -> Option<Link> {
        let mut idle = self.0.lock();
        let at = idle.iter().rposition(|(peer, ..)| *peer == node)?;
        Some(idle.swap_remove(at).1)
    }

    fn keep(&self, node: NodeId, link: Link, now: BootInstant) {
        let mut idle = self.0.lock();
        if idle.len() < IDLE_LINKS_MAX {
            idle.push((node, link, now));
        }
    }

    pub(super) fn sweep(&self, now: BootInstant) {
        self.0.lock().retain(|(.., used)| now.since(*used) < IDLE_MAX);
    }
}

async fn connect(moves: &KeyMoves, node: NodeId) -> io::Result<Link> {
    let stream = Box::pin(moves.replication.dial(node, LinkKind::KeyMoves)).await?;
    Ok(Link { stream, received: BytesMut::new() })
}

/// Connects to `node` for the next request, unless there is an idle connection to it.
pub(super) async fn prepare(moves: &KeyMoves, node: NodeId) -> io::Result<()> {
    if !moves.links.0.lock().iter().any(|(peer, ..)| *peer == node) {
        moves.links.keep(node, connect(moves, node).await?, moves.engine.now());
    }
    Ok(())
}

/// Sends `request` to `node`, and returns the reply. The caller limits the wait.
pub(super) async fn ask(moves: &KeyMoves, node: NodeId, request: &Request) -> io::Result<Reply> {
    let reused = match moves.links.take(node) {
        Some(link) => link.exchange(request).await.ok(),
        None => None,
    };
    // An idle connection may have been closed. Every request may be repeated.
    let (link, reply) = match reused {
        Some(exchanged) => exchanged,
        None => connect(moves, node).await?.exchange(request).await?,
    };
    moves.links.keep(node, link, moves.engine.now());
    Ok(reply)
}

/// Serves an authenticated connection until it fails. `received` holds the bytes after the first message.
pub(crate) async fn serve(moves: &Arc<KeyMoves>, stream: Stream, received: BytesMut) -> io::Result<!> {
    let mut link = Link { stream, received };
    loop {
        let request = timeout(SILENCE_MAX, link.receive()).await??;
        let verdicts = tokio::select! {
            biased;
            verdicts = receiver::answer(moves, request) => verdicts,
            _ = link.receive::<Request>() => return Err(io::Error::other("the request was cancelled")),
        };
        timeout(SILENCE_MAX, link.send(&verdicts.map_or(Reply::Unavailable, Reply::Done))).await??;
    }
}
