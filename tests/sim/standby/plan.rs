//! Generates the episodes of a run from the seed. Pure.

use super::world::{LAYOUT, METAS};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A node's process is killed, and starts again without its data.
    Kill,
    /// A node is cut from every other machine.
    Isolate,
    /// A node is cut from its own cluster, and still reaches the other.
    Strand,
    /// An operator asks for a failover.
    Failover,
    KillMeta,
    /// The clusters are cut from each other.
    Separate,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) side: usize,
    /// The node or the meta server of that side.
    pub(super) index: usize,
    /// The time from the beginning of the episode.
    pub(super) at_ms: u64,
    pub(super) for_ms: u64,
    /// Whether a cut drops messages. Otherwise it delays them.
    pub(super) drops: bool,
}

#[derive(Debug, Clone)]
pub(super) enum Episode {
    /// The faults strike while the side `moves` moves slots, and while the clusters switch over.
    Change { moves: Option<usize>, switches: bool, faults: Vec<Fault> },
    /// The clusters are cut from each other, and nothing else happens.
    CutOff,
    /// The standby is cut off and promoted by force. The old source then rejoins as the standby.
    Promotion,
    /// A shard of the source loses its data. The standby is promoted by force, and the old source rejoins.
    Loss,
    /// The clusters are cut from each other just before a switchover is decided, for longer than its timeout.
    CutAtDecision,
    /// A replica of the source is cut off before a switchover, and replaces its primary afterwards.
    OutdatedReplica,
}

/// Each seed has one of these.
const RARE_EPISODES: [Episode; 5] =
    [Episode::Promotion, Episode::CutOff, Episode::Loss, Episode::CutAtDecision, Episode::OutdatedReplica];

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) is_strict: bool,
    pub(super) episodes: Vec<Episode>,
}

pub(super) fn plan(seed: u64) -> Plan {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let side = rng.random_range(0..2);
    let also_moves = rng.random_bool(0.5).then_some(1 - side);
    let changes = [(None, false), (None, true), (Some(side), false), (also_moves, rng.random_bool(0.5))];
    let mut episodes =
        Vec::from(changes.map(|(moves, switches)| Episode::Change { moves, switches, faults: faults(rng) }));
    episodes.push(RARE_EPISODES[seed as usize % RARE_EPISODES.len()].clone());
    episodes.shuffle(rng);
    Plan { is_strict: !seed.is_multiple_of(4), episodes }
}

/// Draws at most one fault for each cluster, so that no shard loses all its data, and one between them.
fn faults(rng: &mut SmallRng) -> Vec<Fault> {
    let kinds = [Kind::Kill, Kind::Kill, Kind::Isolate, Kind::Strand, Kind::Failover, Kind::KillMeta];
    let mut faults = Vec::new();
    for place in 0..3 {
        let kind = if place == 2 { Kind::Separate } else { kinds[rng.random_range(0..kinds.len())] };
        let index = rng.random_range(0..if kind == Kind::KillMeta { METAS } else { LAYOUT.nodes() });
        let for_ms =
            if rng.random_bool(0.3) { rng.random_range(6_000..12_000) } else { rng.random_range(50..2_000) };
        let (at_ms, drops) = (rng.random_range(0..1_500), rng.random_bool(0.5));
        if rng.random_bool(if place == 2 { 0.3 } else { 0.55 }) {
            faults.push(Fault { kind, side: place % 2, index, at_ms, for_ms, drops });
        }
    }
    faults
}
