//! The simulated hosts of the autopilot scenarios. Each runs one meta server or one data node.

use super::operator::{self, Desk, Sight};
use crate::node::live;
use crate::sim_env::Machine;
use crate::stage::Stage;
use crate::world::simulation;
use capstan_meta::server::{self, MetaConfig, MetaError};
use capstan_node::core::NodeCore;
use capstan_proto::env::{Env, MemDisk, MemFiles, Net};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::rules::Rules;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

pub(super) const STEP_MS: u64 = 10;
/// The time after which a server that has exited is started again.
const RESTART_MS: u64 = 500;

/// The server that a host runs.
#[derive(Clone)]
pub(super) enum Program {
    Meta(MetaConfig),
    /// A data node, with the index that decides its port, and its settings.
    Node(usize, Vec<(&'static str, String)>),
}

/// The host of a meta server or a data node.
pub(super) struct Host {
    pub(super) name: String,
    /// What the host runs from its next start on.
    pub(super) program: Rc<RefCell<Program>>,
    /// The host's small files and locks, and its large files.
    disk: Rc<RefCell<(MemDisk, MemFiles)>>,
    /// When its process starts again, while it is down.
    pub(super) down_until: Option<u64>,
    /// The time until which it can reach no other server.
    pub(super) cut_until: u64,
    /// Whether its process has been asked to stop, and so stays down when it exits.
    pub(super) is_stopping: bool,
}

/// How a meta server has exited after its removal from the group.
enum Exit {
    Removed,
    /// It refused to start on its directory.
    Refused,
}

/// Adapts the network that a process sees.
pub(super) type Routing = fn(Arc<dyn Net>) -> Arc<dyn Net>;

pub(super) struct World {
    sim: Sim<'static>,
    seed: u64,
    rules: Rules,
    routing: Routing,
    pub(super) stage: Stage,
    pub(super) ms: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) desk: Rc<RefCell<Desk>>,
    /// The meta servers that have exited in the last step, by the index of their host.
    exits: Rc<RefCell<Vec<(usize, Exit)>>>,
    isolated: BTreeSet<usize>,
}

impl World {
    /// Returns a world that has only the operator. Set the desk's `meta_list` before the first step.
    pub(super) fn new(seed: u64, rules: Rules, aloud: bool, routing: Routing) -> Self {
        let sim = simulation(seed, Duration::from_millis(STEP_MS), Duration::from_millis(2 * STEP_MS));
        let stage = Stage::new(Default::default(), aloud);
        // The driver is the only client.
        stage.shared.lock().users = Some(Arc::new(|_, _, _| Box::pin(std::future::pending())));
        let (hosts, desk, exits, isolated) = Default::default();
        let mut world = Self { sim, seed, rules, routing, stage, ms: 0, hosts, desk, exits, isolated };
        let env = world.machine("people".into(), 999).env(&world.stage.now, &MemDisk::default(), 0, rules);
        let env = Env { net: routing(env.net), ..env };
        world.sim.client("people", operator::run(world.stage.clone(), env, Rc::clone(&world.desk)));
        world
    }

    fn machine(&self, name: String, index: usize) -> Machine {
        Machine {
            name,
            drift_ppm: 0,
            seed: self.seed.wrapping_mul(1_000_003) + index as u64,
            boots: Arc::default(),
            copy: Arc::default(),
            identity: Arc::default(),
            full_sockets: Default::default(),
        }
    }

    /// Adds a host, which starts at once.
    pub(super) fn add_host(&mut self, name: String, program: Program) {
        let (index, disk) = (self.hosts.len(), Rc::<RefCell<(MemDisk, MemFiles)>>::default());
        let (machine, program) = (self.machine(name.clone(), index), Rc::new(RefCell::new(program)));
        self.hosts.push(Host {
            name,
            program: Rc::clone(&program),
            disk: Rc::clone(&disk),
            down_until: None,
            cut_until: 0,
            is_stopping: false,
        });
        let (stage, exits, incarnations) = (self.stage.clone(), Rc::clone(&self.exits), Cell::new(0));
        let (rules, routing) = (self.rules, self.routing);
        self.sim.host(machine.name.clone(), move || {
            let incarnation = incarnations.replace(incarnations.get() + 1);
            let ((small, large), program) = (disk.borrow().clone(), program.borrow().clone());
            let env = machine.env_with_files(&stage.now, &small, Some(large), incarnation, rules);
            let env = Env { net: routing(env.net), ..env };
            let (stage, name, exits) = (stage.clone(), machine.name.clone(), Rc::clone(&exits));
            async move {
                let started_ms = stage.now.millis();
                match program {
                    Program::Node(node, settings) => {
                        drop(live(&stage, &name, node, &settings, env, incarnation).await)
                    }
                    Program::Meta(config) => match server::run(env, config, std::future::pending()).await {
                        Err(MetaError::Removed) if stage.now.millis() == started_ms => {
                            exits.borrow_mut().push((index, Exit::Refused))
                        }
                        Err(MetaError::Removed) => exits.borrow_mut().push((index, Exit::Removed)),
                        other => stage.broken(format!("{name} ended: {other:?}")),
                    },
                }
                std::future::pending().await
            }
        });
    }

    pub(super) fn sight(&self) -> Rc<Sight> {
        Rc::clone(&self.desk.borrow().sight)
    }

    pub(super) fn request(&self, verb: Verb) {
        self.desk.borrow_mut().requests.push_back(verb);
    }

    /// Returns the node that runs on a host, once it has registered.
    pub(super) fn node_on(&self, index: usize) -> Option<NodeId> {
        Some(self.stage.incarnation(&self.hosts[index].name)?.0)
    }

    /// Returns the process of `node`, if it runs.
    pub(super) fn core_of(&self, node: NodeId) -> Option<Arc<NodeCore>> {
        let index = (0..self.hosts.len()).find(|index| self.node_on(*index) == Some(node))?;
        self.stage.core(&self.hosts[index].name)
    }

    pub(super) fn step(&mut self) {
        self.stage.now.set(self.ms * 1_000_000);
        let (now, ended) = (self.ms, self.stage.take_ended());
        for index in 0..self.hosts.len() {
            if self.hosts[index].down_until.take_if(|until| *until <= now).is_some() {
                self.sim.bounce(self.hosts[index].name.as_str());
            } else if ended.contains(&self.hosts[index].name) {
                self.stop(index, if self.hosts[index].is_stopping { u64::MAX } else { now + RESTART_MS });
            }
        }
        for (index, exit) in self.exits.take() {
            match exit {
                _ if self.hosts[index].down_until.is_some() => {}
                Exit::Removed => self.stop(index, now + RESTART_MS),
                // As its last message allows, the directory is deleted, and so the server becomes a spare.
                Exit::Refused => self.wipe(index, now + RESTART_MS),
            }
        }
        self.update_links();
        if let Err(error) = self.sim.step() {
            self.stage.broken(format!("a simulated machine failed: {error}"));
        }
        self.ms += STEP_MS;
    }

    /// Cuts the hosts that are cut off from all other servers, and repairs the other links.
    pub(super) fn update_links(&mut self) {
        let isolated =
            BTreeSet::from_iter((0..self.hosts.len()).filter(|index| self.hosts[*index].cut_until > self.ms));
        for changed in isolated.symmetric_difference(&self.isolated) {
            for other in (0..self.hosts.len()).filter(|other| other != changed) {
                let (one, two) = (self.hosts[*changed].name.as_str(), self.hosts[other].name.as_str());
                match isolated.contains(changed) || isolated.contains(&other) {
                    true => self.sim.partition(one, two),
                    false => self.sim.repair(one, two),
                }
            }
        }
        self.isolated = isolated;
    }

    /// Kills a host's process, which starts again at `until_ms`. Its files keep what was written to them.
    pub(super) fn stop(&mut self, index: usize, until_ms: u64) {
        let host = &mut self.hosts[index];
        self.sim.crash(host.name.as_str());
        // This frees the lock of its directory.
        host.disk.borrow().0.lose_power();
        (host.down_until, host.is_stopping) = (Some(until_ms), false);
        self.stage.ended(&host.name, "killed");
    }

    /// Like [`Self::stop`], but the process starts again on an empty disk.
    pub(super) fn wipe(&mut self, index: usize, until_ms: u64) {
        self.stop(index, until_ms);
        self.hosts[index].disk.take();
    }
}
