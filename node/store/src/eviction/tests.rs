//! Tests eviction with a manual clock, and compares it with a model of Redis' algorithm.

use super::*;
use crate::moving::KeyTransfer;
use crate::usage::Measure;
use crate::{Access, Data, Locked, codec};
use std::collections::HashMap;

const LRU: Policy = Policy { scope: Scope::AllKeys, order: Order::Lru };
const LFU: Policy = Policy { scope: Scope::AllKeys, order: Order::Lfu };
const WALL: UnixMs = UnixMs(1000);

struct Cache {
    lanes: Lanes,
    evictor: Evictor,
    policy: Policy,
}

impl Cache {
    fn new(lanes: usize, policy: Policy) -> Self {
        let lanes = Lanes::new(lanes, 2, 7);
        lanes.set_access(|_| Access::Mine);
        lanes.settle_memory(1);
        let cache = Self { evictor: Evictor::new(&lanes), lanes, policy };
        cache.set_clock(0);
        cache
    }

    fn set_clock(&self, millis: u64) {
        let measure = match self.policy.order {
            Order::Lfu => Measure::Frequency { log_factor: 10, decay_minutes: 1 },
            Order::Lrm => Measure::Modification,
            Order::Lru | Order::Random | Order::Ttl => Measure::Recency,
        };
        self.lanes.usage().set(Duration::from_millis(millis), measure);
    }

    fn with<T>(&self, db: u8, name: &str, act: impl FnOnce(&mut Data<'_>, Key<'_>) -> T) -> T {
        let bytes = name.as_bytes();
        let key = Key { bytes, slot: Slot::of_key(bytes), hash: self.lanes.hash(bytes) };
        act(&mut Data::new(&self.lanes, Locked::One(self.lanes.lock(self.lanes.of(key.slot))), db, WALL), key)
    }

    fn set(&self, db: u8, name: &str, expires: Option<u64>) {
        self.with(db, name, |data, key| data.apply(key, Change::set(&[7; 200], expires.map(UnixMs))));
    }

    fn get(&self, name: &str) -> bool {
        self.with(0, name, |data, key| data.read(key).is_some())
    }

    fn fill(&self, db: u8, prefix: &str, keys: usize, expires: Option<u64>) {
        (0..keys).for_each(|n| self.set(db, &format!("{prefix}{n}"), expires));
    }

    fn left(&self, db: u8, prefix: &str, keys: usize) -> usize {
        (0..keys)
            .filter(|n| self.with(db, &format!("{prefix}{n}"), |data, key| data.peek(key).is_some()))
            .count()
    }

    fn step(&mut self, target: usize, may_write: bool) -> Progress {
        let request = Request { policy: self.policy, samples: 5, target, wall: WALL, boot: BootInstant(0) };
        self.evictor.step(&self.lanes, &request, || may_write)
    }

    fn evict_to(&mut self, target: usize) -> Progress {
        let mut steps = (0..100_000).map(|_| self.step(target, true));
        steps.find(|progress| *progress != Progress::More).expect("eviction ends")
    }
}

#[test]
fn cold_keys_go_first_whatever_their_lane_slot_or_database() {
    for (lanes, policy, hot, cold) in [
        (1, LRU, "{tag}", "cold"),
        (64, LRU, "hot", "{tag}"),
        (1024, LFU, "{a}", "{b}"),
        (64, LFU, "{tag}", "cold"),
    ] {
        let mut cache = Cache::new(lanes, policy);
        cache.fill(1, cold, 1500, None);
        cache.set_clock(5000);
        cache.fill(0, hot, 1500, None);
        (0..1500).for_each(|n| assert!(cache.get(&format!("{hot}{n}"))));
        assert_eq!(cache.evict_to(cache.lanes.memory() * 3 / 4), Progress::Done);
        let (hot, cold) = (1500 - cache.left(0, hot, 1500), 1500 - cache.left(1, cold, 1500));
        // Sampling occasionally picks a hot key.
        assert!(hot * 50 < cold, "{lanes} lanes, {policy:?}: {hot} hot and {cold} cold keys are gone");
        assert_eq!(cache.lanes.stats().evicted as usize, hot + cold);
    }
}

#[test]
fn random_eviction_takes_the_same_share_of_a_large_slot_and_of_small_ones() {
    let mut cache = Cache::new(64, Policy { scope: Scope::AllKeys, order: Order::Random });
    cache.fill(0, "{tag}", 3000, None);
    cache.fill(0, "spread", 3000, None);
    cache.evict_to(cache.lanes.memory() / 2);
    let (tagged, spread) = (cache.left(0, "{tag}", 3000), cache.left(0, "spread", 3000));
    assert!(tagged.abs_diff(spread) < 300, "{tagged} and {spread} are left");
}

#[test]
fn volatile_policies_find_the_last_key_with_an_expiry_and_take_no_other() {
    for order in [Order::Lru, Order::Lfu, Order::Random, Order::Ttl] {
        let mut cache = Cache::new(4, Policy { scope: Scope::Volatile, order });
        cache.fill(0, "{tag}stays", 5000, None);
        cache.fill(1, "{tag}goes", 3, Some(9000));
        cache.set(0, "expired", Some(1));
        assert_eq!(cache.evict_to(0), Progress::Exhausted);
        let stats = cache.lanes.stats();
        assert_eq!((stats.evicted, stats.expired, cache.left(0, "{tag}stays", 5000)), (3, 1, 5000));
    }
}

#[test]
fn volatile_ttl_takes_what_expires_soonest() {
    let mut cache = Cache::new(64, Policy { scope: Scope::Volatile, order: Order::Ttl });
    cache.fill(0, "late", 1000, Some(u64::MAX >> 1));
    cache.fill(0, "soon", 1000, Some(2000));
    cache.evict_to(cache.lanes.memory() * 3 / 4);
    let (late, soon) = (1000 - cache.left(0, "late", 1000), 1000 - cache.left(0, "soon", 1000));
    assert!(late * 50 < soon, "{late} late and {soon} early keys are gone");
}

#[test]
fn evicting_everything_leaves_no_memory_and_logs_each_deletion() {
    let mut cache = Cache::new(1, LRU);
    cache.fill(0, "key", 500, None);
    cache.with(0, "key0", |data, key| data.apply(key, Change::DELETE));
    cache.lanes.set_logging(true);
    cache.evict_to(0);
    assert_eq!(cache.lanes.memory(), 0);
    let log = cache.lanes.recorded(0).take_all();
    let (mut rest, mut deletions) = (&log[..], 0);
    while !rest.is_empty() {
        let (effect, after) = codec::decode(rest).expect("an effect");
        assert_eq!(effect.change, Change::DELETE);
        (rest, deletions) = (after, deletions + 1);
    }
    assert_eq!(deletions, 499);
}

#[test]
fn nothing_is_evicted_that_the_node_may_not_write() {
    let mut cache = Cache::new(4, LRU);
    cache.fill(0, "key", 100, None);
    assert_eq!(cache.step(0, false), Progress::Blocked, "no lease");
    for (access, progress) in [
        (Access::Replica, Progress::Exhausted),
        (Access::Following, Progress::Exhausted),
        (Access::Staged, Progress::Exhausted),
        (Access::Elsewhere, Progress::Done),
        (Access::Unassigned, Progress::Done),
    ] {
        cache.lanes.set_access(|_| access);
        cache.lanes.settle_memory(1);
        assert_eq!(cache.evict_to(0), progress, "{access:?}");
    }
    cache.lanes.set_access(|_| Access::Paused);
    assert_eq!(cache.evict_to(0), Progress::Blocked, "a paused slot");
    assert_eq!(cache.lanes.stats().evicted, 0);

    cache.lanes.set_access(|_| Access::Mine);
    cache.with(0, "key7", |data, key| {
        data.lane(key.slot).moving.add(key.hash, &KeyTransfer::new(BootInstant(1)))
    });
    assert_eq!(cache.evict_to(0), Progress::Blocked, "a key under MIGRATE");
    assert!(cache.get("key7") && cache.lanes.stats().evicted == 99);
}

#[test]
fn protected_keys_stay_and_a_node_with_no_others_is_exhausted() {
    for (scope, unprotected_left) in [(Scope::AllKeys, 0), (Scope::Volatile, 500)] {
        let mut cache = Cache::new(2, Policy { scope, order: Order::Lru });
        for (prefix, expires) in [("{t}kept", None), ("{t}brief", Some(9000)), ("spread", Some(9000))] {
            cache.fill(0, prefix, 500, expires);
            for number in 0..500 {
                cache.with(0, &format!("{prefix}{number}"), |data, key| data.set_protected(key, true));
            }
        }
        cache.fill(0, "{t}volatile", 500, Some(9000));
        cache.fill(0, "{t}lasting", 500, None);
        // The counts must follow a change of the expiry.
        cache.set(0, "{t}kept0", Some(9000));
        cache.set(0, "{t}brief0", None);
        assert_eq!(cache.evict_to(0), Progress::Exhausted);
        let left =
            ["{t}kept", "{t}brief", "spread", "{t}volatile", "{t}lasting"].map(|it| cache.left(0, it, 500));
        assert_eq!((left, cache.lanes.protected_keys()), ([500, 500, 500, 0, unprotected_left], 1500));
        cache.lanes.lock_all().iter_mut().for_each(|lane| lane.apply_node_wide(crate::NodeWide::FlushDb(0)));
        assert_eq!(cache.lanes.protected_keys(), 0);
    }
}

#[test]
fn a_lane_that_a_long_command_holds_is_not_waited_for() {
    let Cache { lanes, mut evictor, policy } = Cache::new(1, LRU);
    let mut held = lanes.lock_long(0);
    held.apply(&Effect { slot: Slot::of_key(b"k"), db: 0, key: b"k", change: Change::set(b"v", None) });
    let request = Request { policy, samples: 5, target: 0, wall: WALL, boot: BootInstant(0) };
    assert_eq!(evictor.step(&lanes, &request, || true), Progress::Blocked);
}

/// A model of Redis' eviction: five random keys join a pool of the 16 best candidates, and the best is
/// evicted. Its clock counts seconds.
struct RedisModel {
    order: Order,
    /// For each key: the second of its last access, and its LFU counter.
    stamps: HashMap<usize, (u64, u64)>,
    keys: Vec<usize>,
    pool: Vec<(u64, usize)>,
    rng: SplitMix64,
}

impl RedisModel {
    fn access(&mut self, key: usize, second: u64, capacity: usize) -> bool {
        if let Some((last, counter)) = self.stamps.get_mut(&key) {
            *last = second;
            *counter += u64::from(self.rng.below((*counter - 5) * 10 + 1) == 0);
            return true;
        }
        while self.keys.len() >= capacity {
            for _ in 0..5 {
                let sampled = self.keys[self.rng.below(self.keys.len() as u64) as usize];
                let (last, counter) = self.stamps[&sampled];
                let score = if self.order == Order::Lfu { 255 - counter } else { second - last };
                self.pool.insert(self.pool.partition_point(|(other, _)| *other < score), (score, sampled));
            }
            self.pool.drain(..self.pool.len().saturating_sub(16));
            let (_, victim) = self.pool.pop().expect("five were sampled");
            if self.stamps.remove(&victim).is_some() {
                self.keys.swap_remove(self.keys.iter().position(|key| *key == victim).expect("listed"));
            }
        }
        self.stamps.insert(key, (second, 5));
        self.keys.push(key);
        false
    }
}

#[test]
fn the_hit_rate_on_a_zipf_load_is_within_a_point_of_that_of_redis() {
    const ACCESSES: u64 = 40_000;
    let mut sum = 0.0;
    let zipf: Vec<f64> = (1..=20_000)
        .map(|rank| {
            sum += f64::from(rank).powf(-0.99);
            sum
        })
        .collect();
    for policy in [LRU, LFU] {
        let (mut cache, mut rng, mut hits) = (Cache::new(64, policy), SplitMix64(1), [0u32; 2]);
        let (stamps, keys, pool) = Default::default();
        let mut redis = RedisModel { order: policy.order, stamps, keys, pool, rng: SplitMix64(2) };
        for millis in 0..ACCESSES {
            cache.set_clock(millis);
            let point = sum * rng.below(1 << 40) as f64 / (1u64 << 40) as f64;
            let key = zipf.partition_point(|sum| *sum < point);
            let name = format!("{{{}}}{key}", key % 200);
            let hit = cache.get(&name);
            if !hit {
                cache.set(0, &name, None);
                cache.evict_to(400_000);
            }
            // Both hold the same number of keys.
            let theirs = redis.access(key, millis / 1000, cache.lanes.by_database()[0].keys as usize);
            hits = [hits[0] + u32::from(hit), hits[1] + u32::from(theirs)];
        }
        let [ours, theirs] = hits.map(|hits| f64::from(hits) * 100.0 / ACCESSES as f64);
        println!("{policy:?}: {ours:.2}% beside {theirs:.2}%");
        assert!(cache.lanes.stats().evicted > 5000 && ours > theirs - 1.0);
    }
}
