//! Clients that are blocked in XREAD, XREADGROUP, or a read of a registered type.
//!
//! They differ from clients that pop in two ways. Each reader has its own condition, so a new entry is
//! offered to all of them. And a reader can become ready without a command on this node: when a replica
//! receives an entry, the stream expires or is evicted, or a pending entry has been idle for long enough. The
//! reader is then nudged, and checks its keys itself.

use super::serving::PendingAnswer;
use super::{Blocking, Recipient, Waiter, Wanted, enqueue, until_served};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::view::route::{self, KeyPresence, Refusal};
use capstan_node_engine::view::slot_pause::PauseAction;
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::object::Kind;
use capstan_node_store::waiting::{self, Ready};
use capstan_node_store::{Access, Data, LaneGuard, Locked};
use capstan_proto::env::{BootInstant, BoxFuture};
use std::sync::Arc;
use std::time::Duration;

/// The delay before a reader retries a key that it could not check.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The parameters of a blocking read.
#[allow(missing_debug_implementations)]
pub struct Reader {
    /// How to serve the blocked client. `wanted.attempt` must handle a key of any type, and a missing key.
    pub wanted: Wanted,
    /// Whether serving the reader changes the stream.
    pub writes: bool,
    /// If set, the reader checks its keys at this interval, even if it is not notified of a change.
    pub every: Option<Duration>,
    /// Returns whether writes are paused at the given time.
    pub is_paused: Box<dyn Fn(BootInstant) -> bool + Send + Sync>,
    /// The maximum time to wait, or `None` for no limit.
    pub timeout: Option<Duration>,
}

/// Blocks a client on the streams `keys`, whose lanes must be locked. Must not be called inside a
/// transaction.
pub fn wait<'k>(
    engine: &Arc<Engine>,
    blocking: &Arc<Blocking>,
    client: Recipient,
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    reader: Reader,
) -> DeferredReply {
    let (_, answer) = begin(engine, blocking, client, data, keys, reader);
    DeferredReply::new(OnDisconnect::Cancel, answer)
}

/// Enqueues a reader. Returns its poller, and the future that runs the poller until the wait ends.
pub(super) fn begin<'k>(
    engine: &Arc<Engine>,
    blocking: &Arc<Blocking>,
    client: Recipient,
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    Reader { wanted, writes, every, is_paused, timeout }: Reader,
) -> (Arc<KeyPoller>, BoxFuture<'static, Answer>) {
    let ends_without_key = writes || wanted.kind == Kind::Registered;
    let terms = super::EndConditions { has_timeout: timeout.is_some(), ends_without_key };
    let (place, receiver) = enqueue(&engine.lanes, blocking, client, data, keys, wanted, terms);
    let waiter = Arc::clone(&place.waiter);
    let poller = Arc::new(KeyPoller { engine: Arc::clone(engine), waiter, writes, is_paused });
    let looking = Arc::clone(&poller);
    let answer = Box::pin(async move {
        tokio::select! {
            biased;
            answer = until_served(place, receiver, timeout) => answer,
            never = looking.run(every) => match never {},
        }
    });
    (poller, answer)
}

/// Tries to serve each client that is blocked reading `ready`, which has a value of type `kind`, in arrival order.
pub(super) fn serve_key(data: &mut Data<'_>, ready: &Ready, kind: Kind, served: &mut Vec<PendingAnswer>) {
    let key = ready.key();
    let readers = data.lane(key.slot).waiting.all(ready.db, key.bytes).filter(|it| it.kind() == kind);
    let readers: Vec<Arc<Waiter>> = readers.cloned().filter_map(|it| Arc::downcast(it).ok()).collect();
    for waiter in &readers {
        served.extend(offer(data, waiter, key));
    }
}

/// Tries to serve a reader from one key.
fn offer(data: &mut Data<'_>, waiter: &Waiter, key: Key<'_>) -> Option<PendingAnswer> {
    let Some(sender) = waiter.claim() else {
        // Another task has the right to answer this reader. It may be trying a different key and find
        // nothing, so make the reader check its keys again.
        waiting::Waiter::nudge(waiter);
        return None;
    };
    let mut out = Reply::over(Vec::new(), waiter.client.resp);
    let reply = match (waiter.wanted.attempt)(data, &mut out, key) {
        Ok(true) => Ok(out.into_bytes()),
        Err(error) => Err(error),
        Ok(false) => {
            waiter.give_back(sender);
            return None;
        }
    };
    data.lane(key.slot).waiting.remove(waiter.db, key.bytes, waiter);
    Some((sender, reply))
}

/// Whether this node answers for a reader's key.
pub(super) enum KeyState {
    Local,
    /// The key is missing from a MIGRATING slot. Holds the result of [`KeyPoller::redirection`].
    Migrated(Option<Error>),
}

/// Checks the keys of a blocked reader, when notified of a change or at an interval.
pub(super) struct KeyPoller {
    engine: Arc<Engine>,
    waiter: Arc<Waiter>,
    writes: bool,
    is_paused: Box<dyn Fn(BootInstant) -> bool + Send + Sync>,
}

impl KeyPoller {
    pub(super) fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        let keys = self.waiter.keys.iter();
        keys.map(|own| Key { bytes: &own.key, slot: own.slot, hash: self.engine.lanes.hash(&own.key) })
    }

    pub(super) fn resp(&self) -> Resp {
        self.waiter.client.resp
    }

    async fn run(&self, every: Option<Duration>) -> ! {
        loop {
            let nudged = self.waiter.nudged.notified();
            match every {
                Some(every) => _ = tokio::time::timeout(every, nudged).await,
                None => nudged.await,
            }
            for key in Vec::from_iter(self.keys()) {
                while self.poll_key(key).is_none() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Tries to serve the reader from one key. Returns `None` if that is not possible now and should be retried.
    fn poll_key(&self, key: Key<'_>) -> Option<()> {
        waiting::Waiter::is_waiting(&*self.waiter).then_some(())?;
        let lane = self.engine.lanes.enter(self.engine.lanes.of(key.slot)).ok()?;
        let (due, conditions) = self.with_key(lane, key, |data, state| match state {
            KeyState::Local => Some(offer(data, &self.waiter, key)),
            KeyState::Migrated(Some(error)) => Some(Some((self.waiter.claim()?, Err(error)))),
            KeyState::Migrated(None) => Some(None),
        })?;
        if let Some((sender, reply)) = due? {
            // Sending fails only if the client has disconnected.
            let _ = sender.send(Answer { reply: reply.map(Some), conditions });
        }
        Some(())
    }

    /// Runs `body` on `lane`, which holds `key`, after the checks of slot and lease that a command makes there (rule
    /// `check-under-lane-lock`). Returns its result and the conditions of a reply, or `None` if a check has failed.
    pub(super) fn with_key<T>(
        &self,
        lane: LaneGuard<'_>,
        key: Key<'_>,
        body: impl FnOnce(&mut Data<'_>, KeyState) -> T,
    ) -> Option<(T, ReplyConditions)> {
        let (engine, lanes) = (&*self.engine, &*self.engine.lanes);
        let now = engine.serving.now(engine.env.clock.as_ref());
        let access = lane.slot(key.slot).access();
        let under_lease = access.serves_reads() && engine.serving.covers(now) && !lane.is_stale();
        let may_look = match self.writes {
            true => {
                under_lease
                    && access.is_served()
                    && !(self.is_paused)(now)
                    && lane.moving.transfer_of(key.hash, now).is_none()
            }
            false => under_lease || access == Access::Replica && engine.readers.admit().is_ok(),
        };
        may_look.then_some(())?;
        let mut data = Data::new(lanes, Locked::One(lane), self.waiter.db, engine.wall_time());
        if !self.writes {
            data.keep_expired();
        }
        let state = if access == Access::Migrating && data.peek(key).is_none() {
            let redirection = self.redirection(&mut data, key);
            // The slot is changing its owner or state, so the redirection may be outdated.
            let is_stale = data.locked().all().any(|lane| lane.is_stale());
            if is_stale || engine.pauses.action_for_slot(now, Some(key.slot)) == PauseAction::Wait {
                return None;
            }
            KeyState::Migrated(redirection)
        } else {
            KeyState::Local
        };
        let result = body(&mut data, state);
        let batch = data.release().batch;
        Some((result, ReplyConditions { batch, under_lease, tenure: engine.serving.tenure(now) }))
    }

    /// Returns the redirection or other error that a new command would get, given that the key `missing` is
    /// absent from a MIGRATING slot. The stream may have moved to the target, so its absence here does not
    /// mean that its consumer group is gone.
    ///
    /// Returns `None` for an XREAD that can go on waiting for its other streams.
    fn redirection(&self, data: &mut Data<'_>, missing: Key<'_>) -> Option<Error> {
        let (keys, slot) = (&self.waiter.keys, missing.slot);
        let some_here = self.keys().any(|key| data.peek(key).is_some());
        let found = KeyPresence { some_here, some_missing: true, are_several: keys.len() > 1 };
        let view = self.engine.view();
        let refusal = route::decide_open(&view, slot, Access::Migrating, found, false).err()?;
        (self.writes || !matches!(refusal, Refusal::Split))
            .then(|| refusal.error(&view, slot, &self.waiter.client.own_ip))
    }
}
