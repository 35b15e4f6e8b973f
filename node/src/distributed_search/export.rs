//! Cursors whose rows exceed the limits of a result. Such a cursor runs its aggregation for one [`Batch`] of keys at a
//! time, when a client reads it.

use super::cursors::{Cursors, Read};
use super::scheduler::Origin;
use super::threads::Thread;
use super::{Caller, Search};
use capstan_node_live_indexes::{Answer, Command, Failure, Outcome, Pace, Plan, Query, Schema};
use capstan_node_resp::{Reply, Resp};
use capstan_proto::search_index::Arguments;
use capstan_search_engine::{Aggregation, Batch, Collector, Error, Table, limits};
use std::sync::Arc;

/// The size at which batches aim. Each one visits all remaining matches, so they should be few.
pub(super) const BATCH_BYTES: usize = 16 << 20;
const FIRST_BATCH_KEYS: usize = 256;
/// The factor by which the number of keys grows at most from batch to batch, and shrinks if they are too large.
const RESIZE_FACTOR: usize = 16;

/// The rows that a cursor has not fetched yet.
#[derive(Clone)]
pub(crate) struct Remainder {
    schema: Arc<Schema>,
    arguments: Arc<Arguments>,
    caller: Caller,
    pub(super) batch: Batch,
}

/// A cursor whose id no client knows. Dropping this frees it.
struct Unannounced<'a> {
    cursors: &'a Cursors,
    id: u64,
}

impl Drop for Unannounced<'_> {
    fn drop(&mut self) {
        self.cursors.expire(self.id);
    }
}

pub(super) fn is_too_large(failure: &Failure) -> bool {
    [limits::RESULT_BYTES, limits::LOADED_MATCHES]
        .into_iter()
        .any(|limit| *failure == Error::Exceeded(limit).into())
}

impl Search {
    /// Opens such a cursor for `query`, and returns its first reply. Returns `None` if the query cannot have one.
    pub(super) async fn export(
        self: &Arc<Self>,
        query: &Query,
        caller: &Caller,
    ) -> Option<Result<Vec<u8>, Failure>> {
        let (Plan::Aggregate(aggregation), Command::Aggregate(arguments)) = (&query.plan, &*query.command)
        else {
            return None;
        };
        let options = aggregation.cursor.filter(|_| aggregation.is_divisible())?;
        let remainder = Remainder {
            schema: Arc::clone(&query.schema),
            arguments: Arc::new(arguments.clone()),
            // The cursor follows FT.ALTER, but no alias.
            caller: Caller {
                index_name: query.schema.name.clone().into(),
                reads_all_keys: false,
                ..caller.clone()
            },
            batch: Batch { from: Vec::new(), keys_max: FIRST_BATCH_KEYS },
        };
        let first_reply = async {
            let id = self.cursors.open_empty(query, caller, remainder.clone(), options)?;
            let unannounced = Unannounced { cursors: &self.cursors, id };
            let reply = Arc::clone(self).fetch_and_read(id, remainder, caller.resp).await?;
            std::mem::forget(unannounced);
            Ok(reply)
        };
        Some(first_reply.await)
    }

    /// Fetches batches until cursor `id` has the rows for a reply, and returns that.
    pub(crate) async fn fetch_and_read(
        self: Arc<Self>,
        id: u64,
        mut remainder: Remainder,
        resp: Resp,
    ) -> Result<Vec<u8>, Failure> {
        loop {
            if let Err(failure) = self.fetch(id, &remainder).await {
                if is_too_large(&failure) && remainder.batch.keys_max > 1 {
                    remainder.batch.keys_max = remainder.batch.keys_max.div_ceil(RESIZE_FACTOR);
                } else {
                    remainder.schema = self.successor(&remainder.schema, &remainder.caller).ok_or(failure)?;
                }
                continue;
            }
            let search = Arc::clone(&self);
            let read = move |_: &Pace<'_>| {
                let mut out = Reply::over(Vec::new(), resp);
                Ok((search.cursors.read(id, None, &mut out)?, out.into_bytes()))
            };
            match self
                .work_on_thread(Thread::Pooled, self.engine.now().after(Query::STEP_TIMEOUT), Box::new(read))
                .await?
            {
                (Read::Done, reply) => return Ok(reply),
                (Read::Needs(next), _) => remainder = next,
            }
        }
    }

    /// Appends the next batch of `remainder` to cursor `id`. Each batch has the whole timeout.
    async fn fetch(self: &Arc<Self>, id: u64, remainder: &Remainder) -> Result<(), Failure> {
        // The other shards answer only with their present synonyms.
        let present = self.engine.indexes.schema(remainder.schema.name.as_bytes()).ok();
        let schema = present.filter(|present| present.fingerprint == remainder.schema.fingerprint);
        let (began, schema) = (self.engine.now(), schema.unwrap_or_else(|| Arc::clone(&remainder.schema)));
        let command = Command::AggregateBatch(remainder.arguments.to_vec(), remainder.batch.clone());
        let query = &self.parse(schema, Arc::new(command), began.after(Query::STEP_TIMEOUT)).await?;
        let deadline = began.after(self.timeout_of(query));
        self.cursors.set_idle_since(id, deadline);
        let attempt = |job| async move {
            let mut answers = self.gather(query, &remainder.caller, &job).await?;
            let (search, query, remainder) = (Arc::clone(self), Arc::clone(query), remainder.clone());
            let append = move |pace: &Pace<'_>| {
                pace.require_thread()?;
                let Plan::Aggregate(aggregation) = &query.plan else { return Err(Failure::Stopped) };
                let bytes = answers.iter().map(|answer| answer.memory_bytes(&query)).sum();
                let (table, next) = merge(aggregation, &remainder.batch, std::mem::take(&mut answers), pace)?;
                let keys_max = next_key_count(remainder.batch.keys_max, table.memory_bytes().max(bytes));
                let next =
                    next.map(|from| Remainder { batch: Batch { from, keys_max }, ..remainder.clone() });
                search.cursors.append(id, &remainder.batch, table, next)
            };
            self.work_for(&job, Box::new(append)).await
        };
        self.scheduler.run(Origin::Client, deadline, attempt).await
    }
}

/// Returns the size of the batch that follows one of `keys` which took `bytes`.
fn next_key_count(keys: usize, bytes: usize) -> usize {
    (keys * BATCH_BYTES / bytes.max(BATCH_BYTES / RESIZE_FACTOR)).clamp(1, limits::RESULTS.max)
}

/// Returns the rows of `batch`, and the key at which the next one starts.
fn merge(
    aggregation: &Aggregation,
    batch: &Batch,
    answers: Vec<Answer>,
    pace: &Pace<'_>,
) -> Result<(Table, Option<Vec<u8>>), Error> {
    let hits_of = |answer: Answer| if let Outcome::Hits(hits) = answer.outcome { Some(hits) } else { None };
    let (page, next) = batch.merge(answers.into_iter().filter_map(hits_of).collect());
    let (should_stop, may_hold) = (|steps| pace.should_stop(steps), |bytes| pace.may_hold(bytes));
    let mut collector = Collector::new(aggregation, &should_stop, &may_hold);
    collector.add_page(page)?;
    Ok((collector.into_table()?, next))
}
