//! A primary's part of a backup: the effects that a migration of all its slots would send (rule
//! `marker-begins-copy`), up to the cut.
//!
//! For the cut, the primary locks all its lanes, records the end of its log, and waits for the CLI to resume
//! it. The CLI does so when all primaries have paused, so there was an instant at which every shard held
//! exactly the exported data. If the pause times out or the CLI disconnects, the pause ends by itself and the
//! cut is invalid.

use super::wire::Reply;
use super::{Refusal, STEP_BYTES, STEP_TIME, has_lease};
use crate::backup::Backups;
use crate::migration::relay::Relay;
use crate::migration::yield_to_clients;
use crate::replication::snapshot::{PieceTaker, SlotSelection};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::slot_stream::StreamCursor;
use capstan_node_store::{Access, LaneGuard};
use capstan_proto::ids::{Position, ShardEpoch};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The longest pause, whatever the CLI requests.
const CUT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The number of bytes read from the log at a time.
const LOG_READ_BYTES: usize = 256 * 1024;

pub(super) struct Export<'a> {
    core: &'a Arc<Backups>,
    epoch: ShardEpoch,
    slots: Arc<SlotSet>,
    taking: PieceTaker<'a>,
    lane: usize,
    place: StreamCursor,
    relay: Relay,
    /// The log has been exported up to this position.
    position: Position,
    /// The log position at which the node was last paused for the backup. The export ends there.
    cut: Option<Position>,
    /// Set while the node is paused for the backup: the sender that ends the pause, and the task that holds
    /// the lanes. The task returns whether the pause lasted until it was ended.
    hold: Option<(mpsc::Sender<()>, JoinHandle<bool>)>,
}

impl<'a> Export<'a> {
    /// Starts an export of `slots`. The caller must already have registered as a reader of the replication
    /// log (`count_readers`), so that the node keeps one.
    pub(super) fn begin(core: &'a Arc<Backups>, slots: SlotSet) -> Result<Self, Refusal> {
        let (copy, slots, epoch) =
            (core.engine.env.random.u64(), Arc::new(slots), core.engine.log.primary_epoch());
        has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
        check_copied(core)?;
        tracing::info!(slots = slots.count(), "a backup is being taken");
        let taking = PieceTaker::new(&core.engine, copy, SlotSelection::Some(Arc::clone(&slots)));
        let (relay, position) =
            (Relay::new(copy, Arc::clone(&slots), core.engine.lanes.databases()), core.engine.log.last());
        let (lane, place, cut, hold) = Default::default();
        Ok(Self { core, epoch, slots, taking, lane, place, relay, position, cut, hold })
    }

    fn is_copied(&self) -> bool {
        self.lane == self.core.engine.lanes.count()
    }

    /// Returns the next effects of the export. The reply's `done` is set once all slots are copied and the
    /// export has reached the end of the log, or, after a pause, the position of that pause.
    pub(super) async fn next(&mut self) -> Result<Reply, Refusal> {
        let (log, clock) = (&self.core.engine.log, &self.core.engine.env.clock);
        let (end, until) = (self.cut.unwrap_or_else(|| log.last()), clock.boot().after(STEP_TIME));
        let is_level = |it: &Self| it.is_copied() && it.position >= end;
        let mut load = Vec::new();
        while !is_level(self) && load.len() < STEP_BYTES && clock.boot() < until {
            (log.primary_epoch() == self.epoch).then_some(()).ok_or(Refusal::NotPrimary)?;
            if self.relay.is_waiting() || self.is_copied() {
                self.follow(&mut load).await?;
            } else if let Some(taken) = self.taking.next(self.lane, &mut self.place, 0).await {
                self.relay.wait_for(taken);
                self.taking.rest().await;
            } else {
                (self.lane, self.place) = (self.lane + 1, StreamCursor::default());
            }
            yield_to_clients().await;
        }
        if is_level(self) {
            self.relay.emit_pending_swaps(&mut load);
        }
        let (keys, position) = (self.relay.keys(), self.position);
        Ok(Reply { done: is_level(self), keys, position, payload: load, ..Reply::default() })
    }

    async fn follow(&mut self, load: &mut Vec<u8>) -> Result<(), Refusal> {
        let (log, position, cut) = (&self.core.engine.log, self.position, self.cut);
        // Wait briefly for a new batch. If none arrives, the caller's time is up and it replies with what it
        // has.
        let _ =
            tokio::time::timeout(STEP_TIME, log.until(|log| (log.last() != position).then_some(()))).await;
        let frames = log.read_after(position, LOG_READ_BYTES)?;
        for frame in frames.iter().take_while(|frame| cut.is_none_or(|cut| frame.position() <= cut)) {
            self.relay.frame(frame, load)?;
            self.position = frame.position();
        }
        Ok(())
    }

    /// Locks all lanes for at most `limit`, and fixes the log position at which the export ends. The CLI
    /// pauses all primaries together, so that the backup is of one instant. Returns once no command is
    /// executing.
    pub(super) async fn pause(&mut self, limit: Duration) -> Result<Reply, Refusal> {
        (self.is_copied() && self.hold.is_none()).then_some(()).ok_or(Refusal::UnexpectedRequest)?;
        let (core, slots, epoch) = (Arc::clone(self.core), Arc::clone(&self.slots), self.epoch);
        let ((tell, told), (go, going)) = (oneshot::channel(), mpsc::channel());
        let lasted = tokio::task::spawn_blocking(move || {
            let (all, position) = core.engine.log.lock_all_and_seal();
            let leads = || core.engine.log.primary_epoch() == epoch && has_lease(&core);
            let keys = if leads() {
                check_copied(&core).and_then(|()| keys_of(&all, &slots))
            } else {
                Err(Refusal::NotPrimary)
            };
            tell.send((keys, position)).is_ok()
                && going.recv_timeout(limit.min(CUT_PAUSE_MAX)).is_ok()
                && leads()
        });
        let (keys, position) = told.await.map_err(|_| Refusal::Stopping)?;
        let keys = keys?;
        (self.cut, self.hold) = (Some(position), Some((go, lasted)));
        Ok(Reply { keys, position, ..Reply::default() })
    }

    /// Ends the pause. Returns `true` if it lasted until now without timing out, and the node is still the
    /// primary.
    pub(super) async fn resume(&mut self) -> Result<bool, Refusal> {
        let (go, lasted) = self.hold.take().ok_or(Refusal::UnexpectedRequest)?;
        Ok(go.send(()).is_ok() && lasted.await.unwrap_or(false))
    }
}

/// Fails on a standby that has no copy of some slots yet. A backup would show them as empty.
fn check_copied(core: &Backups) -> Result<(), Refusal> {
    if core.engine.view().lacks_copy(None) { Err(Refusal::Uncopied) } else { Ok(()) }
}

/// Counts the keys in `slots`. Fails unless the node has all keys of each of them, and neither serves nor
/// imports any other slot.
fn keys_of(all: &[LaneGuard<'_>], slots: &SlotSet) -> Result<u64, Refusal> {
    let keys = all.iter().flat_map(|lane| lane.slots()).map(|(slot, table)| match slots.has(slot) {
        true if matches!(table.access(), Access::Mine | Access::Following) => Ok(table.len() as u64),
        // A migration is copying this slot to this node. The keys that have already arrived would be neither
        // in the export nor in the log that follows it.
        false if table.access() == Access::Staged && !table.is_empty() => Err(Refusal::Slot(slot)),
        false if !table.access().serves_reads() => Ok(0),
        true | false => Err(Refusal::Slot(slot)),
    });
    keys.sum()
}
