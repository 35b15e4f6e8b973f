//! What counts against `maxmemory`, and what is admitted.

use super::*;
use capstan_node_store::shadow::Shadow;
use capstan_node_store::{Access, Change, Effect};
use capstan_proto::slot::Slot;

const LIMIT: usize = 8 << 20;

fn configure(budget: &MemoryBudget, name: &str, value: &str) {
    budget.config.apply(budget.config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("a valid setting"));
}

/// Returns the budget of a node that serves all slots but those of the tags `{staged}` and `{released}`.
fn budget(policy: &str) -> Arc<MemoryBudget> {
    let lanes = Arc::new(Lanes::new(4, 1, 1));
    lanes.set_access(|slot| match slot {
        _ if slot == Slot::of_key(b"staged") => Access::Staged,
        _ if slot == Slot::of_key(b"released") => Access::Elsewhere,
        _ => Access::Mine,
    });
    let budget = Arc::new(MemoryBudget::new(Arc::default(), lanes));
    configure(&budget, "maxmemory", &LIMIT.to_string());
    configure(&budget, "maxmemory-policy", policy);
    budget
}

/// Adds keys to the slot of `tag` until it occupies `percent` of the limit.
fn fill_lane(lane: &mut Lane, tag: &str, percent: usize) {
    let (slot, value) = (Slot::of_key(tag.as_bytes()), [7; 20_000]);
    while lane.slot(slot).occupied() < LIMIT * percent / 100 {
        let key = format!("{{{tag}}}{}", lane.slot(slot).len());
        lane.apply(&Effect { slot, db: 0, key: key.as_bytes(), change: Change::set(&value, None) });
    }
}

fn fill(budget: &MemoryBudget, tag: &str, percent: usize) {
    fill_lane(&mut budget.lanes.lock(budget.lanes.of(Slot::of_key(tag.as_bytes()))), tag, percent);
    budget.lanes.settle_memory(LIMIT as u64);
}

const fn slots(staged_bytes: usize) -> Incoming {
    Incoming::Slots { staged_bytes, staged_protected_bytes: 0 }
}

fn free_percent(budget: &MemoryBudget, incoming: Incoming) -> usize {
    (budget.room_for(incoming).expect("a limit").free_bytes * 100).div_ceil(LIMIT)
}

#[test]
fn copies_and_garbage_neither_fill_the_node_nor_call_for_eviction() {
    let budget = budget("volatile-lru");
    let has_room = || !budget.is_full() && !budget.needs_background_eviction();
    fill(&budget, "own", 90);
    fill(&budget, "released", 90);
    let mut shadow = Shadow::of(&budget.lanes);
    fill_lane(shadow.lane(Slot::of_key(b"copy")), "copy", 90);
    assert!(has_room() && budget.transient() > LIMIT);
    drop(shadow);
    assert!(has_room(), "the shadow waits to be freed");
    budget.lanes.set_access(|_| Access::Mine);
    assert!(budget.is_full() && budget.needs_background_eviction(), "the released slot is served again");
}

#[test]
fn slots_must_fit_beside_the_keys_that_a_cache_cannot_evict() {
    for (policy, first, again) in
        [("noeviction", 35, 60), ("volatile-ttl", 35, 60), ("allkeys-lfu", 100, 100)]
    {
        let budget = budget(policy);
        fill(&budget, "staged", 25);
        let staged_bytes = budget.counted();
        fill(&budget, "own", 40);
        assert_eq!(free_percent(&budget, slots(0)), first, "{policy}");
        assert_eq!(free_percent(&budget, slots(staged_bytes)), again, "{policy}");
    }
}

#[test]
fn slots_that_autopilot_moves_must_fit_beside_the_existing_keys_under_every_policy() {
    for policy in ["noeviction", "volatile-ttl", "allkeys-lfu"] {
        let budget = budget(policy);
        fill(&budget, "own", 65);
        let percent = free_percent(&budget, Incoming::SlotsWithoutEviction { staged_bytes: 0 });
        assert!((30..=35).contains(&percent), "{policy}: {percent}");
    }
}

#[test]
fn a_backup_must_fit_beside_the_existing_keys_under_every_policy() {
    for policy in ["noeviction", "volatile-lru", "allkeys-lru"] {
        let budget = budget(policy);
        fill(&budget, "own", 70);
        assert_eq!(free_percent(&budget, Incoming::Backup { largest_write_bytes: 0 }), 43, "{policy}");
    }
}

#[test]
fn a_backup_may_exceed_the_limit_as_far_as_a_running_node_can() {
    let backup = |largest_write_bytes| Incoming::Backup { largest_write_bytes };
    for policy in ["noeviction", "volatile-lru", "allkeys-lru"] {
        let budget = budget(policy);
        let free = |incoming| budget.room_for(incoming).map(|room| room.free_bytes);
        assert_eq!(free(backup(1000)), Some(LIMIT + LIMIT / 8 + 1000), "{policy}");
        assert_eq!(free(backup(5 * LIMIT)), Some(2 * LIMIT + LIMIT / 8), "{policy}");
        configure(&budget, "maxmemory", "0");
        assert_eq!(free(backup(0)), None);
    }
}

#[test]
fn restored_keys_stay_until_a_write_evicts_more_data_arrives_or_the_limit_changes() {
    let endings: [fn(&MemoryBudget); 3] = [
        MemoryBudget::begin_eviction,
        |budget| fill(budget, "arrived", 5),
        |budget| configure(budget, "maxmemory", "7mb"),
    ];
    for end in endings {
        let budget = budget("allkeys-lru");
        let placing = budget.begin_placing(LIMIT * 110 / 100);
        fill(&budget, "restored", 110);
        fill(&budget, "written", 10);
        assert!(!budget.is_above_threshold(), "a write during the restore would evict");
        drop(placing);
        assert!(budget.is_above_threshold() && !budget.needs_background_eviction());
        end(&budget);
        assert!(budget.needs_background_eviction());
    }
}

#[test]
fn migration_cannot_count_on_evicting_protected_keys() {
    let (budget, slot) = (budget("allkeys-lru"), Slot::of_key(b"own"));
    fill(&budget, "own", 80);
    let mut lane = budget.lanes.lock(budget.lanes.of(slot));
    for number in 0..lane.slot(slot).len() / 2 {
        let key = format!("{{own}}{number}");
        lane.apply(&Effect { slot, db: 0, key: key.as_bytes(), change: Change::protect(true) });
    }
    drop(lane);
    fill(&budget, "staged", 30);
    let percent = free_percent(&budget, slots(LIMIT * 30 / 100));
    assert!((60..=61).contains(&percent), "{percent}");
}

/// Returns the budget of a compressing cache into which values that do not compress have arrived.
fn with_arrived_data(percent: usize) -> Arc<MemoryBudget> {
    let budget = budget("allkeys-lru");
    fill(&budget, "own", percent);
    configure(&budget, "value-compression", "yes");
    budget.follow_compression_setting(Level::NEWEST);
    budget.tolerate_copied_data();
    budget
}

#[test]
fn compression_waits_until_the_upgrade_cannot_be_rolled_back() {
    let budget = budget("noeviction");
    configure(&budget, "value-compression", "yes");
    for (level, is_on) in [(Level::FIRST, true), (Level::TENTH, false), (Level::VALUE_COMPRESSION, true)] {
        budget.follow_compression_setting(level);
        assert_eq!(budget.lanes.compression().is_on(), is_on, "level {level}");
    }
}

#[test]
fn arrived_data_is_tolerated_even_if_nothing_is_compressed_yet() {
    let budget = with_arrived_data(110);
    budget.reduce_tolerance();
    assert!(!budget.is_above_threshold());
    assert!(budget.limit_without_compression().is_some_and(|needed| needed > LIMIT));
}

#[test]
fn cache_that_evicts_does_not_keep_the_room_that_a_conversion_has_made() {
    let budget = with_arrived_data(150);
    budget.reduce_tolerance();
    budget.note_conversion(LIMIT / 4);
    assert!(!budget.is_above_threshold());
    budget.withdraw_room_for_edits();
    assert!(budget.is_above_threshold());
}

#[test]
fn a_cache_that_evicts_gives_back_its_room_for_edits() {
    let budget = with_arrived_data(110);
    let arrived_bytes = budget.counted();
    budget.tolerated_bytes.fetch_add(LIMIT / 4, Relaxed);
    budget.reduce_tolerance();
    assert!(budget.eviction_threshold() > arrived_bytes + LIMIT / 100);
    fill(&budget, "own", 112);
    budget.reduce_tolerance();
    budget.withdraw_room_for_edits();
    assert_eq!(budget.eviction_threshold(), arrived_bytes);
}

#[test]
fn a_node_at_twice_its_limit_reports_that_its_data_does_not_fit() {
    for (percent, fits) in [(110, true), (200, false)] {
        let budget = with_arrived_data(percent);
        assert_eq!(budget.capacity_bytes() >= Some(budget.counted() as u64), fits, "{percent}%");
    }
}
