//! The crash matrix of slot migration: the faults, the phases, and the results. Pure.
//!
//! The simulation and the tests with real processes cover the same cells and print the same table.

use serde::{Deserialize, Serialize};

/// The phase of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The migration is in the cluster state, and the target has no keys yet.
    Begun,
    /// The target has some of the keys.
    Copying,
    /// The target has all keys that existed at the start, and the source still serves.
    Following,
    /// The source has stopped serving, and the target lacks the last writes.
    LetGo,
    /// The target and its replica have everything, and no node has seen a commit.
    Whole,
    /// The target owns the slots, and the source has not seen that yet.
    Committed,
    /// The source has seen the commit, and its shard still has keys of the slots.
    Freeing,
}

/// The fault that is injected during a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationFault {
    /// The primary of a side is killed.
    Kill(Side),
    /// The replica of a side is killed.
    KillReplica(Side),
    /// The meta leader is killed.
    KillMetaLeader,
    /// The primary of a side is cut off.
    Cut(Side),
}

/// One of the two shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    Source,
    Target,
}

const PHASES: [Phase; 7] = [
    Phase::Begun,
    Phase::Copying,
    Phase::Following,
    Phase::LetGo,
    Phase::Whole,
    Phase::Committed,
    Phase::Freeing,
];

const FAULTS: [MigrationFault; 7] = [
    MigrationFault::Kill(Side::Source),
    MigrationFault::Kill(Side::Target),
    MigrationFault::KillReplica(Side::Target),
    MigrationFault::KillMetaLeader,
    MigrationFault::Cut(Side::Source),
    MigrationFault::Cut(Side::Target),
    MigrationFault::KillReplica(Side::Source),
];

/// The number of cells. This many consecutive runs cover each cell once.
pub const CELLS: u64 = (PHASES.len() * FAULTS.len()) as u64;

/// One fault in one phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    pub blow: MigrationFault,
    pub phase: Phase,
}

impl Cell {
    /// The cell of a run. They go along diagonals, late phases first: the first seven have every blow and
    /// every phase.
    #[must_use]
    pub const fn of(run: u64) -> Self {
        let at = (run % CELLS) as usize;
        let from_the_end = (at + at / FAULTS.len()) % PHASES.len();
        Self { blow: FAULTS[at % FAULTS.len()], phase: PHASES[PHASES.len() - 1 - from_the_end] }
    }
}

/// The result of a run whose fault was injected in the intended phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    pub cell: Cell,
    /// Whether all slots ended up at the target. Otherwise all stayed at the source.
    pub moved: bool,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of acknowledged writes that a failover lost (docs/start/guarantees.md).
    pub lost: u64,
}

/// A row for each blow, a column for each phase.
#[must_use]
pub fn table(hits: &[Hit]) -> String {
    let said = |cell: Cell| {
        let ours = || hits.iter().filter(move |hit| hit.cell == cell);
        let (moved, lost) = (ours().filter(|hit| hit.moved).count(), ours().map(|hit| hit.lost).sum::<u64>());
        match ours().count() {
            0 => "-".to_owned(),
            runs => format!("{moved}/{}/{lost}", runs - moved),
        }
    };
    let line = |name: &str, cells: [String; 7]| {
        format!("{name:<20}{}\n", cells.map(|cell| format!("{cell:>11}")).concat())
    };
    let head = line("moved/back/lost", PHASES.map(|phase| format!("{phase:?}")));
    let rows = FAULTS.map(|blow| line(&format!("{blow:?}"), PHASES.map(|phase| said(Cell { blow, phase }))));
    let sum = |of: fn(&Hit) -> u64| hits.iter().map(of).sum::<u64>();
    let (runs, acknowledged, lost) = (hits.len(), sum(|hit| hit.acknowledged), sum(|hit| hit.lost));
    format!("{head}{}{runs} runs; of {acknowledged} acknowledged writes failovers cost {lost}", rows.concat())
}

#[test]
fn consecutive_runs_cover_each_cell_once() {
    let hit = |run| Hit { cell: Cell::of(run), moved: true, acknowledged: 1, lost: 0 };
    let hits: Vec<Hit> = (5..5 + CELLS).map(hit).collect();
    assert_eq!(table(&hits).matches("1/0/0").count() as u64, CELLS);
}
