//! A complete collection as bytes: the payload of the `Put` effect.
//!
//! The bytes are length-prefixed strings ([`super::packed`]): a hash's alternating fields and values, a
//! list's elements, a set's members, or a sorted set's members, each preceded by the eight bytes of its
//! score.

use super::member::Stored;
use super::name_filter::NameFilter;
use super::packed::{self, Packed};
use super::{
    Collection, Kind, List, Object, PACKED_ELEMENTS_MAX, PACKED_FIELDS_MAX, PACKED_TEXT_MAX,
    PACKED_WITH_LONG_TEXT_BYTES_MAX, Score, Set, Zset, hash, list, set, zset,
};
use crate::effect::Change;
use crate::hash::Hasher;
use crate::raw::Entry;
use capstan_base::time::UnixMs;
use std::borrow::Cow;

/// A validated, encoded collection with its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodedCollection<'a> {
    kind: Kind,
    elements: Packed<'a>,
}

impl<'a> EncodedCollection<'a> {
    /// Validates `bytes` as a collection of type `kind`. Returns `None` if they are malformed or empty.
    #[must_use]
    pub fn new(kind: Kind, bytes: &'a [u8]) -> Option<Self> {
        let elements = Packed::new(bytes);
        let fits = !elements.is_empty()
            && elements.is_well_formed()
            && match kind {
                Kind::Text | Kind::Stream | Kind::Registered => false,
                Kind::Hash => elements.len().is_multiple_of(2),
                Kind::List | Kind::Set => true,
                Kind::Zset => elements.iter().all(|element| scored(element).is_some()),
            };
        fits.then_some(Self { kind, elements })
    }

    #[must_use]
    pub const fn kind(self) -> Kind {
        self.kind
    }

    /// Returns the encoded elements.
    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.elements.bytes()
    }

    /// Builds an entry with this value.
    #[must_use]
    pub fn entry(self, db: u8, key: &[u8], expires: Option<UnixMs>, hasher: &Hasher) -> Entry {
        self.in_one_pass(db, key, expires, hasher)
            .unwrap_or_else(|| self.one_by_one(db, key, expires, hasher))
    }

    /// Builds the entry of a small collection, or returns `None` if that takes more than one pass. This is a fast
    /// path: adding the elements one by one takes quadratic time.
    fn in_one_pass(self, db: u8, key: &[u8], expires: Option<UnixMs>, hasher: &Hasher) -> Option<Entry> {
        // An element of a sorted set begins with its score.
        let long_bytes_min = PACKED_TEXT_MAX + 1 + if self.kind == Kind::Zset { size_of::<f64>() } else { 0 };
        let has_long_text =
            self.kind != Kind::List && self.elements.iter().any(|element| element.len() >= long_bytes_min);
        let fits = |bytes: usize| !has_long_text || bytes <= PACKED_WITH_LONG_TEXT_BYTES_MAX;
        let inside = fits(self.elements.size()).then(|| self.inside(hasher))?.filter(|it| fits(it.len()))?;
        let mut entry = Entry::packed(db, key, self.kind, &inside, expires);
        if has_long_text {
            entry.note_long_text();
        }
        Some(entry)
    }

    /// Returns the inline value, or `None` if there are too many elements, or they need sorting or merging.
    fn inside(self, hasher: &Hasher) -> Option<Cow<'a, [u8]>> {
        let all = || self.elements.iter();
        match self.kind {
            Kind::Text | Kind::Stream | Kind::Registered => None,
            Kind::Hash => (can_be_packed(|| all().step_by(2), PACKED_FIELDS_MAX, hasher)
                && all().step_by(2).all(|name| name.len() <= PACKED_TEXT_MAX))
            .then(|| hash::inline_value(self.elements)),
            Kind::List => list::inline_value(all().map(Stored::of)).map(Cow::from),
            Kind::Set => set::of_texts(self.elements, || can_be_packed(all, PACKED_ELEMENTS_MAX, hasher))
                .map(Cow::from),
            Kind::Zset => {
                let all = || all().filter_map(scored);
                can_be_packed(|| all().map(|(member, _)| member), PACKED_ELEMENTS_MAX, hasher)
                    .then(|| zset::of_sorted(all()))?
                    .map(Cow::from)
            }
        }
    }

    fn one_by_one(self, db: u8, key: &[u8], expires: Option<UnixMs>, hasher: &Hasher) -> Entry {
        let mut entry = if self.kind == Kind::Hash && self.elements.len() > 2 * PACKED_FIELDS_MAX {
            Entry::large(db, key, Object::Hash(hash::Large::new(hasher)), expires)
        } else {
            Entry::packed(db, key, self.kind, b"", expires)
        };
        let (mut all, mut names) = (self.elements.iter(), NameFilter::new());
        while let Some(element) = all.next() {
            match self.kind {
                Kind::Text | Kind::Stream | Kind::Registered => {}
                Kind::Hash => {
                    let value = all.next().unwrap_or_default();
                    hash::load_field(
                        &mut entry,
                        hasher,
                        &mut names,
                        hash::Field { name: element, value, deadline: None },
                    );
                }
                Kind::List => {
                    let change = list::Change::Push { end: super::End::Right, value: element };
                    List::change(&mut entry, hasher, change);
                }
                Kind::Set => {
                    Set::change(&mut entry, hasher, set::Change::Add { member: element });
                }
                Kind::Zset => {
                    if let Some((member, score)) = scored(element) {
                        Zset::change(&mut entry, hasher, zset::Change::Set { member, score });
                    }
                }
            }
        }
        entry
    }
}

/// Returns whether `names` are distinct, and at most `count_max`.
fn can_be_packed<'a, I: Iterator<Item = &'a [u8]>>(
    names: impl Fn() -> I,
    count_max: usize,
    hasher: &Hasher,
) -> bool {
    let mut seen = NameFilter::new();
    names().enumerate().all(|(at, name)| {
        let is_new = seen.insert(name, hasher) || names().take(at).all(|earlier| earlier != name);
        is_new && at < count_max
    })
}

fn scored(element: &[u8]) -> Option<(&[u8], Score)> {
    let (score, member) = element.split_first_chunk()?;
    Some((member, Score::new(f64::from_le_bytes(*score))?))
}

/// Appends the element that `change` adds to the encoded collection `bytes`. Returns `false` if `change` adds
/// no element. The deadlines of elements are not encoded.
pub(crate) fn add(bytes: &mut Vec<u8>, change: Change<'_>) -> bool {
    match change {
        Change::Hash(hash::Change::Set { field, value } | hash::Change::SetExpiring { field, value, .. }) => {
            packed::push(bytes, &[field]);
            packed::push(bytes, &[value]);
        }
        Change::List(list::Change::Push { end: _, value }) => packed::push(bytes, &[value]),
        Change::Set(set::Change::Add { member }) => packed::push(bytes, &[member]),
        Change::Zset(zset::Change::Set { member, score }) => {
            packed::push(bytes, &[&score.value().to_le_bytes(), member]);
        }
        Change::Key(_)
        | Change::Text(_)
        | Change::Hash(hash::Change::Expire { .. } | hash::Change::Delete { .. })
        | Change::List(_)
        | Change::Stream(_)
        | Change::Registered(_)
        | Change::Set(set::Change::Remove { .. } | set::Change::Expire { .. })
        | Change::Zset(zset::Change::Remove { .. }) => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::RngExt;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    #[test]
    fn building_in_one_pass_equals_adding_elements_one_by_one() {
        let (mut rng, hasher, mut quick) =
            (TestRng::deterministic_rng(RngAlgorithm::ChaCha), Hasher::seeded(1), [0; 4]);
        for round in 0..800 {
            let mut among = |all: &[u64]| all[rng.random_range(0..all.len())];
            let (count, width) =
                (among(&[1, 2, 6, 64, 65, 128, 129, 256, 258, 1024, 1026]), among(&[1, 9, 64, 65]) as usize);
            let (names, scores) = (among(&[9, 1 << 30, 1 << 30]), among(&[1, 1, 3]));
            let (kind, mut bytes) = (Kind::ALL[1 + round % 4], Vec::new());
            for at in 0..count {
                let score = ((at + rng.random_range(0..scores)) as f64 / 2.0).to_le_bytes();
                let name = format!("{:width$}", rng.random_range(0..names));
                packed::push(&mut bytes, &[if kind == Kind::Zset { &score } else { &[] }, name.as_bytes()]);
            }
            let Some(whole) = EncodedCollection::new(kind, &bytes) else { continue };
            if let Some(built) = whole.in_one_pass(0, b"k", None, &hasher) {
                let added = whole.one_by_one(0, b"k", None, &hasher);
                assert_eq!(
                    (added.inline_value(), added.has_had_long_text()),
                    (built.inline_value(), built.has_had_long_text()),
                    "round {round}"
                );
                quick[round % 4] += 1;
            }
        }
        assert!(quick.iter().all(|count| *count > 20), "{quick:?}");
    }
}
