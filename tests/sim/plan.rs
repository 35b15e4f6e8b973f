//! Generates a run's faults and their times from the seed. Pure.
//!
//! This is swarm testing: each seed chooses its layout and settings, which kinds of fault occur and how
//! often, so that runs differ in character. In the last part of each run, everything is restarted and
//! reconnected.

use capstan_proto::in_sync::WriteSafety;
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::ops::Range;

/// Number of meta servers.
pub(crate) const METAS: usize = 3;
/// Number of shards of a cluster. Node `n` founds shard `n`.
pub(crate) const SHARDS: usize = 3;
/// Number of data nodes of a cluster. Each has its own machine and a spare machine.
pub(crate) const NODES: usize = 2 * SHARDS;
/// The earliest time of a fault. The cluster forms before it.
const FIRST_MS: u64 = 4_000;
/// The time at which all faults of the failover scenario are healed.
const HEAL_MS: u64 = 44_000;
/// Maximum drift of a clock, which is chrony's fastest correction. Any two machines then differ by less than
/// 20% (docs/start/guarantees.md).
pub(crate) const DRIFT_MAX_PPM: i64 = 83_333;
/// Number of kinds of fault.
const KINDS: u32 = 26;

/// How the data nodes are divided among the shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Layout {
    /// Every shard has one replica.
    #[default]
    Even,
    /// The shards have two replicas, one, and none. The last primary must borrow its witness.
    Uneven,
    /// Two shards with one replica each.
    Small,
    /// A plain group, whose one shard has all nodes.
    Plain { nodes: usize, safety: WriteSafety },
}

impl Layout {
    pub(crate) const fn shards(self) -> usize {
        match self {
            Self::Even | Self::Uneven => SHARDS,
            Self::Small => 2,
            Self::Plain { .. } => 1,
        }
    }

    pub(crate) const fn nodes(self) -> usize {
        match self {
            Self::Even | Self::Uneven => NODES,
            Self::Small => 4,
            Self::Plain { nodes, .. } => nodes,
        }
    }

    pub(crate) const fn is_plain(self) -> bool {
        matches!(self, Self::Plain { .. })
    }

    pub(crate) const fn is_strict(self) -> bool {
        matches!(self, Self::Plain { safety: WriteSafety::Strict, .. })
    }

    /// Returns the shard that `node` belongs to.
    pub(crate) const fn shard_of(self, node: usize) -> usize {
        match self {
            Self::Uneven if node == NODES - 1 => 0,
            Self::Even | Self::Uneven | Self::Small | Self::Plain { .. } => node % self.shards(),
        }
    }

    /// Returns the nodes of `shard`.
    pub(crate) fn members(self, shard: usize) -> Vec<usize> {
        (0..self.nodes()).filter(|node| self.shard_of(*node) == shard).collect()
    }
}

/// The parameters that are fixed for a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) layout: Layout,
    /// The length of a step. Most of the cost of a run is per step.
    pub(crate) step_ms: u64,
    /// The initial `cluster-node-timeout`. With `None`, it is not set.
    pub(crate) lease_ms: Option<u64>,
    /// The value of `cluster-serve-without-meta`.
    pub(crate) has_witnesses: bool,
    /// Whether the clients send a command every few steps.
    pub(crate) is_busy: bool,
    /// Whether the faults are such that no acknowledged write may be lost.
    pub(crate) is_lossless: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            layout: Layout::Even,
            step_ms: 1,
            lease_ms: None,
            has_witnesses: true,
            is_busy: false,
            is_lossless: false,
        }
    }
}

impl Setup {
    /// Draws a layout and a lease.
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        let layout = if rng.random_bool(0.6) { Layout::Uneven } else { Layout::Even };
        let leases = [None, Some(LEASE_TTL_FLOOR_MS), Some(LEASE_TTL_FLOOR_MS), Some(3_000), Some(5_000)];
        Self { layout, lease_ms: leases[rng.random_range(0..leases.len())], ..Self::default() }
    }

    /// Returns the maximum message latency on a link that is not slowed down.
    pub(crate) fn latency_ms(self) -> u64 {
        (2 * self.step_ms).max(4)
    }
}

/// Selects the data node that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeSelector {
    /// This node, whatever its role.
    Node(usize),
    /// The primary of this shard at the time of the fault.
    Primary(usize),
}

/// A fault that kills processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kill {
    /// A meta server's machine loses power.
    Meta { meta: usize, down_ms: u64 },
    /// The current meta leader loses power.
    Leader { down_ms: u64 },
    /// All meta servers lose power.
    AllMetas { down_ms: u64 },
    /// A data node's worker is killed. Its supervisor reports the exit and starts a new one. With `leader`,
    /// the meta leader dies at the same moment.
    Worker { who: NodeSelector, respawn_ms: u64, leader: bool },
    /// A data node's worker and supervisor are killed, so only the next incarnation can prove the exit.
    WithSupervisor { who: NodeSelector, down_ms: u64 },
    /// A data node's machine loses power. Nothing is reported, and the next boot does not prove the exit.
    Machine { who: NodeSelector, down_ms: u64 },
    /// All workers of a shard are killed at once.
    Shard { shard: usize, respawn_ms: u64 },
    /// Every server is killed.
    Everything { down_ms: u64 },
    /// The machines of a shard's primary and of all its witnesses lose power.
    WithWitnesses { shard: usize, down_ms: u64 },
    /// Every machine loses power.
    Site { down_ms: u64 },
}

/// A fault that cuts or slows a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// A data node can reach no meta server except `but`.
    FromMeta { who: NodeSelector, but: Option<usize>, for_ms: u64 },
    /// The nodes of a shard cannot reach each other.
    Peers { shard: usize, for_ms: u64 },
    /// A primary and all its witnesses can reach only each other.
    Island { shard: usize, for_ms: u64 },
    /// Like `Island`, but one witness stays on the side of the meta group. `pick` is its index in the list,
    /// modulo the length.
    BetweenWitnesses { shard: usize, pick: usize, for_ms: u64 },
    /// The primaries of two shards cannot reach each other, which matters while slots move between them.
    Primaries { shards: [usize; 2], for_ms: u64 },
    /// A data node cannot reach any server.
    Off { who: NodeSelector, for_ms: u64 },
    /// A meta server cannot reach any server.
    Meta { meta: usize, for_ms: u64 },
    /// Messages between a data node and the meta servers take up to `latency_ms`.
    Slow { who: NodeSelector, latency_ms: u64, for_ms: u64 },
    /// Messages between the nodes of a shard take up to `latency_ms`.
    SlowPeers { shard: usize, latency_ms: u64, for_ms: u64 },
    /// The replicas of a shard receive no writes, but their connections stay open.
    Lag { shard: usize, how: Lag, for_ms: u64 },
    /// All messages from and to a data node are delayed until the end. To the others, its host stalls.
    Silence { who: NodeSelector, for_ms: u64 },
}

/// Why replicas receive no writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lag {
    /// The primary's sockets accept nothing. The replicas still give promises.
    FullSockets,
    /// The sockets accept everything, but all messages between the nodes are delayed until the end.
    Undelivered,
}

/// The way in which the meta group is out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// All meta servers lose power.
    AllDown,
    /// All meta servers except this one lose power.
    NoQuorum { survivor: usize },
    /// The meta group keeps running, but no data node can reach it.
    Unreachable,
}

impl Outage {
    /// Draws one of the ways at random.
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        let survivor = rng.random_range(0..METAS);
        [Self::AllDown, Self::NoQuorum { survivor }, Self::Unreachable][rng.random_range(0..3)]
    }
}

/// A fault, or an operator's action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill(Kill),
    Cut(Cut),
    /// The meta group is out of service for longer than the failure timeout.
    Outage {
        how: Outage,
        for_ms: u64,
    },
    /// A data node is cut off from the meta group, and an operator declares it lost although it keeps
    /// running.
    Lost {
        who: NodeSelector,
        for_ms: u64,
    },
    /// The machine of a shard's primary loses power, and so do those of its witnesses if `with_witnesses` is
    /// set. While the machine is off, an operator states that with `capstan lost --powered-off`.
    PoweredOff {
        shard: usize,
        with_witnesses: bool,
        down_ms: u64,
    },
    /// A data node is cut off, and its directory is copied to the spare machine. The node is started there
    /// while the first process keeps running. With `kill_leader_ms`, the meta leader dies at about the same
    /// time.
    MoveNode {
        node: usize,
        start_ms: u64,
        kill_leader_ms: Option<u64>,
        for_ms: u64,
    },
    /// The clients of a shard send nothing.
    Idle {
        shard: usize,
        for_ms: u64,
    },
    /// An operator changes the lease duration.
    SetTtl {
        ms: u64,
    },
    /// An operator requests a failover. With `forced`, it happens whether or not the replica has caught up.
    Failover {
        shard: usize,
        forced: bool,
    },
    /// A data node gets SIGTERM, hands over, exits, and is restarted.
    HandOver {
        who: NodeSelector,
        down_ms: u64,
    },
    /// A primary's worker is killed during a planned failover of its shard.
    KillInFailover {
        shard: usize,
        after_ms: u64,
    },
}

/// The plan of one run.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) setup: Setup,
    /// The time at which all faults are healed.
    pub(crate) heal_ms: u64,
    /// The faults, each with its start time in milliseconds.
    pub(crate) faults: Vec<(u64, Fault)>,
    /// The clock drift of each machine, in the world's order of machines.
    pub(crate) drifts_ppm: Vec<i64>,
}

/// Returns the plan of a seed of the failover scenario.
pub(crate) fn plan(seed: u64) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed);
    let faults = Swarm::new(&mut rng).faults(FIRST_MS..HEAL_MS, &mut rng);
    let setup = Setup { has_witnesses: rng.random_bool(0.8), ..Setup::draw(&mut rng) };
    Plan { setup, heal_ms: HEAL_MS, faults, drifts_ppm: drifts_ppm(&mut rng) }
}

/// Draws the clock drift of every machine. Half of the clocks have the maximum drift, in either direction.
pub(crate) fn drifts_ppm(rng: &mut SmallRng) -> Vec<i64> {
    let draw =
        |_| rng.random_range(-2 * DRIFT_MAX_PPM..=2 * DRIFT_MAX_PPM).clamp(-DRIFT_MAX_PPM, DRIFT_MAX_PPM);
    (0..METAS + 2 * NODES).map(draw).collect()
}

/// The kinds of fault that occur in one run, and their typical distance.
pub(crate) struct Swarm {
    kinds: Vec<u32>,
    pause_ms: u64,
    /// The layout whose nodes and shards the faults name.
    layout: Layout,
}

impl Swarm {
    pub(crate) fn new(rng: &mut SmallRng) -> Self {
        let mut kinds: Vec<u32> = (0..KINDS).collect();
        kinds.shuffle(rng);
        kinds.truncate(rng.random_range(4..=KINDS as usize));
        Self { kinds, pause_ms: rng.random_range(1_200..5_000), layout: Layout::Even }
    }

    /// Aims the faults at `layout`, in place of a cluster.
    pub(crate) fn aimed_at(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    /// Draws the faults that begin within `span_ms`, in order.
    pub(crate) fn faults(&self, span_ms: Range<u64>, rng: &mut SmallRng) -> Vec<(u64, Fault)> {
        let mut faults = Vec::new();
        let mut at = span_ms.start + rng.random_range(0..self.pause_ms);
        while at < span_ms.end {
            let kind = self.kinds[rng.random_range(0..self.kinds.len())];
            faults.push((at, fault(kind, self.layout, rng)));
            at += rng.random_range(self.pause_ms / 4..self.pause_ms * 2);
        }
        faults
    }
}

fn fault(kind: u32, layout: Layout, rng: &mut SmallRng) -> Fault {
    let (meta, node, shard) = (
        rng.random_range(0..METAS),
        rng.random_range(0..layout.nodes()),
        rng.random_range(0..layout.shards()),
    );
    let who = if rng.random_bool(0.6) { NodeSelector::Primary(shard) } else { NodeSelector::Node(node) };
    let down_ms = *[50, 400, 1_500, 4_000, 8_000].choose(rng).unwrap_or(&400);
    let for_ms = rng.random_range(200..9_000);
    let respawn_ms = rng.random_range(10..400);
    match kind {
        0 => Fault::Kill(Kill::Meta { meta, down_ms }),
        1 => Fault::Kill(Kill::Leader { down_ms }),
        2 => Fault::Kill(Kill::AllMetas { down_ms }),
        3 => Fault::Kill(Kill::Worker { who, respawn_ms, leader: rng.random_bool(0.25) }),
        4 => Fault::Kill(Kill::WithSupervisor { who, down_ms }),
        5 => Fault::Kill(Kill::Machine { who, down_ms }),
        6 => Fault::Kill(Kill::Shard { shard, respawn_ms }),
        7 => Fault::Kill(Kill::Everything { down_ms }),
        8 => Fault::Cut(Cut::FromMeta { who, but: rng.random_bool(0.3).then_some(meta), for_ms }),
        9 => Fault::Cut(Cut::Peers { shard, for_ms }),
        10 => Fault::Cut(Cut::Off { who, for_ms }),
        11 => Fault::Cut(Cut::Meta { meta, for_ms }),
        12 => Fault::Cut(Cut::Slow { who, latency_ms: rng.random_range(20..800), for_ms }),
        13 => Fault::Cut(Cut::SlowPeers { shard, latency_ms: rng.random_range(20..800), for_ms }),
        14 => Fault::SetTtl { ms: rng.random_range(0..7_000).max(LEASE_TTL_FLOOR_MS) },
        15 => Fault::Failover { shard, forced: rng.random_bool(0.3) },
        16 => Fault::HandOver { who, down_ms },
        17 => Fault::KillInFailover { shard, after_ms: rng.random_range(0..30) },
        18 => Fault::Kill(Kill::WithWitnesses { shard, down_ms }),
        19 => Fault::Kill(Kill::Site { down_ms }),
        20 => Fault::Cut(Cut::Island { shard, for_ms: 2 * for_ms }),
        21 => Fault::Cut(Cut::BetweenWitnesses { shard, pick: node, for_ms }),
        22 => Fault::Outage { how: Outage::draw(rng), for_ms: rng.random_range(8_000..20_000) },
        23 => Fault::Lost { who, for_ms: rng.random_range(4_000..12_000) },
        24 => Fault::PoweredOff {
            shard,
            with_witnesses: rng.random_bool(0.6),
            down_ms: rng.random_range(4_000..14_000),
        },
        _ => Fault::MoveNode {
            node,
            start_ms: rng.random_range(10..1_500),
            kill_leader_ms: rng.random_bool(0.6).then(|| rng.random_range(0..1_500)),
            for_ms: rng.random_range(4_000..12_000),
        },
    }
}

#[test]
fn plan_is_determined_by_its_seed() {
    assert_eq!(plan(7).faults, plan(7).faults);
    assert_ne!(plan(7).faults, plan(8).faults);
    let all: Vec<Fault> = (0..100).flat_map(|seed| plan(seed).faults).map(|(_, fault)| fault).collect();
    let kinds: std::collections::BTreeSet<_> =
        all.iter().map(|fault| format!("{fault:?}").split([' ', '{']).next().map(str::to_owned)).collect();
    assert_eq!(kinds.len(), KINDS as usize, "every kind of fault comes up");
}
