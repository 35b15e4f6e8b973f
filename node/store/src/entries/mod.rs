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
//! An entry stays in its bucket until the table grows or shrinks. SCAN and slot copies rely on that.
//!
//! The table grows by a quarter, and so resizes more often than one that doubles. A doubling table such as
//! hashbrown is on average one third empty, which costs 16 bytes per key, and its holes cost another 8.
//! Linear hashing would need chains, because half of its buckets are always twice as full as the others.

mod blocks;

pub(crate) use blocks::TableCursor;

use super::raw::{Entry, Lines, class};

const GROUP_BUCKETS: usize = 7;
/// Buckets are numbered as if each group of the table had this many. A group has only seven, so every eighth
/// number is unused.
const STRIDE: usize = 8;
/// The number of groups whose entries are prefetched ahead during a resize.
const RESIZE_PREFETCH_GROUPS: usize = 4;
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
    entries: [Option<Entry>; GROUP_BUCKETS],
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
    const fn overflow_count(&self) -> u64 {
        self.tags >> OVERFLOW_SHIFT
    }

    /// Returns the entry in this group that probably has `hash`, judging by the seven hash bits in `tags`
    /// alone. It is the wrong entry in less than 5% of cases.
    #[inline]
    fn probable(&self, hash: u64) -> Option<&Entry> {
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

/// A hash table of entries. The caller supplies the hashes.
#[derive(Debug, Default)]
pub struct Entries {
    groups: Box<[Box<Group>]>,
    len: usize,
}

/// Returns the key's *home group* among `count` groups: the one in which a lookup starts. Uses the upper half
/// of the hash, because the buckets' tags use the lower half.
#[inline]
const fn home(hash: u64, count: usize) -> usize {
    (((hash >> 32) * count as u64) >> 32) as usize
}

#[inline]
const fn tag(hash: u64) -> u64 {
    (hash & 0x7f) | 0x80
}

#[inline]
const fn after(at: usize, count: usize) -> usize {
    if at + 1 < count { at + 1 } else { 0 }
}

/// Returns the capacity of `count` groups: seven eighths of the buckets, which keeps probe sequences short.
const fn capacity_of(count: usize) -> usize {
    count * GROUP_BUCKETS - count * GROUP_BUCKETS / 8
}

/// Returns how many groups a table of `count` groups has after it grows. A scan of a slot restarts whenever
/// its table grows, so a large table, such as that of a popular hash tag, grows in larger steps.
const fn grown(count: usize) -> usize {
    match count {
        0..8 => count + 1,
        8..1024 => count + count / 4,
        _ => 2 * count,
    }
}

impl Entries {
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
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

    /// Returns the number of groups.
    #[inline]
    pub(crate) const fn groups(&self) -> usize {
        self.groups.len()
    }

    /// Prefetches the group of buckets where a lookup of `hash` starts.
    #[inline]
    pub(crate) fn fetch_group(&self, hash: u64) {
        if let Some(group) = self.groups.get(home(hash, self.groups.len())) {
            Lines::at(&raw const **group).fetch();
        }
    }

    /// Iterates over the entries, with their bucket numbers, in at most `span` groups, beginning with the
    /// group where a lookup of `hash` starts.
    #[inline]
    pub(crate) fn groups_from(&self, hash: u64, span: usize) -> impl Iterator<Item = (usize, &Entry)> {
        let first = home(hash, self.groups.len());
        (first..).zip(&self.groups[first..]).take(span).flat_map(|(at, group)| {
            (at * STRIDE..).zip(&group.entries).filter_map(|(place, entry)| Some((place, entry.as_ref()?)))
        })
    }

    /// Returns the bytes allocated for the table, excluding its entries.
    #[must_use]
    pub fn allocation_size(&self) -> usize {
        class(size_of_val(&*self.groups)) + self.groups.len() * size_of::<Group>()
    }

    /// Returns the first cache line that a lookup of `hash` reads, which holds the pointer to its group.
    /// Prefetching it is not a [`Step`]: the compiler would then move the read of that pointer ahead of all
    /// steps, and so ahead of the prefetch.
    #[inline]
    #[must_use]
    pub fn first_line(&self, hash: u64) -> Lines {
        Lines::at(self.groups.as_ptr().wrapping_add(home(hash, self.groups.len())))
    }

    /// Runs one stage of prefetching. Returns the cache lines to prefetch and the next stage, or `None` if
    /// there is nothing to prefetch.
    #[inline(always)]
    #[must_use]
    pub fn step(&self, step: Step, reach: PrefetchDepth, hash: u64) -> Option<(Lines, Option<Step>)> {
        let count = self.groups.len();
        let group =
            |behind: u8| self.groups.get((0..behind).fold(home(hash, count), |at, _| after(at, count)));
        let ask_for = |behind| Some((Lines::at(&raw const **group(behind)?), Some(Step::Entry(behind))));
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
    pub fn find_bucket_index(&self, hash: u64, mut is: impl FnMut(&Entry) -> bool) -> Option<usize> {
        let (count, tag) = (self.groups.len(), tag(hash));
        let mut at = home(hash, count);
        for _ in 0..count {
            let group = &self.groups[at];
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
            at = after(at, count);
        }
        None
    }

    /// Returns the entry with this `hash` for which `is` returns true.
    #[inline]
    pub fn find(&self, hash: u64, is: impl FnMut(&Entry) -> bool) -> Option<&Entry> {
        self.get_bucket(self.find_bucket_index(hash, is)?)
    }

    /// Like `find`, but mutable.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, is: impl FnMut(&Entry) -> bool) -> Option<&mut Entry> {
        self.get_bucket_mut(self.find_bucket_index(hash, is)?)
    }

    /// Returns the entry in bucket `at`.
    #[inline]
    #[must_use]
    pub fn get_bucket(&self, at: usize) -> Option<&Entry> {
        self.groups.get(at / STRIDE)?.entries.get(at % STRIDE)?.as_ref()
    }

    /// Like `get_bucket`, but mutable. The entry's key must not change.
    #[inline]
    #[must_use]
    pub fn get_bucket_mut(&mut self, at: usize) -> Option<&mut Entry> {
        self.groups.get_mut(at / STRIDE)?.entries.get_mut(at % STRIDE)?.as_mut()
    }

    /// Inserts an entry for a key that does not exist, and returns its bucket. The table may grow.
    pub fn insert_unique(&mut self, hash: u64, entry: Entry, hash_of: impl Fn(&Entry) -> u64) -> usize {
        if self.len >= self.capacity() {
            self.grow(hash_of, |_, _| {});
        }
        self.put(hash, entry)
    }

    /// Grows the table by one step, and calls `moved` with the old and new bucket of each entry.
    pub(crate) fn grow(&mut self, hash_of: impl Fn(&Entry) -> u64, moved: impl FnMut(usize, usize)) {
        self.resize(grown(self.groups.len()), hash_of, moved);
    }

    /// Inserts `entry` without growing. The table must have a free bucket.
    #[inline]
    fn put(&mut self, hash: u64, entry: Entry) -> usize {
        let count = self.groups.len();
        let mut at = home(hash, count);
        loop {
            let group = &mut self.groups[at];
            let free = !group.tags & TOPS;
            let place = free.trailing_zeros() as usize / 8;
            if let Some(here) = group.entries.get_mut(place) {
                *here = Some(entry);
                group.tags |= tag(hash) << (8 * place);
                self.len += 1;
                return at * STRIDE + place;
            }
            if group.overflow_count() < OVERFLOW_MAX {
                group.tags += 1 << OVERFLOW_SHIFT;
            }
            at = after(at, count);
        }
    }

    /// Removes and returns the entry in bucket `place`. `hash` must be that entry's hash.
    pub fn remove(&mut self, hash: u64, place: usize) -> Option<Entry> {
        self.get_bucket(place)?;
        let (count, last) = (self.groups.len(), place / STRIDE);
        let mut at = home(hash, count);
        while at != last {
            let group = &mut self.groups[at];
            if group.overflow_count() < OVERFLOW_MAX {
                group.tags -= 1 << OVERFLOW_SHIFT;
            }
            at = after(at, count);
        }
        self.len -= 1;
        let group = &mut self.groups[last];
        group.tags &= !(0xff << (8 * (place % STRIDE)));
        group.entries.get_mut(place % STRIDE)?.take()
    }

    /// Removes and returns all entries for which `is` returns true, each with the bucket that it had.
    pub fn extract_if(
        &mut self,
        hash_of: impl Fn(&Entry) -> u64,
        mut is: impl FnMut(&Entry) -> bool,
    ) -> Vec<(usize, Entry)> {
        let mut gone = Vec::new();
        for place in 0..self.num_buckets() {
            if let Some(entry) = self.get_bucket(place).filter(|entry| is(entry)) {
                let hash = hash_of(entry);
                gone.extend(self.remove(hash, place).map(|entry| (place, entry)));
            }
        }
        gone
    }

    /// Shrinks the table as far as possible while keeping space for `capacity` entries. If it does shrink, calls
    /// `moved` with the old and new bucket of each entry.
    pub fn shrink_to(
        &mut self,
        capacity: usize,
        hash_of: impl Fn(&Entry) -> u64,
        moved: impl FnMut(usize, usize),
    ) {
        let mut count = 0;
        while capacity_of(count) < capacity.max(self.len) {
            count = grown(count);
        }
        if count < self.groups.len() {
            self.resize(count, hash_of, moved);
        }
    }

    /// Rebuilds the table with `count` groups, which must be enough for all entries.
    fn resize(&mut self, count: usize, hash_of: impl Fn(&Entry) -> u64, mut moved: impl FnMut(usize, usize)) {
        let mut old = std::mem::take(self);
        self.groups = (0..count).map(|_| Box::default()).collect();
        for at in 0..old.groups.len() {
            // Prefetch the entries, because hashing reads each of them.
            if at % RESIZE_PREFETCH_GROUPS == 0 {
                let soon = at..(at + 2 * RESIZE_PREFETCH_GROUPS).min(old.groups.len());
                soon.for_each(|at| {
                    old.groups[at].entries.iter().flatten().for_each(|entry| entry.first_line().fetch())
                });
            }
            for (bucket, entry) in (at * STRIDE..).zip(&mut old.groups[at].entries) {
                if let Some(entry) = entry.take() {
                    moved(bucket, self.put(hash_of(&entry), entry));
                }
            }
        }
    }

    /// Iterates over all entries in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.groups.iter().flat_map(|group| group.entries.iter().flatten())
    }

    /// Like `iter`, but mutable.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.groups.iter_mut().flat_map(|group| group.entries.iter_mut().flatten())
    }

    /// Consumes the table and returns its entries.
    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.groups.into_iter().flat_map(|group| group.entries.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests;
