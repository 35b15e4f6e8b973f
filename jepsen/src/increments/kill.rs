//! The fault of the `kills` subcommand: sends SIGKILL to one primary after another. Each kill waits until the
//! shard has an online replica again.

use super::load::Shared;
use crate::facts;
use capstan_jepsen::connection::Options;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A shard counts as serving if it has acknowledged a command within this time.
const SERVING_WINDOW: Duration = Duration::from_millis(200);

/// Whether a primary is killed only while it has a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replicas {
    /// The primary must have an online replica.
    Needed,
    /// No replica is required, so the data is lost with the primary.
    None,
}

/// Which primaries to kill, and when.
pub(crate) struct Plan {
    pub(crate) nodes: Vec<String>,
    pub(crate) options: Options,
    /// A file with one `PORT PID` line per process, rewritten whenever a process starts.
    pub(crate) pids: PathBuf,
    /// The shards whose primaries are killed in turn.
    pub(crate) shards: Vec<usize>,
    pub(crate) kills: usize,
    /// Minimum time between two kills.
    pub(crate) every: Duration,
    /// The run fails if a shard has not recovered within this time.
    pub(crate) ready_within: Duration,
    pub(crate) replicas: Replicas,
}

/// The record of one kill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Kill {
    pub(crate) at: BootInstant,
    pub(crate) shard: usize,
    pub(crate) node: String,
    pub(crate) pid: u32,
}

impl Plan {
    /// Kills, one after the other; `told` hears of each at once.
    pub(crate) async fn run(&self, shared: &Shared, mut told: impl FnMut(Kill)) -> Result<(), String> {
        for &shard in self.shards.iter().cycle().take(self.kills) {
            told(self.kill(shard, self.await_healthy(shared, shard).await?)?);
            tokio::time::sleep(self.every).await;
        }
        for &shard in self.shards.iter().filter(|_| self.kills > 0) {
            self.await_healthy(shared, shard).await?;
        }
        Ok(())
    }

    /// Waits until a shard is served and has a replica in sync, and returns its primary.
    async fn await_healthy(&self, shared: &Shared, shard: usize) -> Result<String, String> {
        let begun = RealClock.boot();
        loop {
            let why = match self.look(shared, shard).await {
                Ok(primary) => return Ok(primary),
                Err(why) => why,
            };
            if RealClock.boot().since(begun) > self.ready_within {
                return Err(format!("shard {shard} has not recovered after {:?}: {why}", self.ready_within));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn look(&self, shared: &Shared, shard: usize) -> Result<String, String> {
        let ranges = facts::slots(&self.nodes, &self.options).await.map_err(|error| error.to_string())?;
        let (first, _) = shared.shards[shard].runs[0];
        let range = ranges.into_iter().find(|range| (range.from..=range.to).contains(&first));
        let primary = range.ok_or("no node serves its first slot")?.primary;
        let silent = RealClock.boot().since(shared.timeline(shard).last());
        if silent > SERVING_WINDOW {
            return Err(format!("nothing was acknowledged for {silent:?}"));
        }
        if self.replicas == Replicas::Needed {
            let info = facts::text(&primary, &self.options, &["INFO", "replication"]).await;
            let info = info.map_err(|error| error.to_string())?;
            match facts::following(&info) {
                Some(1..) => {}
                Some(0) => return Err(format!("{primary} has no replica in sync")),
                None => return Err(format!("{primary} reports that it is not a primary")),
            }
        }
        Ok(primary)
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
