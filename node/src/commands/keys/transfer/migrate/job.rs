//! One running MIGRATE: reads the keys, sends them, and deletes those that have not changed since they were
//! read.

use super::MigrateArgs;
use super::key::{MigratingKey, Progress};
use super::linked::{self, LinkedNames};
use super::part::{Destination, Packed, Part};
use super::protected::{self, Receipt};
use crate::clients::deferred_reply::Answer;
use crate::clients::outgoing::{Target, TargetIoError, count_promotable_replicas};
use crate::commands::framework::invoke::relock::{self, ResumeError};
use crate::core::NodeCore;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::key_moves::KeyMove;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::deferred_cleanup::{Interest, StaleInterest};
use capstan_node_store::moving::{self, KeyTransfer};
use capstan_node_store::object::Kind;
use capstan_node_store::watch::Watched;
use capstan_node_store::{Access, Data, StoredEntry};
use capstan_proto::ids::NodeId;
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The error for a key that was modified during its transfer, and so is not deleted from this node.
pub(super) const CHANGED: &str =
    "a key was changed while it was sent: it stays here, and the target may have its old value";
const NOT_OURS: &str =
    "this node no longer serves the keys and has not removed them: the target may also have them";
const CONNECT_TIMEOUT: &str = "IOERR error or timeout connecting to the client";
const CRASHED: &str = "internal error: keys that were sent may also still be on this node";

/// Dropping a `MigrateJob` with more keys than this takes too long for a worker thread.
const INLINE_DROP_KEYS_MAX: usize = 1024;

/// What MIGRATE replies, and when.
pub(super) struct Outcome {
    pub(super) failure: Option<Error>,
    pub(super) conditions: ReplyConditions,
}

/// The state of one MIGRATE command. Dropping it releases the writers that wait for its keys.
pub(super) struct MigrateJob {
    pub(super) core: Arc<NodeCore>,
    pub(super) order: MigrateArgs,
    db: u8,
    transfer: Arc<KeyTransfer>,
    /// The keys' slots, with this node's access to each when the command started.
    slots: Vec<(Slot, Access)>,
    migrating_keys: Vec<MigratingKey>,
    /// The number of keys read so far.
    read: usize,
    /// The id of the target that keys were last sent to, if it has one.
    target_node: Option<NodeId>,
    /// The ticket that accompanies each key, if the target is another shard of this cluster.
    pub(super) ticket: Option<String>,
    /// The first error, if any.
    pub(super) failure: Option<Error>,
}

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
        linked: &LinkedNames,
    ) -> Box<Self> {
        let transfer = KeyTransfer::new(core.now().after(order.timeout.min(moving::WAIT_MAX)));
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
            is_protected: false,
            is_linked: linked.contains(key.bytes),
            watched: Watched::default(),
            progress: Progress::OnlyHere,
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
            ticket: None,
            failure: None,
        })
    }

    /// Returns whether this node's shard owned the keys' slots when the command started.
    pub(super) fn is_owner(&self) -> bool {
        self.slots.iter().all(|(_, access)| *access != Access::Importing)
    }

    /// Returns whether a target in another shard of this cluster would get the keys by `within_cluster.rs`.
    pub(super) fn may_move_within_cluster(&self) -> bool {
        !self.order.copy && self.core.key_moves.is_in_force(&self.core.engine.topology())
    }

    pub(super) fn names(&self) -> Vec<Box<[u8]>> {
        self.migrating_keys.iter().map(|it| it.key.clone()).collect()
    }

    /// Returns the keys that may exist both here and on the target.
    pub(super) fn doubtful_keys(&self) -> Vec<Box<[u8]>> {
        self.migrating_keys.iter().filter(|it| it.is_doubtful()).map(|it| it.key.clone()).collect()
    }

    /// Returns whether the target has acknowledged any key.
    pub(super) fn has_arrivals(&self) -> bool {
        self.migrating_keys.iter().any(|it| it.progress == Progress::Arrived)
    }

    /// Serializes the next keys into a `Part`, to be sent in one round trip. Their lanes must be locked.
    pub(super) fn next_part(&mut self, data: &mut Data<'_>) -> Part {
        let mut part = Part::new(data.now());
        while let Some(migrating_key) = self.migrating_keys.get_mut(self.read).filter(|_| !part.is_full()) {
            let number = self.read;
            self.read += 1;
            let Some(entry) = data.peek_value(migrating_key.key()) else { continue };
            part.add(number, entry);
            (migrating_key.expires, migrating_key.is_protected) = (entry.expires(), entry.is_protected());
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
    pub(super) fn remove(&mut self, data: &mut Data<'_>) -> bool {
        let (now, mut unchanged, mut all) = (data.now(), Vec::new(), true);
        let is_binding = self.transfer.is_binding();
        let mut must_keep_linked_keys = (self.migrating_keys.iter())
            .any(|it| it.is_linked && it.progress != Progress::Arrived && data.peek(it.key()).is_some());
        for migrating_key in self.migrating_keys.iter_mut().filter(|it| it.progress == Progress::Arrived) {
            let kind = data.peek(migrating_key.key()).map(StoredEntry::kind);
            // No command changes a key during a binding transfer. Its fields or members expire at the target too.
            if !migrating_key.watched.is_dirty() || is_binding && matches!(kind, Some(Kind::Hash | Kind::Set))
            {
                unchanged.push(migrating_key);
            } else if kind.is_some() || !is_binding && migrating_key.expires.is_none_or(|at| at > now) {
                all = false;
                must_keep_linked_keys |= migrating_key.is_linked;
            }
        }
        for migrating_key in unchanged.into_iter().filter(|it| !(it.is_linked && must_keep_linked_keys)) {
            self.core.key_moves.delete(data, migrating_key.key());
            migrating_key.progress = Progress::Removed;
        }
        if !self.migrating_keys.iter().any(MigratingKey::is_doubtful) {
            self.transfer.mark_decided();
        }
        all
    }

    /// Sends the keys, starting with those already read into `first`, deletes them here unless COPY was
    /// given, and returns MIGRATE's reply.
    pub(super) async fn run(self: Box<Self>, first: Option<Part>) -> Answer {
        match self.transfer(first).await {
            Some(Outcome { failure, conditions }) => {
                Answer { reply: failure.map_or(Ok(Some(b"+OK\r\n".to_vec())), Err), conditions }
            }
            None => Answer::without_data(Err(Error::err(CRASHED))),
        }
    }

    /// Ends the job, so that the writers to its keys go on.
    pub(super) fn release(self: Box<Self>) {
        if self.migrating_keys.len() > INLINE_DROP_KEYS_MAX {
            tokio::task::spawn_blocking(move || drop(self));
        }
    }

    /// Connects to the target, and moves or copies the keys there. Returns `None` if a thread panicked, in which case
    /// the keys may remain.
    async fn transfer(mut self: Box<Self>, first: Option<Part>) -> Option<Outcome> {
        let connected = match self.connect().await {
            Ok(target) => self.begin_key_move(target.node).await.map(|key_move| (key_move, target)),
            Err(error) => Err(error),
        };
        let (mut job, conditions) = match connected {
            Ok((Some(key_move), target)) => {
                return Box::pin(self.move_to_shard(key_move, target, first)).await;
            }
            Ok((None, target)) => self.move_to_server(target, first).await?,
            Err(error) => {
                self.fail(error);
                self.conditions_of_a_read().await?
            }
        };
        let failure = job.failure.take();
        job.release();
        Some(Outcome { failure, conditions })
    }

    /// Begins a move within the cluster, if `target` belongs to another shard.
    async fn begin_key_move(&self, target: Option<NodeId>) -> Result<Option<KeyMove>, Error> {
        let (Some(node), [(slot, _)], true) = (target, &self.slots[..], self.may_move_within_cluster())
        else {
            return self.check_has_no_links().map(|()| None);
        };
        let begun = self.core.key_moves.begin(*slot, node, self.order.timeout).await;
        let key_move = begun.map_err(|error| Error::err(error.to_string()))?;
        if key_move.is_none() {
            return self.check_has_no_links().map(|()| None);
        }
        self.transfer.bind(*slot);
        // A write or another MIGRATE may have passed before the transfer became binding.
        if self.transfer.is_past_time_limit(self.core.now()) {
            return Err(Error::Custom(CONNECT_TIMEOUT.into()));
        }
        Ok(key_move)
    }

    fn check_has_no_links(&self) -> Result<(), Error> {
        self.migrating_keys.iter().find(|it| it.is_linked).map_or(Ok(()), |it| Err(linked::refusal(&it.key)))
    }

    /// Moves or copies the keys to a server that cannot reconcile them: one outside this cluster, or any below feature
    /// level 11.
    async fn move_to_server(
        mut self: Box<Self>,
        target: Target,
        first: Option<Part>,
    ) -> Option<(Box<Self>, ReplyConditions)> {
        let mut target = Some(target);
        self = self.send_all(&mut target, first).await?;
        let mut removes = !self.order.copy && self.has_arrivals();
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
        self.keep_connection(target);
        if !removes {
            return self.conditions_of_a_read().await;
        }
        let removed;
        (self, removed) = self.with_lanes(Self::remove).await?;
        let (all, conditions) = removed.unwrap_or((true, ReplyConditions::default()));
        if !all {
            self.fail(Error::err(CHANGED));
        }
        Some((self, conditions))
    }

    /// Sends all keys, starting with `first`, if that was read already. `target` is `None` afterwards if the
    /// connection has failed.
    pub(super) async fn send_all(
        mut self: Box<Self>,
        target: &mut Option<Target>,
        mut first: Option<Part>,
    ) -> Option<Box<Self>> {
        while first.is_some() || self.read < self.migrating_keys.len() {
            let mut part = first.take();
            if part.is_none() {
                let next;
                (self, next) = self.with_lanes(Self::next_part).await?;
                part = next.map(|(part, _)| part);
            }
            let Some(part) = part.filter(|part| !part.is_empty()) else { break };
            let Some(connection) = target.take() else { break };
            match self.send(connection, part).await {
                Ok(connection) => *target = Some(connection),
                Err(error) => {
                    self.fail(error);
                    break;
                }
            }
        }
        Some(self)
    }

    /// Returns the conditions for the reply of a MIGRATE that has removed nothing. Any reply other than NOKEY reveals
    /// that a key existed. In strict mode it must therefore wait, like a read, until the in-sync set has the writes
    /// that it saw (I8).
    pub(super) async fn conditions_of_a_read(self: Box<Self>) -> Option<(Box<Self>, ReplyConditions)> {
        if !self.core.engine.log.in_sync().is_of_strict_shard() {
            return Some((self, ReplyConditions::default()));
        }
        let (job, looked) = self.with_lanes(|_, _| ()).await?;
        Some((job, looked.map(|((), conditions)| conditions).unwrap_or_default()))
    }

    /// Caches the connection to the target, if it still works.
    pub(super) fn keep_connection(&self, target: Option<Target>) {
        if let Some(target) = target {
            self.core.targets.keep(self.order.to.clone(), target, self.core.now());
        }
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
    pub(super) fn fail(&mut self, error: Error) {
        self.failure.get_or_insert(error);
    }

    /// Returns a cached connection to the target, or else a new one.
    async fn connect(&self) -> Result<Target, Error> {
        match self.core.targets.take(&self.order.to, self.order.timeout) {
            Some(target) => Ok(target),
            None => self.connect_anew().await,
        }
    }

    async fn connect_anew(&self) -> Result<Target, Error> {
        let NodeCore { engine, targets, clients, .. } = &*self.core;
        Target::connect(engine, targets, clients, &self.order.to, self.order.timeout).await
    }

    /// Sends the keys of `part` to the target, and reads the target's reply for each key.
    async fn send(&mut self, mut target: Target, part: Part) -> Result<Target, Error> {
        let command = if self.core.engine.is_sharded { "RESTORE-ASKING" } else { "RESTORE" };
        let replace = self.order.replace.then(|| "REPLACE".to_owned());
        let ticket = self.ticket.iter().flat_map(|ticket| ["TICKET".to_owned(), ticket.clone()]);
        let destination = if self.ticket.is_some() { Destination::Shard } else { Destination::Server };
        let options: Vec<String> = replace.into_iter().chain(ticket).collect();
        let packed = if part.is_heavy() {
            let packing = tokio::task::spawn_blocking(move || part.pack(command, destination, &options));
            packing.await.map_err(|_| Error::err(CRASHED))?
        } else {
            part.pack(command, destination, &options)
        };
        packed.numbers.iter().for_each(|number| self.set_progress(*number, Progress::Sent));
        if let Err(trouble) = self.exchange(&mut target, &packed, Progress::OnlyHere).await {
            if !target.was_closed_before(trouble) {
                return Err(trouble.into());
            }
            target = self.connect_anew().await?;
            // The target may refuse a key because it has arrived the first time.
            self.exchange(&mut target, &packed, Progress::Sent).await?;
        }
        Ok(target)
    }

    /// Writes `packed`, and reads the replies. A key that the target refuses gets the progress `if_refused`.
    async fn exchange(
        &mut self,
        target: &mut Target,
        packed: &Packed,
        if_refused: Progress,
    ) -> Result<(), TargetIoError> {
        self.target_node = target.node;
        for piece in &packed.pieces {
            target.write(piece).await?;
        }
        let mut stray_marks = Vec::new();
        for &number in &packed.numbers {
            let is_protected = self.migrating_keys[number].is_protected;
            let receipt = if is_protected && packed.destination == Destination::Server {
                protected::read_receipt(target).await?
            } else {
                Receipt::of_restore(&target.line().await?)
            };
            let is_refused = receipt.progress == Progress::OnlyHere;
            self.set_progress(number, if is_refused { if_refused } else { receipt.progress });
            stray_marks.extend(receipt.has_stray_mark.then_some(number));
            receipt.error.into_iter().for_each(|error| self.fail(error));
        }
        for number in stray_marks {
            protected::clear_stray_mark(target, &self.migrating_keys[number].key).await?;
        }
        Ok(())
    }

    fn set_progress(&mut self, number: usize, progress: Progress) {
        if let Some(migrating_key) = self.migrating_keys.get_mut(number) {
            migrating_key.progress = progress;
        }
    }

    /// Locks the keys' lanes again and calls `act`, on a blocking thread. Returns `None` if that thread
    /// panicked. Otherwise returns the job with the result of `act`, or with `None` if this node no longer
    /// serves the keys.
    pub(super) async fn with_lanes<T: Send + 'static>(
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
