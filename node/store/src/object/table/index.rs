//! The index of a [`Table`](super::Table), which finds an element's id by the hash of its key. It takes about
//! ten bytes per element.
//!
//! The index consists of segments of a few hundred ids. It grows by splitting one segment and shrinks by
//! merging two (linear hashing), so no change rehashes more than about a thousand keys. Each segment is a
//! hash table with a size of its own, made of groups that fill one cache line.
//!
//! A hash supplies a bucket's tag in bits 0 to 7, the segment in bits 8 to 31, and the group in bits 32 to
//! 63.

use super::ElementId;
use crate::compaction::Relocator;
use crate::object::blocks::Relocatable;
use crate::raw::{class, prefetch};

const GROUP_BUCKETS: usize = 12;
/// A segment grows when its groups hold this many ids on average.
const GROUP_LOAD_MAX: usize = 10;
/// A segment is split off when the segments hold more than this many ids on average.
const SEGMENT_LOAD_MAX: usize = 256;
/// Two segments are merged when the segments hold fewer than this many ids on average.
const SEGMENT_LOAD_MIN: usize = SEGMENT_LOAD_MAX / 4;

/// A mask with the lowest bit of each bucket's byte in `Group::control`.
const BUCKET_LOW_BITS: u128 = (u128::MAX / 0xff) >> (u128::BITS as usize - 8 * GROUP_BUCKETS);
/// Adding this to `Group::control` counts one more id that overflowed to a later group.
const ONE_OVERFLOW: u128 = 1 << (8 * GROUP_BUCKETS);

/// Returns the hashes of the keys of some elements. The index stores no hashes, so it needs this function to
/// rebuild a segment.
pub(super) type Rehash<'a> = &'a dyn Fn(&[ElementId]) -> Vec<u64>;

#[derive(Debug, Clone, Copy, Default)]
struct Group {
    /// One byte per bucket, which is 0 if the bucket is free and otherwise its tag. The four highest bytes
    /// count the ids that found this group full and went on to a later one.
    control: u128,
    ids: [ElementId; GROUP_BUCKETS],
}

const _: () = assert!(size_of::<Group>() == 64);

impl Group {
    /// Iterates over the buckets whose byte in `control` is `tag`.
    #[inline]
    fn buckets_with(&self, tag: u8) -> impl Iterator<Item = usize> + use<> {
        const LOW: u128 = 0x7f * BUCKET_LOW_BITS;
        let different = self.control ^ u128::from_ne_bytes([tag; 16]);
        // The sum carries into the top bit of each byte that has one of its lower bits set.
        let mut equal = !(((different & LOW) + LOW) | different) & (0x80 * BUCKET_LOW_BITS);
        std::iter::from_fn(move || {
            let bucket = (equal != 0).then(|| equal.trailing_zeros() as usize / 8)?;
            equal &= equal - 1;
            Some(bucket)
        })
    }
}

#[inline]
fn tag(hash: u64) -> u8 {
    (hash as u8).max(1)
}

/// The position of an id within a segment.
#[derive(Debug, Clone, Copy)]
struct Position {
    group: usize,
    bucket: usize,
}

#[derive(Debug, Clone, Default)]
struct Segment {
    groups: Box<[Group]>,
    len: usize,
}

impl Segment {
    /// Builds a segment from hashes and ids, with room for at least `spare` more.
    fn of(elements: &[(u64, ElementId)], spare: usize) -> Self {
        let wanted = (elements.len() + spare.max(1)).div_ceil(GROUP_LOAD_MAX);
        let count = class(wanted * size_of::<Group>()) / size_of::<Group>();
        let mut segment = Self { groups: vec![Group::default(); count].into(), len: 0 };
        elements.iter().for_each(|(hash, id)| segment.put(*hash, *id));
        segment
    }

    /// Returns the hash and the id of every element.
    fn elements(&self, rehash: Rehash<'_>) -> Vec<(u64, ElementId)> {
        let mut ids = Vec::with_capacity(self.len);
        for group in &self.groups {
            let buckets = group.control.to_le_bytes().into_iter().zip(group.ids);
            ids.extend(buckets.filter(|(tag, _)| *tag != 0).map(|(_, id)| id));
        }
        rehash(&ids).into_iter().zip(ids).collect()
    }

    const fn capacity(&self) -> usize {
        self.groups.len() * GROUP_LOAD_MAX
    }

    /// Iterates once over the numbers of all groups, in the order in which `hash` probes them.
    #[inline]
    fn probes(&self, hash: u64) -> impl Iterator<Item = usize> + use<> {
        let count = self.groups.len();
        let home = (((hash >> 32) * count as u64) >> 32) as usize;
        (home..home + count).map(move |group| if group < count { group } else { group - count })
    }

    #[inline]
    fn find(&self, hash: u64, mut is_wanted: impl FnMut(ElementId) -> bool) -> Option<Position> {
        for number in self.probes(hash) {
            let group = &self.groups[number];
            if let Some(bucket) = group.buckets_with(tag(hash)).find(|bucket| is_wanted(group.ids[*bucket])) {
                return Some(Position { group: number, bucket });
            }
            if group.control < ONE_OVERFLOW {
                break;
            }
        }
        None
    }

    /// Inserts `id`. The segment must have a free bucket.
    #[inline]
    fn put(&mut self, hash: u64, id: ElementId) {
        self.len += 1;
        for number in self.probes(hash) {
            let group = &mut self.groups[number];
            if let Some(bucket) = group.buckets_with(0).next() {
                group.control |= u128::from(tag(hash)) << (8 * bucket);
                group.ids[bucket] = id;
                return;
            }
            group.control += ONE_OVERFLOW;
        }
    }

    fn remove(&mut self, hash: u64, id: ElementId) {
        let Some(Position { group, bucket }) = self.find(hash, |there| there == id) else { return };
        for passed in self.probes(hash).take_while(|number| *number != group) {
            self.groups[passed].control -= ONE_OVERFLOW;
        }
        self.groups[group].control &= !(0xff << (8 * bucket));
        self.len -= 1;
    }
}

/// Maps hashes to the ids of elements.
#[derive(Debug, Clone)]
pub(super) struct Index {
    /// Never empty.
    segments: Vec<Segment>,
    len: usize,
    /// The bytes allocated for the groups of all segments.
    group_bytes: usize,
}

impl Index {
    /// Builds an index from the hashes and ids of a few elements.
    pub(super) fn of(elements: &[(u64, ElementId)]) -> Self {
        let mut index = Self { segments: vec![Segment::default()], len: elements.len(), group_bytes: 0 };
        index.rebuild(0, elements);
        index
    }

    /// Returns the bytes allocated on the heap.
    pub(super) const fn memory(&self) -> usize {
        self.segments.capacity() * size_of::<Segment>() + self.group_bytes
    }

    /// Returns the number of the segment that holds `hash`.
    #[inline]
    fn segment_of(&self, hash: u64) -> usize {
        let span = self.segments.len().next_power_of_two();
        let number = (hash >> 8) as usize & (span - 1);
        // A segment that has not been split off yet is still a part of the one at half the span.
        if number < self.segments.len() { number } else { number - span / 2 }
    }

    /// Returns the id with this `hash` for which `is_wanted` returns true.
    #[inline]
    pub(super) fn find(&self, hash: u64, is_wanted: impl FnMut(ElementId) -> bool) -> Option<ElementId> {
        let segment = &self.segments[self.segment_of(hash)];
        segment.find(hash, is_wanted).map(|found| segment.groups[found.group].ids[found.bucket])
    }

    /// Prefetches the first group in which `find` would look for `hash`.
    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        let segment = &self.segments[self.segment_of(hash)];
        if let Some(home) = segment.probes(hash).next() {
            prefetch(&segment.groups[home]);
        }
    }

    /// Adds the id of a new element.
    pub(super) fn insert(&mut self, hash: u64, id: ElementId, rehash: Rehash<'_>) {
        if self.len >= self.segments.len() * SEGMENT_LOAD_MAX {
            self.split(rehash);
        }
        let number = self.segment_of(hash);
        if self.segments[number].len >= self.segments[number].capacity() {
            self.rebuild(number, &self.segments[number].elements(rehash));
        }
        self.segments[number].put(hash, id);
        self.len += 1;
    }

    /// Removes the id of an element.
    pub(super) fn remove(&mut self, hash: u64, id: ElementId, rehash: Rehash<'_>) {
        let number = self.segment_of(hash);
        let segment = &mut self.segments[number];
        segment.remove(hash, id);
        self.len -= 1;
        if segment.groups.len() > 1 && segment.len < segment.capacity() / 4 {
            let elements = segment.elements(rehash);
            self.rebuild(number, &elements);
        }
        if self.segments.len() > 1 && self.len < self.segments.len() * SEGMENT_LOAD_MIN {
            self.merge(rehash);
        }
    }

    /// Records that the element with this `hash` now has the id `to` in place of `from`.
    pub(super) fn renumber(&mut self, hash: u64, from: ElementId, to: ElementId) {
        let number = self.segment_of(hash);
        let segment = &mut self.segments[number];
        if let Some(found) = segment.find(hash, |there| there == from) {
            segment.groups[found.group].ids[found.bucket] = to;
        }
    }

    /// Adds a segment, which takes about half of the ids of its parent.
    #[cold]
    fn split(&mut self, rehash: Rehash<'_>) {
        let child = self.segments.len();
        self.segments.push(Segment::default());
        let elements = self.segments[parent_of(child)].elements(rehash).into_iter();
        let (moved, kept): (Vec<_>, Vec<_>) = elements.partition(|(hash, _)| self.segment_of(*hash) == child);
        // Both parts get room to last until their own split. Segments are then freed in the order in which
        // they were allocated, which leaves no fragments.
        let spare = (kept.len() + moved.len()) / 2;
        self.replace(parent_of(child), Segment::of(&kept, spare));
        self.replace(child, Segment::of(&moved, spare));
    }

    /// Returns the ids of the last segment to its parent.
    #[cold]
    fn merge(&mut self, rehash: Rehash<'_>) {
        let Some(child) = self.segments.pop() else { return };
        self.group_bytes -= size_of_val(&*child.groups);
        let parent = parent_of(self.segments.len());
        self.rebuild(parent, &[child.elements(rehash), self.segments[parent].elements(rehash)].concat());
        super::release_spare_capacity(&mut self.segments);
    }

    /// Replaces the segment `number` with one that holds `elements`, and has room for half as many again.
    #[cold]
    fn rebuild(&mut self, number: usize, elements: &[(u64, ElementId)]) {
        self.replace(number, Segment::of(elements, elements.len() / 2));
    }

    fn replace(&mut self, number: usize, segment: Segment) {
        let old = std::mem::replace(&mut self.segments[number], segment);
        self.group_bytes += size_of_val(&*self.segments[number].groups);
        self.group_bytes -= size_of_val(&*old.groups);
    }
}

impl Relocatable for Index {
    fn steps(&self) -> usize {
        self.segments.len()
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        if step == 0 {
            relocator.visit_vec(&mut self.segments);
        }
        relocator.visit_slice(&mut self.segments[step].groups);
    }
}

/// Returns the number of the segment from which the segment `child` is split off. `child` must not be 0.
const fn parent_of(child: usize) -> usize {
    child - (1 << child.ilog2())
}
