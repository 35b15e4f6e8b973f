//! Checks that an undisturbed shard serves throughout an outage of the meta group, and while the group
//! returns.
//!
//! A shard is undisturbed if it is complete when the outage begins, and no fault involves its members or
//! witnesses from shortly before. Its primary must then have a lease in every step, and keep releasing the
//! replies to writes.
//!
//! The primary must also execute commands, unless another shard has failed and
//! `cluster-require-full-coverage` forbids that.

use crate::clients::is_able;
use crate::faults::LINKS_SETTLE_MS;
use crate::healed;
use crate::plan::NODES;
use crate::stage::{Shared, Stage};
use capstan_node::core::NodeCore;
use capstan_proto::ids::AttemptId;
use capstan_proto::slot::Slot;
use capstan_proto::topology::ShardPhase;
use std::sync::Arc;

/// The name under which a shard is counted if it is still undisturbed when the outage ends.
pub(crate) const SERVED_THROUGHOUT: &str = "outage: a shard served throughout";
/// How long the check goes on after the outage. By then, a meta group that wrongly fences a primary has done
/// so.
const RETURN_MS: u64 = 8_000;
/// The replies that wait for a batch must be released within this time.
const RELEASE_MS: u64 = 1_000;

/// A shard that must serve.
struct Watched {
    shard: usize,
    slot: Slot,
    /// The shard's members and witnesses.
    nodes: Vec<usize>,
    primary: Arc<NodeCore>,
    /// The number of the shard's latest planned failover. A request from before the outage may begin another.
    last_attempt: AttemptId,
    /// A batch of the primary's log, and the time by which its replies must have been released.
    awaited: (u64, u64),
}

/// The shards that must serve now, and the faults that excuse the others.
#[derive(Default)]
pub(crate) struct Undisturbed {
    watched: Vec<Watched>,
    /// For each node, the time from which no earlier fault affects it.
    calm_from_ms: [u64; NODES],
    /// The time at which the latest fault of a meta server ends.
    meta_calm_from_ms: u64,
    outage_until_ms: u64,
}

impl Undisturbed {
    /// Starts to watch the undisturbed shards, for an outage that lasts until `until_ms`.
    pub(crate) fn outage_begins(&mut self, stage: &Stage, until_ms: u64) {
        let (shared, now_ms) = (stage.shared.lock(), stage.now.millis());
        self.outage_until_ms = until_ms;
        for shard in 0..stage.setup.layout.shards() {
            let is_new = self.watched.iter().all(|watched| watched.shard != shard);
            let is_calm = |it: &Watched| it.nodes.iter().all(|node| self.calm_from_ms[*node] <= now_ms);
            self.watched.extend(Watched::new(&shared, shard).filter(|it| is_new && is_calm(it)));
        }
    }

    /// Records a fault that involves `nodes` until `until_ms`.
    pub(crate) fn node_fault(&mut self, nodes: &[usize], until_ms: u64) {
        self.watched.retain(|watched| watched.nodes.iter().all(|node| !nodes.contains(node)));
        for node in nodes {
            self.calm_from_ms[*node] = self.calm_from_ms[*node].max(until_ms + LINKS_SETTLE_MS);
        }
    }

    /// Records a fault of a meta server. If it outlasts the outage, it may keep a primary from finding the
    /// leader for the failure timeout, which rightly causes a failover. So the check then ends with the
    /// outage.
    pub(crate) fn meta_fault(&mut self, now_ms: u64, for_ms: u64) {
        self.meta_calm_from_ms = self.meta_calm_from_ms.max(now_ms + for_ms);
    }

    /// Checks the watched shards in this step.
    pub(crate) fn check(&mut self, stage: &Stage) {
        let now_ms = stage.now.millis();
        let grace_ms = if self.meta_calm_from_ms > self.outage_until_ms { 0 } else { RETURN_MS };
        if (self.outage_until_ms..self.outage_until_ms + stage.setup.step_ms).contains(&now_ms) {
            self.watched.iter().for_each(|_| stage.count(SERVED_THROUGHOUT));
        }
        if now_ms >= self.outage_until_ms + grace_ms {
            self.watched.clear();
        }
        self.watched.retain(|watched| {
            stage
                .shared
                .lock()
                .shard_of(watched.shard)
                .is_some_and(|row| row.last_attempt == watched.last_attempt)
        });
        for watched in &mut self.watched {
            let mut others = (0..NODES).filter(|node| !watched.nodes.contains(node));
            let may_be_down = others.any(|node| self.calm_from_ms[node] > 0);
            if let Err(what) = watched.check(now_ms, may_be_down) {
                stage.broken(format!(
                    "outage: the primary of the undisturbed shard {} {what}",
                    watched.shard + 1
                ));
            }
        }
    }
}

impl Watched {
    /// Returns `None` unless `shard` is complete and has witnesses.
    fn new(shared: &Shared, shard: usize) -> Option<Self> {
        let (topology, row) = (shared.checks.newest()?, shared.shard_of(shard)?);
        let primary = Arc::clone(&shared.process_of(row.primary)?.core);
        let is_ready = topology.uses_witnesses()
            && row.phase == ShardPhase::Steady
            && healed::incomplete(shared, row).is_none()
            && primary.engine.topology().shards.get(&row.id) == Some(row);
        let witnesses = row.witness_set.listed().iter().map(|witness| witness.node);
        let nodes = witnesses.chain([row.primary]).filter_map(|node| shared.place_of(node)).collect();
        let slot = Slot::all().find(|slot| topology.owner(*slot) == Some(row.id))?;
        is_ready.then_some(Self {
            shard,
            slot,
            nodes,
            primary,
            last_attempt: row.last_attempt,
            awaited: (0, 0),
        })
    }

    /// `may_be_down` is set if a fault may have made another shard fail. The primary must then keep its
    /// lease, although `cluster-require-full-coverage` may make it refuse clients.
    fn check(&mut self, now_ms: u64, may_be_down: bool) -> Result<(), String> {
        let engine = &self.primary.engine;
        if !engine.serving.covers(engine.env.clock.boot()) {
            return Err("has no lease".to_owned());
        }
        let is_excused = may_be_down && !engine.view().is_up();
        if !is_excused && !is_able(&self.primary, self.slot) {
            return Err("does not serve".to_owned());
        }
        let (log, (batch, due_ms)) = (&engine.log, self.awaited);
        if log.reply_gate() >= batch {
            self.awaited = (log.last().batch.0, now_ms + RELEASE_MS);
        } else if now_ms >= due_ms {
            return Err(format!("withholds the replies of batch {batch}"));
        }
        Ok(())
    }
}
