//! Answers a query for those of the named slots that this node has, and says which they are.

use crate::live::LiveIndex;
use crate::load::{Loader, NotLoaded};
use crate::{Failure, Indexes, Info, Pace, Plan, Query};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, Locked};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::ShardId;
use capstan_proto::slot::Slot;
use capstan_search_engine::{Hits, Index, Profile, Profiler, Reduced, Request, Scope, Statistics};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A search whose hits have stopped matching runs at most this often, and then leaves gaps in its page.
const RUNS_MAX: usize = 3;

/// What one node is asked for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Part {
    pub slots: SlotSet,
    pub role: Role,
    pub phase: Phase,
}

/// What the node must be for a slot in order to answer for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Role {
    /// The primary, with all keys of the slot.
    Owner,
    /// The primary from which the keys are moving one by one.
    Source {
        target: ShardId,
    },
    /// The primary to which they are moving, or have moved. It leaves out those that the source has counted.
    Target {
        counted_keys: Vec<Vec<u8>>,
    },
    Replica,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Phase {
    /// No other node is asked, so this one answers for all slots or none, and uses its own statistics.
    Alone,
    Statistics,
    /// With the merged statistics, if the query needs any.
    Results(Statistics),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The slots that `outcome` covers.
    pub slots: SlotSet,
    pub outcome: Outcome,
    /// For [`Role::Source`], the keys that `outcome` accounts for, whether they match or not.
    pub counted_keys: Vec<Vec<u8>>,
    /// Only for FT.PROFILE. A message appends it to the answer, because older releases would not skip a new field.
    #[serde(skip)]
    pub profile: Option<Box<Profile>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Outcome {
    Statistics(Statistics),
    Hits(Hits),
    Reduced(Reduced),
    Info(Info),
    Deleted,
}

/// The slots for each role, from a table of accesses that every lane has applied.
#[derive(Default)]
pub(crate) struct ServedSlots {
    access: Arc<[Access]>,
    by_role: [SlotSet; 4],
}

impl Role {
    const ACCESSES: [&[Access]; 4] = [
        &[Access::Mine, Access::Following],
        &[Access::Migrating],
        &[Access::Importing, Access::Mine],
        &[Access::Replica],
    ];

    /// Returns the accesses with which a node has this role for a slot.
    #[must_use]
    pub const fn accesses(&self) -> &'static [Access] {
        Self::ACCESSES[self.position()]
    }

    const fn position(&self) -> usize {
        match self {
            Self::Owner => 0,
            Self::Source { .. } => 1,
            Self::Target { .. } => 2,
            Self::Replica => 3,
        }
    }

    pub fn fits(&self, access: Access) -> bool {
        Self::ACCESSES[self.position()].contains(&access)
    }
}

impl Outcome {
    fn row_count(&self) -> usize {
        match self {
            Self::Hits(hits) => hits.best.len(),
            Self::Reduced(reduced) => reduced.row_count(),
            Self::Statistics(_) | Self::Info(_) | Self::Deleted => 0,
        }
    }
}

impl Answer {
    pub fn memory_bytes(&self, query: &Query) -> usize {
        let keys: usize = self.counted_keys.iter().map(|key| size_of_val(key) + key.len()).sum();
        keys + match (&self.outcome, query.request()) {
            (Outcome::Hits(hits), Some(request)) => {
                hits.best.iter().map(|hit| hit.memory_bytes(request)).sum()
            }
            (Outcome::Reduced(reduced), _) => reduced.memory_bytes(),
            _ => 0,
        }
    }
}

/// One node's work on a query.
pub(crate) struct Task<'a> {
    pub(crate) indexes: &'a Indexes,
    pub(crate) index: Arc<LiveIndex>,
    pub(crate) query: &'a Query,
    pub(crate) part: &'a Part,
    /// All lanes, if a transaction or script holds them.
    pub(crate) held: Option<&'a Locked<'a>>,
    pub(crate) now: UnixMs,
    pub(crate) pace: &'a Pace<'a>,
}

impl Indexes {
    /// Answers for some of the slots of `part`. The caller checks the lease before and after.
    pub fn answer(
        &self,
        query: &Query,
        part: &Part,
        now: UnixMs,
        pace: &Pace<'_>,
    ) -> Result<Answer, Failure> {
        let task =
            Task { indexes: self, index: self.live_index(query, pace)?, query, part, held: None, now, pace };
        let (mut slots, mut runs) = (part.slots.clone(), 1);
        loop {
            let served = self.served_slots(pace)?;
            slots = slots.intersection(&served.by_role[part.role.position()]);
            if slots.is_empty() || matches!(part.phase, Phase::Alone) && slots != part.slots {
                return Err(Failure::slots_moving());
            }
            match task.run(&slots, Some(&served), runs >= RUNS_MAX) {
                Ok(answer) => return Ok(answer),
                Err(NotLoaded::Failed(failure)) => return Err(failure),
                Err(NotLoaded::Changed) => runs += 1,
                Err(NotLoaded::SlotLeft(slot)) => {
                    // Its neighbours may leave next. Keeping the other half ensures progress during a reshard.
                    let all = Vec::from_iter(slots.slots());
                    let (lower, upper) = all.split_at(all.len() / 2);
                    slots = if lower.contains(&slot) { upper } else { lower }.iter().copied().collect();
                }
            }
        }
    }

    /// Answers for all slots, inside a transaction or script that holds all `lanes` and has reported its writes.
    pub fn answer_holding(
        &self,
        query: &Query,
        lanes: &Locked<'_>,
        now: UnixMs,
        pace: &Pace<'_>,
    ) -> Result<Answer, Failure> {
        let part = &Part { slots: query.schema.slots.clone(), role: Role::Owner, phase: Phase::Alone };
        let task = Task {
            indexes: self,
            index: self.live_index(query, pace)?,
            query,
            part,
            held: Some(lanes),
            now,
            pace,
        };
        if query.request().is_some() {
            task.index.complete_with(lanes, &|| self.lacks_memory(), pace)?;
        }
        task.run(&part.slots, None, true).map_err(|why| {
            if let NotLoaded::Failed(failure) = why { failure } else { Failure::slots_moving() }
        })
    }

    fn live_index(&self, query: &Query, pace: &Pace<'_>) -> Result<Arc<LiveIndex>, Failure> {
        let is_wanted = |index: &&Arc<LiveIndex>| {
            index.schema().fingerprint == query.schema.fingerprint && !index.is_retired()
        };
        let find = || self.registry.load().get(&query.schema.name).filter(is_wanted).cloned();
        if let Some(index) = find() {
            return Ok(index);
        }
        pace.require_thread()?;
        self.follow_catalog();
        find().ok_or_else(Failure::other_definition)
    }

    fn served_slots(&self, pace: &Pace<'_>) -> Result<Arc<ServedSlots>, Failure> {
        let (known, access) = (self.served.load_full(), self.lanes.access_by_slot());
        if Arc::ptr_eq(&known.access, &access) {
            return Ok(known);
        }
        // A slot that this shard has owned before keeps its old keys until its lane is next locked.
        for lane in 0..self.lanes.count() {
            pace.lock(|wait| self.lanes.lock_within(lane, wait))?.apply_access();
        }
        let slots_with = |wanted: &[Access]| {
            Slot::all()
                .zip(&*access)
                .filter_map(|(slot, access)| wanted.contains(access).then_some(slot))
                .collect()
        };
        let served = Arc::new(ServedSlots { by_role: Role::ACCESSES.map(slots_with), access });
        self.served.store(Arc::clone(&served));
        Ok(served)
    }
}

impl Task<'_> {
    fn run(
        &self,
        slots: &SlotSet,
        served: Option<&ServedSlots>,
        accepts_gaps: bool,
    ) -> Result<Answer, NotLoaded> {
        let began = self.query.command.is_profiled().then(|| self.indexes.clock.boot());
        let elapsed = || began.map(|began| self.indexes.clock.boot().since(began)).unwrap_or_default();
        let profiler = began.map(|_| Profiler::new(&elapsed));
        let profiler = profiler.as_ref();
        // The last keys of a scan may still be queued, so completeness is also checked before the queue is applied.
        let indexed_fraction = self.check_complete(slots)?;
        // All clients wait for a transaction, so other searches give way to it.
        let last_update = match self.held {
            Some(_) if self.index.has_queued_updates() => {
                self.index.ahead_of_searches(|| self.index.catch_up(self.pace))?
            }
            _ => self.index.catch_up(self.pace)?,
        };
        profiler.iter().for_each(|profiler| profiler.end_step("Pending writes", 0));
        let mut answer = self.index.read(self.pace, |index| {
            // The index cannot change now. If no access has changed either, it shows a moment at which this node
            // had all of `slots`.
            let lanes = &self.indexes.lanes;
            if served.is_some_and(|served| !Arc::ptr_eq(&served.access, &lanes.access_by_slot())) {
                return Err(Failure::slots_moving());
            }
            if self.held.is_none() && lanes.observers().indexing.has_unfinished_writes() {
                return Err(Failure::Unavailable("a transaction or script was running".into()));
            }
            self.check_complete(slots)?;
            self.search(index, slots, indexed_fraction, profiler)
        })?;
        let step = if matches!(answer.outcome, Outcome::Reduced(_)) { "Reducer" } else { "Sorter" };
        profiler.iter().for_each(|profiler| profiler.end_step(step, answer.outcome.row_count()));
        Loader::new(self, last_update, accepts_gaps).load(&mut answer)?;
        if let Some(profiler) = profiler {
            profiler.end_step("Loader", answer.outcome.row_count());
            answer.profile = Some(profiler.take_profile().into());
        }
        self.check_not_replaced()?;
        Ok(answer)
    }

    fn check_not_replaced(&self) -> Result<(), Failure> {
        if self.index.is_retired() || self.index.schema().fingerprint != self.query.schema.fingerprint {
            Err(Failure::Unavailable("the index was being replaced".into()))
        } else {
            Ok(())
        }
    }

    /// Returns the fraction of `slots` that is indexed. Fails if the query needs more.
    fn check_complete(&self, slots: &SlotSet) -> Result<f64, Failure> {
        self.check_not_replaced()?;
        let fraction = self.index.indexed_fraction(slots);
        if fraction < 1.0
            && self.query.request().is_some_and(|request| !self.old_fields_suffice(request, slots))
        {
            let lacks_memory = self.indexes.lacks_memory();
            let state = if lacks_memory { "waiting for room within maxmemory" } else { "being built" };
            let why = format!("the index was {state} ({}% done)", (fraction * 100.0).floor());
            // Such a wait may never end, and many clients give up before the timeout of a search.
            return Err(match lacks_memory && self.indexes.paused_build().is_some() {
                true => Failure::Refused(format!(
                    "ERR The search came while {why}: raise maxmemory, or drop the index"
                )),
                false => Failure::Unavailable(why),
            });
        }
        Ok(fraction)
    }

    /// Returns whether `request` can do without the fields that FT.ALTER is still adding.
    fn old_fields_suffice(&self, request: &Request, slots: &SlotSet) -> bool {
        let progress = self.index.progress.lock();
        let old = progress.old_fields_for(slots);
        old.is_some_and(|old| !request.needs_fields_from(&self.query.schema.definition, old.count))
    }

    fn search(
        &self,
        index: &Index,
        slots: &SlotSet,
        indexed_fraction: f64,
        profiler: Option<&Profiler<'_>>,
    ) -> Result<Answer, Failure> {
        let Part { role, phase, .. } = self.part;
        let excluded_keys = if let Role::Target { counted_keys } = role { &counted_keys[..] } else { &[] };
        let should_stop =
            &|steps| self.pace.should_stop(steps) || self.index.stalls_writers() || self.index.is_retired();
        let may_hold = &|bytes| self.pace.may_hold(bytes);
        let statistics = if let Phase::Results(statistics) = phase { Some(statistics) } else { None };
        let search = || {
            let view = index.view(Scope { slots, excluded_keys, now: self.now, should_stop, may_hold })?;
            let view = view.with_profiler(profiler);
            let outcome = match (&self.query.plan, self.query.request()) {
                (_, None) => Outcome::Info(Info::new(
                    self.indexes,
                    &self.index,
                    view.key_count(),
                    slots,
                    indexed_fraction,
                )),
                (_, Some(request)) if matches!(phase, Phase::Statistics) => {
                    Outcome::Statistics(view.statistics(request)?)
                }
                (Plan::Aggregate(aggregation), Some(request))
                    if !aggregation.starts_with_page() && !request.loads_values() =>
                {
                    Outcome::Reduced(view.reduce(aggregation, statistics)?)
                }
                (_, Some(request)) => Outcome::Hits(view.search(request, statistics)?),
            };
            let counted_keys = if matches!(role, Role::Source { .. }) { view.keys()? } else { Vec::new() };
            Ok(Answer { slots: slots.clone(), outcome, counted_keys, profile: None })
        };
        search().or_else(|failure| self.check_not_replaced().and(Err(failure)))
    }
}
