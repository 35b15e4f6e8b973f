//! The figures behind a strip of all slots.

use super::{Picture, figures};
use capstan_proto::rpc::v1;
use capstan_proto::usage::{RANGE_SLOTS, SLOT_RANGES};
use serde::{Deserialize, Serialize};

/// What a strip shows for each range of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::admin) enum Measure {
    Keys,
    Memory,
    Load,
}

impl Measure {
    pub(in crate::admin) const ALL: [Self; 3] = [Self::Keys, Self::Memory, Self::Load];

    pub(in crate::admin) const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Memory => "memory",
            Self::Load => "load",
        }
    }

    /// Formats an amount of this measure with its unit.
    pub(in crate::admin) fn format(self, amount: u64) -> String {
        match self {
            Self::Keys => format!("{} keys", figures::count(amount)),
            Self::Memory => figures::bytes(amount),
            Self::Load => format!("{} commands/s", figures::count(amount)),
        }
    }

    /// Returns the amount in each range, summed over all nodes.
    pub(in crate::admin) fn ranges(self, picture: &Picture) -> Vec<u64> {
        let mut amounts = vec![0_u64; SLOT_RANGES];
        for range in picture.current_usage().flat_map(|(_, usage)| &usage.ranges) {
            if let Some(amount) = amounts.get_mut(range.first as usize / RANGE_SLOTS) {
                *amount = amount.saturating_add(self.of(range));
            }
        }
        amounts
    }

    const fn of(self, range: &v1::SlotUsage) -> u64 {
        match self {
            Self::Keys => range.keys,
            Self::Memory => range.bytes,
            Self::Load => range.commands,
        }
    }
}
