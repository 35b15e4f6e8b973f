//! Generates a run's faults and their times from the seed. Pure.
//!
//! This is swarm testing: each seed chooses which kinds of fault occur and how often, so that runs differ in
//! character. In the last part of each run, everything is restarted and reconnected. The cluster must then
//! recover by itself, with a leased primary and an identical replica in every shard.

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

/// Number of meta servers.
pub(crate) const METAS: usize = 3;
/// Number of shards.
pub(crate) const SHARDS: usize = 3;
/// Number of data nodes, two per shard. Each has its own machine and a spare machine.
pub(crate) const NODES: usize = 2 * SHARDS;
/// The duration of a run.
pub(crate) const RUN_MS: u64 = 60_000;
/// The earliest time of a fault. The cluster forms before it.
const FIRST_MS: u64 = 4_000;
/// The time at which all faults are healed.
pub(crate) const HEAL_MS: u64 = 44_000;
/// The time at which clients stop, so that the copies of a shard can be compared.
pub(crate) const QUIET_MS: u64 = 58_500;
/// Maximum drift of a clock, so that any two machines differ by less than 1% (docs/guarantees.md).
const DRIFT_MAX_PPM: i64 = 4_900;
/// Number of kinds of fault.
const KINDS: u32 = 19;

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
    /// Both workers of a shard are killed at once.
    Shard { shard: usize, respawn_ms: u64 },
    /// Every server is killed.
    Everything { down_ms: u64 },
}

/// A fault that cuts or slows a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// A data node can reach no meta server except `but`.
    FromMeta { who: NodeSelector, but: Option<usize>, for_ms: u64 },
    /// The nodes of a shard cannot reach each other.
    Peers { shard: usize, for_ms: u64 },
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
}

/// A fault, or an operator's action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill(Kill),
    Cut(Cut),
    /// A data node is cut off, and its disk is attached to the spare machine. The node is started there while
    /// the first process keeps running. With `kill_leader_ms`, the meta leader dies at about the same time.
    MoveNode {
        node: usize,
        start_ms: u64,
        kill_leader_ms: Option<u64>,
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
    /// The faults, each with its start time in milliseconds.
    pub(crate) faults: Vec<(u64, Fault)>,
    /// The clock drift of each machine, in the world's order of machines.
    pub(crate) drifts_ppm: Vec<i64>,
}

/// The run of a seed.
pub(crate) fn plan(seed: u64) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut kinds: Vec<u32> = (0..KINDS).collect();
    kinds.shuffle(&mut rng);
    kinds.truncate(rng.gen_range(4..=KINDS as usize));
    let pause = rng.gen_range(1_200..5_000);
    let mut faults = Vec::new();
    let mut at = FIRST_MS + rng.gen_range(0..pause);
    while at < HEAL_MS {
        let kind = kinds[rng.gen_range(0..kinds.len())];
        faults.push((at, fault(kind, &mut rng)));
        at += rng.gen_range(pause / 4..pause * 2);
    }
    let machines = METAS + 2 * NODES;
    let drifts_ppm = (0..machines).map(|_| rng.gen_range(-DRIFT_MAX_PPM..=DRIFT_MAX_PPM)).collect();
    Plan { faults, drifts_ppm }
}

fn fault(kind: u32, rng: &mut SmallRng) -> Fault {
    let (meta, node, shard) = (rng.gen_range(0..METAS), rng.gen_range(0..NODES), rng.gen_range(0..SHARDS));
    let who = if rng.gen_bool(0.6) { NodeSelector::Primary(shard) } else { NodeSelector::Node(node) };
    let down_ms = *[50, 400, 1_500, 4_000, 8_000].choose(rng).unwrap_or(&400);
    let for_ms = rng.gen_range(200..9_000);
    let respawn_ms = rng.gen_range(10..400);
    match kind {
        0 => Fault::Kill(Kill::Meta { meta, down_ms }),
        1 => Fault::Kill(Kill::Leader { down_ms }),
        2 => Fault::Kill(Kill::AllMetas { down_ms }),
        3 => Fault::Kill(Kill::Worker { who, respawn_ms, leader: rng.gen_bool(0.25) }),
        4 => Fault::Kill(Kill::WithSupervisor { who, down_ms }),
        5 => Fault::Kill(Kill::Machine { who, down_ms }),
        6 => Fault::Kill(Kill::Shard { shard, respawn_ms }),
        7 => Fault::Kill(Kill::Everything { down_ms }),
        8 => Fault::Cut(Cut::FromMeta { who, but: rng.gen_bool(0.3).then_some(meta), for_ms }),
        9 => Fault::Cut(Cut::Peers { shard, for_ms }),
        10 => Fault::Cut(Cut::Off { who, for_ms }),
        11 => Fault::Cut(Cut::Meta { meta, for_ms }),
        12 => Fault::Cut(Cut::Slow { who, latency_ms: rng.gen_range(20..800), for_ms }),
        13 => Fault::Cut(Cut::SlowPeers { shard, latency_ms: rng.gen_range(20..800), for_ms }),
        14 => Fault::SetTtl { ms: rng.gen_range(3_000..7_000) },
        15 => Fault::Failover { shard, forced: rng.gen_bool(0.3) },
        16 => Fault::HandOver { who, down_ms },
        17 => Fault::KillInFailover { shard, after_ms: rng.gen_range(0..30) },
        _ => Fault::MoveNode {
            node,
            start_ms: rng.gen_range(10..1_500),
            kill_leader_ms: rng.gen_bool(0.6).then(|| rng.gen_range(0..1_500)),
            for_ms: rng.gen_range(4_000..12_000),
        },
    }
}

#[test]
fn a_seed_is_always_the_same_run_and_runs_differ() {
    assert_eq!(plan(7).faults, plan(7).faults);
    assert_ne!(plan(7).faults, plan(8).faults);
    let all: Vec<Fault> = (0..100).flat_map(|seed| plan(seed).faults).map(|(_, fault)| fault).collect();
    let kinds: std::collections::BTreeSet<_> =
        all.iter().map(|fault| format!("{fault:?}").split([' ', '{']).next().map(str::to_owned)).collect();
    assert_eq!(kinds.len(), KINDS as usize, "every kind of fault comes up");
}
