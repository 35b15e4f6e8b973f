//! One run of the machines scenario: it forms a cluster, watches it while the operator works, and judges it.

use super::super::shape;
use super::super::writes::Writes;
use super::fleet::{self, Fleet, Machine, NODES_PER_MACHINE};
use super::oracle::{self, Node, Shard};
use crate::stage::Outcome;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, autopilot_change::Switch, verb::Verb};
use capstan_proto::rules::Rules;
use capstan_proto::settings::{AUTOPILOT_EXCHANGE, WRITE_SAFETY};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub(super) const REPLACE_AFTER_MS: u64 = 6_000;
const WRITE_INTERVAL_MS: u64 = 100;
const VALUE_PADDING_BYTES: usize = 1_000;
pub(super) const LARGE_BYTES: u64 = 32 << 20;
/// The `maxmemory` of the machines. A shard outgrows the first within a minute or so, and never the others.
const MAXMEMORY_BYTES: [u64; 6] = [200 << 10, 16 << 20, 16 << 20, LARGE_BYTES, LARGE_BYTES, LARGE_BYTES];
/// The longest time without a linearizable read. It covers an election, and calls to servers that are down.
const LEADERLESS_MS_MAX: u64 = 15_000;
/// The longest time in which a slot is not served. It covers an election, the failure timeout and
/// `restart-wait`.
const UNSERVED_MS_MAX: u64 = 25_000;

/// How long the operator waits for a machine that has been started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    UntilSignal,
    /// Only until its nodes have registered, which is a planted mistake.
    UntilRegistered,
}

pub(super) struct Run {
    pub(super) fleet: Fleet,
    pub(super) rng: SmallRng,
    pub(super) patience: Patience,
    pub(super) is_strict: bool,
    pub(super) is_writing: bool,
    /// The machines that have been replaced, each with the time at which it returns.
    pub(super) returning: Vec<(usize, u64)>,
    /// The nodes of the last machine that crashed in async mode, which were no primaries just before.
    pub(super) crashed_replicas: Vec<NodeId>,
    /// When the operator last followed a remedy, or began to wait.
    pub(super) last_remedy_ms: u64,
    /// The number of zones, or 0 if the machines have no labels.
    zones: usize,
    writes: Writes,
}

pub(super) fn run(seed: u64, rules: Rules, aloud: bool, patience: Patience) -> Outcome {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut run = Run {
        fleet: Fleet::new(seed, rules, aloud),
        patience,
        is_strict: rng.random_bool(0.6),
        is_writing: false,
        returning: Vec::new(),
        crashed_replicas: Vec::new(),
        last_remedy_ms: 0,
        zones: *[0, 2, 3, 3].choose(&mut rng).expect("a number"),
        writes: Writes::with_padding(VALUE_PADDING_BYTES),
        rng,
    };
    let stage = run.fleet.world.stage.clone();
    if let Err(why) = run.all()
        && !stage.is_broken()
    {
        stage.broken(why);
    }
    stage.count_more("virtual milliseconds", run.now());
    let mut outcome = stage.outcome(seed);
    outcome.counts.retain(|_, count| *count > 0);
    outcome
}

impl Run {
    fn all(&mut self) -> Result<(), String> {
        self.form()?;
        self.is_writing = true;
        let pause_ms = self.rng.random_range(1_000..8_000);
        self.pause(pause_ms);
        for _ in 0..self.rng.random_range(2..=3) {
            self.do_random_job()?;
        }
        self.note("all faults end");
        self.is_writing = false;
        self.returning.iter_mut().for_each(|(_, at_ms)| *at_ms = 0);
        self.await_rest()?;
        shape::check(&self.fleet.world, &self.writes)?;
        self.check_copies()?;
        self.check_voters()
    }

    fn form(&mut self) -> Result<(), String> {
        let count = *[3, 3, 4, 4, 5, 6].choose(&mut self.rng).expect("a number");
        let machines = (0..count).map(|_| self.random_machine()).collect();
        self.fleet.add(machines);
        let nodes = count * NODES_PER_MACHINE;
        self.run_until(20_000, |run| {
            let topology = &run.fleet.world.sight().topology;
            topology.level == Level::NEWEST && topology.nodes.len() == nodes
        });
        if self.is_strict {
            let strict = v1::Setting { name: WRITE_SAFETY.to_owned(), value: "strict".to_owned() };
            self.fleet.world.request(Verb::SetSetting(strict));
        }
        if self.rng.random_bool(0.4) {
            self.note("consent to all exchanges");
            let consent = v1::Setting { name: AUTOPILOT_EXCHANGE.to_owned(), value: "yes".to_owned() };
            self.fleet.world.request(Verb::SetSetting(consent));
        }
        let replicas = if self.rng.random_bool(0.8) { 1 } else { 2 };
        let shards = nodes / (replicas + 1) - usize::from(self.rng.random_bool(0.4));
        let text = format!("{shards} shards with {replicas} replicas, strict: {}", self.is_strict);
        self.fleet.world.stage.event(&text);
        self.fleet.world.request(Verb::Autopilot(v1::AutopilotChange {
            switch: Switch::TurnOn.into(),
            shards: Some(shards as u32),
            replicas: Some(replicas as u32),
            meta_servers: Some(fleet::voters_for(count) as u32),
            replace_after_ms: Some(REPLACE_AFTER_MS),
            ..v1::AutopilotChange::default()
        }));
        self.await_shape()
    }

    pub(super) fn random_machine(&mut self) -> Machine {
        let zone = (self.zones > 0).then(|| format!("zone-{}", self.rng.random_range(0..self.zones)));
        let maxmemory_bytes = *MAXMEMORY_BYTES.choose(&mut self.rng).expect("a size");
        Machine { zone: zone.unwrap_or_default(), maxmemory_bytes }
    }

    pub(super) fn now(&self) -> u64 {
        self.fleet.world.ms
    }

    /// Counts an event, and adds it to the trace.
    pub(super) fn note(&self, what: &str) {
        self.fleet.world.stage.count(what);
        self.fleet.world.stage.event(what);
    }

    pub(super) fn pause(&mut self, duration_ms: u64) {
        self.run_until(duration_ms, |_| false);
    }

    /// Runs for `limit_ms`, or until `is_done`, which it then returns. `is_done` is asked after every step.
    pub(super) fn run_until(&mut self, limit_ms: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.now() + limit_ms;
        while self.now() < deadline && !self.fleet.world.stage.is_broken() {
            self.fleet.world.step();
            self.writes.receive(&self.fleet.world.stage);
            if self.now().is_multiple_of(WRITE_INTERVAL_MS) {
                if self.is_writing {
                    self.writes.send(&self.fleet.world.stage);
                }
                self.switch_on_returning();
                self.end_interrupted_failover();
                self.check_availability();
            }
            if is_done(self) {
                return true;
            }
        }
        false
    }

    fn switch_on_returning(&mut self) {
        let now = self.now();
        for (machine, _) in Vec::from_iter(self.returning.extract_if(.., |(_, at_ms)| *at_ms <= now)) {
            self.note("a replaced machine returns");
            self.fleet.switch_on(machine);
            self.fleet.list(machine);
        }
    }

    fn check_availability(&self) {
        let (world, now) = (&self.fleet.world, self.now());
        if now > world.sight().at_ms + LEADERLESS_MS_MAX {
            world.stage.broken(format!("quorum: no read has succeeded since {} ms", world.sight().at_ms));
        }
        let unserved = self.writes.longest_unserved().filter(|_| self.is_writing);
        if let Some((slot, since_ms)) = unserved.filter(|(_, since_ms)| now > since_ms + UNSERVED_MS_MAX) {
            world.stage.broken(format!("shard: slot {slot} has not been served since {since_ms} ms"));
        }
    }

    /// Compares the placement of the copies with the best one. Zones and sizes come from the machines and
    /// processes themselves, and not from the meta group.
    fn check_copies(&self) -> Result<(), String> {
        let (fleet, sight) = (&self.fleet, self.fleet.world.sight());
        let (mut ids, mut nodes) = (Vec::new(), Vec::new());
        for &machine in &fleet.listed {
            let zone = fleet.machines[machine].zone.as_str();
            for id in fleet.nodes(machine) {
                let core = fleet.world.core_of(id).expect("a running node");
                let capacity_bytes = core.engine.memory.capacity_bytes().expect("a maxmemory");
                let used_bytes = core.engine.lanes.memory() as u64;
                ids.push(id);
                nodes.push(Node { machine, zone, capacity_bytes, used_bytes });
            }
        }
        let index = |id: &NodeId| ids.iter().position(|other| other == id).expect("a running member");
        let shards = Vec::from_iter(sight.topology.shards.values().map(|shard| Shard {
            primary: index(&shard.primary),
            replicas: shard.replicas.iter().map(index).collect(),
        }));
        if oracle::exposure(&nodes, &shards) != oracle::Exposure::default() {
            self.note("end: a zone or host takes a shard");
        }
        oracle::safer_placement(&nodes, &shards).map_or(Ok(()), |safer| {
            Err(format!("placement: {safer:?} is safer than {shards:?}, of {nodes:?}: {:?}", sight.status))
        })
    }

    /// Compares the placement of the voters with the best one. A machine has only one meta server, so only a
    /// zone can have several.
    fn check_voters(&self) -> Result<(), String> {
        let (fleet, sight) = (&self.fleet, self.fleet.world.sight());
        let zone = |machine: &usize| fleet.machines[*machine].zone.as_str();
        let votes = |machine: &&usize| {
            sight.members.iter().any(|it| it.voter && it.address == fleet::meta_address(**machine))
        };
        let voters = Vec::from_iter(fleet.listed.iter().filter(votes).map(zone));
        let servers = Vec::from_iter(fleet.listed.iter().map(zone));
        match (oracle::critical_zones(&voters), oracle::fewest_critical_zones(&servers, voters.len())) {
            (actual, fewest) if actual > fewest => {
                Err(format!("placement: the voters are in {voters:?}, and meta servers run in {servers:?}"))
            }
            _ => Ok(()),
        }
    }
}
