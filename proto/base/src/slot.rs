//! Hash slots: the CRC16 (XMODEM) of a key, or of its hash tag, modulo 16384.
//!
//! The lookup tables are generated with the `crc16` crate, so the results cannot differ from it. Eight bytes
//! are processed at a time, because a bytewise CRC costs four times as much (19 ns against 4 ns for a 16-byte
//! key).

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::LazyLock;

/// The number of slots in a cluster.
pub const SLOTS: u16 = 16384;
/// The highest database of a sharded cluster. Each database from 1 to this one is pinned to a slot, its home.
pub const PINNED_DATABASE_MAX: u8 = 15;
/// The distance between the homes of consecutive databases, which spreads them over lanes and shards. Stored data
/// depends on it, so it never changes.
const HOME_STRIDE: u16 = 10125;
/// The inverse of `HOME_STRIDE` modulo [`SLOTS`].
const HOME_STRIDE_INVERSE: u16 = 13125;
const _: () = assert!(HOME_STRIDE.wrapping_mul(HOME_STRIDE_INVERSE) % SLOTS == 1);

/// One of the 16384 hash slots: the unit of ownership, of migration and of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Slot(u16);

impl Slot {
    /// The slot with number 0.
    pub const FIRST: Self = Self(0);
    /// The slot with the highest number.
    pub const LAST: Self = Self(SLOTS - 1);

    /// Returns the slot with this number, or `None` if the number is out of range.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < SLOTS { Some(Self(number)) } else { None }
    }

    /// The slot's number, below [`SLOTS`].
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The slot's number as an index into a table of [`SLOTS`] rows.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the slot of `key`. If the key has a non-empty hash tag, only the tag is hashed.
    #[inline]
    #[must_use]
    pub fn of_key(key: &[u8]) -> Self {
        Self(crc16(hash_tag(key)) % SLOTS)
    }

    /// Returns the slot that has all keys of database `db` in a sharded cluster, or `None` if `db` is not pinned.
    #[inline]
    #[must_use]
    pub const fn home_of(db: u8) -> Option<Self> {
        match db {
            1..=PINNED_DATABASE_MAX => Some(Self((db as u16).wrapping_mul(HOME_STRIDE) % SLOTS)),
            _ => None,
        }
    }

    /// Returns the database whose home is this slot in a sharded cluster.
    #[inline]
    #[must_use]
    pub const fn pinned_database(self) -> Option<u8> {
        let db = self.0.wrapping_mul(HOME_STRIDE_INVERSE) % SLOTS;
        if db >= 1 && db <= PINNED_DATABASE_MAX as u16 { Some(db as u8) } else { None }
    }

    /// All slots, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SLOTS).map(Self)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Slot({})", self.0)
    }
}

/// An inclusive range of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotRange {
    pub first: Slot,
    /// The last slot, not before the first.
    pub last: Slot,
}

impl SlotRange {
    /// Returns whether the range contains `slot`.
    #[must_use]
    pub const fn has(&self, slot: Slot) -> bool {
        self.first.0 <= slot.0 && slot.0 <= self.last.0
    }

    /// Iterates over the slots in order. A reversed range is empty.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        (self.first.0..=self.last.0).map(Slot)
    }

    /// Returns the number of slots in the range.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::from(self.last.0.saturating_sub(self.first.0)) + u32::from(self.first.0 <= self.last.0)
    }

    /// Converts a set of slots to the minimal list of sorted ranges.
    #[must_use]
    pub fn of(slots: &BTreeSet<Slot>) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for slot in slots {
            match runs.last_mut() {
                Some(run) if run.last.0 + 1 == slot.0 => run.last = *slot,
                Some(_) | None => runs.push(Self { first: *slot, last: *slot }),
            }
        }
        runs
    }
}

impl fmt::Display for SlotRange {
    /// Formats the range as Redis does: `7` or `7-12`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// Returns the part of `key` that is hashed: the bytes between the first `{` and the next `}` if there are
/// any, and otherwise the whole key.
fn hash_tag(key: &[u8]) -> &[u8] {
    let plain = 8 * key.as_chunks().0.iter().take_while(|word| !has_brace(**word)).count();
    let Some(open) = (plain..key.len()).find(|&at| key[at] == b'{') else { return key };
    match key[open + 1..].iter().position(|&b| b == b'}') {
        None | Some(0) => key,
        Some(len) => &key[open + 1..open + 1 + len],
    }
}

/// Tests eight bytes for `{` at once. The XOR turns each `{` into zero, and subtracting one from a zero byte
/// sets its high bit.
const fn has_brace(word: [u8; 8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let different = u64::from_ne_bytes(word) ^ u64::from_ne_bytes([b'{'; 8]);
    different.wrapping_sub(ONES) & !different & (ONES << 7) != 0
}

/// `TABLES[k][b]` is the contribution to the CRC of byte `b` followed by `k` more bytes.
static TABLES: LazyLock<[[u16; 256]; 8]> = LazyLock::new(|| {
    let mut tables = [[0; 256]; 8];
    for (k, table) in tables.iter_mut().enumerate() {
        for (byte, cell) in table.iter_mut().enumerate() {
            let mut message = [0u8; 8];
            message[7 - k] = byte as u8;
            *cell = crc16::State::<crc16::XMODEM>::calculate(&message);
        }
    }
    tables
});

/// Computes CRC16/XMODEM with slicing-by-8. A property test compares it with the `crc16` crate.
fn crc16(bytes: &[u8]) -> u16 {
    let t = &*TABLES;
    let mut crc = 0u16;
    let (chunks, remainder) = bytes.as_chunks::<8>();
    for c in chunks {
        let [hi, lo] = crc.to_be_bytes();
        crc = t[7][usize::from(c[0] ^ hi)]
            ^ t[6][usize::from(c[1] ^ lo)]
            ^ t[5][usize::from(c[2])]
            ^ t[4][usize::from(c[3])]
            ^ t[3][usize::from(c[4])]
            ^ t[2][usize::from(c[5])]
            ^ t[1][usize::from(c[6])]
            ^ t[0][usize::from(c[7])];
    }
    for &byte in remainder {
        crc = (crc << 8) ^ t[0][usize::from((crc >> 8) as u8 ^ byte)];
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn known_keys_fall_into_the_slots_that_redis_gives_them() {
        for (key, slot) in [("foo", 12182), ("bar", 5061), ("", 0), ("123456789", 0x31c3)] {
            assert_eq!(Slot::of_key(key.as_bytes()).number(), slot, "{key}");
        }
    }

    #[test]
    fn homes_of_pinned_databases_never_change() {
        let homes = Vec::from_iter((0..=u8::MAX).filter_map(Slot::home_of).map(Slot::number));
        assert_eq!(
            homes,
            [10125, 3866, 13991, 7732, 1473, 11598, 5339, 15464, 9205, 2946, 13071, 6812, 553, 10678, 4419]
        );
        assert_eq!(Slot::home_of(0), None);
    }

    #[test]
    fn only_homes_have_a_pinned_database() {
        for slot in Slot::all() {
            assert_eq!(slot.pinned_database(), (0..=u8::MAX).find(|db| Slot::home_of(*db) == Some(slot)));
        }
    }

    #[test]
    fn empty_or_unclosed_hash_tag_is_ignored() {
        let of = |k: &str| Slot::of_key(k.as_bytes());
        assert_eq!(of("{user1000}.following"), of("user1000"));
        assert_eq!(of("foo{{bar}}zap"), of("{bar"));
        assert_eq!(of("foo{bar}{zap}"), of("bar"));
        assert_ne!(of("foo{}{bar}"), of("bar"));
        assert_ne!(of("{foo"), of("foo"));
    }

    #[test]
    fn slots_are_merged_into_minimal_ranges() {
        let slots = [5, 3, 4, 9, 16383].into_iter().filter_map(Slot::new).collect();
        let runs = SlotRange::of(&slots);
        assert_eq!(runs.iter().map(ToString::to_string).collect::<Vec<_>>(), ["3-5", "9", "16383"]);
        assert_eq!(runs.iter().map(SlotRange::count).sum::<u32>(), 5);
        assert!(runs.iter().flat_map(SlotRange::slots).eq(slots));
    }

    proptest! {
        #[test]
        fn hash_tag_is_found_after_any_prefix(mut before: Vec<u8>, after: Vec<u8>) {
            before.retain(|byte| *byte != b'{');
            prop_assert_eq!(hash_tag(&before), &before[..]);
            let key = [&before[..], b"{tag}", &after].concat();
            prop_assert_eq!(hash_tag(&key), b"tag");
        }

        #[test]
        fn sliced_crc16_matches_the_reference_crate(bytes: Vec<u8>) {
            prop_assert_eq!(crc16(&bytes), crc16::State::<crc16::XMODEM>::calculate(&bytes));
        }
    }
}
