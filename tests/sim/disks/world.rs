//! The machines of the disk scenario: one meta server, the members of one shard, a spare node, and the
//! operator's machine.
//!
//! A step is 10 ms, ten times as long as in the failover scenario, because most of a run is waiting and every
//! step costs the same.

use super::operator::{Command, Operator, Shared};
use super::plan::{Absence, Log, Setup};
use crate::node::{live, secret};
use crate::operator::supervise;
use crate::sim_env::Machine;
use crate::stage::Stage;
use crate::world::{add_meta, meta_address, meta_name, simulation};
use capstan_node::control::client::MetaGroup;
use capstan_proto::env::{MemDisk, MemFiles};
use capstan_proto::rules::Rules;
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use turmoil::Sim;

pub(super) const STEP_MS: u64 = 10;
/// Capacity of the command channel, which is more than a run needs.
const COMMANDS_MAX: usize = 256;

/// The machine of a data node.
pub(super) struct Host {
    pub(super) machine: Machine,
    pub(super) log: Log,
    /// The machine's small files and locks, and its large files.
    pub(super) disk: Rc<RefCell<(MemDisk, MemFiles)>>,
    pub(super) has_power: bool,
    /// The time until which the node cannot reach the other data nodes.
    pub(super) cut_from_peers_until: u64,
    pub(super) cut_from_meta_until: u64,
}

pub(super) struct World {
    sim: Sim<'static>,
    pub(super) stage: Stage,
    /// The time of the next step, not counting clock jumps.
    pub(super) ms: u64,
    pub(super) skipped_ms: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) shared: Arc<Mutex<Shared>>,
    commands: mpsc::Sender<Command>,
    meta_disk: MemDisk,
    /// When the meta server starts again, while it is down.
    pub(super) meta_down_until: Option<u64>,
    /// Links that are down, from a data node to another one, or to the meta server for `None`.
    cut: BTreeSet<(usize, Option<usize>)>,
}

impl World {
    /// The meta server runs, the data nodes do not.
    pub(super) fn new(seed: u64, setup: &Setup, rules: Rules, aloud: bool) -> Self {
        let mut sim = simulation(seed, Duration::from_millis(STEP_MS), Duration::from_millis(2 * STEP_MS));
        let (stage, meta_disk) = (Stage::new(Default::default(), aloud), MemDisk::new(Duration::ZERO));
        // The driver is the only client.
        stage.shared.lock().users = Some(Arc::new(|_, _, _| Box::pin(std::future::pending())));
        stage.shared.lock().omits_stop_records = !setup.records_stops;
        let machine = |name: String, place: u64| Machine {
            name,
            drift_ppm: 0,
            seed: seed.wrapping_mul(1_000_003) + place,
            boots: Arc::default(),
            copy: Arc::default(),
            identity: Arc::default(),
            full_sockets: Default::default(),
        };
        add_meta(&mut sim, &stage, 0, 1, machine(meta_name(0), 0), meta_disk.clone(), rules);
        let host = |(node, log): (usize, &Log)| Host {
            machine: machine(format!("n{}", node + 1), node as u64 + 2),
            log: *log,
            disk: Rc::default(),
            has_power: true,
            cut_from_peers_until: 0,
            cut_from_meta_until: 0,
        };
        let hosts: Vec<Host> = setup.logs.iter().enumerate().map(host).collect();
        hosts
            .iter()
            .enumerate()
            .for_each(|(node, host)| add_node(&mut sim, &stage, node, host, setup, rules));

        let env = machine("people".into(), 1).env(&stage.now, &MemDisk::default(), 0, rules);
        let (shared, (commands, received)) = (Arc::default(), mpsc::channel(COMMANDS_MAX));
        let (its_stage, setup, its_shared) = (stage.clone(), setup.clone(), Arc::clone(&shared));
        sim.client("people", async move {
            tokio::spawn(supervise(its_stage.clone(), env.clone(), vec![meta_address(0)]));
            let group = MetaGroup::new(&env, &secret(), &meta_address(0))?;
            Operator { stage: its_stage, env, group, setup, shared: its_shared }.run(received).await;
            Ok(())
        });
        let (ms, skipped_ms, meta_down_until, cut) = (0, 0, None, BTreeSet::new());
        Self { sim, stage, ms, skipped_ms, hosts, shared, commands, meta_disk, meta_down_until, cut }
    }

    pub(super) fn step(&mut self) {
        self.stage.now.set((self.ms + self.skipped_ms) * 1_000_000);
        if self.meta_down_until.take_if(|until| *until <= self.ms).is_some() {
            self.sim.bounce(meta_name(0));
        }
        if !self.cut.is_empty() {
            self.update_links();
        }
        if let Err(error) = self.sim.step() {
            self.stage.broken(format!("a simulated machine failed: {error}"));
        }
        self.ms += STEP_MS;
    }

    /// Cuts and repairs links as the hosts say.
    pub(super) fn update_links(&mut self) {
        let is_alone = |host: &Host| !host.has_power || host.cut_from_peers_until > self.ms;
        let mut cut = BTreeSet::new();
        for (a, host) in self.hosts.iter().enumerate() {
            cut.extend((!host.has_power || host.cut_from_meta_until > self.ms).then_some((a, None)));
            cut.extend((0..a).filter(|b| is_alone(host) || is_alone(&self.hosts[*b])).map(|b| (a, Some(b))));
        }
        for link @ (a, b) in cut.symmetric_difference(&self.cut) {
            let name = |node: usize| self.hosts[node].machine.name.clone();
            let (a, b) = (name(*a), b.map_or_else(|| meta_name(0), name));
            match cut.contains(link) {
                true => self.sim.partition(a, b),
                false => self.sim.repair(a, b),
            }
        }
        self.cut = cut;
    }

    pub(super) fn command(&self, command: Command) {
        self.stage.event(&format!("operator: {command:?}"));
        self.shared.lock().busy += 1;
        self.commands.try_send(command).expect("room for every command of a run");
    }

    pub(super) fn restart_meta(&mut self, down_ms: u64) {
        self.stage.count("restart of the meta server");
        self.sim.crash(meta_name(0));
        self.meta_disk.lose_power();
        self.meta_down_until = Some(self.ms + down_ms);
    }

    pub(super) fn start(&mut self, node: usize) {
        self.hosts[node].has_power = true;
        self.update_links();
        self.sim.bounce(self.hosts[node].machine.name.as_str());
    }

    /// Ends a node's process. Its files keep what was written to them.
    pub(super) fn kill(&mut self, node: usize) {
        let host = &self.hosts[node];
        self.sim.crash(host.machine.name.as_str());
        // This frees the lock of its directory.
        host.disk.borrow().0.lose_power();
    }

    /// The same, but peers do not see its connections close, and `chance` decides which unsynced sectors and
    /// names survive.
    pub(super) fn cut_power(&mut self, node: usize, chance: u64) {
        self.hosts[node].has_power = false;
        self.update_links();
        self.kill(node);
        self.hosts[node].machine.boots.fetch_add(1, Relaxed);
        self.hosts[node].disk.borrow().1.cut_power(chance);
    }

    pub(super) fn replace_disk(&mut self, node: usize) {
        self.hosts[node].disk.take();
    }
}

fn add_node(sim: &mut Sim<'static>, stage: &Stage, node: usize, host: &Host, setup: &Setup, rules: Rules) {
    let (appendonly, appendfsync) = match host.log {
        Log::Off => ("no", "no"),
        Log::Always => ("yes", "always"),
        Log::EverySecond => ("yes", "everysec"),
        Log::NoSync => ("yes", "no"),
    };
    let mut settings = vec![
        ("meta", meta_address(0)),
        ("appendonly", appendonly.to_owned()),
        ("appendfsync", appendfsync.to_owned()),
        ("lanes", "2".to_owned()),
        ("auto-aof-rewrite-min-size", setup.checkpoint_size.to_owned()),
    ];
    if let Some(absence) = setup.absence {
        let wal_size =
            if matches!(absence, Absence::TooLong | Absence::TooLongThenAlone) { "100kb" } else { "1gb" };
        let limits = [
            ("repl-backlog-size", "16kb"),
            ("client-output-buffer-limit", "replica 32kb 0 0"),
            ("repl-wal-size", wal_size),
        ];
        settings.extend(limits.map(|(name, value)| (name, value.to_owned())));
    }
    let (stage, machine, disk, incarnations) =
        (stage.clone(), host.machine.clone(), Rc::clone(&host.disk), Cell::new(0));
    sim.host(host.machine.name.as_str(), move || {
        let incarnation = incarnations.replace(incarnations.get() + 1);
        let (small, large) = disk.borrow().clone();
        let env = machine.env_with_files(&stage.now, &small, Some(large), incarnation, rules);
        let (stage, name, settings) = (stage.clone(), machine.name.clone(), settings.clone());
        async move {
            live(&stage, &name, node, &settings, env, incarnation).await;
            std::future::pending().await
        }
    });
    sim.crash(host.machine.name.as_str());
}
