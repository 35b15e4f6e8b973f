//! One run of the disk scenario: forms the shard, applies the schedule under a light write load, and then
//! restarts everything.
//!
//! The driver is also the client. After each step it passes every node's data to the judge, so the first
//! wrong promotion ends the run.

mod absence;
mod starts;

use super::history::{Keys, Serial};
use super::operator::{Command, SHARD};
use super::plan::{Event, Plan, Setup, Step, Stop};
use super::world::World;
use crate::clients::{bytes, execute, is_able, release};
use crate::deaths::Death;
use crate::ledger::ProcessId;
use crate::stage::Outcome;
use capstan_node::commands::session::Session;
use capstan_node::core::NodeCore;
use capstan_node::engine::outbox::ReplyConditions;
use capstan_proto::ids::{NodeId, Position, ShardEpoch, Version};
use capstan_proto::rules::Rules;
use capstan_proto::slot::Slot;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

/// The prefix of the violation that the shard stays down.
pub(super) const NOT_SERVED: &str = "stuck: never: the shard is served again";

/// A write is sent in one of this many steps.
const WRITE_ONE_IN: u32 = 15;
/// Keys have one of these hash tags.
const TAGS: [&str; 2] = ["a", "b"];
/// Timeout after which the run counts as stuck. It exceeds the sum of a lease, a new leader's grace period
/// and `restart-wait`.
const STUCK_MS: u64 = 60_000;
/// Maximum time that the schedule waits for the operator.
const OPERATOR_MS: u64 = 6_000;
/// How long the recovered shard gets writes before all its nodes stop for the last time.
const FINALE_WRITES_MS: u64 = 1_000;

#[derive(Default)]
struct Node {
    /// Whether the node is running.
    is_up: bool,
    /// Whether the node has ever been started. The spare is started only when `repair` needs it.
    was_started: bool,
    /// The orderly stop that the node was told to make.
    stopping: Option<Stop>,
    /// The running node, once it has loaded its data.
    core: Option<Arc<NodeCore>>,
    /// The node id stored on its disk.
    id: Option<NodeId>,
    incarnation: Option<ProcessId>,
    /// The log position and cluster state version at which the node's keys were last read.
    seen: Option<(Position, Version)>,
    /// Writes whose replies have not been released yet.
    waiting: Vec<(Serial, ReplyConditions)>,
}

struct Run {
    world: World,
    setup: Setup,
    nodes: Vec<Node>,
    backups: Vec<starts::Backups>,
    /// Number of starts from a directory that may have been copied or moved.
    relocations: u64,
    /// Nodes whose disks are gone.
    destroyed: Vec<NodeId>,
    /// Randomness for what the plan does not decide: writes, and the data that survives a power cut.
    rng: SmallRng,
    is_quiet: bool,
}

/// Runs a seed to its end, or to the first thing that does not hold.
pub(super) fn run(seed: u64, plan: Plan, rules: Rules, aloud: bool) -> Outcome {
    let world = World::new(seed, &plan.setup, rules, aloud);
    let stage = world.stage.clone();
    stage.event(&format!("{:?}", plan.setup));
    let nodes = plan.setup.logs.iter().map(|_| Node::default()).collect();
    let rng = SmallRng::seed_from_u64(!seed);
    let (setup, backups) = (plan.setup.clone(), plan.setup.logs.iter().map(|_| Default::default()).collect());
    let mut run =
        Run { world, setup, nodes, backups, relocations: 0, destroyed: Vec::new(), rng, is_quiet: false };
    if let Err(why) = run.all(plan) {
        stage.broken(why);
    }
    stage.count_more("virtual milliseconds", run.world.ms);
    let mut outcome = stage.outcome(seed);
    outcome.counts.retain(|_, count| *count > 0);
    outcome
}

fn key(serial: Serial) -> String {
    format!("{{{}}}{serial}", TAGS[serial % TAGS.len()])
}

fn keys(core: &NodeCore) -> Keys {
    let mut keys = Keys::new();
    for slot in TAGS.map(|tag| Slot::of_key(tag.as_bytes())) {
        let lane = core.engine.lanes.lock(core.engine.lanes.of(slot));
        for entry in lane.slot(slot).entries() {
            let serial = entry.expanded().text().and_then(|value| str::from_utf8(value).ok()?.parse().ok());
            keys.insert(serial.unwrap_or(Serial::MAX));
        }
    }
    keys
}

fn pick<T: Copy>(all: &[T], step: Step) -> Option<T> {
    all.get(step.pick % all.len().max(1)).copied()
}

impl Run {
    fn all(&mut self, mut plan: Plan) -> Result<(), String> {
        (0..self.nodes.len() - 1).for_each(|node| self.start(node));
        self.world.command(Command::Form);
        self.must("the shard is formed", |run| run.is_idle() && run.is_served() && run.unwell().is_none())?;
        if let Some(absence) = self.setup.absence {
            return self.absence(absence);
        }
        for _ in 0..plan.setup.steps {
            let step = plan.next(self.running().len(), self.down().len(), self.server().is_some());
            self.apply(step)?;
            self.within(OPERATOR_MS, Self::is_idle)?;
            self.within(step.pause_ms, |_| false)?;
        }
        self.heal()?;
        let Some((stop, how)) = self.setup.finale else { return Ok(()) };
        self.is_quiet = false;
        self.within(FINALE_WRITES_MS, |_| false)?;
        self.running().into_iter().for_each(|node| self.stop(node, stop));
        self.must("all nodes have stopped", |run| run.running().is_empty())?;
        self.down().into_iter().for_each(|node| self.start_as(node, how));
        self.heal()
    }

    fn apply(&mut self, step: Step) -> Result<(), String> {
        // A write that is under way when the event comes.
        if step.pick >= 30 {
            self.write()?;
            self.step()?;
        }
        let (now, running, down) = (self.world.ms, self.running(), self.down());
        let ids = |nodes: &[usize]| nodes.iter().filter_map(|node| self.nodes[*node].id).collect::<Vec<_>>();
        let absent = [ids(&down), self.destroyed.clone()].concat();
        let everybody = [ids(&running), absent.clone()].concat();
        self.world.stage.event(&format!("{:?}", step.event));
        match step.event {
            Event::Stop(how) => pick(&running, step).into_iter().for_each(|node| self.stop(node, how)),
            Event::StopAll(how) => running.into_iter().for_each(|node| self.stop(node, how)),
            Event::Start => pick(&down, step).into_iter().for_each(|node| self.start(node)),
            Event::StartBriefly { for_ms, then } => {
                if let Some(node) = pick(&down, step) {
                    self.start(node);
                    self.within(for_ms, |_| false)?;
                    self.running()
                        .into_iter()
                        .filter(|it| *it == node)
                        .for_each(|node| self.stop(node, then));
                }
            }
            Event::RestartMeta { down_ms } => self.world.restart_meta(down_ms),
            Event::CutFromPeers { for_ms } => self.cut(pick(&running, step), now + for_ms, 0),
            Event::CutOff { for_ms } => self.cut(pick(&running, step), now + for_ms, now + for_ms),
            Event::Skip { hours } => self.world.skipped_ms += hours * 3_600_000,
            Event::Lost | Event::LostAndRepair => {
                // The node that a shard is most obviously waiting for is its primary.
                let primary = self.world.shared.lock().judge.primary;
                let primary = primary.filter(|id| absent.contains(id) && step.pick % 5 < 3);
                primary
                    .or(pick(&absent, step))
                    .into_iter()
                    .for_each(|node| self.world.command(Command::Lost(node)));
            }
            Event::Forget => {
                pick(&everybody, step).into_iter().for_each(|node| self.world.command(Command::Forget(node)));
            }
            Event::ConfirmStopped => self.world.command(Command::ConfirmStopped),
            Event::Repair => {}
        }
        if matches!(step.event, Event::Repair | Event::LostAndRepair) {
            self.world.command(Command::Repair);
        }
        Ok(())
    }

    /// Everything comes back. The operator acts only about disks that are gone, and in the return scenario
    /// about processes that have crashed.
    fn heal(&mut self) -> Result<(), String> {
        self.world.stage.event("everything comes back");
        self.must("the operator is done", |run| {
            run.is_idle() && run.nodes.iter().all(|it| it.stopping.is_none())
        })?;
        self.down().into_iter().for_each(|node| self.start(node));
        self.destroyed.iter().for_each(|node| self.world.command(Command::Lost(*node)));
        self.must("the lost disks are given up", Self::is_idle)?;
        if !self.destroyed.is_empty() && !self.within(OPERATOR_MS, Self::is_served)? {
            self.world.command(Command::Repair);
        }
        if self.setup.confirms_stops && !self.within(OPERATOR_MS, Self::is_served)? {
            self.world.command(Command::ConfirmStopped);
        }
        self.must("the shard is served again", |run| run.is_idle() && run.is_served())?;
        self.is_quiet = true;
        self.must("all members have the same keys", |run| run.unwell().is_none())
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].core.is_some()).collect()
    }

    fn down(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|node| self.nodes[*node].was_started && !self.nodes[*node].is_up)
            .collect()
    }

    fn is_idle(&self) -> bool {
        self.world.shared.lock().busy == 0
    }

    /// The node that could execute a write now.
    fn server(&self) -> Option<(usize, Arc<NodeCore>)> {
        let cores = self.nodes.iter().enumerate().filter_map(|(at, node)| Some((at, node.core.clone()?)));
        cores.into_iter().find(|(_, core)| is_able(core, Slot::of_key(TAGS[0].as_bytes())))
    }

    /// Whether a primary runs, and has acknowledged the newest write.
    fn is_served(&self) -> bool {
        let judge = &self.world.shared.lock().judge;
        let newest = &judge.history.writes[judge.history.head];
        newest.acknowledged && newest.epoch == judge.epoch && self.server().is_some()
    }

    /// Why the members do not all have the present state, if they do not.
    fn unwell(&self) -> Option<String> {
        let Some((_, primary)) = self.server() else { return Some("nobody serves".to_owned()) };
        let (state, history) = (primary.engine.topology(), &self.world.shared.lock().judge.history);
        let members = state.nodes.values().filter(|row| row.shard == Some(SHARD));
        members.filter(|row| !self.destroyed.contains(&row.id)).find_map(|row| {
            let node = self.nodes.iter().find(|node| node.incarnation == Some((row.id, row.incarnation)));
            let Some(core) = node.and_then(|node| node.core.as_ref()).filter(|_| row.whole) else {
                return Some(format!("{} has no complete copy", row.id));
            };
            let keys = keys(core);
            (history.state_of(&keys) != Some(history.head))
                .then(|| format!("at {} {}", row.id, history.difference(&keys)))
        })
    }

    /// Lets time pass until something holds, and says whether it does.
    fn within(&mut self, ms: u64, holds: fn(&Self) -> bool) -> Result<bool, String> {
        let until = self.world.ms + ms;
        while !holds(self) {
            if self.world.ms >= until {
                return Ok(false);
            }
            if !self.is_quiet && self.rng.random_ratio(1, WRITE_ONE_IN) {
                self.write()?;
            }
            self.step()?;
        }
        Ok(true)
    }

    fn must(&mut self, what: &str, holds: fn(&Self) -> bool) -> Result<(), String> {
        match self.within(STUCK_MS, holds)? {
            true => Ok(()),
            false => Err(format!("stuck: never: {what}; {}", self.unwell().unwrap_or_default())),
        }
    }

    fn cut(&mut self, node: Option<usize>, from_peers_until: u64, from_meta_until: u64) {
        let Some(node) = node else { return };
        let host = &mut self.world.hosts[node];
        (host.cut_from_peers_until, host.cut_from_meta_until) = (from_peers_until, from_meta_until);
        self.world.stage.event(&format!("{} is cut", host.machine.name));
        if let Some(id) = self.nodes[node].id.filter(|_| from_meta_until > 0) {
            self.world.shared.lock().judge.member(id).cut_until_ms = Some(from_meta_until);
        }
        self.world.update_links();
    }

    fn stop(&mut self, node: usize, how: Stop) {
        self.world.stage.count(&format!("stop: {how:?}"));
        let name = self.world.hosts[node].machine.name.clone();
        if matches!(how, Stop::Sigterm | Stop::Unreported) {
            self.world.stage.event(&format!("{name} is told to stop: {how:?}"));
            self.nodes[node].stopping = Some(how);
            return self.nodes[node].core.iter().for_each(|core| match how == Stop::Sigterm {
                true => core.engine.stopping.hand_over_first(),
                false => core.engine.stopping.begin(),
            });
        }
        self.world.stage.ended(&name, &format!("{how:?}"));
        self.stopped(node, how);
    }

    fn stopped(&mut self, node: usize, how: Stop) {
        let Node { id, incarnation, .. } = std::mem::take(&mut self.nodes[node]);
        self.nodes[node] = Node { was_started: true, id, ..Node::default() };
        match how {
            Stop::Worker | Stop::Process | Stop::Sigterm | Stop::Unreported => self.world.kill(node),
            Stop::PowerCut | Stop::DiskLost => {
                self.world.cut_power(node, self.rng.random());
                self.world.shared.lock().powered_off.extend(id);
            }
        }
        if let Some(id) = id {
            self.world.shared.lock().judge.stopped(id, how, self.world.ms);
        }
        let is_heard = self.world.hosts[node].cut_from_meta_until <= self.world.ms;
        if let Some((node, incarnation)) =
            incarnation.filter(|_| is_heard && matches!(how, Stop::Worker | Stop::Sigterm))
        {
            self.world.stage.tell(Death { node, token: incarnation.token, registered: true, exit: None });
        }
        if how == Stop::DiskLost {
            self.world.replace_disk(node);
            self.destroyed.extend(self.nodes[node].id.take());
        }
    }

    /// Creates the next key at the primary, if there is one, and mostly deletes an older key.
    fn write(&mut self) -> Result<(), String> {
        let Some((node, core)) = self.server() else { return Ok(()) };
        let (serial, deleted) = {
            let history = &self.world.shared.lock().judge.history;
            let old = history.writes[history.head].keys.iter().copied().choose(&mut self.rng);
            (history.writes.len(), old.filter(|_| self.rng.random_ratio(3, 4)))
        };
        let mut session = Session { authenticated: true, ..Session::default() };
        let mut send = |words: &[String]| execute(&core, &mut session, &bytes(words));
        let (ran, reply) = send(&["SET".to_owned(), key(serial), serial.to_string()]);
        if reply != b"+OK\r\n" {
            return Ok(());
        }
        if deleted.is_some_and(|old| send(&["DEL".to_owned(), key(old)]).1 != b":1\r\n") {
            return Err(format!("missing: the primary does not have key {deleted:?}"));
        }
        if self.setup.absence.is_some() {
            // This fills the backlog, and shows a batch that is skipped or applied twice.
            send(&["RPUSH".to_owned(), format!("{{c}}{}", serial % 7), format!("{serial:3000}")]);
        }
        self.nodes[node].waiting.push((serial, ran.reply_conditions()));
        self.nodes[node].seen = None;
        let judge = &mut self.world.shared.lock().judge;
        judge.history.push(ran.tenure.epoch, deleted);
        match ran.tenure.epoch == judge.epoch {
            true => Ok(()),
            false => {
                Err(format!("I4: a write is executed in epoch {} during {}", ran.tenure.epoch, judge.epoch))
            }
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.world.step();
        // A new epoch is judged before what the other nodes have made of it.
        for look in [Self::look_at_process, Self::look_at_epoch, Self::look_at_copy] {
            (0..self.nodes.len()).try_for_each(|node| look(self, node))?;
        }
        self.note_accepted_copies();
        for name in self.world.stage.take_ended() {
            let node = self.world.hosts.iter().position(|host| host.machine.name == name).expect("a node");
            let stopping = self.nodes[node].stopping;
            self.stopped(node, stopping.unwrap_or(Stop::Sigterm));
            if stopping.is_none() {
                self.restart(node);
            }
        }
        let wants_spare = std::mem::take(&mut self.world.shared.lock().wants_spare);
        if let Some(spare) = self.nodes.iter().position(|node| wants_spare && !node.was_started) {
            self.start(spare);
        }
        match self.world.stage.is_broken() {
            true => Err("the run ends here".to_owned()),
            false => Ok(()),
        }
    }

    /// Notices a new process, and lets the replies go that a connection would.
    fn look_at_process(&mut self, at: usize) -> Result<(), String> {
        let (node, host, stage) = (&mut self.nodes[at], &self.world.hosts[at], &self.world.stage);
        let (name, judge) = (&host.machine.name, &mut self.world.shared.lock().judge);
        if node.is_up && node.incarnation.is_none() {
            node.incarnation = stage.incarnation(name);
            node.core = stage.core(name).filter(|core| core.disk.is_open());
            if let Some(id) = node.core.as_ref().and_then(|core| core.engine.id()) {
                node.id = Some(*id);
                judge.started(*id, name, host.log);
            }
            node.incarnation = node.incarnation.filter(|_| node.core.is_some());
        }
        let (Some(core), Some(id)) = (&node.core, node.id) else { return Ok(()) };
        let gate = core.engine.log.reply_gate();
        for (write, _) in release(core, &mut node.waiting, |_, stamp| stamp.batch <= gate) {
            stage.count("writes acknowledged");
            stage.event(&format!("{name} acknowledges write {write}"));
            judge.acknowledged(id, write)?;
        }
        Ok(())
    }

    fn look_at_epoch(&mut self, at: usize) -> Result<(), String> {
        let (Some(core), Some(id)) = (&self.nodes[at].core, self.nodes[at].id) else { return Ok(()) };
        let (epoch, stage, judge) =
            (core.engine.log.primary_epoch(), &self.world.stage, &mut self.world.shared.lock().judge);
        if epoch <= judge.epoch {
            return Ok(());
        }
        stage.event(&format!("{} ({id}) opens epoch {epoch}", self.world.hosts[at].machine.name));
        stage.count(match judge.members[&id].followed {
            _ if judge.primary.is_none() => "promoted: the first primary",
            ShardEpoch(0) => "promoted: a restarted member",
            ShardEpoch(_) => "promoted: a replica that lived on",
        });
        let excuse = judge.opens(id, epoch, &keys(core), self.world.ms)?;
        excuse.into_iter().for_each(|excuse| stage.count(&format!("excused: {excuse}")));
        Ok(())
    }

    fn look_at_copy(&mut self, at: usize) -> Result<(), String> {
        let (node, judge) = (&mut self.nodes[at], &mut self.world.shared.lock().judge);
        let (Some(core), Some(id)) = (&node.core, node.id) else { return Ok(()) };
        let (state, last) = (core.engine.topology(), core.engine.log.last());
        let (epoch, member) = (judge.epoch, judge.member(id));
        if member.followed < epoch
            && last.epoch == epoch
            && core.engine.report.snapshot().synced_with.is_some()
        {
            member.believed = true;
            if core.replication.link().up {
                member.followed = epoch;
            }
        }
        if node.seen.replace((last, state.version)) == Some((last, state.version)) {
            return Ok(());
        }
        let row = state.nodes.get(&id).filter(|row| node.incarnation == Some((id, row.incarnation)));
        if row.is_some_and(|row| row.whole && !row.dead && row.shard.is_some())
            && state.version > member.given_up_at
        {
            (member.recorded, member.believed) = (true, true);
        }
        judge.has(id, &keys(core), self.world.ms)
    }
}
