//! Keeps the primaries of a paired cluster in touch with the other cluster, and drives the pairing from what
//! they hear. `decision.rs` decides; three loops act, so that none can hold up another:
//!
//! * `exchange.rs` exchanges summaries, and on the coordinator takes the steps of a switchover or a fence.
//! * `mirror.rs` copies the source's definitions.
//! * [`abort_overdue_switchovers`] needs no contact with the other cluster.
//!
//! The coordinator is the primary of the shard that owns slot 0, or else of the shard with the lowest number. It
//! needs no lease: every step is a commit that may be repeated, so two coordinators at a time do no harm.

pub(super) mod caller;
pub(super) mod decision;
pub(super) mod definitions;
mod exchange;
pub(super) mod mirror;
pub(super) mod peer;
#[cfg(test)]
pub(super) mod tests;

use crate::control::Control;
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::incarnation::IncarnationContext;
use capstan_proto::env::BootInstant;
use capstan_proto::pairing::{PairGeneration, Pairing};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::topology::Topology;
use decision::Duty;
use peer::Peer;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often a switchover in progress is checked for its timeout.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What the loops of one node share.
struct Shared {
    incarnation: Arc<IncarnationContext>,
    /// The newest summary of the other cluster.
    peer: watch::Sender<Option<Arc<Peer>>>,
    /// The address of the other cluster's node that has most recently answered with a summary that was not stale.
    address: watch::Sender<Option<String>>,
}

/// The cluster state as a primary of a paired cluster sees it.
struct Situation {
    topology: Arc<Topology>,
    own: Arc<Pairing>,
    duty: Duty,
}

impl Shared {
    /// Returns `None` unless this node is a primary of a paired cluster.
    fn situation(&self) -> Option<Situation> {
        let topology = self.incarnation.core.engine.topology_snapshot();
        let own = topology.pairing.clone()?;
        let shard = self.incarnation.duty.borrow().primary_role()?.shard;
        Some(Situation { duty: Duty::of(&topology, shard), topology, own })
    }
}

/// Does this node's part whenever it is a primary of a paired cluster. Never returns.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let shared = Shared { incarnation, peer: watch::Sender::new(None), address: watch::Sender::new(None) };
    shared.incarnation.core.standby.mirrored.send_replace(mirror::Progress::Unknown);
    tokio::join!(exchange::run(&shared), mirror::run(&shared), abort_overdue_switchovers(&shared));
}

async fn abort_overdue_switchovers(shared: &Shared) {
    let core = &shared.incarnation.core;
    let mut in_force = shared.incarnation.in_force.subscribe();
    let mut first_seen: Option<((PairGeneration, u64), BootInstant)> = None;
    loop {
        let situation = shared.situation();
        let attempt = situation.as_ref().and_then(|it| decision::attempt_in_progress(&it.own));
        let (Some(Situation { own, duty, .. }), Some(attempt)) = (situation, attempt) else {
            // This cannot fail: the incarnation owns the sender.
            let _ = in_force.changed().await;
            continue;
        };
        let now = core.engine.now();
        let since = first_seen.filter(|(seen, _)| *seen == attempt).map_or(now, |(_, since)| since);
        first_seen = Some((attempt, since));
        if let Some(abort) = decision::after_timeout(&own, now.since(since), duty)
            && let Err(error) = propose(core, Some(&own), abort).await
        {
            tracing::debug!(%error, "cannot abort the switchover yet");
        }
        tokio::time::sleep(TIMEOUT_CHECK_INTERVAL).await;
    }
}

/// Proposes `change` to the pairing `own`, and waits for it to come in force. A change that is committed but not
/// yet in force also counts as a success.
pub(super) async fn propose(core: &Control, own: Option<&Pairing>, change: Change) -> Result<(), AdminError> {
    let unregistered = || AdminError::Unreachable("this node has not registered yet".to_owned());
    let proposer = core.admin.get().ok_or_else(unregistered)?;
    let (pair, generation) = own.map_or((0, 0), |own| (own.generation.pair, own.generation.number));
    let verb = v1::verb::Verb::Pairing(v1::PairingChange { pair, generation, change: Some(change) });
    match proposer.change(MetaRequest::Direct(verb)).await {
        Ok(_) | Err(AdminError::NotInForce(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Records the summary of `peer` for the links and for the coordinator, unless a newer one is known.
pub(super) fn publish(core: &Control, peer: &Peer) {
    if let Some(own) = core.engine.topology().pairing.as_deref().filter(|own| own.role.is_source())
        && let Some(Change::Fence(_)) =
            peer.side_of(own).and_then(|theirs| decision::after_later_generation(own, theirs))
    {
        core.standby.supersede(own);
    }
    if !core.standby.peer().is_some_and(|seen| peer.is_older_than(&seen)) {
        core.standby.set_peer(peer.summary.clone());
    }
}
