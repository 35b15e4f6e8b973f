//! The ID of a stream entry.

use std::fmt;

/// An ID as it is encoded in effects and RDB files: both numbers big-endian, so that the bytes sort like the
/// IDs.
pub type RawId = [u8; 16];

/// The ID of an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Usually the time at which the entry was added, in milliseconds since 1970.
    pub ms: u64,
    /// Orders the entries of one millisecond.
    pub seq: u64,
}

impl Id {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The last possible ID.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    const fn number(self) -> u128 {
        (self.ms as u128) << 64 | self.seq as u128
    }

    const fn of_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }

    /// Returns the next higher ID, if there is one.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// Returns the next lower ID, if there is one.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    #[must_use]
    pub const fn raw(self) -> RawId {
        self.number().to_be_bytes()
    }

    #[must_use]
    pub const fn of_raw(raw: RawId) -> Self {
        Self::of_number(u128::from_be_bytes(raw))
    }

    /// Formats the ID as `ms-seq` without allocating.
    pub fn text(self, buffer: &mut [u8; 41]) -> &[u8] {
        let (mut digits, mut len) = (itoa::Buffer::new(), 0);
        let mut put = |text: &str| {
            buffer[len..len + text.len()].copy_from_slice(text.as_bytes());
            len += text.len();
        };
        put(digits.format(self.ms));
        put("-");
        put(digits.format(self.seq));
        &buffer[..len]
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}
