//! The faults and planned changes: their names, their requirements, and their seeded schedule. Pure.

use crate::history::name_of;
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// SIGKILL to the process that serves a primary's clients; it restarts at once
    KillWorker,
    /// A primary's host dies, and boots after the fault
    KillHost,
    /// SIGKILL to every server at once
    KillAll,
    /// The meta leader's host dies, and boots after the fault
    KillMeta,
    /// SIGSTOP to all processes of a primary
    Pause,
    /// A primary is cut off from all other servers
    Isolate,
    /// A primary is cut off from the meta servers
    CutMeta,
    /// A primary is cut off from its replicas
    CutReplicas,
    /// The servers are split in two, with a primary in the smaller part
    Halves,
    /// A primary can only send, or only receive
    OneWay,
    /// A primary is cut off and reconnected again and again
    Flap,
    /// A primary is cut off from the meta servers as their leader is killed
    OrphanLease,
    /// A replica is cut off from its primary; then the primary's host dies, and the other replicas are cut
    /// off
    StaleReplica,
    /// A primary is cut off until it is replaced; then it is reconnected, and the rest of its shard is cut
    /// off
    Failback,
    /// A slot is to move while its primary is cut off from the other shards
    CutMove,
    /// All meta servers are away for longer than the failure timeout; in half of the rounds, a second fault
    /// hits a shard meanwhile
    MetaOutage,
    /// A primary and all its replicas but one are cut off from that replica and all other servers
    SplitWitnesses,
    /// A primary and all its replicas are cut off together; then one replica returns first
    CutShard,
    /// A primary is cut off from its replicas until it borrows a witness, and then from the meta servers too
    BorrowedWitness,
    /// A primary's outgoing traffic is delayed
    Delay,
    /// One in eight packets that a primary sends is dropped
    Loss,
    /// A primary's wall clock steps by 8 to 24 s, and back
    Clock,
    /// A primary's disk is full
    DiskFull,
    /// Each write and fsync of a primary takes 50 ms
    DiskSlow,
    /// Every server dies, and the data nodes lose what they had not synced
    PowerLoss,
    /// Planned: a slot in use moves to another shard
    MoveSlot,
    /// Planned: a replica takes over
    Failover,
    /// Planned: a replica leaves the cluster and joins it again
    Membership,
    /// Planned: all servers restart in turn
    RollingRestart,
    /// Planned: a slot in use moves key by key, with MIGRATE; `all` and `planned` do not include it
    MoveKeys,
}

/// The features of a target and its hosts, which determine the available faults.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Capabilities {
    pub(crate) is_capstan: bool,
    pub(crate) is_plain: bool,
    pub(crate) has_namespaces: bool,
    /// Whether the binary is a debug build of Capstan, which supports disk fault injection.
    pub(crate) has_disk_faults: bool,
    pub(crate) has_faketime: bool,
    /// Whether primaries have witnesses. Until the cluster has formed, every Capstan is assumed to.
    pub(crate) has_witnesses: bool,
    pub(crate) shards: u8,
    /// The number of replicas in the shard that has the most.
    pub(crate) replicas_max: usize,
}

impl Kind {
    pub(crate) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::MoveSlot | Self::MoveKeys | Self::Failover | Self::Membership | Self::RollingRestart
        )
    }

    /// Whether it ends in an unplanned failover, if it lasts for its default time.
    fn deposes(self) -> bool {
        matches!(self, Self::KillHost | Self::Pause | Self::Isolate | Self::CutMeta)
    }

    /// Whether Capstan promises that a promotion after it loses nothing. What a power loss itself loses is
    /// another matter.
    pub(crate) fn loses_nothing(self) -> bool {
        matches!(self, Self::KillAll | Self::DiskFull | Self::DiskSlow | Self::PowerLoss)
    }

    /// Why it cannot be made real, if it cannot.
    fn obstacle(self, means: Capabilities) -> Option<&'static str> {
        let (needs_disk_faults, is_clock) =
            (matches!(self, Self::DiskSlow | Self::PowerLoss), self == Self::Clock);
        let obstacles = [
            (
                matches!(self, Self::KillMeta | Self::CutMeta | Self::OrphanLease | Self::MetaOutage)
                    && !means.is_capstan,
                "the target has no meta servers",
            ),
            (
                matches!(self, Self::SplitWitnesses | Self::CutShard | Self::BorrowedWitness)
                    && !means.has_witnesses,
                "it needs Capstan at feature level 7, with cluster-serve-without-meta on",
            ),
            (self == Self::SplitWitnesses && means.replicas_max < 2, "it needs a shard with two replicas"),
            (
                self == Self::Loss && !means.has_namespaces,
                "a TCP proxy cannot drop packets; it needs namespaces",
            ),
            (
                is_clock && means.is_capstan,
                "Capstan reads the clock without libc, and Linux has no wall clock per namespace",
            ),
            (
                is_clock && !means.has_faketime,
                "it needs namespaces, a server that runs under libfaketime, and --out outside /dev/shm",
            ),
            (needs_disk_faults && !means.has_disk_faults, "it needs a debug build of Capstan"),
            (
                self == Self::DiskFull && !means.has_disk_faults && !means.has_namespaces,
                "it needs namespaces or a debug build of Capstan",
            ),
            (
                self == Self::Membership && means.is_plain && !means.is_capstan,
                "Sentinel has no way to remove a replica",
            ),
            (self == Self::CutMove && !means.is_capstan, "the target cannot resume a slot move"),
            (
                matches!(self, Self::MoveSlot | Self::MoveKeys | Self::CutMove | Self::BorrowedWitness)
                    && means.shards < 2,
                "it needs two shards",
            ),
        ];
        obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }
}

/// One item of `--faults`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    All,
    Planned,
    None,
    One(Kind),
}

impl Choice {
    pub(crate) fn parse(word: &str) -> Result<Self, String> {
        match word {
            "all" => Ok(Self::All),
            "planned" => Ok(Self::Planned),
            "none" => Ok(Self::None),
            _ => Kind::from_str(word, false)
                .map(Self::One)
                .map_err(|_| "no such fault; `capstan-jepsen faults` lists them".to_owned()),
        }
    }
}

/// The chosen kinds that are available, and a line for each that is not. One that was asked for by name is an
/// error.
pub(crate) fn select(choices: &[Choice], means: Capabilities) -> Result<(Vec<Kind>, Vec<String>), String> {
    let (mut kinds, mut unavailable) = (Vec::new(), Vec::new());
    for kind in Kind::value_variants() {
        let is_named = choices.contains(&Choice::One(*kind));
        let is_in_group =
            choices.contains(&Choice::All) || kind.is_planned() && choices.contains(&Choice::Planned);
        // A move by keys exempts its slot from the check that one shard serves it at a time.
        if is_named || is_in_group && *kind != Kind::MoveKeys {
            match kind.obstacle(means) {
                None => kinds.push(*kind),
                Some(why) if is_named => {
                    return Err(format!("the fault {} is not available: {why}", name_of(kind)));
                }
                Some(why) => unavailable.push(format!("{}: {why}", name_of(kind))),
            }
        }
    }
    Ok((kinds, unavailable))
}

/// One fault or change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Round {
    pub(crate) kind: Kind,
    /// A planned change to make during the fault.
    pub(crate) beside: Option<Kind>,
    /// The seed for choosing the victim and the fault's other parameters.
    pub(crate) seed: u64,
}

/// Number of early rounds whose kinds rotate with the seed, so that consecutive seeds cover all kinds.
const ROTATED_ROUNDS: usize = 4;

/// All kinds in a random order, again and again.
///
/// A short run sees only the first rounds. So the very first one causes a failover, and the next ones go
/// round with the seed: consecutive seeds cover all kinds in a quarter as many runs as there are kinds.
pub(crate) fn schedule(kinds: &[Kind], is_capstan: bool, seed: u64) -> impl Iterator<Item = Round> {
    let mut rng = SmallRng::seed_from_u64(seed);
    // Redis cannot resume a slot move that a fault has interrupted.
    let overlaps = |kind: &Kind| *kind == Kind::Failover || *kind == Kind::MoveSlot && is_capstan;
    let changes: Vec<Kind> = kinds.iter().copied().filter(overlaps).collect();
    let stride = kinds.len().div_ceil(ROTATED_ROUNDS).max(1);
    let is_in_turn =
        |kind: &Kind| kinds.iter().skip((seed % stride as u64) as usize).step_by(stride).any(|it| it == kind);
    // Rounds are taken from the end.
    let mut deck = kinds.to_vec();
    deck.shuffle(&mut rng);
    deck.sort_by_key(is_in_turn);
    if let Some(at) = deck.iter().rposition(|kind| kind.deposes()) {
        deck[at..].rotate_left(1);
    }
    std::iter::from_fn(move || {
        if deck.is_empty() {
            deck = kinds.to_vec();
            deck.shuffle(&mut rng);
        }
        let kind = deck.pop()?;
        let beside = changes.choose(&mut rng).copied().filter(|_| rng.random_bool(0.4) && !kind.is_planned());
        Some(Round { kind, beside, seed: rng.random() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_a_schedule_that_covers_every_fault_kind() {
        let kinds = Kind::value_variants();
        let rounds = |seed| schedule(kinds, true, seed).take(kinds.len()).collect::<Vec<_>>();
        assert_eq!(rounds(1), rounds(1));
        assert_ne!(rounds(1), rounds(2));
        assert!(kinds.iter().all(|kind| rounds(1).iter().any(|round| round.kind == *kind)));
        assert_eq!(schedule(&[], true, 1).next(), None);
    }

    #[test]
    fn short_runs_begin_with_a_failover_and_consecutive_seeds_cover_all_kinds() {
        let kinds = Kind::value_variants();
        for first in 0..50 {
            let mut missing = kinds.to_vec();
            for seed in first..first + kinds.len().div_ceil(ROTATED_ROUNDS) as u64 {
                let rounds: Vec<_> = schedule(kinds, true, seed).take(1 + ROTATED_ROUNDS).collect();
                assert!(rounds[0].kind.deposes(), "seed {seed}");
                missing.retain(|kind| rounds.iter().all(|round| round.kind != *kind));
            }
            assert_eq!(missing, [], "from seed {first} on");
        }
    }

    #[test]
    fn witness_faults_require_a_cluster_with_witnesses() {
        let faults = [Kind::MetaOutage, Kind::SplitWitnesses, Kind::CutShard, Kind::BorrowedWitness];
        let available = |has_witnesses, shards, replicas_max| {
            let means = Capabilities {
                is_capstan: true,
                has_witnesses,
                shards,
                replicas_max,
                ..Capabilities::default()
            };
            let (kinds, _) = select(&[Choice::All], means).unwrap();
            faults.map(|kind| kinds.contains(&kind))
        };
        assert_eq!(available(true, 3, 2), [true; 4]);
        assert_eq!(available(false, 3, 2), [true, false, false, false]);
        assert_eq!(available(true, 1, 1), [true, false, true, false]);
    }

    #[test]
    fn an_unavailable_fault_is_named_and_is_an_error_if_it_was_asked_for() {
        let (kinds, unavailable) = select(&[Choice::All], Capabilities::default()).unwrap();
        assert_eq!(kinds.len() + unavailable.len(), Kind::value_variants().len() - 1, "all but move-keys");
        assert!(unavailable.contains(&"cut-meta: the target has no meta servers".to_owned()));
        assert!(
            select(&[Choice::One(Kind::Loss)], Capabilities::default())
                .unwrap_err()
                .contains("loss is not available")
        );
    }
}
