//! One run of the autopilot scenario: random faults and changes of the shape, and then the verdict.

use super::operator::Sight;
use super::servers::{self, METAS, NODES, ZONES};
use super::shape;
use super::world::World;
use super::writes::Writes;
use crate::stage::Outcome;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, autopilot_change::Switch, verb::Verb};
use capstan_proto::rules::Rules;
use capstan_proto::settings::WRITE_SAFETY;
use capstan_proto::topology::ShardRow;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::rc::Rc;

/// The numbers of shards and of replicas that the nodes are enough for.
const SHAPES: [(u32, u32); 6] = [(1, 1), (2, 1), (3, 1), (4, 1), (1, 2), (2, 2)];
const REPLACE_AFTER_MS: u64 = 6_000;
/// The time between two faults. Within less than a second, two could take a write that no disk has yet.
const PAUSE_MS: std::ops::Range<u64> = 1_000..12_000;
/// An outage or a partition lasts from less than a lease to several times `REPLACE_AFTER_MS`.
const FAULT_MS: [u64; 4] = [500, 4_000, 9_000, 25_000];
const WRITE_INTERVAL_MS: u64 = 100;
/// The time within which the cluster must have its shape, once nothing fails any more.
const CONVERGENCE_MS_MAX: u64 = 300_000;

struct Run {
    world: World,
    writes: Writes,
    rng: SmallRng,
    /// The nodes whose disks are gone.
    wiped: Vec<NodeId>,
}

pub(super) fn run(seed: u64, rules: Rules, aloud: bool) -> Outcome {
    let (world, rng) = (servers::start(seed, rules, aloud), SmallRng::seed_from_u64(seed));
    let (stage, mut run) =
        (world.stage.clone(), Run { world, writes: Writes::default(), rng, wiped: Vec::new() });
    if let Err(why) = run.all() {
        stage.broken(why);
    }
    stage.count_more("virtual milliseconds", run.world.ms);
    let mut outcome = stage.outcome(seed);
    outcome.counts.retain(|_, count| *count > 0);
    outcome
}

impl Run {
    fn all(&mut self) -> Result<(), String> {
        self.run_until(20_000, |run| {
            run.sight().topology.level == Level::NEWEST && run.sight().topology.nodes.len() == NODES
        });
        self.world.request(Verb::SetSetting(v1::Setting {
            name: WRITE_SAFETY.to_owned(),
            value: "strict".to_owned(),
        }));
        self.change_shape();
        if !self.run_until(60_000, |run| !run.sight().topology.owned().is_empty()) {
            return Err(format!("liveness: the cluster is not formed: {:?}", self.sight().status));
        }
        for _ in 0..self.rng.random_range(3..=8) {
            let pause_ms = self.rng.random_range(PAUSE_MS);
            self.run_until(pause_ms, |_| false);
            self.inject_fault();
        }
        self.run_until(PAUSE_MS.start, |_| false);
        self.heal()?;
        shape::check(&self.world, &self.writes)
    }

    /// Runs for `limit_ms`, or until `is_done`, which it then returns.
    fn run_until(&mut self, limit_ms: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.world.ms + limit_ms;
        while self.world.ms < deadline && !self.world.stage.is_broken() {
            self.world.step();
            self.writes.receive(&self.world.stage);
            if self.world.ms.is_multiple_of(WRITE_INTERVAL_MS) {
                if is_done(self) {
                    return true;
                }
                self.writes.send(&self.world.stage);
            }
        }
        false
    }

    fn sight(&self) -> Rc<Sight> {
        self.world.sight()
    }

    fn note(&self, fault: &str, detail: impl std::fmt::Debug) {
        self.world.stage.count(&format!("fault: {fault}"));
        self.world.stage.event(&format!("fault: {fault} {detail:?}"));
    }

    fn change_shape(&mut self) {
        let (shards, replicas) = *SHAPES.choose(&mut self.rng).expect("a shape");
        let unneeded = NODES - (shards * (replicas + 1)) as usize;
        let count = self.rng.random_range(0..=unneeded) * usize::from(self.rng.random_bool(0.5));
        let running = (METAS..METAS + NODES)
            .filter_map(|host| self.world.stage.incarnation(&self.world.hosts[host].name));
        let sight = self.sight();
        let known = running.map(|(node, _)| node).filter(|node| sight.topology.nodes.contains_key(node));
        let nodes = known.sample(&mut self.rng, count).iter().map(|node| node.0.to_vec().into()).collect();
        let meta_servers = self.rng.random_range(3..=METAS as u32);
        self.note("change of the shape", (shards, replicas, meta_servers, count));
        self.world.request(Verb::Autopilot(v1::AutopilotChange {
            switch: Switch::TurnOn.into(),
            shards: Some(shards),
            replicas: Some(replicas),
            meta_servers: Some(meta_servers),
            replace_after_ms: Some(REPLACE_AFTER_MS),
            retiring: Some(v1::RetiringNodes { nodes }),
            ..v1::AutopilotChange::default()
        }));
    }

    fn inject_fault(&mut self) {
        let until = self.world.ms + FAULT_MS.choose(&mut self.rng).expect("a duration");
        let (meta, node) = (self.rng.random_range(0..METAS), METAS + self.rng.random_range(0..NODES));
        let victims = match self.rng.random_range(0..10) {
            0..2 => vec![meta],
            2..6 => vec![node],
            6..9 => Vec::from_iter((0..METAS + NODES).filter(|host| host % ZONES == meta)),
            _ => (0..METAS + NODES).sample(&mut self.rng, 7),
        };
        match self.rng.random_range(0..12) {
            0..3 => self.change_shape(),
            3..6 => self.wipe_node(node, until),
            6 => self.wipe_meta(meta, until),
            7..9 => {
                self.note("partition", (&victims, until));
                victims.into_iter().for_each(|host| self.world.hosts[host].cut_until = until);
            }
            _ => {
                self.note("outage", (&victims, until));
                victims.into_iter().for_each(|host| self.world.stop(host, until));
            }
        }
    }

    /// Returns whether the operator's last sight still describes the cluster, because it is recent, and
    /// nothing has delayed it.
    fn has_current_sight(&self) -> bool {
        self.world.ms - self.sight().at_ms < PAUSE_MS.start
    }

    /// Wipes a running data node, unless it has the last current copy of its shard.
    fn wipe_node(&mut self, host: usize, until_ms: u64) {
        let (sight, process) = (self.sight(), self.world.stage.incarnation(&self.world.hosts[host].name));
        let Some(row) = process.and_then(|(node, _)| sight.topology.nodes.get(&node)) else { return };
        let has_other_copy = |shard: &ShardRow| {
            let in_sync =
                shard.replicas.iter().filter(|node| shard.safety.in_sync.incarnation_of(**node).is_some());
            let others = in_sync.chain([&shard.primary]).filter(|node| **node != row.id);
            let owns = |slot| sight.topology.owner(slot) == Some(shard.id);
            others
                .filter_map(|node| self.world.core_of(*node))
                .any(|core| self.writes.missing(&core, owns).is_none())
        };
        if self.has_current_sight()
            && row.shard.is_none_or(|shard| has_other_copy(&sight.topology.shards[&shard]))
        {
            self.note("wipe of a node", (host, until_ms));
            self.wiped.push(row.id);
            self.world.wipe(host, until_ms);
        }
    }

    /// Wipes a meta server, unless the group is still recovering from an earlier fault.
    fn wipe_meta(&mut self, host: usize, until_ms: u64) {
        let is_whole = self.sight().members.iter().all(|member| member.reachable && member.voter);
        if self.has_current_sight() && is_whole {
            self.note("wipe of a meta server", (host, until_ms));
            self.world.wipe(host, until_ms);
        }
    }

    /// Ends all faults, and waits until the cluster has its shape and autopilot has fallen silent. The
    /// operator acts only if autopilot names `capstan lost`, and then only for the wiped nodes.
    fn heal(&mut self) -> Result<(), String> {
        self.world.stage.event("all faults end");
        let now = self.world.ms;
        for host in &mut self.world.hosts {
            (host.cut_until, host.down_until) = (0, host.down_until.map(|_| now));
        }
        let is_settled = |run: &Self| {
            let desk = run.world.desk.borrow();
            let is_done = |status: &v1::AutopilotStatus| status.has_shape && status.steps.is_empty();
            let is_silent = desk.sight.at_ms > desk.last_step_ms.max(now) + 2 * REPLACE_AFTER_MS;
            desk.requests.is_empty() && is_silent && desk.sight.status.as_ref().is_some_and(is_done)
        };
        while self.world.ms < now + CONVERGENCE_MS_MAX && !self.world.stage.is_broken() {
            if self.run_until(20_000, is_settled) {
                return Ok(());
            }
            self.declare_wiped_primaries_lost();
        }
        Err(format!("liveness: the cluster does not reach its shape: {:?}", self.sight().status))
    }

    fn declare_wiped_primaries_lost(&self) {
        let sight = self.sight();
        let obstacles = sight.status.iter().flat_map(|status| &status.obstacles);
        let remedies = String::from_iter(obstacles.map(|obstacle| obstacle.remedy.as_str()));
        let is_named = |node: &&NodeId| remedies.contains(&format!("capstan lost {node}"));
        for node in self.wiped.iter().filter(is_named) {
            self.world.stage.count("operator: lost");
            self.world.request(Verb::Lost(v1::LostVerb { node: node.0.to_vec().into(), powered_off: true }));
        }
    }
}
