//! The operator's work on the machines. Each step follows the signal of the previous one without a pause.

use super::fleet::{self, NODES_PER_MACHINE};
use super::run::Run;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1::{self, verb::Verb};
use rand::RngExt;
use rand::seq::IndexedRandom;

const MACHINES_MIN: usize = 3;
/// The time for which a machine stays down: from less than a lease to several times `replace-after`.
const DOWN_MS: [u64; 7] = [200, 200, 200, 2_000, 7_000, 14_000, 30_000];
/// The time after which `capstan machine` kills a data node that has not handed over.
const HAND_OVER_MS_MAX: u64 = 80_000;
/// The time without writes before a crash in async mode, which would otherwise lose the latest ones.
const REPLICATION_MS: u64 = 500;

/// What happens to the disks of a machine while it is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disks {
    Kept,
    Wiped,
}

impl Run {
    pub(super) fn do_random_job(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..10) {
            0..3 if self.fleet.listed.len() > MACHINES_MIN => self.shrink(),
            3..5 => self.replace(),
            5..7 => self.cycle("job: restart", Disks::Kept),
            _ => self.cycle("job: reinstall", Disks::Wiped),
        }
    }

    fn choose_machines(&mut self, count: usize) -> Vec<usize> {
        self.fleet.listed.sample(&mut self.rng, count).copied().collect()
    }

    /// Stops and starts some machines, one after the other. Some start in another zone, or with another size.
    fn cycle(&mut self, job: &str, disks: Disks) -> Result<(), String> {
        self.note(job);
        let count = self.rng.random_range(2..=3);
        for machine in self.choose_machines(count) {
            match self.rng.random_bool(0.5) {
                true => self.stop(machine),
                false => self.crash(machine),
            }
            if disks == Disks::Wiped {
                self.fleet.wipe(machine);
            }
            if self.rng.random_bool(0.4) {
                self.fleet.machines[machine] = self.random_machine();
            }
            self.stay_down();
            self.fleet.start(machine);
            self.await_machine(machine)?;
        }
        Ok(())
    }

    /// Replaces a machine that has crashed by one at another address. The old one returns later.
    fn replace(&mut self) -> Result<(), String> {
        self.note("job: replace");
        let (old, new) = (self.choose_machines(1)[0], self.random_machine());
        self.crash(old);
        self.stay_down();
        self.fleet.unlist(old);
        self.fleet.add(vec![new]);
        self.await_machine(self.fleet.machines.len() - 1)?;
        let returns_ms = self.now() + self.rng.random_range(0..20_000);
        self.returning.push((old, returns_ms));
        Ok(())
    }

    /// Retires one or two machines, and switches each off as soon as its nodes may stop.
    fn shrink(&mut self) -> Result<(), String> {
        self.note("job: shrink");
        // `--retire` names only the nodes that have registered.
        self.await_registration()?;
        let count = self.rng.random_range(1..=2).min(self.fleet.listed.len() - MACHINES_MIN);
        let (mut retiring, left) = (self.choose_machines(count), self.fleet.listed.len() - count);
        let shape = self.fleet.world.sight().topology.autopilot.shape;
        let nodes = retiring.iter().flat_map(|machine| self.fleet.nodes(*machine));
        self.fleet.world.request(Verb::Autopilot(v1::AutopilotChange {
            shards: Some(shape.shards.min((left * NODES_PER_MACHINE) as u32 / (shape.replicas + 1))),
            meta_servers: Some(shape.meta_servers.min(fleet::voters_for(left) as u32)),
            retiring: Some(v1::RetiringNodes { nodes: nodes.map(|node| node.0.to_vec().into()).collect() }),
            ..v1::AutopilotChange::default()
        }));
        while !retiring.is_empty() {
            let machine = self.await_retirement(&retiring)?;
            retiring.retain(|other| *other != machine);
            self.fleet.wipe(machine);
            self.fleet.unlist(machine);
        }
        self.await_shape()
    }

    /// Stops a machine as SIGTERM does, except that its meta server does not hand over.
    fn stop(&mut self, machine: usize) {
        self.fleet.world.stage.event(&format!("{} gets SIGTERM", fleet::ip(machine)));
        self.fleet.begin_stop(machine);
        self.run_until(HAND_OVER_MS_MAX, |run| run.fleet.cores(machine).next().is_none());
        self.fleet.kill(machine);
    }

    fn crash(&mut self, machine: usize) {
        if !self.is_strict {
            let topology = &self.fleet.world.sight().topology;
            let leads = |node: &NodeId| {
                let core = self.fleet.world.core_of(*node);
                topology.led_by(*node).is_some()
                    || core.is_some_and(|core| core.engine.topology().led_by(*node).is_some())
            };
            self.crashed_replicas =
                self.fleet.nodes(machine).into_iter().filter(|node| !leads(node)).collect();
            self.is_writing = false;
            self.pause(REPLICATION_MS);
            self.is_writing = true;
        }
        self.fleet.world.stage.event(&format!("{} crashes", fleet::ip(machine)));
        self.fleet.kill(machine);
    }

    fn stay_down(&mut self) {
        let down_ms = *DOWN_MS.choose(&mut self.rng).expect("a duration");
        self.pause(down_ms);
    }
}
