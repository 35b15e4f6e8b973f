//! One link: a connection to a node, and the task that writes its requests and reads their responses.
//!
//! Responses arrive in the order of the requests. The task reads while it writes, because the node stops reading
//! while its replies are not read. A client has at most one request on a link, which bounds the queue.

use super::frames::Splitter;
use super::wire::{Control, Marker, SIGIL, Stop};
use bytes::{Bytes, BytesMut};
use capstan_proto::env::Stream;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot};

/// The free space that the input buffer gets when it has less than a quarter of this left.
const READ_BYTES: usize = 16 << 10;
/// A buffer that has grown beyond this size is not kept for the next request or response.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// Receives each push message of a link.
pub(super) type PushHandler = Box<dyn Fn(&[u8]) + Send + Sync>;

/// What the links to one node share.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) open_links: AtomicUsize,
    /// The requests that have no response yet.
    pub(super) waiting_requests: AtomicUsize,
    /// Grows whenever something arrives from the node.
    pub(super) receptions: AtomicU64,
    /// Breaks all links to the node.
    pub(super) abandoned: Notify,
}

/// The replies to a request's first commands, and what is known of the others.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Response {
    pub(crate) replies: Vec<Bytes>,
    pub(crate) ending: Ending,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Ending {
    Marker(Marker),
    /// No byte of the request has left this process, for this reason.
    NotSent(String),
    /// The link broke. Each command without a reply may or may not have run.
    Broken,
}

impl Response {
    pub(crate) fn not_sent(cause: impl Into<String>) -> Self {
        Self { replies: Vec::new(), ending: Ending::NotSent(cause.into()) }
    }
}

/// The cause for a request whose link has broken.
pub(crate) const LINK_BROKE: &str = "the connection to its node broke";

/// A link, which is closed on drop.
#[derive(Debug)]
pub(super) struct Link(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    has_output: Notify,
    dropped: Notify,
    ended: Notify,
    traffic: Arc<Traffic>,
}

#[derive(Debug, Default)]
struct Queue {
    unsent: Vec<u8>,
    /// The number of requests in `unsent`. They are the last ones in `waiting`.
    unsent_requests: usize,
    waiting: VecDeque<oneshot::Sender<Response>>,
    /// Whether the link is broken or retired, and takes no more requests.
    is_closed: bool,
}

/// A request on its way.
#[derive(Debug)]
pub(crate) struct Pending(oneshot::Receiver<Response>);

impl Pending {
    pub(crate) async fn response(self) -> Response {
        self.0.await.unwrap_or(Response { replies: Vec::new(), ending: Ending::Broken })
    }
}

impl Link {
    /// Starts the task of a link that the node has accepted.
    pub(super) fn start(stream: Stream, traffic: Arc<Traffic>, on_push: Option<PushHandler>) -> Self {
        traffic.open_links.fetch_add(1, Relaxed);
        let (queue, has_output, dropped, ended) = Default::default();
        let shared = Arc::new(Shared { queue, has_output, dropped, ended, traffic });
        tokio::spawn(Arc::clone(&shared).run(stream, on_push));
        Self(shared)
    }

    pub(super) fn send(&self, request: Vec<u8>) -> Pending {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.0.queue.lock();
        if queue.is_closed {
            let _ = sender.send(Response::not_sent(LINK_BROKE));
            return Pending(receiver);
        }
        if queue.unsent.is_empty() && queue.unsent.capacity() < request.len() {
            queue.unsent = request;
        } else {
            queue.unsent.extend_from_slice(&request);
        }
        queue.unsent_requests += 1;
        queue.waiting.push_back(sender);
        self.0.traffic.waiting_requests.fetch_add(1, Relaxed);
        if queue.unsent_requests == 1 {
            drop(queue);
            self.0.has_output.notify_one();
        }
        Pending(receiver)
    }

    /// Asks the node to respond now to the last request, if that is blocked.
    pub(super) fn cancel(&self) {
        Control::Cancel.encode(&mut self.0.queue.lock().unsent);
        self.0.has_output.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.queue.lock().is_closed
    }

    /// Returns whether the link takes requests, and has none.
    pub(super) fn is_idle(&self) -> bool {
        let queue = self.0.queue.lock();
        !queue.is_closed && queue.waiting.is_empty()
    }

    /// Waits until the link has broken. Only one task may wait.
    pub(super) async fn broken(&self) {
        self.0.ended.notified().await;
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.0.dropped.notify_one();
    }
}

impl Shared {
    async fn run(self: Arc<Self>, stream: Stream, on_push: Option<PushHandler>) {
        let ((reader, writer), mut replies) = (tokio::io::split(stream), Vec::new());
        // Reading comes before writing, so that no request is written to a link whose end has already arrived.
        tokio::select! {
            biased;
            () = self.dropped.notified() => {}
            () = self.traffic.abandoned.notified() => {}
            Err(error) = self.read(reader, &mut replies, on_push) => tracing::debug!(%error, "a link has ended"),
            Err(error) = self.write(writer) => tracing::debug!(%error, "a link has ended"),
        }
        let ended = std::mem::replace(&mut *self.queue.lock(), Queue { is_closed: true, ..Queue::default() });
        self.traffic.open_links.fetch_sub(1, Relaxed);
        self.traffic.waiting_requests.fetch_sub(ended.waiting.len(), Relaxed);
        let sent_requests = ended.waiting.len().saturating_sub(ended.unsent_requests);
        for (index, sender) in ended.waiting.into_iter().enumerate() {
            // Sending fails only if the client has left.
            let _ = sender.send(match index < sent_requests {
                true => Response { replies: std::mem::take(&mut replies), ending: Ending::Broken },
                false => Response::not_sent(LINK_BROKE),
            });
        }
        self.ended.notify_one();
    }

    async fn write(&self, mut writer: WriteHalf<Stream>) -> io::Result<!> {
        let mut bytes = Vec::new();
        loop {
            self.has_output.notified().await;
            let_other_clients_send().await;
            {
                let mut queue = self.queue.lock();
                std::mem::swap(&mut queue.unsent, &mut bytes);
                queue.unsent_requests = 0;
            }
            writer.write_all(&bytes).await?;
            writer.flush().await?;
            bytes.clear();
            if bytes.capacity() > KEPT_BYTES_MAX {
                bytes = Vec::new();
            }
        }
    }

    /// `replies` collects the replies of the oldest waiting request.
    async fn read(
        &self,
        mut reader: ReadHalf<Stream>,
        replies: &mut Vec<Bytes>,
        on_push: Option<PushHandler>,
    ) -> io::Result<!> {
        let (mut received, mut splitter) = (BytesMut::new(), Splitter::default());
        loop {
            if received.capacity() - received.len() < READ_BYTES / 4 {
                received.reserve(READ_BYTES);
            }
            if reader.read_buf(&mut received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.traffic.receptions.fetch_add(1, Relaxed);
            let is_large = received.capacity() > KEPT_BYTES_MAX;
            while let Some(len) = splitter.next_len(&received).map_err(io::Error::other)? {
                let frame = received.split_to(len).freeze();
                match (frame[0], &on_push) {
                    (SIGIL, _) => self.finish_request(&frame, replies)?,
                    (b'>', Some(on_push)) => on_push(&frame),
                    _ => replies.push(frame),
                }
            }
            if is_large && received.is_empty() {
                received = BytesMut::new();
            }
        }
    }

    fn finish_request(&self, marker: &[u8], replies: &mut Vec<Bytes>) -> io::Result<()> {
        let marker = Marker::decode(marker).ok_or_else(|| io::Error::other("a marker is malformed"))?;
        let mut queue = self.queue.lock();
        queue.is_closed |=
            matches!(marker.stop, Some(Stop::Retired | Stop::TooManyClients | Stop::GatewayHasLeft));
        let sender = queue.waiting.pop_front().ok_or_else(|| io::Error::other("a marker has no request"))?;
        drop(queue);
        self.traffic.waiting_requests.fetch_sub(1, Relaxed);
        // Sending fails only if the client has left.
        let _ = sender.send(Response { replies: std::mem::take(replies), ending: Ending::Marker(marker) });
        Ok(())
    }
}

/// Lets the other ready tasks of this worker thread run once, so that their requests share one write. Tokio runs a
/// woken task next, which would cost each request a system call.
async fn let_other_clients_send() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_resp::{Reply, Resp};
    use tokio::io::DuplexStream;

    /// Returns a link, and the node's end of it. At most `capacity` bytes are in transit.
    fn link(capacity: usize) -> (Link, DuplexStream) {
        let (ours, theirs) = tokio::io::duplex(capacity);
        (Link::start(Box::new(ours), Arc::default(), None), theirs)
    }

    fn response_bytes(replies: &str, stop: Option<Stop>) -> Vec<u8> {
        let mut out = Reply::over(Vec::new(), Resp::Two);
        out.raw(replies.as_bytes());
        Marker { stop, ..Marker::default() }.encode(&mut out);
        out.into_bytes()
    }

    #[tokio::test]
    async fn each_request_gets_the_replies_before_its_marker() {
        let (link, mut node) = link(1024);
        let (first, second) = (link.send(b"a".to_vec()), link.send(b"b".to_vec()));
        node.read_exact(&mut [0; 2]).await.unwrap();
        node.write_all(&[response_bytes(":1\r\n:2\r\n", None), response_bytes(":3\r\n", None)].concat())
            .await
            .unwrap();
        assert_eq!(first.response().await.replies, [":1\r\n", ":2\r\n"]);
        assert_eq!(second.response().await.replies, [":3\r\n"]);
        assert!(link.is_idle());
    }

    #[tokio::test]
    async fn broken_link_tells_written_requests_from_unwritten_ones() {
        let (link, mut node) = link(8);
        let written = link.send(vec![0; 64]);
        node.read_exact(&mut [0; 1]).await.unwrap();
        let unwritten = link.send(vec![0; 1]);
        node.write_all(b":1\r\n").await.unwrap();
        drop(node);
        assert_eq!(
            written.response().await,
            Response { replies: vec![":1\r\n".into()], ending: Ending::Broken }
        );
        assert_eq!(unwritten.response().await, Response::not_sent(LINK_BROKE));
        assert_eq!(link.send(vec![0; 1]).response().await, Response::not_sent(LINK_BROKE));
    }

    #[tokio::test]
    async fn cancelled_request_still_gets_its_reply() {
        let (link, mut node) = link(1024);
        let (pending, mut received) = (link.send(b"a".to_vec()), Vec::new());
        link.cancel();
        while !Control::Cancel.is_at_end_of(&received) {
            node.read_buf(&mut received).await.unwrap();
        }
        node.write_all(&response_bytes(":1\r\n", None)).await.unwrap();
        assert_eq!(pending.response().await.replies, [":1\r\n"]);
    }

    #[tokio::test]
    async fn retired_link_takes_no_more_requests() {
        let (link, mut node) = link(1024);
        let pending = link.send(b"a".to_vec());
        node.read_exact(&mut [0; 1]).await.unwrap();
        node.write_all(&response_bytes("", Some(Stop::Retired))).await.unwrap();
        pending.response().await;
        assert!(link.is_closed());
    }

    #[tokio::test]
    async fn dropping_a_link_closes_its_connection() {
        let (link, mut node) = link(1024);
        drop(link);
        assert_eq!(node.read(&mut [0; 1]).await.unwrap(), 0);
    }
}
