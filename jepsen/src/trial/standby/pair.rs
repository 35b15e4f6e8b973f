//! Two clusters of different sizes, and the faults that hit them. They share one [`Site`], so that its proxy
//! can cut them apart.

use super::verdict::Side;
use crate::trial::cluster::{Admin, Cluster, eventually};
use crate::trial::flags::Flags;
use crate::trial::site::Site;
use crate::trial::target;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::slot::SLOTS;
use clap::Parser;
use serde::Deserialize;
use std::ops::Range;
use std::path::Path;
use std::{fs, io};

/// The numbers of shards of east and of west.
const SHARDS: [usize; 2] = [3, 2];
/// The number of hash tags. With one in each sixth of the slots, every link carries writes.
pub(super) const TAGS: usize = SHARDS[0] * SHARDS[1];
/// What a server logs when it panics.
const PANIC_LINE: &str = "panic, the process exits";

/// A part of the JSON of `capstan standby` and of `capstan standby promote`.
#[derive(Deserialize)]
pub(super) struct Status {
    pub(super) complete_before_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    KillPrimary(Side),
    KillMetaServers(Side),
    Cut,
    /// Withholds only what this side sends to the other.
    CutFrom(Side),
    /// Kills `capstan standby switchover`.
    KillCommand,
}

pub(super) struct Pair {
    site: Site,
    clusters: Vec<Cluster>,
    /// The hosts of each cluster in `site`, data nodes first.
    hosts: Vec<Range<usize>>,
    flags: Vec<Flags>,
}

/// Returns the options with which `run` would start such a cluster.
fn cluster_flags(shards: usize, program: Option<&Path>) -> Result<Flags, String> {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }
    let line = format!("run --shards {shards} --replicas 1 --setting write-safety=strict --faults none");
    let mut flags = Line::try_parse_from(line.split(' ')).map_err(|why| why.to_string())?.flags;
    flags.program = program.map(Path::to_path_buf);
    Ok(flags)
}

impl Pair {
    /// Starts the servers, with their files in `dir`.
    pub(super) fn start(program: Option<&Path>, dir: &Path) -> io::Result<Self> {
        let flags: Result<Vec<_>, _> = SHARDS.iter().map(|shards| cluster_flags(*shards, program)).collect();
        let flags = flags.map_err(io::Error::other)?;
        let program = target::program(&flags[0]).map_err(io::Error::other)?;
        let means = Vec::from_iter(flags.iter().map(|flags| target::means(flags, &program, dir)));
        let (mut names, mut hosts) = (Vec::new(), Vec::new());
        for (at, side) in Side::BOTH.into_iter().enumerate() {
            let own = target::host_names(&flags[at], means[at]);
            hosts.push(names.len()..names.len() + own.len());
            names.extend(own.iter().map(|name| format!("{}/{name}", side.name())));
        }
        let (mut site, mut clusters) = (Site::new(names, program, dir, None, 0, 0)?, Vec::new());
        for (at, side) in Side::BOTH.into_iter().enumerate() {
            let dir = dir.join(side.name());
            clusters.push(target::start_on(&flags[at], means[at], &[], &mut site, hosts[at].clone(), &dir)?);
        }
        Ok(Self { site, clusters, hosts, flags })
    }

    /// Forms both clusters, and makes west the standby of east.
    pub(super) async fn form(&mut self) -> Result<(), String> {
        for (flags, cluster) in self.flags.iter().zip(&self.clusters) {
            target::form(flags, &mut self.site, cluster).await?;
        }
        self.follow(Side::East).await
    }

    pub(super) fn cluster(&self, side: Side) -> &Cluster {
        &self.clusters[side as usize]
    }

    pub(super) fn admin(&self, side: Side) -> Result<Admin, String> {
        self.cluster(side).admin.clone().ok_or_else(|| format!("{} has no meta group", side.name()))
    }

    /// Makes the other cluster follow `source`.
    pub(super) async fn follow(&self, source: Side) -> Result<(), String> {
        let (admin, address) = (self.admin(source.other())?, self.cluster(source).nodes[0].as_str());
        eventually(async || admin.run(&["standby", "follow", address, "--yes"]).await).await.map(drop)
    }

    /// Waits until `side` has this role in this generation.
    pub(super) async fn wait_for_role(&self, side: Side, role: &str, generation: u64) -> Result<(), String> {
        let admin = self.admin(side)?;
        eventually(async || {
            let status: serde_json::Value = admin.json(&["standby"]).await?;
            match status["role"] == role && status["generation"] == generation {
                true => Ok(()),
                false => Err(format!("{} is not {role} in generation {generation}", side.name())),
            }
        })
        .await
    }

    /// Waits until both clusters are healthy in `generation`, and the standby reports that it has every write
    /// that `source` acknowledged before this call.
    pub(super) async fn settle(&self, source: Side, generation: u64) -> Result<(), String> {
        let (now_ms, standby) = (RealClock.wall().0, source.other());
        for (side, role) in [(source, "active"), (standby, "standby")] {
            self.wait_for_role(side, role, generation).await?;
            let health = eventually(async || self.cluster(side).health().await).await;
            health.map_err(|why| format!("{} is not healthy: {why}", side.name()))?;
        }
        let admin = self.admin(standby)?;
        eventually(async || {
            let status: Status = admin.json(&["standby"]).await?;
            match status.complete_before_ms.is_some_and(|before_ms| before_ms > now_ms) {
                true => Ok(()),
                false => Err(format!("{} does not catch up", standby.name())),
            }
        })
        .await
    }

    /// Returns the hosts that `fault` kills. `dice` chooses among the primaries.
    pub(super) async fn victims(&self, fault: Fault, dice: u16) -> Result<Vec<usize>, String> {
        match fault {
            Fault::KillPrimary(side) => {
                let nodes = eventually(async || self.cluster(side).health().await).await?;
                let address = Cluster::owner(&nodes, dice % SLOTS)?.primary.address;
                Ok(Vec::from_iter(self.site.hosts.iter().position(|host| host.address() == address)))
            }
            Fault::KillMetaServers(side) => {
                Ok(self.hosts[side as usize].clone().skip(self.cluster(side).nodes.len()).collect())
            }
            Fault::Cut | Fault::CutFrom(_) | Fault::KillCommand => Ok(Vec::new()),
        }
    }

    pub(super) fn names(&self, hosts: &[usize]) -> Vec<&str> {
        hosts.iter().map(|at| self.site.hosts[*at].name.as_str()).collect()
    }

    /// Kills `victims`, and makes the cuts of `fault`.
    pub(super) fn inflict(&mut self, fault: Fault, victims: &[usize]) -> Result<(), String> {
        self.site.kill(victims);
        let mut pairs = Vec::new();
        for side in Side::BOTH.into_iter().filter(|side| [Fault::Cut, Fault::CutFrom(*side)].contains(&fault))
        {
            for from in self.hosts[side as usize].clone() {
                pairs.extend(self.hosts[side.other() as usize].clone().map(|to| (from, to)));
            }
        }
        self.site.cut(pairs).map_err(|why| format!("the clusters cannot be cut apart: {why}"))
    }

    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.site.heal().map_err(|why| format!("the fault cannot be healed: {why}"))
    }

    /// Fails if a server has panicked. Its supervisor restarts it, so nothing else would show that.
    pub(super) fn check_logs(&self) -> Result<(), String> {
        for log in self.site.hosts.iter().map(|host| host.dir.join("log")) {
            if String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).contains(PANIC_LINE) {
                return Err(format!("a server has panicked; see {}", log.display()));
            }
        }
        Ok(())
    }

    /// Prints what both clusters know about the pair.
    pub(super) async fn print_state(&self) -> Result<(), String> {
        for side in Side::BOTH {
            let admin = self.admin(side)?;
            println!("===== {}: node-1 and up are at {}", side.name(), self.cluster(side).nodes.join(" "));
            for line in ["standby --json", "shards", "check", "history --limit 60"] {
                let printed = admin.run(&Vec::from_iter(line.split(' '))).await;
                println!("--- capstan {line}\n{}", printed.unwrap_or_else(|why| why));
            }
        }
        Ok(())
    }
}
