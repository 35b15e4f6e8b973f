//! Runs a search on every shard that it concerns, and merges the answers. `docs/internals/search.md` has the
//! design.
//!
//! [`gather`] accounts for the slots, [`link`] carries the questions to other nodes, and [`shard`] answers them
//! under the lease. A search that is short and local completes in the first poll of its future.

pub(crate) mod cursors;
mod delete;
mod gather;
mod link;
mod shard;

use crate::clients::pause::Pause;
use crate::engine::Engine;
use crate::resp::{Reply, Resp};
use crate::services::Services;
use capstan_node_indexes::{Answer, Command, Failure, Info, Outcome, Pace, Plan, Query, Schema};
use capstan_proto::env::BootInstant;
use capstan_search::{Collector, Hits};
use cursors::Cursors;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The timeout of a search without TIMEOUT. It outlasts a failover.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The longest timeout, which also applies to `TIMEOUT 0` and to the deletions of FT.DROPINDEX.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The maximum number of searches that run outside the worker threads at once. Others wait.
const THREADS_MAX: usize = 16;
/// Running the later stages of an aggregation takes about as long as copying its rows this number of times.
const STAGES_COST: usize = 8;

pub(crate) struct Search {
    engine: Arc<Engine>,
    services: Arc<Services>,
    pause: Arc<Pause>,
    links: link::Pool,
    threads: Arc<Semaphore>,
    pub(crate) cursors: Cursors,
}

/// The client of a search.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) resp: Resp,
    /// Whether the search reads the copy of this node, a replica of a plain group.
    pub(crate) reads_replica: bool,
}

type Work<T> = Box<dyn FnMut(&Pace<'_>) -> Result<T, Failure> + Send>;

impl Search {
    pub(crate) fn new(services: Arc<Services>, pause: Arc<Pause>) -> Arc<Self> {
        Arc::new_cyclic(|me: &Weak<Self>| {
            services.searcher.get_or_init(|| me.clone());
            let (engine, threads) = (services.engine.clone(), Arc::new(Semaphore::new(THREADS_MAX)));
            Self {
                engine,
                services,
                pause,
                links: link::Pool::default(),
                threads,
                cursors: Cursors::default(),
            }
        })
    }

    /// Frees idle cursors and connections. Call this once a second.
    pub(crate) fn sweep(&self, now: BootInstant) {
        self.engine.indexes.tick();
        self.links.sweep(now);
        self.cursors.sweep(now);
    }

    /// Runs `command` on all slots of the index, and returns the reply.
    pub(crate) async fn run(
        self: Arc<Self>,
        schema: Arc<Schema>,
        command: Command,
        caller: Caller,
    ) -> Result<Vec<u8>, Failure> {
        let began = self.engine.now();
        let query = self.parse(schema, Arc::new(command), began.after(TIMEOUT_DEFAULT)).await?;
        let deadline = began.after(timeout_of(&query));
        let (mut answers, search) = (self.gather(&query, &caller, deadline).await?, Arc::clone(&self));
        let reply = move |pace: &Pace<'_>| search.reply(&query, &mut answers, caller.resp, deadline, pace);
        self.work(deadline, Box::new(reply)).await
    }

    async fn parse(
        &self,
        schema: Arc<Schema>,
        command: Arc<Command>,
        deadline: BootInstant,
    ) -> Result<Arc<Query>, Failure> {
        self.work(deadline, Box::new(move |pace| Query::parse(&schema, &command, pace).map(Arc::new))).await
    }

    /// Merges `answers` into a reply. They are left as they are if that is too much work for `pace`.
    pub(crate) fn reply(
        &self,
        query: &Query,
        answers: &mut Vec<Answer>,
        resp: Resp,
        deadline: BootInstant,
        pace: &Pace<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let bytes = capstan_search::limits::RESULT_BYTES
            .check(answers.iter().map(|answer| answer.memory_bytes(query)).sum())?;
        let cost = if matches!(query.plan, Plan::Aggregate(_)) {
            STAGES_COST + query.command.bytes() / 16
        } else {
            1
        };
        pace.count_bytes(bytes.saturating_mul(cost))?;
        let (mut hits, mut reduced, mut info) = (Hits::default(), Vec::new(), Info::default());
        for answer in answers.drain(..) {
            match (answer.outcome, query.request()) {
                (Outcome::Hits(more), Some(request)) => hits.merge(more, request),
                (Outcome::Reduced(more), _) => reduced.push(more),
                (Outcome::Info(more), _) => info.merge(more),
                (Outcome::Hits(_) | Outcome::Statistics(_) | Outcome::Deleted, _) => {}
            }
        }
        let mut out = Reply::over(Vec::with_capacity(bytes), resp);
        match &query.plan {
            Plan::Search(request) => hits.into_page(request).write(request, &mut out),
            Plan::Aggregate(aggregation) => {
                let is_overdue = |_| self.engine.now() >= deadline;
                let mut collector = Collector::new(aggregation, &is_overdue);
                let added = collector.add_page(hits.into_page(&aggregation.request));
                let merged =
                    added.and_then(|()| reduced.into_iter().try_for_each(|more| collector.merge(more)));
                // The answers are used up, so even a timeout must not lead to another call.
                let mut table = merged
                    .and_then(|()| collector.into_table())
                    .map_err(|error| Failure::Refused(format!("ERR {error}")))?;
                match aggregation.cursor {
                    Some(options) => {
                        self.cursors.open(&self.engine, &query.schema, table, options, &mut out)?
                    }
                    None => table.write(usize::MAX, &mut out),
                }
            }
            Plan::Info => info.write(&query.schema, &mut out),
            Plan::Delete => out.ok(),
        }
        Ok(out.into_bytes())
    }

    /// Tries `work` on this thread. If it is too long for a worker thread, runs it again on another one.
    async fn work<T: Send + 'static>(&self, deadline: BootInstant, mut work: Work<T>) -> Result<T, Failure> {
        match work(&Pace::on_worker()) {
            Err(Failure::Stopped) => {}
            result => return result,
        }
        let result = Arc::new(Mutex::new(Err(Failure::Stopped)));
        let shared = Arc::clone(&result);
        Box::pin(self.on_thread(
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
    async fn on_thread(&self, deadline: BootInstant, mut work: Work<()>) -> Result<(), Failure> {
        let permit = tokio::time::timeout(
            deadline.since(self.engine.now()),
            Arc::clone(&self.threads).acquire_owned(),
        )
        .await;
        let permit =
            permit.map_err(|_| Failure::Unavailable("other searches were using all threads".into()))?;
        let (engine, caller) = (Arc::clone(&self.engine), Arc::new(()));
        let waiting = Arc::downgrade(&caller);
        let thread = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&Pace::Until(&|| engine.now() >= deadline || waiting.strong_count() == 0))
        });
        thread.await.unwrap_or_else(|_| Err(Failure::Unavailable("a node was stopping".into())))
    }
}

pub(crate) fn timeout_of(query: &Query) -> Duration {
    match (&query.plan, query.request().and_then(|request| request.timeout_ms)) {
        (Plan::Delete, _) | (_, Some(0)) => TIMEOUT_MAX,
        (_, Some(milliseconds)) => Duration::from_millis(milliseconds as u64).min(TIMEOUT_MAX),
        (_, None) => TIMEOUT_DEFAULT,
    }
}
