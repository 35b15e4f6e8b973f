//! The machines of the autopilot scenario: four meta servers, of which three found the group, and eight data
//! nodes in four zones.

use super::operator::{self, Desk};
use crate::node::{live, secret};
use crate::sim_env::Machine;
use crate::stage::Stage;
use crate::world::{meta_address, meta_name, simulation};
use capstan_meta::bootstrap::Peer;
use capstan_meta::server::{self, MetaConfig, MetaError};
use capstan_proto::env::{Env, MemDisk, MemFiles};
use capstan_proto::rules::Rules;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

pub(super) const STEP_MS: u64 = 10;
pub(super) const METAS: usize = 4;
pub(super) const NODES: usize = 8;
pub(super) const ZONES: usize = 4;
const FOUNDERS: usize = 3;

/// The machine of a meta server or a data node.
pub(super) struct Host {
    pub(super) name: String,
    /// The machine's small files and locks, and its large files.
    disk: Rc<RefCell<(MemDisk, MemFiles)>>,
    /// When its process starts again, while it is down.
    pub(super) down_until: Option<u64>,
    /// The time until which it can reach no other server.
    pub(super) cut_until: u64,
}

pub(super) struct World {
    sim: Sim<'static>,
    pub(super) stage: Stage,
    pub(super) ms: u64,
    /// The meta servers, followed by the data nodes.
    pub(super) hosts: Vec<Host>,
    pub(super) desk: Rc<RefCell<Desk>>,
    /// The meta servers that have exited because they were removed from the group.
    removed: Rc<RefCell<Vec<usize>>>,
    isolated: BTreeSet<usize>,
}

pub(super) fn meta_list() -> String {
    Vec::from_iter((0..METAS).map(meta_address)).join(",")
}

impl World {
    pub(super) fn new(seed: u64, rules: Rules, aloud: bool) -> Self {
        let sim = simulation(seed, Duration::from_millis(STEP_MS), Duration::from_millis(2 * STEP_MS));
        let stage = Stage::new(Default::default(), aloud);
        // The driver is the only client.
        stage.shared.lock().users = Some(Arc::new(|_, _, _| Box::pin(std::future::pending())));
        let (hosts, desk, removed, isolated) = Default::default();
        let mut world = Self { sim, stage, ms: 0, hosts, desk, removed, isolated };
        let machine = |name: String, index: usize| Machine {
            name,
            drift_ppm: 0,
            seed: seed.wrapping_mul(1_000_003) + index as u64,
            boots: Arc::default(),
            copy: Arc::default(),
            identity: Arc::default(),
            full_sockets: Default::default(),
        };
        let names = (0..METAS).map(meta_name).chain((1..=NODES).map(|number| format!("n{number}")));
        names.enumerate().for_each(|(index, name)| world.add_host(machine(name, index), rules));
        let env =
            machine("people".into(), METAS + NODES).env(&world.stage.now, &MemDisk::default(), 0, rules);
        world.sim.client("people", operator::run(world.stage.clone(), env, Rc::clone(&world.desk)));
        world
    }

    fn add_host(&mut self, machine: Machine, rules: Rules) {
        let (index, disk) = (self.hosts.len(), Rc::<RefCell<(MemDisk, MemFiles)>>::default());
        self.hosts.push(Host {
            name: machine.name.clone(),
            disk: Rc::clone(&disk),
            down_until: None,
            cut_until: 0,
        });
        let (stage, removed, incarnations) = (self.stage.clone(), Rc::clone(&self.removed), Cell::new(0));
        self.sim.host(machine.name.clone(), move || {
            let incarnation = incarnations.replace(incarnations.get() + 1);
            let (small, large) = disk.borrow().clone();
            let env = machine.env_with_files(&stage.now, (&small, Some(large)), incarnation, rules);
            let (stage, name, removed) = (stage.clone(), machine.name.clone(), Rc::clone(&removed));
            async move {
                match index.checked_sub(METAS) {
                    Some(node) => {
                        drop(live(&stage, &name, node, &node_settings(node), env, incarnation).await)
                    }
                    None => match run_meta(index, env).await {
                        Err(MetaError::Removed) => removed.borrow_mut().push(index),
                        other => stage.broken(format!("{name} ended: {other:?}")),
                    },
                }
                std::future::pending().await
            }
        });
    }

    pub(super) fn step(&mut self) {
        self.stage.now.set(self.ms * 1_000_000);
        let (now, ended) = (self.ms, self.stage.take_ended());
        for index in 0..self.hosts.len() {
            if self.hosts[index].down_until.take_if(|until| *until <= now).is_some() {
                self.sim.bounce(self.hosts[index].name.as_str());
            } else if ended.contains(&self.hosts[index].name) {
                self.stop(index, now + 500);
            }
        }
        // As its last message allows, the directory is deleted, and so the server becomes a spare.
        for index in self.removed.take() {
            self.wipe(index, now + 500);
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
        host.down_until = Some(until_ms);
        self.stage.ended(&host.name, "killed");
    }

    /// Like [`Self::stop`], but the process starts again on an empty disk.
    pub(super) fn wipe(&mut self, index: usize, until_ms: u64) {
        self.stop(index, until_ms);
        self.hosts[index].disk.take();
    }
}

fn node_settings(node: usize) -> [(&'static str, String); 6] {
    [
        ("meta", meta_list()),
        ("appendonly", "yes".to_owned()),
        ("appendfsync", "always".to_owned()),
        ("lanes", "2".to_owned()),
        ("zone", format!("zone-{}", node % ZONES)),
        ("physical-host", format!("host-{}", node % ZONES)),
    ]
}

async fn run_meta(index: usize, env: Env) -> Result<(), MetaError> {
    let config = MetaConfig {
        id: index as u64 + 1,
        listen: meta_address(index),
        announce: None,
        monitor: Default::default(),
        dir: "/meta".into(),
        peers: (0..METAS).map(|peer| Peer { id: peer as u64 + 1, address: meta_address(peer) }).collect(),
        founders: Some(FOUNDERS),
        location: Default::default(),
        joins: false,
        secret: secret(),
    };
    server::run(env, config, std::future::pending()).await
}
