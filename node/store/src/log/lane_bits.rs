//! Sets of lanes as bitmaps, with which the batcher finds the lanes that have recorded effects.

use crate::lanes::LANES_MAX;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// A set of lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneBits([u64; LANES_MAX / 64]);

impl Default for LaneBits {
    fn default() -> Self {
        Self([0; LANES_MAX / 64])
    }
}

impl LaneBits {
    /// Returns the lowest lane in the set.
    #[must_use]
    pub fn first(&self) -> Option<usize> {
        let (at, word) = self.0.iter().enumerate().find(|(_, word)| **word != 0)?;
        Some(at * 64 + word.trailing_zeros() as usize)
    }

    pub fn remove(&mut self, lane: usize) {
        if let Some(word) = self.0.get_mut(lane / 64) {
            *word &= !(1 << (lane % 64));
        }
    }
}

/// A set of lanes that many threads add to.
#[derive(Debug)]
pub(super) struct DirtyLanes([AtomicU64; LANES_MAX / 64]);

impl Default for DirtyLanes {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl DirtyLanes {
    #[inline]
    pub(super) fn add(&self, lane: usize) {
        // Write the bit even if it is already set: the batcher may be about to read and clear it.
        self.0[lane / 64].fetch_or(1 << (lane % 64), SeqCst);
    }

    pub(super) fn any(&self) -> bool {
        self.0.iter().any(|word| word.load(SeqCst) != 0)
    }

    pub(super) fn take(&self) -> LaneBits {
        let mut bits = LaneBits::default();
        for (taken, word) in bits.0.iter_mut().zip(&self.0) {
            if word.load(SeqCst) != 0 {
                *taken = word.swap(0, SeqCst);
            }
        }
        bits
    }
}
