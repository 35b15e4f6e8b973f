//! Injects the faults and planned changes of a schedule, one round at a time, each on a healthy cluster.

use super::Stopwatch;
use super::cluster::{Cluster, Node, Owner, eventually};
use super::faults::{Capabilities, Kind, Round};
use super::flags::Flags;
use super::site::{self, Site};
use super::target::{CLOCK_FILE, DISK_FAULT_FILE, DISK_SIZE};
use super::timing::Timing;
use crate::history::{Fault, NOT_COMPLETED, SECOND, name_of, seconds};
use capstan_proto::env::{Clock, RealClock, cut_power};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::fs;
use std::io::{self, Read};
use std::process::Command;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Undisturbed time before each round, and after the last one.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
const BALLAST_FILE: &str = "ballast";

pub(super) struct Nemesis<'r> {
    pub(super) flags: &'r Flags,
    pub(super) capabilities: Capabilities,
    pub(super) timing: Timing,
    pub(super) site: &'r mut Site,
    pub(super) cluster: &'r Cluster,
    pub(super) stopwatch: Stopwatch,
    /// The faults and changes so far. The last entry may still be in progress, in which case its end is
    /// `UNFINISHED`.
    pub(super) log: &'r mut Vec<Fault>,
}

/// The end time of a fault that is still in progress.
pub(super) const UNFINISHED: u64 = u64::MAX;

pub(super) fn both_ways(these: &[usize], those: &[usize]) -> Vec<(usize, usize)> {
    these.iter().flat_map(|a| those.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

/// Splits the hosts at random, with the victim in the smaller part.
fn halve(site: &mut Site, victim: usize, mut far: Vec<usize>, rng: &mut SmallRng) -> io::Result<String> {
    far.shuffle(rng);
    let mut near = far.split_off(far.len().min(site.hosts.len() / 2 + 1));
    let names: Vec<&str> = near.iter().map(|host| site.hosts[*host].name.as_str()).collect();
    let text = format!("cut off from all servers but {}", names.join(", "));
    near.push(victim);
    site.cut(both_ways(&near, &far)).map(|()| text)
}

fn cut_one_way(site: &mut Site, victim: usize, others: &[usize], rng: &mut SmallRng) -> io::Result<String> {
    let is_mute: bool = rng.random();
    site.cut(others.iter().map(|other| if is_mute { (victim, *other) } else { (*other, victim) }).collect())?;
    Ok(if is_mute { "it cannot send to any server" } else { "it hears from no server" }.to_owned())
}

/// A planned change that can overlap a fault.
async fn change(cluster: &Cluster, kind: Kind, owner: &Owner, dice: usize) -> Result<String, String> {
    if kind == Kind::MoveSlot { cluster.move_slot(owner, dice).await } else { cluster.failover(owner).await }
}

fn announce(fault: &Fault) {
    eprintln!("{:>10} to {:>10}  {}: {}", seconds(fault.start), seconds(fault.end), fault.name, fault.detail);
}

impl Nemesis<'_> {
    /// Returns with a healthy cluster when the run's time is over.
    pub(super) async fn run(&mut self, rounds: impl Iterator<Item = Round>) -> Result<(), String> {
        let end = self.flags.seconds * SECOND;
        for round in rounds {
            sleep(QUIET_PERIOD).await;
            let nodes = self.recover().await?;
            if self.stopwatch.now() >= end {
                return Ok(());
            }
            self.play(round, &nodes)
                .await
                .map_err(|why| format!("{} could not be done: {why}", name_of(&round.kind)))?;
            self.recover().await?;
        }
        sleep(Duration::from_nanos(end.saturating_sub(self.stopwatch.now()))).await;
        Ok(())
    }

    /// Waits for a healthy cluster. Like a service manager, it restarts a server that has exited.
    async fn recover(&mut self) -> Result<Vec<Node>, String> {
        let is_healthy = async || {
            for at in self.site.exited() {
                let (now, host) = (self.stopwatch.now(), &self.site.hosts[at]);
                let detail = format!("{} had exited by itself and was restarted; see its log", host.name);
                self.log.push(Fault {
                    name: "server-exit".to_owned(),
                    start: now,
                    end: now,
                    planned: false,
                    detail,
                });
                self.log.last().into_iter().for_each(announce);
                self.site.start(at).map_err(|why| why.to_string())?;
            }
            let nodes = self.cluster.health().await?;
            if self.timing.has_witnesses {
                self.cluster.check_witnesses(&nodes).await?;
            }
            Ok(nodes)
        };
        eventually(is_healthy).await.map_err(|why| format!("the cluster did not recover: {why}"))
    }

    fn host_of(&self, node: &Node) -> Result<usize, String> {
        self.cluster
            .nodes
            .iter()
            .position(|address| *address == node.address)
            .ok_or(format!("{} is no node of this run", node.address))
    }

    async fn play(&mut self, round: Round, nodes: &[Node]) -> Result<(), String> {
        let (mut rng, cluster, stopwatch) =
            (SmallRng::seed_from_u64(round.seed), self.cluster, self.stopwatch);
        let mut pick = || Cluster::owner(nodes, cluster.tags[rng.random_range(0..cluster.tags.len())].1);
        let (mut owner, mut other) = (pick()?, pick()?);
        if matches!(round.kind, Kind::StaleReplica | Kind::SplitWitnesses) {
            // Only a shard with a second replica has witnesses to split, and goes on acknowledging writes in
            // strict mode.
            for (_, slot) in &cluster.tags {
                let next = Cluster::owner(nodes, *slot)?;
                owner = if next.replicas.len() > owner.replicas.len() { next } else { owner };
            }
        }
        // Every other change concerns the very slot whose primary the fault hits.
        if rng.random() {
            other = Cluster::owner(nodes, owner.slot)?;
        }
        let dice = rng.random_range(0..1000);
        let begin = |kind: Kind| Fault {
            name: name_of(&kind),
            start: stopwatch.now(),
            end: UNFINISHED,
            planned: kind.is_planned(),
            detail: String::new(),
        };
        let at = self.log.len();
        self.log.push(begin(round.kind));
        let beside = async {
            let kind = round.beside?;
            let fault = begin(kind);
            let detail = change(cluster, kind, &other, dice)
                .await
                .unwrap_or_else(|why| format!("{NOT_COMPLETED}: {why}"));
            Some(Fault { end: stopwatch.now(), detail, ..fault })
        };
        let fault = async {
            // The change has just begun when the fault strikes.
            sleep(Duration::from_millis(if round.beside.is_some() { rng.random_range(0..200) } else { 0 }))
                .await;
            let detail = self.inflict(round.kind, &owner, &mut rng).await;
            self.log[at].end = stopwatch.now();
            detail
        };
        let (beside, done) = tokio::join!(beside, fault);
        self.log[at].detail = done.clone().unwrap_or_else(|why| format!("{NOT_COMPLETED}: {why}"));
        self.log.extend(beside);
        self.log[at..].iter().for_each(announce);
        // A cluster may refuse or abandon a change. A fault that could not be injected spoils the run.
        if round.kind.is_planned() { Ok(()) } else { done.map(drop) }
    }

    /// One fault from its beginning to its healing, or one planned change. Returns what was done.
    async fn inflict(&mut self, kind: Kind, owner: &Owner, rng: &mut SmallRng) -> Result<String, String> {
        let (victim, time) = (self.host_of(&owner.primary)?, self.timing.fault_time(self.flags));
        let (others, metas, outage) =
            (self.others(victim), self.metas(), self.timing.outage_time(self.flags));
        let replicas = owner.replicas.iter().map(|node| self.host_of(node)).collect::<Result<Vec<_>, _>>()?;
        let site = &mut *self.site;
        let done = |result: io::Result<()>, text: &str| result.map(|()| text.to_owned());
        let mut cut = |from: &[usize], text: &str| done(site.cut(both_ways(&[victim], from)), text);
        let (lasts, detail) = match kind {
            Kind::MoveSlot | Kind::Failover => {
                return change(self.cluster, kind, owner, rng.random_range(0..1000)).await;
            }
            Kind::MoveKeys => return self.cluster.move_keys(owner, rng.random_range(0..1000)).await,
            Kind::Membership => return self.cluster.replace_replica(owner).await,
            Kind::RollingRestart => return self.rolling_restart().await,
            Kind::KillAll | Kind::PowerLoss => {
                return self.kill_all(kind, rng).await.map_err(|why| why.to_string());
            }
            Kind::KillMeta => return self.kill_meta_leader().await,
            Kind::KillWorker => {
                if self.capabilities.is_capstan {
                    site.signal_worker(victim, Signal::KILL)
                } else {
                    site.kill(&[victim])
                }
                (Duration::from_millis(200), Ok("its worker was killed".to_owned()))
            }
            Kind::KillHost => (time, done(site.power_off(victim), "its host died")),
            Kind::Pause => {
                site.signal(victim, Signal::STOP);
                (time, Ok("paused".to_owned()))
            }
            Kind::Isolate => (time, cut(&others, "cut off from all servers")),
            Kind::CutMeta => (outage, cut(&metas, "cut off from the meta servers")),
            Kind::CutReplicas => (time, cut(&replicas, "cut off from its replicas")),
            Kind::Halves => (time, halve(site, victim, others, rng)),
            Kind::OneWay => (time, cut_one_way(site, victim, &others, rng)),
            Kind::Flap => (Duration::ZERO, self.flap(both_ways(&[victim], &others), rng).await),
            Kind::OrphanLease => (outage, self.orphan_lease(victim, &metas).await),
            Kind::StaleReplica => (time, self.stale_replica(victim, replicas, rng).await),
            Kind::Failback => (time, self.failback(victim, &replicas, rng).await),
            Kind::CutMove => (Duration::ZERO, self.cut_move(victim, &replicas, owner, rng).await),
            Kind::MetaOutage => (Duration::ZERO, self.meta_outage(victim, &replicas, rng).await),
            Kind::SplitWitnesses => (Duration::ZERO, self.split_witnesses(victim, &replicas, rng).await),
            Kind::CutShard => (Duration::ZERO, self.cut_shard(victim, &replicas, rng).await),
            Kind::BorrowedWitness => (Duration::ZERO, self.borrowed_witness(victim, &replicas, rng).await),
            Kind::Delay => (time, site.delay(victim, Duration::from_millis(rng.random_range(20..300)))),
            Kind::Loss => (time, done(site.lose_packets(victim), "one in eight of its packets is dropped")),
            Kind::Clock => (Duration::ZERO, self.step_clock(victim, rng).await),
            Kind::DiskFull | Kind::DiskSlow => (Duration::ZERO, self.impair_disk(kind, victim).await),
        };
        sleep(if detail.is_ok() { lasts } else { Duration::ZERO }).await;
        let detail = self.site.heal().and(detail).map_err(|why| why.to_string())?;
        Ok(format!(
            "{} ({}), primary of slot {}: {detail}",
            self.site.hosts[victim].name, owner.primary.address, owner.slot
        ))
    }

    async fn kill_all(&mut self, kind: Kind, rng: &mut SmallRng) -> io::Result<String> {
        self.site.kill(&Vec::from_iter(0..self.site.hosts.len()));
        let mut text = "every server was killed".to_owned();
        if kind == Kind::PowerLoss {
            self.site.hosts[..self.cluster.nodes.len()]
                .iter()
                .try_for_each(|host| cut_power(&host.data(), rng.random_range(0..3)))?;
            text += ", and the data nodes' files lost what was not synced";
        }
        sleep(QUIET_PERIOD).await;
        self.site.heal().map(|()| text)
    }

    /// The host of the meta leader.
    pub(super) async fn meta_leader(&self) -> Result<usize, String> {
        let admin = self.cluster.admin.as_ref().ok_or("there is no meta group")?;
        let leader = eventually(async || {
            let status: serde_json::Value = admin.json(&["status"]).await?;
            status["meta"]["leader"].as_u64().ok_or("the meta group has no leader".to_owned())
        });
        let name = format!("meta-{}", leader.await?);
        self.site
            .hosts
            .iter()
            .position(|host| host.name == name)
            .ok_or("the meta leader is unknown".to_owned())
    }

    async fn kill_meta_leader(&mut self) -> Result<String, String> {
        let at = self.meta_leader().await?;
        self.site.power_off(at).map_err(|why| why.to_string())?;
        sleep(self.timing.fault_time(self.flags)).await;
        self.site.heal().map_err(|why| why.to_string())?;
        Ok(format!("the host of {}, the leader, died", self.site.hosts[at].name))
    }

    async fn flap(&mut self, pairs: Vec<(usize, usize)>, rng: &mut SmallRng) -> io::Result<String> {
        let (end, mut count) =
            (self.stopwatch.now() + self.timing.fault_time(self.flags).as_nanos() as u64, 0);
        while self.stopwatch.now() < end {
            self.site.cut(pairs.clone())?;
            sleep(Duration::from_millis(rng.random_range(100..self.timing.lease.as_millis() as u64 * 5 / 4)))
                .await;
            self.site.cut(Vec::new())?;
            sleep(Duration::from_millis(rng.random_range(100..600))).await;
            count += 1;
        }
        Ok(format!("cut off from all servers {count} times"))
    }

    /// Steps a node's clock, and asks the node whether it has.
    async fn step_clock(&self, victim: usize, rng: &mut SmallRng) -> io::Result<String> {
        // After a step back, a Redis node sends no pings for as long as the step, so larger steps would stall
        // the run.
        let step: i64 = rng.random_range(8..25) * if rng.random() { 1 } else { -1 };
        let (host, time) = (&self.site.hosts[victim], self.timing.fault_time(self.flags));
        let set = |offset: i64| {
            let draft = host.dir.join("clock.new");
            fs::write(&draft, format!("{offset:+}\n"))
                .and_then(|()| fs::rename(draft, host.dir.join(CLOCK_FILE)))
        };
        set(step)?;
        let has_stepped = eventually(async || {
            let reply = self.cluster.call(&host.address(), &["TIME"]).await?;
            let theirs = reply.items().and_then(|items| items.first()?.integer()).unwrap_or(0);
            ((theirs - step - (RealClock.wall().0 / 1000) as i64).abs() < 4)
                .then_some(())
                .ok_or_else(String::new)
        });
        let (has_stepped, ()) = tokio::join!(timeout(time + 3 * QUIET_PERIOD, has_stepped), sleep(time));
        set(0)?;
        match has_stepped {
            Ok(Ok(())) => Ok(format!("its clock stepped by {step:+} s, and back")),
            Ok(Err(_)) | Err(_) => Err(io::Error::other("the server's TIME did not follow libfaketime")),
        }
    }

    async fn impair_disk(&self, kind: Kind, victim: usize) -> io::Result<String> {
        let state = if kind == Kind::DiskFull { "full" } else { "slow" };
        let dir = self.site.hosts[victim].data();
        let file = dir.join(if self.capabilities.has_disk_faults { DISK_FAULT_FILE } else { BALLAST_FILE });
        let resize = |size: &str| {
            site::run(Command::new("mount").arg("-o").arg(format!("remount,size={size}")).arg(&dir))
        };
        if self.capabilities.has_disk_faults {
            fs::write(&file, state)?;
        } else {
            // The data directory is a tmpfs. It shrinks to little more than its files, and ballast takes the
            // rest.
            let usage = rustix::fs::statvfs(&dir)?;
            resize(&((usage.f_blocks - usage.f_bfree) * usage.f_frsize + (4 << 20)).to_string())?;
            let mut ballast = fs::File::create(&file)?;
            match io::copy(&mut io::repeat(0).take(64 << 20), &mut ballast) {
                Err(why) if why.kind() == io::ErrorKind::StorageFull => {}
                other => return other.and(Err(io::Error::other("the disk did not fill up"))),
            }
        }
        sleep(self.timing.fault_time(self.flags)).await;
        fs::remove_file(file)?;
        if !self.capabilities.has_disk_faults {
            resize(DISK_SIZE)?;
        }
        Ok(format!("its disk is {state}"))
    }

    async fn rolling_restart(&mut self) -> Result<String, String> {
        if let Some(admin) = &self.cluster.admin {
            return admin
                .run(&["rolling-restart", "--yes"])
                .await
                .map(|_| "all servers restarted in turn".to_owned());
        }
        for (at, address) in self.cluster.nodes.iter().enumerate() {
            let nodes = self.recover().await?;
            if let Some(slot) =
                nodes.iter().find(|node| node.address == *address).and_then(|node| node.slots.first())
            {
                self.cluster.failover(&Cluster::owner(&nodes, slot.0)?).await?;
                self.recover().await?;
            }
            // It closes the connection instead of replying.
            let _ = self.cluster.call(address, &["SHUTDOWN"]).await;
            self.site.kill(&[at]);
            self.site.start(at).map_err(|why| why.to_string())?;
        }
        Ok("all servers restarted in turn, each primary after a failover".to_owned())
    }
}
