//! Kills a primary with SIGKILL under load, and counts the acknowledged writes that its replica does not
//! have.
//!
//! Every write uses its own key, so no later write can hide a lost one. Replies still in the clients' sockets
//! when the process dies count as acknowledged.

use super::{CONNECTIONS, VALUE_BYTES, present};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now};
use crate::pairs::Pair;
use crate::report::{Better, Row};
use crate::servers::{Kind, Server};
use crate::stats::median;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// How long the load runs before the kill.
const KILL_AFTER_MS: Range<u64> = 300..900;
/// Timeout for a killed process's connections to close, which normally happens immediately.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of the scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of kills per server and pipeline depth.
    pub(crate) trials: usize,
    /// Seed for the timing of the kills.
    pub(crate) seed: u64,
}

/// The result of one kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Loss {
    acknowledged: u64,
    missing: u64,
    /// Missing writes for which a later write of the same connection is present.
    holes: u64,
}

/// Kills primaries at pipeline 1 and 16, each of a fresh pair.
pub(crate) fn run(kinds: &[Kind], plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    let (names, mut rows) = (Vec::from_iter(kinds.iter().map(Kind::name)), Vec::new());
    for pipeline in [1, 16] {
        let mut moments = SmallRng::seed_from_u64(plan.seed ^ pipeline as u64);
        let mut losses = vec![Vec::new(); kinds.len()];
        for trial in 0..plan.trials {
            let after = Duration::from_millis(moments.random_range(KILL_AFTER_MS));
            for (kind, losses) in kinds.iter().zip(&mut losses) {
                let loss = one(kind, pipeline, after)?;
                say(format!(
                    "kill {} of {:<8} P{pipeline:<3} after {after:?}: {} acknowledged, {} missing at the replica, {} of them holes",
                    trial + 1,
                    kind.name(),
                    loss.acknowledged,
                    loss.missing,
                    loss.holes
                ));
                losses.push(loss);
            }
        }
        rows.push(row(pipeline, &names, &losses));
        rows.extend(totals(pipeline, &names, &losses));
    }
    Ok(rows)
}

/// Compares the numbers of kills that lose a write. `losses` has Capstan's first, and then Redis'.
fn row(pipeline: usize, names: &[&'static str], losses: &[Vec<Loss>]) -> Row {
    let missing =
        Vec::from_iter(losses.iter().map(|all| all.iter().map(|l| l.missing as f64).collect::<Vec<_>>()));
    let with_loss = Vec::from_iter(losses.iter().map(|all| all.iter().filter(|l| l.missing > 0).count()));
    let note = |(at, name): (usize, &&str)| {
        let sum = |pick: fn(&Loss) -> u64| losses[at].iter().map(pick).sum::<u64>();
        format!(
            "{name}: {} of {} kills lost something, median {:.0}, worst {:.0}; {} of {} writes in all, {} holes",
            with_loss[at],
            losses[at].len(),
            median(&missing[at]),
            missing[at].iter().copied().fold(0.0, f64::max),
            sum(|l| l.missing),
            sum(|l| l.acknowledged),
            sum(|l| l.holes)
        )
    };

    Row {
        name: format!("kills that lose, pipeline {pipeline}"),
        unit: "acknowledged writes missing, kill by kill",
        result: with_loss[0] as f64,
        bound: Some(with_loss[1] as f64),
        notes: names.iter().enumerate().map(note).collect(),
        capstan: missing[0].clone(),
        redis: missing[1].clone(),
        ..Row::default()
    }
    .unlisted()
}

/// Returns the lost and the acknowledged writes of all kills together.
fn totals(pipeline: usize, names: &[&'static str], losses: &[Vec<Loss>]) -> [Row; 2] {
    let row = |topic: (&'static str, _), better, pick: fn(&Loss) -> u64| {
        let sums = Vec::from_iter(losses.iter().map(|all| vec![all.iter().map(pick).sum::<u64>() as f64]));
        let row = Row::compared(format!("{}, pipeline {pipeline}", topic.0), "writes", better, names, &sums);
        let label = format!("{} kills at pipeline {pipeline}", losses[0].len());
        Row { result: sums[0][0], redis: Vec::new(), better: None, ..row }.captioned(topic, label)
    };
    [
        row(
            ("lost", "Acknowledged writes that are lost with a killed primary, in total"),
            Better::Lower,
            |loss| loss.missing,
        ),
        row(
            ("acknowledged", "Writes that were acknowledged before the kills, in total"),
            Better::Higher,
            |loss| loss.acknowledged,
        ),
    ]
}

fn one(kind: &Kind, pipeline: usize, after: Duration) -> io::Result<Loss> {
    let pair = Pair::start(kind)?;
    let acknowledged = load_and_kill(&pair.primary, pipeline, after)?;
    pair.take_over()?;
    let mut loss = Loss { acknowledged: 0, missing: 0, holes: 0 };
    let mut admin = pair.replica.admin()?;
    for connection in &acknowledged {
        let there = present(&mut admin, KEY_PREFIX, connection)?;
        let (missing, holes) = missing_and_holes(&there);
        loss.acknowledged += connection.len() as u64;
        loss.missing += missing;
        loss.holes += holes;
    }
    Ok(loss)
}

fn missing_and_holes(there: &[bool]) -> (u64, u64) {
    let count = |all: &[bool]| all.iter().filter(|there| !**there).count() as u64;
    let last = there.iter().rposition(|there| *there).unwrap_or(0);
    (count(there), count(&there[..last]))
}

/// Writes until the process is dead and every connection closed; gives the acknowledged keys of each
/// connection.
fn load_and_kill(server: &Server, pipeline: usize, after: Duration) -> io::Result<Vec<Vec<u64>>> {
    let mut engine = Engine::connect(server.address, CONNECTIONS)?;
    let mut writes = Writes {
        commands: Commands::new(&[CommandKind::Set], KEY_PREFIX, Keys::Sequence(0), VALUE_BYTES),
        next: 0,
        owed: vec![VecDeque::new(); CONNECTIONS],
        acknowledged: vec![Vec::new(); CONNECTIONS],
    };
    for at in 0..CONNECTIONS {
        writes.issue(&mut engine, at, pipeline);
    }
    let kill_at = now() + after.as_nanos() as u64;
    let (mut killed, mut open) = (false, CONNECTIONS);
    while open > 0 {
        if !killed && now() >= kill_at {
            server.kill()?;
            killed = true;
        }
        let ready = engine.wait(Some(if killed { CLOSE_TIMEOUT } else { Duration::from_millis(1) }))?;
        if killed && ready == 0 {
            return Err(io::Error::other(format!("{} is killed and keeps connections open", server.name)));
        }
        for event in 0..ready {
            let (at, writable) = engine.event(event);
            if writable && !killed {
                engine.flush(at)?;
            }
            let received = engine.receive_last(at)?;
            writes.answered(at, received.ended);
            match received.closed {
                Some(why) if !killed => return Err(why),
                Some(_) => {
                    engine.forget(at)?;
                    open -= 1;
                }
                None if engine.conns[at].owed == 0 && !killed => writes.issue(&mut engine, at, pipeline),
                None => {}
            }
        }
    }
    let tally = engine.take_tally();
    match tally.first_error {
        None => Ok(writes.acknowledged),
        Some(error) => Err(io::Error::other(format!("{} answered SET with {error}", server.name))),
    }
}

const KEY_PREFIX: &str = "kil:";

/// Which keys were written on which connection, and which of them were acknowledged.
struct Writes {
    commands: Commands,
    next: u64,
    owed: Vec<VecDeque<u64>>,
    acknowledged: Vec<Vec<u64>>,
}

impl Writes {
    fn issue(&mut self, engine: &mut Engine, at: usize, pipeline: usize) {
        for _ in 0..pipeline {
            self.commands.append(&mut engine.conns[at].out);
            self.owed[at].push_back(self.next);
            self.next += 1;
        }
        engine.conns[at].owed += pipeline;
        // A connection that cannot be written to may still hold replies: reading finds its end.
        let _ = engine.flush(at);
    }

    fn answered(&mut self, at: usize, count: usize) {
        self.acknowledged[at].extend(self.owed[at].drain(..count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_write_before_a_surviving_one_counts_as_a_hole() {
        assert_eq!(missing_and_holes(&[]), (0, 0));
        assert_eq!(missing_and_holes(&[true, true, false, false]), (2, 0));
        assert_eq!(missing_and_holes(&[true, false, true, false]), (2, 1));
        assert_eq!(missing_and_holes(&[false, false]), (2, 0));
    }

    #[test]
    fn target_allows_as_many_kills_with_loss_as_redis_has() {
        let loss = |missing| Loss { acknowledged: 10, missing, holes: 0 };
        let row = row(1, &["capstan", "redis"], &[vec![loss(0), loss(2)], vec![loss(9), loss(0)]]);
        assert!(row.holds());
        assert_eq!((row.capstan, row.redis), (vec![0.0, 2.0], vec![9.0, 0.0]));
    }
}
