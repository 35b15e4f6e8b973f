//! Chooses the keys to evict, and deletes them as logged effects (rule `primary-expires-keys`).
//!
//! Evicting in the command's own lane would be cheapest, but that lane may hold no key that the policy
//! allows. With one busy hash tag, it would also evict the hottest keys and keep the cold ones. So keys are
//! chosen from the whole node.
//!
//! A *round* samples groups of buckets evenly across all tables of the node, so every evictable key is
//! equally likely to be sampled, whatever its lane, slot or database. The fraction `1 / maxmemory-samples` of
//! the sample that is most suitable for eviction is kept in a pool until memory is needed. A key that was
//! used in the meantime is spared.
//!
//! Eviction waits only briefly for a lane, and never holds two at once. The caller supplies the time.
//!
//! One thread evicts at a time, and writes maintain no list or index for it. Exact LRU lists would take 16
//! more bytes per key, and make every read write to other entries. Redis' table of the keys with an expiry
//! would cost memory and time on nodes that never evict, so a volatile policy has to scan for its keys.
//!
//! Revisit the single evictor if a node with many workers inserts keys faster than one thread can evict them.

mod weights;

use super::accounts::Account;
use super::effect::{Change, Effect};
use super::entries::Entries;
use super::lane::{Lane, SlotTable};
use super::lanes::Lanes;
use super::raw::StoredEntry;
use super::usage::{SplitMix64, UsageSnapshot};
use capstan_base::slot::Slot;
use capstan_base::time::{BootInstant, UnixMs};
use capstan_node_resp::key::Key;
use std::time::Duration;
use weights::{Probe, Weights};

/// The approximate number of keys that one round of sampling selects for eviction, and the most that one
/// `Evictor::step` evicts.
const ROUND_KEYS: usize = 32;
/// The number of keys that one `Probe` (a sampled spot in a slot's table) typically finds.
const KEYS_PER_PROBE: usize = 5;
/// The number of sampled spots (`Probe`s) whose memory is prefetched together.
const PROBE_BATCH: usize = 32;
/// If eviction has not sampled for this long, it discards its candidates and its cached table sizes as out of
/// date.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// The eviction rank of an expired key. Higher ranks are evicted first, and all other keys rank lower.
const RANK_MAX: u64 = (1 << 48) - 1;
/// The number of random low bits in a candidate's score. They break ties between keys of equal rank.
const TIE_BITS: u32 = 16;

/// Which keys may be evicted, unless they are protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Any key.
    AllKeys,
    /// Only keys with an expiry.
    Volatile,
}

/// Which keys are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The least recently used.
    Lru,
    /// The least recently modified.
    Lrm,
    /// The least frequently used.
    Lfu,
    Random,
    /// The soonest to expire.
    Ttl,
}

/// A `maxmemory-policy` that evicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Which keys may be evicted.
    pub scope: Scope,
    /// Which keys are evicted first.
    pub order: Order,
}

/// The parameters of an eviction step.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    /// The policy in force.
    pub policy: Policy,
    /// `maxmemory-samples`: the number of keys sampled for each one evicted.
    pub samples: usize,
    /// Keys are evicted while the memory that counts against `maxmemory` ([`Account::Counted`]) is above this
    /// many bytes.
    pub target: usize,
    /// The wall-clock time, for expiry.
    pub wall: UnixMs,
    /// The monotonic time, for the age of samples and of MIGRATE transfers.
    pub boot: BootInstant,
}

/// The result of an eviction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Memory is at or below the target.
    Done,
    /// Another step can do more.
    More,
    /// There may be evictable keys, but they cannot be changed at this moment.
    Blocked,
    /// The node has no key that the policy may evict.
    Exhausted,
}

/// A key that was selected for eviction: its bucket, and its rank when it was sampled.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    /// The key's rank, shifted left and followed by [`TIE_BITS`] random bits. Higher scores are evicted
    /// first.
    score: u64,
    slot: Slot,
    bucket: usize,
}

/// The state of a node's eviction between steps.
#[derive(Debug)]
pub struct Evictor {
    rng: SplitMix64,
    weights: Weights,
    probes: Vec<Probe>,
    /// The selected candidates. The last is evicted next.
    pool: Vec<Candidate>,
    /// The policy with which `pool` was last filled, and when.
    last: Option<(Policy, BootInstant)>,
    /// A copy of the key that is being deleted.
    key: Vec<u8>,
}

impl Evictor {
    /// Creates an evictor whose random choices derive from the seed of `lanes`.
    #[must_use]
    pub fn new(lanes: &Lanes) -> Self {
        let (rng, weights) = (SplitMix64(lanes.hash(b"eviction")), Weights::new(lanes.count()));
        Self { rng, weights, probes: Vec::new(), pool: Vec::new(), last: None, key: Vec::new() }
    }

    /// Evicts a few keys, unless memory is already at the target. `may_write` tells whether this node may
    /// still change data, and is called under the lock of each key's lane (rule `check-under-lane-lock`).
    pub fn step(&mut self, lanes: &Lanes, request: &Request, may_write: impl Fn() -> bool) -> Progress {
        let fits = || lanes.memory_in(Account::Counted) <= request.target;
        if fits() {
            return Progress::Done;
        }
        let is_current = |(policy, at): (Policy, BootInstant)| {
            policy == request.policy && request.boot.since(at) < STALE_AFTER
        };
        if !self.last.is_some_and(is_current) {
            self.pool.clear();
            self.weights.invalidate();
        }
        let usage = lanes.usage().now();
        if self.pool.is_empty()
            && let Err(progress) = self.round(lanes, request, usage)
        {
            return if fits() { Progress::Done } else { progress };
        }
        let (mut evicted, mut blocked) = (false, false);
        for _ in 0..ROUND_KEYS {
            if fits() {
                return Progress::Done;
            }
            let Some(candidate) = self.pool.pop() else { break };
            let Some(mut lane) = lanes.enter_briefly(lanes.of(candidate.slot)) else {
                blocked = true;
                continue;
            };
            // Check the lease (`may_write`) first and `is_stale` second. The lease may come from a newer
            // cluster state in which the slot has left, and the lane is then marked as stale.
            if !may_write() || lane.is_stale() {
                return Progress::Blocked;
            }
            evicted |= self.evict(&mut lane, candidate, request, usage);
        }
        if blocked && !evicted { Progress::Blocked } else { Progress::More }
    }

    /// Samples keys and puts the best candidates for eviction into `pool`, or returns the reason why it found
    /// none.
    fn round(&mut self, lanes: &Lanes, request: &Request, usage: UsageSnapshot) -> Result<(), Progress> {
        self.last = Some((request.policy, request.boot));
        self.weights.refresh(lanes, request.policy.scope)?;
        let samples = if request.policy.order == Order::Random { 1 } else { request.samples.max(1) };
        let count = (ROUND_KEYS * samples).div_ceil(KEYS_PER_PROBE).max(PROBE_BATCH);
        self.weights.choose(count, &mut self.rng, &mut self.probes);
        let (mut outdated, mut blocked) = (0, 0);
        for probes in self.probes.chunks(PROBE_BATCH) {
            prefetch(lanes, probes);
            for probe in probes {
                let Some(lane) = lanes.enter_briefly(lanes.of(probe.slot)) else {
                    blocked += 1;
                    continue;
                };
                let table = lane.slot(probe.slot);
                let Some(span) = weights::span(&lane, probe.slot, request.policy.scope) else {
                    outdated += 1;
                    continue;
                };
                for (bucket, entry) in table.table().groups_from(probe.position, span) {
                    if let Some(rank) =
                        rank(entry, request, usage).filter(|_| !is_moving(&lane, entry, request))
                    {
                        let score = rank << TIE_BITS | self.rng.below(1 << TIE_BITS);
                        self.pool.push(Candidate { score, slot: probe.slot, bucket });
                    }
                }
            }
        }
        if outdated * 4 > self.probes.len() {
            self.weights.invalidate();
        }
        let Some(spared) = self.pool.len().checked_sub(self.pool.len().div_ceil(samples).max(1)) else {
            // If the probes covered every table and still found no candidate, all evictable keys are being
            // sent by MIGRATE, so retrying now is useless.
            let is_hopeless = blocked > 0 || outdated == 0 && self.probes.len() < count;
            return Err(if is_hopeless { Progress::Blocked } else { Progress::More });
        };
        self.pool.select_nth_unstable_by_key(spared, |candidate| candidate.score);
        self.pool.drain(..spared);
        self.pool.sort_unstable_by_key(|candidate| candidate.score);
        Ok(())
    }

    /// Evicts the key that is now in the candidate's bucket, unless it has become less suitable than when it
    /// was sampled, for example because it was used. Returns whether a key was deleted.
    fn evict(
        &mut self,
        lane: &mut Lane,
        candidate: Candidate,
        request: &Request,
        usage: UsageSnapshot,
    ) -> bool {
        let (slot, table) = (candidate.slot, lane.slot(candidate.slot));
        let entry = table.table().get_bucket(candidate.bucket).filter(|_| table.access().is_served());
        let Some(entry) = entry.filter(|entry| !is_moving(lane, entry, request)) else { return false };
        let Some(rank) = rank(entry, request, usage).filter(|rank| *rank >= candidate.score >> TIE_BITS)
        else {
            return false;
        };
        let db = entry.db();
        self.key.clear();
        self.key.extend_from_slice(entry.key());
        let key = Key { bytes: &self.key, slot, hash: lane.hasher().hash(&self.key) };
        if rank == RANK_MAX {
            lane.expire(db, key)
        } else {
            lane.evict(db, key)
        }
        lane.free_empty_table(slot);
        lane.report_memory();
        // Do not keep the buffer of a huge key allocated.
        self.key.clear();
        self.key.shrink_to(1024);
        true
    }
}

/// Returns the rank of `entry`, or `None` if the policy does not evict it. Higher ranks are evicted first.
#[inline]
fn rank(entry: &StoredEntry, request: &Request, usage: UsageSnapshot) -> Option<u64> {
    let expires = entry.expires();
    match expires {
        None if request.policy.scope == Scope::Volatile => return None,
        Some(at) if at <= request.wall => return Some(RANK_MAX),
        None | Some(_) if entry.is_protected() => return None,
        None | Some(_) => {}
    }
    let idle = u64::from(usage.idle_ticks(entry));
    Some(match request.policy.order {
        Order::Lru | Order::Lrm => idle,
        Order::Lfu => u64::from(u8::MAX - usage.frequency(entry)) << u32::BITS | idle,
        Order::Random => 0,
        Order::Ttl => expires.map_or(0, |at| (RANK_MAX - 1).saturating_sub(at.0)),
    })
}

/// Whether MIGRATE is sending the key to another server.
#[inline]
fn is_moving(lane: &Lane, entry: &StoredEntry, request: &Request) -> bool {
    !lane.moving.is_empty()
        && lane.moving.transfer_of(lane.hasher().hash(entry.key()), request.boot).is_some()
}

/// Prefetches the memory that `probes` will read: the pointers to their groups of buckets, then the groups,
/// then the entries. Each stage runs for all probes, so that the cache misses overlap.
fn prefetch(lanes: &Lanes, probes: &[Probe]) {
    fn each(lanes: &Lanes, probes: &[Probe], step: impl Fn(&Entries, u64)) {
        for probe in probes {
            lanes.peek_table(None, probe.slot, |entries| {
                step(entries, probe.position);
                Some(())
            });
        }
    }
    each(lanes, probes, Entries::fetch_group_pointer);
    each(lanes, probes, Entries::fetch_group);
    each(lanes, probes, |entries, position| {
        entries.groups_from(position, 1).for_each(|(_, entry)| entry.first_line().fetch());
    });
}

impl Lane {
    /// Removes a key to free memory. The removal is logged like any deletion (rule `primary-expires-keys`).
    fn evict(&mut self, db: u8, key: Key<'_>) {
        self.counters().evict();
        self.apply_hashed(key.hash, &Effect { slot: key.slot, db, key: key.bytes, change: Change::DELETE });
        self.notify(db, crate::events::Class::EVICTED, "evicted", key.bytes);
    }

    /// Frees the hash table of a slot that has no keys. An ordinary deletion leaves a small table allocated,
    /// and those add up to 2 MiB over all slots.
    fn free_empty_table(&mut self, slot: Slot) {
        let SlotTable { entries, moves, .. } = self.slot_mut(slot);
        if entries.is_empty() && entries.num_buckets() > 0 {
            let bytes = std::mem::take(entries).allocation_size();
            *moves = moves.wrapping_add(1);
            self.account(slot, -(bytes as i64));
        }
    }
}

#[cfg(test)]
mod tests;
