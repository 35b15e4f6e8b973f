//! The deadline index finds exactly what has expired, with work in proportion to it.

use super::*;
use crate::effect::{KeyChange, NodeWide};
use crate::object::hash;
use crate::shadow::Shadow;
use crate::{Access, Change, Effect};
use proptest::prelude::*;

fn served_lane(databases: usize) -> Lanes {
    let lanes = Lanes::new(1, databases, 1);
    lanes.set_access(|_| Access::Mine);
    lanes
}

fn effect<'a>(db: u8, key: &'a str, change: Change<'a>) -> Effect<'a> {
    Effect { slot: Slot::of_key(key.as_bytes()), db, key: key.as_bytes(), change }
}

fn set(lanes: &Lanes, key: &str, expires: Option<u64>) {
    lanes.lock(0).apply(&effect(0, key, Change::set(b"v", expires.map(UnixMs))));
}

/// Removes all that has expired, and returns how many keys and fields that was.
fn sweep(lanes: &Lanes, now: u64) -> u64 {
    lanes.reset_stats();
    while lanes.may_have_expired(0, UnixMs(now)) {
        assert!(lanes.lock(0).remove_expired(UnixMs(now), 128) < 512, "a hold is bounded");
    }
    lanes.stats().expired + lanes.stats().expired_fields
}

#[test]
#[cfg_attr(miri, ignore = "too many keys")]
fn the_sweep_removes_what_has_expired_and_nothing_else() {
    let lanes = served_lane(1);
    for i in 0..1000u64 {
        set(&lanes, &format!("never{i}"), None);
        // This slot's table shrinks during the sweep.
        set(&lanes, &format!("{{tag}}{i}"), Some(if i < 990 { 10 } else { 20 }));
        let (field, at) = (&i.to_le_bytes(), Some(UnixMs(10 + i % 2 * 10)));
        for key in ["wide", &format!("spread{i}")] {
            lanes.lock(0).apply(&effect(0, key, Change::Hash(hash::Change::set(field, b"v", at))));
        }
    }
    assert_eq!([9, 10, 19, 20].map(|now| sweep(&lanes, now)), [0, 1990, 0, 1010]);
    assert_eq!(lanes.by_database()[0].keys, 1000);
}

#[test]
fn a_replica_never_expires_by_itself() {
    let lanes = Lanes::new(1, 1, 1);
    lanes.set_access(|_| Access::Replica);
    let mut full_sync = Shadow::of(&lanes);
    full_sync.lane(Slot::of_key(b"copied")).apply(&effect(0, "copied", Change::set(b"v", Some(UnixMs(1)))));
    full_sync.swap_into(&lanes, || ());
    set(&lanes, "streamed", Some(1));
    assert_eq!(
        lanes.lock(0).remove_expired(UnixMs(5), 100),
        0,
        "primary-expires-keys: the deletion comes through the log"
    );
    lanes.set_access(|_| Access::Mine);
    assert_eq!(sweep(&lanes, 5), 2, "after a promotion");
}

#[test]
#[cfg_attr(miri, ignore = "too many keys")]
fn a_few_short_lived_keys_among_many_take_two_steps_each() {
    let lanes = served_lane(1);
    for i in 0..20_000 {
        set(&lanes, &format!("{{tag}}{i}"), Some(if i % 2000 == 0 { 10 } else { 1_000_000 }));
    }
    assert!(lanes.lock(0).remove_expired(UnixMs(10), usize::MAX) <= 20);
    assert_eq!(lanes.stats().expired, 10);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 16 }, ..Default::default() })]
    #[test]
    fn nothing_expired_is_missed_and_expiry_times_add_up_after_any_changes(
        steps in proptest::collection::vec((0u16..400, 0u8..2, 0u16..100, 1u64..300), 1..1000)
    ) {
        let (lanes, mut now) = (served_lane(2), 0);
        for (what, db, number, ttl) in steps {
            let name = |number| format!("{{{}}}{number}", number % 2);
            let (key, to, at) = (name(number), name(number + 2), Some(UnixMs(now + ttl)));
            let apply = |change| lanes.lock(0).apply(&effect(db, &key, change));
            let field = [ttl as u8 % 4];
            match what {
                0 => lanes.apply_node_wide(NodeWide::FlushDb(db)),
                1 => lanes.apply_node_wide(NodeWide::SwapDb(0, 1)),
                2 => apply(Change::Key(KeyChange::Clear)),
                3..10 => {
                    now += ttl / 2;
                    sweep(&lanes, now);
                    let (lane, mut sums) = (lanes.lock(0), [0; 2]);
                    for entry in [b"0", b"1"].iter().flat_map(|tag| lane.slot(Slot::of_key(*tag)).entries()) {
                        prop_assert!(!Deadline::of(entry).has_passed(UnixMs(now)));
                        sums[usize::from(entry.db())] += entry.expires().map_or(0, |at| u128::from(at.0));
                    }
                    prop_assert_eq!([0, 1].map(|db| lane.databases()[db].expiry_sum), sums);
                }
                10..50 => apply(Change::DELETE),
                50..90 => apply(Change::Key(KeyChange::Rename { to: to.as_bytes() })),
                90..150 => apply(Change::expire(at.filter(|_| what % 3 > 0))),
                150..250 => apply(Change::Hash(hash::Change::set(&field, b"v", at))),
                _ => apply(Change::set(b"v", at.filter(|_| what % 3 > 0))),
            }
        }
    }
}
