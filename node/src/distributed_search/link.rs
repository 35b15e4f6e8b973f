//! The connections on which nodes ask each other for their parts of a search.
//!
//! A connection carries one question at a time, and is kept for the next. Closing it cancels the question. A message
//! is its length as a little-endian `u32`, a format byte, and the bincode of a [`Question`], a [`CursorRequest`], a
//! question by labels, or a result.

use super::Search;
use super::forward::CursorRequest;
use super::scheduler::{Job, LONG_TURNS_MAX, Origin, WAITING_MAX};
use bytes::BytesMut;
use capstan_node_engine::services::search_link::{self, Searcher};
use capstan_node_live_indexes::{Answer, Command, Failure, Pace, Part, Query, Role, Schema};
use capstan_proto::codec::{self, CodecError};
use capstan_proto::env::{BootInstant, BoxFuture, Stream};
use capstan_proto::ids::NodeId;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The format of the messages. Another one needs a feature level.
const FORMAT: u8 = 1;
/// Takes the place of [`FORMAT`] in a [`CursorRequest`].
const CURSOR_FORMAT: u8 = 2;
/// Takes the place of [`FORMAT`] in a question by labels.
pub(super) const LABELS_FORMAT: u8 = 3;
/// The maximum number of connections to one node. Further questions wait. The long ones that run or wait there leave
/// some connections for short ones.
const CONNECTIONS_MAX: usize = WAITING_MAX + 2 * LONG_TURNS_MAX;
/// The asking node closes a connection that was idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// How long the answering node waits for a question, or for its answer to be read.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 4096;
const PREFIX_BYTES: usize = size_of::<u32>();
/// A response and its decoded answer together take about this many times the size of the response.
const DECODED_SIZE_FACTOR: usize = 3;

const _: () = assert!(capstan_search_engine::limits::RESULT_BYTES.max < codec::DECODE_LIMIT);

#[derive(Serialize, Deserialize)]
struct Question {
    index: String,
    query_hash: u64,
    command: Command,
    part: Part,
    timeout_us: u64,
}

#[derive(Default)]
pub(super) struct Pool(Mutex<BTreeMap<NodeId, Arc<Peer>>>);

struct Peer {
    permits: Semaphore,
    /// Each with the time of its last use.
    idle: Mutex<Vec<(Link, BootInstant)>>,
}

struct Link {
    stream: Stream,
    received: BytesMut,
}

impl Pool {
    fn peer(&self, node: NodeId) -> Arc<Peer> {
        let new_peer = || Arc::new(Peer { permits: Semaphore::new(CONNECTIONS_MAX), idle: Mutex::default() });
        Arc::clone(self.0.lock().entry(node).or_insert_with(new_peer))
    }

    pub(super) fn sweep(&self, now: BootInstant) {
        self.0.lock().retain(|_, peer| {
            let mut idle = peer.idle.lock();
            idle.retain(|(_, used)| now.since(*used) < IDLE_MAX);
            !idle.is_empty() || Arc::strong_count(peer) > 1
        });
    }
}

impl Link {
    async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.stream.write_all(message).await?;
        self.stream.flush().await
    }

    /// Returns the length of the next message. Cancel safe.
    async fn next_len(&mut self) -> io::Result<usize> {
        self.fill(PREFIX_BYTES).await?;
        let len = self.received.first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize);
        len.filter(|len| *len <= codec::DECODE_LIMIT)
            .ok_or_else(|| io::Error::other("a message of a search is too long"))
    }

    /// Returns the next message without its length. Cancel safe.
    async fn receive(&mut self) -> io::Result<BytesMut> {
        let len = self.next_len().await?;
        self.fill(PREFIX_BYTES + len).await?;
        // The peer sends nothing more before it has a response.
        Ok(std::mem::take(&mut self.received).split_off(PREFIX_BYTES))
    }

    /// Reads until at least `len` bytes are received.
    async fn fill(&mut self, len: usize) -> io::Result<()> {
        while self.received.len() < len {
            self.received.reserve(len.max(READ_BYTES) - self.received.len());
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    encode_in(FORMAT, value)
}

fn encode_in(format: u8, value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    let body = codec::encode(format, value).map_err(|error| malformed(&error))?;
    Ok([&(body.len() as u32).to_le_bytes(), &body[..]].concat())
}

fn malformed(error: &CodecError) -> Failure {
    Failure::Refused(format!("ERR Two nodes cannot exchange a message of this search: {error}"))
}

impl Search {
    /// Asks `node` for its part. The caller limits the wait.
    pub(super) async fn ask_peer(
        &self,
        node: NodeId,
        query: &Query,
        part: Part,
        job: &Arc<Job>,
    ) -> io::Result<Result<Answer, Failure>> {
        let key_bytes =
            if let Role::Target { counted_keys } = &part.role { size_of_val(&counted_keys[..]) } else { 0 };
        let bytes = query.command.bytes() + key_bytes;
        let (index, query_hash) = (query.schema.name.clone(), query.schema.query_hash());
        let command = Command::clone(&query.command);
        let question = |timeout_us| Question { index, query_hash, command, part, timeout_us };
        if !query.command.is_profiled() {
            return self.ask_in_format(node, FORMAT, bytes, job, question).await;
        }
        let profiled = self.ask_in_format(node, FORMAT, bytes, job, question).await?;
        Ok(profiled.map(|(answer, profile)| Answer { profile, ..answer }))
    }

    /// Sends a question of about `bytes` to `node`, and returns its answer. `question` gets the microseconds that are
    /// left once a connection is free. The caller limits the wait.
    pub(super) async fn ask_in_format<Q: Serialize + Send + 'static, A: DeserializeOwned + Send + 'static>(
        &self,
        node: NodeId,
        format: u8,
        bytes: usize,
        job: &Arc<Job>,
        question: impl FnOnce(u64) -> Q + Send,
    ) -> io::Result<Result<A, Failure>> {
        let (peer, deadline) = (self.links.peer(node), job.deadline);
        let _permit = peer.permits.acquire().await;
        let link = self.link_to(node, &peer).await?;
        let question = question(deadline.since(self.engine.now()).as_micros() as u64);
        let encode =
            move |pace: &Pace<'_>| pace.count_bytes(bytes).and_then(|()| encode_in(format, &question));
        match self.work(deadline, Box::new(encode)).await {
            Ok(message) => self.exchange(&peer, link, &message, deadline, &|bytes| job.reserve(bytes)).await,
            Err(failure) => Ok(Err(failure)),
        }
    }

    /// Decodes a question of another node.
    pub(super) async fn decode_question<Q: DeserializeOwned + Send + 'static>(
        &self,
        format: u8,
        message: BytesMut,
    ) -> Result<Q, Failure> {
        let decode = move |pace: &Pace<'_>| {
            pace.count_bytes(message.len())?;
            codec::decode(format, &message).map_err(|error| malformed(&error))
        };
        self.work(self.engine.now().after(SILENCE_MAX), Box::new(decode)).await
    }

    /// Sends `request` to `node`. The result is `None` if that has no such cursor. The caller limits the wait.
    pub(super) async fn ask_cursor_holder(
        &self,
        node: NodeId,
        request: &CursorRequest,
        deadline: BootInstant,
    ) -> io::Result<Result<Option<Vec<u8>>, Failure>> {
        let peer = self.links.peer(node);
        let _permit = peer.permits.acquire().await;
        let link = self.link_to(node, &peer).await?;
        match encode_in(CURSOR_FORMAT, request) {
            // The rows have left the cursor, so the reply must be taken even beyond the budget.
            Ok(message) => self.exchange(&peer, link, &message, deadline, &|_| true).await,
            Err(failure) => Ok(Err(failure)),
        }
    }

    async fn link_to(&self, node: NodeId, peer: &Peer) -> io::Result<Link> {
        let idle = peer.idle.lock().pop();
        Ok(match idle {
            Some((link, _)) => link,
            None => Link {
                stream: Box::pin(search_link::dial(&self.services, node)).await?,
                received: BytesMut::new(),
            },
        })
    }

    /// Sends `message`, and returns the result in the response if `reserve` grants its memory.
    async fn exchange<T: DeserializeOwned + Send + 'static>(
        &self,
        peer: &Peer,
        mut link: Link,
        message: &[u8],
        deadline: BootInstant,
        reserve: &(dyn Fn(usize) -> bool + Sync),
    ) -> io::Result<Result<T, Failure>> {
        let exchanged = async {
            link.send(message).await?;
            let len = link.next_len().await?;
            if reserve(len * DECODED_SIZE_FACTOR) { link.receive().await.map(Some) } else { Ok(None) }
        }
        .await;
        // If the node has restarted, its other connections are broken too.
        let Some(response) = exchanged.inspect_err(|_| peer.idle.lock().clear())? else {
            return Ok(Err(Failure::Stopped));
        };
        peer.idle.lock().push((link, self.engine.now()));
        let decode = move |pace: &Pace<'_>| {
            pace.count_bytes(response.len())?;
            codec::decode(FORMAT, &response).map_err(|error| malformed(&error))?
        };
        Ok(self.work(deadline, Box::new(decode)).await)
    }

    async fn serve_link(self: Arc<Self>, mut link: Link) -> io::Result<!> {
        loop {
            let message = timeout(SILENCE_MAX, link.receive()).await??;
            let response = tokio::select! {
                biased;
                response = self.respond(message) => response,
                _ = link.receive() => return Err(io::Error::other("the search was cancelled")),
            };
            let response = response.or_else(|failure| encode(&Err::<Answer, _>(failure)));
            timeout(SILENCE_MAX, link.send(&response.map_err(|_| io::ErrorKind::InvalidData)?)).await??;
        }
    }

    async fn respond(self: &Arc<Self>, message: BytesMut) -> Result<Vec<u8>, Failure> {
        let began = self.engine.now();
        if message.first() == Some(&CURSOR_FORMAT) {
            let request = codec::decode(CURSOR_FORMAT, &message).map_err(|error| malformed(&error))?;
            let reply = Box::pin(self.run_forwarded(request)).await?;
            let bytes = reply.as_ref().map_or(0, Vec::len);
            let encode = move |pace: &Pace<'_>| {
                pace.count_bytes(bytes).and_then(|()| encode(&Ok::<_, Failure>(&reply)))
            };
            return self.work(self.engine.now().after(SILENCE_MAX), Box::new(encode)).await;
        }
        if message.first() == Some(&LABELS_FORMAT) {
            return Box::pin(self.respond_by_labels(message)).await;
        }
        let Question { index, query_hash, command, part, timeout_us } =
            self.decode_question(FORMAT, message).await?;
        let deadline = began.after(Duration::from_micros(timeout_us).min(Query::TIMEOUT_MAX));
        let schema = match &command {
            Command::DeleteDropped(parts) => Some(Schema::parse(&index, parts)?),
            Command::Search(_)
            | Command::Aggregate(_)
            | Command::OldAggregate(_)
            | Command::AggregateBatch(..)
            | Command::Hybrid(..)
            | Command::TagValues(_)
            | Command::Profile(..)
            | Command::Info
            | Command::Delete => self.engine.indexes.schema(index.as_bytes()).ok(),
        };
        let schema = schema
            .filter(|schema| schema.query_hash() == query_hash)
            .ok_or_else(Failure::other_definition)?;
        let _query_memory = self.scheduler.admit_query(command.parsed_bytes_max(&schema))?;
        let (query, part) = (&self.parse(schema, Arc::new(command), deadline).await?, &part);
        let attempt = |job| async move {
            let answer = self.answer(query, part.clone(), &job).await?;
            let bytes = capstan_search_engine::limits::RESULT_BYTES.check(answer.memory_bytes(query))?;
            let is_profiled = query.command.is_profiled();
            let encode = move |pace: &Pace<'_>| {
                pace.count_bytes(bytes)?;
                pace.hold(bytes)?;
                match is_profiled {
                    true => encode(&Ok::<_, Failure>((&answer, &answer.profile))),
                    false => encode(&Ok::<_, Failure>(&answer)),
                }
            };
            self.work_for(&job, Box::new(encode)).await
        };
        self.scheduler.run(Origin::Peer, deadline, attempt).await
    }
}

impl Searcher for Search {
    fn serve(self: Arc<Self>, stream: Stream, received: BytesMut) -> BoxFuture<'static, io::Error> {
        Box::pin(async move {
            let Err(error) = self.serve_link(Link { stream, received }).await;
            error
        })
    }
}
