//! One running MIGRATE: reads the keys, sends them, and deletes those that have not changed since they were
//! read.

use super::MigrateArgs;
use super::part::{Packed, Part};
use crate::clients::deferred_reply::Answer;
use crate::clients::outgoing::{Target, TargetIoError, count_promotable_replicas, refusal};
use crate::commands::framework::invoke::relock::{self, ResumeError};
use crate::core::NodeCore;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::deferred_cleanup::{Interest, StaleInterest};
use capstan_node_store::events::Class;
use capstan_node_store::moving::KeyTransfer;
use capstan_node_store::rdb::payload;
use capstan_node_store::watch::Watched;
use capstan_node_store::{Access, Change, Data};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::NodeId;
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The error for a key that was modified during its transfer, and so is not deleted from this node.
const CHANGED: &str = "a key was changed while it was sent: it stays here, and the target has its old value";
const NOT_OURS: &str =
    "this node no longer serves the keys and has not removed them: the target may also have them";
const CRASHED: &str = "internal error: keys that were sent may also still be on this node";

/// Dropping a `MigrateJob` with more keys than this takes too long for a worker thread.
const INLINE_DROP_KEYS_MAX: usize = 1024;

/// A key that is being migrated.
struct MigratingKey {
    key: Box<[u8]>,
    slot: Slot,
    hash: u64,
    expires: Option<UnixMs>,
    /// Detects changes to the key after it was read.
    watched: Watched,
    /// Whether the target has acknowledged the key.
    arrived: bool,
}

impl MigratingKey {
    fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, slot: self.slot, hash: self.hash }
    }
}

/// The state of one MIGRATE command. Dropping it releases the writers that wait for its keys.
pub(super) struct MigrateJob {
    core: Arc<NodeCore>,
    order: MigrateArgs,
    db: u8,
    transfer: Arc<KeyTransfer>,
    /// The keys' slots, with this node's access to each when the command started.
    slots: Vec<(Slot, Access)>,
    migrating_keys: Vec<MigratingKey>,
    /// The number of keys read so far.
    read: usize,
    /// The id of the target that keys were last sent to, if it has one.
    target_node: Option<NodeId>,
    /// The first error, if any.
    failure: Option<Error>,
}

/// Maximum time that a write to a migrating key waits, whatever the command's timeout.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(10);

impl Drop for MigrateJob {
    fn drop(&mut self) {
        self.transfer.end();
        let lanes = self.core.lanes();
        for MigratingKey { key, slot, watched, .. } in &mut self.migrating_keys {
            lanes.unwatch(watched);
            let (key, what) = (std::mem::take(key), Interest::Moved(self.transfer.clone()));
            lanes.leave(lanes.of(*slot), StaleInterest { db: self.db, key, interest: what });
        }
    }
}

impl MigrateJob {
    /// Starts to migrate `keys`. They must exist, and their lanes must be held.
    pub(super) fn begin(
        core: Arc<NodeCore>,
        order: MigrateArgs,
        data: &mut Data<'_>,
        keys: &[Key<'_>],
    ) -> Box<Self> {
        let transfer = KeyTransfer::new(core.now().after(order.timeout.min(WRITER_WAIT_MAX)));
        let mut slots = BTreeMap::new();
        for key in keys {
            let lane = data.lane(key.slot);
            slots.insert(key.slot, lane.slot(key.slot).access());
            if !order.copy {
                lane.moving.add(key.hash, &transfer);
            }
        }
        let migrating_key = |key: &Key<'_>| MigratingKey {
            key: key.bytes.into(),
            slot: key.slot,
            hash: key.hash,
            expires: None,
            watched: Watched::default(),
            arrived: false,
        };
        let (db, migrating_keys) = (data.db(), keys.iter().map(migrating_key).collect());
        let slots = slots.into_iter().collect();
        Box::new(Self {
            core,
            order,
            db,
            transfer,
            slots,
            migrating_keys,
            read: 0,
            target_node: None,
            failure: None,
        })
    }

    /// Serializes the next keys into a `Part`, to be sent in one round trip. Their lanes must be locked.
    pub(super) fn next_part(&mut self, data: &mut Data<'_>) -> Part {
        let (mut part, now) = (Part::default(), data.now());
        while let Some(migrating_key) = self.migrating_keys.get_mut(self.read).filter(|_| !part.is_full()) {
            let number = self.read;
            self.read += 1;
            let Some(entry) = data.peek(migrating_key.key()) else { continue };
            let (expires, value) = (entry.expires(), payload::write_unsealed(entry));
            let ttl = expires.map_or(0, |at| at.0.saturating_sub(now.0).max(1));
            part.add(number, &migrating_key.key, ttl, value);
            migrating_key.expires = expires;
            if !self.order.copy {
                let key =
                    Key { bytes: &migrating_key.key, slot: migrating_key.slot, hash: migrating_key.hash };
                data.watch(key, &mut migrating_key.watched);
            }
        }
        part
    }

    /// Deletes the keys that the target has acknowledged and that have not changed since they were read.
    /// Returns `false` if an acknowledged key has changed other than by expiring. The lanes must be locked.
    fn remove(&mut self, data: &mut Data<'_>) -> bool {
        let (now, mut unchanged, mut all) = (data.now(), Vec::new(), true);
        for migrating_key in self.migrating_keys.iter().filter(|migrating_key| migrating_key.arrived) {
            let is_there = data.peek(migrating_key.key()).is_some();
            if !migrating_key.watched.is_dirty() {
                unchanged.push(migrating_key);
            } else if is_there || migrating_key.expires.is_none_or(|at| at > now) {
                all = false;
            }
        }
        for migrating_key in unchanged {
            // The command may list a key twice.
            if data.peek(migrating_key.key()).is_some() {
                data.apply(migrating_key.key(), Change::DELETE);
                data.notify(Class::GENERIC, "del", migrating_key.key());
            }
        }
        all
    }

    /// Sends the keys, starting with those already read into `first`, deletes them here unless COPY was
    /// given, and returns MIGRATE's reply.
    pub(super) async fn run(self: Box<Self>, first: Part) -> Answer {
        match self.transfer(first).await {
            Some((mut job, conditions)) => {
                let reply = job.failure.take().map_or(Ok(Some(b"+OK\r\n".to_vec())), Err);
                if job.migrating_keys.len() > INLINE_DROP_KEYS_MAX {
                    tokio::task::spawn_blocking(move || drop(job));
                }
                Answer { reply, conditions }
            }
            None => Answer::without_data(Err(Error::err(CRASHED))),
        }
    }

    /// Sends the keys to the target, and deletes them here unless COPY was given. Returns `None` if a thread
    /// panicked, in which case the keys may remain.
    async fn transfer(mut self: Box<Self>, mut part: Part) -> Option<(Box<Self>, ReplyConditions)> {
        let mut target = None;
        while !part.is_empty() {
            if let Err(error) = self.send(&mut target, part).await {
                self.fail(error);
                break;
            }
            if self.read == self.migrating_keys.len() {
                break;
            }
            let next;
            (self, next) = self.with_lanes(Self::next_part).await?;
            part = next.map(|(part, _)| part).unwrap_or_default();
        }
        let mut removes =
            !self.order.copy && self.migrating_keys.iter().any(|migrating_key| migrating_key.arrived);
        let engine = &self.core.engine;
        let has_replicas = count_promotable_replicas(&engine.topology(), self.target_node) > 0;
        if removes && (engine.log.wal().is_on() || has_replicas) {
            if let Some(to) = &mut target
                && let Err(error) = Self::until_stored(&self.core, to).await
            {
                // This error replaces any earlier error such as BUSYKEY, from which the client would
                // conclude that the other keys were moved.
                (self.failure, target) = (Some(error), None);
            }
            removes = target.is_some();
        }
        if let Some(target) = target {
            self.core.targets.keep(self.order.to.clone(), target, self.core.now());
        }
        if !removes && self.core.engine.log.in_sync().is_of_strict_shard() {
            // Any reply other than NOKEY reveals that a key existed. In strict mode it must therefore wait,
            // like a read, until the in-sync set has the writes that it saw (I8).
            let (job, looked) = self.with_lanes(|_, _| ()).await?;
            return Some((job, looked.map(|((), conditions)| conditions).unwrap_or_default()));
        }
        if !removes {
            return Some((self, ReplyConditions::default()));
        }
        let removed;
        (self, removed) = self.with_lanes(Self::remove).await?;
        let (all, conditions) = removed.unwrap_or((true, ReplyConditions::default()));
        if !all {
            self.fail(Error::err(CHANGED));
        }
        Some((self, conditions))
    }

    /// Waits for the target's disk and replicas. Otherwise the deletion here could survive a crash or a failover
    /// that the keys there do not.
    async fn until_stored(core: &NodeCore, target: &mut Target) -> Result<(), Error> {
        if core.engine.log.wal().is_on() {
            target.sync().await?;
        }
        target.until_replicated(&core.engine).await
    }

    /// Records an error. Only the first one is returned to the client.
    fn fail(&mut self, error: Error) {
        self.failure.get_or_insert(error);
    }

    /// Sends the keys of `part` to the target, and reads the target's reply for each key.
    async fn send(&mut self, to: &mut Option<Target>, part: Part) -> Result<(), Error> {
        let command = if self.core.engine.is_sharded { "RESTORE-ASKING" } else { "RESTORE" };
        let replace = self.order.replace;
        let packed = if part.is_heavy() {
            let packing = tokio::task::spawn_blocking(move || part.pack(command, replace));
            packing.await.map_err(|_| Error::err(CRASHED))?
        } else {
            part.pack(command, replace)
        };
        let (core, order) = (self.core.clone(), (self.order.to.clone(), self.order.timeout));
        let connect = || Target::connect(&core.engine, &core.targets, &core.clients, &order.0, order.1);
        let mut target = match to.take().or_else(|| core.targets.take(&order.0, order.1)) {
            Some(target) => target,
            None => connect().await?,
        };
        if let Err(trouble) = self.exchange(&mut target, &packed).await {
            if !target.was_closed_before(trouble) {
                return Err(trouble.into());
            }
            target = connect().await?;
            self.exchange(&mut target, &packed).await?;
        }
        *to = Some(target);
        Ok(())
    }

    async fn exchange(&mut self, target: &mut Target, packed: &Packed) -> Result<(), TargetIoError> {
        self.target_node = target.node;
        for piece in &packed.pieces {
            target.write(piece).await?;
        }
        for number in &packed.numbers {
            let line = target.line().await?;
            if let Some(refusal) = refusal(&line) {
                self.fail(refusal);
            } else if let Some(migrating_key) = self.migrating_keys.get_mut(*number) {
                migrating_key.arrived = true;
            }
        }
        Ok(())
    }

    /// Locks the keys' lanes again and calls `act`, on a blocking thread. Returns `None` if that thread
    /// panicked. Otherwise returns the job with the result of `act`, or with `None` if this node no longer
    /// serves the keys.
    async fn with_lanes<T: Send + 'static>(
        mut self: Box<Self>,
        act: fn(&mut Self, &mut Data<'_>) -> T,
    ) -> Option<(Box<Self>, Option<(T, ReplyConditions)>)> {
        loop {
            let under_lanes = move || {
                let (core, slots) = (self.core.clone(), std::mem::take(&mut self.slots));
                let done = relock::resume(&core, self.db, &slots, |data| act(&mut self, data));
                self.slots = slots;
                (self, done)
            };
            let done;
            (self, done) = tokio::task::spawn_blocking(under_lanes).await.ok()?;
            match done {
                Ok(done) => return Some((self, Some(done))),
                Err(ResumeError::Retry) => {
                    let core = self.core.clone();
                    core.engine.pauses.changed(&*core.engine.env.clock).await;
                }
                Err(ResumeError::NotServed) => {
                    self.fail(Error::err(NOT_OURS));
                    return Some((self, None));
                }
            }
        }
    }
}
