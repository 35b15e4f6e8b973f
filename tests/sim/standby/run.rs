//! One run: pairs the clusters, plays the episodes, and compares the clusters in the end.

use super::plan::{Episode, Fault, Plan, plan};
use super::world::{LAYOUT, World, moving, node_name};
use crate::stage::Outcome;
use capstan_proto::ids::{AttemptId, ShardId};
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::rules::Rules;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The limit of every wait. A connection that has lost messages ends only after 15 s of silence.
const WAIT_MS: u64 = 90_000;
const CHECK_INTERVAL_MS: u64 = 200;
/// How often a move or a switchover is requested. Only the first request meets faults.
const TRIES: usize = 4;

pub(super) type Checked = Result<(), String>;

pub(super) fn run(seed: u64, rules: Rules, aloud: bool) -> Outcome {
    let plan = plan(seed);
    let mut world = World::new(seed, plan.is_strict, rules, aloud);
    let result = world.play(&plan);
    world.stages[0].count_more("virtual seconds", world.ms / 1000);
    let [mut outcome, second] = [0, 1].map(|side| world.stages[side].outcome(seed));
    outcome.trace.push_str(&second.trace);
    for (name, count) in second.counts {
        *outcome.counts.entry(name).or_default() += count;
    }
    outcome.broken = Vec::from_iter(result.err().map(|why| format!("{why}\n{}", world.describe(&plan))));
    outcome
}

pub(super) fn require(holds: bool, why: &str) -> Checked {
    if holds { Ok(()) } else { Err(why.to_owned()) }
}

impl World {
    fn play(&mut self, plan: &Plan) -> Checked {
        self.pair().map_err(|why| format!("{why}\n    while pairing"))?;
        for (index, episode) in plan.episodes.iter().enumerate() {
            self.stages[0].event(&format!("episode {index}: {episode:?}"));
            self.users.copies.lock().clear();
            let played = match episode {
                Episode::Change { moves, switches, faults } => self.change(*moves, *switches, faults),
                Episode::CutOff => self.cut_off(),
                Episode::Promotion => self.cut_off_and_promote(),
                Episode::Loss => self.lose_shard(),
                Episode::CutAtDecision => self.cut_at_decision(),
                Episode::OutdatedReplica => self.promote_outdated_replica(),
            };
            played.map_err(|why| format!("{why}\n    in episode {index}: {episode:?}"))?;
        }
        self.users.is_writing.store(false, Relaxed);
        self.until(|world| {
            world.check_lists(|tag, lists| {
                require(lists.iter().all(|list| *list == lists[0]), "the nodes differ")?;
                world.users.book.lock().check_kept(tag, &lists[0])
            })
        })
    }

    fn pair(&mut self) -> Checked {
        self.until(|world| require(world.stages.iter().all(|it| it.is_formed()), "a cluster is not formed"))?;
        self.until(Self::check_healthy)?;
        self.users.is_writing.store(true, Relaxed);
        self.until(|world| world.check_acknowledged(0))?;
        let acknowledged = self.users.book.lock().acknowledged.clone();
        // The source's replicas receive these writes too.
        self.pass(1_000)?;
        self.users.book.lock().before_pairing = acknowledged;
        let address = self.addresses(0).remove(0);
        *self.users.source_to_ask.lock() = Some(address);
        self.until(|world| world.pairing(0).map(drop))?;
        self.follow(1)
    }

    /// Does what `capstan standby follow` does on `side` once the source has accepted it.
    pub(super) fn follow(&mut self, side: usize) -> Checked {
        let theirs = self.pairing(1 - side)?;
        let group = self.state(1 - side).group.ok_or("the source has no group id")?;
        let follow = v1::Follow {
            pair: theirs.generation.pair,
            generation: theirs.generation.number,
            source_group: group.0.to_vec().into(),
            addresses: self.addresses(1 - side),
            losses: theirs.losses,
            attempt: theirs.attempt,
            descent: self.state(1 - side).descent().as_ref().map(Into::into),
            accepts_rollback: false,
        };
        self.request(side, Change::Follow(follow));
        self.settle()
    }

    fn change(&mut self, moves: Option<usize>, switches: bool, faults: &[Fault]) -> Checked {
        let (source, owners) = (self.source()?, [0, 1].map(|side| self.owner(side)));
        for tries in 0..=TRIES {
            let must_move = moves.filter(|side| self.owner(*side) == owners[*side]);
            let must_switch = switches && self.source()? == source;
            if tries > 0 && must_move.is_none() && !must_switch {
                break;
            }
            require(tries < TRIES, "liveness: the move or the switchover fails again and again")?;
            if must_switch {
                self.request(1 - source, Change::BeginSwitchover(true));
            }
            if let Some(side) = must_move {
                self.request_move(side)?;
            }
            self.strike(if tries == 0 { faults } else { &[] })?;
            self.settle()?;
        }
        let stage = &self.stages[0];
        stage.count_more("switchovers", u64::from(switches));
        if let Some(side) = moves {
            stage.count("moves");
            stage.count(if side == source { "moves at the source" } else { "moves at the standby" });
        }
        // An async failover may lose the log. A move, or a failover in a switchover, may void the handover.
        let is_strict = self.users.book.lock().is_strict;
        if faults.is_empty() && !(switches && moves.is_some()) {
            self.check_copies(moves.map(moving))?;
        } else if is_strict && !switches && moves.is_none() {
            self.check_copies(None)?;
            stage.count("episodes with faults and no copy");
        }
        Ok(())
    }

    /// Steps until all `faults` have begun and ended.
    fn strike(&mut self, faults: &[Fault]) -> Checked {
        let edges = faults.iter().flat_map(|it| [(it.at_ms, true, it), (it.at_ms + it.for_ms, false, it)]);
        let (mut edges, began_ms) = (Vec::from_iter(edges), self.ms);
        edges.sort_by_key(|(at_ms, _, _)| *at_ms);
        for (at_ms, begins, fault) in edges {
            self.pass((began_ms + at_ms).saturating_sub(self.ms))?;
            if begins { self.begin(fault) } else { self.end(fault) }
        }
        Ok(())
    }

    pub(super) fn request(&self, side: usize, change: Change) {
        let own = self.pairing(side).ok();
        let (pair, generation) = own.map_or((0, 0), |own| (own.generation.pair, own.generation.number));
        let verb = Verb::Pairing(v1::PairingChange { pair, generation, change: Some(change) });
        self.stages[side].wishes(|wishes| wishes.verbs.push_back(verb));
    }

    fn request_move(&self, side: usize) -> Checked {
        let source = self.owner(side).ok_or("the moving slots have no owner")?;
        let target = self.state(side).shards.values().map(|shard| shard.id).find(|id| *id != source);
        let id = MigrationId { source, attempt: AttemptId(0) };
        let migration = Migration {
            id,
            target,
            slots: vec![moving(side)],
            way: MigrationKind::Copied,
            forbids_eviction: false,
        };
        self.stages[side].wishes(|wishes| wishes.migration = Some(migration));
        Ok(())
    }

    pub(super) fn pass(&mut self, ms: u64) -> Checked {
        let until_ms = self.ms + ms;
        while self.ms < until_ms {
            self.step()?;
        }
        Ok(())
    }

    /// Steps until `check` succeeds.
    pub(super) fn until(&mut self, mut check: impl FnMut(&Self) -> Checked) -> Checked {
        let until_ms = self.ms + WAIT_MS;
        loop {
            self.pass(CHECK_INTERVAL_MS)?;
            match check(self) {
                Ok(()) => return Ok(()),
                Err(why) if self.ms >= until_ms => return Err(format!("liveness: {why}")),
                Err(_) => {}
            }
        }
    }

    /// Waits until both clusters are at rest, and every node has a write to each of its tags from since then.
    pub(super) fn settle(&mut self) -> Checked {
        let mut at_rest_since = None;
        self.until(|world| {
            if let Err(why) = world.check_healthy().and_then(|()| world.source()) {
                at_rest_since = None;
                return Err(why);
            }
            let serial = *at_rest_since.get_or_insert_with(|| world.users.book.lock().serial);
            let is_new = |list: &Vec<u64>| list.last().is_some_and(|last| *last > serial);
            world.check_lists(|_, lists| require(lists.iter().all(is_new), "a node gets no new writes"))
        })?;
        // The copy of a range may end later than that of its tags.
        loop {
            let copies = self.users.copies.lock().len();
            self.pass(500)?;
            if self.users.copies.lock().len() == copies {
                return Ok(());
            }
            require(copies < 10_000, "liveness: the copies never end")?;
        }
    }

    /// Returns the newest cluster state of `side` that anybody has seen.
    pub(super) fn state(&self, side: usize) -> Topology {
        self.stages[side].shared.lock().checks.newest().cloned().unwrap_or_default()
    }

    pub(super) fn pairing(&self, side: usize) -> Result<Arc<Pairing>, String> {
        self.state(side).pairing.clone().ok_or_else(|| format!("side {side} is not paired"))
    }

    fn owner(&self, side: usize) -> Option<ShardId> {
        self.state(side).owner(moving(side).first)
    }

    /// Returns the active side, if the other has a complete copy and no switchover is in progress.
    pub(super) fn source(&self) -> Result<usize, String> {
        let source = usize::from(self.pairing(1)?.role == PairRole::Active);
        let (active, standby) = (self.pairing(source)?, self.pairing(1 - source)?);
        let has_roles = active.role == PairRole::Active && standby.role == PairRole::Standby;
        require(has_roles && active.generation == standby.generation, "the roles do not fit")?;
        require(standby.switchover.is_none(), "the switchover does not end")?;
        require(standby.uncopied.is_empty(), "the standby has no copy of some slots")?;
        Ok(source)
    }

    /// Checks that no request or move is in progress, and that each shard could lose a node.
    pub(super) fn check_healthy(&self) -> Checked {
        let is_strict = self.users.book.lock().is_strict;
        for (side, stage) in self.stages.iter().enumerate() {
            let state = self.state(side);
            require(stage.wishes(|wishes| wishes.is_idle()), "an operator gets no answer")?;
            require(state.migration_of(moving(side).first).is_none(), "the move does not end")?;
            let shared = stage.shared.lock();
            for shard in state.shards.values() {
                let primary = shared.process_of(shard.primary).ok_or("a primary does not run")?;
                let engine = &primary.core.engine;
                let serves = primary.leads().is_some() && engine.serving.covers(engine.env.clock.boot());
                require(serves && shard.phase.planned().is_none(), "a primary does not serve")?;
                require(
                    engine.log.followers().iter().any(|it| it.is_streaming),
                    "a replica does not follow",
                )?;
                require(!is_strict || !shard.safety.in_sync.members.is_empty(), "a replica is not in sync")?;
            }
        }
        Ok(())
    }

    /// Checks that every tag has an acknowledged write with a number above `serial`.
    pub(super) fn check_acknowledged(&self, serial: u64) -> Checked {
        let count = self.users.book.lock().acknowledged.values().filter(|number| **number > serial).count();
        require(count == self.users.tags.len(), "the source acknowledges no writes to some slots")
    }

    /// Reads each tag on the primary and the replica of both clusters, and passes the four lists to `check`.
    fn check_lists(&self, check: impl Fn(usize, &[Vec<u64>]) -> Checked) -> Checked {
        for tag in 0..self.users.tags.len() {
            let (mut lists, mut ends) = (Vec::new(), Vec::new());
            for (side, stage) in self.stages.iter().enumerate() {
                for name in (0..LAYOUT.nodes()).map(|node| node_name(side, node)) {
                    let Some(core) = stage.core(&name) else { continue };
                    if core.engine.topology().pairing.is_none() {
                        continue;
                    }
                    let read =
                        self.users.read(side, &name, &core, tag).inspect_err(|why| stage.broken(why.clone()));
                    if let Some(list) = read? {
                        ends.push((name, list.last().copied()));
                        lists.push(list);
                    }
                }
            }
            let checked =
                require(lists.len() == 4, "not four nodes answer").and_then(|()| check(tag, &lists));
            checked.map_err(|why| format!("{why}: the lists of {} end in {ends:?}", self.users.tags[tag]))?;
        }
        Ok(())
    }

    /// Checks that this episode has copied no slot outside `moved`.
    pub(super) fn check_copies(&self, moved: Option<SlotRange>) -> Checked {
        let has_moved = |range: &SlotRange| moved.is_some_and(|it| it.has(range.first) && it.has(range.last));
        let copies = self.users.copies.lock();
        let needless = copies.iter().find(|(slots, _)| !slots.iter().all(has_moved));
        needless.map_or(Ok(()), |(_, what)| Err(format!("copied: {what}")))
    }

    /// Describes both clusters for the report of a violation.
    fn describe(&self, plan: &Plan) -> String {
        let mut lines = vec![format!("    at {} ms of {plan:?}", self.ms)];
        for (side, stage) in self.stages.iter().enumerate() {
            let state = self.state(side);
            lines.push(format!("    side {side}: {:?}, {:?}", state.pairing, state.runs()));
            for process in stage.shared.lock().processes.values() {
                let (engine, leads) = (&process.core.engine, process.leads());
                let (version, position) = (engine.topology().version, engine.log.last());
                lines.push(format!(
                    "      {}: version {version}, log {position:?}, leads {leads:?}",
                    process.name
                ));
            }
        }
        lines.join("\n")
    }
}
