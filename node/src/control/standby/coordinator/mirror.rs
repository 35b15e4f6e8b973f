//! Copies the source's definitions into a standby's cluster state. It has a connection of its own, because
//! definitions can take megabytes, and a change of them waits for all nodes.

use super::caller::Caller;
use super::decision::{self, Duty, Mirror};
use super::definitions::Definitions;
use super::peer::Peer;
use super::{Shared, propose};
use crate::control::Control;
use crate::control::standby::{Part, lineage, summary};
use bytes::Bytes;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::topology::{Row, Topology};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after definitions were fetched, which limits the traffic while they keep changing.
const FETCH_PAUSE: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How far this node has come in mirroring.
#[derive(Debug, Default)]
pub(crate) enum Progress {
    #[default]
    Unknown,
    /// Proposals may be in flight, so the definitions in the cluster state may be about to change.
    Copying,
    /// Nothing was left to mirror between the definitions with these digests. The digests can differ, because
    /// a standby keeps some ACL users of its own.
    Copied { source: Bytes, standby: Bytes },
}

/// Returns whether the definitions in `topology` mirror those with the digest `theirs`.
pub(super) async fn state(core: &Control, topology: &Topology, theirs: &Bytes) -> Mirror {
    let own = summary::digest_of(core, Definitions::of(topology)).await;
    let is_current = own.is_some_and(|own| match &*core.standby.mirrored.borrow() {
        Progress::Copying => false,
        Progress::Copied { source, standby } if source == theirs && *standby == own => true,
        Progress::Unknown | Progress::Copied { .. } => own == *theirs,
    });
    if is_current { Mirror::Current } else { Mirror::Behind }
}

/// Returns the time that a link may record, if the source had the definitions with the digest `theirs` at `as_of_ms`.
///
/// On the coordinator, that is no later than the last time at which the definitions were mirrored. Its bookmarks
/// therefore hold back the lag and the time of the whole standby, also after a restart.
pub(crate) async fn cap_at_mirrored_time(core: &Control, as_of_ms: u64, theirs: &Bytes) -> u64 {
    let view = core.engine.view_snapshot();
    let is_coordinator =
        view.shard().is_some_and(|shard| Duty::of(view.topology(), shard.id) == Duty::Coordinator);
    // A source of an earlier release sends no digest.
    if !is_coordinator || theirs.is_empty() {
        return as_of_ms;
    }
    let mirrored_as_of_ms = &core.standby.mirrored_as_of_ms;
    if state(core, view.topology(), theirs).await == Mirror::Current {
        mirrored_as_of_ms.fetch_max(as_of_ms, Relaxed);
    }
    as_of_ms.min(mirrored_as_of_ms.load(Relaxed))
}

/// Mirrors the definitions whenever this node is the coordinator of a standby. Never returns.
pub(super) async fn run(shared: &Shared) {
    let standby = &shared.incarnation.core.standby;
    let (mut in_force, mut summaries) = (shared.incarnation.in_force.subscribe(), shared.peer.subscribe());
    loop {
        let Some((own, address)) = due(shared).await else {
            standby.set_trouble(Part::Definitions, None);
            // The channels cannot close: `shared` owns their senders.
            tokio::select! {
                biased;
                _ = in_force.changed() => {}
                _ = summaries.changed() => {}
            }
            continue;
        };
        standby.mirrored.send_replace(Progress::Copying);
        let began_ms = shared.incarnation.core.engine.wall_time().0;
        let (progress, failure) = match copy_definitions(shared, &own, &address).await {
            Ok(progress) => (progress, None),
            // The meta group rejects such definitions. Writes may be paused, so fetch them again soon.
            Err(_) if has_switchover_advanced(shared, &own) => (Progress::Unknown, None),
            Err(why) => (Progress::Unknown, Some(why)),
        };
        if matches!(progress, Progress::Copied { .. }) {
            standby.mirrored_as_of_ms.fetch_max(began_ms, Relaxed);
        }
        standby.mirrored.send_replace(progress);
        let pause = if failure.is_some() { RETRY_DELAY } else { FETCH_PAUSE };
        let trouble =
            failure.map(|why| format!("cannot mirror the source's functions, indexes and users: {why}"));
        standby.set_trouble(Part::Definitions, trouble);
        tokio::time::sleep(pause).await;
    }
}

/// Returns the pairing and the address to call, if this node has to fetch the definitions.
async fn due(shared: &Shared) -> Option<(Arc<Pairing>, String)> {
    let situation = shared.situation().filter(|it| it.duty == Duty::Coordinator)?;
    let peer = shared.peer.borrow().clone().filter(|peer| is_source(&situation.own, peer))?;
    let address = shared.address.borrow().clone()?;
    let mirror = state(&shared.incarnation.core, &situation.topology, peer.digest()).await;
    (mirror == Mirror::Behind).then_some((situation.own, address))
}

fn has_switchover_advanced(shared: &Shared, since: &Pairing) -> bool {
    shared.situation().is_some_and(|now| now.own.switchover_progress() != since.switchover_progress())
}

fn is_source(own: &Pairing, peer: &Peer) -> bool {
    peer.side_of(own).is_some_and(|theirs| decision::may_mirror(own, theirs))
}

async fn copy_definitions(shared: &Shared, own: &Pairing, address: &str) -> Result<Progress, String> {
    let core = &*shared.incarnation.core;
    let mut caller = Caller::open(core, address).await?;
    let reply = caller.call_peer(core, own, Some(Request::Definitions(true)), FETCH_TIMEOUT).await?;
    drop(caller);
    if let Some(why) = reply.refused {
        return Err(format!("{address} has refused: {why}"));
    }
    let newest = shared.peer.borrow().clone();
    let newer = newest.filter(|newest| reply.peer.is_older_than(&newest.summary));
    if !is_source(own, &reply.peer)
        || newer.as_ref().is_some_and(|newer| newer.digest() != reply.peer.digest())
    {
        return Ok(Progress::Unknown);
    }
    if newer.is_none() {
        // A summary with the old digest would make the new definitions look outdated.
        shared.peer.send_replace(Some(Arc::new(reply.peer.clone())));
    }
    lineage::record(core, reply.peer.descent.as_ref()).await.map_err(|error| error.to_string())?;
    let rows = reply.definitions;
    let read = shared.incarnation.offload.run(move || Definitions::read(rows)).await;
    let source = read.ok_or("this node is stopping")?.map_err(|bad| format!("{address} has sent {bad}"))?;
    let mut first_error = None;
    for rows in differences(shared, &source).await?.1 {
        let rows = rows.iter().map(v1::Row::from).collect();
        let change =
            Change::Mirror(v1::MirroredRows { rows, switchover_progress: own.switchover_progress() });
        first_error = first_error.or(propose(core, Some(own), change).await.err());
    }
    if let Some(error) = first_error {
        return Err(error.to_string());
    }
    let (mirrored, remaining) = differences(shared, &source).await?;
    if !remaining.is_empty() {
        return Err("this node does not have the committed definitions yet".to_owned());
    }
    let standby = summary::digest_of(core, mirrored).await.ok_or("this node is stopping")?;
    Ok(Progress::Copied { source: reply.peer.digest().clone(), standby })
}

/// Returns this cluster's definitions, and the proposals that make them mirror `source`.
async fn differences(shared: &Shared, source: &Definitions) -> Result<(Definitions, Vec<Vec<Row>>), String> {
    let (own, source) = (Definitions::of(&shared.incarnation.core.engine.topology()), source.clone());
    let compared = shared.incarnation.offload.run(move || {
        let proposals = own.proposals_to_mirror(&source);
        (own, proposals)
    });
    compared.await.ok_or_else(|| "this node is stopping".to_owned())
}
