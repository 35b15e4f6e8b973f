//! The faults that the driver injects into processes and links.

use crate::deaths::Death;
use crate::plan::{Cut, Fault, Kill, Lag, METAS, NodeSelector, Outage};
use crate::world::{DriverAction, World, link, machine_of, meta_name};
use capstan_proto::settings::NODE_TIMEOUT;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Both ends of a broken link give up on it and reconnect within this time.
pub(crate) const LINKS_SETTLE_MS: u64 = 7_000;
/// The delay of a supervisor's exit report that arrives late.
const LATE_REPORT_DELAY_MS: u64 = 2_500;
/// Delay before a worker that exited on its own is restarted.
const RESPAWN_MS: u64 = 1_000;

/// How a data node's process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The supervisor observes the exit.
    Witnessed,
    /// No supervisor observes the exit.
    Unwitnessed,
    /// The machine loses power.
    PowerLoss,
}

impl World {
    /// Does what the plan says.
    pub(crate) fn fault(&mut self, ms: u64, fault: Fault) {
        match fault {
            Fault::Kill(kill) => self.kill(ms, kill),
            Fault::Cut(cut) => self.cut(ms, cut),
            Fault::Outage { how, for_ms } => self.outage(ms, how, for_ms),
            Fault::Lost { who, for_ms } => {
                let node = self.node(who);
                self.cut_from_meta(ms, node, None, for_ms);
                self.stage.wishes(|wishes| wishes.lost.insert(node, false));
                self.later(ms + for_ms, DriverAction::StopDeclaringLost(node));
            }
            Fault::PoweredOff { shard, with_witnesses, down_ms } => {
                let node = self.stage.primary_of(shard);
                let is_switched_off = self.kill_node(ms, node, End::PowerLoss, down_ms);
                if with_witnesses {
                    self.kill(ms, Kill::WithWitnesses { shard, down_ms });
                }
                if is_switched_off {
                    self.stage.wishes(|wishes| wishes.lost.insert(node, true));
                }
            }
            Fault::MoveNode { node, start_ms, kill_leader_ms, for_ms } => {
                let from = self.home(node);
                let to = machine_of(node, if from.ends_with('a') { 'b' } else { 'a' });
                self.stage.count("cut: a node's directory is copied");
                self.cut_from_meta(ms, node, None, for_ms);
                self.later(ms + start_ms, DriverAction::StartSpare { node, from, to });
                if let Some(wait) = kill_leader_ms {
                    self.later(ms + wait, DriverAction::Fault(Fault::Kill(Kill::Leader { down_ms: 3_000 })));
                }
            }
            Fault::Idle { shard, for_ms } => {
                self.stage.shared.lock().clients.idle_until_ms[shard] = ms + for_ms
            }
            Fault::SetTtl { ms } => {
                self.stage.wishes(|wishes| wishes.settings.push_back((NODE_TIMEOUT, ms.to_string())));
            }
            Fault::Failover { shard, forced } => self.fail_over(shard, forced),
            Fault::KillInFailover { shard, after_ms } => {
                self.fail_over(shard, false);
                let kill = Kill::Worker { who: NodeSelector::Primary(shard), respawn_ms: 100, leader: false };
                // The operator looks up every 100 ms.
                self.later(ms + 100 + after_ms, DriverAction::Fault(Fault::Kill(kill)));
            }
            Fault::HandOver { who, down_ms } => {
                self.involve(&[self.node(who)], down_ms);
                let home = self.home(self.node(who));
                if let Some(core) = self.stage.core(&home) {
                    self.stage.event(&format!("{home} is told to hand over and end"));
                    self.stage.count("hand-over");
                    core.engine.stopping.hand_over_first();
                    self.handing_over.insert(home, down_ms);
                }
            }
        }
    }

    /// Takes the meta group out of service. From now on, the shards that no fault involves must serve.
    fn outage(&mut self, ms: u64, how: Outage, for_ms: u64) {
        self.stage.count("outage: begun");
        match how {
            Outage::AllDown => self.kill(ms, Kill::AllMetas { down_ms: for_ms }),
            Outage::NoQuorum { survivor } => {
                (0..METAS).filter(|meta| *meta != survivor).for_each(|meta| self.kill_meta(ms, meta, for_ms));
            }
            Outage::Unreachable => {
                for machine in self.machines().into_iter().filter(|name| !name.starts_with("meta")) {
                    self.cut_machine_from_meta(ms, machine, None, for_ms);
                }
            }
        }
        self.outage_until = self.outage_until.max(ms + for_ms);
        self.undisturbed.outage_begins(&self.stage, self.outage_until);
    }

    fn kill(&mut self, ms: u64, kill: Kill) {
        match kill {
            Kill::Meta { meta, down_ms } => self.kill_meta(ms, meta, down_ms),
            Kill::Leader { down_ms } => {
                let leader = self.stage.leader().filter(|id| (1..=METAS as u64).contains(id)).unwrap_or(1);
                self.kill_meta(ms, leader as usize - 1, down_ms);
            }
            Kill::AllMetas { down_ms } => (0..METAS).for_each(|meta| self.kill_meta(ms, meta, down_ms)),
            Kill::Worker { who, respawn_ms, leader } => {
                self.kill_node(ms, self.node(who), End::Witnessed, respawn_ms);
                if leader {
                    self.kill(ms, Kill::Leader { down_ms: 3_000 });
                }
            }
            Kill::WithSupervisor { who, down_ms } => {
                self.kill_node(ms, self.node(who), End::Unwitnessed, down_ms);
            }
            Kill::Machine { who, down_ms } => self.kill_nodes(ms, [self.node(who)], End::PowerLoss, down_ms),
            Kill::Shard { shard, respawn_ms } => {
                self.kill_nodes(ms, self.stage.setup.layout.members(shard), End::Witnessed, respawn_ms);
            }
            Kill::Everything { down_ms } => {
                self.kill(ms, Kill::AllMetas { down_ms });
                self.kill_nodes(ms, 0..self.stage.setup.layout.nodes(), End::Unwitnessed, down_ms);
            }
            Kill::WithWitnesses { shard, down_ms } => {
                self.kill_nodes(ms, self.primary_and_witnesses(shard), End::PowerLoss, down_ms);
            }
            Kill::Site { down_ms } => {
                self.kill(ms, Kill::AllMetas { down_ms });
                self.kill_nodes(ms, 0..self.stage.setup.layout.nodes(), End::PowerLoss, down_ms);
            }
        }
    }

    fn cut(&mut self, ms: u64, cut: Cut) {
        match cut {
            Cut::FromMeta { who, but, for_ms } => {
                self.stage.count("cut: a node from meta");
                self.cut_from_meta(ms, self.node(who), but, for_ms);
            }
            Cut::Peers { shard, for_ms } => {
                self.stage.count("cut: a shard's nodes from each other");
                for (a, b) in self.disturb_peers(ms, shard, for_ms) {
                    self.cut_pair(ms, a, b, for_ms);
                }
            }
            Cut::Island { shard, for_ms } => {
                self.stage.count("cut: a primary with its witnesses");
                self.isolate(ms, &self.primary_and_witnesses(shard), for_ms);
            }
            Cut::BetweenWitnesses { shard, pick, for_ms } => {
                let mut side = self.stage.witnesses_of(shard);
                if side.len() > 1 {
                    self.stage.count("cut: between two witnesses");
                }
                if let Some(index) = pick.checked_rem(side.len()) {
                    side.remove(index);
                }
                side.push(self.stage.primary_of(shard));
                self.isolate(ms, &side, for_ms);
            }
            Cut::Primaries { shards, for_ms } => {
                self.stage.count("cut: two primaries from each other");
                let [a, b] = shards.map(|shard| self.home(self.stage.primary_of(shard)));
                self.cut_pair(ms, a, b, for_ms);
            }
            Cut::Off { who, for_ms } => {
                self.stage.count("cut: a node from everything");
                self.isolate(ms, &[self.node(who)], for_ms);
            }
            Cut::Meta { meta, for_ms } => {
                self.stage.count("cut: a meta server from everything");
                self.undisturbed.meta_fault(ms, for_ms);
                let name = meta_name(meta);
                for other in self.machines().into_iter().filter(|other| *other != name) {
                    self.cut_pair(ms, name.clone(), other, for_ms);
                }
            }
            Cut::Slow { who, latency_ms, for_ms } => {
                self.stage.count("slow: a node to meta");
                self.involve(&[self.node(who)], for_ms + latency_ms);
                let home = self.home(self.node(who));
                (0..METAS)
                    .for_each(|meta| self.slow(ms, (home.clone(), meta_name(meta)), latency_ms, for_ms));
            }
            Cut::SlowPeers { shard, latency_ms, for_ms } => {
                self.stage.count("slow: a shard's nodes to each other");
                for pair in self.disturb_peers(ms, shard, for_ms + latency_ms) {
                    self.slow(ms, pair, latency_ms, for_ms);
                }
            }
            Cut::Lag { shard, how, for_ms } => self.lag(ms, shard, how, for_ms),
            Cut::Silence { who, for_ms } => self.silence(ms, self.node(who), for_ms),
        }
    }

    fn lag(&mut self, ms: u64, shard: usize, how: Lag, for_ms: u64) {
        self.stage.count(&format!("lag: {how:?}"));
        let primary = self.home(self.stage.primary_of(shard));
        for (a, b) in self.disturb_peers(ms, shard, for_ms) {
            if how == Lag::Undelivered {
                self.delay_pair(ms, a, b, for_ms);
            } else if let Some(replica) = (a == primary).then_some(&b).or((b == primary).then_some(&a)) {
                // A replica opens the connection on which it receives the writes.
                let ends = (self.sim.lookup(primary.as_str()), self.sim.lookup(replica.as_str()));
                self.full_sockets.fill(ends);
                self.later(ms + for_ms, DriverAction::DrainSockets(ends));
            }
        }
    }

    fn silence(&mut self, ms: u64, node: usize, for_ms: u64) {
        self.stage.count("silence of a node");
        self.disturb(ms, &[node], for_ms);
        let home = self.home(node);
        for other in self.machines().into_iter().filter(|other| *other != home) {
            self.delay_pair(ms, home.clone(), other, for_ms);
        }
    }

    /// Delays all messages between two machines. The link must not be cut meanwhile.
    fn delay_pair(&mut self, ms: u64, a: String, b: String, for_ms: u64) {
        self.sim.hold(a.as_str(), b.as_str());
        let until = self.cut_until.entry(link(&a, &b)).or_default();
        *until = (*until).max(ms + for_ms);
        self.later(ms + for_ms, DriverAction::Deliver(a, b));
    }

    /// Lets `nodes` reach each other, but no other server.
    fn isolate(&mut self, ms: u64, nodes: &[usize], for_ms: u64) {
        self.disturb(ms, nodes, for_ms);
        let inside: Vec<String> = nodes.iter().map(|node| self.home(*node)).collect();
        let mut outside = self.machines();
        outside.retain(|name| !inside.contains(name) && !name.starts_with("meta"));
        for home in inside {
            outside.iter().for_each(|other| self.cut_pair(ms, home.clone(), other.clone(), for_ms));
            self.cut_machine_from_meta(ms, home, None, for_ms);
        }
    }

    fn primary_and_witnesses(&self, shard: usize) -> Vec<usize> {
        [vec![self.stage.primary_of(shard)], self.stage.witnesses_of(shard)].concat()
    }

    fn fail_over(&mut self, shard: usize, forced: bool) {
        self.involve(&self.stage.setup.layout.members(shard), 0);
        self.stage.count(if forced { "asked: a forced failover" } else { "asked: a failover" });
        self.stage.wishes(|wishes| wishes.failovers.push_back((shard, forced)));
    }

    fn node(&self, who: NodeSelector) -> usize {
        match who {
            NodeSelector::Node(node) => node,
            NodeSelector::Primary(shard) => self.stage.primary_of(shard),
        }
    }

    fn kill_meta(&mut self, ms: u64, meta: usize, down_ms: u64) {
        self.undisturbed.meta_fault(ms, down_ms);
        let name = meta_name(meta);
        if self.down.contains(&name) {
            return;
        }
        let leads = self.stage.leader() == Some(meta as u64 + 1);
        self.stage.count(if leads { "kill: the meta leader" } else { "kill: a meta server" });
        self.stage.event(&format!("{name} is killed"));
        self.sim.crash(name.as_str());
        self.meta_disks[meta].lose_power();
        self.down.push(name.clone());
        self.later(ms + down_ms, DriverAction::Restart(name));
    }

    fn kill_nodes(&mut self, ms: u64, nodes: impl IntoIterator<Item = usize>, end: End, down_ms: u64) {
        for node in nodes {
            self.kill_node(ms, node, end, down_ms);
        }
    }

    /// Kills the process of `node`. Returns `false`, and does nothing, if it has none.
    fn kill_node(&mut self, ms: u64, node: usize, end: End, down_ms: u64) -> bool {
        let name = self.home(node);
        if self.down.contains(&name) || !self.stage.is_running(&name) {
            return false;
        }
        self.involve(&[node], down_ms);
        let shard = self.stage.setup.layout.shard_of(node);
        let role = if self.stage.primary_of(shard) == node { "primary" } else { "replica" };
        let how = match end {
            End::Witnessed => "'s worker",
            End::Unwitnessed => "'s worker and supervisor",
            End::PowerLoss => "'s machine",
        };
        self.stage.count(&format!("kill: a {role}{how}"));
        self.stage.event(&format!("{name} is killed, a {role}: {end:?}"));
        if end == End::Witnessed {
            self.bear_witness(ms, &name);
        }
        if end == End::PowerLoss {
            // Not even the end of a connection is sent.
            for other in self.machines().into_iter().filter(|other| *other != name) {
                self.sim.partition(name.as_str(), other.as_str());
            }
            self.disturb(ms, &[node], down_ms);
            if let Some(boots) = self.boots.get(&name) {
                boots.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.sim.crash(name.as_str());
        self.stage.ended(&name, "killed");
        // A killed process holds no lock.
        self.node_disks[node].lose_power();
        self.down.push(name.clone());
        let again =
            if end == End::PowerLoss { DriverAction::SwitchOn(name) } else { DriverAction::Restart(name) };
        self.later(ms + down_ms.max(1), again);
        true
    }

    /// The supervisor on a machine has the meta group told of the end, once it reaches it.
    fn bear_witness(&mut self, ms: u64, machine: &str) {
        let Some((node, incarnation)) = self.stage.incarnation(machine) else { return };
        let death = Death { node, token: incarnation.token, registered: true, exit: None };
        let at = self.cut_off_until.get(machine).copied().unwrap_or(0).max(ms + 1);
        self.later(at, DriverAction::ReportDeath(death));
        // A duplicate of the report, late enough that the next incarnation may have registered.
        self.later(at + LATE_REPORT_DELAY_MS, DriverAction::ReportDeath(death));
    }

    /// A process has ended by itself: what it had started ends with it.
    pub(crate) fn ended(&mut self, ms: u64, machine: &str) {
        self.sim.crash(machine);
        let home = (0..self.stage.setup.layout.nodes()).find(|node| self.home(*node) == machine);
        if let Some(node) = home {
            self.node_disks[node].lose_power();
            let down_ms = self.handing_over.remove(machine).unwrap_or(RESPAWN_MS);
            self.involve(&[node], down_ms);
            self.down.push(machine.to_owned());
            self.later(ms + down_ms, DriverAction::Restart(machine.to_owned()));
        }
    }

    /// Copies a node's directory from machine `from` to machine `to` and starts it there, while the old
    /// process keeps running unaware.
    pub(crate) fn start_spare(&mut self, node: usize, from: &str, to: &str) {
        if self.home(node) != from {
            return;
        }
        self.stage.event(&format!("the directory of node {} is copied from {from} to {to}", node + 1));
        self.stop_declaring_lost(node);
        self.involve(&[node], 0);
        self.copies[to].store(self.copies[from].load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.node_disks[node].lose_power();
        self.homes.lock()[node] = to.to_owned();
        self.down.retain(|down| down != to && down != from);
        self.sim.crash(to);
        if self.stage.is_running(to) {
            self.stage.ended(to, "its disk came back");
        }
        self.sim.bounce(to);
    }

    /// Cuts a node from the meta servers, but for one of them.
    fn cut_from_meta(&mut self, ms: u64, node: usize, but: Option<usize>, for_ms: u64) {
        self.involve(&[node], for_ms);
        self.cut_machine_from_meta(ms, self.home(node), but, for_ms);
    }

    fn cut_machine_from_meta(&mut self, ms: u64, home: String, but: Option<usize>, for_ms: u64) {
        for meta in (0..METAS).filter(|meta| Some(*meta) != but) {
            self.cut_pair(ms, home.clone(), meta_name(meta), for_ms);
        }
        if but.is_none() {
            let until = self.cut_off_until.entry(home).or_default();
            *until = (*until).max(ms + for_ms);
        }
    }

    fn cut_pair(&mut self, ms: u64, a: String, b: String, for_ms: u64) {
        self.sim.partition(a.as_str(), b.as_str());
        let until = self.cut_until.entry(link(&a, &b)).or_default();
        *until = (*until).max(ms + for_ms);
        self.later(ms + for_ms, DriverAction::Repair(a, b));
    }

    fn slow(&mut self, ms: u64, (a, b): (String, String), latency_ms: u64, for_ms: u64) {
        let slow = Duration::from_millis(latency_ms);
        self.sim.set_link_max_message_latency(a.as_str(), b.as_str(), slow);
        self.later(ms + for_ms, DriverAction::RestoreLatency(a, b));
    }

    /// Records that the links between `nodes` and their peers are unreliable for `for_ms`.
    fn disturb(&mut self, ms: u64, nodes: &[usize], for_ms: u64) {
        self.involve(nodes, for_ms);
        nodes.iter().for_each(|node| self.stage.disturb(*node, ms + for_ms + LINKS_SETTLE_MS));
    }

    /// Calls `disturb` for the nodes of `shard`, and returns every pair of their machines.
    fn disturb_peers(&mut self, ms: u64, shard: usize, for_ms: u64) -> Vec<(String, String)> {
        let members = self.stage.setup.layout.members(shard);
        self.disturb(ms, &members, for_ms);
        let pairs = members.iter().flat_map(|a| members.iter().map(move |b| (*a, *b)));
        pairs.filter(|(a, b)| a < b).map(|(a, b)| (self.home(a), self.home(b))).collect()
    }

    /// Records that a fault involves `nodes` for `for_ms`, so that their shards need not serve.
    fn involve(&mut self, nodes: &[usize], for_ms: u64) {
        self.undisturbed.node_fault(nodes, self.ms + for_ms);
    }
}
