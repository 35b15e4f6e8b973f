//! Decides when a table grows or shrinks, and moves its entries.
//!
//! A small table is rebuilt at once. A large one, such as that of a popular hash tag, consists of *segments*
//! of [`SEGMENT_GROUPS`] groups. The hash selects a key's segment, and a lookup never leaves it. Such a table
//! is resized one segment at a time, so no command hashes more than about 7,000 keys:
//!
//! * It grows by doubling its number of segments, with the new ones *absent*. Each step then creates one of
//!   them, with half of the entries of its partner in the lower half.
//! * It shrinks to a quarter. Each step empties the lowest segment into its partner in the highest quarter,
//!   and leaves it absent. The last step drops the absent segments, which lowers all bucket numbers.
//!
//! A key whose segment is absent is in that segment's partner. So a table whose resize has stopped halfway,
//! because nothing writes to it any more, is as good as any other.
//!
//! **A step moves entries only to higher buckets.** A scan in the order of the buckets may thus see an entry
//! twice, but misses none, and need not restart after each step. Redis keeps two tables during a resize. That
//! would cost every lookup a test for the second table, and every slot a second cache line.

use super::{Entries, GROUP_BUCKETS, Group, STRIDE, capacity_of};
use crate::raw::StoredEntry;
use std::ops::Range;

/// The number of groups in a segment.
pub(super) const SEGMENT_GROUPS: usize = 1024;
/// A resize takes a step whenever the number of entries passes a multiple of this. Until their turn comes,
/// the last segments of a growing table get 4% fuller than their capacity.
const CHANGES_PER_STEP: usize = 256;
/// A table of segments shrinks to this fraction of its size.
const SHRINK_FACTOR: usize = 4;
/// The number of groups whose entries are prefetched ahead during a resize.
const PREFETCH_GROUPS: usize = 4;

/// One step in the growth or shrinking of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resize {
    /// Builds the table anew with about this many groups. Every entry may get any other bucket.
    Rebuild { groups: usize },
    /// Doubles the number of buckets. Every entry keeps its bucket.
    Extend,
    /// Moves some entries to higher buckets, in a new segment.
    Split,
    /// Moves the entries of the lowest segment to higher buckets.
    Merge,
    /// Drops this many empty buckets from the start, and lowers the number of every other bucket by as much.
    Trim { buckets: usize },
}

/// Returns whether a table of `groups` groups has several segments.
#[inline]
pub(super) const fn has_segments(groups: usize) -> bool {
    groups > SEGMENT_GROUPS && groups.is_power_of_two()
}

/// Returns how many groups a table has after it is rebuilt to grow from `groups`.
fn grown(groups: usize) -> usize {
    match groups {
        0..8 => groups + 1,
        8..SEGMENT_GROUPS => (groups + groups / 4).min(SEGMENT_GROUPS),
        _ => 2 * groups,
    }
}

/// Returns the groups of the segment that has `group`.
const fn segment_of(group: usize) -> Range<usize> {
    let first = group / SEGMENT_GROUPS * SEGMENT_GROUPS;
    first..first + SEGMENT_GROUPS
}

impl Entries {
    /// Returns the step that must come before an entry with `hash` is inserted, if any.
    #[inline]
    pub(crate) fn resize_before_insert(&self, hash: u64) -> Option<Resize> {
        let count = self.groups.len();
        if has_segments(count) {
            return self.resize_segments_before_insert(hash);
        }
        (self.len() >= self.capacity()).then(|| {
            if count == SEGMENT_GROUPS { Resize::Extend } else { Resize::Rebuild { groups: grown(count) } }
        })
    }

    fn resize_segments_before_insert(&self, hash: u64) -> Option<Resize> {
        let home = self.home(hash);
        let mut segment = (home..segment_of(home).end).chain(segment_of(home).start..home);
        if !segment.any(|at| self.group(at).is_some_and(|group| group.len() < GROUP_BUCKETS)) {
            return Some(self.without_segments());
        }
        match self.absent_groups {
            0 => (self.len() >= self.capacity()).then_some(Resize::Extend),
            _ => self.due_step(),
        }
    }

    /// Returns the step that must follow the removal of an entry, if any.
    #[inline]
    pub(crate) fn resize_after_removal(&self) -> Option<Resize> {
        let (len, buckets) = (self.len(), self.num_buckets());
        let is_sparse = (len == 0 && buckets > 16) || (buckets > 64 && len < buckets / 16);
        if is_sparse || self.absent_groups > 0 { self.shrinking_step() } else { None }
    }

    fn shrinking_step(&self) -> Option<Resize> {
        let count = self.groups.len();
        if self.absent_groups > 0 && !self.is_empty() {
            return self.due_step();
        }
        if has_segments(count / SHRINK_FACTOR) && has_segments(count) && !self.is_empty() {
            return Some(self.next_merge());
        }
        let mut groups = 0;
        while capacity_of(groups) < 2 * self.len() {
            groups = grown(groups);
        }
        (groups < count).then_some(Resize::Rebuild { groups })
    }

    /// Returns the next step of the resize that has begun, if it is due.
    fn due_step(&self) -> Option<Resize> {
        let (count, absent) = (self.groups.len(), self.absent_groups as usize);
        // After FLUSHDB, too few entries may be left to trigger all steps, so then every change takes one.
        let is_due = self.len().is_multiple_of(CHANGES_PER_STEP) || self.len() < self.groups() / 8;
        match self.is_shrinking() {
            true if absent == count - count / SHRINK_FACTOR => {
                Some(Resize::Trim { buckets: absent * STRIDE })
            }
            true => is_due.then(|| self.next_merge()),
            false => is_due.then_some(Resize::Split),
        }
    }

    fn next_merge(&self) -> Resize {
        let from = self.absent_groups as usize;
        let groups = segment_of(from).chain(segment_of(self.merge_partner(from)));
        let entries: usize = groups.filter_map(|at| self.group(at)).map(Group::len).sum();
        // One bucket stays free for the insertion that may follow.
        if entries < SEGMENT_GROUPS * GROUP_BUCKETS { Resize::Merge } else { self.without_segments() }
    }

    /// Returns the step for a table in which one segment is full. That happens only if someone picks keys for
    /// their hashes. The rebuilt table has no segments, and is resized at once like a small one.
    const fn without_segments(&self) -> Resize {
        Resize::Rebuild { groups: self.groups.len() }
    }

    fn is_shrinking(&self) -> bool {
        matches!(self.groups.first(), Some(None))
    }

    const fn merge_partner(&self, group: usize) -> usize {
        group | (self.groups.len() - self.groups.len() / SHRINK_FACTOR)
    }

    /// Returns the range of the groups that are not absent.
    #[inline]
    pub(super) fn present_groups(&self) -> Range<usize> {
        let (count, absent) = (self.groups.len(), self.absent_groups as usize);
        if absent > 0 && self.is_shrinking() { absent..count } else { 0..count - absent }
    }

    /// Returns `group` or, if it is absent, the group that has its entries.
    #[cold]
    pub(super) fn present_for(&self, group: usize) -> usize {
        match self.present_groups() {
            present if group < present.start => self.merge_partner(group),
            present if group >= present.end => group - self.groups.len() / 2,
            _ => group,
        }
    }

    /// Takes `step`, which the table has just asked for. Except for [`Resize::Trim`], calls `moved` with the
    /// old and the new bucket of each entry that it moves.
    pub(crate) fn resize(
        &mut self,
        step: Resize,
        hash_of: impl Fn(&StoredEntry) -> u64,
        moved: impl FnMut(usize, usize),
    ) {
        let (count, present) = (self.groups.len(), self.present_groups());
        match step {
            Resize::Rebuild { groups } => {
                let mut old = std::mem::take(self);
                // `has_segments` tests for a power of two, so add a group: a rebuilt table has no segments.
                let groups = groups + usize::from(has_segments(groups));
                self.groups = (0..groups).map(|_| Some(Box::default())).collect();
                self.take_in(&mut old.groups, 0, hash_of, moved);
            }
            Resize::Extend => {
                let mut groups = std::mem::take(&mut self.groups).into_vec();
                groups.reserve_exact(count);
                groups.resize_with(2 * count, || None);
                (self.groups, self.absent_groups) = (groups.into(), count as u32);
            }
            Resize::Split => self.split(segment_of(present.end), hash_of, moved),
            Resize::Merge => {
                let mut old =
                    Vec::from_iter(self.groups[segment_of(present.start)].iter_mut().map(Option::take));
                self.absent_groups += SEGMENT_GROUPS as u32;
                self.len -= old.iter().flatten().map(|group| group.len() as u32).sum::<u32>();
                self.take_in(&mut old, present.start, hash_of, moved);
            }
            Resize::Trim { .. } => {
                self.groups = self.groups[present].iter_mut().map(Option::take).collect();
                self.absent_groups = 0;
            }
        }
    }

    /// Inserts the entries of the `old` groups, of which the first had the number `first`.
    fn take_in(
        &mut self,
        old: &mut [Option<Box<Group>>],
        first: usize,
        hash_of: impl Fn(&StoredEntry) -> u64,
        mut moved: impl FnMut(usize, usize),
    ) {
        for at in 0..old.len() {
            prefetch_entries(old, at);
            let buckets = old[at].iter_mut().flat_map(|group| &mut group.entries);
            for (bucket, entry) in ((first + at) * STRIDE..).zip(buckets) {
                if let Some(entry) = entry.take() {
                    moved(bucket, self.insert_unique(hash_of(&entry), entry));
                }
            }
        }
    }

    /// Creates the segment `new`, and moves its entries there from its partner.
    fn split(
        &mut self,
        new: Range<usize>,
        hash_of: impl Fn(&StoredEntry) -> u64,
        mut moved: impl FnMut(usize, usize),
    ) {
        let partner = segment_of(self.present_for(new.start));
        let mut leaving = Vec::with_capacity(SEGMENT_GROUPS * GROUP_BUCKETS / 2);
        for at in partner {
            prefetch_entries(&self.groups, at);
            for bucket in at * STRIDE..at * STRIDE + GROUP_BUCKETS {
                let Some(hash) = self.get_bucket(bucket).map(&hash_of) else { continue };
                if new.contains(&self.home_if_present(hash)) {
                    leaving.extend(self.remove(hash, bucket).map(|entry| (bucket, hash, entry)));
                }
            }
        }
        self.groups[new].fill_with(|| Some(Box::default()));
        self.absent_groups -= SEGMENT_GROUPS as u32;
        for (bucket, hash, entry) in leaving {
            moved(bucket, self.insert_unique(hash, entry));
        }
    }
}

/// Prefetches the entries of the groups from `at` on, because hashing reads each of them.
fn prefetch_entries(groups: &[Option<Box<Group>>], at: usize) {
    if at.is_multiple_of(PREFETCH_GROUPS) {
        let soon = groups[at..].iter().take(2 * PREFETCH_GROUPS).flatten();
        soon.flat_map(|group| group.entries.iter().flatten()).for_each(|entry| entry.first_line().fetch());
    }
}
