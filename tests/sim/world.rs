//! The simulated machines, and the driver that advances their time and applies the plan.

use crate::full_sockets::{Ends, FullSockets};
use crate::node::{live, secret};
use crate::operator::{observe, operate, supervise};
use crate::plan::{Fault, Layout, METAS, NODES, Plan, Setup};
use crate::sim_env::Machine;
use crate::stage::Stage;
use crate::undisturbed::Undisturbed;
use capstan_meta::bootstrap::Peer;
use capstan_meta::server::{self, MetaConfig};
use capstan_proto::env::MemDisk;
use capstan_proto::rules::Rules;
use capstan_proto::settings::{NODE_TIMEOUT, REPLICA_MIGRATION, SERVE_WITHOUT_META, WRITE_SAFETY};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use turmoil::{Builder, Sim};

/// The duration of a flush of a meta server's disk.
const FLUSH: Duration = Duration::from_micros(300);
const META_PORT: u16 = 7050;

/// An action that the driver performs at a given millisecond.
#[derive(Debug, Clone)]
pub(crate) enum DriverAction {
    Fault(Fault),
    /// A machine's process is started, if the machine has one.
    Restart(String),
    /// Like [`Self::Restart`], for a machine that had lost power and was unreachable.
    SwitchOn(String),
    StartSpare {
        node: usize,
        from: String,
        to: String,
    },
    Repair(String, String),
    /// The delayed messages between two machines arrive.
    Deliver(String, String),
    DrainSockets(Ends),
    RestoreLatency(String, String),
    ReportDeath(crate::deaths::Death),
    /// The operator stops trying to declare this node lost.
    StopDeclaringLost(usize),
}

pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    /// The time of the next step, in milliseconds.
    pub(crate) ms: u64,
    pub(crate) stage: Stage,
    pub(crate) actions: BTreeMap<u64, Vec<DriverAction>>,
    pub(crate) meta_disks: Vec<MemDisk>,
    pub(crate) node_disks: Vec<MemDisk>,
    /// Which machine each node's disk is attached to.
    pub(crate) homes: Arc<Mutex<Vec<String>>>,
    /// Number of times that each machine has booted.
    pub(crate) boots: BTreeMap<String, Arc<AtomicU64>>,
    /// Which copy of its node's data directory each machine has.
    pub(crate) copies: BTreeMap<String, Arc<AtomicU64>>,
    /// The time in milliseconds until which each link is cut. The two machines are sorted by name.
    pub(crate) cut_until: BTreeMap<(String, String), u64>,
    /// The time in milliseconds at which the latest outage of the meta group ends.
    pub(crate) outage_until: u64,
    pub(crate) undisturbed: Undisturbed,
    pub(crate) full_sockets: FullSockets,
    /// Machines without a process, until they are started again.
    pub(crate) down: Vec<String>,
    /// The time in milliseconds until which each machine's supervisor cannot reach a meta server.
    pub(crate) cut_off_until: BTreeMap<String, u64>,
    /// Machines whose process got SIGTERM, each with the time that it then stays down.
    pub(crate) handing_over: BTreeMap<String, u64>,
}

pub(crate) fn meta_name(meta: usize) -> String {
    format!("meta{}", meta + 1)
}

pub(crate) fn meta_address(meta: usize) -> String {
    format!("{}:{META_PORT}", meta_name(meta))
}

fn metas() -> Vec<String> {
    (0..METAS).map(meta_address).collect()
}

pub(crate) fn machine_of(node: usize, letter: char) -> String {
    format!("n{}{letter}", node + 1)
}

/// Returns the key of the link between two machines.
pub(crate) fn link(a: &str, b: &str) -> (String, String) {
    (a.min(b).to_owned(), a.max(b).to_owned())
}

/// Every machine that a server may run on. Each step visits every link, so there is a spare one only where
/// the plan needs it.
fn machines(plan: &Plan) -> impl Iterator<Item = String> {
    let spares = plan.faults.iter().filter_map(|(_, fault)| {
        if let Fault::MoveNode { node, .. } = fault { Some(machine_of(*node, 'b')) } else { None }
    });
    let homes = (0..plan.setup.layout.nodes()).map(|node| machine_of(node, 'a'));
    (0..METAS).map(meta_name).chain(homes).chain(spares)
}

/// Returns the settings that the operator changes before it forms the cluster.
fn settings(setup: Setup) -> VecDeque<(&'static str, String)> {
    let lease = setup.lease_ms.map(|ms| (NODE_TIMEOUT, ms.to_string()));
    let witnesses = (!setup.has_witnesses).then(|| (SERVE_WITHOUT_META, "no".to_owned()));
    // A replica would otherwise move to the shard that has none.
    let migration = (setup.layout == Layout::Uneven).then(|| (REPLICA_MIGRATION, "no".to_owned()));
    let safety = setup.layout.is_strict().then(|| (WRITE_SAFETY, "strict".to_owned()));
    [lease, witnesses, migration, safety].into_iter().flatten().collect()
}

/// A net without machines, whose time moves in such steps and whose messages take up to this long.
pub(crate) fn simulation(seed: u64, step: Duration, latency: Duration) -> Sim<'static> {
    Builder::new()
        .rng_seed(seed)
        .simulation_duration(Duration::MAX)
        .tick_duration(step)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(latency)
        .tcp_capacity(65_536)
        .build()
}

/// Starts one of so many meta servers.
pub(crate) fn add_meta(
    sim: &mut Sim<'static>,
    stage: &Stage,
    meta: usize,
    of: usize,
    machine: Machine,
    disk: MemDisk,
    rules: Rules,
) {
    add_meta_of(sim, stage, meta, 0..of, machine, disk, rules);
}

/// Starts one of the meta servers with the numbers in `group`.
pub(crate) fn add_meta_of(
    sim: &mut Sim<'static>,
    stage: &Stage,
    meta: usize,
    group: std::ops::Range<usize>,
    machine: Machine,
    disk: MemDisk,
    rules: Rules,
) {
    let (stage, id) = (stage.clone(), (meta - group.start) as u64 + 1);
    let peers: Vec<Peer> = group.zip(1..).map(|(at, id)| Peer { id, address: meta_address(at) }).collect();
    let name = machine.name.clone();
    let incarnations = Arc::new(Mutex::new(0u64));
    sim.host(name.clone(), move || {
        let incarnation = {
            let mut incarnations = incarnations.lock();
            *incarnations += 1;
            *incarnations
        };
        let env = machine.env(&stage.now, &disk, incarnation, rules);
        let config = MetaConfig {
            id,
            listen: meta_address(meta),
            announce: None,
            monitor: Default::default(),
            dir: PathBuf::from(format!("/meta-{meta}")),
            peers: peers.clone(),
            founders: None,
            location: Default::default(),
            joins: false,
            secret: secret(),
        };
        let (stage, name) = (stage.clone(), name.clone());
        async move {
            stage.event(&format!("{name} begins"));
            if let Err(error) = server::run(env, config, std::future::pending()).await {
                stage.broken(format!("{name} ended: {error}"));
            }
            Ok(())
        }
    });
}

impl World {
    pub(crate) fn new(seed: u64, plan: &Plan, rules: Rules, aloud: bool) -> Self {
        let [step, latency] = [plan.setup.step_ms, plan.setup.latency_ms()].map(Duration::from_millis);
        let (sim, nodes) = (simulation(seed, step, latency), plan.setup.layout.nodes());
        let mut deeds: BTreeMap<u64, Vec<DriverAction>> = BTreeMap::new();
        for (at, fault) in &plan.faults {
            deeds.entry(*at).or_default().push(DriverAction::Fault(*fault));
        }
        let mut world = Self {
            sim,
            ms: 0,
            stage: Stage::new(plan.setup, aloud),
            actions: deeds,
            meta_disks: (0..METAS).map(|_| MemDisk::new(FLUSH)).collect(),
            node_disks: (0..nodes).map(|_| MemDisk::new(Duration::ZERO)).collect(),
            homes: Arc::new(Mutex::new((0..nodes).map(|node| machine_of(node, 'a')).collect())),
            boots: machines(plan).map(|name| (name, Arc::default())).collect(),
            copies: machines(plan).map(|name| (name, Arc::default())).collect(),
            cut_until: BTreeMap::new(),
            outage_until: 0,
            undisturbed: Undisturbed::default(),
            full_sockets: FullSockets::default(),
            down: Vec::new(),
            cut_off_until: BTreeMap::new(),
            handing_over: BTreeMap::new(),
        };
        world.stage.wishes(|wishes| wishes.settings = settings(plan.setup));
        let (boots, copies, full) = (world.boots.clone(), world.copies.clone(), world.full_sockets.clone());
        let machine = |at: usize, name: String| {
            let seed = seed.wrapping_mul(1_000_003).wrapping_add(at as u64 + 1);
            let boots = boots.get(&name).cloned().unwrap_or_default();
            let copy = copies.get(&name).cloned().unwrap_or_default();
            let drift_ppm = plan.drifts_ppm.get(at).copied().unwrap_or(0);
            Machine {
                name,
                drift_ppm,
                seed,
                boots,
                copy,
                identity: Arc::default(),
                full_sockets: full.clone(),
            }
        };
        for meta in 0..METAS {
            let (machine, disk) = (machine(meta, meta_name(meta)), world.meta_disks[meta].clone());
            add_meta(&mut world.sim, &world.stage, meta, METAS, machine, disk, rules);
        }
        for node in 0..nodes {
            for (spare, letter) in ['a', 'b'].into_iter().enumerate() {
                let name = machine_of(node, letter);
                if boots.contains_key(&name) {
                    world.add_node(node, machine(METAS + 2 * node + spare, name), rules);
                }
            }
        }
        world.add_people(&machine(METAS + 2 * NODES, "people".into()), rules);
        // Spare machines are off while nothing runs on them.
        boots.keys().filter(|name| name.ends_with('b')).for_each(|name| world.sim.crash(name.as_str()));
        world
    }

    /// Performs the actions that are due, and advances the time by one step.
    pub(crate) fn step(&mut self) {
        let ms = self.ms;
        self.stage.now.set(ms * 1_000_000);
        while let Some(due) = self.actions.first_entry().filter(|first| *first.key() <= ms) {
            due.remove().into_iter().for_each(|deed| self.do_it(ms, deed));
        }
        if let Err(error) = self.sim.step() {
            self.stage.broken(format!("a simulated machine failed: {error}"));
        }
        self.stage.look();
        for machine in self.stage.take_ended() {
            self.ended(ms, &machine);
        }
        self.undisturbed.check(&self.stage);
        self.ms += self.stage.setup.step_ms;
    }

    /// Every machine with a server on it.
    pub(crate) fn machines(&self) -> Vec<String> {
        self.boots.keys().cloned().collect()
    }

    fn add_node(&mut self, node: usize, machine: Machine, rules: Rules) {
        let (stage, disk, homes) =
            (self.stage.clone(), self.node_disks[node].clone(), Arc::clone(&self.homes));
        let incarnations = Arc::new(Mutex::new(0u64));
        let name = machine.name.clone();
        self.sim.host(name.clone(), move || {
            let incarnation = {
                let mut incarnations = incarnations.lock();
                *incarnations += 1;
                *incarnations
            };
            let env = machine.env(&stage.now, &disk, incarnation, rules);
            let at_home = homes.lock()[node] == name;
            let (stage, name) = (stage.clone(), name.clone());
            async move {
                if at_home {
                    let mut settings = vec![("meta", metas().join(",")), ("appendonly", "no".to_owned())];
                    if stage.setup.layout.is_plain() {
                        settings.push(("cluster-enabled", "no".to_owned()));
                    }
                    live(&stage, &name, node, &settings, env, incarnation).await;
                }
                // The machine stays, without a process.
                std::future::pending::<()>().await;
                Ok(())
            }
        });
    }

    fn add_people(&mut self, machine: &Machine, rules: Rules) {
        let disk = MemDisk::new(Duration::ZERO);
        let env = machine.env(&self.stage.now, &disk, 0, rules);
        let stage = self.stage.clone();
        self.sim.client("people", async move {
            let mut people = tokio::task::JoinSet::new();
            people.spawn(operate(stage.clone(), env.clone(), metas().join(",")));
            people.spawn(supervise(stage.clone(), env.clone(), metas()));
            for meta in 0..METAS {
                people.spawn(observe(stage.clone(), env.clone(), meta_address(meta)));
            }
            while let Some(ended) = people.join_next().await {
                let why = ended.map_or_else(|error| error.to_string(), |result| format!("{result:?}"));
                stage.broken(format!("the operator, a supervisor or an observer ended: {why}"));
            }
            Ok(())
        });
    }

    pub(crate) fn later(&mut self, ms: u64, deed: DriverAction) {
        self.actions.entry(ms).or_default().push(deed);
    }

    /// The machine that a node's disk is attached to.
    pub(crate) fn home(&self, node: usize) -> String {
        self.homes.lock()[node].clone()
    }

    fn do_it(&mut self, ms: u64, deed: DriverAction) {
        match deed {
            DriverAction::Fault(fault) => {
                self.stage.event(&format!("{fault:?}"));
                self.fault(ms, fault);
            }
            DriverAction::Restart(name) if name.starts_with("meta") && ms < self.outage_until => {
                self.later(self.outage_until, DriverAction::Restart(name));
            }
            DriverAction::Restart(name) => self.restart(&name),
            DriverAction::SwitchOn(name) => {
                self.machines()
                    .iter()
                    .filter(|other| **other != name)
                    .for_each(|other| self.repair(&name, other));
                self.restart(&name);
            }
            DriverAction::StartSpare { node, from, to } => self.start_spare(node, &from, &to),
            DriverAction::Repair(a, b) => self.repair(&a, &b),
            DriverAction::Deliver(a, b) => {
                if self.cut_until.get(&link(&a, &b)).is_none_or(|until| *until <= ms) {
                    self.sim.release(a, b);
                }
            }
            DriverAction::DrainSockets(ends) => self.full_sockets.drain(ends),
            DriverAction::RestoreLatency(a, b) => self.restore_latency(&a, &b),
            DriverAction::ReportDeath(death) => self.stage.tell(death),
            DriverAction::StopDeclaringLost(node) => self.stop_declaring_lost(node),
        }
    }

    /// Repairs the link between two machines, unless a cut of it is still in force.
    fn repair(&mut self, a: &str, b: &str) {
        if self.cut_until.get(&link(a, b)).is_none_or(|until| *until <= self.ms) {
            self.sim.repair(a, b);
        }
    }

    fn restore_latency(&self, a: &str, b: &str) {
        self.sim.set_link_max_message_latency(a, b, Duration::from_millis(self.stage.setup.latency_ms()));
    }

    pub(crate) fn stop_declaring_lost(&self, node: usize) {
        self.stage.wishes(|wishes| wishes.lost.remove(&node));
    }

    /// Starts what a machine is for: a data node only where its disk is.
    pub(crate) fn restart(&mut self, name: &str) {
        let Some(at) = self.down.iter().position(|down| down == name) else { return };
        self.down.remove(at);
        let node = self.homes.lock().iter().position(|home| home == name);
        node.into_iter().for_each(|node| self.stop_declaring_lost(node));
        if node.is_some() || name.starts_with("meta") {
            self.sim.bounce(name);
        }
    }

    /// Ends every fault: all links work, and all servers run.
    pub(crate) fn heal(&mut self) {
        self.stage.event("everything heals");
        self.actions.clear();
        self.cut_until.clear();
        self.cut_off_until.clear();
        self.outage_until = 0;
        self.stage.wishes(|wishes| wishes.lost.clear());
        let machines = self.machines();
        for (at, a) in machines.iter().enumerate() {
            for b in &machines[at + 1..] {
                self.sim.repair(a.as_str(), b.as_str());
                self.restore_latency(a, b);
            }
        }
        for name in self.down.clone() {
            self.restart(&name);
        }
        // A process that had ended for good (its disk was elsewhere for a while) is started again where its
        // disk is.
        let homes = self.homes.lock().clone();
        for home in homes {
            if !self.stage.is_running(&home) {
                self.sim.crash(home.as_str());
                self.sim.bounce(home.as_str());
            }
        }
    }
}
