//! Supervises the links of a standby's primary, and tells the meta group how far they have come.
//!
//! One [`Follower`] lasts until the node's role, its slots or the pairing change, or until it has all writes of
//! a switchover. It is then stopped, so that the reported end of the log stays the end of the data.
//!
//! All of this locks lanes, so it runs on the worker threads.

use super::Part;
use super::link::{self, Target};
use super::status::OPENED_LINKS_MAX;
use crate::control::Control;
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::incarnation::IncarnationContext;
use capstan_node_engine::standby::{Coverage, FollowError, Follower};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::{ShardEpoch, ShardId};
use capstan_proto::pairing::{PairGeneration, PairRole, Pairing, read_slots};
use capstan_proto::rpc::v1::{self, pairing_change::Change};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The longest interval between two readings of the coverage.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between the reports of copied slots, while other slots are still being copied.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which every node of a standby reads its lag.
const LAG_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before a failed follower is replaced, or a failed report of a switchover is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A task that ends when this is dropped.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Follows the source whenever this node is a standby's primary. Returns only after a panic.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let engine = Arc::clone(&incarnation.core.engine);
    let mut task = Task(engine.spawn(async move {
        tokio::join!(refresh_lag(&incarnation), supervise(&incarnation));
    }));
    if (&mut task.0).await.is_err_and(|error| error.is_cancelled()) {
        // The worker threads are stopping.
        std::future::pending::<()>().await;
    }
}

/// Returns the pairing, if this node's cluster is a standby.
fn standby_pairing(core: &Control) -> Option<Arc<Pairing>> {
    let view = core.engine.view();
    view.topology().pairing.clone().filter(|pairing| pairing.role == PairRole::Standby)
}

/// Returns the shard and the epoch in which this node is a primary.
fn led_shard(core: &Control) -> Option<(ShardId, ShardEpoch)> {
    let view = core.engine.view();
    view.shard().filter(|shard| view.leads(shard)).map(|shard| (shard.id, shard.epoch))
}

/// Waits until `is_met`, which depends on the cluster state.
async fn until(incarnation: &IncarnationContext, is_met: impl Fn() -> bool) {
    let mut in_force = incarnation.in_force.subscribe();
    while !is_met() {
        // This cannot fail: `incarnation` owns the sender.
        let _ = in_force.changed().await;
    }
}

async fn refresh_lag(incarnation: &IncarnationContext) {
    let core = &incarnation.core;
    loop {
        until(incarnation, || standby_pairing(core).is_some()).await;
        tokio::time::sleep(LAG_INTERVAL).await;
        // If the cluster has stopped being a standby during the sleep, this call resets the lag.
        core.services.standby.refresh_lag().await;
    }
}

async fn supervise(incarnation: &IncarnationContext) {
    loop {
        until(incarnation, || {
            standby_pairing(&incarnation.core).is_some() && led_shard(&incarnation.core).is_some()
        })
        .await;
        let has_succeeded = match Supervisor::new(incarnation) {
            Some(supervisor) => supervisor.run().await,
            None => false,
        };
        if !has_succeeded {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the attempt of the switchover that is running, if there is one.
fn running_attempt(pairing: &Pairing) -> Option<u64> {
    pairing.switchover.as_ref().map(|_| pairing.attempt)
}

/// Returns whether `shard` has reported its end in the running switchover.
fn has_reported(pairing: &Pairing, shard: ShardId) -> bool {
    pairing.switchover.iter().flat_map(|ends| &ends.standby_ends).any(|end| end.shard == shard)
}

/// Returns the shards of `peer` that need a link: those that own any of `slots`, and the `origin_shards`. A
/// shard that no longer owns the slots keeps its link, which has to report that.
fn wanted_links(
    peer: &v1::ClusterSummary,
    slots: &SlotSet,
    origin_shards: &[ShardId],
) -> BTreeMap<ShardId, Target> {
    let wanted = |shard: &v1::ShardSummary| {
        let (id, ranges) = (ShardId::from_slice(&shard.id).ok()?, read_slots(&shard.slots).ok()?);
        let target = Target { shard_number: shard.number, address: shard.addresses.first()?.clone() };
        let is_owner = !SlotSet::of(&ranges).intersection(slots).is_empty();
        (is_owner || origin_shards.contains(&id)).then_some((id, target))
    };
    peer.shards.iter().filter_map(wanted).take(OPENED_LINKS_MAX).collect()
}

/// The running links, by the source's shard.
type Links = BTreeMap<ShardId, (watch::Sender<Target>, Task)>;

/// Drives one follower, and stops it when dropped.
struct Supervisor<'a> {
    incarnation: &'a IncarnationContext,
    core: &'a Arc<Control>,
    follower: Arc<Follower>,
    generation: PairGeneration,
    shard: ShardId,
    epoch: ShardEpoch,
}

impl Drop for Supervisor<'_> {
    fn drop(&mut self) {
        self.follower.stop();
        self.core.standby.set_trouble(Part::Following, None);
    }
}

impl<'a> Supervisor<'a> {
    /// Returns `None` if the cluster state is changing, and no follower fits it.
    fn new(incarnation: &'a IncarnationContext) -> Option<Self> {
        let core = &incarnation.core;
        let follower = Follower::new(&core.services.standby)?;
        let (generation, (shard, epoch)) = (standby_pairing(core)?.generation, led_shard(core)?);
        if !follower.is_current() {
            return None;
        }
        // Reset the time, which may refer to an earlier pair or generation.
        core.standby.mirrored_as_of_ms.store(0, Relaxed);
        Some(Self { incarnation, core, follower, generation, shard, epoch })
    }

    /// Runs until another follower is needed. Returns `false` if this one has failed.
    async fn run(self) -> bool {
        let followed = tokio::select! {
            biased;
            () = until(self.incarnation, || !self.follower.is_current()) => return true,
            followed = self.follow() => followed,
        };
        let Ok(attempt) = followed else { return false };
        self.follower.stop();
        let has_ended = || {
            let pairing = standby_pairing(self.core).filter(|pairing| pairing.generation == self.generation);
            pairing.and_then(|pairing| running_attempt(&pairing)) != Some(attempt)
                || led_shard(self.core) != Some((self.shard, self.epoch))
        };
        tokio::select! {
            biased;
            () = until(self.incarnation, has_ended) => true,
            () = self.report_caught_up(attempt) => false,
        }
    }

    /// Follows the source until all slots have their last write of a switchover, and returns its attempt.
    async fn follow(&self) -> Result<u64, FollowError> {
        // The view changes before the node has taken its role, and before the lanes refuse clients' writes.
        let is_in_force = || *self.incarnation.in_force.borrow() >= self.core.engine.topology().version;
        until(self.incarnation, is_in_force).await;
        // If an earlier primary of this shard has reported its end, the data must not change until the attempt
        // ends.
        let may_link = || standby_pairing(self.core).is_none_or(|it| !has_reported(&it, self.shard));
        until(self.incarnation, may_link).await;
        self.follower.prepare().await?;
        let (coverages, newest) = watch::channel(Arc::new(Coverage::default()));
        let Err(error) = tokio::select! {
            biased;
            attempt = self.keep_links(&coverages) => return Ok(attempt),
            failed = self.report_copies(newest.clone()) => failed,
            failed = self.delete_unused(newest) => failed,
        };
        Err(error)
    }

    /// Runs the links that are needed, and publishes each reading of the coverage. Returns the attempt of a
    /// switchover once all slots have their last write in it.
    async fn keep_links(&self, coverages: &watch::Sender<Arc<Coverage>>) -> u64 {
        let (mut in_force, mut peers) =
            (self.incarnation.in_force.subscribe(), self.core.standby.peer.subscribe());
        let mut links = Links::new();
        loop {
            let coverage = self.follower.coverage().await;
            if let Some(attempt) = standby_pairing(self.core).and_then(|pairing| running_attempt(&pairing))
                && !self.follower.slots().is_empty()
                && coverage.source_ends(attempt).is_some()
            {
                return attempt;
            }
            self.adjust_links(&mut links, &coverage);
            coverages.send_replace(Arc::new(coverage));
            tokio::select! {
                biased;
                () = self.follower.coverage_changed.notified() => {}
                _ = in_force.changed() => {}
                _ = peers.changed() => {}
                () = tokio::time::sleep(REVIEW_INTERVAL) => {}
            }
        }
    }

    fn adjust_links(&self, links: &mut Links, coverage: &Coverage) {
        let is_of_pair = |peer: &Arc<v1::ClusterSummary>| {
            peer.pairing.as_ref().is_some_and(|pairing| pairing.id == self.generation.pair)
        };
        let Some(peer) = self.core.standby.peer().filter(is_of_pair) else { return };
        self.follower.note_source(Arc::clone(&peer));
        let origin_shards = coverage.origin_shards();
        let wanted = wanted_links(&peer, self.follower.slots(), &origin_shards);
        // The last commits of a shard that the source has removed may still be on their way.
        let is_needed = |source: &ShardId| wanted.contains_key(source) || origin_shards.contains(source);
        links.retain(|source, (_, task)| is_needed(source) && !task.0.is_finished());
        for (source, target) in wanted {
            let (targets, _) = links.entry(source).or_insert_with(|| {
                let (targets, newest) = watch::channel(target.clone());
                let link = link::keep_up(Arc::clone(self.core), Arc::clone(&self.follower), source, newest);
                (targets, Task(self.core.engine.spawn(link)))
            });
            if *targets.borrow() != target {
                targets.send_replace(target);
            }
        }
    }

    async fn delete_unused(&self, mut coverages: watch::Receiver<Arc<Coverage>>) -> Result<!, FollowError> {
        loop {
            let coverage = next(&mut coverages).await?;
            self.follower.delete_unused(&coverage).await?;
        }
    }

    /// Reports the followed slots that the pairing still lists as uncopied. A failed report is repeated with the
    /// next coverage.
    async fn report_copies(&self, mut coverages: watch::Receiver<Arc<Coverage>>) -> Result<!, FollowError> {
        let (engine, mut last_report) = (&self.core.engine, None);
        loop {
            let followed = next(&mut coverages).await?.followed();
            let pairing = standby_pairing(self.core).ok_or(FollowError::Stopped)?;
            let copied = followed.intersection(&SlotSet::of(&pairing.uncopied));
            let is_due = last_report.is_none_or(|at| engine.now().since(at) >= REPORT_INTERVAL);
            if copied.is_empty() {
                self.core.standby.set_trouble(Part::Following, None);
            } else if is_due || followed == *self.follower.slots() {
                last_report = Some(engine.now());
                let end = self.follower.until_stored(&copied).await?;
                if !self.follower.is_current() {
                    // An accepted rollback lists all slots as uncopied again, and this follower's copy does not count.
                    continue;
                }
                self.propose("its copy", Change::Copied(v1::CopiedSlots { end: Some((&end).into()) })).await;
            }
        }
    }

    /// Reports the ends of a switchover, once the follower is stopped. Returns only if they cannot be reported.
    async fn report_caught_up(&self, attempt: u64) {
        let Some(source_ends) = self.follower.coverage().await.source_ends(attempt) else { return };
        let Ok(end) = self.follower.until_stored(self.follower.slots()).await else { return };
        let source_ends = source_ends.iter().map(v1::LogEnd::from).collect();
        let caught_up = v1::CaughtUp { attempt, end: Some((&end).into()), source_ends };
        while !self.propose("that it has caught up", Change::CaughtUp(caught_up.clone())).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        std::future::pending().await
    }

    /// Proposes `change`, which reports `what`. Returns whether it is committed, and otherwise records why not.
    async fn propose(&self, what: &str, change: Change) -> bool {
        let PairGeneration { pair, number: generation } = self.generation;
        let verb = v1::verb::Verb::Pairing(v1::PairingChange { pair, generation, change: Some(change) });
        let outcome = match self.core.admin.get() {
            Some(proposer) => proposer.change(MetaRequest::Direct(verb)).await.map(drop),
            None => Err(AdminError::Unreachable("this node has not registered".to_owned())),
        };
        let trouble = outcome.as_ref().err().map(|error| format!("this node cannot report {what}: {error}"));
        let state = &self.core.standby;
        if let Some(trouble) = &trouble
            && !state.troubles.lock().contains_key(&Part::Following)
        {
            tracing::warn!("{trouble}");
        }
        state.set_trouble(Part::Following, trouble);
        outcome.is_ok()
    }
}

/// Waits for a coverage that `coverages` has not returned yet.
async fn next(coverages: &mut watch::Receiver<Arc<Coverage>>) -> Result<Arc<Coverage>, FollowError> {
    coverages.changed().await.map_err(|_| FollowError::Stopped)?;
    Ok(Arc::clone(&coverages.borrow_and_update()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::call_token::CallTokens;
    use capstan_proto::epoch_ends::EpochEnds;
    use capstan_proto::ids::{GroupId, Position};
    use capstan_proto::pairing::{Handover, LogEnd, SeenSource};

    fn run_of(first: u32, last: u32) -> Vec<v1::SlotRun> {
        vec![v1::SlotRun { first, last, owner: None }]
    }

    fn shard(number: u8, slots: Vec<v1::SlotRun>) -> v1::ShardSummary {
        let addresses = vec![format!("primary:{number}"), format!("replica:{number}")];
        v1::ShardSummary { id: vec![number; 20].into(), number: number.into(), slots, addresses, epoch: 1 }
    }

    #[test]
    fn links_go_to_the_primaries_that_own_our_slots_or_are_still_followed() {
        let shards = vec![
            shard(1, run_of(0, 100)),
            shard(2, run_of(101, 200)),
            shard(3, run_of(201, 16_383)),
            shard(4, Vec::new()),
            shard(5, run_of(150, 99_999)),
            v1::ShardSummary { addresses: Vec::new(), ..shard(6, run_of(150, 150)) },
        ];
        let peer = v1::ClusterSummary { shards, ..Default::default() };
        let ours = SlotSet::of(&read_slots(&run_of(100, 200)).expect("valid"));
        let wanted = wanted_links(&peer, &ours, &[ShardId([4; 20]), ShardId([9; 20])]);
        let addresses = Vec::from_iter(wanted.values().map(|target| target.address.as_str()));
        assert_eq!(addresses, ["primary:1", "primary:2", "primary:4"]);
    }

    #[test]
    fn only_a_shard_that_is_listed_in_a_running_switchover_has_reported() {
        let (listed, other) = (ShardId([1; 20]), ShardId([2; 20]));
        let end = |shard| LogEnd { shard, position: Position::default(), slots: Vec::new() };
        let ends = Handover { source_ends: vec![end(other)], standby_ends: vec![end(listed)] };
        let mut pairing = Pairing {
            generation: PairGeneration { pair: 1, number: 1 },
            role: PairRole::Standby,
            peer_group: GroupId(Default::default()),
            peer_addresses: Vec::new(),
            attempt: 3,
            losses: 0,
            accepted_losses: 0,
            uncopied: Vec::new(),
            switchover: Some(ends),
            handover: None,
            source: SeenSource::default(),
            tokens: CallTokens::default(),
            epoch_ends: EpochEnds::default(),
        };
        assert_eq!(running_attempt(&pairing), Some(3));
        assert!(has_reported(&pairing, listed) && !has_reported(&pairing, other));
        pairing.handover = pairing.switchover.take();
        assert!(running_attempt(&pairing).is_none() && !has_reported(&pairing, listed));
    }
}
