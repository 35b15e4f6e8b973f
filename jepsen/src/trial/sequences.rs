//! Multi-step faults, each aimed at a rule that no single fault tests. The caller keeps the last step in
//! effect for a while, and then heals it.
//!
//! The cluster must not:
//!
//! * In `orphan-lease`, promote a replica while the old leader's lease lasts.
//! * In `stale-replica`, promote the stale replica in strict mode, or hide the loss in asynchronous mode.
//! * In `failback`, count what the old primary had in an earlier epoch.
//! * In `cut-move`, give the slot to a shard that lacks its keys.

use super::cluster::{Owner, eventually};
use super::nemesis::{Nemesis, both_ways};
use crate::facts;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};

impl Nemesis<'_> {
    pub(super) fn others(&self, host: usize) -> Vec<usize> {
        (0..self.site.hosts.len()).filter(|other| *other != host).collect()
    }

    /// The cuts that part each of these hosts from all others.
    fn isolating(&self, hosts: &[usize]) -> Vec<(usize, usize)> {
        hosts.iter().flat_map(|host| both_ways(&[*host], &self.others(*host))).collect()
    }

    pub(super) fn metas(&self) -> Vec<usize> {
        (self.cluster.nodes.len()..self.site.hosts.len()).collect()
    }

    /// Waits at most `limit` for one of `replicas` to become a primary, and returns whether one has.
    pub(super) async fn is_replaced_within(&self, limit: Duration, replicas: &[usize]) -> bool {
        let cluster = self.cluster;
        let replaced = eventually(async || {
            for replica in replicas {
                if facts::following(&cluster.text(&cluster.nodes[*replica], &["INFO", "replication"]).await?)
                    .is_some()
                {
                    return Ok(());
                }
            }
            Err(String::new())
        });
        matches!(timeout(limit, replaced).await, Ok(Ok(())))
    }

    /// The next meta leader has not granted the lease under which the primary still serves.
    pub(super) async fn orphan_lease(&mut self, primary: usize, metas: &[usize]) -> io::Result<String> {
        let leader = self.meta_leader().await.map_err(io::Error::other)?;
        let voters: Vec<usize> = metas.iter().copied().filter(|meta| *meta != leader).collect();
        // The old leader grants the lease until its very end.
        self.site.cut(both_ways(&[primary], &voters))?;
        self.site.kill(&[leader]);
        Ok(format!(
            "cut off from the meta servers as their leader {} was killed",
            self.site.hosts[leader].name
        ))
    }

    /// When the primary dies, the only replica that answers has missed its last writes.
    pub(super) async fn stale_replica(
        &mut self,
        primary: usize,
        mut current: Vec<usize>,
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        current.shuffle(rng);
        let stale = current.pop().ok_or_else(|| io::Error::other("the shard has no replica"))?;
        self.site.cut(both_ways(&[primary], &[stale]))?;
        sleep(self.timing.past_lease()).await;
        self.site.cut([both_ways(&[primary], &[stale]), self.isolating(&current)].concat())?;
        self.site.power_off(primary)?;
        let also = if current.is_empty() { "" } else { ", and the other replicas were cut off" };
        Ok(format!("cut off from its replica {}; then its host died{also}", self.site.hosts[stale].name))
    }

    /// A migration is under way for long, and its target lacks the keys.
    pub(super) async fn cut_move(
        &mut self,
        primary: usize,
        replicas: &[usize],
        owner: &Owner,
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        let is_foreign = |node: &usize| *node != primary && !replicas.contains(node);
        let foreign: Vec<usize> = (0..self.cluster.nodes.len()).filter(is_foreign).collect();
        self.site.cut(both_ways(&[primary], &foreign))?;
        let healing = async {
            sleep(self.timing.fault_time(self.flags)).await;
            self.site.heal()
        };
        let (moved, healed) = tokio::join!(self.cluster.move_slot(owner, rng.random_range(0..1000)), healing);
        healed.map(|()| format!("cut off from the other shards; {}", moved.unwrap_or_else(|why| why)))
    }

    /// The old primary comes back, and is the only candidate, when its successor has served for a moment.
    pub(super) async fn failback(
        &mut self,
        primary: usize,
        replicas: &[usize],
        rng: &mut SmallRng,
    ) -> io::Result<String> {
        self.site.cut(self.isolating(&[primary]))?;
        if !self.is_replaced_within(2 * self.timing.past_lease(), replicas).await {
            return Ok("cut off from all servers, and not replaced".to_owned());
        }
        sleep(Duration::from_millis(rng.random_range(400..1000))).await;
        self.site.cut(self.isolating(replicas))?;
        Ok("cut off from all servers until it was replaced; then reconnected, as the rest of its shard was cut off".to_owned())
    }
}
