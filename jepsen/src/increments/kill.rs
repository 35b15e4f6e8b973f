//! The fault of the `kills` subcommand: sends SIGKILL to one primary after another. Each kill waits until the
//! shard has an online replica again.

use super::load::{self, Shared};
use crate::facts;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A shard counts as serving if it has acknowledged a command within this time.
const SERVING_WINDOW: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(crate) struct Kills {
    #[command(flatten)]
    pub(super) load: load::Flags,
    /// File with PORT PID on each line, kept current by `capstan dev` or `redis-cluster`
    #[arg(long)]
    pids: PathBuf,
    /// The shards whose primaries are killed in turn, counted from 0 in the order of their slots; all of them
    /// by default
    #[arg(long, value_delimiter = ',')]
    shards: Vec<usize>,
    /// Number of kills
    #[arg(long, default_value_t = 30)]
    kills: usize,
    /// Minimum time between two kills
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    every: u64,
    /// Fail if a shard has no serving primary with a replica in sync for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 90)]
    ready_within: u64,
    /// Kill primaries that have no replica; the times are then those of a restart
    #[arg(long)]
    without_replicas: bool,
    /// Time after a kill in which an outage is attributed to it
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    pub(super) window: u64,
    /// Directory for reports, plots and raw data
    #[arg(long)]
    pub(super) out: PathBuf,
}

/// The record of one kill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Kill {
    pub(crate) at: BootInstant,
    pub(crate) shard: usize,
    pub(crate) node: String,
    pub(crate) pid: u32,
}

impl Kills {
    /// Returns the shards whose primaries are killed in turn, in a cluster of `count` shards.
    pub(super) fn victims(&self, count: usize) -> Result<Vec<usize>, String> {
        if let Some(shard) = self.shards.iter().find(|shard| **shard >= count) {
            return Err(format!(
                "shard {shard} does not exist: the cluster has {count} shards, numbered from 0"
            ));
        }
        Ok(if self.shards.is_empty() { (0..count).collect() } else { self.shards.clone() })
    }

    /// Kills the primaries of `shards` in turn, and appends each kill to `done`.
    pub(super) async fn run(
        &self,
        shared: &Shared,
        shards: &[usize],
        done: &mut Vec<Kill>,
    ) -> Result<(), String> {
        for &shard in shards.iter().cycle().take(self.kills) {
            let kill = self.kill(shard, self.await_healthy(shared, shard).await?)?;
            println!("SIGKILL to {} (process {}), primary of shard {shard}", kill.node, kill.pid);
            done.push(kill);
            tokio::time::sleep(Duration::from_secs(self.every)).await;
        }
        for &shard in shards.iter().filter(|_| self.kills > 0) {
            self.await_healthy(shared, shard).await?;
        }
        Ok(())
    }

    /// Waits until a shard is served and has a replica in sync, and returns its primary.
    async fn await_healthy(&self, shared: &Shared, shard: usize) -> Result<String, String> {
        let (begun, limit) = (RealClock.boot(), Duration::from_secs(self.ready_within));
        loop {
            let why = match self.look(shared, shard).await {
                Ok(primary) => return Ok(primary),
                Err(why) => why,
            };
            if RealClock.boot().since(begun) > limit {
                return Err(format!("shard {shard} has not recovered after {limit:?}: {why}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn look(&self, shared: &Shared, shard: usize) -> Result<String, String> {
        let last = shared.ledger().timelines[shard].last().map(|(at, node)| (at, node.to_owned()));
        let (at, primary) = last.ok_or("nothing was acknowledged")?;
        let silent = RealClock.boot().since(at);
        if silent > SERVING_WINDOW {
            return Err(format!("nothing was acknowledged for {silent:?}"));
        }
        // Even without replicas the node must answer: its last acknowledgement may be older than the last kill.
        let info = facts::call(&primary, &self.load.options(), &["INFO", "replication"]).await;
        let info = info.map_err(|error| error.to_string())?.text().unwrap_or_default();
        match facts::following(&info) {
            Some(0) if !self.without_replicas => Err(format!("{primary} has no replica in sync")),
            Some(_) => Ok(primary),
            None => Err(format!("{primary} reports that it is not a primary")),
        }
    }

    fn kill(&self, shard: usize, node: String) -> Result<Kill, String> {
        let pid = pid_at(&self.pids, &node)?;
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let process = process.ok_or_else(|| format!("{pid} is not a process id"))?;
        let at = RealClock.boot();
        kill_process(process, Signal::KILL).map_err(|why| format!("{node}, process {pid}: {why}"))?;
        Ok(Kill { at, shard, node, pid })
    }
}

/// The process that serves an address, by the list of processes.
fn pid_at(pids: &Path, node: &str) -> Result<u32, String> {
    let text = std::fs::read_to_string(pids).map_err(|why| format!("{}: {why}", pids.display()))?;
    let port = node.rsplit(':').next().unwrap_or_default();
    let row = text.lines().find_map(|line| line.split_once(' ').filter(|(at, _)| *at == port));
    let pid = row.and_then(|(_, pid)| pid.trim().parse().ok());
    pid.ok_or_else(|| format!("{} lists no process for port {port}", pids.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_of_a_port_is_found_and_a_missing_one_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let pids = dir.path().join("pids");
        std::fs::write(&pids, "7000 11\n17000 12\n").expect("room");
        assert_eq!(pid_at(&pids, "127.0.0.1:7000"), Ok(11));
        assert_eq!(pid_at(&pids, "127.0.0.1:17000"), Ok(12));
        assert!(pid_at(&pids, "127.0.0.1:700").expect_err("no such port").contains("700"));
    }
}
