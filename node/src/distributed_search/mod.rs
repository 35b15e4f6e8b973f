//! Runs a search on every shard that it concerns, and merges the answers. `docs/internals/search.md` has the
//! design.
//!
//! [`gather`] asks the shards, [`link`] carries the questions to other nodes, and [`shard`] answers them
//! under the lease. [`scheduler`] decides which long searches run. [`labels`] runs the queries by labels with the same parts.
//! A search that is short and local completes in the first poll of its future.

pub(crate) mod cursors;
mod delete;
mod export;
pub(crate) mod forward;
mod gather;
pub(crate) mod hybrid;
pub(crate) mod labels;
mod link;
mod profile;
pub(crate) mod scheduler;
mod shard;
mod threads;

use crate::clients::pause::Pause;
use crate::metrics::sampled::SampledTimes;
use capstan_io::metrics::Buckets;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::services::Services;
use capstan_node_live_indexes::{Answer, Command, Failure, Info, Outcome, Pace, Plan, Query, Schema};
use capstan_node_resp::{Reply, Resp};
use capstan_proto::env::BootInstant;
use capstan_proto::level::Level;
use capstan_search_engine::{Collector, Hits, Side};
use cursors::Cursors;
use scheduler::{Origin, Scheduler};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Merging and sorting rows takes about as long as copying them this number of times.
const SORTING_COST: usize = 8;
/// The commands whose durations are recorded.
const TIMED_COMMANDS: [&str; 3] = ["ft.search", "ft.aggregate", "ft.hybrid"];

pub(crate) struct Search {
    engine: Arc<Engine>,
    services: Arc<Services>,
    pause: Arc<Pause>,
    links: link::Pool,
    /// By position in [`TIMED_COMMANDS`].
    durations: SampledTimes,
    threads: Arc<Semaphore>,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) cursors: Cursors,
    pub(crate) finished_deletions: delete::FinishedDeletions,
}

/// The client of a search.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) resp: Resp,
    /// The name of the ACL user, whose cursors are limited.
    pub(crate) user: String,
    /// The name or alias by which the client has asked for the index.
    pub(crate) index_name: Vec<u8>,
    /// Whether the user may read every key, and so any index that gets this name during the search.
    pub(crate) reads_all_keys: bool,
    /// Whether the search reads the copy of this node, a replica of a plain group.
    pub(crate) reads_replica: bool,
}

impl Search {
    pub(crate) fn new(services: Arc<Services>, pause: Arc<Pause>) -> Arc<Self> {
        Arc::new_cyclic(|me: &Weak<Self>| {
            services.searcher.get_or_init(|| me.clone());
            let (engine, threads) = (services.engine.clone(), Arc::new(Semaphore::new(threads::count_max())));
            let scheduler = Scheduler::new(Arc::clone(&engine));
            Self {
                cursors: Cursors::new(Arc::clone(&engine), Arc::clone(&scheduler)),
                finished_deletions: delete::FinishedDeletions::default(),
                scheduler,
                engine,
                services,
                pause,
                links: link::Pool::default(),
                threads,
                durations: SampledTimes::new(TIMED_COMMANDS.len()),
            }
        })
    }

    /// Frees idle cursors and connections. Call this once a second.
    pub(crate) fn sweep(&self, now: BootInstant) {
        self.engine.indexes.tick();
        self.links.sweep(now);
        self.cursors.sweep(now);
    }

    /// Returns whether all nodes know the commands that require feature level 10.
    pub(crate) fn peers_know_all_commands(&self) -> bool {
        self.engine.lanes.open_batch().level() >= Level::EXTENDED_SEARCH
    }

    /// Returns the histogram of each command that has run.
    pub(crate) fn durations(&self) -> Vec<(String, Buckets)> {
        let commands = TIMED_COMMANDS.iter().enumerate();
        commands
            .filter_map(|(position, name)| Some((name.to_string(), self.durations.of(position)?)))
            .collect()
    }

    /// Runs `command` on all slots of the index, and returns the reply. Its timeout counts from `began`.
    pub(crate) async fn run(
        self: Arc<Self>,
        schema: Arc<Schema>,
        command: Command,
        caller: Caller,
        began: BootInstant,
    ) -> Result<Vec<u8>, Failure> {
        let timed = match command {
            Command::Search(_) => Some("ft.search"),
            Command::Aggregate(_) | Command::OldAggregate(_) => Some("ft.aggregate"),
            Command::Hybrid(..) => Some("ft.hybrid"),
            Command::Info
            | Command::TagValues(_)
            | Command::Profile(..)
            | Command::Delete
            | Command::DeleteDropped(_)
            | Command::AggregateBatch(..) => None,
        };
        let _query_memory = self.scheduler.admit_query(command.parsed_bytes_max(&schema))?;
        let (mut schema, command) = (schema, Arc::new(command));
        let reply = loop {
            let reply = self.run_since(began, Arc::clone(&schema), Arc::clone(&command), &caller).await;
            let may_restart = matches!(reply, Err(Failure::Refused(_)))
                && !matches!(*command, Command::Delete | Command::DeleteDropped(_));
            match may_restart.then(|| self.successor(&schema, &caller)).flatten() {
                Some(successor) => schema = successor,
                None => break reply,
            }
        };
        if let Some(position) = TIMED_COMMANDS.iter().position(|name| Some(*name) == timed) {
            self.durations.record(position, self.engine.now().since(began).as_nanos() as u64, 1);
        }
        reply
    }

    /// Returns the index that has taken the place of `old` through FT.ALTER, FT.SYNUPDATE or FT.ALIASUPDATE, if the permission
    /// to read `old` extends to it.
    fn successor(&self, old: &Schema, caller: &Caller) -> Option<Arc<Schema>> {
        let new = self.engine.indexes.schema(&caller.index_name).ok()?;
        let is_permitted = caller.reads_all_keys || new.definition.prefixes == old.definition.prefixes;
        (is_permitted && (&new.name, new.query_hash()) != (&old.name, old.query_hash())).then_some(new)
    }

    async fn run_since(
        self: &Arc<Self>,
        began: BootInstant,
        schema: Arc<Schema>,
        command: Arc<Command>,
        caller: &Caller,
    ) -> Result<Vec<u8>, Failure> {
        if let Some(vector_side) = command.hybrid_side(Side::Vector) {
            return Box::pin(self.run_hybrid(began, &schema, [command, vector_side.into()], caller)).await;
        }
        let query = &self.parse(schema, command, began.after(Query::STEP_TIMEOUT)).await?;
        self.check_page(query)?;
        let attempt = |job| async move {
            let mut answers = self.gather(query, caller, &job).await?;
            let (search, query, caller) = (Arc::clone(self), Arc::clone(query), caller.clone());
            self.work_for(
                &job,
                Box::new(move |pace| search.reply(began, &query, &mut answers, &caller, pace)),
            )
            .await
        };
        match self.scheduler.run(Origin::Client, began.after(self.timeout_of(query)), attempt).await {
            Err(failure) if export::is_too_large(&failure) => {
                Box::pin(self.export(query, caller)).await.unwrap_or(Err(failure))
            }
            reply => reply,
        }
    }

    pub(crate) fn timeout_of(&self, query: &Query) -> Duration {
        query.timeout(self.engine.config.size(Key::SearchTimeout))
    }

    /// Fails if `query` is an FT.SEARCH whose page reaches beyond `search-max-search-results`.
    pub(crate) fn check_page(&self, query: &Query) -> Result<(), Failure> {
        let Plan::Search(request) = &query.plan else { return Ok(()) };
        Ok(request.check_page(self.engine.config.size(Key::SearchMaxSearchResults) as usize)?)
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
        began: BootInstant,
        query: &Query,
        answers: &mut Vec<Answer>,
        caller: &Caller,
        pace: &Pace<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let bytes = capstan_search_engine::limits::RESULT_BYTES
            .check(answers.iter().map(|answer| answer.memory_bytes(query)).sum())?;
        match &query.plan {
            Plan::Aggregate(aggregation) if aggregation.computes_after_merging() => pace.require_thread()?,
            Plan::Aggregate(_) => pace.count_bytes(bytes * SORTING_COST)?,
            Plan::Search(_) | Plan::Info | Plan::Delete => pace.count_bytes(bytes)?,
        }
        pace.hold(bytes)?;
        let profiles = query.command.is_profiled().then(|| profile::take_all(answers));
        let (mut hits, mut reduced, mut info) = (Hits::default(), Vec::new(), Info::default());
        for answer in answers.drain(..) {
            match (answer.outcome, query.request()) {
                (Outcome::Hits(more), Some(request)) => hits.merge(more, request),
                (Outcome::Reduced(more), _) => reduced.push(more),
                (Outcome::Info(more), _) => info.merge(more),
                (Outcome::Hits(_) | Outcome::Statistics(_) | Outcome::Deleted, _) => {}
            }
        }
        let mut out = Reply::over(Vec::with_capacity(bytes), caller.resp);
        if profiles.is_some() {
            profile::begin_reply(&mut out);
        }
        match &query.plan {
            Plan::Search(request) => hits.into_page(request).write(request, &mut out),
            Plan::Aggregate(aggregation) => {
                // A worker has counted its work beforehand, and must not stop now that the answers are used up.
                let should_stop = |steps| !matches!(pace, Pace::Worker(_)) && pace.should_stop(steps);
                let may_hold = |bytes| pace.may_hold(bytes);
                let mut collector = Collector::new(aggregation, &should_stop, &may_hold);
                let added = collector.add_page(hits.into_page(&aggregation.request));
                let merged =
                    added.and_then(|()| reduced.into_iter().try_for_each(|more| collector.merge(more)));
                let mut table = merged.and_then(|()| collector.into_table())?;
                match aggregation.cursor {
                    Some(options) => self.cursors.open(&query.schema, caller, table, options, &mut out)?,
                    None if matches!(*query.command, Command::TagValues(_)) => {
                        table.write_tag_values(&mut out)
                    }
                    None => table.write(usize::MAX, &mut out),
                }
            }
            Plan::Info => info.write(&query.schema, self.cursors.counts(&query.schema), &mut out),
            Plan::Delete => out.ok(),
        }
        if let Some(profiles) = profiles {
            profile::end_reply(&profiles, self.engine.now().since(began), &mut out);
        }
        Ok(out.into_bytes())
    }
}
