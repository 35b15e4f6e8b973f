//! The random schedule of the disk scenario. Pure.
//!
//! Each seed chooses a setup and the kinds of event that may occur. Each event is then chosen from those that
//! are possible at that moment, so that few are wasted. No order of events is scripted.

use capstan_proto::timing::{FAILURE_TIMEOUT_FLOOR_MS, LEASE_TTL_FLOOR_MS, failure_timeout_ms};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// A node's `appendonly` and `appendfsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Log {
    #[default]
    Off,
    Always,
    EverySecond,
    NoSync,
}

/// How a node stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// The worker is killed, and its supervisor reports the exit.
    Worker,
    /// Worker and supervisor are killed. The page cache survives.
    Process,
    /// The node hands its shard over if it can, and exits.
    Sigterm,
    /// The node stops in order without a handover, and the meta group gets no report of its exit.
    Unreported,
    /// The machine loses power, and any part of the unsynced data.
    PowerCut,
    /// Like `PowerCut`, but the machine returns with an empty disk, as a new node.
    DiskLost,
}

/// Where a node finds its directory when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Return {
    InPlace,
    /// The lock file has another inode and another birth time.
    Copy,
    /// The lock file has another birth time, but its inode number was reused.
    CopyWithSameInode,
    /// The disk is in a machine with another id, which has taken over the address.
    OtherMachine,
    CopyOnOtherMachine,
}

impl Return {
    pub(super) const ELSEWHERE: [Self; 4] =
        [Self::Copy, Self::CopyWithSameInode, Self::OtherMachine, Self::CopyOnOtherMachine];
}

/// Which member is away in the catch-up scenario, and what happens meanwhile. It is a replica unless stated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    Replica,
    Primary,
    /// The primary has a write that no replica gets, so it must be rewound.
    PrimaryWithTail,
    Failover,
    /// The primary fails while the member catches up.
    FailoverOnReturn,
    DamagedSegment,
    /// The member misses more than `repl-wal-size`.
    TooLong,
    /// The same, and all other members fail during its full sync.
    TooLongThenAlone,
}

/// An event of the schedule. It is applied to one of the eligible nodes, chosen by [`Step::pick`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Stop(Stop),
    /// Every data node stops at once.
    StopAll(Stop),
    Start,
    /// A node starts, and stops again soon, as in a crash loop.
    StartBriefly {
        for_ms: u64,
        then: Stop,
    },
    RestartMeta {
        down_ms: u64,
    },
    /// A node cannot reach the other data nodes.
    CutFromPeers {
        for_ms: u64,
    },
    /// A node cannot reach any other server.
    CutOff {
        for_ms: u64,
    },
    /// Every clock jumps ahead, which simulates a long outage without running its steps.
    Skip {
        hours: u64,
    },
    /// The operator declares a node lost, rightly or not.
    Lost,
    LostAndRepair,
    Repair,
    Forget,
    /// The operator states that the listed processes are gone, if that is true.
    ConfirmStopped,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) event: Event,
    /// The index among the eligible nodes, modulo their number.
    pub(super) pick: usize,
    /// The time until the next event.
    pub(super) pause_ms: u64,
}

/// The parameters that a seed fixes for its whole run.
#[derive(Debug, Clone)]
pub(super) struct Setup {
    /// The log setting of each member. The last is for a spare node that runs only when `repair` needs one.
    pub(super) logs: Vec<Log>,
    /// Either the shortest lease, or the lease with the shortest failure timeout, which keeps waits cheap.
    pub(super) lease_ms: u64,
    pub(super) restart_wait_ms: u64,
    /// The WAL size that triggers a checkpoint. It is small, so that some crashes interrupt one.
    pub(super) checkpoint_size: &'static str,
    pub(super) steps: usize,
    /// In the return scenario, how all nodes stop and return once the shard has recovered from the schedule.
    pub(super) finale: Option<(Stop, Return)>,
    /// In the catch-up scenario, what happens instead of the schedule.
    pub(super) absence: Option<Absence>,
    /// Whether nodes record an orderly stop.
    pub(super) records_stops: bool,
    /// Whether the operator may run `capstan confirm-stopped`.
    pub(super) confirms_stops: bool,
    stops: Vec<Stop>,
    meta_restarts: bool,
    cuts: bool,
    operator: bool,
}

pub(super) struct Plan {
    pub(super) setup: Setup,
    rng: SmallRng,
}

fn one_of<T: Copy>(rng: &mut SmallRng, weighted: &[(u32, T)]) -> T {
    weighted.choose_weighted(rng, |(weight, _)| *weight).expect("a weight above 0").1
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let policies = [(4, Log::Always), (3, Log::EverySecond), (1, Log::NoSync)];
        let (members, common, mixed) =
            (one_of(rng, &[(3, 2), (1, 3)]), one_of(rng, &policies), rng.random_bool(0.3));
        let mut log = || match mixed {
            true if rng.random_bool(0.4) => Log::Off,
            true => one_of(rng, &policies),
            false => common,
        };
        let logs = (0..=members).map(|_| log()).collect();
        let stops = [
            (3, Stop::Worker),
            (3, Stop::Process),
            (2, Stop::Sigterm),
            (4, Stop::PowerCut),
            (1, Stop::DiskLost),
        ];
        let setup = Setup {
            logs,
            lease_ms: if seed.is_multiple_of(3) { LEASE_TTL_FLOOR_MS } else { FAILURE_TIMEOUT_FLOOR_MS },
            restart_wait_ms: one_of(rng, &[(6, 300), (3, 1_500), (1, 10_000)]),
            checkpoint_size: one_of(rng, &[(1, "1kb"), (3, "64mb")]),
            steps: rng.random_range(6..=16),
            finale: None,
            absence: None,
            records_stops: true,
            confirms_stops: false,
            stops: (0..4).map(|_| one_of(rng, &stops)).collect(),
            meta_restarts: rng.random_bool(0.5),
            cuts: rng.random_bool(0.3),
            operator: rng.random_bool(0.5),
        };
        Self { setup, rng: rng.clone() }
    }

    /// Returns a plan of the return scenario. With an even seed, every stop is orderly.
    pub(super) fn with_returns(seed: u64) -> Self {
        let Self { setup, mut rng } = Self::new(!seed);
        let has_crashes = !seed.is_multiple_of(2);
        let (stops, last_stop) = match has_crashes {
            true => (
                vec![Stop::Worker, Stop::Process, Stop::PowerCut, Stop::Sigterm, Stop::Unreported],
                one_of(&mut rng, &[(2, Stop::PowerCut), (1, Stop::Process)]),
            ),
            false => (vec![Stop::Sigterm, Stop::Unreported], Stop::Unreported),
        };
        let finale = Some((last_stop, one_of(&mut rng, &Return::ELSEWHERE.map(|how| (1, how)))));
        let steps = rng.random_range(4..=12);
        Self {
            setup: Setup { steps, finale, confirms_stops: has_crashes, stops, operator: false, ..setup },
            rng,
        }
    }

    /// Returns a plan of the catch-up scenario.
    pub(super) fn with_absence(seed: u64) -> Self {
        use Absence::*;
        let all = [
            Replica,
            Primary,
            PrimaryWithTail,
            Failover,
            FailoverOnReturn,
            DamagedSegment,
            TooLong,
            TooLongThenAlone,
        ];
        let Self { setup, mut rng } = Self::new(seed);
        let logs = vec![one_of(&mut rng, &[(1, Log::Always), (1, Log::EverySecond)]); 4];
        let absence = Some(all[seed as usize % all.len()]);
        Self { setup: Setup { logs, absence, checkpoint_size: "64mb", ..setup }, rng }
    }

    /// The next step, while so many nodes run and so many are down. An operator is more likely to act while
    /// the shard is not served.
    pub(super) fn next(&mut self, running: usize, down: usize, is_served: bool) -> Step {
        // A generator of its own: what one step draws does not shift the next.
        let (setup, rng) = (&self.setup, &mut SmallRng::seed_from_u64(self.rng.random()));
        let long_ms = failure_timeout_ms(setup.lease_ms) + setup.restart_wait_ms + 1_500;
        let time = |rng: &mut SmallRng| {
            let most = one_of(rng, &[(2, 0), (2, 150), (4, 1_000), (1, setup.lease_ms), (3, long_ms)]);
            rng.random_range(most * 3 / 4..=most)
        };
        let how = setup.stops[rng.random_range(0..setup.stops.len())];
        let (any_runs, any_down) = (u32::from(running > 0), u32::from(down > 0));
        let (operator, cuts) = (u32::from(setup.operator), u32::from(setup.cuts) * any_runs);
        let events = [
            (12 * any_runs, Event::Stop(how)),
            (4 * u32::from(running > 1 && how != Stop::DiskLost), Event::StopAll(how)),
            (8 * any_down, Event::Start),
            (3 * any_down, Event::StartBriefly { for_ms: rng.random_range(20..400), then: how }),
            (3 * u32::from(setup.meta_restarts), Event::RestartMeta { down_ms: time(rng) }),
            (2 * cuts, Event::CutFromPeers { for_ms: 500 + time(rng) }),
            (2 * cuts, Event::CutOff { for_ms: 500 + time(rng) }),
            (u32::from(running == 0 || down > 0), Event::Skip { hours: one_of(rng, &[(1, 1), (1, 1_000)]) }),
            (operator * any_down, Event::Lost),
            (operator * any_down * if is_served { 2 } else { 8 }, Event::LostAndRepair),
            (operator, Event::Repair),
            (operator * (1 + any_down), Event::Forget),
            (4 * u32::from(setup.confirms_stops && !is_served), Event::ConfirmStopped),
        ];
        Step { event: one_of(rng, &events), pick: rng.random_range(0..60), pause_ms: time(rng) }
    }
}
