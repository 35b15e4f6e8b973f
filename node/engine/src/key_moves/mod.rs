//! Keeps one copy of each key while MIGRATE moves keys between two shards of this cluster (rule `one-copy-counts`).
//!
//! The *sender* is the shard that runs MIGRATE, and the *receiver* is its target. From feature level 11:
//!
//! 1. The sender holds back writes to the keys, and sends each with a [`Ticket`]. The receiver's primary remembers
//!    them (`arrivals.rs`).
//! 2. The sender deletes the keys once they are stable at the receiver (`stable.rs`).
//! 3. The sender *hands the keys over*: it waits until the deletion is stable, and tells the receiver its position.
//!    Only then does it redirect writes.
//!
//! If a step fails, the sender *settles* the keys. It asks the receiver for a verdict (`verdict.rs`), for as long as
//! that takes, and holds back writes until one of the two copies is deleted. A new primary does not know what its
//! predecessor had sent. So it settles every key of each migrating slot before it serves that slot.
//!
//! `sender.rs` and `receiver.rs` are the two sides, and `link.rs` connects them.

mod arrivals;
pub(crate) mod link;
mod receiver;
mod sender;
mod stable;
mod ticket;
pub mod verdict;

pub use sender::{KeyMove, TooManyMoves};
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
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::migration::Mark;
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::Semaphore;

/// The only database of a sharded cluster.
const DATABASE: u8 = 0;
/// Maximum number of MIGRATE commands whose keys are being moved, handed over or settled.
const MOVES_MAX: usize = 4096;

/// This node's part in key-by-key moves.
#[allow(missing_debug_implementations)]
pub struct KeyMoves {
    engine: Arc<Engine>,
    replication: Arc<Replication>,
    /// `None` unless this node is a primary.
    term: Mutex<Option<Term>>,
    links: link::IdleLinks,
    /// The number of moves that this process has begun.
    begun: AtomicU64,
    permits: Arc<Semaphore>,
}

/// The state of a primary, which ends with its epoch.
struct Term {
    role: PrimaryRole,
    arrivals: Arrivals,
    /// A batch that includes everything on which this node has based a verdict, or 0.
    verdict_batch: u64,
    /// The slots that were migrating when the epoch began, and that clients still wait for.
    unsettled: BTreeMap<Slot, Arc<KeyTransfer>>,
}

impl KeyMoves {
    pub(crate) fn new(replication: Arc<Replication>) -> Arc<Self> {
        let (engine, permits) = (Arc::clone(&replication.engine), Arc::new(Semaphore::new(MOVES_MAX)));
        let (term, links, begun) = Default::default();
        Arc::new(Self { engine, replication, term, links, begun, permits })
    }

    /// Returns whether moves within the cluster follow this module's protocol.
    #[must_use]
    pub fn is_in_force(&self, topology: &Topology) -> bool {
        self.engine.is_sharded
            && topology.level >= Level::ELEVENTH
            && self.engine.env.rules.on(Rule::OneCopyCounts)
    }

    /// Follows a new cluster state, in which this node has `role`. Must be called before that state takes effect.
    pub fn follow(self: &Arc<Self>, topology: &Topology, role: Option<PrimaryRole>) {
        let mut term = self.term.lock();
        if let Some(term) = term.as_mut().filter(|term| Some(term.role) == role) {
            // Clients may write any key of a slot that an operator has closed, so its keys can no longer be settled.
            let shard = term.role.shard;
            let is_closed =
                |slot| topology.owner(slot) == Some(shard) && !topology.open.contains_key(&(slot, shard));
            term.unsettled.extract_if(.., |slot, _| is_closed(*slot)).for_each(|(_, hold)| hold.end());
            return;
        }
        let new_term =
            |role| Term { role, arrivals: Arrivals::default(), verdict_batch: 0, unsettled: BTreeMap::new() };
        let ended = std::mem::replace(&mut *term, role.map(new_term));
        ended.iter().flat_map(|ended| ended.unsettled.values()).for_each(|hold| hold.end());
        let Some(term) = term.as_mut().filter(|_| self.is_in_force(topology)) else { return };
        let mut by_receiver = BTreeMap::<ShardId, Vec<Slot>>::new();
        for (&(slot, _), mark) in topology.open.iter().filter(|((_, shard), _)| *shard == term.role.shard) {
            if let Mark::Migrating { to } = mark {
                term.unsettled.insert(slot, KeyTransfer::binding(slot, self.engine.now()));
                by_receiver.entry(*to).or_default().push(slot);
            }
        }
        for (receiver, slots) in by_receiver {
            let Some(epoch) = topology.shards.get(&receiver).map(|shard| shard.epoch) else { continue };
            let receiver = PrimaryRole { shard: receiver, epoch };
            self.engine.spawn(sender::settle_inherited(Arc::clone(self), term.role, receiver, slots));
        }
    }

    /// Returns what the commands for `slot` must wait for, if this node has not settled the slot since it became the
    /// primary.
    #[must_use]
    pub fn unsettled(&self, slot: Slot) -> Option<Arc<KeyTransfer>> {
        self.term.lock().as_ref()?.unsettled.get(&slot).cloned()
    }

    /// Closes idle connections, and forgets the keys of closed slots.
    pub fn sweep(&self, now: BootInstant) {
        self.links.sweep(now);
        if let Some(term) = &mut *self.term.lock() {
            term.arrivals.sweep(&self.engine.topology(), now);
        }
    }

    /// Returns whether this cluster is the source of a standby.
    #[must_use]
    pub fn has_standby(&self) -> bool {
        self.engine.topology().pairing.as_ref().is_some_and(|pairing| pairing.role.is_source())
    }

    /// Deletes `key`, if it exists, because the copy in another shard counts.
    pub fn delete(&self, data: &mut Data<'_>, key: Key<'_>) {
        if data.peek(key).is_some() {
            data.apply(key, Change::DELETE);
            data.notify(Class::GENERIC, "del", key);
        }
        if let Some(term) = &mut *self.term.lock() {
            term.arrivals.forget(key.slot, key.hash);
        }
    }

    /// Calls `act` unless `role` has ended.
    fn with_term<T>(&self, role: PrimaryRole, act: impl FnOnce(&mut Term) -> T) -> Option<T> {
        self.term.lock().as_mut().filter(|term| term.role == role).map(act)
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
        self.with_term(role, |_| ())?;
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
