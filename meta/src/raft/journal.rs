//! Writes to the store: on a dedicated thread if the store blocks, and otherwise in the caller's task.
//!
//! Writes are executed in the order of the calls, and one flush covers all writes that are waiting for it.
//! After one failure every later write fails too, so nothing is written after a missing write. The journal
//! counts started and completed writes, so that a stalled disk can be distinguished from an idle one.

use capstan_proto::env::{Op, Pace, Store};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of writes queued for the thread. openraft awaits each of its writes, so this is never
/// reached in practice.
const QUEUED_WRITES_MAX: usize = 64;

/// The point at which a write counts as complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// The write is visible to reads.
    Visible,
    /// The write has been flushed to disk.
    Durable,
}

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

pub(super) struct Job {
    ops: Vec<Op>,
    visible: Option<oneshot::Sender<io::Result<()>>>,
    durable: Option<Done>,
}

/// Counters of started and completed writes.
#[derive(Debug, Default)]
struct WriteCounters {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl WriteCounters {
    fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    fn end(&self, writes: u64) {
        self.ended.fetch_add(writes, Ordering::Relaxed);
    }
}

/// A snapshot of the journal's write counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct WriteProgress {
    /// The number of writes that have not completed yet.
    pub(super) pending: u64,
    /// The total number of completed writes.
    pub(super) completed: u64,
}

/// The handle to the writer thread.
#[derive(Clone)]
pub(super) struct Writer {
    jobs: mpsc::Sender<Job>,
    count: Arc<WriteCounters>,
}

impl Writer {
    async fn send(&self, job: Job) -> io::Result<()> {
        self.count.begin();
        self.jobs.send(job).await.map_err(|_| stopped())
    }
}

/// The handle through which all writes to the meta server's store go, once the store is open.
#[derive(Clone)]
pub(super) enum Journal {
    Thread(Writer),
    Inline(Arc<dyn Store>, Duration),
}

fn stopped() -> io::Error {
    io::Error::other("the store's writer has stopped")
}

impl Journal {
    /// Takes ownership of `store`, and starts a writer thread if the store blocks. The thread exits when the
    /// last clone of the journal is dropped.
    pub(super) fn start(store: Arc<dyn Store>) -> io::Result<Self> {
        match store.pace() {
            Pace::Inline(flush_takes) => Ok(Self::Inline(store, flush_takes)),
            Pace::Blocking => {
                let (jobs, queue) = mpsc::channel(QUEUED_WRITES_MAX);
                let count = Arc::new(WriteCounters::default());
                let counts = Arc::clone(&count);
                let thread = std::thread::Builder::new().name("meta-journal".to_owned());
                thread.spawn(move || run_writer(&*store, queue, &counts))?;
                Ok(Self::Thread(Writer { jobs, count }))
            }
        }
    }

    /// Returns the current write counters. They are always zero for a store that does not block.
    pub(super) fn progress(&self) -> WriteProgress {
        let Self::Thread(Writer { count, .. }) = self else { return WriteProgress::default() };
        // Read `ended` before `begun`. A write that completes in between is then counted as pending, and no
        // write is counted as completed without being counted as begun.
        let ended = count.ended.load(Ordering::Relaxed);
        WriteProgress { pending: count.begun.load(Ordering::Relaxed).saturating_sub(ended), completed: ended }
    }

    /// Writes `ops` atomically, and returns once they are visible or durable, as `until` specifies.
    pub(super) async fn write(&self, ops: Vec<Op>, until: Until) -> io::Result<()> {
        match self {
            Self::Inline(store, flush_takes) => {
                store.write(ops)?;
                match until {
                    Until::Visible => Ok(()),
                    Until::Durable => flush(&**store, *flush_takes).await,
                }
            }
            Self::Thread(writer) => {
                let (tx, rx) = oneshot::channel();
                let job = match until {
                    Until::Visible => Job { ops, visible: Some(tx), durable: None },
                    Until::Durable => {
                        let done: Done = Box::new(move |result| drop(tx.send(result)));
                        Job { ops, visible: None, durable: Some(done) }
                    }
                };
                writer.send(job).await?;
                rx.await.map_err(|_| stopped())?
            }
        }
    }

    /// Writes `ops` atomically, returns once they are visible, and calls `durable` once they are flushed.
    pub(super) async fn append(
        &self,
        ops: Vec<Op>,
        durable: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        match self {
            Self::Inline(store, flush_takes) => {
                store.write(ops)?;
                durable(flush(&**store, *flush_takes).await);
                Ok(())
            }
            Self::Thread(writer) => {
                let (tx, rx) = oneshot::channel();
                let job = Job { ops, visible: Some(tx), durable: Some(Box::new(durable)) };
                writer.send(job).await?;
                rx.await.map_err(|_| stopped())?
            }
        }
    }
}

async fn flush(store: &dyn Store, takes: Duration) -> io::Result<()> {
    if !takes.is_zero() {
        tokio::time::sleep(takes).await;
    }
    store.flush()
}

fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

fn run_writer(store: &dyn Store, mut queue: mpsc::Receiver<Job>, count: &WriteCounters) {
    let mut failed: Option<io::Error> = None;
    let mut waiting: Vec<Done> = Vec::new();
    while let Some(first) = queue.blocking_recv() {
        let mut next = Some(first);
        let mut taken = 0;
        while let Some(job) = next {
            taken += 1;
            let result = match &failed {
                Some(error) => Err(clone_error(error)),
                None => store.write(job.ops),
            };
            if let (Err(error), None) = (&result, &failed) {
                failed = Some(clone_error(error));
            }
            waiting.extend(job.durable);
            if let Some(visible) = job.visible {
                // The caller may have been cancelled. The write still takes effect.
                let _ = visible.send(result);
            }
            next = queue.try_recv().ok();
        }
        if waiting.is_empty() {
            count.end(taken);
            continue;
        }
        if failed.is_none() {
            failed = store.flush().err();
        }
        for done in waiting.drain(..) {
            done(failed.as_ref().map_or(Ok(()), |error| Err(clone_error(error))));
        }
        count.end(taken);
    }
}
