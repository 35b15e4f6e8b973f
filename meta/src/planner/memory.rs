//! Keeps a failover from promoting a replica whose `maxmemory` is too low for the shard's keys.
//!
//! A replica ignores its `maxmemory`, so it has every key, but would evict the excess as a primary. A planned
//! failover therefore does not choose it. An automatic one first gives a primary with a WAL `restart-wait` to
//! return, and then promotes the replica, because evicting keys is better than serving none.

use super::{View, disks};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::ShardRow;
use std::time::Duration;

/// Nodes with the same `maxmemory` differ in capacity by less than the capacity divided by this number.
const CAPACITY_TOLERANCE_DIVISOR: u64 = 50;
/// A full cache exceeds its `maxmemory` by less than its used memory divided by this number.
const EXCESS_DIVISOR: u64 = 5;
/// A primary is not evicting if its free memory exceeds its limit divided by this number.
const ROOM_DIVISOR: u64 = 16;
/// The keys that a shard is to get must fit with this margin, in percent.
const MIGRATION_MARGIN_PERCENT: u64 = 10;

/// Returns the free memory that a shard needs in order to receive keys of `bytes`.
#[must_use]
pub const fn with_migration_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 100 * MIGRATION_MARGIN_PERCENT)
}

/// Returns whether keys of `needed_bytes` fit into `capacity_bytes`, where `None` means no limit.
pub(super) fn fits(needed_bytes: u64, capacity_bytes: Option<u64>) -> bool {
    capacity_bytes.is_none_or(|capacity| capacity >= needed_bytes - needed_bytes / CAPACITY_TOLERANCE_DIVISOR)
}

/// A node's memory, as reported in its heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Memory {
    pub used_bytes: u64,
    /// The use above which the node, as a primary, evicts keys or refuses writes. `None` without `maxmemory`.
    pub limit_bytes: Option<u64>,
}

impl From<&v1::Health> for Memory {
    fn from(health: &v1::Health) -> Self {
        Self {
            used_bytes: health.memory_bytes,
            limit_bytes: health.capacity_bytes.filter(|_| health.has_maxmemory),
        }
    }
}

impl Memory {
    /// Returns whether this replica would keep fewer of its keys than `primary` does, which is `None` if it has
    /// not reported. The size is the replica's own, because a restarted primary reports none.
    #[must_use]
    pub fn is_too_small_to_succeed(self, primary: Option<Self>) -> bool {
        let without_excess = |used_bytes: u64| used_bytes - used_bytes / EXCESS_DIVISOR;
        let needed_bytes = match primary.map(|it| (it.used_bytes, it.limit_bytes.unwrap_or(u64::MAX))) {
            // The primary is about to evict keys itself.
            Some((used_bytes, limit_bytes)) if without_excess(used_bytes) > limit_bytes => {
                self.used_bytes.min(limit_bytes)
            }
            // The primary has evicted nothing, so any excess here would cost keys.
            Some((used_bytes @ 1.., limit_bytes))
                if used_bytes < limit_bytes - limit_bytes / ROOM_DIVISOR =>
            {
                self.used_bytes
            }
            // The same keys may take more than the primary's limit here, as when only the primary compresses them.
            Some((_, limit_bytes)) => self.used_bytes.min(limit_bytes).max(without_excess(self.used_bytes)),
            None => without_excess(self.used_bytes),
        };
        !fits(needed_bytes, self.limit_bytes)
    }
}

/// Returns whether the member `node` would evict keys that the primary of `shard` keeps.
pub(super) fn would_evict(view: &View<'_>, shard: &ShardRow, node: NodeId) -> bool {
    let has_restarted =
        view.topology.nodes.get(&shard.primary).is_some_and(|row| row.incarnation != shard.incarnation);
    // What a restarted primary has loaded so far says nothing about the shard's keys.
    let without_keys = |memory: Memory| Memory { used_bytes: 0, ..memory };
    let primary = view.heartbeats.get(&shard.primary).map(|heartbeat| heartbeat.memory);
    let primary = if has_restarted { primary.map(without_keys) } else { primary };
    view.current_heartbeat(node).is_some_and(|heartbeat| heartbeat.memory.is_too_small_to_succeed(primary))
}

/// Returns whether the promotion of `candidate`, which has been due for `waited`, must still wait for the
/// primary to return with its WAL. A primary that has begun to load its data within `restart-wait` may finish
/// loading.
pub(super) fn must_wait_for_primary(
    view: &View<'_>,
    shard: &ShardRow,
    candidate: NodeId,
    waited: Duration,
) -> bool {
    let Some(primary) = view.topology.nodes.get(&shard.primary) else { return false };
    let is_back =
        primary.incarnation != shard.incarnation && disks::loaded_heartbeat(view, primary).is_some();
    would_evict(view, shard, candidate)
        && !is_back
        && disks::keeps_log(view, shard, primary)
        && !view.topology.is_declared_lost(primary)
        && (waited < disks::restart_wait(view) || disks::is_loading(view, shard, primary))
}

#[cfg(test)]
mod tests {
    use super::super::disks::Disk;
    use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, at, nth_incarnation};
    use super::super::{LastHeartbeat, candidates};
    use super::*;
    use capstan_proto::in_sync::InSyncSet;
    use capstan_proto::level::Level;
    use capstan_proto::settings::WRITE_SAFETY;

    const LARGE: Memory = Memory { used_bytes: 3000, limit_bytes: Some(20_000) };
    const SMALL: Memory = Memory { used_bytes: 3000, limit_bytes: Some(1000) };

    /// Delivers a heartbeat of a node that has a WAL and all writes.
    fn report(scene: &mut Scene, node: NodeId, memory: Memory) -> &mut LastHeartbeat {
        let heartbeat = scene.heartbeat(node);
        (heartbeat.memory, heartbeat.position) = (memory, Some(at(4, 9)));
        heartbeat.disk = Some(Disk { of: Some(SHARD), intact: true, ..Disk::default() });
        heartbeat
    }

    /// Returns a scene in which the primary has exited, and its small replica has reported its position.
    fn stopped(write_safety: &str) -> Scene {
        let mut scene = Scene::new(&[REPLICA]);
        scene.topology.level = Level::FIFTH;
        scene.topology.settings.insert(WRITE_SAFETY.to_owned(), write_safety.to_owned());
        scene.shard().safety.in_sync = InSyncSet {
            revision: 1,
            members: vec![capstan_proto::in_sync::Member { node: REPLICA, incarnation: nth_incarnation(1) }],
        };
        report(&mut scene, PRIMARY, LARGE);
        scene.node(PRIMARY).dead = true;
        scene.ask();
        report(&mut scene, REPLICA, SMALL);
        scene
    }

    #[test]
    fn replica_is_too_small_only_if_it_keeps_less_than_its_primary() {
        let memory = |used_bytes, limit_bytes| Memory { used_bytes, limit_bytes };
        for (replica, primary, expected) in [
            (SMALL, Some(LARGE), true),
            (SMALL, Some(memory(0, None)), true),
            (SMALL, None, true),
            (SMALL, Some(memory(900, Some(1000))), true),
            (SMALL, Some(SMALL), false),
            (memory(900, Some(1000)), Some(LARGE), false),
            (memory(3000, None), Some(LARGE), false),
            (memory(1100, Some(995)), Some(memory(1100, Some(1000))), false),
            (memory(1100, Some(1000)), None, false),
            (memory(1100, Some(1000)), Some(memory(0, Some(1000))), false),
            (memory(1100, Some(1000)), Some(memory(300, Some(1000))), true),
        ] {
            assert_eq!(replica.is_too_small_to_succeed(primary), expected, "{replica:?} {primary:?}");
        }
        let without_maxmemory = v1::Health { memory_bytes: 9, capacity_bytes: Some(1), ..Default::default() };
        assert_eq!(Memory::from(&without_maxmemory), memory(9, None));
    }

    #[test]
    fn planned_failover_passes_over_a_replica_that_would_evict() {
        let mut scene = Scene::new(&[REPLICA, OTHER]);
        report(&mut scene, PRIMARY, LARGE).wants_handover = true;
        report(&mut scene, REPLICA, SMALL);
        assert_eq!(scene.plan(), []);
        let shard = scene.shard().clone();
        assert!(candidates::describe_ineligible(&scene.view(), &shard).contains("maxmemory"));
        assert_eq!(candidates::best_by_force(&scene.view(), &shard), Some(REPLICA));
        report(&mut scene, OTHER, LARGE);
        assert_eq!(candidates::best(&scene.view(), &shard), Some(OTHER));
    }

    #[test]
    fn replica_that_would_evict_is_promoted_only_after_restart_wait() {
        for write_safety in ["async", "strict"] {
            let mut scene = stopped(write_safety);
            scene.advance(9999);
            assert_eq!(scene.plan(), [], "{write_safety}");
            scene.advance(1);
            assert_eq!(scene.promotion().candidate, REPLICA);
        }
    }

    #[test]
    fn primary_that_returns_in_time_finishes_loading_and_keeps_its_shard() {
        for write_safety in ["async", "strict"] {
            let mut scene = stopped(write_safety);
            scene.advance(20_000);
            let row = scene.node(PRIMARY);
            (row.incarnation, row.whole, row.dead) = (nth_incarnation(2), false, false);
            report(&mut scene, PRIMARY, Memory { used_bytes: 0, ..LARGE }).disk =
                Some(Disk { loading: true, ..Disk::default() });
            assert_eq!(scene.plan(), [], "{write_safety}");
            report(&mut scene, PRIMARY, LARGE);
            assert_eq!(scene.promotion().candidate, PRIMARY);
        }
    }

    #[test]
    fn strict_shard_prefers_keeping_its_keys_to_unacknowledged_writes() {
        let mut scene = Scene::new(&[REPLICA, OTHER]);
        scene.topology.level = Level::FIFTH;
        scene.topology.settings.insert(WRITE_SAFETY.to_owned(), "strict".to_owned());
        let member = |node| capstan_proto::in_sync::Member { node, incarnation: nth_incarnation(1) };
        scene.shard().safety.in_sync =
            InSyncSet { revision: 1, members: [REPLICA, OTHER].map(member).to_vec() };
        report(&mut scene, PRIMARY, LARGE);
        scene.node(PRIMARY).dead = true;
        scene.ask();
        report(&mut scene, REPLICA, SMALL).position = Some(at(4, 12));
        report(&mut scene, OTHER, LARGE);
        assert_eq!(scene.promotion().candidate, OTHER);
    }

    #[test]
    fn primary_without_a_wal_is_not_waited_for() {
        let mut scene = stopped("async");
        scene.heartbeats.get_mut(&PRIMARY).expect("a heartbeat").disk = None;
        assert_eq!(scene.promotion().candidate, REPLICA);
    }
}
