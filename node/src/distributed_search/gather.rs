//! Asks the shards for the phases of a search, through [`crate::gathering`].
//!
//! Search has its own `Role` and `Failure`, which are part of the messages between nodes. This file converts them.

use super::scheduler::Job;
use super::{Caller, Search};
use crate::gathering::{self, Holder, Primary, Share};
use capstan_node_live_indexes::{Answer, Command, Failure, Outcome, Part, Phase, Plan, Query, Role};
use capstan_node_store::slot_set::SlotSet;
use capstan_search_engine::{Request, Statistics, limits};
use std::sync::Arc;

/// One phase of a query.
struct PhaseQuestion {
    search: Arc<Search>,
    query: Arc<Query>,
    phase: Phase,
    job: Arc<Job>,
}

impl gathering::Question for PhaseQuestion {
    type Answer = Answer;

    async fn ask(&self, share: Share) -> Result<Answer, gathering::Failure> {
        Ok(self.search.ask(share, &self.query, self.phase.clone(), &self.job).await?)
    }

    fn check_may_repeat(&self) -> Result<(), gathering::Failure> {
        self.search.check_definition(&self.query)?;
        Ok(self.search.check_may_still_delete(&self.query)?)
    }
}

impl Search {
    /// Returns answers that together cover the slots of the index.
    pub(super) async fn gather(
        self: &Arc<Self>,
        query: &Arc<Query>,
        caller: &Caller,
        job: &Arc<Job>,
    ) -> Result<Vec<Answer>, Failure> {
        let holder = if caller.reads_replica { Holder::Replica } else { Holder::Primary };
        if let Ok([share]) =
            <[Share; 1]>::try_from(gathering::shares(&self.engine, &query.schema.slots, holder)?)
            && matches!(share.role, gathering::Role::Owner | gathering::Role::Replica)
            && !matches!(query.plan, Plan::Delete)
        {
            match self.ask(share, query, Phase::Alone, job).await {
                Err(Failure::Unavailable(_)) if self.engine.now() < job.deadline => {}
                answer => return answer.map(|answer| vec![answer]),
            }
        }
        let mut statistics = Statistics::default();
        if query.request().is_some_and(Request::needs_statistics) {
            for answer in Box::pin(self.gather_phase(query, holder, Phase::Statistics, job)).await? {
                if let Outcome::Statistics(more) = &answer.outcome {
                    statistics.merge(more);
                }
            }
        }
        Box::pin(self.gather_phase(query, holder, Phase::Results(statistics), job)).await
    }

    /// Gathers the answers for one phase of the query, within the size limit of a result.
    async fn gather_phase(
        self: &Arc<Self>,
        query: &Arc<Query>,
        holder: Holder,
        phase: Phase,
        job: &Arc<Job>,
    ) -> Result<Vec<Answer>, Failure> {
        let question =
            PhaseQuestion { search: Arc::clone(self), query: Arc::clone(query), phase, job: Arc::clone(job) };
        let (mut answers, mut bytes) = (Vec::new(), 0);
        let collect = |answer: Answer| -> Result<(), gathering::Failure> {
            bytes = limits::RESULT_BYTES.check(bytes + answer.memory_bytes(query)).map_err(Failure::from)?;
            answers.push(answer);
            Ok(())
        };
        gathering::gather(&self.engine, question, query.schema.slots.clone(), holder, job.deadline, collect)
            .await?;
        Ok(answers)
    }

    /// Fails if `query` deletes keys, and the cluster has become a standby or is fenced. If it waited until the cluster is
    /// the source again, it would delete keys that were written long after the command.
    fn check_may_still_delete(&self, query: &Query) -> Result<(), Failure> {
        let deletes = matches!(*query.command, Command::Delete | Command::DeleteDropped(_));
        if deletes && self.engine.view().is_read_only() {
            return Err(Failure::Refused(
                "READONLY this cluster no longer takes writes: repeat the command on the source".into(),
            ));
        }
        Ok(())
    }

    /// Fails if the index has changed so that no node will answer any more.
    fn check_definition(&self, query: &Query) -> Result<(), Failure> {
        let (indexes, schema) = (&self.engine.indexes, &query.schema);
        let error = if matches!(*query.command, Command::DeleteDropped(_)) {
            indexes.catalog().get(&schema.name).map(|_| "ERR an index of this name exists again")
        } else {
            let has_changed = indexes.schema(schema.name.as_bytes())?.query_hash() != schema.query_hash();
            has_changed.then_some("TRYAGAIN The definition of the index has changed during the search")
        };
        error.map_or(Ok(()), |error| Err(Failure::Refused(error.into())))
    }

    async fn ask(
        self: &Arc<Self>,
        share: Share,
        query: &Arc<Query>,
        phase: Phase,
        job: &Arc<Job>,
    ) -> Result<Answer, Failure> {
        let primary = share.shard.map(|shard| Primary::of(&self.engine, shard)).transpose()?;
        let part = Part { slots: share.slots, role: share.role.into(), phase };
        match primary.filter(|primary| self.engine.id() != Some(&primary.node)) {
            Some(peer) => {
                let response = Box::pin(self.ask_peer(peer.node, query, part, job));
                peer.wait_for(&self.engine, job.deadline, response).await?
            }
            None => self.answer(query, part, job).await,
        }
    }
}

impl gathering::Answer for Answer {
    fn slots(&self) -> &SlotSet {
        &self.slots
    }

    fn take_counted_keys(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.counted_keys)
    }
}

impl From<gathering::Role> for Role {
    fn from(role: gathering::Role) -> Self {
        match role {
            gathering::Role::Owner => Self::Owner,
            gathering::Role::Source { target } => Self::Source { target },
            gathering::Role::Target { counted_keys } => Self::Target { counted_keys },
            gathering::Role::Replica => Self::Replica,
        }
    }
}

impl From<gathering::Failure> for Failure {
    fn from(failure: gathering::Failure) -> Self {
        match failure {
            gathering::Failure::SlotsMoving => Self::slots_moving(),
            gathering::Failure::Unavailable(why) => Self::Unavailable(why),
            gathering::Failure::Unserved(slot) => Self::Refused(format!(
                "CLUSTERDOWN Hash slot {slot} is not served, and a search needs all slots of its index"
            )),
            gathering::Failure::Refused(error) => Self::Refused(error),
            gathering::Failure::Stopped => Self::Stopped,
        }
    }
}

impl From<Failure> for gathering::Failure {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unavailable(_) if failure == Failure::slots_moving() => Self::SlotsMoving,
            Failure::Unavailable(why) => Self::Unavailable(why),
            Failure::Refused(error) => Self::Refused(error),
            Failure::Stopped => Self::Stopped,
        }
    }
}
