//! Faults in which a primary has no grant, and depends on the promises of its witnesses
//! (docs/internals/leases.md). Each lasts as long as it needs to. The caller then heals it.
//!
//! The run's log says whether the primary served on promises. The cluster must not:
//!
//! * In `meta-outage`, execute commands without a lease, or fail to recover.
//! * In `split-witnesses`, let the primary serve on the promises of only some of its witnesses.
//! * In `cut-shard`, promote the returning replica before its last promise has expired.
//! * In `borrowed-witness`, let the primary serve on the borrowed witness alone once a replica is a witness
//!   again.

use super::cluster::eventually;
use super::nemesis::{Nemesis, both_ways};
use crate::facts;
use capstan_jepsen::resp::info_field;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rustix::process::Signal;
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a partition goes on after a promotion, so that an old primary that still serves leaves a trace.
const OVERLAP_TIME: Duration = Duration::from_secs(2);

/// How the meta group is taken away.
#[derive(Debug, Clone, Copy)]
enum Outage {
    Kill,
    PowerOff,
    Cut,
}

/// A fault that strikes a shard during an outage of the meta group.
#[derive(Debug, Clone, Copy)]
enum SecondFault {
    KillWorker,
    KillHost,
    Isolate,
    PauseReplica,
    KillReplicaHost,
    KillShardHosts,
}

const SECOND_FAULTS: [SecondFault; 6] = [
    SecondFault::KillWorker,
    SecondFault::KillHost,
    SecondFault::Isolate,
    SecondFault::PauseReplica,
    SecondFault::KillReplicaHost,
    SecondFault::KillShardHosts,
];

fn pick(replicas: &[usize], rng: &mut SmallRng) -> io::Result<usize> {
    replicas.choose(rng).copied().ok_or_else(|| io::Error::other("the shard has no replica"))
}

impl Nemesis<'_> {
    /// Returns the cuts that part `hosts`, as one group, from all other hosts.
    fn enclosing(&self, hosts: &[usize]) -> Vec<(usize, usize)> {
        both_ways(hosts, &Vec::from_iter((0..self.site.hosts.len()).filter(|host| !hosts.contains(host))))
    }

    /// Asks `primary` what it serves under. The answer shows whether a fault has had the intended effect.
    async fn describe_lease(&self, primary: usize) -> &'static str {
        let info = self.cluster.text(&self.cluster.nodes[primary], &["INFO", "cluster"]).await;
        match info.as_deref().map(|info| info_field(info, "capstan_lease_source")) {
            Ok(Some("promises")) => "it served on promises",
            Ok(Some("grant")) => "it still had a grant",
            Ok(Some(_)) => "it had no lease",
            Ok(None) | Err(_) => "it did not report its lease",
        }
    }

    /// Waits for one of `replicas` to be promoted, and describes the result.
    async fn await_successor(&self, replicas: &[usize]) -> &'static str {
        if !self.is_replaced_within(self.timing.outage_time(self.flags), replicas).await {
            return "it was not replaced";
        }
        sleep(OVERLAP_TIME).await;
        "it was replaced"
    }

    /// All meta servers are away for longer than the failure timeout. In half of the rounds, a second fault
    /// strikes the primary's shard meanwhile.
    pub(super) async fn meta_outage(
        &mut self,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        let (metas, time) = (self.metas(), self.timing.outage_time(self.flags));
        let outage = match [Outage::Kill, Outage::PowerOff, Outage::Cut][rng.random_range(0..3)] {
            Outage::Kill => {
                self.site.kill(&metas);
                "every meta server was killed"
            }
            Outage::PowerOff => {
                metas.iter().try_for_each(|meta| self.site.power_off(*meta))?;
                "the host of every meta server died"
            }
            Outage::Cut => {
                self.site.cut(self.enclosing(&metas))?;
                "the meta servers were cut off from all data nodes"
            }
        };
        let second = SECOND_FAULTS.choose(rng).copied().filter(|_| rng.random());
        let first_part = if second.is_some() { time.mul_f64(rng.random_range(0.2..0.6)) } else { time };
        sleep(first_part).await;
        let text = format!("{outage}, and {}", self.describe_lease(primary).await);
        let Some(second) = second else { return Ok(text) };
        let second = self.strike(second, primary, replicas, rng);
        let (second, ()) = tokio::join!(second, sleep(time.saturating_sub(first_part)));
        Ok(format!("{text}; then {}", second?))
    }

    async fn strike(
        &mut self,
        fault: SecondFault,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        let replica = pick(replicas, rng)?;
        let name = self.site.hosts[replica].name.clone();
        Ok(match fault {
            SecondFault::KillWorker => {
                self.site.signal_worker(primary, Signal::KILL);
                "its worker was killed".to_owned()
            }
            SecondFault::KillHost => {
                self.site.power_off(primary)?;
                "its host died".to_owned()
            }
            SecondFault::Isolate => {
                self.site.cut_also(self.enclosing(&[primary]))?;
                "it was cut off from all servers".to_owned()
            }
            // The pause ends the replica's promise, but is shorter than the clients' wait for a lease.
            SecondFault::PauseReplica => {
                self.site.signal(replica, Signal::STOP);
                sleep(self.timing.failure_timeout.mul_f64(0.6)).await;
                self.site.signal(replica, Signal::CONT);
                format!("its replica {name} was paused and resumed")
            }
            SecondFault::KillReplicaHost => {
                self.site.power_off(replica)?;
                format!("the host of its replica {name} died")
            }
            SecondFault::KillShardHosts => {
                [&[primary], replicas].concat().into_iter().try_for_each(|host| self.site.power_off(host))?;
                "all hosts of its shard died".to_owned()
            }
        })
    }

    /// The primary keeps all witnesses but one. That one is on the side of the meta group, and is promoted.
    pub(super) async fn split_witnesses(
        &mut self,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        let far = pick(replicas, rng)?;
        let near = Vec::from_iter(replicas.iter().copied().filter(|host| *host != far).chain([primary]));
        self.site.cut(self.enclosing(&near))?;
        sleep(self.timing.fault_time(self.flags)).await;
        let (count, name) = (near.len() - 1, &self.site.hosts[far].name);
        Ok(format!("cut off, with {count} of its replicas, from its replica {name} and all other servers"))
    }

    /// The primary and all its witnesses are cut off together, so nobody can confirm a fence. Then one
    /// witness returns first. In half of the rounds it still reaches the primary, and goes on promising until
    /// it sees the fence.
    pub(super) async fn cut_shard(
        &mut self,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        let (shard, first) = ([&[primary], replicas].concat(), pick(replicas, rng)?);
        let mut cuts = self.enclosing(&shard);
        self.site.cut(cuts.clone())?;
        sleep(self.timing.past_failure_timeout()).await;
        let lease = self.describe_lease(primary).await;
        let side = if rng.random() {
            cuts.retain(|(from, to)| *from != first && *to != first);
            "reached both sides"
        } else {
            cuts = self.enclosing(&Vec::from_iter(shard.into_iter().filter(|host| *host != first)));
            "changed sides"
        };
        self.site.cut(cuts)?;
        let (result, name) = (self.await_successor(&[first]).await, &self.site.hosts[first].name);
        Ok(format!("cut off with its whole shard, and {lease}; then {name} {side}, and {result}"))
    }

    /// The primary loses its replicas, and borrows a witness from another shard. Then it loses the meta group
    /// too, so that the borrowed witness keeps it serving.
    ///
    /// A replica that has missed writes is not promoted. So in half of the rounds the replicas return for a
    /// moment in between, and the second cut strikes while the primary makes them its witnesses again.
    pub(super) async fn borrowed_witness(
        &mut self,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        self.site.cut(both_ways(&[primary], replicas))?;
        sleep(self.timing.past_failure_timeout()).await;
        let mut first = "cut off from its replicas";
        if rng.random() {
            first = "cut off from its replicas, which returned for a moment";
            self.site.cut(Vec::new())?;
            let has_replica = eventually(async || {
                let info = self.cluster.text(&self.cluster.nodes[primary], &["INFO", "replication"]).await?;
                facts::following(&info).filter(|count| *count > 0).ok_or_else(String::new)
            });
            // The fault goes on even if no replica has returned in time.
            let _ = timeout(self.timing.past_lease(), has_replica).await;
            sleep(Duration::from_millis(rng.random_range(0..600))).await;
        }
        self.site.cut(both_ways(&[primary], &[replicas, &self.metas()].concat()))?;
        let lease = async {
            sleep(self.timing.past_lease()).await;
            self.describe_lease(primary).await
        };
        let (lease, result) = tokio::join!(lease, self.await_successor(replicas));
        Ok(format!("{first}; then from them and the meta servers: {lease}, and {result}"))
    }
}
