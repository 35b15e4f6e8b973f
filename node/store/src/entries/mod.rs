//! The entries of one slot: a hash table that takes some twelve bytes a key beside them.
//!
//! It is made of groups, a cache line each: seven places, and eight bytes that tell what is in them. A key is looked for
//! in the group that its hash names, and in the next ones only if somebody had to go on from there.
//!
//! Each group is an allocation of its own, of the size that an entry often has. With a table a slot, thousands grow at
//! about the same time: tables in one piece would leave holes of their former sizes, as large together as themselves. What
//! this one gives back, the next entry takes.
//!
//! An entry stays in its place until the table grows or shrinks.

use super::raw::{Entry, Lines, class};

/// Places of a group.
const PLACES: usize = 7;
/// Places are numbered as if a group had so many: the last is never taken.
const STRIDE: usize = 8;
/// Groups whose entries are on their way into the cache while a table is laid out anew.
const AHEAD: usize = 4;
/// Every twelfth entry or so has found no place in the group that its hash names; it is followed through so many more.
const FOLLOWED_MAX: u8 = 6;

/// One in each byte that belongs to a place, and the highest bit of each.
const ONES: u64 = 0x0001_0101_0101_0101;
const TOPS: u64 = ONES << 7;
const PASSED_SHIFT: u32 = 56;
const PASSED_MAX: u64 = 0xff;

#[derive(Debug, Default)]
struct Group {
    /// A byte a place: 0 if it is free, else seven bits of the hash and the highest bit. The last byte counts the entries
    /// that found no place here and went on; one that has counted to the end stays there.
    tags: u64,
    entries: [Option<Entry>; PLACES],
}

const _: () = assert!(size_of::<Group>() == 64);

impl Group {
    /// The places whose tag is this one, as their highest bits; rarely one more, which then is of another key.
    #[inline]
    const fn matching(&self, tag: u64) -> u64 {
        let different = self.tags ^ (tag * ONES);
        different.wrapping_sub(ONES) & !different & TOPS
    }

    #[inline]
    const fn passed(&self) -> u64 {
        self.tags >> PASSED_SHIFT
    }

    /// The first entry that looks like the one with this hash; it is another one in fewer than one of twenty cases.
    #[inline]
    fn probable(&self, hash: u64) -> Option<&Entry> {
        let place = self.matching(tag(hash)).trailing_zeros() as usize / 8;
        self.entries.get(place)?.as_ref()
    }
}

/// A lookup waits for memory several times in a row: for the place in the list of groups, the group, the entry, and what of it
/// is not in its first cache line. Who has many before him takes each step for all of them, so that the waits overlap.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Reads the place in the list, and asks for the group.
    Group,
    /// Reads the group so many behind the one that the hash names, and asks for the entry, or for the group after it.
    Entry(u8),
    /// Reads the entry in that group, and asks for what is left.
    Rest(u8),
}

/// How far a lookup is followed ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// To the entry's first line, in which most strings end: one step less.
    Entry,
    /// To the end of a small collection.
    Value,
}

/// A table of entries. Who uses it brings the hashes.
#[derive(Debug, Default)]
pub struct Entries {
    groups: Box<[Box<Group>]>,
    len: usize,
}

/// The group in which a key is looked for first. Uses the upper half of the hash, the tags use the lower one.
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

/// How many entries so many groups take: all but an eighth of the places, so that nobody has far to go.
const fn room(count: usize) -> usize {
    count * PLACES - count * PLACES / 8
}

/// The next larger number of groups. Who goes through a slot begins again when its table grows: one that is large by
/// itself, as that of a tag which everybody uses, grows seldom.
const fn grown(count: usize) -> usize {
    match count {
        0..8 => count + 1,
        8..1024 => count + count / 4,
        _ => 2 * count,
    }
}

impl Entries {
    /// How many there are.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many there can be before the table grows.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        room(self.groups.len())
    }

    /// Places are numbered below this.
    #[must_use]
    pub const fn num_buckets(&self) -> usize {
        self.groups.len() * STRIDE
    }

    /// How many groups it has.
    #[inline]
    pub(crate) const fn groups(&self) -> usize {
        self.groups.len()
    }

    /// Asks for the group that a hash names.
    #[inline]
    pub(crate) fn fetch_group(&self, hash: u64) {
        if let Some(group) = self.groups.get(home(hash, self.groups.len())) {
            Lines::at(&raw const **group).fetch();
        }
    }

    /// The entries, with their places, of at most `span` groups from the one that a hash names.
    #[inline]
    pub(crate) fn groups_from(&self, hash: u64, span: usize) -> impl Iterator<Item = (usize, &Entry)> {
        let first = home(hash, self.groups.len());
        (first..).zip(&self.groups[first..]).take(span).flat_map(|(at, group)| {
            (at * STRIDE..).zip(&group.entries).filter_map(|(place, entry)| Some((place, entry.as_ref()?)))
        })
    }

    /// What the table occupies, its entries not included.
    #[must_use]
    pub fn allocation_size(&self) -> usize {
        class(size_of_val(&*self.groups)) + self.groups.len() * size_of::<Group>()
    }

    /// The place in the list of groups at which a lookup begins. No [`Step`], or the compiler reads it ahead of them all.
    #[inline]
    #[must_use]
    pub fn first_line(&self, hash: u64) -> Lines {
        Lines::at(self.groups.as_ptr().wrapping_add(home(hash, self.groups.len())))
    }

    /// What to ask for at a step towards an entry that will be looked up soon, and the step after it.
    #[inline(always)]
    #[must_use]
    pub fn step(&self, step: Step, reach: Reach, hash: u64) -> Option<(Lines, Option<Step>)> {
        let count = self.groups.len();
        let group =
            |behind: u8| self.groups.get((0..behind).fold(home(hash, count), |at, _| after(at, count)));
        let ask_for = |behind| Some((Lines::at(&raw const **group(behind)?), Some(Step::Entry(behind))));
        match step {
            Step::Group => ask_for(0),
            Step::Entry(behind) => match group(behind)?.probable(hash) {
                Some(entry) => {
                    Some((entry.first_line(), (reach == Reach::Value).then_some(Step::Rest(behind))))
                }
                None if behind < FOLLOWED_MAX && group(behind)?.passed() > 0 => ask_for(behind + 1),
                None => None,
            },
            Step::Rest(behind) => Some((group(behind)?.probable(hash)?.further_lines(), None)),
        }
    }

    /// The place of an entry with this hash that is the one.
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
            if group.passed() == 0 {
                return None;
            }
            at = after(at, count);
        }
        None
    }

    /// The entry with this hash that is the one.
    #[inline]
    pub fn find(&self, hash: u64, is: impl FnMut(&Entry) -> bool) -> Option<&Entry> {
        self.get_bucket(self.find_bucket_index(hash, is)?)
    }

    /// The same, to be changed.
    #[inline]
    pub fn find_mut(&mut self, hash: u64, is: impl FnMut(&Entry) -> bool) -> Option<&mut Entry> {
        self.get_bucket_mut(self.find_bucket_index(hash, is)?)
    }

    /// What is in a place.
    #[inline]
    #[must_use]
    pub fn get_bucket(&self, at: usize) -> Option<&Entry> {
        self.groups.get(at / STRIDE)?.entries.get(at % STRIDE)?.as_ref()
    }

    /// The same, to be changed. It must stay an entry of its key.
    #[inline]
    #[must_use]
    pub fn get_bucket_mut(&mut self, at: usize) -> Option<&mut Entry> {
        self.groups.get_mut(at / STRIDE)?.entries.get_mut(at % STRIDE)?.as_mut()
    }

    /// Adds an entry whose key is not there; says in which place it is. The table may grow.
    pub fn insert_unique(&mut self, hash: u64, entry: Entry, hash_of: impl Fn(&Entry) -> u64) -> usize {
        if self.len >= self.capacity() {
            self.resize(grown(self.groups.len()), hash_of);
        }
        self.put(hash, entry)
    }

    /// There is a free place.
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
            if group.passed() < PASSED_MAX {
                group.tags += 1 << PASSED_SHIFT;
            }
            at = after(at, count);
        }
    }

    /// Takes out what is in a place. The hash is the entry's own.
    pub fn remove(&mut self, hash: u64, place: usize) -> Option<Entry> {
        self.get_bucket(place)?;
        let (count, last) = (self.groups.len(), place / STRIDE);
        let mut at = home(hash, count);
        while at != last {
            let group = &mut self.groups[at];
            if group.passed() < PASSED_MAX {
                group.tags -= 1 << PASSED_SHIFT;
            }
            at = after(at, count);
        }
        self.len -= 1;
        let group = &mut self.groups[last];
        group.tags &= !(0xff << (8 * (place % STRIDE)));
        group.entries.get_mut(place % STRIDE)?.take()
    }

    /// Takes out all of which this is true.
    pub fn extract_if(
        &mut self,
        hash_of: impl Fn(&Entry) -> u64,
        mut is: impl FnMut(&Entry) -> bool,
    ) -> Vec<Entry> {
        let mut gone = Vec::new();
        for place in 0..self.num_buckets() {
            if let Some(entry) = self.get_bucket(place).filter(|entry| is(entry)) {
                let hash = hash_of(entry);
                gone.extend(self.remove(hash, place));
            }
        }
        gone
    }

    /// Gives memory back, but for what so many entries need.
    pub fn shrink_to(&mut self, capacity: usize, hash_of: impl Fn(&Entry) -> u64) {
        let mut count = 0;
        while room(count) < capacity.max(self.len) {
            count = grown(count);
        }
        if count < self.groups.len() {
            self.resize(count, hash_of);
        }
    }

    /// Lays the table out anew. It has room for all.
    fn resize(&mut self, count: usize, hash_of: impl Fn(&Entry) -> u64) {
        let mut old = std::mem::take(self);
        self.groups = (0..count).map(|_| Box::default()).collect();
        for at in 0..old.groups.len() {
            // To know its hash, each entry is read.
            if at % AHEAD == 0 {
                let soon = at..(at + 2 * AHEAD).min(old.groups.len());
                soon.for_each(|at| {
                    old.groups[at].entries.iter().flatten().for_each(|entry| entry.first_line().fetch())
                });
            }
            for entry in old.groups[at].entries.iter_mut().filter_map(Option::take) {
                self.put(hash_of(&entry), entry);
            }
        }
    }

    /// All entries, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.groups.iter().flat_map(|group| group.entries.iter().flatten())
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.groups.iter_mut().flat_map(|group| group.entries.iter_mut().flatten())
    }

    /// All entries, which leave the table.
    pub fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.groups.into_iter().flat_map(|group| group.entries.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests;
