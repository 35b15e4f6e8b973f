//! The write half of a peer connection, with a queue for the bytes that its socket has not accepted yet.

use bytes::{Buf, Bytes};
use capstan_node_store::frame::Frame;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// Copying a frame below this size costs less than a system call of its own.
const JOINED_FRAME_BYTES_MAX: usize = 32 << 10;

/// The write half of a follower's connection, shared by the task that serves the follower and the batcher.
#[derive(Clone)]
pub struct FollowerOut {
    pub(super) shared: Arc<Mutex<Out>>,
    /// The encoded message that requests an acknowledgement from the replica.
    pub(super) ack_request: Bytes,
}

impl std::fmt::Debug for FollowerOut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FollowerOut(..)")
    }
}

pub(super) struct Out {
    sink: Box<dyn AsyncWrite + Send + Unpin>,
    pub(super) queue: VecDeque<(Bytes, u64)>,
    pub(super) queued: usize,
    /// The newest batch that was queued.
    pub(super) newest: u64,
    /// The newest batch that was completely written to the socket.
    pub(super) sent: u64,
    failed: Option<io::ErrorKind>,
}

impl Out {
    pub(super) fn add(&mut self, bytes: Bytes, number: u64) {
        self.queued += bytes.len();
        self.newest = self.newest.max(number);
        self.queue.push_back((bytes, number));
    }

    /// Writes queued bytes until the queue is empty or the socket is full.
    pub(super) fn write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(kind) = self.failed {
            return Poll::Ready(Err(kind.into()));
        }
        while let Some((bytes, number)) = self.queue.front_mut() {
            if bytes.is_empty() {
                self.sent = self.sent.max(*number);
                self.queue.pop_front();
                continue;
            }
            match Pin::new(&mut *self.sink).poll_write(context, bytes) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0)) => return self.fail(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Err(error)) => return self.fail(error),
                Poll::Ready(Ok(taken)) => {
                    bytes.advance(taken);
                    self.queued -= taken;
                }
            }
        }
        match Pin::new(&mut *self.sink).poll_flush(context) {
            Poll::Ready(Err(error)) => self.fail(error),
            done @ (Poll::Ready(Ok(())) | Poll::Pending) => done,
        }
    }

    fn fail(&mut self, error: io::Error) -> Poll<io::Result<()>> {
        self.failed = Some(error.kind());
        self.queue.clear();
        self.queued = 0;
        Poll::Ready(Err(error))
    }
}

impl FollowerOut {
    /// Wraps the write half of a connection.
    #[must_use]
    pub fn new(sink: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        let out =
            Out { sink: Box::new(sink), queue: VecDeque::new(), queued: 0, newest: 0, sent: 0, failed: None };
        Self { shared: Arc::new(Mutex::new(out)), ack_request: Bytes::new() }
    }

    /// Sets the message that requests an acknowledgement from the replica.
    #[must_use]
    pub fn with_ack_request(self, ask: Bytes) -> Self {
        Self { ack_request: ask, ..self }
    }

    /// Sends bytes other than a log frame, and waits until they and all earlier bytes are written to the
    /// socket.
    pub async fn send(&self, bytes: Bytes) -> io::Result<()> {
        self.shared.lock().add(bytes, 0);
        self.flush().await
    }

    /// Sends frames from the log, and waits like [`Self::send`]. Small ones are joined to save system calls.
    pub async fn send_frames(&self, frames: &[Frame]) -> io::Result<()> {
        for run in frames.chunk_by(|a, b| a.bytes().len().max(b.bytes().len()) < JOINED_FRAME_BYTES_MAX) {
            let bytes = match run {
                [frame] => frame.bytes().clone(),
                _ => Vec::from_iter(run.iter().map(|frame| &frame.bytes()[..])).concat().into(),
            };
            self.shared.lock().add(bytes, run.last().map_or(0, Frame::number));
        }
        self.flush().await
    }

    /// Waits until everything queued is written to the socket. Cancel safe.
    pub async fn flush(&self) -> io::Result<()> {
        poll_fn(|context| self.shared.lock().write(context)).await
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.shared.lock().queued
    }
}
