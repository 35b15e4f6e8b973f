//! Observes a running node process from outside.

use crate::contents;
use crate::ledger::{Ledger, Opening, ProcessId};
use crate::logs::Logs;
use crate::plain;
use crate::plan::Setup;
use capstan_node::core::NodeCore;
use capstan_node::view::View;
use capstan_node::view::lease::LeaseSource;
use capstan_proto::ids::{Position, ShardEpoch, ShardId};
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Returns the time after which a write in the socket of a caught-up replica has arrived, if the link is
/// undisturbed. That is 20 ms with steps of 1 ms.
fn delivery_ms_max(setup: Setup) -> u64 {
    4 * (setup.latency_ms() + setup.step_ms)
}

/// A running node process.
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) node: usize,
    pub(crate) core: Arc<NodeCore>,
    /// The process's last cluster state that was checked.
    seen: Option<Arc<Topology>>,
    /// The process's last view that was checked.
    view: Option<Arc<View>>,
    log_seen: Position,
    /// Whether the process has had a complete copy.
    had_full_copy: bool,
    /// For each replica, recent samples of the time in milliseconds and the last batch written to its socket.
    sent: BTreeMap<ProcessId, VecDeque<(u64, u64)>>,
}

impl Process {
    pub(crate) fn new(name: &str, node: usize, core: &Arc<NodeCore>) -> Self {
        Self {
            name: name.to_owned(),
            node,
            core: Arc::clone(core),
            seen: None,
            view: None,
            log_seen: Position::default(),
            had_full_copy: false,
            sent: BTreeMap::new(),
        }
    }

    /// Who it is, once it is registered.
    pub(crate) fn incarnation(&self) -> Option<ProcessId> {
        let view = self.core.engine.view();
        Some((view.me(), view.incarnation()?))
    }

    /// The shard that it leads, and its epoch.
    pub(crate) fn leads(&self) -> Option<(ShardId, ShardEpoch)> {
        let view = self.core.engine.view();
        view.topology().shards.values().find(|shard| view.leads(shard)).map(|shard| (shard.id, shard.epoch))
    }

    /// The cluster state that it has, if it was not checked yet.
    pub(crate) fn fresh_state(&mut self) -> Option<Arc<Topology>> {
        let topology = self.core.engine.topology_snapshot();
        if self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &topology)) {
            return None;
        }
        self.seen = Some(Arc::clone(&topology));
        Some(topology)
    }

    /// Notes whether it leads something new; says what is missing there.
    pub(crate) fn look(&mut self, now_ms: u64, ledger: &mut Ledger) -> Option<String> {
        let view = self.core.engine.view_snapshot();
        if self.view.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &view)) {
            return None;
        }
        let leads = view.topology().shards.values().find(|shard| view.leads(shard)).cloned();
        self.view = Some(Arc::clone(&view));
        let shard = leads?;
        let was_whole = std::mem::replace(&mut self.had_full_copy, true);
        if ledger.epoch(shard.id) >= shard.epoch {
            return None;
        }
        let contents = contents::serials(&self.core);
        let missing = ledger.opens(&Opening {
            shard: shard.id,
            number: shard.number,
            epoch: shard.epoch,
            by: &self.name,
            incarnation: (view.me(), view.incarnation()?),
            had_full_copy: was_whole || self.core.engine.report.snapshot().synced_with.is_some(),
            batch: self.core.engine.log.last().batch.0,
            contents: &contents,
            now_ms,
            failure_timeout_ms: view.topology().failure_timeout_ms(),
        });
        missing.or_else(|| {
            let half = plain::commands::split_pair(&contents)?;
            Some(format!("atomicity: {} opens epoch {} with {half}", self.name, shard.epoch))
        })
    }

    /// Notes whether it holds a complete copy.
    pub(crate) fn look_whole(&mut self) {
        if self.core.engine.report.snapshot().synced_with.is_some() {
            self.had_full_copy = true;
        }
    }

    /// Notes what its replicas hold. `disturbed` says of a node whether something has happened to its links.
    pub(crate) fn look_followers(
        &mut self,
        now_ms: u64,
        setup: Setup,
        ledger: &mut Ledger,
        disturbed: impl Fn(&ProcessId) -> bool,
    ) {
        let Some((shard, epoch)) = self.leads() else { return };
        let engine = &self.core.engine;
        if engine.serving.source(engine.env.clock.boot()) == Some(LeaseSource::Grant) {
            ledger.granted(shard, epoch, now_ms, engine.topology().failure_timeout_ms());
        }
        for follower in engine.log.followers() {
            ledger.sent(shard, epoch, follower.sent);
            let incarnation = (follower.node, follower.incarnation);
            ledger.holds(shard, epoch, incarnation, follower.acked);
            let sent = self.sent.entry(incarnation).or_default();
            if !follower.is_streaming || disturbed(&incarnation) {
                sent.clear();
                continue;
            }
            sent.push_back((now_ms, follower.sent));
            while let Some((_, batch)) = sent.pop_front_if(|(at, _)| *at + delivery_ms_max(setup) <= now_ms) {
                ledger.holds(shard, epoch, incarnation, batch);
            }
        }
    }

    /// Looks at what its log has got; says what disagrees with another.
    pub(crate) fn look_log(&mut self, logs: &mut Logs) -> Option<String> {
        let me = self.core.engine.id()?;
        let shard = self.core.engine.topology().nodes.get(me)?.shard?;
        logs.look(shard, &self.name, &self.core, &mut self.log_seen)
    }
}
