//! The crash matrix of moving slots: who is struck, in which phase, and what came of it. Pure.
//!
//! The simulation and the runs with real processes walk the same cells and print the same table.

use serde::{Deserialize, Serialize};

/// How far a move is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The cluster state has it, and the target has nothing.
    Begun,
    /// The target has some of the keys.
    Copying,
    /// It has all that were there, and the source still serves.
    Following,
    /// The source serves no more, and the target lacks the last of it.
    LetGo,
    /// The target and its replica have everything, and nobody has heard of a commit.
    Whole,
    /// The slots are the target's, and the source does not know.
    Committed,
    /// It knows, and its shard still holds keys of them.
    Freeing,
}

/// What happens to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Blow {
    /// The primary of a side is killed.
    Kill(Side),
    /// Its replica is.
    KillReplica(Side),
    /// The leader of the meta group is.
    KillMetaLeader,
    /// The primary of a side is cut off.
    Cut(Side),
}

/// One of the two shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// It gives.
    Source,
    /// It takes.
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

const BLOWS: [Blow; 7] = [
    Blow::Kill(Side::Source),
    Blow::Kill(Side::Target),
    Blow::KillReplica(Side::Target),
    Blow::KillMetaLeader,
    Blow::Cut(Side::Source),
    Blow::Cut(Side::Target),
    Blow::KillReplica(Side::Source),
];

/// So many runs in a row meet every cell once.
pub const CELLS: u64 = (PHASES.len() * BLOWS.len()) as u64;

/// A blow in a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// What.
    pub blow: Blow,
    /// When.
    pub phase: Phase,
}

impl Cell {
    /// The cell of a run. They go along diagonals, late phases first: the first seven have every blow and every phase.
    #[must_use]
    pub const fn of(run: u64) -> Self {
        let at = (run % CELLS) as usize;
        let from_the_end = (at + at / BLOWS.len()) % PHASES.len();
        Self { blow: BLOWS[at % BLOWS.len()], phase: PHASES[PHASES.len() - 1 - from_the_end] }
    }
}

/// A run whose blow fell in the phase that it was meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    /// Where.
    pub cell: Cell,
    /// The slots are wholly the target's; else wholly back.
    pub moved: bool,
    /// Writes that clients were told of.
    pub acknowledged: u64,
    /// Those of them that a failover has cost (docs/guarantees.md).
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
    let rows = BLOWS.map(|blow| line(&format!("{blow:?}"), PHASES.map(|phase| said(Cell { blow, phase }))));
    let sum = |of: fn(&Hit) -> u64| hits.iter().map(of).sum::<u64>();
    let (runs, acknowledged, lost) = (hits.len(), sum(|hit| hit.acknowledged), sum(|hit| hit.lost));
    format!("{head}{}{runs} runs; of {acknowledged} acknowledged writes failovers cost {lost}", rows.concat())
}

#[test]
fn as_many_runs_as_there_are_cells_meet_each_once() {
    let hit = |run| Hit { cell: Cell::of(run), moved: true, acknowledged: 1, lost: 0 };
    let hits: Vec<Hit> = (5..5 + CELLS).map(hit).collect();
    assert_eq!(table(&hits).matches("1/0/0").count() as u64, CELLS);
}
