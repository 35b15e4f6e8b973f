//! The aggregators, which range queries, compaction rules and GROUPBY share.

mod accumulator;
mod area;
mod grid;

pub(crate) use accumulator::{Accumulator, State};
pub(crate) use area::Area;
pub(crate) use grid::{Bucket, Grid};

/// The numbers are those of the RDB form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aggregator {
    Min = 1,
    Max = 2,
    Sum = 3,
    Avg = 4,
    Count = 5,
    First = 6,
    Last = 7,
    Range = 8,
    StdP = 9,
    StdS = 10,
    VarP = 11,
    VarS = 12,
    /// The time-weighted average.
    Twa = 13,
    CountNan = 14,
    CountAll = 15,
}

impl Aggregator {
    pub(crate) const ALL: [Self; 15] = [
        Self::Min,
        Self::Max,
        Self::Sum,
        Self::Avg,
        Self::Count,
        Self::First,
        Self::Last,
        Self::Range,
        Self::StdP,
        Self::StdS,
        Self::VarP,
        Self::VarS,
        Self::Twa,
        Self::CountNan,
        Self::CountAll,
    ];

    /// Returns the name in lower case.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
            Self::Avg => "avg",
            Self::Count => "count",
            Self::First => "first",
            Self::Last => "last",
            Self::Range => "range",
            Self::StdP => "std.p",
            Self::StdS => "std.s",
            Self::VarP => "var.p",
            Self::VarS => "var.s",
            Self::Twa => "twa",
            Self::CountNan => "countnan",
            Self::CountAll => "countall",
        }
    }

    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|aggregator| name.eq_ignore_ascii_case(aggregator.name().as_bytes()))
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|aggregator| *aggregator as u64 == number)
    }

    /// Returns whether `value` contributes to the result. A bucket without such a value is empty.
    pub(crate) fn counts(self, value: f64) -> bool {
        self == Self::CountAll || value.is_nan() == (self == Self::CountNan)
    }

    /// Returns the result for no values. In a range, `last` and `twa` look at the neighbouring samples first.
    pub(crate) const fn empty_result(self) -> f64 {
        if matches!(self, Self::Sum | Self::Count | Self::CountNan | Self::CountAll) { 0.0 } else { f64::NAN }
    }
}
