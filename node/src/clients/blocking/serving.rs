//! Serves blocked clients from the keys that a command has just filled.

use super::{Blocking, Waiter, readers};
use crate::clients::deferred_reply::Answer;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::view::serving::Tenure;
use capstan_node_engine::view::slot_pause::PauseAction;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::object::{Collection, Kind, List, Value};
use capstan_node_store::waiting::Ready;
use capstan_node_store::{Access, Data, Locked, StoredEntry, Written};
use capstan_proto::slot::Slot;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a BLMOVE across lanes is tried again while clients are paused or the node has no lease.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Serves the clients that are blocked on keys to which the last command added elements, while its lanes are
/// still locked. Then unlocks the lanes and sends the answers. Returns what the command and those clients have written.
#[cold]
pub fn serve(engine: &Arc<Engine>, tenure: Tenure, mut data: Data<'_>) -> Written {
    let (mut served, mut elsewhere) = (Vec::new(), Vec::new());
    while let Some(ready) = data.take_ready() {
        data.set_db(ready.db);
        if let Some(target) = serve_key(&mut data, &ready, &mut served) {
            elsewhere.push((ready, target));
        }
    }
    let written = data.release();
    let conditions = ReplyConditions { batch: written.batch, under_lease: true, tenure };
    for (sender, reply) in served {
        // If the client has just disconnected, the element is lost, as in Redis.
        let _ = sender.send(Answer { reply: reply.map(Some), conditions });
    }
    for (ready, target) in elsewhere {
        engine.spawn(serve_across(Arc::clone(engine), ready, target));
    }
    written
}

/// Starts a task that tries to serve every blocked client, after a restore has replaced the keys.
pub fn serve_all(engine: &Arc<Engine>, blocking: &Blocking) {
    let mut keys = BTreeSet::new();
    for waiter in blocking.waiting.lock().values() {
        keys.extend(waiter.keys.iter().map(|key| (waiter.db, key.slot, key.key.clone())));
    }
    let task_engine = Arc::clone(engine);
    engine.spawn(async move {
        for (db, slot, bytes) in keys {
            let ready = Ready { db, slot, hash: task_engine.lanes.hash(&bytes), bytes };
            serve_across(Arc::clone(&task_engine), ready, slot).await;
        }
    });
}

/// An answer to send once the lanes are released.
pub(super) type PendingAnswer = (oneshot::Sender<Answer>, Result<Vec<u8>, Error>);

/// Serves the clients that are blocked on one key. If the next one writes to a destination key (as in BLMOVE)
/// whose lane is not locked, stops and returns the destination's slot.
fn serve_key(data: &mut Data<'_>, ready: &Ready, served: &mut Vec<PendingAnswer>) -> Option<Slot> {
    let key = ready.key();
    loop {
        let kind = data.peek(key).map(StoredEntry::kind)?;
        if matches!(kind, Kind::Stream | Kind::Registered) {
            readers::serve_key(data, ready, kind, served);
            return None;
        }
        let list_len =
            data.peek_value(key).and_then(|entry| List::of(Value::of(entry))).map(|list| list.len());
        let waiter = data.lane(key.slot).waiting.first(ready.db, key.bytes, kind, list_len)?;
        let waiter: Arc<Waiter> = Arc::downcast(waiter).ok()?;
        let target = waiter.wanted.target.filter(|slot| !data.holds(*slot));
        if target.is_some() {
            return target;
        }
        data.lane(key.slot).waiting.remove(ready.db, key.bytes, &*waiter);
        let Some(sender) = waiter.claim() else { continue };
        let mut out = Reply::over(Vec::new(), waiter.client.resp);
        match (waiter.wanted.attempt)(data, &mut out, key) {
            Ok(true) => served.push((sender, Ok(out.into_bytes()))),
            Err(error) => served.push((sender, Err(error))),
            Ok(false) if !waiter.give_back(sender) => {}
            Ok(false) => {
                // The waiter stays first in the queue. The key has too little for it, so later waiters are
                // not served either.
                data.lane(key.slot).waiting.put_back(ready.db, key.bytes, waiter);
                return None;
            }
        }
    }
}

/// Serves the clients of `ready` with the lanes of its slot and of `target` locked, which differ only for a BLMOVE. Whatever
/// filled the key has ended, so this write needs its own check of role and lease.
async fn serve_across(engine: Arc<Engine>, ready: Ready, target: Slot) {
    let (ready, offload) = (Arc::new(ready), Offload::of(&engine.env));
    loop {
        let (engine, ready) = (Arc::clone(&engine), Arc::clone(&ready));
        if offload.run(move || try_across(&engine, &ready, target)).await != Some(Attempt::Postponed) {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    Finished,
    Postponed,
}

/// Locks both lanes and serves the key's clients if this node may write (rule `check-under-lane-lock`).
/// Blocking.
fn try_across(engine: &Arc<Engine>, ready: &Ready, target: Slot) -> Attempt {
    let (lanes, slots) = (&engine.lanes, [ready.slot, target]);
    let locked = Locked::Many(lanes.lock_several(|lane| slots.iter().any(|slot| lanes.of(*slot) == lane)));
    let now = engine.now();
    let (tenure, mut may_write) = (engine.serving.tenure(now), engine.serving.covers(now));
    for (slot, lane) in slots.into_iter().filter_map(|slot| Some((slot, locked.lane(lanes.of(slot))?))) {
        match lane.slot(slot).access() {
            Access::Paused => may_write = false,
            // The switchover may be aborted, or may just have been.
            Access::Following
                if engine.pauses.action_for_writes(now) != PauseAction::NotPaused || lane.is_stale() =>
            {
                may_write = false;
            }
            access if access.is_served() => may_write &= !lane.is_stale(),
            // The change of role ends the waits.
            _ => return Attempt::Finished,
        }
    }
    if !may_write {
        return Attempt::Postponed;
    }
    let mut data = Data::new(lanes, locked, ready.db, engine.wall_time());
    data.note_ready(ready.key());
    // Only the blocked clients wait for these writes.
    let _ = serve(engine, tenure, data);
    Attempt::Finished
}
