//! A primary's connection to the other cluster. It exchanges summaries, and on the coordinator performs the
//! actions of `decision.rs`.
//!
//! Every round trip lengthens the pause of writes in a switchover. The connection therefore stays open, and the
//! next action is decided as soon as a reply arrives or a cluster state comes in force.

use super::caller::{CALL_TIMEOUT, Caller};
use super::decision::{self, Action, Duty};
use super::peer::{Peer, candidates};
use super::{Shared, Situation, mirror, propose, publish};
use crate::control::Control;
use crate::control::standby::{Part, tokens};
use capstan_proto::env::BootInstant;
use capstan_proto::level::Level;
use capstan_proto::pairing::{PairGeneration, PairRole, Pairing};
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::rules::Rule;
use std::sync::Arc;
use std::time::Duration;

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the other cluster is expected to change, and before an action is repeated.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);
/// After this many calls, the session connects to the next address. A node that is cut off from its meta group
/// keeps answering with an old state, which only another node's answer reveals.
const CALLS_PER_CONNECTION: u32 = 20;
/// After this many failed calls in a row, the failure is reported, and further addresses are tried more slowly.
const QUIET_FAILURES_MAX: usize = 3;

/// Exchanges summaries whenever this node is a primary of a paired cluster. Never returns.
pub(super) async fn run(shared: &Shared) {
    let mut in_force = shared.incarnation.in_force.subscribe();
    let mut mirrored = shared.incarnation.core.standby.mirrored.subscribe();
    let mut session: Option<Session<'_>> = None;
    loop {
        let situation = shared.situation();
        let pair = situation.as_ref().map(|it| it.own.generation.pair);
        if session.take_if(|session| Some(session.pair) != pair).is_some() {
            shared.peer.send_replace(None);
            shared.address.send_replace(None);
            shared.incarnation.core.standby.set_trouble(Part::Calls, None);
        }
        // The channels cannot close: `shared` owns their senders.
        let Some(situation) = situation else {
            let _ = in_force.changed().await;
            continue;
        };
        let current = session.get_or_insert_with(|| Session::new(shared, situation.own.generation.pair));
        if let Some(wait) = current.step(&situation).await {
            tokio::select! {
                biased;
                _ = in_force.changed() => {}
                _ = mirrored.changed() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }
}

async fn next_action(shared: &Shared, situation: &Situation) -> Option<Action> {
    let peer = shared.peer.borrow().clone().filter(|_| situation.duty == Duty::Coordinator)?;
    let mirror = mirror::state(&shared.incarnation.core, &situation.topology, peer.digest()).await;
    let keeps_lineage = situation.topology.level >= Level::STANDBY_SAFEGUARDS;
    decision::next_action(&situation.own, &peer, mirror)
        .or_else(|| decision::advance_source(&situation.own, &peer).filter(|_| keeps_lineage))
}

/// Proposes `change`, but waits only briefly: the links need new summaries even while the meta group is down.
async fn commit(core: &Control, own: &Pairing, change: Change) {
    if let Ok(Err(error)) = tokio::time::timeout(CALL_TIMEOUT, propose(core, Some(own), change)).await {
        tracing::debug!(%error, "cannot change the pairing");
    }
}

/// The calls of one primary within one pair.
struct Session<'a> {
    shared: &'a Shared,
    core: &'a Control,
    pair: u64,
    caller: Option<Caller>,
    /// The number of calls on `caller`.
    calls: u32,
    /// The number of connections that were attempted, which selects the next address.
    dials: usize,
    /// The last working address before the session moved on to the next one. It is dialled again if that one fails.
    fallback: Option<String>,
    /// The number of calls that have failed in a row.
    failures: usize,
    /// The generation and role that the last call has told the other cluster.
    told: Option<(PairGeneration, PairRole)>,
    exchange_at: BootInstant,
    /// When tokens may be proposed again.
    tokens_at: BootInstant,
    /// The last action, and when it may be repeated.
    last_action: Option<(Action, BootInstant)>,
}

impl<'a> Session<'a> {
    fn new(shared: &'a Shared, pair: u64) -> Self {
        Self {
            shared,
            core: &shared.incarnation.core,
            pair,
            caller: None,
            calls: 0,
            dials: 0,
            fallback: None,
            failures: 0,
            told: None,
            exchange_at: BootInstant::default(),
            tokens_at: BootInstant::default(),
            last_action: None,
        }
    }

    /// Performs the next action or exchange. If none is due, returns how long to wait.
    async fn step(&mut self, situation: &Situation) -> Option<Duration> {
        let own = &*situation.own;
        self.record_tokens(situation).await;
        let action = next_action(self.shared, situation).await;
        let now = self.core.engine.now();
        let repeat_at = self.last_action.as_ref().filter(|(last, _)| Some(last) == action.as_ref());
        let repeat_at = repeat_at.map(|(_, at)| *at).filter(|at| now < *at);
        if let Some(action) = action.filter(|_| repeat_at.is_none()) {
            match action.clone() {
                Action::Propose(change) => commit(self.core, own, change).await,
                Action::Call(request) => self.call(own, Some(request)).await,
            }
            // Only in a test: the standby becomes active without knowing the decision.
            if matches!(action, Action::Call(Request::Decide(_)))
                && !self.core.engine.env.rules.on(Rule::SourceDecides)
            {
                commit(self.core, own, Change::Activate(true)).await;
            }
            self.last_action = Some((action, self.core.engine.now().after(SHORT_INTERVAL)));
            return None;
        }
        if self.exchange_at <= now || self.told != Some((own.generation, own.role)) {
            self.call(own, None).await;
            return None;
        }
        Some(repeat_at.map_or(self.exchange_at, |at| at.min(self.exchange_at)).since(now))
    }

    /// On the coordinator, commits the tokens that the pairing lacks, at most once in each [`SHORT_INTERVAL`].
    async fn record_tokens(&mut self, situation: &Situation) {
        let engine = &self.core.engine;
        if situation.duty == Duty::Coordinator
            && situation.topology.level >= Level::STANDBY_SAFEGUARDS
            && self.tokens_at <= engine.now()
            && let Some(change) =
                tokens::change(&situation.own, self.newest().as_deref(), &*engine.env.random)
        {
            commit(self.core, &situation.own, change).await;
            self.tokens_at = engine.now().after(SHORT_INTERVAL);
        }
    }

    fn newest(&self) -> Option<Arc<Peer>> {
        self.shared.peer.borrow().clone()
    }

    /// Makes `peer` the newest summary, unless it is stale. Returns whether it has done so.
    fn record(&self, peer: &Peer) -> bool {
        let is_fresh = !self.newest().is_some_and(|seen| peer.is_older_than(&seen.summary));
        if is_fresh {
            publish(self.core, peer);
            self.shared.peer.send_replace(Some(Arc::new(peer.clone())));
        }
        is_fresh
    }

    /// Calls the other cluster once, and schedules the next exchange.
    async fn call(&mut self, own: &Pairing, request: Option<Request>) {
        self.told = Some((own.generation, own.role));
        let called = self.try_call(own, request).await;
        let peer = self.newest();
        let is_behind = |theirs: &Pairing| theirs.generation.number < own.generation.number;
        let expects_change = decision::attempt_in_progress(own).is_some()
            || peer.as_ref().and_then(|peer| peer.side_of(own)).is_some_and(is_behind);
        let wait = match called {
            Ok(()) => {
                (self.failures, self.fallback) = (0, None);
                self.core.standby.set_trouble(Part::Calls, None);
                if self.calls >= CALLS_PER_CONNECTION && !expects_change {
                    self.fallback = self.caller.take().map(|caller| caller.address);
                    Duration::ZERO
                } else if expects_change {
                    SHORT_INTERVAL
                } else {
                    EXCHANGE_INTERVAL
                }
            }
            Err(why) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures < candidates(own, peer.as_deref()).len().min(QUIET_FAILURES_MAX) {
                    Duration::ZERO
                } else {
                    self.core.standby.set_trouble(Part::Calls, Some(why));
                    EXCHANGE_INTERVAL
                }
            }
        };
        self.exchange_at = self.core.engine.now().after(wait);
    }

    async fn try_call(&mut self, own: &Pairing, request: Option<Request>) -> Result<(), String> {
        let mut caller = match self.caller.take() {
            Some(caller) => caller,
            None => self.dial(own).await?,
        };
        let reply = caller.call_peer(self.core, own, request.clone(), CALL_TIMEOUT).await?;
        self.calls = self.calls.saturating_add(1);
        if !self.record(&reply.peer) {
            // The next call goes to another node.
            return Ok(());
        }
        self.shared.address.send_replace(Some(caller.address.clone()));
        self.caller = Some(caller);
        if let Some(stop) = decision::after_rollback(own, &reply.peer) {
            commit(self.core, own, stop).await;
        }
        if let (Some(request), Some(why), Some(theirs)) = (&request, &reply.refused, reply.peer.side_of(own))
        {
            tracing::info!(%why, "the source has refused a step of the switchover");
            if let Some(abort) = decision::after_refusal(own, theirs, request, why) {
                commit(self.core, own, abort).await;
            }
        }
        Ok(())
    }

    /// Connects to the next address.
    async fn dial(&mut self, own: &Pairing) -> Result<Caller, String> {
        self.calls = 0;
        let has_failed = self.failures > 0;
        if let Some(address) = self.fallback.take_if(|_| has_failed) {
            return Caller::open(self.core, &address).await;
        }
        // If all nodes of the other cluster have moved, only its own calls tell where they are.
        let heard = self.core.standby.peer().and_then(|summary| Peer::read((*summary).clone()).ok());
        if let Some(peer) = heard.filter(|peer| peer.side_of(own).is_some()) {
            self.record(&peer);
        }
        let addresses = candidates(own, self.newest().as_deref());
        let address = self.dials.checked_rem(addresses.len()).and_then(|index| addresses.get(index));
        self.dials = self.dials.wrapping_add(1);
        let address = address.ok_or("no address of the other cluster is known")?;
        Caller::open(self.core, address).await
    }
}
