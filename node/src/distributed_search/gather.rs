//! Collects answers until every slot of the index is covered exactly once (rule `slot-counts-once`).
//!
//! This node's cluster state only suggests whom to ask. Each answer names the slots that it covers, and the
//! others are asked for again. A slot is in at most one question at a time.

use super::scheduler::Job;
use super::{Caller, Search};
use capstan_node_engine::config::Mode;
use capstan_node_live_indexes::{Answer, Command, Failure, Outcome, Part, Phase, Plan, Query, Role};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::ShardId;
use capstan_proto::migration::Mark;
use capstan_proto::rules::Break;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Topology;
use capstan_search_engine::{Request, Statistics, limits};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause before slots are asked for again. It doubles while no slot is answered.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);
/// How often a question to another node checks that the node is still the primary.
const PRIMARY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A question, for the primary of a shard or else for this node.
type Question = (Option<ShardId>, SlotSet, Role);

/// Divides `slots` among their owners. Open slots get questions of their own.
fn divide(topology: &Topology, slots: &SlotSet) -> Result<Vec<Question>, Failure> {
    let mut moving: BTreeMap<(ShardId, ShardId), SlotSet> = BTreeMap::new();
    let mut rest = slots.clone();
    for ((slot, shard), mark) in &topology.open {
        if let Mark::Migrating { to } = mark
            && rest.has(*slot)
            && topology.owner(*slot) == Some(*shard)
        {
            rest.remove(*slot);
            moving.entry((*shard, *to)).or_default().add(*slot);
        }
    }
    let mut questions = Vec::from_iter(
        moving.into_iter().map(|((source, target), slots)| (Some(source), slots, Role::Source { target })),
    );
    let mut owned: BTreeMap<Option<ShardId>, Vec<SlotRange>> = BTreeMap::new();
    topology.owned().iter().for_each(|run| {
        owned.entry(run.owner).or_default().push(SlotRange { first: run.first, last: run.last })
    });
    for (shard, ranges) in owned {
        let asked = rest.intersection(&SlotSet::of(&ranges));
        rest.remove_all(&asked);
        questions.extend((!asked.is_empty()).then_some((shard, asked, Role::Owner)));
    }
    match rest.slots().next() {
        Some(slot) => Err(Failure::Refused(format!(
            "CLUSTERDOWN Hash slot {slot} is not served, and a search needs all slots of its index"
        ))),
        None => Ok(questions),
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
        if let Ok([(shard, slots, role @ (Role::Owner | Role::Replica))]) =
            <[Question; 1]>::try_from(self.questions(&query.schema.slots, caller)?)
            && !matches!(query.plan, Plan::Delete)
        {
            match self.ask(shard, query, Part { slots, role, phase: Phase::Alone }, job).await {
                Err(Failure::Unavailable(_)) if self.engine.now() < job.deadline => {}
                answer => return answer.map(|answer| vec![answer]),
            }
        }
        let mut statistics = Statistics::default();
        if query.request().is_some_and(Request::needs_statistics) {
            for answer in Box::pin(self.cover(query, caller, Phase::Statistics, job)).await? {
                if let Outcome::Statistics(more) = &answer.outcome {
                    statistics.merge(more);
                }
            }
        }
        Box::pin(self.cover(query, caller, Phase::Results(statistics), job)).await
    }

    fn questions(&self, slots: &SlotSet, caller: &Caller) -> Result<Vec<Question>, Failure> {
        if self.engine.mode == Mode::Emulated {
            return Ok(vec![(None, slots.clone(), Role::Owner)]);
        }
        let view = self.engine.view();
        if caller.reads_replica
            && view.has_complete_copy()
            && self.engine.readers.completed_rewinds().is_some()
            && view.shard().is_some_and(|shard| shard.primary != view.me())
        {
            return Ok(vec![(None, slots.clone(), Role::Replica)]);
        }
        divide(view.topology(), slots)
    }

    /// Asks for one phase of the query in rounds, until no slot is left.
    async fn cover(
        self: &Arc<Self>,
        query: &Arc<Query>,
        caller: &Caller,
        phase: Phase,
        job: &Arc<Job>,
    ) -> Result<Vec<Answer>, Failure> {
        let (mut uncovered, mut answers) = (query.schema.slots.clone(), Vec::new());
        let (mut pause, mut bytes, mut last_failure) = (RETRY_PAUSE_MIN, 0, Failure::slots_moving());
        loop {
            let mut round = JoinSet::new();
            for (shard, slots, role) in self.questions(&uncovered, caller)? {
                let part = Part { slots, role, phase: phase.clone() };
                round.spawn(Arc::clone(self).ask_owner_and_target(
                    shard,
                    Arc::clone(query),
                    part,
                    Arc::clone(job),
                ));
            }
            while let Some(joined) = round.join_next().await {
                match joined.unwrap_or(Err(Failure::Stopped)) {
                    Ok((covered, more)) => {
                        bytes = limits::RESULT_BYTES
                            .check(more.iter().fold(bytes, |sum, answer| sum + answer.memory_bytes(query)))?;
                        uncovered.remove_all(&covered);
                        answers.extend(more);
                        pause = RETRY_PAUSE_MIN;
                    }
                    Err(failure @ Failure::Unavailable(_)) => last_failure = failure,
                    Err(failure) => return Err(failure),
                }
            }
            if uncovered.is_empty() {
                return Ok(answers);
            }
            // Leave time for a last round, so that the error names the real cause.
            if self.engine.now().after(2 * pause) >= job.deadline {
                return Err(last_failure);
            }
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
            self.check_definition(query)?;
            self.check_may_still_delete(query)?;
        }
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

    /// Returns some of the slots of `part`, and the answers of all nodes that hold their keys.
    ///
    /// MIGRATE creates a key on the target before it deletes it on the source. So a key that the source no longer
    /// has is found on the target afterwards.
    async fn ask_owner_and_target(
        self: Arc<Self>,
        shard: Option<ShardId>,
        query: Arc<Query>,
        part: Part,
        job: Arc<Job>,
    ) -> Result<(SlotSet, Vec<Answer>), Failure> {
        let mut first = self.ask(shard, &query, part.clone(), &job).await?;
        if !first.slots.is_subset(&part.slots) {
            return Err(Failure::Refused(
                "ERR A node has answered for slots that it was not asked for".into(),
            ));
        }
        let covered = if self.engine.env.rules.is_broken(Break::SearchSkipsSlots) {
            part.slots
        } else {
            first.slots.clone()
        };
        let Role::Source { target } = part.role else { return Ok((covered, vec![first])) };
        let role = Role::Target { counted_keys: std::mem::take(&mut first.counted_keys) };
        match self
            .ask(Some(target), &query, Part { slots: first.slots.clone(), role, phase: part.phase }, &job)
            .await
        {
            Ok(second) if second.slots == first.slots => Ok((covered, vec![first, second])),
            Err(failure) if failure != Failure::slots_moving() => Err(failure),
            Ok(_) | Err(_) => Err(Failure::Unavailable(
                "a slot was migrating to a shard that did not import it (see `capstan check`)".into(),
            )),
        }
    }

    async fn ask(
        self: &Arc<Self>,
        shard: Option<ShardId>,
        query: &Arc<Query>,
        part: Part,
        job: &Arc<Job>,
    ) -> Result<Answer, Failure> {
        let Some(shard) = shard else { return self.answer(query, part, job).await };
        let primary =
            || self.engine.topology().shards.get(&shard).map(|row| (row.primary, row.number, row.epoch));
        let asked @ (node, number, _) = primary().ok_or_else(Failure::slots_moving)?;
        if self.engine.id() == Some(&node) {
            return self.answer(query, part, job).await;
        }
        let mut answer = Box::pin(self.ask_peer(node, query, part, job));
        let why = loop {
            match tokio::time::timeout(PRIMARY_CHECK_INTERVAL, &mut answer).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(error)) => break format!("could not be reached ({error})"),
                // A primary that has timed out itself gets a moment to say why.
                Err(_)
                    if primary() == Some(asked)
                        && self.engine.now().since(job.deadline) < PRIMARY_CHECK_INTERVAL => {}
                Err(_) => break "did not answer".into(),
            }
        };
        Err(Failure::Unavailable(format!("the primary of shard {number} {why}")))
    }
}
