//! State shared by the driver and all simulated processes: the time, the running processes, the observations,
//! and the trace.

use crate::checks::{Checks, Served};
use crate::clients::{Clients, is_able};
use crate::deaths::Death;
use crate::ledger::{Ledger, ProcessId, Told};
use crate::logs::Logs;
use crate::losses::Acknowledged;
use crate::node::FIRST_PORT;
use crate::operator::OperatorTasks;
use crate::plan::{NODES, Setup};
use crate::process::Process;
use crate::sim_env::Now;
use capstan_node::core::NodeCore;
use capstan_proto::env::BoxFuture;
use capstan_proto::ids::{NodeId, ShardEpoch};
use capstan_proto::slot::Slot;
use capstan_proto::topology::{ShardRow, Topology};
use capstan_tests::matrix::Hit;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use tokio::sync::Notify;

/// A function that starts the clients of the process with the given name.
pub(crate) type Users = Arc<dyn Fn(Stage, String, Arc<NodeCore>) -> BoxFuture<'static, ()> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Shared {
    /// If set, these clients replace those of `clients.rs`.
    pub(crate) users: Option<Users>,
    pub(crate) clients: Clients,
    /// Whether nodes fail to record an orderly stop, which is a planted bug.
    pub(crate) omits_stop_records: bool,
    pub(crate) processes: BTreeMap<String, Process>,
    pub(crate) checks: Checks,
    pub(crate) ledger: Ledger,
    logs: Logs,
    /// The number of occurrences of each event.
    counts: BTreeMap<String, u64>,
    /// For each node, the time in milliseconds until which its links to its shard are unreliable.
    disturbed: [u64; NODES],
    /// Machines whose process exited on its own.
    ended: Vec<String>,
    operator_tasks: OperatorTasks,
    /// Worker exits that supervisors have observed.
    deaths: Vec<Death>,
    trace: DefaultHasher,
    events: u64,
    serial: u64,
    leader: Option<u64>,
    formed: bool,
    quiet: bool,
    /// Whether events are printed as they happen.
    verbose: bool,
}

/// A handle to the shared state. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Stage {
    pub(crate) now: Now,
    pub(crate) setup: Setup,
    pub(crate) shared: Arc<Mutex<Shared>>,
    /// Wakes the supervisors.
    died: Arc<Notify>,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// A hash of all events, in order.
    pub(crate) trace: String,
    /// The number of occurrences of each event.
    pub(crate) counts: BTreeMap<String, u64>,
    /// The invariant violations.
    pub(crate) broken: Vec<String>,
    /// The result of the migration, in a run of the crash matrix.
    pub(crate) hit: Option<Hit>,
}

/// A reply that was sent to a client.
#[derive(Debug)]
pub(crate) struct Answered<'a> {
    pub(crate) slot: Slot,
    pub(crate) epoch: ShardEpoch,
    pub(crate) key: &'a str,
    /// The command, if it is a write that the ledger tracks.
    pub(crate) write: Option<Acknowledged>,
    /// The value that the reply acknowledges or shows, if the ledger tracks the key.
    pub(crate) told: Option<Told>,
}

impl Stage {
    /// A fresh one; `aloud` prints every event.
    pub(crate) fn new(setup: Setup, aloud: bool) -> Self {
        let stage = Self { setup, ..Self::default() };
        stage.shared.lock().verbose = aloud;
        stage
    }

    /// Something happened.
    pub(crate) fn event(&self, what: &str) {
        let ms = self.now.millis();
        let mut shared = self.shared.lock();
        (ms, what).hash(&mut shared.trace);
        shared.events += 1;
        if shared.verbose {
            println!("{ms:>6} {what}");
        }
    }

    /// Something does not hold.
    pub(crate) fn broken(&self, what: String) {
        self.event(&what);
        self.shared.lock().checks.broken.push(what);
    }

    /// Something to be counted happened.
    pub(crate) fn count(&self, what: &str) {
        self.count_more(what, 1);
    }

    /// It happened so often.
    pub(crate) fn count_more(&self, what: &str, times: u64) {
        *self.shared.lock().counts.entry(what.to_owned()).or_default() += times;
    }

    /// A process begins on a machine.
    pub(crate) fn started(&self, machine: &str, node: usize, name: &str, core: &Arc<NodeCore>) {
        self.event(&format!("{name} begins"));
        self.shared.lock().processes.insert(machine.to_owned(), Process::new(name, node, core));
    }

    /// The process on a machine is no more.
    pub(crate) fn ended(&self, machine: &str, why: &str) {
        let ended = self.shared.lock().processes.remove(machine);
        if let Some(process) = ended {
            self.shared.lock().take_statistics(&process.core);
        }
        self.event(&format!("{machine} ended: {why}"));
    }

    /// As [`Self::ended`]: nobody has killed it, what it has started is still to be ended.
    pub(crate) fn ended_by_itself(&self, machine: &str, why: &str) {
        self.ended(machine, why);
        self.shared.lock().ended.push(machine.to_owned());
    }

    /// Machines whose process has ended by itself since the last call.
    pub(crate) fn take_ended(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.lock().ended)
    }

    /// Whether a process runs on a machine.
    pub(crate) fn is_running(&self, machine: &str) -> bool {
        self.shared.lock().processes.contains_key(machine)
    }

    /// The process that runs on a machine.
    pub(crate) fn core(&self, machine: &str) -> Option<Arc<NodeCore>> {
        self.shared.lock().processes.get(machine).map(|process| Arc::clone(&process.core))
    }

    /// Returns the node and incarnation that run on `machine`, or `None` if none has registered.
    pub(crate) fn incarnation(&self, machine: &str) -> Option<ProcessId> {
        self.shared.lock().processes.get(machine)?.incarnation()
    }

    /// The name of the process on a machine.
    pub(crate) fn name(&self, machine: &str) -> String {
        self.shared.lock().processes.get(machine).map(|process| process.name.clone()).unwrap_or_default()
    }

    /// The node that leads the shard whose first node this is, by the newest state that anybody has seen.
    pub(crate) fn primary_of(&self, place: usize) -> usize {
        let shared = self.shared.lock();
        shared.shard_of(place).and_then(|shard| shared.place_of(shard.primary)).unwrap_or(place)
    }

    /// Returns the nodes that the newest state lists as witnesses of the shard whose first node is `place`.
    pub(crate) fn witnesses_of(&self, place: usize) -> Vec<usize> {
        let shared = self.shared.lock();
        let listed = shared.shard_of(place).map(|shard| shard.witness_set.listed()).unwrap_or_default();
        listed.iter().filter_map(|witness| shared.place_of(witness.node)).collect()
    }

    /// A number that was not given before.
    pub(crate) fn next_serial(&self) -> u64 {
        let mut shared = self.shared.lock();
        shared.serial += 1;
        shared.serial
    }

    /// A command was executed.
    pub(crate) fn executed(&self, slot: Slot, served: Served) {
        self.event(&format!("{slot} {} {}", served.by, served.epoch));
        let mut shared = self.shared.lock();
        let able = able(&shared.processes, slot);
        shared.checks.executed(slot, served, &able);
    }

    /// A write that the ledger knows was executed: its number and its batch.
    pub(crate) fn wrote(&self, slot: Slot, epoch: ShardEpoch, key: &str, serial: u64, batch: u64) {
        let mut shared = self.shared.lock();
        if let Some(shard) = shared.owner(slot) {
            shared.ledger.wrote(shard, epoch, key, serial, batch);
        }
    }

    /// A read was executed.
    pub(crate) fn read(&self, slot: Slot, epoch: ShardEpoch, key: &str, seen: u64) {
        let mut shared = self.shared.lock();
        let stale = shared.owner(slot).and_then(|shard| shared.ledger.read(shard, epoch, key, seen));
        shared.checks.broken.extend(stale);
    }

    /// A reply has left.
    pub(crate) fn answered(&self, machine: &str, answered: &Answered<'_>) {
        let mut shared = self.shared.lock();
        let Some(shard) = shared.owner(answered.slot) else { return };
        let present = shared.ledger.epoch(shard);
        if present > answered.epoch {
            let Answered { slot, epoch, key, .. } = answered;
            let why = format!(
                "reply-under-lease: {machine} answers {key} (slot {slot}) of epoch {epoch}, epoch {present} is served"
            );
            shared.checks.broken.push(why);
        }
        if let Some(told) = answered.told {
            shared.ledger.told(shard, answered.epoch, answered.key, told);
        }
        if let Some(write) = answered.write {
            let followers = shared.processes.get(machine).map(|process| process.core.engine.log.followers());
            let sent = followers.into_iter().flatten().map(|follower| follower.sent).max();
            shared.ledger.sent(shard, answered.epoch, sent.unwrap_or(0));
            shared.ledger.acknowledged(shard, answered.epoch, answered.key, write);
        }
    }

    /// Somebody saw a state.
    pub(crate) fn version(&self, seen_by: &str, topology: &Topology) {
        self.shared.lock().checks.version(seen_by, topology);
    }

    /// Looks at one process before it executes something: whether it leads anything new.
    pub(crate) fn look_at(&self, machine: &str) {
        let mut shared = self.shared.lock();
        let Shared { processes, ledger, checks, .. } = &mut *shared;
        let missing = processes.get_mut(machine).and_then(|process| process.look(self.now.millis(), ledger));
        checks.broken.extend(missing);
    }

    /// Looks at every process: its state, its copy, its log, its replicas, and whether two could serve a
    /// slot.
    pub(crate) fn look(&self) {
        let now_ms = self.now.millis();
        let mut shared = self.shared.lock();
        let Shared { processes, checks, ledger, logs, disturbed, .. } = &mut *shared;
        let incarnations: BTreeMap<ProcessId, usize> =
            processes.values().filter_map(|process| Some((process.incarnation()?, process.node))).collect();
        for process in processes.values_mut() {
            if let Some(topology) = process.fresh_state() {
                checks.version(&process.name, &topology);
            }
            checks.broken.extend(process.look(now_ms, ledger));
            process.look_whole();
            let own = disturbed[process.node];
            process.look_followers(now_ms, self.setup, ledger, |incarnation| {
                let theirs = incarnations.get(incarnation).map_or(u64::MAX, |node| disturbed[*node]);
                own.max(theirs) > now_ms
            });
            checks.broken.extend(process.look_log(logs));
        }
        for slot in [0, 8_192, 16_383].into_iter().filter_map(Slot::new) {
            let able = able(&shared.processes, slot);
            shared.checks.at_most_one(slot, self.now.nanos(), &able);
        }
    }

    /// Something happens to a node's links with its peers, until then.
    pub(crate) fn disturb(&self, node: usize, until_ms: u64) {
        let mut shared = self.shared.lock();
        shared.disturbed[node] = shared.disturbed[node].max(until_ms);
    }

    /// The number of the meta leader, as last heard.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.shared.lock().leader
    }

    /// An answer named the leader.
    pub(crate) fn set_leader(&self, leader: u64) {
        let changed = self.shared.lock().leader.replace(leader) != Some(leader);
        if changed {
            self.event(&format!("meta {leader} leads"));
        }
    }

    /// What the operator is to do.
    pub(crate) fn wishes<T>(&self, look: impl FnOnce(&mut OperatorTasks) -> T) -> T {
        look(&mut self.shared.lock().operator_tasks)
    }

    /// A supervisor has seen a worker end.
    pub(crate) fn tell(&self, death: Death) {
        self.shared.lock().deaths.push(death);
        self.died.notify_one();
    }

    /// Waits for what supervisors have seen since the last call.
    pub(crate) async fn take_deaths(&self) -> Vec<Death> {
        self.died.notified().await;
        std::mem::take(&mut self.shared.lock().deaths)
    }

    /// Every slot has an owner, and every shard its nodes.
    pub(crate) fn set_formed(&self) {
        self.shared.lock().formed = true;
        self.event("the cluster is formed");
    }

    /// Whether it ever had.
    pub(crate) fn is_formed(&self) -> bool {
        self.shared.lock().formed
    }

    /// No client sends anything any more.
    pub(crate) fn set_quiet(&self) {
        self.shared.lock().quiet = true;
        self.event("the clients are quiet");
    }

    /// Whether clients are to be quiet.
    pub(crate) fn is_quiet(&self) -> bool {
        self.shared.lock().quiet
    }

    /// Whether anything has been found.
    pub(crate) fn is_broken(&self) -> bool {
        !self.shared.lock().checks.broken.is_empty()
    }

    /// The result.
    pub(crate) fn outcome(&self, seed: u64) -> Outcome {
        let mut shared = self.shared.lock();
        let cores: Vec<_> = shared.processes.values().map(|process| Arc::clone(&process.core)).collect();
        cores.iter().for_each(|core| shared.take_statistics(core));
        let mut counts = shared.counts.clone();
        let (checks, ledger) = (&shared.checks, &shared.ledger);
        for (name, count) in [
            ("events", shared.events),
            ("versions", checks.versions() as u64),
            ("executed", checks.executed),
            ("acknowledged", ledger.acknowledged),
            ("promotions", checks.promotions),
        ] {
            counts.insert(name.to_owned(), count);
        }
        let (trace, broken) = (format!("{:016x}", shared.trace.finish()), checks.broken.clone());
        Outcome { seed, trace, counts, broken, hit: None }
    }
}

impl Shared {
    fn owner(&self, slot: Slot) -> Option<capstan_proto::ids::ShardId> {
        self.checks.newest()?.owner(slot)
    }

    fn take_statistics(&mut self, core: &NodeCore) {
        let replication = &core.replication;
        let counters =
            [("copy: whole", &replication.full_syncs), ("copy: continued", &replication.partial_syncs)];
        for (name, counter) in counters {
            let count = counter.load(std::sync::atomic::Ordering::Relaxed);
            *self.counts.entry(name.to_owned()).or_default() += count;
        }
    }

    /// Returns the newest row of the shard whose first node is `place`.
    pub(crate) fn shard_of(&self, place: usize) -> Option<&ShardRow> {
        let topology = self.checks.newest()?;
        topology.shards.get(&crate::operator::at(topology, place)?.shard?)
    }

    /// Returns the index of `node` among the simulated nodes.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<usize> {
        at(self.checks.newest()?.nodes.get(&node)?.addresses.port)
    }

    /// Returns the process of the incarnation that the cluster state records for `node`.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<&Process> {
        let row = self.checks.newest()?.nodes.get(&node)?;
        self.processes.values().find(|process| process.incarnation() == Some((node, row.incarnation)))
    }
}

/// Which node has this client port.
pub(crate) fn at(port: u16) -> Option<usize> {
    port.checked_sub(FIRST_PORT).map(usize::from).filter(|node| *node < NODES)
}

fn able(processes: &BTreeMap<String, Process>, slot: Slot) -> Vec<String> {
    let able = processes.values().filter(|process| is_able(&process.core, slot));
    able.map(|process| process.name.clone()).collect()
}
