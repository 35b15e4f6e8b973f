//! Sums up any number of keys in bounded memory: the largest keys, and the keys and bytes by type and by
//! prefix. A node tallies the keys that it scans, and the asker tallies the nodes' answers. It does no I/O.
//!
//! When there are too many prefixes, the lighter half is dropped. As in the Space-Saving algorithm, a prefix
//! that appears afterwards inherits the weight of the dropped ones, so that it can overtake earlier prefixes.
//! The inherited weight is not reported, so a sum is never too high.

use crate::rpc::v1;
use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::hash::{Hash, Hasher};

/// The maximum number of keys, or of slow commands, in a list.
pub const LISTED_MAX: u32 = 1000;
/// The names of keys in answers are shortened to this length.
pub const NAME_BYTES_MAX: usize = 256;
/// Delimiters are searched in this many bytes at the start of a key.
pub const PREFIX_BYTES_MAX: usize = 96;
/// The maximum number of slots in one step of a scan. It keeps the question below the size limit for a
/// viewer's messages, so that a viewer's error names the missing role instead of the size.
pub const STEP_SLOTS_MAX: usize = 1024;
/// The maximum number of prefixes that a tally counts at the same time.
const PREFIXES_MAX: usize = 1024;

/// Returns `key` up to and including its `depth`-th delimiter, or its last one if it has fewer. The prefix of
/// a key without a delimiter is empty.
#[must_use]
pub fn prefix_of<'k>(key: &'k [u8], delimiter: &[u8], depth: u32) -> &'k [u8] {
    let Some(first) = delimiter.first() else { return &[] };
    let (head, mut end) = (&key[..key.len().min(PREFIX_BYTES_MAX)], 0);
    for _ in 0..depth {
        let is_delimiter = |at: &usize| head[*at] == *first && head[*at..].starts_with(delimiter);
        let Some(at) = (end..head.len()).find(is_delimiter) else { break };
        end = at + delimiter.len();
    }
    &head[..end]
}

/// Returns the part of a key's name that an answer carries.
#[must_use]
pub fn shortened(name: &[u8]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)])
}

/// A prefix, stored inline so that millions of different ones cause no allocations.
#[derive(Debug, PartialEq, Eq)]
struct Prefix {
    length: usize,
    bytes: [u8; PREFIX_BYTES_MAX],
}

impl Prefix {
    fn new(prefix: &[u8]) -> Self {
        let (length, mut bytes) = (prefix.len().min(PREFIX_BYTES_MAX), [0; PREFIX_BYTES_MAX]);
        bytes[..length].copy_from_slice(&prefix[..length]);
        Self { length, bytes }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Borrow<[u8]> for Prefix {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Hash for Prefix {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

#[derive(Debug)]
struct PrefixSum {
    keys: u64,
    bytes: u64,
    inherited_bytes: u64,
}

impl PrefixSum {
    const fn weight(&self) -> u64 {
        self.bytes.saturating_add(self.inherited_bytes)
    }
}

/// The sums of the keys that were counted so far.
#[derive(Debug, Default)]
pub struct KeyTally {
    limit: usize,
    /// The candidates for the `limit` largest keys. There are at most twice as many.
    largest: Vec<v1::BigKey>,
    /// A key of at most this size is not among the largest.
    too_small_bytes: u64,
    types: Vec<v1::KeyGroup>,
    prefixes: HashMap<Prefix, PrefixSum>,
    /// The weight of the heaviest prefix that this tally has dropped.
    dropped_weight: u64,
    prefixes_dropped: bool,
    expired_keys: u64,
}

impl KeyTally {
    /// Creates a tally that lists the `limit` largest keys.
    #[must_use]
    pub fn new(limit: u32) -> Self {
        Self { limit: limit.min(LISTED_MAX) as usize, ..Self::default() }
    }

    /// Creates an empty tally for keys that will be either discarded or [absorbed](Self::absorb) by this one.
    #[must_use]
    pub fn part(&self) -> Self {
        Self { limit: self.limit, too_small_bytes: self.too_small_bytes, ..Self::default() }
    }

    /// Counts a key. `describe` is called only if the key may be among the largest.
    pub fn count(
        &mut self,
        type_name: &str,
        prefix: &[u8],
        bytes: u64,
        describe: impl FnOnce() -> v1::BigKey,
    ) {
        self.add_to_type(type_name.as_bytes(), 1, bytes);
        self.add_to_prefix(prefix, 1, bytes);
        if bytes > self.too_small_bytes {
            self.add_candidate(describe());
        }
    }

    /// Counts a key that has expired but is not removed yet.
    pub const fn count_expired(&mut self) {
        self.expired_keys += 1;
    }

    /// Adds the keys of another tally.
    pub fn absorb(&mut self, part: Self) {
        for (prefix, sum) in &part.prefixes {
            self.add_to_prefix(prefix.as_bytes(), sum.keys, sum.bytes);
        }
        let Self { largest, types, prefixes_dropped, expired_keys, .. } = part;
        self.merge(v1::KeySummary { largest, types, prefixes: Vec::new(), prefixes_dropped, expired_keys });
    }

    /// Adds the keys of an answer.
    pub fn merge(&mut self, summary: v1::KeySummary) {
        summary.types.iter().for_each(|group| self.add_to_type(&group.name, group.keys, group.bytes));
        summary.prefixes.iter().for_each(|group| self.add_to_prefix(&group.name, group.keys, group.bytes));
        summary.largest.into_iter().for_each(|key| self.add_candidate(key));
        self.prefixes_dropped |= summary.prefixes_dropped;
        self.expired_keys = self.expired_keys.saturating_add(summary.expired_keys);
    }

    /// Returns the sums, each list with its largest item first.
    #[must_use]
    pub fn into_summary(mut self) -> v1::KeySummary {
        self.keep_largest();
        let mut prefixes = Vec::from_iter(self.prefixes.iter().map(|(prefix, sum)| v1::KeyGroup {
            name: shortened(prefix.as_bytes()),
            keys: sum.keys,
            bytes: sum.bytes,
        }));
        for groups in [&mut self.types, &mut prefixes] {
            groups.sort_unstable_by(|a, b| b.bytes.cmp(&a.bytes).then_with(|| a.name.cmp(&b.name)));
        }
        let Self { largest, types, prefixes_dropped, expired_keys, .. } = self;
        v1::KeySummary { largest, types, prefixes, prefixes_dropped, expired_keys }
    }

    fn add_candidate(&mut self, key: v1::BigKey) {
        self.largest.push(key);
        if self.largest.len() > 2 * self.limit {
            self.keep_largest();
            let smallest = match self.limit.checked_sub(1) {
                Some(last) => self.largest.get(last).map_or(0, |key| key.bytes),
                None => u64::MAX,
            };
            self.too_small_bytes = self.too_small_bytes.max(smallest);
        }
    }

    fn keep_largest(&mut self) {
        self.largest.sort_by_key(|key| Reverse(key.bytes));
        // A scan can meet a key twice while its table is resized. Shortened names cannot be told apart.
        let mut seen = HashSet::new();
        self.largest.retain(|key| {
            key.name_length > key.name.len() as u64 || seen.insert((key.database, key.name.clone()))
        });
        self.largest.truncate(self.limit);
    }

    fn add_to_type(&mut self, name: &[u8], keys: u64, bytes: u64) {
        match self.types.iter_mut().find(|group| group.name[..] == *name) {
            Some(sum) => {
                (sum.keys, sum.bytes) = (sum.keys.saturating_add(keys), sum.bytes.saturating_add(bytes))
            }
            None => self.types.push(v1::KeyGroup { name: shortened(name), keys, bytes }),
        }
    }

    fn add_to_prefix(&mut self, prefix: &[u8], keys: u64, bytes: u64) {
        if let Some(sum) = self.prefixes.get_mut(prefix) {
            (sum.keys, sum.bytes) = (sum.keys.saturating_add(keys), sum.bytes.saturating_add(bytes));
            return;
        }
        if self.prefixes.len() >= PREFIXES_MAX {
            let mut weights = Vec::from_iter(self.prefixes.values().map(PrefixSum::weight));
            let median = *weights.select_nth_unstable(PREFIXES_MAX / 2).1;
            self.prefixes.retain(|_, sum| sum.weight() > median);
            (self.dropped_weight, self.prefixes_dropped) = (median, true);
        }
        let sum = PrefixSum { keys, bytes, inherited_bytes: self.dropped_weight };
        self.prefixes.insert(Prefix::new(prefix), sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(tally: &mut KeyTally, key: &str, bytes: u64) {
        let describe = || v1::BigKey { name: shortened(key.as_bytes()), bytes, ..Default::default() };
        tally.count("string", prefix_of(key.as_bytes(), b":", 1), bytes, describe);
    }

    #[test]
    fn prefix_ends_with_the_delimiter_at_its_depth() {
        let late = format!("{}:x", "k".repeat(PREFIX_BYTES_MAX));
        for (key, delimiter, depth, prefix) in [
            ("user:1:cart", ":", 1, "user:"),
            ("user:1:cart", ":", 2, "user:1:"),
            ("user:1:cart", ":", u32::MAX, "user:1:"),
            ("{queue}:17", ":", 1, "{queue}:"),
            ("{user:1}:cart", ":", 1, "{user:"),
            ("a:b::c", "::", 1, "a:b::"),
            ("plain", ":", 1, ""),
            ("a:b", "", 1, ""),
            (late.as_str(), ":", 1, ""),
        ] {
            assert_eq!(prefix_of(key.as_bytes(), delimiter.as_bytes(), depth), prefix.as_bytes(), "{key}");
        }
    }

    #[test]
    fn key_that_is_counted_twice_is_listed_once() {
        let mut tally = KeyTally::new(2);
        (0..9).for_each(|_| count(&mut tally, "large", 100));
        count(&mut tally, "small", 10);
        assert_eq!(Vec::from_iter(tally.into_summary().largest.iter().map(|key| key.bytes)), [100, 10]);
    }

    #[test]
    fn parts_and_answers_add_up_to_the_whole() {
        let mut whole = KeyTally::new(3);
        for round in 0..10 {
            let mut part = whole.part();
            (1..=100).for_each(|size| count(&mut part, &format!("a:{size}-{round}"), size * 10 + round));
            part.count_expired();
            if round < 5 { whole.absorb(part) } else { whole.merge(part.into_summary()) }
        }
        let summary = whole.into_summary();
        assert_eq!(Vec::from_iter(summary.largest.iter().map(|key| key.bytes)), [1009, 1008, 1007]);
        assert_eq!(summary.prefixes, [v1::KeyGroup { name: shortened(b"a:"), keys: 1000, bytes: 509_500 }]);
        assert_eq!((summary.types[0].bytes, summary.expired_keys), (509_500, 10));
        assert!(!summary.prefixes_dropped);
    }

    #[test]
    fn heavy_prefix_of_small_keys_is_found_although_it_appears_late() {
        let mut tally = KeyTally::new(1);
        for number in 0..20_000 {
            count(&mut tally, &format!("{number}:x"), 100);
            if number >= 15_000 {
                count(&mut tally, "late:x", 10);
            }
            assert!(tally.prefixes.len() <= PREFIXES_MAX && tally.largest.len() <= 2);
        }
        let summary = tally.into_summary();
        assert_eq!(&summary.prefixes[0].name[..], b"late:");
        assert!((49_000..=50_000).contains(&summary.prefixes[0].bytes) && summary.prefixes_dropped);
        assert_eq!((summary.types[0].keys, summary.types[0].bytes), (25_000, 2_050_000));
    }
}
