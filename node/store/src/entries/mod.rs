//! The hash table of one slot. Its overhead is about twelve bytes per key.
//!
//! The table consists of groups of one cache line each: seven buckets and eight bytes of tags. A lookup
//! starts in the key's home group, and continues to the next group only if an insertion has overflowed from
//! this one.
//!
//! Each group is a separate allocation, of a size that entries often have. With one table per slot, thousands
//! of tables grow at about the same time. Contiguous tables would leave holes of their former sizes, in total
//! as large as the tables themselves, whereas a freed group is reused by the next entry.
//!
//! An entry stays in its bucket until the table grows or shrinks (`resize.rs`). SCAN and slot copies rely on
//! that.
//!
//! A small table grows by a quarter, and so resizes more often than one that doubles. A doubling table such
//! as hashbrown is on average one third empty, which costs 16 bytes per key, and its holes cost another 8.
//! Linear hashing would need chains, because half of its buckets are always twice as full as the others.

mod blocks;
mod resize;

pub(crate) use blocks::TableCursor;
pub(crate) use resize::Resize;

use super::raw::{Lines, StoredEntry, class};
use resize::{SEGMENT_GROUPS, has_segments};
use std::ops::Range;

const GROUP_BUCKETS: usize = 7;
/// Buckets are numbered as if each group of the table had this many. A group has only seven, so every eighth
/// number is unused.
const STRIDE: usize = 8;
/// How many groups a prefetch follows beyond the group where the lookup starts. About one entry in twelve is
/// stored in a later group, because its own was full.
const PREFETCH_OVERFLOW_MAX: u8 = 6;

/// A mask with the lowest bit of each bucket's byte in `Group::tags`. `TOPS` has the highest bits.
const ONES: u64 = 0x0001_0101_0101_0101;
const TOPS: u64 = ONES << 7;
const OVERFLOW_SHIFT: u32 = 56;
const OVERFLOW_MAX: u64 = 0xff;

#[derive(Debug, Default)]
struct Group {
    /// One tag byte per bucket: 0 if it is free, otherwise seven bits of the hash with the highest bit set.
    /// The last byte counts the entries that overflowed to a later group; once it saturates, it never
    /// decreases.
    tags: u64,
    entries: [Option<StoredEntry>; GROUP_BUCKETS],
}

const _: () = assert!(size_of::<Group>() == 64);

impl Group {
    /// Returns a mask over `tags` that has the highest bit set in the byte of each bucket whose tag is `tag`.
    /// Rarely includes a false positive.
    #[inline]
    const fn matching(&self, tag: u64) -> u64 {
        let different = self.tags ^ (tag * ONES);
        different.wrapping_sub(ONES) & !different & TOPS
    }

    #[inline]
    const fn len(&self) -> usize {
        (self.tags & TOPS).count_ones() as usize
    }

    #[inline]
    const fn overflow_count(&self) -> u64 {
        self.tags >> OVERFLOW_SHIFT
    }

    /// Returns the entry in this group that probably has `hash`, judging by the seven hash bits in `tags`
    /// alone. It is the wrong entry in less than 5% of cases.
    #[inline]
    fn probable(&self, hash: u64) -> Option<&StoredEntry> {
        let place = self.matching(tag(hash)).trailing_zeros() as usize / 8;
        self.entries.get(place)?.as_ref()
    }
}

/// A stage of prefetching for a lookup.
///
/// A lookup has several dependent cache misses: the pointer to the group, the group, the entry, and the rest
/// of the entry beyond its first cache line. A caller with many lookups runs each stage for all of them, so
/// that the misses overlap.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Reads the pointer to the group of buckets where the lookup starts, and prefetches that group.
    Group,
    /// Reads the group of buckets that is the given number of groups after the one where the lookup starts.
    /// Prefetches the matching entry or, if there is none, the following group.
    Entry(u8),
    /// Reads the matching entry in the same group as `Entry` did, and prefetches the entry's remaining cache
    /// lines.
    Rest(u8),
}

/// How much of an entry to prefetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrefetchDepth {
    /// Only the entry's first cache line, which holds most strings completely. This saves one stage of
    /// prefetching.
    Entry,
    /// The whole value, if it is a small collection.
    Value,
}

/// A hash table of up to 2^32 entries. The caller supplies the hashes.
#[derive(Debug, Default)]
pub struct Entries {
    /// `None` for the groups of an absent segment.
    groups: Box<[Option<Box<Group>>]>,
    len: u32,
    /// The number of groups that are `None`, which is 0 unless the table is in the middle of a resize.
    absent_groups: u32,
}

/// Maps the upper half of `hash` evenly to the numbers below `count`. The lower half has the bucket's tag in
/// bits 0 to 6, and selects the segment from bit 8 on.
#[inline]
const fn scaled(hash: u64, count: usize) -> usize {
    (((hash >> 32) * count as u64) >> 32) as usize
}

#[inline]
const fn tag(hash: u64) -> u64 {
    (hash & 0x7f) | 0x80
}

/// Returns the capacity of `count` groups: seven eighths of the buckets, which keeps probe sequences short.
const fn capacity_of(count: usize) -> usize {
    count * GROUP_BUCKETS - count * GROUP_BUCKETS / 8
}

impl Entries {
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len as usize
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of entries that fit before the table grows.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        capacity_of(self.groups.len())
    }

    /// Returns the exclusive upper bound of the bucket numbers.
    #[must_use]
    pub const fn num_buckets(&self) -> usize {
        self.groups.len() * STRIDE
    }

    /// Returns the buckets outside of which the table has no entries.
    #[must_use]
    pub fn occupied_buckets(&self) -> Range<usize> {
        let groups = self.present_groups();
        groups.start * STRIDE..groups.end * STRIDE
    }

    /// Returns the number of groups, without absent ones.
    #[inline]
    pub(crate) const fn groups(&self) -> usize {
        self.groups.len() - self.absent_groups as usize
    }

    #[inline]
    fn group(&self, at: usize) -> Option<&Group> {
        self.groups.get(at)?.as_deref()
    }

    #[inline]
    fn group_mut(&mut self, at: usize) -> Option<&mut Group> {
        self.groups.get_mut(at)?.as_deref_mut()
    }

    /// Returns the key's *home group*: the one in which a lookup starts.
    #[inline]
    fn home(&self, hash: u64) -> usize {
        if !has_segments(self.groups.len()) {
            return scaled(hash, self.groups.len());
        }
        let home = self.home_if_present(hash);
        if self.absent_groups == 0 { home } else { self.present_for(home) }
    }

    /// Returns the key's home group in a table of segments, as if none were absent.
    #[inline]
    const fn home_if_present(&self, hash: u64) -> usize {
        (((hash as u32 >> 8) as usize * SEGMENT_GROUPS) & (self.groups.len() - 1))
            + scaled(hash, SEGMENT_GROUPS)
    }

    /// Returns the group to which a lookup continues from group `at`.
    #[inline]
    const fn after(&self, at: usize) -> usize {
        match at + 1 {
            next if has_segments(self.groups.len()) && next.is_multiple_of(SEGMENT_GROUPS) => {
                next - SEGMENT_GROUPS
            }
            next if next < self.groups.len() => next,
            _ => 0,
        }
    }

    /// Returns the group that the upper half of `position` selects evenly from all groups.
    #[inline]
    fn sampled_group(&self, position: u64) -> usize {
        self.present_groups().start + scaled(position, self.groups())
    }

    /// Prefetches the pointer to the first group that [`Self::groups_from`] reads.
    #[inline]
    pub(crate) fn fetch_group_pointer(&self, position: u64) {
        Lines::at(self.groups.as_ptr().wrapping_add(self.sampled_group(position))).fetch();
    }

    /// Prefetches the first group that [`Self::groups_from`] reads.
    #[inline]
    pub(crate) fn fetch_group(&self, position: u64) {
        if let Some(group) = self.group(self.sampled_group(position)) {
            Lines::at(&raw const *group).fetch();
        }
    }

    /// Iterates over the entries, with their bucket numbers, in at most `span` groups. The upper half of
    /// `position` selects the first group.
    #[inline]
    pub(crate) fn groups_from(
        &self,
        position: u64,
        span: usize,
    ) -> impl Iterator<Item = (usize, &StoredEntry)> {
        let groups = (self.sampled_group(position)..).take(span).map_while(|at| Some((at, self.group(at)?)));
        groups.flat_map(|(at, group)| {
            (at * STRIDE..).zip(&group.entries).filter_map(|(place, entry)| Some((place, entry.as_ref()?)))
        })
    }

    /// Returns the bytes allocated for the table, excluding its entries.
    #[must_use]
    pub fn allocation_size(&self) -> usize {
        class(size_of_val(&*self.groups)) + self.groups() * size_of::<Group>()
    }

    /// Returns the first cache line that a lookup of `hash` reads, which holds the pointer to its group.
    /// Prefetching it is not a [`Step`]: the compiler would then move the read of that pointer ahead of all
    /// steps, and so ahead of the prefetch.
    #[inline]
    #[must_use]
    pub fn first_line(&self, hash: u64) -> Lines {
        Lines::at(self.groups.as_ptr().wrapping_add(self.home(hash)))
    }

    /// Runs one stage of prefetching. Returns the cache lines to prefetch and the next stage, or `None` if
    /// there is nothing to prefetch.
    #[inline(always)]
    #[must_use]
    pub fn step(&self, step: Step, reach: PrefetchDepth, hash: u64) -> Option<(Lines, Option<Step>)> {
        let group = |behind: u8| self.group((0..behind).fold(self.home(hash), |at, _| self.after(at)));
        let ask_for = |behind| Some((Lines::at(&raw const *group(behind)?), Some(Step::Entry(behind))));
        match step {
            Step::Group => ask_for(0),
            Step::Entry(behind) => match group(behind)?.probable(hash) {
                Some(entry) => {
                    Some((entry.first_line(), (reach == PrefetchDepth::Value).then_some(Step::Rest(behind))))
                }
                None if behind < PREFETCH_OVERFLOW_MAX && group(behind)?.overflow_count() > 0 => {
                    ask_for(behind + 1)
                }
                None => None,
            },
            Step::Rest(behind) => Some((group(behind)?.probable(hash)?.further_lines(), None)),
        }
    }

    /// Returns the bucket of the entry with this `hash` for which `is` returns true.
    #[inline]
    pub fn find_bucket_index(&self, hash: u64, mut is: impl FnMut(&StoredEntry) -> bool) -> Option<usize> {
        let (home, tag) = (self.home(hash), tag(hash));
        let mut at = home;
        loop {
            let group = self.group(at)?;
            let mut matching = group.matching(tag);
            while matching != 0 {
                let place = matching.trailing_zeros() as usize / 8;
                if group.entries.get(place).and_then(Option::as_ref).is_some_and(&mut is) {
                    return Some(at * STRIDE + place);
                }
                matching &= matching - 1;
            }
            if group.overflow_count() == 0 {
                return None;
            }
            at = self.after(at);
            if at == home {
                return None;
            }
        }
    }

    /// Returns the entry with this `hash` for which `is` returns true.
    #[inline]
    pub fn find(&self, hash: u64, is: impl FnMut(&StoredEntry) -> bool) -> Option<&StoredEntry> {
        self.get_bucket(self.find_bucket_index(hash, is)?)
    }

    /// Like `find`, but mutable.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, is: impl FnMut(&StoredEntry) -> bool) -> Option<&mut StoredEntry> {
        self.get_bucket_mut(self.find_bucket_index(hash, is)?)
    }

    /// Returns the entry in bucket `at`.
    #[inline]
    #[must_use]
    pub fn get_bucket(&self, at: usize) -> Option<&StoredEntry> {
        self.group(at / STRIDE)?.entries.get(at % STRIDE)?.as_ref()
    }

    /// Like `get_bucket`, but mutable. The entry's key must not change.
    #[inline]
    #[must_use]
    pub fn get_bucket_mut(&mut self, at: usize) -> Option<&mut StoredEntry> {
        self.group_mut(at / STRIDE)?.entries.get_mut(at % STRIDE)?.as_mut()
    }

    /// Inserts an entry for a key that does not exist, and returns its bucket. The caller must first take the
    /// step that [`Self::resize_before_insert`] asks for, which leaves a free bucket.
    #[inline]
    pub(crate) fn insert_unique(&mut self, hash: u64, entry: StoredEntry) -> usize {
        let mut at = self.home(hash);
        self.len += 1;
        loop {
            if let Some(group) = self.group_mut(at) {
                let free = !group.tags & TOPS;
                let place = free.trailing_zeros() as usize / 8;
                if let Some(here) = group.entries.get_mut(place) {
                    *here = Some(entry);
                    group.tags |= tag(hash) << (8 * place);
                    return at * STRIDE + place;
                }
                if group.overflow_count() < OVERFLOW_MAX {
                    group.tags += 1 << OVERFLOW_SHIFT;
                }
            }
            at = self.after(at);
        }
    }

    /// Removes and returns the entry in bucket `place`. `hash` must be that entry's hash.
    pub fn remove(&mut self, hash: u64, place: usize) -> Option<StoredEntry> {
        self.get_bucket(place)?;
        let (mut at, last) = (self.home(hash), place / STRIDE);
        while at != last {
            let group = self.group_mut(at)?;
            if group.overflow_count() < OVERFLOW_MAX {
                group.tags -= 1 << OVERFLOW_SHIFT;
            }
            at = self.after(at);
        }
        self.len -= 1;
        let group = self.group_mut(last)?;
        group.tags &= !(0xff << (8 * (place % STRIDE)));
        group.entries.get_mut(place % STRIDE)?.take()
    }

    /// Removes and returns all entries for which `is` returns true, each with the bucket that it had.
    pub fn extract_if(
        &mut self,
        hash_of: impl Fn(&StoredEntry) -> u64,
        mut is: impl FnMut(&StoredEntry) -> bool,
    ) -> Vec<(usize, StoredEntry)> {
        let mut gone = Vec::new();
        for place in 0..self.num_buckets() {
            if let Some(entry) = self.get_bucket(place).filter(|entry| is(entry)) {
                let hash = hash_of(entry);
                gone.extend(self.remove(hash, place).map(|entry| (place, entry)));
            }
        }
        gone
    }

    /// Iterates over all entries in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = &StoredEntry> {
        self.groups.iter().flatten().flat_map(|group| group.entries.iter().flatten())
    }

    /// Like `iter`, but mutable.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut StoredEntry> {
        self.groups.iter_mut().flatten().flat_map(|group| group.entries.iter_mut().flatten())
    }

    /// Consumes the table and returns its entries.
    pub fn into_entries(self) -> impl Iterator<Item = StoredEntry> {
        self.groups.into_iter().flatten().flat_map(|group| group.entries.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests;
