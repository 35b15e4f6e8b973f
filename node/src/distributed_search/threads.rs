//! Runs each piece of a search on the worker thread if it is short, and otherwise on a thread that may block.

use super::Search;
use super::scheduler::{Job, long_turns};
use capstan_node_live_indexes::{Failure, Pace};
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::sync::Arc;

/// The threads that the long searches of clients and of other nodes leave for short ones.
const SHORT_THREADS: usize = 8;

/// Returns the most pieces that run outside the worker threads at once. Others wait. Each thread takes megabytes from
/// the allocator, which no budget counts.
pub(super) fn count_max() -> usize {
    2 * long_turns() + SHORT_THREADS
}

type Work<T> = Box<dyn FnMut(&Pace<'_>) -> Result<T, Failure> + Send>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Thread {
    Pooled,
    /// Ends with its piece. A large result is freed by another thread, and the allocator would keep its pages for a
    /// pooled one until that works again.
    Own,
}

impl Search {
    /// Like [`Self::work`], within the turns and the memory of `job`.
    pub(super) async fn work_for<T: Send + 'static>(
        &self,
        job: &Arc<Job>,
        mut work: Work<T>,
    ) -> Result<T, Failure> {
        match work(&Pace::on_worker()) {
            Err(Failure::Stopped) => {}
            result => return result,
        }
        let thread = if job.is_long() { Thread::Own } else { Thread::Pooled };
        let (deadline, job) = (job.deadline, Arc::clone(job));
        let metered =
            move |pace: &Pace<'_>| job.meter(&|| pace.should_stop(0), |meter| work(&Pace::Metered(meter)));
        self.work_on_thread(thread, deadline, Box::new(metered)).await
    }

    /// Tries `work` on this thread. If it is too long for a worker thread, runs it again on another one.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        deadline: BootInstant,
        mut work: Work<T>,
    ) -> Result<T, Failure> {
        let on_worker = work(&Pace::on_worker());
        match on_worker {
            Err(Failure::Stopped) => self.work_on_thread(Thread::Pooled, deadline, work).await,
            result => result,
        }
    }

    pub(super) async fn work_on_thread<T: Send + 'static>(
        &self,
        thread: Thread,
        deadline: BootInstant,
        mut work: Work<T>,
    ) -> Result<T, Failure> {
        let result = Arc::new(Mutex::new(Err(Failure::Stopped)));
        let shared = Arc::clone(&result);
        Box::pin(self.on_thread(
            thread,
            deadline,
            Box::new(move |pace| {
                *shared.lock() = work(pace);
                Ok(())
            }),
        ))
        .await?;
        std::mem::replace(&mut *result.lock(), Err(Failure::Stopped))
    }

    /// Runs `work` on a thread that may block. Dropping the future stops it.
    async fn on_thread(
        &self,
        thread: Thread,
        deadline: BootInstant,
        mut work: Work<()>,
    ) -> Result<(), Failure> {
        let permit = tokio::time::timeout(
            deadline.since(self.engine.now()),
            Arc::clone(&self.threads).acquire_owned(),
        )
        .await;
        let permit =
            permit.map_err(|_| Failure::Unavailable("other searches were using all threads".into()))?;
        let (engine, caller) = (Arc::clone(&self.engine), Arc::new(()));
        let waiting = Arc::downgrade(&caller);
        let (sender, result) = tokio::sync::oneshot::channel();
        let run = move || {
            let result = work(&Pace::Until(&|| engine.now() >= deadline || waiting.strong_count() == 0));
            drop((work, permit));
            let _ = sender.send(result);
        };
        match thread {
            Thread::Pooled => drop(tokio::task::spawn_blocking(run)),
            Thread::Own => {
                let runtime = tokio::runtime::Handle::current();
                let started = std::thread::Builder::new().name("search".into()).spawn(move || {
                    let _entered = runtime.enter();
                    run();
                });
                started.map_err(|error| {
                    Failure::Unavailable(format!("a node could not start a thread ({error})"))
                })?;
            }
        }
        result.await.unwrap_or_else(|_| Err(Failure::Unavailable("a node was stopping".into())))
    }
}
