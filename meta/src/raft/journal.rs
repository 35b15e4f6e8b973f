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

/// The maximum number of writes queued for the thread. A further write waits for room.
const QUEUED_WRITES_MAX: usize = 64;

/// Receives the result of a write, once the write is on disk or has failed.
pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Job {
    ops: Vec<Op>,
    /// `None` if the write needs no flush of its own.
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

    /// Writes `ops` atomically, and returns once they and all earlier writes are on disk.
    pub(super) async fn write(&self, ops: Vec<Op>) -> io::Result<()> {
        let (tx, rx) = oneshot::channel();
        // The caller may have been cancelled. The write still takes effect.
        self.submit(ops, Some(Box::new(move |result| drop(tx.send(result))))).await?;
        rx.await.map_err(|_| stopped())?
    }

    /// Starts an atomic write of `ops`, without waiting for the disk. If `durable` is `Some`, flushes and
    /// passes it the result. Otherwise the next flush covers the write, and reports its failure.
    pub(super) async fn submit(&self, ops: Vec<Op>, durable: Option<Done>) -> io::Result<()> {
        match self {
            Self::Inline(store, flush_takes) => {
                store.write(ops)?;
                if let Some(durable) = durable {
                    let (store, flush_takes) = (Arc::clone(store), *flush_takes);
                    tokio::spawn(async move { durable(flush(&*store, flush_takes).await) });
                }
                Ok(())
            }
            Self::Thread(writer) => writer.send(Job { ops, durable }).await,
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
            if failed.is_none() {
                failed = store.write(job.ops).err();
            }
            waiting.extend(job.durable);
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
