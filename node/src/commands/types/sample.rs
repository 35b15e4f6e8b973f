//! Uniform random sampling of a collection's elements. The source of randomness is an argument.

use capstan_node_resp::Error;
use capstan_node_store::object::Places;
use capstan_node_store::usage::SplitMix64;
use std::collections::BTreeSet;

/// Maximum number of random elements that a negative count may ask for. Such a count allows repeats, so the
/// collection's size does not bound the reply (I12).
const REPEATED_COUNT_MAX: u64 = 1 << 24;

/// A collection is sparse if it has this many positions for each element. Only expired elements make it so.
const SPARSE_FACTOR: usize = 8;

/// How many random elements a command asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Count {
    /// At most this many distinct elements.
    Distinct(usize),
    /// Exactly this many elements, chosen independently, so they may repeat.
    Repeated(usize),
}

impl Count {
    /// Interprets a count argument. A negative `number` allows repeats.
    pub(super) fn of(number: i64) -> Result<Self, Error> {
        let magnitude = number.unsigned_abs();
        match usize::try_from(magnitude) {
            Ok(count) if number >= 0 => Ok(Self::Distinct(count)),
            Ok(count) if magnitude <= REPEATED_COUNT_MAX => Ok(Self::Repeated(count)),
            Ok(_) | Err(_) => Err(Error::err("value is out of range")),
        }
    }
}

/// Returns the storage position (see `Places`) of one random element. The collection must not be empty.
pub(super) fn place<P: Places>(places: P, random: &mut SplitMix64) -> usize {
    place_among(places, places.count(), places.places(), random)
}

/// Like `place`, with the numbers of elements and of positions, which take a scan to count in a small
/// collection.
fn place_among<P: Places>(places: P, len: usize, total: usize, random: &mut SplitMix64) -> usize {
    loop {
        let at = random.below(total as u64) as usize;
        // A table is compacted as it empties, so about a third of its positions or more are occupied, and
        // this loop ends quickly. If most elements have expired, it takes as long as listing the others.
        if len == 0 || len == total || places.at_place(at).is_some() {
            return at;
        }
    }
}

/// Returns `count` random elements. Every item is `Some`; flattening here would lose `ExactSizeIterator`.
pub(super) fn elements<P: Places<Item: Copy>>(
    collection: P,
    count: Count,
    random: &mut SplitMix64,
) -> impl ExactSizeIterator<Item = Option<P::Item>> + use<P> {
    // Finding a position in a small collection takes a scan, so list its elements once.
    let is_listed = collection.layout_tag().is_none() && count != Count::Distinct(1);
    let mut listed = Vec::new();
    let chosen = if is_listed {
        collection.each(|element| listed.push(element));
        places(Listed(&listed), count, random)
    } else {
        places(collection, count, random)
    };
    chosen
        .into_iter()
        .map(move |at| if is_listed { listed.get(at).copied() } else { collection.at_place(at) })
}

/// Elements whose storage positions are their indexes.
#[derive(Clone, Copy)]
struct Listed<'a, T>(&'a [T]);

impl<T: Copy> Places for Listed<'_, T> {
    type Item = T;

    fn count(self) -> usize {
        self.0.len()
    }

    fn places(self) -> usize {
        self.0.len()
    }

    fn at_place(self, place: usize) -> Option<T> {
        self.0.get(place).copied()
    }

    fn each(self, show: impl FnMut(T)) {
        self.0.iter().copied().for_each(show);
    }

    fn layout_tag(self) -> Option<u16> {
        None
    }
}

/// Returns the storage positions (see `Places`) of `count` random elements.
fn places<P: Places>(places: P, count: Count, random: &mut SplitMix64) -> Vec<usize> {
    let (len, total) = (places.count(), places.places());
    if len == 0 {
        return Vec::new();
    }
    if total / SPARSE_FACTOR > len {
        // A random probe would have to be retried many times.
        let all = Vec::from_iter(occupied(places));
        return self::places(Listed(&all), count, random).into_iter().map(|index| all[index]).collect();
    }
    match count {
        Count::Repeated(count) => (0..count).map(|_| place_among(places, len, total, random)).collect(),
        Count::Distinct(1) => vec![place_among(places, len, total, random)],
        Count::Distinct(count) if count >= len => occupied(places).collect(),
        Count::Distinct(count) if count > len / 4 => {
            let mut all: Vec<usize> = occupied(places).collect();
            for i in 0..count {
                let other = i + random.below((len - i) as u64) as usize;
                all.swap(i, other);
            }
            all.truncate(count);
            all
        }
        Count::Distinct(count) => {
            let (mut seen, mut chosen) = (BTreeSet::new(), Vec::with_capacity(count));
            while chosen.len() < count {
                let at = place_among(places, len, total, random);
                if seen.insert(at) {
                    chosen.push(at);
                }
            }
            chosen
        }
    }
}

fn occupied<P: Places>(places: P) -> impl Iterator<Item = usize> {
    (0..places.places()).filter(move |at| places.at_place(*at).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_store::Entry;
    use capstan_node_store::hash::Hasher;
    use capstan_node_store::object::set::Change;
    use capstan_node_store::object::{Collection, Kind, Set, Value};

    #[test]
    fn sample_has_the_requested_size_and_repeats_only_if_allowed() {
        for len in [1usize, 5, 100, 600, 5000] {
            let (hasher, mut set) = (Hasher::seeded(3), Entry::packed(0, b"key", Kind::Set, b"", None));
            for i in 0..len {
                Set::change(&mut set, &hasher, Change::Add { member: format!("m{i}").as_bytes() });
            }
            let set = Set::of(Value::of(&set)).expect("a set");
            for count in [0, 1, len / 8, len / 2, len, len + 7] {
                let random = &mut SplitMix64(count as u64);
                let chosen = Vec::from_iter(elements(set, Count::Distinct(count), random).flatten());
                let distinct: BTreeSet<_> = chosen.iter().map(|member| member.to_vec()).collect();
                assert_eq!(
                    (chosen.len(), distinct.len()),
                    (count.min(len), count.min(len)),
                    "{count} of {len}"
                );
                assert!(chosen.iter().all(|member| set.contains(member)));
                assert_eq!(elements(set, Count::Repeated(count), random).flatten().count(), count);
            }
        }
    }

    #[test]
    fn huge_sample_count_is_refused() {
        assert!(Count::of(-(1 << 40)).is_err());
        assert_eq!(Count::of(i64::MAX), Ok(Count::Distinct(i64::MAX as usize)));
        assert_eq!(Count::of(-3), Ok(Count::Repeated(3)));
    }
}
