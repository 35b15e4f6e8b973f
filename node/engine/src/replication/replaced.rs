//! Determines what a node would lose when its data is replaced or dropped, and sets that aside first (rule
//! `set-aside-only-copy`).
//!
//! Nothing is lost if the node's log is a prefix of the log of a running primary (I6). That holds for a
//! lagging replica, and for a replica that is removed from a shard that continues to run. In every other
//! case, some keys may exist nowhere else. The primary must answer, because the cluster state lists a dead
//! one as alive until it is replaced. So a replica that missed a failover and is then removed sets its keys
//! aside, although the shard probably has them.

use super::receiver::{self, LinkError};
use super::wire::{Answer, Hello, Inbox, Message, Received, Refusal, Side, Start};
use super::{LINK_TIMEOUT, rewind_primary};
use crate::engine::awake;
use crate::engine::lane_lock::with_lane;
use crate::log::EpochStart;
use crate::log::ring::Ring;
use crate::persistence::aside::entries::Reason;
use crate::persistence::aside::{self, Loss, Origin};
use crate::replication::Replication;
use crate::view::role::DataOnLeave;
use capstan_node_store::SlotTable;
use capstan_proto::auth::Service;
use capstan_proto::ids::{BatchNumber, Incarnation, Position, ShardEpoch, ShardId, SpawnToken};
use capstan_proto::rpc::transport;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// How long a replica keeps its connection to the primary open while it waits for data to be set aside. After
/// that it disconnects and retries. This is short because a promotion must first wait for the link to stop.
const SET_ASIDE_WAIT: Duration = Duration::from_millis(500);
/// Timeout for asking the primary of this node's former shard whether it still has this node's data.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times a node that has left its shard asks that shard's primary to confirm that it has the data.
/// Without a confirmation, the node sets its keys aside.
const PROBES_MAX: usize = 4;
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const _: () = assert!(SET_ASIDE_WAIT.as_millis() + PROBE_TIMEOUT.as_millis() < LINK_TIMEOUT.as_millis());

/// A log, described by the starts of its epochs and its last position.
type History<'a> = (&'a [Start], Position);

/// Returns the part of `ours` that the other log lacks, or `None` if `ours` is a prefix of it.
pub(super) fn lacked(ours: History<'_>, (starts, last): History<'_>) -> Option<Loss> {
    let start = |&(epoch, first): &Start| EpochStart { epoch: ShardEpoch(epoch), first: BatchNumber(first) };
    let mut theirs = Ring::new(0);
    theirs.start_over(last, starts.iter().map(start).collect());
    let fork = rewind_primary::common_position((starts, last.batch.0), (ours.0, ours.1.batch.0))
        .filter(|at| theirs.has_prefix(*at));
    (!theirs.has_prefix(ours.1)).then(|| fork.map_or(Loss::All(Reason::Replaced), Loss::After))
}

/// Sets aside whatever a full sync from the primary of `shard`, whose log is `theirs`, would destroy.
pub(super) async fn before_full_sync(
    core: &Arc<Replication>,
    shard: ShardId,
    theirs: History<'_>,
) -> Result<(), LinkError> {
    let starts: Vec<Start> =
        core.engine.log.epochs().iter().map(|start| (start.epoch.0, start.first.0)).collect();
    let loss = match aside::origin(&core.disk) {
        _ if !core.engine.has_keys() => None,
        None => Some(Loss::All(Reason::Replaced)),
        Some((of, last)) if of == shard => lacked((&starts, last), theirs),
        Some(origin) => (!is_held_by_primary(core, &core.engine.topology_snapshot(), origin).await)
            .then_some(Loss::All(Reason::Left)),
    };
    match loss {
        Some(loss) => set_aside_on_link(core, loss).await,
        None => Ok(()),
    }
}

/// Sets the data in `loss` aside while the primary waits for this replica's reply. Fails if that does not
/// finish within `SET_ASIDE_WAIT`.
pub(super) async fn set_aside_on_link(core: &Arc<Replication>, loss: Loss) -> Result<(), LinkError> {
    aside::begin(&core.disk, loss);
    let is_passed = tokio::time::timeout(SET_ASIDE_WAIT, core.disk.aside.until_safe_to_replace()).await;
    if is_passed == Ok(true) { Ok(()) } else { Err(LinkError::SettingAside) }
}

/// Prepares the data of a node that has left its shard. If the data is to be dropped, waits without a time
/// limit until the shard's primary is known to have it, or it has been set aside.
pub async fn before_leaving(core: &Arc<Replication>, topology: &Topology, data: DataOnLeave) {
    match data {
        DataOnLeave::Kept => {}
        DataOnLeave::Dropped => before_dropping(core, topology).await,
    }
    core.disk.aside.mark_data_changed();
}

async fn before_dropping(core: &Arc<Replication>, topology: &Topology) {
    if let Some(origin) = aside::origin(&core.disk) {
        // Retry, because a new primary may not know of its promotion yet, or may be briefly slow.
        for _ in 0..PROBES_MAX {
            if !core.engine.has_keys() || is_held_by_primary(core, topology, origin).await {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
    set_aside_before_leaving(core).await;
}

/// Prepares a node that has started with the cluster state `saved` for leading `shard` in `topology`.
///
/// A primary frees the keys of the slots that have moved away. If the node's directory dates from before the move
/// began, it is an older copy, and the target's may be one too. The keys may then exist nowhere else.
pub async fn before_leading(
    core: Arc<Replication>,
    shard: ShardId,
    saved: Arc<Topology>,
    topology: Arc<Topology>,
) {
    let (lanes, versions) = (&core.engine.lanes, topology.slot_versions.of(shard));
    let has_moved_unseen = |slot: &Slot| {
        saved.slot_versions.of(shard).of(*slot).is_released_by(versions.of(*slot))
            && saved.migration_of(*slot).is_none()
            && !saved.open.contains_key(&(*slot, shard))
    };
    for slot in Vec::from_iter(saved.slot_set_of(shard).slots().filter(has_moved_unseen)) {
        let is_freed =
            |table: &SlotTable| !table.is_empty() && table.version.is_released_by(versions.of(slot));
        if with_lane(lanes, lanes.of(slot), |lane| is_freed(lane.slot(slot))).await {
            return set_aside_before_leaving(&core).await;
        }
    }
}

async fn set_aside_before_leaving(core: &Replication) {
    aside::begin(&core.disk, Loss::All(Reason::Left));
    while !core.disk.aside.until_safe_to_replace().await {
        tokio::time::sleep(SET_ASIDE_WAIT).await;
        aside::begin(&core.disk, Loss::All(Reason::Left));
    }
}

/// Returns whether a running primary of `shard` has the log up to `last`, by asking the node whether it is
/// still the primary in that epoch. The cluster state is not enough, because it lists a failed primary until
/// another node is promoted.
async fn is_held_by_primary(core: &Replication, topology: &Topology, (shard, last): Origin) -> bool {
    // If this node handed its shard over at `last`, ask about its successor's epoch. This node may have left
    // before it received any batch of that epoch.
    let successor = core.handed_over.lock().filter(|(position, _)| *position == last);
    let epoch = successor.map_or(last.epoch, |(_, epoch)| epoch);
    let ask = async {
        let primary = topology.shards.get(&shard).filter(|row| row.epoch == epoch)?.primary;
        // Send an incarnation that cannot exist, so that the primary refuses and no session starts. It checks
        // the incarnation after the shard and the epoch, so the refusal `NoReplica` confirms those two.
        let incarnation = Incarnation { counter: 0, token: SpawnToken([0; 16]) };
        let (group, node) = (topology.group?, *core.engine.id().filter(|node| **node != primary)?);
        let promoted = Hello::primary_in(topology, shard, epoch);
        let hello = Hello {
            group,
            shard,
            node,
            incarnation,
            epoch,
            position: None,
            starts: Vec::new(),
            primary: promoted,
        };
        let (address, secret) = (receiver::address_in(topology, primary)?, core.secret());
        let mut stream = transport::dial(&core.engine.env, Service::Peer, &secret, &address).await.ok()?;
        stream.write_all(&Message::Hello(hello).to_bytes().ok()?).await.ok()?;
        stream.flush().await.ok()?;
        let mut inbox = Inbox::new(Side::Replica);
        while stream.read_buf(inbox.buffer_mut()).await.ok()? > 0 {
            if let Some(first) = inbox.pop().ok()? {
                return Some(matches!(
                    first,
                    Received::Message(Message::Answer(Answer::Refused(Refusal::NoReplica)))
                ));
            }
        }
        None
    };
    awake::timeout(PROBE_TIMEOUT, ask).await == Ok(Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefix_of_the_primarys_log_is_replaced_without_loss() {
        let at = |epoch, batch| Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) };
        let lost = |starts: &[Start], last| lacked((starts, last), (&[(2, 10), (4, 20)], at(4, 30)));
        assert_eq!(lost(&[(2, 10)], at(2, 19)), None);
        assert_eq!(lost(&[], at(4, 25)), None, "a dump knows no epochs");
        assert_eq!(lost(&[(2, 10)], at(2, 25)), Some(Loss::After(at(2, 19))));
        assert_eq!(lost(&[(2, 10), (3, 15)], at(3, 16)), Some(Loss::After(at(2, 14))));
        let all = Some(Loss::All(Reason::Replaced));
        assert_eq!(lost(&[(1, 1)], at(1, 5)), all, "the primary began empty");
        assert_eq!(lost(&[(2, 1)], at(2, 5)), all, "the primary began with imported files");
    }
}
