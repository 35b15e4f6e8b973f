//! The machines of both clusters, and the faults that strike them. A *side* is 0 for the cluster that is the
//! source at first, and 1 for the other. Their nodes are named `a1` to `a4` and `b1` to `b4`.

use super::listener::Port;
use super::plan::{Fault, Kind};
use super::users::{self, Users};
use crate::node::{live, port};
use crate::operator::operate;
use crate::plan::{Layout, Setup};
use crate::sim_env::Machine;
use crate::stage::{Shared, Stage};
use crate::world::{add_meta_of, meta_address, meta_name, simulation};
use capstan_node::core::NodeCore;
use capstan_proto::env::{BoxFuture, MemDisk};
use capstan_proto::rules::Rules;
use capstan_proto::settings::WRITE_SAFETY;
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use turmoil::Sim;

pub(super) const LAYOUT: Layout = Layout::Small;
pub(super) use crate::plan::METAS;
const STEP_MS: u64 = 10;

pub(super) struct World {
    sim: Sim<'static>,
    pub(super) ms: u64,
    pub(super) stages: [Stage; 2],
    pub(super) users: Arc<Users>,
    disks: BTreeMap<String, MemDisk>,
}

fn range(first: u16, last: u16) -> SlotRange {
    SlotRange { first: Slot::new(first).expect("a slot"), last: Slot::new(last).expect("a slot") }
}

/// Returns the slots that `side` moves between its shards. Moving slot 0 also changes the coordinator.
pub(super) fn moving(side: usize) -> SlotRange {
    if side == 0 { range(0, 511) } else { range(8_192, 8_703) }
}

pub(super) fn node_name(side: usize, node: usize) -> String {
    format!("{}{}", ["a", "b"][side], node + 1)
}

fn metas(side: usize) -> Range<usize> {
    side * METAS..(side + 1) * METAS
}

fn servers(side: usize) -> Vec<String> {
    metas(side).map(meta_name).chain((0..LAYOUT.nodes()).map(|node| node_name(side, node))).collect()
}

/// Returns the pairs of machines that `fault` cuts from each other.
fn cut_links(fault: &Fault) -> Vec<(String, String)> {
    let (inside, outside) = match fault.kind {
        Kind::Separate => (servers(0), servers(1)),
        Kind::Isolate => (vec![node_name(fault.side, fault.index)], [servers(0), servers(1)].concat()),
        Kind::Strand => (vec![node_name(fault.side, fault.index)], servers(fault.side)),
        Kind::Kill | Kind::KillMeta | Kind::Failover => return Vec::new(),
    };
    let pairs = inside.iter().flat_map(|a| outside.iter().map(move |b| (a.clone(), b.clone())));
    pairs.filter(|(a, b)| a != b).collect()
}

/// Returns the machine whose process `fault` kills.
fn victim(fault: &Fault) -> Option<String> {
    match fault.kind {
        Kind::Kill => Some(node_name(fault.side, fault.index)),
        Kind::KillMeta => Some(meta_name(metas(fault.side).start + fault.index)),
        Kind::Isolate | Kind::Strand | Kind::Separate | Kind::Failover => None,
    }
}

impl World {
    pub(super) fn new(seed: u64, is_strict: bool, rules: Rules, aloud: bool) -> Self {
        let setup = Setup { layout: LAYOUT, step_ms: STEP_MS, ..Setup::default() };
        let [step, latency] = [STEP_MS, setup.latency_ms()].map(Duration::from_millis);
        let (first, mut second) = (Stage::new(setup, aloud), Stage::new(setup, aloud));
        second.now = first.now.clone();
        // Whatever has moved, each link carries some of these ranges.
        let ranges = [moving(0), range(512, 8_191), moving(1), range(8_704, 16_383)];
        let mut world = Self {
            sim: simulation(seed, step, latency),
            ms: 0,
            stages: [first, second],
            users: Arc::new(Users::new(&ranges, is_strict)),
            disks: BTreeMap::new(),
        };
        for side in 0..2 {
            if is_strict {
                world.stages[side].wishes(|it| it.settings.push_back((WRITE_SAFETY, "strict".to_owned())));
            }
            world.add_cluster(seed, side, rules);
        }
        world
    }

    fn add_machine(&mut self, seed: u64, name: String) -> (Machine, MemDisk) {
        let disk = MemDisk::new(Duration::ZERO);
        self.disks.insert(name.clone(), disk.clone());
        let machine = Machine {
            name,
            drift_ppm: 0,
            seed: seed.wrapping_mul(1_000_003).wrapping_add(self.disks.len() as u64),
            boots: Arc::default(),
            copy: Arc::default(),
            identity: Arc::default(),
            full_sockets: Default::default(),
        };
        (machine, disk)
    }

    fn add_cluster(&mut self, seed: u64, side: usize, rules: Rules) {
        let (stage, shared_users) = (self.stages[side].clone(), Arc::clone(&self.users));
        let start = move |stage: Stage, name: String, core: Arc<NodeCore>| -> BoxFuture<'static, ()> {
            let machine = name.split('#').next().unwrap_or_default();
            let node = (0..LAYOUT.nodes()).find(|node| node_name(side, *node) == machine).expect("a node");
            let users = Arc::clone(&shared_users);
            Box::pin(users::run(Port { users, stage, name, core }, side, port(node)))
        };
        stage.shared.lock().users = Some(Arc::new(start));
        stage.shared.lock().checks.moving = Some(moving(side));
        for meta in metas(side) {
            let (machine, disk) = self.add_machine(seed, meta_name(meta));
            add_meta_of(&mut self.sim, &stage, meta, metas(side), machine, disk, rules);
        }
        let addresses = Vec::from_iter(metas(side).map(meta_address)).join(",");
        for node in 0..LAYOUT.nodes() {
            let (machine, disk) = self.add_machine(seed, node_name(side, node));
            let (stage, addresses, starts) = (stage.clone(), addresses.clone(), AtomicU64::new(1));
            self.sim.host(machine.name.clone(), move || {
                let incarnation = starts.fetch_add(1, Relaxed);
                let env = machine.env(&stage.now, &disk, incarnation, rules);
                let settings = [("meta", addresses.clone()), ("appendonly", "no".to_owned())];
                let (stage, name) = (stage.clone(), machine.name.clone());
                async move {
                    let why = live(&stage, &name, node, &settings, env, incarnation).await;
                    stage.broken(format!("liveness: {name} has ended by itself: {why}"));
                    Ok(())
                }
            });
        }
        let (machine, disk) = self.add_machine(seed, format!("operator{side}"));
        let env = machine.env(&stage.now, &disk, 0, rules);
        self.sim.client(machine.name, async move {
            let ended = operate(stage.clone(), env, addresses).await;
            stage.broken(format!("the operator has ended: {ended:?}"));
            Ok(())
        });
    }

    /// Returns the client addresses of the nodes of `side`.
    pub(super) fn addresses(&self, side: usize) -> Vec<String> {
        let address = |node| format!("{}:{}", self.sim.lookup(node_name(side, node)), port(node));
        (0..LAYOUT.nodes()).map(address).collect()
    }

    /// Advances the time by one step, and checks the cluster states that the nodes have received.
    pub(super) fn step(&mut self) -> Result<(), String> {
        self.stages[0].now.set(self.ms * 1_000_000);
        self.sim.step().map_err(|error| format!("a simulated machine failed: {error}"))?;
        self.ms += STEP_MS;
        for stage in &self.stages {
            let mut shared = stage.shared.lock();
            let Shared { processes, checks, .. } = &mut *shared;
            for process in processes.values_mut() {
                if let Some(topology) = process.fresh_state() {
                    checks.version(&process.name, &topology);
                }
            }
            if let Some(why) = checks.broken.first() {
                return Err(why.clone());
            }
        }
        Ok(())
    }

    pub(super) fn begin(&mut self, fault: &Fault) {
        let stage = &self.stages[fault.side];
        stage.event(&format!("{fault:?} begins"));
        stage.count(&format!("fault: {:?}", fault.kind));
        if fault.kind == Kind::Failover {
            stage.wishes(|wishes| wishes.failovers.push_back((fault.index, false)));
        }
        if let Some(name) = victim(fault) {
            self.sim.crash(name.as_str());
            stage.ended(&name, "killed");
            self.disks[&name].lose_power();
        }
        for (a, b) in cut_links(fault) {
            if fault.drops { self.sim.partition(a, b) } else { self.sim.hold(a, b) }
        }
    }

    /// Ends `fault`. A link that two faults have cut works again when the first of them ends.
    pub(super) fn end(&mut self, fault: &Fault) {
        self.stages[fault.side].event(&format!("{fault:?} ends"));
        if let Some(name) = victim(fault) {
            self.sim.bounce(name);
        }
        for (a, b) in cut_links(fault) {
            self.sim.release(a.as_str(), b.as_str());
            self.sim.repair(a, b);
        }
    }
}
