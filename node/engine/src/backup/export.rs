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
use crate::export::{LogReader, Pace, SlotExport, yield_to_clients};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Access, LaneGuard};
use capstan_proto::ids::{Position, ShardEpoch};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The longest pause, whatever the CLI requests.
const CUT_PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Export<'a> {
    core: &'a Arc<Backups>,
    epoch: ShardEpoch,
    slots: Arc<SlotSet>,
    log: LogReader,
    copy: SlotExport<'a>,
    pace: Pace<'a>,
    /// The log position at which the node was last paused for the backup. The export ends there.
    cut: Option<Position>,
    /// Set while the node is paused for the backup: the sender that ends the pause, and the task that holds
    /// the lanes. The task returns whether the pause lasted until it was ended.
    pause: Option<(mpsc::Sender<()>, JoinHandle<bool>)>,
}

impl<'a> Export<'a> {
    pub(super) async fn begin(core: &'a Arc<Backups>, slots: SlotSet) -> Result<Self, Refusal> {
        let (engine, slots, log) = (&core.engine, Arc::new(slots), LogReader::start(&core.disk).await?);
        let epoch = engine.log.primary_epoch();
        has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
        check_copied(core)?;
        tracing::info!(slots = slots.count(), "a backup is being taken");
        let copy = SlotExport::begin(engine, Arc::clone(&slots));
        Ok(Self { core, epoch, slots, log, copy, pace: Pace::for_slots(engine), cut: None, pause: None })
    }

    /// Returns the next effects of the export. The reply's `done` is set once all slots are copied and the
    /// export has reached the end of the log, or, after a pause, the position of that pause.
    pub(super) async fn next(&mut self) -> Result<Reply, Refusal> {
        let engine = &self.core.engine;
        let (end, until) = (self.cut.unwrap_or_else(|| engine.log.last()), engine.now().after(STEP_TIME));
        let has_caught_up = |it: &Self| it.copy.is_copied() && it.log.position() >= end;
        let mut payload = Vec::new();
        while !has_caught_up(self) && payload.len() < STEP_BYTES && engine.now() < until {
            if self.copy.take_piece().await.is_some() {
                self.pace.rest().await;
            } else if !has_caught_up(self) {
                // If no batch arrives, the step's time is up, and the reply has what there is.
                let _ = tokio::time::timeout(STEP_TIME, self.log.until_more()).await;
                for frame in self.log.read_through(self.cut).await? {
                    self.copy.relay.frame(&frame, &mut payload)?;
                }
            }
            yield_to_clients().await;
        }
        if has_caught_up(self) {
            self.copy.relay.emit_pending_swaps(&mut payload);
        }
        let (keys, position) = (self.copy.relay.keys(), self.log.position());
        Ok(Reply { done: has_caught_up(self), keys, position, payload, ..Reply::default() })
    }

    /// Locks all lanes for at most `limit`, and fixes the log position at which the export ends. The CLI
    /// pauses all primaries together, so that the backup is of one instant. Returns once no command is
    /// executing.
    pub(super) async fn pause(&mut self, limit: Duration) -> Result<Reply, Refusal> {
        (self.copy.is_copied() && self.pause.is_none()).then_some(()).ok_or(Refusal::UnexpectedRequest)?;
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
        (self.cut, self.pause) = (Some(position), Some((go, lasted)));
        Ok(Reply { keys, position, ..Reply::default() })
    }

    /// Ends the pause. Returns `true` if it lasted until now without timing out, and the node is still the
    /// primary.
    pub(super) async fn resume(&mut self) -> Result<bool, Refusal> {
        let (go, lasted) = self.pause.take().ok_or(Refusal::UnexpectedRequest)?;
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
