//! This node's answer to a search, between the checks of [`Answering`].

use super::Search;
use super::scheduler::Job;
use crate::gathering::{self, Answering, Holder};
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_live_indexes::{Answer, Failure, Pace, Part, Plan, Query, Role};
use capstan_proto::env::BootInstant;
use std::sync::Arc;

impl Search {
    pub(super) async fn answer(
        self: &Arc<Self>,
        query: &Arc<Query>,
        part: Part,
        job: &Arc<Job>,
    ) -> Result<Answer, Failure> {
        let (search, query, deadline) = (Arc::clone(self), Arc::clone(query), job.deadline);
        let (answer, conditions) = self
            .work_for(job, Box::new(move |pace| search.run_under_lease(&query, &part, deadline, pace)))
            .await?;
        gathering::await_release(&self.engine, conditions, deadline).await?;
        Ok(answer)
    }

    fn run_under_lease(
        &self,
        query: &Query,
        part: &Part,
        deadline: BootInstant,
        pace: &Pace<'_>,
    ) -> Result<(Answer, ReplyConditions), Failure> {
        let (engine, now) = (&self.engine, self.engine.now());
        let holder = if matches!(part.role, Role::Replica) { Holder::Replica } else { Holder::Primary };
        let mut answering = Answering::begin(&self.services, holder, now)?;
        let mut answer = if matches!(query.plan, Plan::Delete) {
            let answer = self.delete(query, part, deadline, pace)?;
            // The keys may have been deleted by an earlier question whose answer was lost.
            answering.depend_on_writes(engine);
            answer
        } else {
            let answer = engine.indexes.answer(query, part, engine.wall_time(), pace);
            // A search that is too long for a worker thread is tried twice, but is one call.
            let calls = u64::from(!matches!(answer, Err(Failure::Stopped)));
            engine.indexes.record_searches(&query.schema.name, calls, engine.now().since(now));
            answer?
        };
        let conditions = answering.finish(engine)?;
        if let Role::Source { target } = part.role {
            gathering::check_migrating(&engine.view(), &answer.slots, target)?;
        }
        if let Some(profile) = &mut answer.profile {
            profile.shard = engine.view().shard().filter(|_| engine.is_sharded).map(|shard| shard.number);
        }
        Ok((answer, conditions))
    }
}
