//! Keeps one copy of each key while MIGRATE moves keys between two shards of this cluster (rule `one-copy-counts`).
//!
//! The *sender* is the shard that runs MIGRATE, and the *receiver* is its target. From feature level 11:
//!
//! 1. The sender holds back writes to the keys, and sends each with a [`Ticket`]. The receiver's primary remembers
//!    them (`arrivals.rs`).
//! 2. The sender deletes the keys once they are durable at the receiver (`durable.rs`).
//! 3. The sender *hands the keys over*: it waits until the deletion is durable, and tells the receiver its position.
//!    Only then does it redirect writes.
//!
//! If a step fails, the sender *reconciles* the keys. It asks the receiver for a verdict (`verdict.rs`), for as long as
//! that takes, and holds back writes until one of the two copies is deleted. A new primary does not know what its
//! predecessor had sent. So it reconciles every key of each migrating slot before it serves that slot.
//!
//! `sender.rs` and `receiver.rs` are the two sides, and `link.rs` connects them.

mod arrivals;
mod durable;
mod gathered;
pub(crate) mod link;
mod receiver;
mod sender;
mod ticket;
pub mod verdict;

pub use sender::{BeginError, KeyMove};
pub use ticket::Ticket;

use crate::engine::Engine;
use crate::replication::Replication;
use crate::view::lease::PrimaryRole;
use arrivals::Arrivals;
use capstan_node_resp::key::Key;
use capstan_node_store::events::Class;
use capstan_node_store::moving::KeyTransfer;
use capstan_node_store::{Access, Change, Data, Locked};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::Mark;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Semaphore, watch};

/// The only database of a sharded cluster.
const DATABASE: u8 = 0;
/// Maximum number of MIGRATE commands whose keys are being moved, handed over or reconciled.
const MOVES_MAX: usize = 4096;
/// Maximum number of simultaneous questions whether a shard has emptied a slot.
const EMPTINESS_REQUESTS_MAX: usize = 16;

/// This node's part in key-by-key moves.
#[allow(missing_debug_implementations)]
pub struct KeyMoves {
    engine: Arc<Engine>,
    replication: Arc<Replication>,
    /// `None` unless this node is a primary.
    state: Mutex<Option<EpochState>>,
    links: link::IdleLinks,
    /// Limits the connections that ask whether a shard has emptied a slot, however many slots wait.
    emptiness_requests: Semaphore,
    /// The number of moves that this process has begun.
    begun: AtomicU64,
    /// The slot of each MIGRATE that has not finished, by the number of its move.
    unfinished: Mutex<BTreeMap<u64, Slot>>,
    /// Passes [`EpochState::wanted_floor`] to the control path.
    wanted_floor: watch::Sender<Position>,
}

/// The state of a primary, which ends with its epoch.
struct EpochState {
    role: PrimaryRole,
    arrivals: Arrivals,
    /// A batch that includes everything on which this node has based a verdict, or 0.
    verdict_batch: u64,
    /// The highest position to which a move has needed the shard's floor to rise.
    wanted_floor: Position,
    /// The slots that have been importing since before the epoch began.
    inherited_imports: BTreeSet<Slot>,
    /// The migrating slots that clients wait for, because any of their keys may have two copies.
    unreconciled: BTreeMap<Slot, Arc<KeyTransfer>>,
    /// The slots of this shard that other shards are emptying, including those that this node has stopped waiting for.
    awaited_slots: BTreeSet<gathered::AwaitedSlot>,
}

impl KeyMoves {
    pub(crate) fn new(replication: Arc<Replication>) -> Arc<Self> {
        let (engine, (state, links, begun, unfinished, wanted_floor)) =
            (Arc::clone(&replication.engine), Default::default());
        let emptiness_requests = Semaphore::new(EMPTINESS_REQUESTS_MAX);
        Arc::new(Self {
            engine,
            replication,
            state,
            links,
            emptiness_requests,
            begun,
            unfinished,
            wanted_floor,
        })
    }

    /// Returns whether moves within the cluster follow this module's protocol.
    #[must_use]
    pub fn is_in_force(&self, topology: &Topology) -> bool {
        self.engine.is_sharded
            && topology.level >= Level::MIGRATE_TICKETS
            && self.engine.env.rules.on(Rule::OneCopyCounts)
    }

    /// Follows a new cluster state, in which this node has `role`. Must be called before that state takes effect.
    pub fn follow(self: &Arc<Self>, topology: &Topology, role: Option<PrimaryRole>) {
        self.follow_own_marks(topology, role);
        let Some(role) = role.filter(|_| self.is_in_force(topology)) else { return };
        let (new, resumed) =
            self.with_state(role, |state| state.follow_awaited_slots(topology)).unwrap_or_default();
        new.into_iter().for_each(|awaited| self.await_keys(role, awaited, topology.version));
        // An interrupted tool may have left two copies of a key, which only the wait has kept equal.
        self.with_state(role, |state| self.reconcile_slots(state, topology, resumed));
    }

    /// Holds back the clients of each slot until all its keys are reconciled with the shard that it is migrating to.
    fn reconcile_slots(
        self: &Arc<Self>,
        state: &mut EpochState,
        topology: &Topology,
        slots: Vec<(Slot, ShardId)>,
    ) {
        let mut by_receiver = BTreeMap::<ShardId, Vec<Slot>>::new();
        for (slot, receiver) in slots {
            let hold = KeyTransfer::new(self.engine.now());
            hold.bind(slot);
            state.unreconciled.insert(slot, hold);
            by_receiver.entry(receiver).or_default().push(slot);
        }
        for (receiver, slots) in by_receiver {
            let Some(epoch) = topology.shards.get(&receiver).map(|shard| shard.epoch) else { continue };
            let receiver = PrimaryRole { shard: receiver, epoch };
            self.engine.spawn(sender::reconcile_inherited(Arc::clone(self), state.role, receiver, slots));
        }
    }

    fn follow_own_marks(self: &Arc<Self>, topology: &Topology, role: Option<PrimaryRole>) {
        let mut guard = self.state.lock();
        if let Some(state) = guard.as_mut().filter(|state| Some(state.role) == role) {
            // Clients may write any key of a slot that an operator has closed, so its keys can no longer be reconciled.
            let shard = state.role.shard;
            let is_closed =
                |slot| topology.owner(slot) == Some(shard) && !topology.open.contains_key(&(slot, shard));
            state.unreconciled.extract_if(.., |slot, _| is_closed(*slot)).for_each(|(_, hold)| hold.end());
            state.arrivals.forget_abandoned(&self.engine.topology(), topology);
            state.inherited_imports.retain(|slot| topology.open.contains_key(&(*slot, shard)));
            return;
        }
        let new_state = |role| EpochState {
            role,
            arrivals: Arrivals::default(),
            verdict_batch: 0,
            wanted_floor: Position::default(),
            inherited_imports: BTreeSet::new(),
            unreconciled: BTreeMap::new(),
            awaited_slots: BTreeSet::new(),
        };
        let ended = std::mem::replace(&mut *guard, role.map(new_state));
        ended.iter().flat_map(|ended| ended.unreconciled.values()).for_each(|hold| hold.end());
        let Some(state) = guard.as_mut().filter(|_| self.is_in_force(topology)) else { return };
        let mut migrating = Vec::new();
        for (&(slot, _), mark) in topology.open.iter().filter(|((_, shard), _)| *shard == state.role.shard) {
            match mark {
                Mark::Migrating { to } => migrating.push((slot, *to)),
                Mark::Importing { .. } | Mark::Emptying { .. } => _ = state.inherited_imports.insert(slot),
            }
        }
        self.reconcile_slots(state, topology, migrating);
    }

    /// Returns what the commands for `slot` must wait for, if this node has not reconciled the slot since it became the
    /// primary.
    #[must_use]
    pub fn unreconciled(&self, slot: Slot) -> Option<Arc<KeyTransfer>> {
        self.state.lock().as_ref()?.unreconciled.get(&slot).cloned()
    }

    /// Returns whether a key of `slot` that this shard has sent may still have two copies.
    #[must_use]
    pub fn has_keys_in_transit(&self, slot: Slot) -> bool {
        self.unreconciled(slot).is_some() || self.unfinished.lock().values().any(|moving| *moving == slot)
    }

    /// Closes idle connections, and forgets the keys of closed slots.
    pub fn sweep(&self, now: BootInstant) {
        self.links.sweep(now);
        if let Some(state) = &mut *self.state.lock() {
            state.arrivals.sweep(&self.engine.topology(), now);
        }
    }

    /// Returns a receiver of the position to which the control path must raise this shard's floor.
    #[must_use]
    pub fn wanted_floor(&self) -> watch::Receiver<Position> {
        self.wanted_floor.subscribe()
    }

    /// Deletes `key`, if it exists, because the copy in another shard counts.
    pub fn delete(&self, data: &mut Data<'_>, key: Key<'_>) {
        if data.peek(key).is_some() {
            data.apply(key, Change::DELETE);
            data.notify(Class::GENERIC, "del", key);
        }
        if let Some(state) = &mut *self.state.lock() {
            state.arrivals.forget(key.slot, key.hash);
        }
    }

    /// Calls `act` unless `role` has ended.
    fn with_state<T>(&self, role: PrimaryRole, act: impl FnOnce(&mut EpochState) -> T) -> Option<T> {
        self.state.lock().as_mut().filter(|state| state.role == role).map(act)
    }

    /// Locks the lane of `slot`, and calls `act` if this node may change the slot's keys in `role` (rule
    /// `check-under-lane-lock`). Blocking.
    fn with_slot<T>(&self, role: PrimaryRole, slot: Slot, act: impl FnOnce(&mut Data<'_>) -> T) -> Option<T> {
        let Engine { lanes, serving, .. } = &*self.engine;
        let lane = lanes.lock(lanes.of(slot));
        let now = self.engine.now();
        let is_writable = match lane.slot(slot).access() {
            Access::Mine | Access::Migrating | Access::Importing => true,
            // A primary that is handing over its role, or that follows a source, must add nothing to its log.
            Access::Elsewhere | Access::Unassigned => self.engine.view().serves_its_shard(),
            Access::Paused | Access::Following | Access::Replica | Access::Staged => false,
        };
        let has_lease = serving.covers(now) && serving.tenure(now).epoch == role.epoch;
        (is_writable && has_lease && !lane.is_stale()).then_some(())?;
        self.with_state(role, |_| ())?;
        Some(act(&mut Data::new(lanes, Locked::One(lane), DATABASE, self.engine.wall_time())))
    }

    fn key<'k>(&self, slot: Slot, bytes: &'k [u8]) -> Key<'k> {
        Key { bytes, slot, hash: self.engine.lanes.hash(bytes) }
    }

    /// Returns a batch that includes every change so far.
    fn newest_batch(&self) -> u64 {
        self.engine.lanes.open_batch().newest()
    }
}
