//! The cost of persistence: WAL overhead per write, client latency during a checkpoint or a dump, and
//! startup time.

mod checkpoint;
mod recovery;
mod snapshot;
mod writes;

use crate::report::{Better, Row};
use crate::servers::{Configuration, Kind, Running, Server};

use capstan_testkit::wait::try_until;
use capstan_testkit::wire::info_field;
use std::io;
use std::time::Duration;

/// Timeout for a checkpoint or a startup.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval for polling the progress of a checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The options of the `disk` scenario.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Plan {
    /// The part to run.
    pub(crate) part: Part,
    /// For `everysec` and `always`: measure only this pipeline depth.
    #[arg(long)]
    pipeline: Option<usize>,
}

/// A part of the `disk` scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Server CPU per SET at pipeline 1, 16, 64, compared with no WAL and with Redis.
    Everysec,
    /// SETs per second from 50 clients at pipeline 1 and 16.
    Always,
    /// Memory and p99.9 during a checkpoint of 5 million keys under 20,000 writes a second.
    Checkpoint,
    /// Memory and p99.9 during BGSAVE and a follower's full sync of 2 million keys, under full write load.
    Snapshot,
    /// Startup with 5 million keys, from the WAL and from a checkpoint.
    Keys,
    /// Startup with 1 GiB of mixed values.
    Mixed,
}

/// One run of a part.
pub(crate) struct Run<'a> {
    /// Capstan first, then the peers.
    pub(crate) kinds: &'a [Kind],
    pub(crate) rounds: usize,
    /// Scale factor for the numbers of keys and operations.
    pub(crate) scale: f64,
    pub(crate) print: fn(String),
    /// The configurations of all servers that were started.
    pub(crate) servers: Vec<Configuration>,
}

impl Run<'_> {
    pub(crate) fn measure(&mut self, plan: Plan) -> io::Result<Vec<Row>> {
        match plan.part {
            Part::Everysec => writes::everysec(self, plan.pipeline),
            Part::Always => writes::always(self, plan.pipeline),
            Part::Checkpoint => checkpoint::run(self),
            Part::Snapshot => snapshot::run(self),
            Part::Keys => recovery::run(self, "keys", recovery::keys),
            Part::Mixed => recovery::run(self, "mixed values", recovery::mixed),
        }
    }

    fn scaled(&self, usual: u64) -> u64 {
        ((usual as f64 * self.scale) as u64).max(1)
    }

    /// Starts a server of each kind, with `fsync` as its `appendfsync`.
    fn start_all(&mut self, fsync: &str) -> io::Result<Vec<Running>> {
        let kinds = self.kinds;
        kinds.iter().map(|kind| self.start(kind, Some(fsync))).collect()
    }

    /// Compares Capstan with the better peer. `figures` has the runs of each kind.
    fn row(&self, name: String, unit: &'static str, figures: &[Vec<f64>], bound: f64) -> Row {
        Row { bound: Some(bound), ..Row::compared(name, unit, Better::Lower, self.kinds, figures) }
    }

    /// A server with a log that is synced so, or without one. It writes checkpoints only when it is told to.
    fn start(&mut self, kind: &Kind, fsync: Option<&str>) -> io::Result<Running> {
        let running = kind.start_with(&[
            ("appendonly", fsync.map_or("no", |_| "yes")),
            ("appendfsync", fsync.unwrap_or("no")),
            ("auto-aof-rewrite-percentage", "0"),
        ])?;
        self.servers.push(running.server.configuration()?);
        Ok(running)
    }
}

/// BGREWRITEAOF, to its end.
pub(super) fn rewrite(server: &Server) -> io::Result<()> {
    let done = [
        ("aof_rewrite_in_progress", "0"),
        ("aof_rewrite_scheduled", "0"),
        ("aof_last_bgrewrite_status", "ok"),
    ];
    run_in_background(server, "BGREWRITEAOF", &done)
}

/// BGSAVE, to its end.
pub(super) fn save(server: &Server) -> io::Result<()> {
    run_in_background(server, "BGSAVE", &[("rdb_bgsave_in_progress", "0"), ("rdb_last_bgsave_status", "ok")])
}

/// Sends `command`, and waits until `INFO persistence` has the fields of `done`.
fn run_in_background(server: &Server, command: &str, done: &[(&str, &str)]) -> io::Result<()> {
    let mut admin = server.admin()?;
    if let Some(error) = admin.call(&[command])?.error() {
        return Err(io::Error::other(format!("{}: {error:?}", server.name)));
    }
    try_until(DISK_TIMEOUT, &format!("{command} has not ended"), || {
        std::thread::park_timeout(POLL_INTERVAL);
        let info = admin.text(&["INFO", "persistence"])?;
        let is_done = done.iter().all(|(name, value)| info_field(&info, name) == Some(*value));
        if is_done { Ok(()) } else { Err(io::Error::other(info)) }
    })
}
