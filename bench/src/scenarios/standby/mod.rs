//! A standby behind a long link: its lag and traffic, its cost for the source, the pause of a switchover, and
//! the first copy (Capstan only). The relays of the link run in this process, and share the cores with the servers.

mod clusters;
mod copy;
mod following;
mod switchover;

use crate::report::{Row, Topic};
use crate::servers::{Configuration, Kind};
use crate::stats::{median, paired_ratio};
use clusters::{Cluster, Wal};
use std::io;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The interval at which the servers are probed, which is the resolution of the lag and of the pause.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Plan {
    /// Megabytes of keys and values in the first copy. Its memory has a bound from 2000 on.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    megabytes: u64,
}

impl Plan {
    /// Measures the parts whose names contain `only`.
    pub(crate) fn run(
        self,
        kind: &Kind,
        rounds: usize,
        scale: f64,
        only: &str,
    ) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let [lag, cpu, pause, first_copy] =
            ["lag and bytes", "cpu", "switchover", "copy"].map(|part| part.contains(only));
        if !(lag || cpu || pause || first_copy) {
            return Err(io::Error::other("--only names no part: use lag, bytes, cpu, switchover or copy"));
        }
        let (mut servers, mut rows) = (Vec::new(), Vec::new());
        if lag || cpu || pause {
            let (source, standby) = (Cluster::start(kind, 1, Wal::On)?, Cluster::start(kind, 1, Wal::On)?);
            let link = standby.follow(&source)?;
            source.level(Some(&standby))?;
            servers.push(source.primary().configuration()?);
            if lag {
                rows.extend(following::lag_and_bytes(&source, &standby, &link, rounds, scale)?);
            }
            if cpu {
                rows.extend(following::cpu(kind, &source, &standby, rounds, scale)?);
            }
            if pause {
                rows.push(switchover::run(&source, &standby, rounds)?);
            }
        }
        if first_copy {
            rows.extend(copy::run(kind, self.megabytes, rounds, &mut servers)?);
        }
        Ok((servers, rows))
    }
}

/// Returns a row of times in milliseconds, whose median may be `round_trips` at most.
fn time_row(name: &str, runs_ms: Vec<f64>, round_trips: u32) -> Row {
    const TIMES: Topic = ("times", "A standby at a round trip of 80 ms, in milliseconds");
    let bound = Some((ROUND_TRIP * round_trips).as_secs_f64() * 1e3);
    Row {
        name: name.to_owned(),
        unit: "ms",
        result: median(&runs_ms),
        capstan: runs_ms,
        bound,
        ..Row::default()
    }
    .captioned(TIMES, name)
}

/// Returns a row that compares the first figure of each run with the second. `columns` names the two.
fn ratio_row(
    name: &str,
    unit: &'static str,
    columns: [&str; 2],
    runs: &[[f64; 2]],
    bound: Option<f64>,
) -> Row {
    let [capstan, redis] = [0, 1].map(|side| Vec::from_iter(runs.iter().map(|run| run[side])));
    let notes = vec![format!("the figures labelled redis are those of the {}", columns[1])];
    let result = paired_ratio(&capstan, &redis);
    Row { name: name.to_owned(), unit, capstan, redis, result, bound, notes, ..Row::default() }
        .with_columns(columns)
}
