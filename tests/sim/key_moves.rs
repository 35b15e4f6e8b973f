//! The end of a key-by-key slot move. An operator opens an empty slot and assigns it to another shard. Once
//! the source has accepted the announcement, the seed's fault strikes.
//!
//! No two nodes may serve the slot in any step. Afterwards no pause may be left, and one more move must
//! succeed.

use crate::operator::at;
use crate::plan::{Cut, Fault, Kill, NODES, NodeSelector, Plan, Setup, plan};
use crate::seeds::{self, Scenario};
use crate::stage::Outcome;
use crate::world::World;
use crate::{healed, histogram};
use bytes::Bytes;
use capstan_node::core::NodeCore;
use capstan_node::store::Access;
use capstan_node::view::slot_pause::PauseAction;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::rules::Rules;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

const KEY_MOVES: Scenario = Scenario("key_moves::one_seed");
/// The number of kinds of fault, and the default number of seeds. `CAPSTAN_SIM_KEY_MOVES` overrides the
/// latter.
const FAULTS: u64 = 6;
/// Maximum message latency.
const LATENCY_MS: u64 = 12;
/// Timeout after which the run counts as stuck.
const STUCK_MS: u64 = 20_000;
/// How long the operator may need to get its last request through after a fault.
const RETRY_MS: u64 = 3_000;

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(run);
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_one_server_and_ends_the_pause_of_an_announced_slot() {
    let count = seeds::number("CAPSTAN_SIM_KEY_MOVES").unwrap_or(FAULTS);
    let outcomes = KEY_MOVES.many(0..count, None, |_| false);
    println!("{}", histogram::of(&outcomes));
    KEY_MOVES.assert_sound(&outcomes);
}

fn slot() -> Slot {
    Slot::new(0).expect("a slot")
}

fn access(core: &NodeCore) -> Access {
    core.engine.lanes.lock(core.engine.lanes.of(slot())).slot(slot()).access()
}

fn serves(core: &NodeCore) -> bool {
    matches!(access(core), Access::Mine | Access::Migrating) && core.engine.serving.covers(core.now())
}

fn run(seed: u64, rules: Rules, aloud: bool) -> Outcome {
    let world =
        World::new(seed, &Plan { setup: Setup::default(), faults: Vec::new(), ..plan(seed) }, rules, aloud);
    let stage = world.stage.clone();
    stage.shared.lock().checks.moving = Some(SlotRange { first: slot(), last: slot() });
    stage.shared.lock().users = Some(Arc::new(|_, _, _| Box::pin(std::future::pending())));
    if let Err(why) = (Run { seed, world }).all() {
        stage.broken(why);
    }
    stage.outcome(seed)
}

struct Run {
    seed: u64,
    world: World,
}

impl Run {
    fn all(&mut self) -> Result<(), String> {
        self.until("the cluster is formed", |run| {
            run.world.stage.is_formed() && run.state(|state| state.level == Level::NEWEST) && run.is_at_rest()
        })?;
        self.world.sim.set_max_message_latency(Duration::from_millis(LATENCY_MS));
        let (source, target) = self.request_move();
        self.until("the source has accepted the announcement", |run| {
            let is_announced = |core: Arc<NodeCore>| {
                access(&core) == Access::Paused && core.engine.topology().migrations.is_empty()
            };
            run.core(source).is_some_and(is_announced)
        })?;
        let mut rng = SmallRng::seed_from_u64(self.seed);
        // The first seeds strike at once, and later ones at any time until the commit has spread.
        self.pass(if self.seed < FAULTS { 0 } else { rng.random_range(0..4 * LATENCY_MS) })?;
        let for_ms = rng.random_range(10..3_000);
        let [source, target] = [source, target].map(NodeSelector::Node);
        let fault = match self.seed % FAULTS {
            0 => Fault::Kill(Kill::Leader { down_ms: for_ms }),
            1 => Fault::Kill(Kill::Worker { who: source, respawn_ms: for_ms, leader: false }),
            2 => Fault::Kill(Kill::Machine { who: source, down_ms: for_ms }),
            3 => Fault::Kill(Kill::Worker { who: target, respawn_ms: for_ms, leader: false }),
            4 => Fault::Cut(Cut::FromMeta { who: source, but: None, for_ms }),
            _ => Fault::Cut(Cut::FromMeta { who: target, but: None, for_ms }),
        };
        self.world.stage.event(&format!("{fault:?}"));
        self.world.fault(self.world.ms, fault);
        self.pass(for_ms + RETRY_MS)?;
        self.until("the slot is served and no client is paused", Self::is_at_rest)?;
        let before = self.owner();
        self.request_move();
        self.until("another move succeeds", |run| run.owner() != before && run.is_at_rest())
    }

    /// Makes the operator move the slot to the other of the first two shards. Returns the indexes of the
    /// source's and the target's primaries.
    fn request_move(&self) -> (usize, usize) {
        let [source, target] =
            [self.owner(), 1 - self.owner()].map(|place| self.world.stage.primary_of(place));
        let [from, to] = [source, target]
            .map(|node| self.state(|state| Bytes::from(at(state, node).expect("a node").id.0.to_vec())));
        let open = |migrating_to, importing_from| {
            Ask::Open(v1::OpenedSlot { slot: 0, migrating_to, importing_from })
        };
        let commands = [
            (to.clone(), open(None, Some(from.clone()))),
            (from, open(Some(to.clone()), None)),
            (to.clone(), Ask::Own(v1::OwnedSlot { slot: 0, owner: to })),
        ];
        let commands = commands.map(|(node, ask)| v1::Asked { node, ask: Some(ask) });
        self.world.stage.wishes(|wishes| wishes.cluster_commands.extend(commands));
        (source, target)
    }

    fn is_at_rest(&self) -> bool {
        let version = self.state(|state| state.version);
        let is_idle = |core: Arc<NodeCore>| {
            core.engine.topology().version == version
                && core.engine.pauses.action_for_slot(core.now(), None) == PauseAction::NotPaused
        };
        (0..NODES).all(|node| self.core(node).is_some_and(is_idle))
            && self.core(self.world.stage.primary_of(self.owner())).is_some_and(|core| serves(&core))
            && healed::not_level(&self.world.stage).is_none()
    }

    fn pass(&mut self, duration_ms: u64) -> Result<(), String> {
        let end_ms = self.world.ms + duration_ms;
        self.until("the time has passed", |run| run.world.ms >= end_ms)
    }

    fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..STUCK_MS {
            if self.world.stage.is_broken() {
                return Err(format!("before {what}"));
            }
            if (0..NODES).filter_map(|node| self.core(node)).filter(|core| serves(core)).count() > 1 {
                return Err("I9: two nodes serve the slot".to_owned());
            }
            if done(self) {
                return Ok(());
            }
            self.world.step();
        }
        Err(format!("stuck: waited in vain until {what}"))
    }

    /// Calls `look` with the newest state that anybody has seen.
    fn state<T>(&self, look: impl FnOnce(&Topology) -> T) -> T {
        look(self.world.stage.shared.lock().checks.newest().expect("the cluster is formed"))
    }

    /// Returns the index of the shard that owns the slot.
    fn owner(&self) -> usize {
        self.state(|state| usize::from(at(state, 0).and_then(|row| row.shard) != state.owner(slot())))
    }

    fn core(&self, node: usize) -> Option<Arc<NodeCore>> {
        self.world.stage.core(&self.world.home(node))
    }
}
