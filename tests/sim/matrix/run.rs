//! One run of the matrix. Slots move back and forth until a migration is observed in the seed's phase, and
//! the fault is injected in that millisecond.
//!
//! The phase is read from the processes themselves. The seed also determines how a node dies or what it is
//! cut off from, for how long, and which link is slow. Afterwards the migration must end, every key must be
//! on its owner's two nodes and on no other, and one more migration must succeed.

use super::book::AtRisk;
use super::users::Users;
use crate::clients::is_able;
use crate::plan::{Cut, Fault, Kill, NODES, NodeSelector, Plan, SHARDS, Setup, plan};
use crate::stage::Outcome;
use crate::world::World;
use crate::{contents, healed};
use capstan_node::core::NodeCore;
use capstan_node::store::Access;
use capstan_node::view::lease::PrimaryRole;
use capstan_proto::ids::{AttemptId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::rules::Rules;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use capstan_tests::matrix::{CELLS, Cell, Hit, MigrationFault, Phase, Side};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Number of slots that move between the first two shards, starting at slot 0.
const MOVING: u16 = 256;
/// Maximum message latency, chosen so that a phase lasts longer than a step. `SLOW_MS` applies on the slow
/// link.
const LATENCY_MS: u64 = 12;
const SLOW_MS: u64 = 60;
/// How long the slow link stays slow.
const SLOW_FOR_MS: u64 = 60_000;
/// Maximum time for which an isolated primary acknowledges writes (docs/start/guarantees.md, rule
/// `isolation-withholds-replies`).
const UNNOTICED_MS: u64 = 500;
/// Timeout after which the run counts as stuck. The failure timeout and a link's timeout are 5 s each.
const STUCK_MS: u64 = 20_000;
/// Interval between expensive checks.
const CHECK_INTERVAL_MS: u64 = 10;
/// Maximum number of migrations that may pass through the wanted phase between two steps, unobserved.
const MISSES_MAX: u32 = 40;

/// The link that is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slow {
    Nothing,
    ToReplica(Side),
    PrimaryToMeta(Side),
    ReplicaToMeta(Side),
}

impl Slow {
    fn of(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(!seed);
        let side = if rng.random_bool(0.5) { Side::Source } else { Side::Target };
        let all =
            [Self::Nothing, Self::ToReplica(side), Self::PrimaryToMeta(side), Self::ReplicaToMeta(side)];
        all[rng.random_range(0..all.len())]
    }
}

/// The severity of a fault. The seeds of one cell use the severities in rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// Kills the worker, or cuts the link to the other side.
    Light,
    /// Kills the supervisor too, or cuts the links to the meta group.
    Middle,
    /// Kills the machine along with its unsent data, or cuts every link.
    Heavy,
}

impl Severity {
    const fn of(seed: u64) -> Self {
        [Self::Light, Self::Middle, Self::Heavy][(seed / CELLS % 3) as usize]
    }
}

/// Whether the target's replica is behind in this run, and what is on its way there is lost by a blow.
pub(super) fn may_outrun_an_heir(seed: u64) -> bool {
    Slow::of(seed) == Slow::ToReplica(Side::Target) && Severity::of(seed) == Severity::Heavy
}

/// Runs a seed to its end, or to the first thing that does not hold.
pub(super) fn run(seed: u64, rules: Rules, aloud: bool) -> Outcome {
    let slot = |number| Slot::new(number).expect("a slot");
    let slots = SlotRange { first: slot(0), last: slot(MOVING - 1) };
    let world =
        World::new(seed, &Plan { setup: Setup::default(), faults: Vec::new(), ..plan(seed) }, rules, aloud);
    let (stage, users) = (world.stage.clone(), Arc::new(Users::of(slots)));
    let ours = Arc::clone(&users);
    stage.shared.lock().checks.moving = Some(slots);
    stage.shared.lock().users =
        Some(Arc::new(move |stage, name, core| Box::pin(Arc::clone(&ours).run(stage, name, core))));
    let rng = SmallRng::seed_from_u64(seed);
    let mut run = Run { seed, rng, world, users, slots, source: 0, old: BTreeMap::new() };
    let hit = run.all().map_err(|why| stage.broken(why)).ok();
    stage.count_more("virtual milliseconds", stage.now.millis());
    let mut outcome = Outcome { hit, ..stage.outcome(seed) };
    outcome.counts.retain(|_, count| *count > 0);
    outcome
}

struct Run {
    seed: u64,
    rng: SmallRng,
    world: World,
    users: Arc<Users>,
    slots: SlotRange,
    /// The index of the current migration's source shard.
    source: usize,
    /// The keys from before the first move.
    old: BTreeMap<String, String>,
}

impl Run {
    fn all(&mut self) -> Result<Hit, String> {
        let cell = Cell::of(self.seed);
        self.world.stage.event(&format!(
            "{cell:?}, {:?}, slow: {:?}",
            Severity::of(self.seed),
            Slow::of(self.seed)
        ));
        self.form()?;
        self.reach(cell.phase)?;
        let over = self.strike(cell);
        self.until("the blow is over", |run| run.world.ms > over)?;
        let moved = self.settle()?;
        // A connection that lost bytes in a cut is given up within seconds: that may undo one move more.
        if !(self.move_undisturbed()? || self.move_undisturbed()?) {
            return Err("stuck: moves that nothing disturbs are undone".to_owned());
        }
        let book = self.users.book.lock();
        if book.lost > 0 && self.world.stage.shared.lock().checks.promotions == 0 {
            return Err(format!("I9: {} acknowledged writes are lost without a failover", book.lost));
        }
        Ok(Hit { cell, moved, acknowledged: book.acknowledged, lost: book.lost })
    }

    fn form(&mut self) -> Result<(), String> {
        self.until("the cluster is formed", |run| {
            run.world.stage.is_formed()
                && run.state(|state| state.level == Level::NEWEST)
                && run.unwell().is_none()
        })?;
        let core = self.core(0)?;
        let written = self.users.fill(&core);
        self.old = contents::of(&core, self.slots);
        assert_eq!(self.old.len(), written);
        self.world.step();
        self.until("the replica has the keys", |run| run.unwell().is_none())?;
        self.world.sim.set_max_message_latency(Duration::from_millis(LATENCY_MS));
        let (latency_ms, for_ms) = (SLOW_MS, SLOW_FOR_MS);
        let cut = match Slow::of(self.seed) {
            Slow::Nothing => return Ok(()),
            Slow::ToReplica(side) => Cut::SlowPeers { shard: self.place(side), latency_ms, for_ms },
            Slow::PrimaryToMeta(side) => {
                Cut::Slow { who: NodeSelector::Node(self.primary(side)), latency_ms, for_ms }
            }
            Slow::ReplicaToMeta(side) => {
                Cut::Slow { who: NodeSelector::Node(self.replica(side)), latency_ms, for_ms }
            }
        };
        self.world.fault(self.world.ms, Fault::Cut(cut));
        Ok(())
    }

    /// Returns in the step in which a move is first seen in the cluster state.
    fn begin(&mut self) -> Result<(), String> {
        let id = MigrationId { source: self.shard(Side::Source), attempt: AttemptId(0) };
        let target = Some(self.shard(Side::Target));
        let wanted = Migration {
            id,
            target,
            slots: vec![self.slots],
            way: MigrationKind::Copied,
            forbids_eviction: false,
        };
        self.world.stage.wishes(|wishes| wishes.migration = Some(wanted));
        self.world.stage.count("moves");
        self.users.at_work.store(true, Relaxed);
        self.step_until("the move begins", |run| !run.is_over())
    }

    fn move_undisturbed(&mut self) -> Result<bool, String> {
        self.begin()?;
        self.settle()
    }

    /// Returns while a move is in this phase: in its first millisecond, or in a later one.
    fn reach(&mut self, wanted: Phase) -> Result<(), String> {
        for misses in 0..MISSES_MAX {
            self.begin()?;
            self.step_until("the move gets on", |run| run.phase().is_none_or(|phase| phase >= wanted))?;
            while misses == 0 && self.phase() == Some(wanted) && self.rng.random_bool(0.5) {
                self.world.step();
            }
            if self.phase() == Some(wanted) {
                return Ok(());
            }
            // The way back, so that the slow link stays where the seed wants it.
            if self.settle()? {
                self.move_undisturbed()?;
            }
        }
        Err(format!("none of {MISSES_MAX} moves was seen in phase {wanted:?}"))
    }

    /// How far the move is that nothing has happened to yet; nothing once it has left no trace.
    fn phase(&self) -> Option<Phase> {
        let source = self.core(self.primary(Side::Source)).ok()?;
        let target = self.core(self.primary(Side::Target)).ok()?;
        let slot = self.slots.first;
        let is_held =
            source.engine.lanes.lock(source.engine.lanes.of(slot)).slot(slot).access() == Access::Paused;
        if self.is_over() {
            let replica = self.core(self.replica(Side::Source)).ok()?;
            let is_left = self.has_moved() && self.users.held_by(&replica).contains(&true);
            return is_left.then_some(if is_held { Phase::Committed } else { Phase::Freeing });
        }
        let primary_role =
            PrimaryRole { shard: self.shard(Side::Target), epoch: target.engine.log.primary_epoch() };
        let is_whole = target
            .engine
            .report
            .imports(Some(primary_role))
            .iter()
            .any(|(_, taken)| taken.complete_at.is_some());
        let copied = self.users.held_by(&target);
        Some(match (is_whole, is_held, copied.contains(&true), copied.contains(&false)) {
            (true, ..) => Phase::Whole,
            (false, true, ..) => Phase::LetGo,
            (false, false, true, false) => Phase::Following,
            (false, false, true, true) => Phase::Copying,
            (false, false, false, _) => Phase::Begun,
        })
    }

    /// Says when whoever is struck is back.
    fn strike(&mut self, Cell { blow, phase }: Cell) -> u64 {
        let (now, force) = (self.world.ms, Severity::of(self.seed));
        // Every other cut of each kind outlasts a grant, the failure timeout and a promise.
        let is_long = matches!(blow, MigrationFault::Cut(_)) && (self.seed / CELLS) % 2 == 1;
        let for_ms =
            if is_long { self.rng.random_range(7_200..8_000) } else { self.rng.random_range(10..800) };
        let kill = |node| match (force, NodeSelector::Node(node)) {
            (Severity::Light, who) => Kill::Worker { who, respawn_ms: for_ms, leader: false },
            (Severity::Middle, who) => Kill::WithSupervisor { who, down_ms: for_ms },
            (Severity::Heavy, who) => Kill::Machine { who, down_ms: for_ms },
        };
        let fault = match blow {
            MigrationFault::Kill(side) => Fault::Kill(kill(self.primary(side))),
            MigrationFault::KillReplica(side) => Fault::Kill(kill(self.replica(side))),
            MigrationFault::KillMetaLeader => Fault::Kill(Kill::Leader { down_ms: for_ms }),
            MigrationFault::Cut(side) => Fault::Cut(match (force, NodeSelector::Node(self.primary(side))) {
                (Severity::Light, _) => Cut::Primaries { shards: [0, 1], for_ms },
                (Severity::Middle, who) => Cut::FromMeta { who, but: None, for_ms },
                (Severity::Heavy, who) => Cut::Off { who, for_ms },
            }),
        };
        // What the source wrote is safe from the commit on, and the target writes nothing before.
        let owner = if phase >= Phase::Committed { Side::Target } else { Side::Source };
        if blow == MigrationFault::Kill(owner) || blow == MigrationFault::Cut(owner) {
            let by = self.world.stage.name(&self.world.home(self.primary(owner)));
            self.users.book.lock().at_risk =
                Some(AtRisk { by, within_ms: now - SLOW_MS - 1..=now + UNNOTICED_MS });
        }
        self.world.stage.event(&format!("in phase {phase:?}: {fault:?}"));
        self.world.fault(now, fault);
        now + for_ms
    }

    /// Waits for the end of a move and for everybody to be well, and judges what they hold. Says whether the
    /// slots have moved.
    fn settle(&mut self) -> Result<bool, String> {
        self.until("the move ends", Self::is_over)?;
        let before = self.users.book.lock().acknowledged;
        self.until("the slots are served", |run| run.users.book.lock().acknowledged > before + 5)?;
        self.users.at_work.store(false, Relaxed);
        let moved = self.has_moved();
        self.world.stage.event(if moved { "the slots have moved" } else { "the slots are back" });
        if moved {
            self.source = self.place(Side::Target);
        }
        let well = self.until("all are well", |run| run.unwell().is_none());
        well.map_err(|stuck| format!("{stuck}: {}", self.unwell().unwrap_or_default()))?;
        let owner = self.primary(Side::Source);
        let (core, name) = (self.core(owner)?, self.world.stage.name(&self.world.home(owner)));
        let found = contents::of(&core, self.slots);
        if let Some((key, was)) = self.old.iter().find(|(key, was)| found.get(*key) != Some(was)) {
            return Err(format!("I9: {key} was {was}, and is {:?} at {name}", found.get(key)));
        }
        if found != contents::of(&*self.core(self.replica(Side::Source))?, self.slots) {
            return Err(format!("I6: {name} and its replica differ"));
        }
        self.users.book.lock().serves(&name, &self.users.lists(&core))?;
        Ok(moved)
    }

    /// What is not yet as it is between two moves.
    fn unwell(&self) -> Option<String> {
        let of_node = |node: usize| {
            let name = self.world.home(node);
            let Ok(core) = self.core(node) else { return Some(format!("{name} does not run")) };
            if core.engine.topology().version != self.state(|state| state.version) {
                Some(format!("{name} has an old cluster state"))
            } else if !core.engine.pauses.migrations().is_empty() {
                Some(format!("{name} holds clients"))
            } else if node == self.primary(Side::Source) && !is_able(&core, self.slots.first) {
                Some(format!("{name} does not serve its slots"))
            } else if node % SHARDS != self.source && !contents::of(&core, self.slots).is_empty() {
                Some(format!("{name} has keys of another shard"))
            } else {
                None
            }
        };
        healed::not_level(&self.world.stage).or_else(|| (0..NODES).find_map(of_node))
    }

    fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        self.step_until(what, |run| run.world.ms.is_multiple_of(CHECK_INTERVAL_MS) && done(run))
    }

    fn step_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..STUCK_MS {
            if self.world.stage.is_broken() {
                return Err(format!("before {what}"));
            }
            if done(self) {
                return Ok(());
            }
            self.world.step();
        }
        Err(format!("stuck: waited in vain until {what}"))
    }

    /// Looks at the newest state that anybody has seen.
    fn state<T>(&self, look: impl FnOnce(&Topology) -> T) -> T {
        look(self.world.stage.shared.lock().checks.newest().expect("the cluster is formed"))
    }

    fn is_over(&self) -> bool {
        self.state(|state| state.migrations.is_empty())
    }

    fn has_moved(&self) -> bool {
        self.state(|state| state.owner(self.slots.first)) == Some(self.shard(Side::Target))
    }

    const fn place(&self, side: Side) -> usize {
        match side {
            Side::Source => self.source,
            Side::Target => 1 - self.source,
        }
    }

    fn shard(&self, side: Side) -> ShardId {
        self.state(|state| crate::operator::at(state, self.place(side))?.shard).expect("it has joined")
    }

    fn primary(&self, side: Side) -> usize {
        self.world.stage.primary_of(self.place(side))
    }

    fn replica(&self, side: Side) -> usize {
        (self.primary(side) + SHARDS) % NODES
    }

    fn core(&self, node: usize) -> Result<Arc<NodeCore>, String> {
        let name = self.world.home(node);
        self.world.stage.core(&name).ok_or_else(|| format!("{name} does not run"))
    }
}
