//! Garbage stays bounded even if the reclaim thread never runs.

use super::*;
use crate::effect::{KeyChange, NodeWide};
use crate::hash::Hasher;
use crate::object::list::{self, End};
use crate::object::{hash, set};
use crate::{Change, Effect, Lane};
use capstan_base::slot::Slot;

/// Returns a lane whose reclaimer has no thread. The receiver keeps the reclaimer from noticing that.
fn starved_lane() -> (Lane, Receiver<Job>) {
    let (queue, jobs) = channel();
    let shared = crate::lanes::memory::Shared::new(Reclaimer { queue, work: Arc::default() });
    (Lane::new(0, 1, crate::Databases::ByName(1), Hasher::seeded(1), shared), jobs)
}

fn apply(lane: &mut Lane, key: &[u8], change: Change<'_>) {
    lane.apply(&Effect { slot: Slot::of_key(b"tag"), db: 0, key, change });
}

/// Writes a collection of about 400 KB.
fn fill(lane: &mut Lane, key: &[u8], kind: u8) {
    for i in 0..100 {
        let value = &[i; 4000];
        let change = match kind {
            0 => Change::Set(set::Change::Add { member: value }),
            1 => Change::Hash(hash::Change::Set { field: value, value: b"" }),
            _ => Change::List(list::Change::Push { end: End::Right, value }),
        };
        apply(lane, key, change);
    }
}

#[test]
#[cfg_attr(miri, ignore = "too much data")]
fn writers_free_as_much_garbage_as_they_make() {
    let removals: [fn(&mut Lane); 5] = [
        |lane| apply(lane, b"key", Change::DELETE),
        |lane| apply(lane, b"key", Change::Key(KeyChange::Rename { to: b"other" })),
        |lane| apply(lane, b"", Change::Key(KeyChange::Clear)),
        |lane| lane.apply_node_wide(NodeWide::FlushAll),
        |lane| {
            apply(lane, b"key", Change::set(b"small", None));
            apply(lane, b"key", Change::DELETE);
        },
    ];
    for (remove, kind) in removals.iter().flat_map(|remove| [0, 1, 2].map(|kind| (remove, kind))) {
        let (mut lane, _jobs) = starved_lane();
        for _ in 0..30 {
            fill(&mut lane, b"key", kind);
            remove(&mut lane);
            assert!(
                lane.reclaimer.pending() < BACKLOG_THRESHOLD_BYTES + (1 << 20),
                "{}",
                lane.reclaimer.pending()
            );
        }
        assert!(lane.reclaimer.freed_objects() > 10);
    }
}

#[test]
#[cfg_attr(miri, ignore = "too much data")]
fn writers_free_flushed_data_gradually_and_deletions_free_none() {
    let (mut lane, _jobs) = starved_lane();
    let reclaimer = lane.reclaimer.clone();
    let write = |lane: &mut Lane, i: u32| apply(lane, &i.to_le_bytes(), Change::set(&[0; 4000], None));
    (0..3000).for_each(|i| write(&mut lane, i));
    lane.apply_node_wide(NodeWide::FlushAll);
    assert_eq!((reclaimer.pending_objects(), reclaimer.freed_objects()), (3000, 0));
    (0..100).for_each(|i| write(&mut lane, i));
    assert!((150..250).contains(&reclaimer.freed_objects()), "{}", reclaimer.freed_objects());
    reclaimer.work.backlog.free_queued();
    assert_eq!((reclaimer.pending(), reclaimer.pending_objects(), reclaimer.freed_objects()), (0, 0, 3000));
}
