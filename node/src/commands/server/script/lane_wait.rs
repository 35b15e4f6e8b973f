//! How a running script waits for a lane or for the gate, while it keeps the lanes that it has. `lanes.rs` decides which
//! lanes it needs.

use super::long;
use super::run::Run;
use crate::clients::scripts::GATE;
use capstan_node_resp::Error;
use capstan_node_store::LaneGuard;
use std::time::Duration;

/// How long a script blocks its worker thread waiting for a lock, before it hands that thread's other
/// connections to another thread.
const BRIEF_WAIT: Duration = Duration::from_micros(500);
/// How often a waiting script checks whether it can continue or has been killed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long a script that holds lanes waits for the gate while the gate's holder is itself waiting for a lane
/// that no long-running script holds. That may be an undetectable deadlock, so the waiting script then fails.
const STALL_MAX: Duration = Duration::from_secs(1);

impl<'c> Run<'_, 'c> {
    /// Like [`Self::lock`], but waits while this replica has applied only part of a batch. That can happen
    /// only for the script's first lane.
    pub(super) fn lock_between_batches(&mut self, number: usize) -> Result<LaneGuard<'c>, Error> {
        let readers = &self.ctx.core.engine.readers;
        loop {
            let lane = self.lock(number)?;
            if readers.admit().is_ok() {
                return Ok(lane);
            }
            drop(lane);
            self.prepare_wait()?;
            long::block_on(readers.until_batch_ends());
        }
    }

    /// Locks lane `number`, waiting for it without releasing the lanes that the script already holds. A
    /// command that holds lane `number` and needs one of the script's lanes backs off, which avoids a
    /// deadlock.
    pub(super) fn lock(&mut self, number: usize) -> Result<LaneGuard<'c>, Error> {
        let core = self.ctx.core;
        let gate = &core.running_scripts.gate;
        if let Some(lane) = core.lanes().try_lock(number) {
            return Ok(lane);
        }
        if self.ctx.data.locked().all().next().is_some() {
            self.take_gate()?;
        }
        self.ctx.data.keep_lanes();
        if let Some(lane) = core.lanes().lock_within(number, BRIEF_WAIT) {
            return Ok(lane);
        }
        let announce = |lane: Option<usize>| gate.is_held_by_this_thread().then(|| gate.set_awaited(lane));
        announce(Some(number));
        let lane = loop {
            match self.prepare_wait_for(number).map(|()| core.lanes().lock_within(number, POLL_INTERVAL)) {
                Ok(None) => {}
                Ok(Some(lane)) => break Ok(lane),
                Err(error) => break Err(error),
            }
        };
        announce(None);
        lane
    }

    /// Takes the gate, unless this thread already holds it, as it always does without slot rules. Fails if
    /// the gate's holder is waiting for one of this script's lanes, which would be a deadlock.
    pub(super) fn take_gate(&mut self) -> Result<(), Error> {
        let core = self.ctx.core;
        let gate = &core.running_scripts.gate;
        let mut limit = BRIEF_WAIT;
        let mut stalled_since = None;
        while !gate.is_held_by_this_thread() {
            self.ctx.data.keep_lanes();
            self.slots.gate = gate.lock_within(limit);
            if self.slots.gate.is_some() {
                self.publish_held_locks();
                break;
            }
            // The gate's holder can also wait for this script indirectly, queued for a lane behind a command
            // that needs several lanes. That deadlock cannot be detected here, so a time limit breaks it.
            let (now, locked) = (core.now(), self.ctx.data.locked());
            let is_stalled = locked.all().next().is_some()
                && gate.awaits(|_| true)
                && core.running_scripts.gate_blocker().is_none();
            stalled_since = is_stalled.then(|| stalled_since.unwrap_or(now));
            if gate.awaits(|lane| locked.lane(lane).is_some())
                || stalled_since.is_some_and(|since| now.since(since) >= STALL_MAX)
            {
                let text =
                    "Script attempted to access slots that another script holds, which waits for this one";
                return Err(Error::err(text));
            }
            self.prepare_wait_for(GATE)?;
            limit = POLL_INTERVAL;
        }
        Ok(())
    }
}
