//! Resizes a slot's table, and updates everything in the lane that refers to its buckets: the running
//! snapshots, the deadline index, and the counter by which scans notice that they must restart.

use crate::entries::Resize;
use crate::lane::Lane;
use crate::raw::StoredEntry;
use capstan_base::slot::Slot;

impl Lane {
    /// Takes one `step` in the resize of the table of `slot`.
    #[inline(never)]
    pub(super) fn resize_table(&mut self, slot: Slot, step: Resize) {
        let (index, hasher) = (self.index_of(slot), self.hasher.clone());
        let hash_of = |entry: &StoredEntry| hasher.hash(entry.key());
        let is_captured = self.is_captured();
        let table = &mut self.slots[index].entries;
        let bytes_before = table.allocation_size();
        match step {
            Resize::Rebuild { .. } => {
                match is_captured {
                    true => self.captures.follow_rebuild(index, |moved| table.resize(step, hash_of, moved)),
                    false => table.resize(step, hash_of, |_, _| {}),
                }
                self.reindex_deadlines(slot);
            }
            Resize::Extend => {
                table.resize(step, hash_of, |_, _| {});
                self.renumber_deadlines(slot, 0);
            }
            Resize::Trim { buckets } => {
                table.resize(step, hash_of, |_, _| {});
                self.captures.follow_trim(index, buckets);
                self.renumber_deadlines(slot, buckets);
            }
            Resize::Split | Resize::Merge => {
                let mut moves = Vec::new();
                table.resize(step, hash_of, |from, to| {
                    self.captures.follow_move(index, from, to);
                    moves.push((from, to));
                });
                self.index_moved_deadlines(slot, &moves);
            }
        }
        let table = &mut self.slots[index];
        if !matches!(step, Resize::Split | Resize::Merge) {
            table.moves = table.moves.wrapping_add(1);
        }
        let bytes = table.entries.allocation_size();
        self.account(slot, bytes as i64 - bytes_before as i64);
    }
}

#[cfg(test)]
mod tests {
    use crate::entries::Entries;
    use crate::snapshot::Snapshot;
    use crate::usage::SplitMix64;
    use crate::{Access, Change, Effect, Lanes};
    use capstan_base::slot::Slot;
    use capstan_base::time::UnixMs;
    use std::collections::BTreeSet;

    /// Enough keys for a table of eight segments, which is the smallest that shrinks in steps.
    const KEYS: u64 = 30_000;

    fn slot() -> Slot {
        Slot::of_key(b"jobs")
    }

    fn served_lane() -> Lanes {
        let lanes = Lanes::new(1, 1, 1);
        lanes.set_access(|_| Access::Mine);
        lanes
    }

    fn apply(lanes: &Lanes, number: u64, change: Change<'_>) {
        let key = format!("{{jobs}}{number}");
        lanes.lock(0).apply(&Effect { slot: slot(), db: 0, key: key.as_bytes(), change });
    }

    fn number_of(key: &[u8]) -> u64 {
        std::str::from_utf8(&key[6..]).unwrap().parse().unwrap()
    }

    fn with_table<T>(lanes: &Lanes, read: impl FnOnce(&Entries) -> T) -> T {
        read(lanes.lock(0).slot(slot()).table())
    }

    fn is_resizing(lanes: &Lanes) -> bool {
        with_table(lanes, |table| table.occupied_buckets().len() < table.num_buckets())
    }

    /// Adds keys until the table is in the middle of its growth to eight segments, and returns their number.
    fn fill_until_growing(lanes: &Lanes, change: impl Fn(u64) -> Change<'static>) -> u64 {
        let is_growing = |keys: u64| keys > KEYS / 2 && is_resizing(lanes);
        (0..).take_while(|keys| !is_growing(*keys)).inspect(|key| apply(lanes, *key, change(*key))).count()
            as u64
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn snapshot_has_each_key_once_if_the_table_grows_and_shrinks_meanwhile() {
        let lanes = served_lane();
        let keys = fill_until_growing(&lanes, |_| Change::set(b"old", None));
        let mut snapshot = Snapshot::begin(&mut lanes.lock_all(), |_, _| true).unwrap();
        let mut seen = Vec::new();
        let mut step = || {
            snapshot.step(&lanes, |_, entry| {
                assert_eq!(entry.value(), b"old");
                seen.push(number_of(entry.key()));
            })
        };
        // The walk passes the slots before this one, and the start of its table.
        (0..slot().index() / 512 + 10).for_each(|_| _ = step());
        (keys..KEYS).for_each(|key| apply(&lanes, key, Change::set(b"new", None)));
        // A thirtieth of the old keys stay, and the walk has not reached most of them when the table shrinks.
        (0..KEYS).filter(|key| key % 30 != 0).for_each(|key| apply(&lanes, key, Change::DELETE));
        assert!(with_table(&lanes, |table| table.num_buckets() <= 2 * 8192), "the table has shrunk");
        while step() {}
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(0..keys));
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn expired_keys_are_found_while_the_table_grows_and_shrinks() {
        let (lanes, mut random) = (served_lane(), SplitMix64(1));
        let deadlines = Vec::from_iter((0..KEYS).map(|_| 1 + random.below(300)));
        let change = |key: u64| Change::set(b"v", Some(UnixMs(deadlines[key as usize])));
        let keys = fill_until_growing(&lanes, change);
        (keys..KEYS).for_each(|key| apply(&lanes, key, change(key)));
        let mut has_shrunk_in_steps = false;
        for now in 1..=300 {
            lanes.lock(0).remove_expired(UnixMs(now), usize::MAX);
            let left = deadlines.iter().filter(|deadline| **deadline > now).count();
            assert_eq!(with_table(&lanes, Entries::len), left, "at {now}");
            has_shrunk_in_steps |= is_resizing(&lanes);
        }
        assert!(has_shrunk_in_steps);
        assert!(with_table(&lanes, Entries::groups) <= 2);
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn scan_restarts_once_for_a_whole_resize_and_misses_nothing() {
        let lanes = served_lane();
        let keys = fill_until_growing(&lanes, |_| Change::set(b"v", None));
        let staying = BTreeSet::from_iter((0..keys).step_by(20));
        let growth = Vec::from_iter((keys..KEYS).map(|key| (key, Change::set(b"v", None))));
        let leaving = (0..KEYS).filter(|key| !staying.contains(key));
        let shrinking = Vec::from_iter(leaving.map(|key| (key, Change::DELETE)));
        for (changes, buckets_per_change, expected_restarts) in [(growth, 50, 0), (shrinking, 1, 1)] {
            let (mut changes, mut seen) = (changes.into_iter(), BTreeSet::new());
            let (mut bucket, mut moves, mut restarts) = (0, lanes.lock(0).slot(slot()).moves(), 0);
            while bucket < with_table(&lanes, Entries::num_buckets) {
                with_table(&lanes, |table| {
                    let entries = (bucket..bucket + buckets_per_change).filter_map(|at| table.get_bucket(at));
                    seen.extend(entries.map(|entry| number_of(entry.key())));
                });
                bucket += buckets_per_change;
                changes.next().into_iter().for_each(|(key, change)| apply(&lanes, key, change));
                if std::mem::replace(&mut moves, lanes.lock(0).slot(slot()).moves()) != moves {
                    (bucket, restarts) = (0, restarts + 1);
                }
            }
            changes.for_each(|(key, change)| apply(&lanes, key, change));
            assert!(seen.is_superset(&staying));
            assert_eq!(restarts, expected_restarts);
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn memory_of_the_table_is_counted_at_every_step() {
        let lanes = served_lane();
        let uncounted = || {
            let mut lane = lanes.lock(0);
            lane.report_memory();
            let table = lane.slot(slot());
            lanes.memory() as i64 - (table.bytes() + table.table().allocation_size()) as i64
        };
        let at_start = uncounted();
        for change in [Change::set(b"v", None), Change::DELETE] {
            for key in 0..KEYS {
                apply(&lanes, key, change);
                assert_eq!(uncounted(), at_start, "at key {key}");
            }
        }
    }
}
